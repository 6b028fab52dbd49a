//! Follows `git pull` and `git push` in a working copy. They move the files and the branch, but not the base.
//!
//! Invariant: a command that commits or drops local edits measures them from the newest commit of the cluster that the
//! branch contains. Updates do that by themselves.

use ec_wire::RevisionSpec;
use repos::worktree::{StageOptions, Target, Targets, WorkingCopy};

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::update;

/// Moves the base to the commits that plain git has brought. No file changes. A server is asked only if there are any.
pub(crate) async fn follow(wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for mount in wc.mounts() {
        let Some(commit) = wc.pulled_commit(&mount.name)? else { continue };
        let repo = &mount.name;
        let unknown = format!("git has moved {repo} to {:.10}, and its revision is not known", commit.to_string());
        let hint = "`eccfg pull` updates the working copy, and keeps your edits";

        let client = cx.connect(Some(wc), Access::Read).await?;
        let detail = client.commit(repo, &RevisionSpec::Commit(commit.to_string())).await;
        let detail = detail.map_err(|error| CommandError::caused_by(unknown.clone(), error).or_hint(hint))?;
        let revision = detail.commit.revision.ok_or_else(|| CommandError::failed(unknown).or_hint(hint))?;

        let targets = Targets::from([(repo.clone(), Target { revision, commit })]);
        let options =
            StageOptions { server: client.preferred_server(), reason: "git".into(), ..StageOptions::default() };
        update::advance_to(&client, wc, &targets, &options).await?;
    }
    Ok(())
}

/// For the commands that only read, and need no server.
pub(crate) fn note(wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for mount in wc.mounts() {
        if wc.pulled_commit(&mount.name)?.is_some() {
            let repo = &mount.name;
            cx.ui.note(format!("git has moved {repo} on; its changes are shown as edits until the next `eccfg pull`"));
        }
    }
    Ok(())
}
