//! What the author of a reverted revision is told, the same by `eccfg` and by `git push`.

use serde::{Deserialize, Serialize};

use crate::GLOBAL;
use crate::name_lists::with_commas;
use crate::text::printable;

/// A revision of the caller that the cluster has reverted since the caller's last commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OwnRevert {
    pub repo: String,
    pub revision: u64,
    /// The revision that reverts it.
    pub reverted_by: u64,
    /// Without any output of a node.
    pub reason: String,
    /// Nothing speaks against it. It was reverted only because another commit had to be.
    pub taken_along: bool,
    /// The files that it has changed.
    pub paths: Vec<String>,
    /// Its commits, as a range for git.
    pub commits: String,
}

impl OwnRevert {
    /// Says what has happened, and why.
    pub fn describe(&self) -> String {
        let Self { repo, revision, .. } = self;
        let why = if self.taken_along { ", only because another commit has failed" } else { "" };
        format!("the cluster has reverted your r{revision} of {repo}{why}: {}", printable(&self.reason))
    }

    /// The next step in a working copy.
    pub fn remedy(&self) -> String {
        let redo = command(&self.repo, self.revision);
        let then = if self.taken_along { "commit it as it is" } else { "correct it, and commit" };
        format!("{redo} puts the whole change into the working copy again, and keeps your edits; then {then}")
    }

    /// Names the files that stay reverted, if a commit with these paths brings back only the others.
    pub fn left_out(&self, committed: &[&str]) -> Option<String> {
        let Self { repo, revision, paths, .. } = self;
        let missing: Vec<String> =
            paths.iter().filter(|path| !committed.contains(&path.as_str())).map(|path| printable(path)).collect();
        let verb = if missing.len() == 1 { "stays" } else { "stay" };
        let is_partial = !missing.is_empty() && missing.len() < paths.len();
        is_partial.then(|| {
            format!("this is only a part of your r{revision} of {repo}: {} {verb} reverted", with_commas(&missing))
        })
    }
}

/// Returns the command that brings a revision back, between backticks. Each working copy has one repository beside `global`.
pub fn command(repo: &str, revision: u64) -> String {
    let option = if repo == GLOBAL { " --repo global" } else { "" };
    format!("`eccfg redo {revision}{option}`")
}

/// Says how a clone brings a range of commits back.
pub fn in_git(commits: &str) -> String {
    format!("after `git pull`, `git cherry-pick -n {commits}` brings the whole change back")
}
