//! File systems that are mounted below the root of an archive, such as one for each log or year.
//!
//! The archive's identity is in its root, and so says nothing about them. Only `/etc/fstab` does.
//!
//! Invariant: no file is begun below a mount point of `/etc/fstab` that has no file system.

use std::path::{Path, PathBuf};

use config_documents::schema::logd::PathPattern;
use ec_daemon::os::{files, fstab, mounts};

use super::catalog::{has_any_below, is_needed};
use crate::path::root;

/// The mount points below the root that the pattern needs and that are not mounted, as the pattern spells them. One
/// that has aggregated files stays in use, because `/etc/fstab` may be outdated. Blocks on the disk.
pub(super) fn unmounted(pattern: &PathPattern) -> Vec<PathBuf> {
    let table = files::read_text(Path::new("/etc/fstab")).unwrap_or_default();
    let mut found = listed_below(&table, &root(pattern));
    found.retain(|dir| is_needed(pattern, dir) && fstab::unmounted(dir).is_some() && !has_any_below(pattern, dir));
    found
}

fn listed_below(table: &str, root: &Path) -> Vec<PathBuf> {
    let real_root = std::fs::canonicalize(root).unwrap_or_else(|_| root.into());
    let mut found = Vec::new();
    for line in table.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let Some(field) = line.split_whitespace().nth(1) else { continue };
        let mount = PathBuf::from(mounts::unescape(field));
        let Ok(relative) = mount.strip_prefix(&real_root) else { continue };
        if !relative.is_empty() {
            found.push(root.join(relative));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_that_can_hold_files_count() {
        let table = "a /san xfs\n# b /san/2025 xfs\nc /san/2026 xfs\nd /san/backup xfs\ne /sand/2026 xfs\n";
        let pattern: PathPattern = "/san/%Y/%{l}".parse().unwrap();
        let mut found = listed_below(table, Path::new("/san"));
        found.retain(|dir| is_needed(&pattern, dir));
        assert_eq!(found, [PathBuf::from("/san/2026")]);
    }
}
