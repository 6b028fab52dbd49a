//! `eccfg diff`.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;

use bytes::Bytes;
use config_documents::conf::read_cluster;
use config_documents::{ConfError, Mistake};
use config_plan::preview::{self, Item, Preview};
use config_plan::{Change, Comparison, NodeSpec};
use ec_wire::actions::Action;
use ec_wire::name_lists::with_commas;
use ec_wire::verdict;
use repos::worktree::WorkingCopy;
use repos::{Content, Draft, Mode, Oid, PatchOptions, RepoPath, Store, TreeChange};
use serde::Serialize;

use super::effective::refused;
use crate::arguments::{no_such_path, unknown_paths};
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::{CommandError, mistake_line};
use crate::hand_edits;
use crate::node_specs;
use crate::outdated;
use crate::output::Style;
use crate::trees::{CommittedFiles, edited_paths, with_edits};
use crate::working_copy;

/// Show local edits as a patch
///
/// Compares the working copy with the revision it is based on. With --from, compares two revisions of a
/// repository instead. `eccfg diff r45 r47` does that too, unless files have these names.
///
/// With --rendered, shows what the edits change on the nodes: their services, the files that the services install or
/// read, and the configuration of the daemons. Templates are shown as each node gets them. Nodes with the same
/// difference are grouped. Without a server, all directories with templates count as installed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg diff
  eccfg diff --rendered --node web1
  eccfg diff r45 r47")]
#[command(group = clap::ArgGroup::new("compared").args(["files", "from"]).multiple(true))]
pub struct Args {
    /// Only these files or directories; or one or two revisions
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The older revision: 47, r47 or a commit id
    #[arg(long, value_name = "REV", conflicts_with = "files")]
    from: Option<String>,
    /// The newer revision [default: the newest]
    #[arg(long, value_name = "REV", requires = "from")]
    to: Option<String>,
    /// The repository whose revisions are compared [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME", requires = "compared")]
    repo: Option<String>,
    /// Show what differs on the nodes
    #[arg(long, conflicts_with_all = ["files", "from"])]
    rendered: bool,
    /// Only this node
    #[arg(long, value_name = "NAME", requires = "rendered")]
    node: Option<String>,
}

/// Longer patches are truncated; plain `git diff` has no limit.
const PATCH_LIMIT_BYTES: usize = 64 << 20;

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.from {
        _ if args.rendered => on_nodes(args, cx).await,
        Some(from) => between_revisions(from, args.to.as_deref(), args, cx).await,
        None if args.files.is_empty() => local_edits(args, cx).await,
        None => files_or_revisions(args, cx).await,
    }
}

/// The arguments are revisions only if none of them names a file.
async fn files_or_revisions(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    const HINT: &str = "name only files, or only revisions: `eccfg diff r5 r6`";
    let revisions = as_revisions(&args.files);
    let wc = if revisions.is_some() { cx.working_copy_if_any()? } else { Some(cx.working_copy()?) };
    let unknown = unknown_paths(&args.files, wc.as_ref(), cx).await?;
    if let Some((from, to)) = revisions
        && unknown == args.files
    {
        return between_revisions(from, to.or(args.to.as_deref()), args, cx).await;
    }
    if let Some(file) = unknown.first() {
        return Err(no_such_path(file, HINT));
    }
    if args.repo.is_some() || args.to.is_some() {
        return Err(CommandError::usage("--repo and --to need revisions", HINT));
    }
    local_edits(args, cx).await
}

/// Reads `r5`, `r5 r6` or `r5..r6`.
fn as_revisions(files: &[PathBuf]) -> Option<(&str, Option<&str>)> {
    let mut words = Vec::new();
    for file in files {
        words.extend(file.to_str()?.split(".."));
    }
    if words.iter().any(|word| super::revision(word).is_err()) {
        return None;
    }
    match words[..] {
        [from] => Some((from, None)),
        [from, to] => Some((from, Some(to))),
        _ => None,
    }
}

/// A difference, as `--json` prints it.
#[derive(Serialize)]
pub(super) struct DifferenceJson {
    file: String,
    nodes: Vec<String>,
    pub(super) patch: String,
    #[serde(skip)]
    text: Vec<u8>,
}

async fn on_nodes(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let edited = edited_paths(&wc).await?;
    let subcluster = wc.mounts().iter().find(|mount| mount.at.is_empty()).map(|mount| mount.name.clone());
    let subcluster = subcluster.unwrap_or_else(|| crate::context::DEFAULT_SUBCLUSTER.to_owned());
    let reported = cx.nodes_if_reachable(&wc, &subcluster).await;
    match &reported {
        None => cx.ui.note("no server reports what the nodes install, so all directories with templates are compared"),
        Some(reported) if reported.nodes.iter().all(|node| node.declarations.is_empty()) => {
            cx.ui.note("no node reports that its services install files");
        }
        Some(_) => {}
    }
    cx.note_blind_spots(&wc, &edited, &subcluster, reported.as_ref());
    if let Some(reported) = &reported {
        for note in hand_edits::notes(&wc, &subcluster, reported, args.node.as_deref()).await? {
            cx.ui.note(mistake_line(&note));
        }
        for (service, nodes) in outdated::services(&wc, &edited, reported, args.node.as_deref()).await? {
            cx.ui.note(service.note(&with_commas(&nodes)));
        }
    }
    let has_services = reported.is_some();
    let (node, binary) = (args.node.clone(), !cx.ui.coloured());
    let nodes = reported.map(|reported| reported.nodes);
    let Differences { shown, failures, notes, without_destinations, effects } =
        blocking(move || compare(&wc, &edited, &subcluster, nodes, node.as_deref(), binary)).await?;
    for note in &notes {
        cx.ui.note(mistake_line(note));
    }
    if has_services && !without_destinations.is_empty() {
        let nodes = with_commas(&without_destinations);
        cx.ui.note(format!("paths, owners and modes are not known for {nodes}: their agents have not reported them"));
    }
    if cx.ui.json() {
        let failures: Vec<ec_wire::Mistake> = failures.iter().cloned().map(Into::into).collect();
        cx.ui.json_document(&serde_json::json!({ "differences": shown, "findings": failures }))?;
    } else {
        for one in &shown {
            let heading = cx.ui.styled(Style::Bold, &format!("# {}", with_commas(&one.nodes)));
            cx.ui.line(heading)?;
            print_patch(&one.text, cx)?;
        }
        effects.into_iter().for_each(|line| cx.ui.note(line));
        if shown.is_empty() && failures.is_empty() && notes.is_empty() {
            cx.ui.progress("Nothing differs on the nodes")?;
        }
    }
    if failures.is_empty() {
        return Ok(0);
    }
    Err(CommandError::Refused {
        message: "some files cannot be installed".into(),
        mistakes: failures.iter().map(mistake_line).collect(),
        hint: failures.into_iter().find_map(|mistake| mistake.hint),
    })
}

/// What local edits do to the nodes.
struct Differences {
    shown: Vec<DifferenceJson>,
    /// Why the commit would be refused.
    failures: Vec<Mistake>,
    /// Other reasons why nodes cannot install their files.
    notes: Vec<Mistake>,
    /// The nodes that get files at unknown places.
    without_destinations: Vec<String>,
    /// What the agents would do, and which nodes override the edits.
    effects: Vec<String>,
}

/// Compares the plans of the committed and the edited tree. Blocks.
fn compare(
    wc: &WorkingCopy,
    edited: &BTreeSet<String>,
    subcluster: &str,
    reported: Option<Vec<NodeSpec>>,
    only: Option<&str>,
    binary: bool,
) -> Result<Differences, CommandError> {
    let committed = CommittedFiles::open(wc)?;
    let after = with_edits(&committed, wc.root(), edited);
    let mut nodes = match reported {
        Some(nodes) => nodes,
        None => node_specs::assumed(&after, subcluster).map_err(refused)?,
    };
    nodes.retain(|node| only.is_none_or(|only| node.name == only));
    // A node that has not enrolled yet has no services.
    let is_awaited =
        |name| read_cluster(&after).is_ok_and(|cluster| cluster.nodes_of(subcluster).any(|node| node.name == name));
    if let Some(only) = only.filter(|only| nodes.is_empty() && !is_awaited(*only)) {
        return Err(CommandError::failed(format!("there is no node {only} in the subcluster {subcluster}"))
            .or_hint("`eccfg node list` shows the nodes"));
    }
    let comparison = Comparison { subcluster, nodes: &nodes, before: &committed, after: &after, changed: edited };
    let mut items: BTreeMap<Item, Vec<String>> = BTreeMap::new();
    let mut failures: BTreeMap<Mistake, BTreeSet<&str>> = BTreeMap::new();
    let mut notes = failures.clone();
    let mut without_destinations = Vec::new();
    let mut effects = Vec::new();
    let change = Change::new(&committed, &after, edited).map_err(|error| refused(error.into()))?;
    for node in &nodes {
        let preview = change.diff_or_whole(node).and_then(|diff| Preview::of(&diff, comparison));
        let preview = preview.map_err(|error| refused(ConfError::Files(error)))?;
        effects.push((&node.name, preview.actions.iter().map(Action::planned).collect(), preview.overridden_by));
        for item in preview.items {
            items.entry(item).or_default().push(node.name.clone());
        }
        for problem in preview.problems {
            let collected = if problem.is_new { &mut failures } else { &mut notes };
            collected.entry(problem.mistake).or_default().insert(&node.name);
        }
        without_destinations.extend(preview.lacks_destinations.then(|| node.name.clone()));
    }
    let failures = failures.into_iter().map(|(mistake, nodes)| mistake.on_nodes(nodes)).collect();
    let notes = notes.into_iter().map(|(mistake, nodes)| mistake.on_nodes(nodes)).collect();
    let effects = verdict::forecast(effects);
    Ok(Differences { shown: as_patches(items, binary)?, failures, notes, without_destinations, effects })
}

/// Nodes on which the same lines change share a patch.
fn as_patches(items: BTreeMap<Item, Vec<String>>, binary: bool) -> Result<Vec<DifferenceJson>, CommandError> {
    let mut patches = Patches::new(binary)?;
    let mut shown: Vec<DifferenceJson> = Vec::new();
    let mut known: HashMap<(String, Vec<u8>), usize> = HashMap::new();
    for (item, nodes) in items {
        let one = patches.render(item, nodes)?;
        match known.entry((one.file.clone(), changed_lines(&one.text))) {
            Entry::Occupied(at) => shown[*at.get()].nodes.extend(one.nodes),
            Entry::Vacant(at) => {
                at.insert(shown.len());
                shown.push(one);
            }
        }
    }
    shown.iter_mut().for_each(|one| one.nodes.sort());
    Ok(shown)
}

/// A patch without the lines around the changes, which may have a node's name, and without their positions.
fn changed_lines(patch: &[u8]) -> Vec<u8> {
    let lines = patch.split_inclusive(|byte| *byte == b'\n');
    let changed = lines.filter(|line| !line.starts_with(b" ") && !line.starts_with(b"index "));
    changed.flat_map(|line| if line.starts_with(b"@@") { &b"@@\n"[..] } else { line }).copied().collect()
}

/// Makes patches of contents that are in no repository.
pub(super) struct Patches {
    _dir: tempfile::TempDir,
    draft: Draft,
    options: PatchOptions,
}

impl Patches {
    pub(super) fn new(binary: bool) -> Result<Self, CommandError> {
        let dir = crate::scratch::directory()
            .map_err(|error| CommandError::caused_by("no directory for the comparison could be made", error))?;
        let draft = Draft::new(&Store::init(dir.path())?)?;
        let options = PatchOptions { limit_bytes: PATCH_LIMIT_BYTES, binary, ..PatchOptions::default() };
        Ok(Self { _dir: dir, draft, options })
    }

    pub(super) fn render(&mut self, item: Item, nodes: Vec<String>) -> Result<DifferenceJson, CommandError> {
        let Item { name: file, before, after, remarks } = item;
        let path =
            RepoPath::new(file.as_str()).map_err(|error| CommandError::caused_by("a name cannot be shown", error))?;
        let (before, after) = (self.tree(&path, before)?, self.tree(&path, after)?);
        let mut text = Vec::new();
        for remark in remarks {
            let line = ec_wire::text::printable_with(&format!("# {file} {remark}"), '?');
            text.extend(format!("{line}\n").into_bytes());
        }
        text.extend(self.draft.patch(Some(before), after, &self.options)?.text);
        Ok(DifferenceJson { file, nodes, patch: String::from_utf8_lossy(&text).into_owned(), text })
    }

    fn tree(&mut self, path: &RepoPath, content: Option<preview::Content>) -> Result<Oid, CommandError> {
        let (mode, data) = match content {
            None => return Ok(Oid::EMPTY_TREE),
            Some(preview::Content::Link(target)) => (Mode::Symlink, target),
            Some(preview::Content::File { data, executable: true }) => (Mode::Exec, data),
            Some(preview::Content::File { data, executable: false }) => (Mode::File, data),
        };
        let content = Content::Bytes(Bytes::from(data));
        let put = TreeChange::Put { path: path.clone(), mode: Some(mode), content };
        self.draft
            .apply(Oid::EMPTY_TREE, &[put])
            .map_err(|error| CommandError::caused_by("the difference cannot be shown", error))
    }
}

async fn local_edits(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let mut paths = working_copy::relative_paths(&wc, &cx.environment, &args.files)?;
    if args.files.is_empty() {
        paths.extend(cx.scope(&wc)?);
    }
    // On a terminal, the content of binary files would only be in the way.
    let binary = !cx.ui.coloured();
    let options = PatchOptions { limit_bytes: PATCH_LIMIT_BYTES, binary, ..PatchOptions::default() };
    crate::pulled::note(&wc, cx)?;
    let patch = blocking(move || wc.diff(&paths, &options)).await?;
    if cx.ui.json() {
        let text = String::from_utf8_lossy(&patch.text);
        cx.ui
            .json_document(&serde_json::json!({ "patch": text, "files": patch.files, "truncated": patch.truncated }))?;
    } else {
        print_patch(&patch.text, cx)?;
    }
    if patch.truncated {
        cx.ui.warning("the patch is too large and was cut; use plain `git diff`");
    }
    Ok(0)
}

async fn between_revisions(
    from: &str,
    to: Option<&str>,
    args: &Args,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let from = super::revision(from)?;
    let to = to.map(super::revision).transpose()?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    if !cx.ui.json() && !cx.ui.coloured() {
        match client.patch(&repo, &from, to.as_ref()).await {
            Ok(patch) => {
                cx.ui.bytes(&patch)?;
                return Ok(0);
            }
            // No patch to apply, but people can read its beginning.
            Err(error) if error.status() == Some(413) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let diff = client.diff(&repo, &from, to.as_ref()).await?;
    if cx.ui.json() {
        cx.ui.json_document(&diff)?;
    } else {
        print_patch(diff.patch.as_bytes(), cx)?;
    }
    if diff.truncated {
        cx.ui.warning("the patch is too large and the server cut it");
    }
    Ok(0)
}

/// Prints a patch, in colours on a terminal.
pub fn print_patch(patch: &[u8], cx: &mut Context<'_>) -> Result<(), CommandError> {
    if !cx.ui.coloured() {
        return Ok(cx.ui.bytes(patch)?);
    }
    for line in patch.split_inclusive(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line);
        let (text, end) = text.strip_suffix('\n').map_or((text.as_ref(), ""), |text| (text, "\n"));
        let painted = match style_of(text) {
            Some(style) => cx.ui.styled(style, text),
            None => text.to_owned(),
        };
        cx.ui.bytes(format!("{painted}{end}").as_bytes())?;
    }
    Ok(())
}

fn style_of(line: &str) -> Option<Style> {
    let heading = ["diff ", "index ", "--- ", "+++ ", "new file", "deleted file", "old mode", "new mode"];
    match line.as_bytes().first()? {
        _ if heading.iter().any(|start| line.starts_with(start)) => Some(Style::Bold),
        b'+' => Some(Style::Green),
        b'-' => Some(Style::Red),
        b'@' => Some(Style::Cyan),
        _ => None,
    }
}
