//! The files that editors, merges and package managers leave behind.
//!
//! Invariant: `adopt`, `commit --add-all` and all previews leave out the same names, and never a file that git tracks.

use repos::RepoPath;
use repos::worktree::{ChangeKind, LocalChange, Status};

/// The endings of what editors, package managers and `patch` leave behind.
const LEFTOVER_ENDINGS: [&str; 17] = [
    "~",
    ".bak",
    ".old",
    ".orig",
    ".rej",
    ".save",
    ".swo",
    ".swp",
    ".swx",
    ".tmp",
    ".rpmnew",
    ".rpmorig",
    ".rpmsave",
    ".pacnew",
    ".pacsave",
    ".apk-new",
    ".merge-error",
];

/// `git mergetool` names its copies like `site_BACKUP_1234.conf`.
const MERGETOOL_MARKS: [&str; 4] = ["_BACKUP_", "_BASE_", "_LOCAL_", "_REMOTE_"];

/// Judges a file by its name, without its directory.
pub fn is_leftover(name: &str) -> bool {
    let is_of_emacs = name.starts_with(".#") || (name.starts_with('#') && name.ends_with('#'));
    let has_suffix = |start| name.rsplit_once('.').is_some_and(|(_, suffix)| suffix.starts_with(start));
    let is_of_agent = name.starts_with(".eccluster-");
    is_of_emacs
        || is_of_agent
        || is_of_mergetool(name)
        || has_suffix("dpkg-")
        || has_suffix("ucf-")
        || LEFTOVER_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Removes the untracked leftovers from the changes of a working copy, and returns them.
pub fn take_from(status: &mut Status) -> Vec<RepoPath> {
    let mut paths = Vec::new();
    for mount in &mut status.mounts {
        let leftovers = mount.changes.extract_if(.., |change| is_untracked_leftover(change));
        paths.extend(leftovers.map(|change| change.path));
    }
    paths
}

pub fn is_untracked_leftover(change: &LocalChange) -> bool {
    let name = change.path.as_path().file_name().unwrap_or_default();
    change.kind == ChangeKind::Untracked && is_leftover(&name.to_string_lossy())
}

fn is_of_mergetool(name: &str) -> bool {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let without_process_id = stem.trim_end_matches(|c: char| c.is_ascii_digit());
    without_process_id != stem && MERGETOOL_MARKS.iter().any(|mark| without_process_id.ends_with(mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_known_by_their_names() {
        for name in ["site~", ".site.swp", ".#site", "#site#", "a.j2.orig", "a.rej", "a.dpkg-old", "a_BASE_71.conf"] {
            assert!(is_leftover(name), "{name}");
        }
        for name in ["site", "old", "bak.conf", "#site", "~user.conf", "a_BASE_.conf", "ALLOW_LOCAL", "site_1.conf"] {
            assert!(!is_leftover(name), "{name}");
        }
    }
}
