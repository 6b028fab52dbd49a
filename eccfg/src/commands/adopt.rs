//! `eccfg adopt`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cluster::documents::schema::agent::{Agent, Install, Service};
use cluster::documents::schema::values::FileMode;
use cluster::documents::{Checkout, ConfError, DocumentKind, load_local};
use cluster::error::Chain;
use repos::RepoPath;
use repos::worktree::WorkingCopy;

use super::commit;
use crate::agent::install::{Found, LeftOut, Target, deleted, find, wanted_files};
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::local_agent;
use crate::node_diff::Content;
use crate::settings::SettingsError;
use crate::trees::CommittedFiles;
use crate::working_copy::CopyMetadata;

/// Commit the files that a service has on this machine
///
/// Compares the directories that agent.toml installs for the service with what the repository gives this
/// node, and commits what differs: all files of a new service, or an edit that was made here. An edited or
/// deleted file is changed in the layer that it was installed from, a new one is added to default/. Files that
/// not every user may read, and private keys, are left out.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The service, as agent.toml names it
    #[arg(value_name = "SERVICE")]
    service: String,
    /// The directory on this machine [default: those in agent.toml]
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// The layer for new files: default, global, a group or a node
    #[arg(long, value_name = "LAYER", default_value = "default")]
    layer: String,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Wait until the commit has arrived on every node, like `eccfg wait`
    #[arg(long)]
    wait: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let node = cx.node(Some(&wc))?;
    let subcluster = Some(CopyMetadata::load(&wc)?.subcluster).filter(|name| !name.is_empty());
    let file = cx.environment.machine_config().join(DocumentKind::Agent.file_name());
    let services = load_local::<Agent>(&file).map_err(SettingsError::File)?.unwrap_or_default().services;
    let from = args.from.as_ref().map(|dir| cx.environment.absolute(dir));
    let targets = targets(args, &services, from.as_deref(), &file)?;
    let (copy, layer, of_node) = (wc.clone(), args.layer.clone(), node.clone());
    let edited = local_agent::edited().await;
    let found = blocking(move || {
        let all: Vec<Target> = services.iter().flat_map(all_targets).collect();
        search(&copy, &of_node, subcluster.as_deref(), &targets, &all, &layer, &edited)
    })
    .await?;
    let copy = wc.clone();
    let (paths, left_out) = blocking(move || write(&copy, found)).await?;
    for (path, why) in left_out {
        cx.ui.note(format!("left out {path}: {why}"));
    }
    let message = args.message.clone().unwrap_or_else(|| format!("Adopt {} from {node}", args.service));
    commit::run(&commit::Args::of_files(paths, message, args.wait), cx).await
}

/// The directories to read.
fn targets(args: &Args, services: &[Service], from: Option<&Path>, file: &Path) -> Result<Vec<Target>, CommandError> {
    let service = services.iter().find(|service| service.name == args.service);
    let configured: Vec<Target> = service.map(all_targets).unwrap_or_default();
    let Some(from) = from else {
        if configured.is_empty() {
            let message = format!("{} has no service {} that installs files", file.display(), args.service);
            return Err(CommandError::failed(message).or_hint("name the directory with --from, such as /etc/nginx"));
        }
        return Ok(configured);
    };
    let from = from.to_str().ok_or_else(|| CommandError::failed("the directory's name is not UTF-8"))?;
    let from = from.trim_end_matches('/');
    if from.is_empty() {
        return Err(CommandError::failed("/ is not the directory of a service"));
    }
    if let Some(target) = configured.iter().find(|target| target.install.to == from) {
        return Ok(vec![target.clone()]);
    }
    // Only its paths matter here.
    let directory = configured.first().map_or_else(|| args.service.clone(), |target| target.install.from.clone());
    let install = Install { from: directory, to: from.to_owned(), owner: None, mode: FileMode(0o644), whole: false };
    Ok(vec![Target { service: args.service.clone(), install }])
}

fn all_targets(service: &Service) -> Vec<Target> {
    let target = |install: &Install| Target { service: service.name.clone(), install: install.clone() };
    service.install.iter().map(target).collect()
}

fn search(
    wc: &WorkingCopy,
    node: &str,
    subcluster: Option<&str>,
    targets: &[Target],
    all: &[Target],
    layer: &str,
    edited: &[String],
) -> Result<Found, CommandError> {
    // Others may install into the same directories.
    let others = all.iter().filter(|other| !targets.contains(other)).cloned();
    let every: Vec<Target> = targets.iter().cloned().chain(others).collect();
    let wanted = wanted_files(&CommittedFiles::open(wc)?, node, subcluster, &every)
        .map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
    let mut found = Found { deleted: deleted(edited, targets, &wanted), ..Found::default() };
    for target in targets {
        let inner = find(target, &wanted, layer).map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
        let inner =
            inner.ok_or_else(|| CommandError::failed(format!("there is no directory {}", target.install.to)))?;
        found.files.extend(inner.files);
        found.left_out.extend(inner.left_out);
    }
    Ok(found)
}

/// Writes the files into the working copy. Returns their paths there, and what is left out because the
/// working copy has other edits of it.
fn write(wc: &WorkingCopy, found: Found) -> Result<(BTreeSet<RepoPath>, Vec<LeftOut>), CommandError> {
    let Found { files, deleted, mut left_out } = found;
    let mut written = BTreeSet::new();
    let (committed, checkout) = (CommittedFiles::open(wc)?, Checkout::new(wc.root()));
    let unreadable = |error| super::effective::refused(ConfError::Files(error));
    for file in files {
        let relative = RepoPath::new(file.layer.as_str())
            .map_err(|error| CommandError::caused_by(format!("{} cannot be committed", file.path), error))?;
        let here = Content::of(&checkout, &file.layer).map_err(unreadable)?;
        if here.as_ref() == Some(&file.content) {
            written.insert(relative);
            continue;
        }
        if here.is_some() && here != Content::of(&committed, &file.layer).map_err(unreadable)? {
            left_out.push((file.path.clone(), format!("{} has other local edits", file.layer)));
            continue;
        }
        file.write(wc.root()).map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
        written.insert(relative);
    }
    for file in deleted {
        let here = Content::of(&checkout, &file.layer).map_err(unreadable)?;
        if here.is_some() && here != Content::of(&committed, &file.layer).map_err(unreadable)? {
            left_out.push((file.path, format!("{} has local edits", file.layer)));
            continue;
        }
        file.delete(wc.root()).map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
        written.extend(RepoPath::new(file.layer.as_str()));
    }
    Ok((written, left_out))
}
