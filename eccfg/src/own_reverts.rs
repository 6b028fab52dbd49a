//! Reminds users of their own revisions that the cluster has reverted. Without that, a correction easily brings back
//! only a part of the change.
//!
//! All of it is advice, so a server that does not answer only costs the notes.

use ec_wire::redo::{self, OwnRevert};
use repos::worktree::WorkingCopy;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::output::Ui;

/// Returns those of both repositories of a working copy, oldest first.
pub(crate) async fn of(client: &ConfigClient, wc: &WorkingCopy, cx: &mut Context<'_>) -> Vec<OwnRevert> {
    let reverts = of_caller(client, wc).await;
    if !reverts.is_empty() || !has_stops(client, wc).await {
        return reverts;
    }
    // On a node, the client may read as that node, while commits have used a login.
    match cx.connect(Some(wc), Access::StoredLogin).await {
        Ok(user) => of_caller(&user, wc).await,
        Err(_) => reverts,
    }
}

async fn of_caller(client: &ConfigClient, wc: &WorkingCopy) -> Vec<OwnRevert> {
    let mut reverts = Vec::new();
    for mount in wc.mounts() {
        reverts.extend(client.own_reverts(&mount.name, None).await.unwrap_or_default());
    }
    reverts
}

async fn has_stops(client: &ConfigClient, wc: &WorkingCopy) -> bool {
    for mount in wc.mounts() {
        if client.stops(&mount.name).await.is_ok_and(|stops| !stops.is_empty()) {
            return true;
        }
    }
    false
}

pub(crate) fn note(reverts: &[OwnRevert], ui: &mut Ui) {
    for revert in reverts {
        ui.warning(revert.describe());
        ui.note(revert.remedy());
    }
}

/// Explains a conflict whose other side is the revert of the user's own revision. Returns any other error as it is.
pub(crate) async fn explain(
    error: CommandError,
    client: &ConfigClient,
    wc: &WorkingCopy,
    cx: &mut Context<'_>,
) -> CommandError {
    let paths: Vec<String> = match &error {
        CommandError::Conflict { paths, .. } => paths.clone(),
        CommandError::Worktree(error) if error.is_conflict() => error.paths().iter().map(ToString::to_string).collect(),
        _ => return error,
    };
    let is_cause = |revert: &OwnRevert| {
        let lacks_revert = wc.base(&revert.repo).ok().flatten().is_some_and(|base| base.revision < revert.reverted_by);
        lacks_revert && revert.paths.iter().any(|own| paths.iter().any(|line| line.contains(own)))
    };
    match of(client, wc, cx).await.into_iter().rfind(is_cause) {
        Some(revert) => CommandError::Conflict { message: revert.describe(), paths, hint: Some(revert.remedy()) },
        None => error,
    }
}

/// Returns the warning for a new revision with these paths, if it brings back only a part of the last reverted one.
pub(crate) async fn left_out(client: &ConfigClient, repo: &str, revision: u64, paths: &[&str]) -> Option<String> {
    let revert = client.own_reverts(repo, Some(revision - 1)).await.ok()?.pop()?;
    Some(format!("{}; {} brings back the rest", revert.left_out(paths)?, redo::command(repo, revert.revision)))
}
