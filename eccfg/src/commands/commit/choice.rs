//! Which new and deleted files a commit or a trial run has.

use std::collections::BTreeSet;
use std::path::Path;

use ec_client::leftovers::is_untracked_leftover;
use ec_wire::name_lists::with_commas;
use ec_wire::text::{printable, shell_word};
use repos::RepoPath;
use repos::worktree::{ChangeKind, LocalChange, Status};

use super::ask;
use crate::context::Context;
use crate::error::CommandError;

/// Which files a commit has besides those that are edited.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(in crate::commands) struct Choice {
    /// Add every untracked file, without asking
    #[arg(long)]
    add_all: bool,
    /// Delete every missing file, without asking
    #[arg(long)]
    delete_all: bool,
    /// The same as --add-all --delete-all
    #[arg(short = 'A')]
    add_and_delete_all: bool,
}

impl Choice {
    pub(super) const ALL: Self = Self { add_all: false, delete_all: false, add_and_delete_all: true };

    /// Asks about untracked and missing files. Only changes below `scope` count. If there are `named` files, only these
    /// count, and they may be leftovers. Returns the changes that are not committed.
    pub(super) fn apply(
        self,
        root: &Path,
        status: &Status,
        named: Option<&BTreeSet<RepoPath>>,
        scope: Option<&RepoPath>,
        cx: &mut Context<'_>,
    ) -> Result<BTreeSet<RepoPath>, CommandError> {
        let adds_all = self.add_all || self.add_and_delete_all;
        let deletes_all = self.delete_all || self.add_and_delete_all;
        let mut left_out = BTreeSet::new();
        let mut leftovers = Vec::new();
        let mut undecided = Vec::new();
        for change in status.mounts.iter().flat_map(|mount| &mount.changes) {
            let path = &change.path;
            let is_meant =
                named.is_none_or(|named| named.contains(path)) && scope.is_none_or(|scope| path.starts_with(scope));
            if !is_meant {
                left_out.insert(path.clone());
            } else if named.is_none() && is_untracked_leftover(change) {
                leftovers.push(path.clone());
            } else if (change.kind == ChangeKind::Untracked && !adds_all)
                || (change.kind == ChangeKind::Missing && !deletes_all)
            {
                undecided.push(change);
            }
        }

        // Half of a change, as of a file that was renamed, must not go live.
        if !undecided.is_empty() && cx.ui.terminal().is_none() {
            return Err(refusal(&undecided));
        }
        for LocalChange { path, kind, .. } in undecided {
            let question = match kind {
                ChangeKind::Untracked => format!("Add {path}?"),
                _ => format!("{path} is missing; delete it from the repository?"),
            };
            if !ask(&question, cx)? {
                left_out.insert(path.clone());
            }
        }
        name_leftovers(&leftovers, root, cx);
        left_out.extend(leftovers);
        Ok(left_out)
    }
}

fn refusal(undecided: &[&LocalChange]) -> CommandError {
    let line = |change: &&LocalChange| {
        format!("{} is {}", change.path, if change.kind == ChangeKind::Untracked { "new" } else { "missing" })
    };
    CommandError::Refused {
        message: "files are new or missing, so nothing was sent".to_owned(),
        mistakes: undecided.iter().map(line).collect(),
        hint: Some(
            "to include them, repeat the command with -A; to leave a new file out, list it in .gitignore".to_owned(),
        ),
    }
}

/// It is a warning, so that a script with `--quiet` loses no file unnoticed.
pub(in crate::commands) fn name_leftovers(leftovers: &[RepoPath], root: &Path, cx: &mut Context<'_>) {
    let Some(first) = leftovers.first() else { return };
    let put = put_command(first.as_path(), root, cx.environment.current_dir());
    let paths: Vec<String> = leftovers.iter().map(ToString::to_string).collect();
    cx.ui.warning(format!(
        "left out what an editor or a merge has left behind: {}; to commit such a file, run `{put}`",
        with_commas(&paths)
    ));
}

/// Returns the command that commits a file of the working copy at `root`, for a shell in `current_dir`.
fn put_command(path: &Path, root: &Path, current_dir: &Path) -> String {
    let file = root.join(path);
    if current_dir.starts_with(root) {
        let typed = word_of(file.trim_prefix(current_dir));
        format!("eccfg put {typed} {typed}")
    } else {
        format!("eccfg put --wc {} {} {}", word_of(root), word_of(&file), word_of(path))
    }
}

fn word_of(path: &Path) -> String {
    printable(&shell_word(&path.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_command_fits_the_current_directory() {
        for (current_dir, expected) in [
            ("/conf", "eccfg put web/a.bak web/a.bak"),
            ("/conf/web", "eccfg put a.bak a.bak"),
            ("/conf/mail", "eccfg put /conf/web/a.bak /conf/web/a.bak"),
            ("/", "eccfg put --wc /conf /conf/web/a.bak web/a.bak"),
        ] {
            assert_eq!(put_command(Path::new("web/a.bak"), Path::new("/conf"), Path::new(current_dir)), expected);
        }
    }
}
