//! `eccfg commit`.

mod awaiting;
mod choice;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use ec_wire::units::HumanDuration;
use ec_wire::{ChangeRequest, Mistake, MultiCommitRequest, MultiCommitResponse, RepoChanges, RevisionSpec, Rollout};
use repos::worktree::{ChangeKind, LocalChange, MountStatus, StageOptions, Status, Targets, WorkingCopy, blob_oid};
use repos::{Content, Mode, Oid, TreeChange};
use serde::Serialize;

pub(super) use self::awaiting::await_nodes;
use self::awaiting::queue_notes;
pub(super) use self::choice::{Choice, name_leftovers};
use super::wait::Waiting;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::{CommandError, PULL_CHOICES};
use crate::output::Style;
use crate::prompt::yes_or_no;
use crate::upload::Uploads;
use crate::{local_agent, pulled, update, working_copy};

/// Commit local edits
///
/// Sends all local edits, those below global/ included, as one atomic change. The server merges it with other changes
/// since the last pull. If they overlap, nothing is committed and the exit status is 3.
///
/// Then it waits until the nodes run the change, like `eccfg wait`. The exit status is 0 only if they do.
///
/// On a terminal, the command asks about untracked and missing files. Otherwise it needs -A for them. It never adds what
/// editors and merges leave behind, such as site.conf~ or site.conf.orig. If --wc names a subdirectory of the working
/// copy, only the edits below that directory are committed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg commit --add-all -m 'Add the shop'
  eccfg commit -m 'Close port 8080' --confirm 10m")]
pub struct Args {
    #[command(flatten)]
    choice: Choice,
    /// The commit message; without it, $EDITOR opens on a terminal, and elsewhere the message lists the files
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Commit even if only the git host's deployment account may write to the repository; the reason goes to the audit
    /// log
    #[arg(long, value_name = "REASON")]
    emergency: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
    /// Other edits are left out; `None`: all are committed.
    #[arg(skip)]
    only: Option<BTreeSet<repos::RepoPath>>,
    /// See [`Request::settled_notes`].
    #[arg(skip)]
    pub(super) settled_notes: BTreeSet<String>,
}

impl Args {
    /// Commits these files alone.
    pub(super) fn of_files(paths: BTreeSet<repos::RepoPath>, message: String, waiting: Waiting) -> Args {
        let delivery = Delivery::plain(waiting);
        let choice = Choice::ALL;
        Args {
            choice,
            message: Some(message),
            emergency: None,
            delivery,
            only: Some(paths),
            settled_notes: BTreeSet::new(),
        }
    }
}

/// The way out if the working copy is at a revision that the cluster has lost.
const UNKNOWN_BASE: &str = "if the cluster was restored from a backup, `eccfg pull` follows it, and keeps local edits";

/// The paths whose last commit is looked up if a request changes nothing. Each costs two requests.
const FOLLOWED_PATHS: usize = 20;

/// What follows a commit: options of every command that makes one.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(super) struct Delivery {
    /// Roll the commit back unless `eccfg confirm` follows within this time
    #[arg(long, value_name = "DURATION")]
    pub(super) confirm: Option<HumanDuration>,
    #[command(flatten)]
    pub(super) waiting: Waiting,
    /// Start each ring as soon as the previous ring is healthy; needs the same permission as `rollout promote`
    #[arg(long)]
    pub(super) skip_holds: bool,
}

impl Delivery {
    /// That of a command that only has the options of the wait.
    pub(super) fn plain(waiting: Waiting) -> Self {
        Self { confirm: None, waiting, skip_holds: false }
    }
}

/// When the repositories have got the changes of a request.
pub(super) enum Stored {
    Now(MultiCommitResponse),
    /// With some of its paths, each after its repository.
    Before(Vec<(String, String)>),
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Committed<'a> {
    #[serde(flatten)]
    answer: &'a MultiCommitResponse,
    /// What became of the commit on the nodes, unless the command has not waited.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rollouts: &'a Vec<Rollout>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let mut request = local_edits(args.choice, args.only.as_ref(), &wc, cx).await?;
    request.emergency.clone_from(&args.emergency);
    request.settled_notes.clone_from(&args.settled_notes);
    if request.is_empty() {
        return nothing_to_commit(cx);
    }
    // Edits on another branch would be committed to main, and the working copy could not follow.
    wc.require_main()?;
    let message = message(args, &request, cx)?;
    let client = cx.connect(Some(&wc), Access::User).await?;
    deliver(&args.delivery, request, message, &client, Some(&wc), cx).await
}

/// The edits of the working copy that a commit has: those in the scope of the command, and of `only` these files.
pub(super) async fn local_edits(
    choice: Choice,
    only: Option<&BTreeSet<repos::RepoPath>>,
    wc: &WorkingCopy,
    cx: &mut Context<'_>,
) -> Result<Request, CommandError> {
    pulled::follow(wc, cx).await?;
    let status = update::status(wc).await?;
    refuse_conflicts(&status)?;
    let scope = cx.scope(wc)?;
    let left_out = choice.apply(wc.root(), &status, only, scope.as_ref(), cx)?;
    collect(wc, &status, &left_out)
}

/// Commits a request, moves the working copy to the result, and waits for the nodes if that is wanted.
pub(super) async fn deliver(
    delivery: &Delivery,
    request: Request,
    message: String,
    client: &ConfigClient,
    wc: Option<&WorkingCopy>,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let stored = store(delivery, request, message, client, wc, cx).await?;
    await_nodes(delivery, stored, client, cx).await
}

/// Commits a request, and moves the working copy to the result.
pub(super) async fn store(
    delivery: &Delivery,
    mut request: Request,
    message: String,
    client: &ConfigClient,
    wc: Option<&WorkingCopy>,
    cx: &mut Context<'_>,
) -> Result<Stored, CommandError> {
    // A mistake in the environment has to show before anything is committed.
    delivery.waiting.until(cx)?;
    let emergency = request.emergency.take();
    if !cx.ui.json() {
        announce(&request, cx)?;
    }
    let edited = request.edited_paths();
    let paths = request.first_paths();
    let is_of_edits = request.is_of_edits;
    let settled_notes = std::mem::take(&mut request.settled_notes);
    let mut uploads = Uploads::default();
    let mut contents = HashSet::new();
    let answer = match upload_large(&mut request, client, &mut uploads).await {
        Ok(()) => {
            if is_of_edits {
                contents = request.contents();
            }
            let answer = client.commit_with(&request.into_api(message), delivery.confirm, emergency.as_deref()).await;
            answer.map_err(|error| match error.status() {
                Some(404) => CommandError::caused_by("nothing was committed", error).or_hint(UNKNOWN_BASE),
                _ => with_shown_paths(wc, error),
            })
        }
        Err(error) => Err(error),
    };
    uploads.remove(client).await;
    let mut answer = answer?;
    for committed in answer.repos.values_mut() {
        committed.notes.retain(|note| !settled_notes.contains(&note.message));
    }
    show_notes(wc, &answer, cx);
    // The repositories have the same changes already. Only the working copy has to move to them.
    if answer.repos.values().all(|repo| repo.unchanged) {
        let sent: Vec<_> = edited.into_iter().map(|path| (content_id(wc, &path), path)).collect();
        follow(client, wc, &answer, contents, cx).await?;
        warn_of_replaced(wc, &sent, cx);
        return Ok(Stored::Before(paths));
    }
    if !cx.ui.json() {
        show(wc, &answer, cx)?;
    }
    if let Some(within) = delivery.confirm {
        let committed = answer.repos.iter().filter(|(_, repo)| !repo.unchanged);
        let options = committed.map(|(repo, _)| super::confirm::repo_option(repo, cx));
        // A commit is confirmed by any of its repositories, and the default needs no option.
        let option = options.min().unwrap_or_default();
        let hint = format!("`eccfg confirm{option}` keeps it, from any machine");
        cx.ui.note(format!("the nodes roll the commit back after {within}; {hint}"));
    }
    let (followed, notes) = tokio::join!(follow(client, wc, &answer, contents, cx), queue_notes(client, &answer));
    followed?;
    // `--skip-holds` has notes of its own about the queue.
    notes.into_iter().filter(|_| !delivery.skip_holds).for_each(|note| cx.ui.note(note));
    Ok(Stored::Now(answer))
}

fn refuse_conflicts(status: &Status) -> Result<(), CommandError> {
    let paths: Vec<String> = status
        .mounts
        .iter()
        .flat_map(|mount| &mount.conflicts)
        .map(|conflict| format!("{}: {}", conflict.path, conflict.what))
        .collect();
    if paths.is_empty() {
        return Ok(());
    }
    Err(CommandError::Conflict {
        message: "files are in conflict since the last pull".into(),
        paths,
        hint: Some("edit them and run `eccfg resolve FILE…`, then commit".into()),
    })
}

pub(super) fn ask(question: &str, cx: &mut Context<'_>) -> Result<bool, CommandError> {
    match cx.ui.terminal() {
        Some(terminal) => {
            yes_or_no(terminal, question, false).map_err(|error| CommandError::caused_by("no answer", error))
        }
        None => Ok(false),
    }
}

/// The commit that is about to be sent.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) repos: BTreeMap<String, RepoPart>,
    /// Why it is committed although a repository has a source.
    pub(super) emergency: Option<String>,
    /// The changes are the working copy's local edits.
    is_of_edits: bool,
    /// The messages of the servers' notes whose advice this command has followed already. They are not shown.
    pub(super) settled_notes: BTreeSet<String>,
}

/// The changes of one repository.
#[derive(Debug)]
pub(super) struct RepoPart {
    pub(super) base: RevisionSpec,
    pub(super) changes: Vec<PendingChange>,
    /// What is printed for each change: a verb, and the path as the working copy names it.
    pub(super) lines: Vec<(&'static str, String)>,
}

/// A change, with the new content apart from it.
#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) request: ChangeRequest,
    /// The path of a file that is written.
    pub(super) path: Option<repos::RepoPath>,
    pub(super) content: Option<Bytes>,
}

impl PendingChange {
    pub(super) fn into_api(self) -> ChangeRequest {
        match self.content {
            Some(data) => {
                let put = ChangeRequest::put(self.request.path, data.into());
                ChangeRequest { mode: self.request.mode, ..put }
            }
            None => self.request,
        }
    }
}

impl RepoPart {
    pub(super) fn content_bytes(&self) -> usize {
        self.changes.iter().filter_map(|change| change.content.as_ref()).map(Bytes::len).sum()
    }

    /// Uploads all but the smallest contents, and refers to them.
    pub(super) async fn upload(
        &mut self,
        repo: &str,
        client: &ConfigClient,
        uploads: &mut Uploads,
    ) -> Result<(), CommandError> {
        let is_large = |change: &&mut PendingChange| {
            change.content.as_ref().is_some_and(|content| content.len() >= MIN_UPLOAD_BYTES)
        };
        let mut large: Vec<&mut PendingChange> = self.changes.iter_mut().filter(is_large).collect();
        let file = |change: &mut &mut PendingChange| Some((change.path.clone()?, change.content.take()?));
        let files = large.iter_mut().filter_map(file).collect();
        for (change, id) in large.into_iter().zip(uploads.add(client, repo, files).await?) {
            change.request.blob = Some(id.to_string());
        }
        Ok(())
    }
}

impl Request {
    fn content_bytes(&self) -> usize {
        self.repos.values().map(RepoPart::content_bytes).sum()
    }

    /// The ids of all new contents.
    fn contents(&self) -> HashSet<Oid> {
        let id = |change: &PendingChange| match &change.request.blob {
            Some(uploaded) => uploaded.parse().ok(),
            None => change.content.as_ref().map(|content| blob_oid(content)),
        };
        self.repos.values().flat_map(|part| &part.changes).filter_map(id).collect()
    }

    /// Returns the paths of the working copy whose local edits it commits.
    fn edited_paths(&self) -> Vec<String> {
        let parts = self.repos.values().filter(|_| self.is_of_edits);
        parts.flat_map(|part| &part.lines).map(|(_, path)| path.clone()).collect()
    }

    /// Returns the first of its paths, each after its repository.
    fn first_paths(&self) -> Vec<(String, String)> {
        let mut paths = Vec::new();
        for (repo, part) in &self.repos {
            paths.extend(
                part.changes.iter().take(FOLLOWED_PATHS).map(|change| (repo.clone(), change.request.path.clone())),
            );
        }
        paths
    }

    pub(super) fn is_empty(&self) -> bool {
        self.repos.is_empty()
    }

    pub(super) fn into_api(self, message: String) -> MultiCommitRequest {
        let part = |(repo, part): (String, RepoPart)| {
            let changes = part.changes.into_iter().map(PendingChange::into_api).collect();
            (repo, RepoChanges { base: part.base, changes })
        };
        MultiCommitRequest { message, repos: self.repos.into_iter().map(part).collect() }
    }
}

fn collect(wc: &WorkingCopy, status: &Status, left_out: &BTreeSet<repos::RepoPath>) -> Result<Request, CommandError> {
    let mut request = Request { is_of_edits: true, ..Request::default() };
    for mount in status.mounts.iter().filter(|mount| !mount.changes.is_empty()) {
        let (base, changes) = wc.local_changes(&mount.name, &mut |change| !left_out.contains(&change.path))?;
        if changes.is_empty() {
            continue;
        }
        let store = wc.objects(&mount.name)?;
        // By its id: after a restore from a backup, the number may belong to a commit that was never here.
        let base =
            if base.commit.is_null() { RevisionSpec::Number(0) } else { RevisionSpec::Commit(base.commit.to_string()) };
        let mut part = RepoPart { base, changes: Vec::new(), lines: Vec::new() };
        let is_new = |local: &&LocalChange| matches!(local.kind, ChangeKind::Added | ChangeKind::Untracked);
        let new = mount.changes.iter().filter(is_new).map(|local| local.path.to_string()).collect();
        for change in changes {
            part.lines.push(line_of(wc, mount, &new, &change));
            part.changes.push(api_change(&store, change)?);
        }
        request.repos.insert(mount.name.clone(), part);
    }
    Ok(request)
}

/// `new` has the added and untracked files.
fn line_of(
    wc: &WorkingCopy,
    mount: &MountStatus,
    new: &HashSet<String>,
    change: &TreeChange,
) -> (&'static str, String) {
    let shown = |path: &repos::RepoPath| working_copy::display_path(wc, &mount.name, &path.to_string());
    match change {
        TreeChange::Put { path, .. } if new.contains(&shown(path)) => ("Adding", shown(path)),
        TreeChange::Put { path, .. } | TreeChange::Chmod { path, .. } => ("Sending", shown(path)),
        TreeChange::Delete { path } => ("Deleting", shown(path)),
        TreeChange::Rename { from, to } => ("Renaming", format!("{} to {}", shown(from), shown(to))),
    }
}

/// Converts a change to the API's form. Names that are not UTF-8 are escaped by `RepoPath`'s `Display`, which
/// the API reads.
fn api_change(store: &repos::Store, change: TreeChange) -> Result<PendingChange, CommandError> {
    let plain = |request| PendingChange { request, path: None, content: None };
    Ok(match change {
        TreeChange::Put { path, mode, content } => {
            let data = match content {
                Content::Bytes(bytes) => bytes,
                Content::Blob(id) => store.reader()?.blob(id, u64::MAX)?.into(),
            };
            let mode = mode.unwrap_or(Mode::File);
            let request =
                ChangeRequest { path: path.to_string(), mode: Some(mode.to_string()), ..ChangeRequest::default() };
            PendingChange { request, path: Some(path), content: Some(data) }
        }
        TreeChange::Delete { path } => plain(ChangeRequest::delete(path.to_string())),
        TreeChange::Rename { from, to } => plain(ChangeRequest::rename(from.to_string(), to.to_string())),
        TreeChange::Chmod { path, mode } => {
            plain(ChangeRequest { path: path.to_string(), mode: Some(mode.to_string()), ..ChangeRequest::default() })
        }
    })
}

/// Up to this size, contents are part of the request, which every server accepts.
pub(super) const MAX_REQUEST_BYTES: usize = 48 << 20;
/// Smaller files stay in the request in any case. Together they fit into it, as many as a commit may have.
const MIN_UPLOAD_BYTES: usize = 256;

/// Uploads the contents of a commit that is too large for one request, and refers to them.
pub(super) async fn upload_large(
    request: &mut Request,
    client: &ConfigClient,
    uploads: &mut Uploads,
) -> Result<(), CommandError> {
    if request.content_bytes() <= MAX_REQUEST_BYTES {
        return Ok(());
    }
    for (repo, part) in &mut request.repos {
        part.upload(repo, client, uploads).await?;
    }
    Ok(())
}

/// Shows what the gate has accepted and is probably a mistake.
fn show_notes(wc: Option<&WorkingCopy>, answer: &MultiCommitResponse, cx: &mut Context<'_>) {
    for (repo, note) in answer.repos.iter().flat_map(|(repo, one)| one.notes.iter().map(move |note| (repo, note))) {
        let hint = note.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        let file = working_copy::shown_path(wc, repo, &note.file);
        cx.ui.note(format!("{}{hint}", Mistake { repo: String::new(), file, ..note.clone() }));
    }
}

fn announce(request: &Request, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for (verb, path) in request.repos.values().flat_map(|part| &part.lines) {
        let style = match *verb {
            "Adding" => Style::Green,
            "Deleting" => Style::Red,
            _ => Style::Cyan,
        };
        let verb = cx.ui.styled(style, &format!("{verb:<8}"));
        cx.ui.progress(format!("{verb}  {path}"))?;
    }
    Ok(())
}

/// The message of the option, else of the editor, else a list of the files.
fn message(args: &Args, request: &Request, cx: &mut Context<'_>) -> Result<String, CommandError> {
    if let Some(message) = &args.message {
        return if message.trim().is_empty() { Err(empty_message()) } else { Ok(message.clone()) };
    }
    let Some(terminal) = cx.ui.terminal() else {
        return Ok(listing(request));
    };
    let written = terminal
        .edit(&template(request))
        .map_err(|error| CommandError::caused_by("the editor gave no message", error))?;
    let message: Vec<&str> = written.lines().filter(|line| !line.starts_with('#')).collect();
    let message = message.join("\n").trim().to_owned();
    if message.is_empty() { Err(empty_message()) } else { Ok(message) }
}

/// Files that a message lists; the others are counted.
const LISTED_FILES: usize = 100;

/// The message of a script that gives none: what changes.
fn listing(request: &Request) -> String {
    let verb = |shown: &str| match shown {
        "Adding" => "Add",
        "Deleting" => "Delete",
        "Renaming" => "Rename",
        _ => "Change",
    };
    let lines: Vec<String> = request
        .repos
        .values()
        .flat_map(|part| &part.lines)
        .map(|(shown, path)| format!("{} {path}", verb(shown)))
        .collect();
    match lines.as_slice() {
        [one] => one.clone(),
        lines => {
            let listed = lines[..lines.len().min(LISTED_FILES)].join("\n");
            let more = lines.len().saturating_sub(LISTED_FILES);
            let more = if more > 0 { format!("\n… and {more} more") } else { String::new() };
            format!("Change {} files\n\n{listed}{more}", lines.len())
        }
    }
}

fn empty_message() -> CommandError {
    CommandError::failed("the message is empty; nothing was committed")
}

fn template(request: &Request) -> String {
    let mut text =
        "\n# The commit message. Lines that begin with # are left out; an empty message aborts the commit.\n#\n"
            .to_owned();
    for (verb, path) in request.repos.values().flat_map(|part| &part.lines) {
        text.push_str(&format!("# {verb:<8}  {path}\n"));
    }
    text
}

fn content_id(wc: Option<&WorkingCopy>, path: &str) -> Option<Oid> {
    let file = wc.map(|wc| wc.root().join(path)).filter(|file| !file.is_symlink())?;
    std::fs::read(file).ok().map(|content| blob_oid(&content))
}

/// The fix of one line changes nothing if its commit was reverted meanwhile. That commit's other lines stay reverted.
fn warn_of_replaced(wc: Option<&WorkingCopy>, sent: &[(Option<Oid>, String)], cx: &mut Context<'_>) {
    for (_, path) in sent.iter().filter(|(id, path)| *id != content_id(wc, path)) {
        cx.ui.warning(format!(
            "your version of {path} is not in the repository: a newer commit, perhaps a revert, has changed other \
             lines; `eccfg log` shows it"
        ));
    }
}

pub(super) fn nothing_to_commit(cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if cx.ui.json() {
        cx.ui.json_document(&MultiCommitResponse { repos: BTreeMap::new() })?;
    } else {
        cx.ui.line("Nothing to commit")?;
    }
    Ok(0)
}

fn show(wc: Option<&WorkingCopy>, answer: &MultiCommitResponse, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let outer = wc.and_then(|wc| wc.mounts().iter().find(|mount| mount.at.is_empty()));
    let is_outer = |repo: &str| outer.is_some_and(|outer| outer.name == repo);
    let mut committed: Vec<_> = answer.repos.iter().filter(|(_, done)| !done.unchanged).collect();
    // The outer repository first: its revision is the one that users know.
    committed.sort_by_key(|(repo, _)| !is_outer(repo));
    for (repo, done) in committed {
        let of = if is_outer(repo) { String::new() } else { format!(" of {repo}") };
        cx.ui.line(format!("Committed revision {}{of}", done.revision))?;
    }
    Ok(())
}

/// Moves the working copy to the committed revisions, which have these contents. A failure is only a warning,
/// because the commit is durable already.
async fn follow(
    client: &ConfigClient,
    wc: Option<&WorkingCopy>,
    answer: &MultiCommitResponse,
    committed: HashSet<Oid>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Some(wc) = wc else { return Ok(()) };
    let heads = answer
        .repos
        .iter()
        .map(|(repo, done)| (repo.clone(), ec_wire::Head { revision: done.revision, commit: done.commit.clone() }));
    let targets = update::targets_of(wc, &heads.collect())?;
    if targets.is_empty() {
        return Ok(());
    }
    if let Err(error) = move_base(client, wc, targets, committed, cx).await {
        if matches!(&error, CommandError::Server(refusal) if refusal.status() == Some(403)) {
            cx.ui.note("the working copy stays at its revision, because this login may not read all of it");
            return Ok(());
        }
        let diagnostic = crate::error::diagnose(&error);
        cx.ui.warning(format!("the working copy was not moved to the committed revision: {}", diagnostic.message));
        cx.ui.note("`eccfg pull` updates the working copy");
    }
    Ok(())
}

async fn move_base(
    client: &ConfigClient,
    wc: &WorkingCopy,
    targets: Targets,
    committed: HashSet<Oid>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let options = StageOptions {
        server: client.preferred_server(),
        reason: "commit".into(),
        committed,
        ..StageOptions::default()
    };
    let moved = update::advance_to(client, wc, &targets, &options).await?;
    local_agent::wake().await;
    super::pull::show_side_effects(&moved, wc, cx);
    Ok(())
}

/// Converts the server's refusal, with the paths as this working copy names them.
pub(super) fn with_shown_paths(wc: Option<&WorkingCopy>, error: ec_wire::ClientError) -> CommandError {
    let error = CommandError::from_client_error(error, |repo, path| working_copy::shown_path(wc, repo, path));
    match error {
        CommandError::Conflict { paths, .. } if !paths.is_empty() => CommandError::Conflict {
            message: "others changed the same lines since the last pull; nothing was committed".into(),
            paths,
            hint: Some(format!("pull their change, and commit again:\n{PULL_CHOICES}")),
        },
        other => other,
    }
}
