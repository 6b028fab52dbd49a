//! Brings the conflict between a node's edits and later commits into the user's working copy.
//!
//! The working copy returns to the revisions that the node has, gets the node's files as local edits, and is pulled again.
//! So the result is an ordinary conflict for `eccfg resolve`, and no commit passes while a file has markers.
//!
//! Invariant: the node keeps its edits, and goes on refusing updates of those files until the user discards the edits.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ec_wire::hand_work::HandWork;
use ec_wire::text::shell_word;
use repos::RepoPath;
use repos::worktree::{ChangeKind, EditedFile, OnOverlap, StageOptions, WorkingCopy};

use super::remote::decode;
use crate::client::ConfigClient;
use crate::commands::pull::show_side_effects;
use crate::context::{Context, blocking};
use crate::error::{CommandError, diagnose};
use crate::update::{self, Follow};
use crate::working_copy::{self, CopyMetadata};
use crate::{local_agent, pulled};

/// Returns the error for the user. `paths` are those for which the servers have refused the commit of `work`.
pub(super) async fn hand_over(
    work: &HandWork,
    node: &str,
    paths: Vec<String>,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> CommandError {
    let message = format!("a commit and the edit on {node} change the same lines; nothing was committed");
    let discard = format!("`eccfg node discard {node} {}`", shell_word(&work.service));
    let Some(wc) = users_copy(cx).await else {
        return CommandError::Conflict { message, paths, hint: Some(choices("of your own", &discard)) };
    };
    let root = wc.root().display();
    match merge(work, &wc, client, cx).await {
        Ok(conflicts) => {
            let has_new_files = work.files.iter().any(|file| file.source.as_ref() != Some(&file.to));
            let add_all = if has_new_files { " --add-all" } else { "" };
            let words: Vec<String> = conflicts.iter().map(|path| shell_word(path)).collect();
            let hint = format!(
                "both versions are now in {root}, with the lines of {node} marked as local; edit the files there, and run:\n\
                 `eccfg resolve {}`\n`eccfg commit{add_all}`\n{discard}, which installs your result",
                words.join(" ")
            );
            CommandError::Conflict { message, paths: conflicts, hint: Some(hint) }
        }
        Err(error) => {
            let cause = diagnose(&error);
            cx.ui.warning(format!("cannot merge both versions in {root}: {}", cause.message));
            CommandError::Conflict { message, paths, hint: Some(choices("without local edits", &discard)) }
        }
    }
}

fn choices(which_copy: &str, discard: &str) -> String {
    format!(
        "to merge both versions, run this command in a working copy {which_copy}\n\
         to save and drop the edit, run {discard}"
    )
}

/// A conflict in the working copy of this machine's agent would block its updates.
async fn users_copy(cx: &mut Context<'_>) -> Option<WorkingCopy> {
    let wc = cx.working_copy_if_any().ok()??;
    let root = wc.root().canonicalize().ok();
    let is_of_agent = root == cx.environment.default_wc().canonicalize().ok() || root == agents_root(&wc).await;
    (!is_of_agent).then_some(wc)
}

/// Asks the agent, because it may have been started with other options than this command.
async fn agents_root(wc: &WorkingCopy) -> Option<PathBuf> {
    let node = CopyMetadata::load(wc).ok()?.node?;
    local_agent::status_of(&node).await?.working_copy
}

/// Returns the files that are in conflict afterwards.
async fn merge(
    work: &HandWork,
    wc: &WorkingCopy,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<Vec<String>, CommandError> {
    let edits = edits_by_repo(work, wc)?;
    pulled::follow(wc, cx).await?;
    require_unedited(work, &edits, wc).await?;

    let mut options =
        StageOptions { server: client.preferred_server(), reason: "adopt".into(), ..StageOptions::default() };
    let mut revisions = work.revisions.clone();
    revisions.retain(|repo, _| edits.contains_key(repo));
    let returned = update::move_to(client, wc, &update::targets_of(wc, &revisions)?, &options).await?;
    show_side_effects(&returned, wc, cx);

    let copy = wc.clone();
    blocking(move || edits.iter().try_for_each(|(repo, files)| copy.make_edits(repo, files))).await?;

    options.on_overlap = OnOverlap::Manual;
    let merged = update::pull(client, wc, &Follow::Heads, &options).await?;
    show_side_effects(&merged, wc, cx);
    Ok(merged.conflicts.iter().map(|conflict| conflict.path.to_string()).collect())
}

fn edits_by_repo(work: &HandWork, wc: &WorkingCopy) -> Result<BTreeMap<String, Vec<EditedFile>>, CommandError> {
    let mut edits: BTreeMap<String, Vec<EditedFile>> = BTreeMap::new();
    for file in &work.files {
        let invalid = |error| CommandError::caused_by("the node has sent an invalid name", error);
        let (repo, path) = working_copy::split(wc, &RepoPath::new(file.to.as_str()).map_err(invalid)?)?;
        if !work.revisions.contains_key(&repo) {
            return Err(CommandError::failed("it belongs to another subcluster than the node"));
        }
        let version = file.on_node.as_ref().map(decode).transpose()?;
        edits.entry(repo).or_default().push(EditedFile { path, version, stored: None });
    }
    Ok(edits)
}

/// The way back and forward would lose a deletion, or an edit that equals the older revision. The node's versions would
/// also overwrite untracked files of the same names.
async fn require_unedited(
    work: &HandWork,
    edits: &BTreeMap<String, Vec<EditedFile>>,
    wc: &WorkingCopy,
) -> Result<(), CommandError> {
    let status = update::status(wc).await?;
    let moving = status.mounts.iter().filter(|mount| edits.contains_key(&mount.name));
    for change in moving.flat_map(|mount| &mount.changes) {
        let is_adopted = work.files.iter().any(|file| change.path.as_str() == Some(&file.to));
        if is_adopted || change.kind != ChangeKind::Untracked {
            return Err(CommandError::failed(format!("{} has local edits", change.path)));
        }
    }
    Ok(())
}
