//! Finds paths, repositories and nodes that do not exist, where a command would otherwise succeed without doing what was meant.

use std::path::{Path, PathBuf};
use std::time::Duration;

use config_documents::conf::read_cluster;
use config_documents::{Files, hint};
use repos::worktree::WorkingCopy;
use repos::{LogOptions, RepoPath};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::update;

/// The commands that check paths also work without a server, so they do not wait long for one.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the paths that neither the disk, the working copy nor the repository has. A deleted file counts as known.
pub(crate) async fn unknown_paths(
    typed: &[PathBuf],
    wc: Option<&WorkingCopy>,
    cx: &mut Context<'_>,
) -> Result<Vec<PathBuf>, CommandError> {
    let mut unknown = Vec::new();
    for file in locally_unknown_paths(typed, wc, cx).await? {
        let answer = tokio::time::timeout(SERVER_TIMEOUT, is_on_server(&file, wc, cx)).await;
        if answer != Ok(true) {
            unknown.push(file);
        }
    }
    Ok(unknown)
}

/// Like [`unknown_paths`], but contacts no server.
pub(crate) async fn locally_unknown_paths(
    typed: &[PathBuf],
    wc: Option<&WorkingCopy>,
    cx: &Context<'_>,
) -> Result<Vec<PathBuf>, CommandError> {
    let mut unknown = Vec::new();
    for file in typed {
        if cx.environment.absolute(file).symlink_metadata().is_ok() {
            continue;
        }
        if let Some(wc) = wc
            && let Ok(Some(path)) = wc.relative(cx.environment.current_dir(), file)
            && (is_in_history(&path, wc)? || is_in_status(&path, wc).await?)
        {
            continue;
        }
        unknown.push(file.clone());
    }
    Ok(unknown)
}

pub(crate) fn no_such_path(file: &Path, hint: impl Into<String>) -> CommandError {
    CommandError::usage(format!("there is no file or directory {}", file.display()), hint)
}

/// Explains an empty list. It is no error, because scripts rely on the status 0 for a filter without a match.
pub(crate) async fn warn_of_unknown_repo(name: &str, client: &ConfigClient, cx: &mut Context<'_>) {
    if client.head(name).await.is_err_and(|error| error.status() == Some(404)) {
        cx.ui.warning(format!("there is no repository {name}"));
    }
}

/// Refuses a node that a tree names neither in `cluster.toml` nor by a layer. The next machine of a series, such as `web3`
/// beside `web2`, only gets a warning, so that it can be previewed before it joins.
pub(crate) fn check_previewed_node(name: &str, files: &dyn Files, cx: &mut Context<'_>) -> Result<(), CommandError> {
    // The preview itself reports a mistake in that document.
    let known = read_cluster(files).unwrap_or_default().nodes;
    if known.is_empty() || known.contains_key(name) || files.list(name).is_ok_and(|layer| !layer.is_empty()) {
        return Ok(());
    }
    let message = format!("there is no node {name} in global/cluster.toml");
    if known.keys().any(|node| without_digits(node) == without_digits(name)) {
        cx.ui.warning(format!("{message}; this is what a new node without groups would get"));
        return Ok(());
    }
    let hint = match hint::nearest(name, known.keys().map(String::as_str)) {
        Some(meant) => format!("did you mean {meant}?"),
        None => format!("if it has just joined, run `eccfg pull`; to preview a new machine, add [node.{name}] there"),
    };
    Err(CommandError::failed(message).or_hint(&hint))
}

/// Whether a server knows the node. The working copy may be behind, and `cluster.toml` need not name every node.
pub(crate) async fn is_known_node(name: &str, wc: &WorkingCopy, cx: &mut Context<'_>) -> bool {
    let Ok(client) = cx.connect(Some(wc), Access::Unprompted).await else { return false };
    let answer = tokio::time::timeout(SERVER_TIMEOUT, client.node(name)).await;
    matches!(answer, Ok(Ok(_)))
}

fn without_digits(name: &str) -> String {
    name.chars().filter(|character| !character.is_ascii_digit()).collect()
}

fn is_in_history(path: &RepoPath, wc: &WorkingCopy) -> Result<bool, CommandError> {
    // The directory of a mount has no path in its repository.
    let Ok((mount, inside)) = wc.split(path) else { return Ok(true) };
    let Some(base) = wc.base(&mount.name)?.filter(|base| !base.commit.is_null()) else { return Ok(false) };
    let reader = wc.objects(&mount.name)?.reader()?;
    if reader.entry(reader.tree_of(base.commit)?, &inside)?.is_some() {
        return Ok(true);
    }
    let options = LogOptions { path: Some(inside), limit: 1, ..LogOptions::default() };
    Ok(reader.log(base.commit, &options).is_ok_and(|commits| !commits.is_empty()))
}

/// A file that was never committed may still have a scheduled addition or a saved edit.
async fn is_in_status(path: &RepoPath, wc: &WorkingCopy) -> Result<bool, CommandError> {
    let status = update::status(wc).await?;
    let changed = status.mounts.iter().flat_map(|mount| &mount.changes).map(|change| &change.path);
    let in_conflict = status.mounts.iter().flat_map(|mount| &mount.conflicts).map(|conflict| &conflict.path);
    let saved = status.saved.iter().map(|edit| &edit.path);
    Ok(changed.chain(in_conflict).chain(saved).any(|listed| listed.starts_with(path)))
}

/// The working copy may be behind the revision that has added a file.
async fn is_on_server(file: &Path, wc: Option<&WorkingCopy>, cx: &mut Context<'_>) -> bool {
    let Some(wc) = wc else { return false };
    let Ok(Some(path)) = wc.relative(cx.environment.current_dir(), file) else { return false };
    let Ok((mount, inside)) = wc.split(&path) else { return false };
    let Ok(client) = cx.connect(Some(wc), Access::Unprompted).await else { return false };
    client.log(&mount.name, Some(&inside.to_string()), 1).await.is_ok_and(|commits| !commits.is_empty())
}
