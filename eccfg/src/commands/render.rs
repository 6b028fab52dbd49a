//! `eccfg render`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use config_documents::conf::read_cluster;
use config_documents::{FileKind, Files};
use config_plan::lookup::{Found, text_of};
use config_plan::templates::{EXTENSION, RULES_FILE, rendered_name};
use config_plan::{CLUSTER_FILE, NodeSpec, PlanError, PlannedFile, Planner, private_keys};
use repos::worktree::WorkingCopy;

use super::effective::refused;
use crate::arguments::check_previewed_node;
use crate::context::Context;
use crate::error::CommandError;
use crate::node_specs;
use crate::trees::{self, CommittedFiles};
use crate::working_copy::CopyMetadata;

/// Show a file as a node gets it
///
/// FILE is a name in the layers, such as nginx/nginx.conf, or a name that .files.toml makes. The file of the node's
/// most specific layer is shown, and rendered if it is a template. The working copy's files are read, local edits
/// included. With the path of a template, that template is rendered even if the node gets another file.
///
/// A plain directory with default/ or global/ works too, without a server: run the command in it, or name it
/// with --wc.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg render nginx/nginx.conf --node web1")]
pub struct Args {
    /// The file, such as nginx/nginx.conf or default/nginx/nginx.conf.j2
    #[arg(value_name = "FILE")]
    file: String,
    /// The node [default: this machine's]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let (root, wc) = tree(cx)?;
    let node = match &args.node {
        Some(node) => node.clone(),
        None => cx.node(wc.as_ref())?,
    };
    let subcluster = wc.as_ref().map(CopyMetadata::load).transpose()?.map(|copy| copy.subcluster).unwrap_or_default();
    let typed = match &wc {
        Some(wc) => {
            wc.relative(cx.environment.current_dir(), Path::new(&args.file)).ok().flatten().map(|path| path.to_string())
        }
        None => [cx.environment.current_dir(), root.as_path()]
            .into_iter()
            .find_map(|base| below(&root, &base.join(&args.file))),
    };
    let reported = match &wc {
        Some(wc) => cx.node_if_reachable(wc, or_default(&subcluster), &node).await,
        None => None,
    };
    let committed = wc.as_ref().map(CommittedFiles::open).transpose()?;
    let edited = match &wc {
        Some(wc) => trees::edited_paths(wc).await?,
        None => BTreeSet::new(),
    };
    let files: Box<dyn Files> = match &committed {
        Some(committed) => Box::new(trees::with_edits(committed, &root, &edited)),
        None => Box::new(crate::plain_tree::open(&root)),
    };
    let planner = Planner::new(&*files).map_err(|error| refused(error.into()))?;
    if !subcluster.is_empty() {
        require_own_node(&*files, &node, &subcluster)?;
    }
    if args.node.is_some() && reported.is_none() {
        check_previewed_node(&node, &*files, cx)?;
    }
    let knows_services = reported.is_some();
    // The subcluster counts only for a node that `cluster.toml` does not name.
    let spec = reported.unwrap_or_else(|| node_specs::assumed_managed(&node, or_default(&subcluster)));
    if let Some(path) = typed.filter(|path| rendered_name(path).is_some())
        && matches!(files.kind(&path).map_err(|error| refused(error.into()))?, Some(FileKind::File { .. }))
    {
        return show_template(&planner, &spec, knows_services, &path, cx);
    }
    let name = args.file.trim_suffix(EXTENSION);
    match planner.find(&spec, name).map_err(refused_template)? {
        Found::Files(found) => {
            if knows_services {
                note_unless_installed(&planner, &spec, name, cx);
            }
            show(&node, &found, name, cx)
        }
        Found::LeftOut(found) => {
            note_left_out(&node, name, cx);
            show(&node, &found, name, cx)
        }
        Found::Withheld(path) => {
            Err(CommandError::failed(format!("{node} does not get {name}: .files.toml leaves it out"))
                .or_hint(&format!("`eccfg render {path}` renders a template anyway")))
        }
        Found::Nothing => {
            let directories = planner.layers(&node).directories().join(", ");
            Err(CommandError::failed(format!("{node} has no template {}", args.file))
                .or_hint(&format!("templates end in {EXTENSION}; it was looked for in {directories}")))
        }
    }
}

fn or_default(subcluster: &str) -> &str {
    if subcluster.is_empty() { crate::context::DEFAULT_SUBCLUSTER } else { subcluster }
}

/// A working copy lacks the layers of other subclusters.
fn require_own_node(files: &dyn Files, node: &str, subcluster: &str) -> Result<(), CommandError> {
    match read_cluster(files).map_err(refused)?.nodes.get(node).map(|node| &node.subcluster) {
        Some(other) if other != subcluster => Err(CommandError::failed(format!(
            "{node} is in the subcluster {other}, and this working copy has {subcluster}"
        ))
        .or_hint(&format!("run the command in a working copy of {other}"))),
        _ => Ok(()),
    }
}

/// Renders the template at a path, and says so if the node gets something else.
fn show_template(
    planner: &Planner<'_>,
    spec: &NodeSpec,
    knows_services: bool,
    path: &str,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let rendered = planner.render(spec, path).map_err(refused_template)?;
    let name = path.split_once('/').and_then(|(_, name)| rendered_name(name)).unwrap_or(path);
    match planner.find(spec, name) {
        Ok(Found::Files(found)) if found.iter().all(|file| file.source.path != path) => {
            cx.ui.note(format!("{} gets {} instead", spec.name, found[0].source.path));
        }
        Ok(Found::Files(_)) if knows_services => note_unless_installed(planner, spec, name, cx),
        Ok(Found::LeftOut(_)) => note_left_out(&spec.name, name, cx),
        Ok(Found::Withheld(_)) => {
            cx.ui.note(format!("{} does not get this file: .files.toml leaves it out", spec.name))
        }
        _ => {}
    }
    show(&spec.name, &rendered, name, cx)
}

fn note_unless_installed(planner: &Planner<'_>, spec: &NodeSpec, name: &str, cx: &mut Context<'_>) {
    if !planner.installs(spec, name) {
        cx.ui.note(format!("{} does not install {name}: none of its services has that directory", spec.name));
    }
}

fn note_left_out(node: &str, name: &str, cx: &mut Context<'_>) {
    cx.ui.note(format!("{node} does not install {name}: `files` of its service leaves it out"));
}

/// The directory with the layers, and the working copy if it is one.
fn tree(cx: &mut Context<'_>) -> Result<(PathBuf, Option<WorkingCopy>), CommandError> {
    let named = cx.settings()?.wc.clone().map(|dir| cx.environment.absolute(&dir));
    let here = cx.environment.current_dir();
    let has_layers = |dir: &&Path| ["default", "global"].iter().any(|layer| dir.join(layer).is_dir());
    // Other directories have a `default/` too, above all /etc.
    let is_root = |dir: &&Path| {
        [RULES_FILE, CLUSTER_FILE].iter().any(|file| dir.join(file).exists())
            || (*dir == here && here != Path::new("/etc") && has_layers(dir))
    };
    let plain = match &named {
        Some(dir) => Some(dir.as_path()).filter(|dir| has_layers(dir) && WorkingCopy::open(dir).is_err()),
        None => here.ancestors().find(is_root).filter(|_| WorkingCopy::discover(here).is_err()),
    };
    if let Some(root) = plain {
        return Ok((root.to_owned(), None));
    }
    let wc = cx.working_copy()?;
    Ok((wc.root().to_owned(), Some(wc)))
}

/// The path of an existing file, relative to a directory above it.
fn below(root: &Path, file: &Path) -> Option<String> {
    Some(file.canonicalize().ok()?.strip_prefix(root.canonicalize().ok()?).ok()?.to_str()?.to_owned())
}

/// `files` have one source, and `asked` is the name by which they were found.
fn show(node: &str, files: &[PlannedFile<'_>], asked: &str, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let rendered = text_of(files, asked).map_err(refused_template)?;
    let text = private_keys::conceal(rendered.clone());
    if text != rendered {
        cx.ui.note("the file has a private key, which is shown as a placeholder");
    }
    if cx.ui.json() {
        let path = &files[0].source.path;
        // Only a name that .files.toml makes has no layer.
        let is_made = !path.ends_with(&format!("/{asked}")) && !path.ends_with(&format!("/{asked}{EXTENSION}"));
        let file = if is_made { asked } else { rendered_name(path).unwrap_or(path) };
        let content = String::from_utf8_lossy(&text);
        cx.ui
            .json_document(&serde_json::json!({ "node": node, "template": path, "file": file, "content": content }))?;
    } else {
        cx.ui.bytes(&text)?;
    }
    Ok(0)
}

fn refused_template(error: PlanError) -> CommandError {
    match refused(error.into()) {
        CommandError::Refused { mistakes, hint, .. } => {
            CommandError::Refused { message: "the template cannot be rendered".into(), mistakes, hint }
        }
        other => other,
    }
}
