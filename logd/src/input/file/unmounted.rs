//! Files whose file system is mounted after logd has started.
//!
//! Invariant: a file below a mount point of `/etc/fstab` without a file system is away, not lost. Its position is kept,
//! and it is resumed after the mount as at a start.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ec_daemon::os::fstab;

use super::position::{Position, State};
use super::{Inode, Tailer};
use crate::log::Closed;

impl Tailer {
    /// Keeps the positions of files that are away for later, and returns the others.
    pub(super) fn defer_unmounted(&mut self, stored: Vec<(Inode, Position)>) -> Vec<(Inode, Position)> {
        let mut mounts: BTreeMap<PathBuf, Option<PathBuf>> = BTreeMap::new();
        let mut others = Vec::new();
        for (inode, position) in stored {
            let mount = match position.path.parent() {
                Some(dir) if !position.path.exists() => {
                    mounts.entry(dir.to_owned()).or_insert_with(|| fstab::unmounted(dir)).clone()
                }
                _ => None,
            };
            match mount {
                Some(mount) => self.unmounted.entry(mount).or_default().push((inode, position)),
                None => others.push((inode, position)),
            }
        }
        for (mount, positions) in &self.unmounted {
            if positions.iter().any(|(_, position)| position.state != State::Finished) {
                let message = format!("{} is in /etc/fstab, but is not mounted", mount.display());
                self.feed.log.problems.begin(&about(mount), message);
            }
        }
        others
    }

    /// Continues the files whose file system has been mounted, or removed from `/etc/fstab`.
    pub(super) fn resume_mounted(&mut self) -> Result<(), Closed> {
        let mut stored = Vec::new();
        for (mount, positions) in std::mem::take(&mut self.unmounted) {
            if is_away(&mount, &positions) {
                self.unmounted.insert(mount, positions);
            } else {
                self.feed.log.problems.end(&about(&mount));
                stored.extend(positions);
            }
        }
        if stored.is_empty() {
            return Ok(());
        }
        let created = self.find_files();
        self.resume(&stored)?;
        self.remember_created(&created)
    }
}

/// A file that has appeared without a mount shows that `/etc/fstab` is outdated.
fn is_away(mount: &Path, positions: &[(Inode, Position)]) -> bool {
    fstab::unmounted(mount).is_some() && !positions.iter().any(|(_, position)| position.path.exists())
}

fn about(mount: &Path) -> String {
    format!("mount:{}", mount.display())
}
