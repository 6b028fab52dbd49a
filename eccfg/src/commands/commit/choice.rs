//! Which new and deleted files a commit or a trial run has.

use std::collections::BTreeSet;
use std::path::Path;

use ec_client::leftovers::is_untracked_leftover;
use ec_wire::name_lists::with_commas;
use ec_wire::text::{printable, shell_word};
use repos::RepoPath;
use repos::worktree::{ChangeKind, Status};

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

/// The local changes that are not committed.
#[derive(Default)]
pub(super) struct LeftOut {
    pub(super) paths: BTreeSet<RepoPath>,
    needs_add_all: bool,
    needs_delete_all: bool,
}

impl Choice {
    pub(super) const ALL: Self = Self { add_all: false, delete_all: false, add_and_delete_all: true };

    /// Asks about untracked and missing files. Only changes below `scope` count. If there are `named` files, only these
    /// count, and they may be leftovers.
    pub(super) fn apply(
        self,
        root: &Path,
        status: &Status,
        named: Option<&BTreeSet<RepoPath>>,
        scope: Option<&RepoPath>,
        cx: &mut Context<'_>,
    ) -> Result<LeftOut, CommandError> {
        let adds_all = self.add_all || self.add_and_delete_all;
        let deletes_all = self.delete_all || self.add_and_delete_all;
        let mut left_out = LeftOut::default();
        let mut leftovers = Vec::new();
        for change in status.mounts.iter().flat_map(|mount| &mount.changes) {
            let path = &change.path;
            let is_meant =
                named.is_none_or(|named| named.contains(path)) && scope.is_none_or(|scope| path.starts_with(scope));
            if !is_meant {
                left_out.paths.insert(path.clone());
            } else if named.is_none() && is_untracked_leftover(change) {
                leftovers.push(path.clone());
            } else if change.kind == ChangeKind::Untracked && !adds_all && !ask(&format!("Add {path}?"), cx)? {
                cx.ui.note(format!("{path} is untracked and not committed; --add-all adds it"));
                left_out.paths.insert(path.clone());
                left_out.needs_add_all = true;
            } else if change.kind == ChangeKind::Missing
                && !deletes_all
                && !ask(&format!("{path} is missing; delete it from the repository?"), cx)?
            {
                cx.ui.note(format!("{path} is missing and not committed; --delete-all deletes it"));
                left_out.paths.insert(path.clone());
                left_out.needs_delete_all = true;
            }
        }
        name_leftovers(&leftovers, root, cx);
        left_out.paths.extend(leftovers);
        Ok(left_out)
    }
}

impl LeftOut {
    /// Names the option that would include the files.
    pub(super) fn missing_option(&self) -> Option<&'static str> {
        match (self.needs_add_all, self.needs_delete_all) {
            (true, true) => Some("to include the new and the deleted files, repeat the command with -A"),
            (true, false) => Some("to include the new files, repeat the command with --add-all"),
            (false, true) => Some("to include the deleted files, repeat the command with --delete-all"),
            (false, false) => None,
        }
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
