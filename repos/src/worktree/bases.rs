//! Reads the bases of all mounts, and caches the last result.
//!
//! The agent asks for the bases after each step of an update, about 50 times, because another process may move the
//! working copy at any time. So every call validates the cached result against the disk.

use std::os::unix::ffi::OsStrExt;

use super::error::Result;
use super::fs_at::{self, StatData};
use super::inner::Inner;
use super::types::Base;
use crate::sync::locked;

pub(crate) struct CachedBases {
    /// Taken before `bases` were read, so that a concurrent change invalidates them.
    stamp: Stamp,
    bases: Vec<Option<Base>>,
}

/// Changes whenever a base does.
#[derive(PartialEq, Eq)]
struct Stamp {
    /// New after each update, however coarse the file system's times are.
    tree_id: String,
    /// One per mount. A remount and an unfinished redo log replace these files under the same id.
    state_files: Vec<StatData>,
}

impl Inner {
    pub(crate) fn bases(&self) -> Result<Vec<Option<Base>>> {
        let Some(stamp) = self.stamp() else { return self.read_bases() };
        if let Some(cached) = locked(&self.cached_bases).as_ref()
            && cached.stamp == stamp
        {
            return Ok(cached.bases.clone());
        }
        let bases = self.read_bases()?;
        *locked(&self.cached_bases) = Some(CachedBases { stamp, bases: bases.clone() });
        Ok(bases)
    }

    fn read_bases(&self) -> Result<Vec<Option<Base>>> {
        let states = self.read_unlocked(|| self.states(&self.live()?))?;
        Ok(states.into_iter().map(|state| state.base).collect())
    }

    /// Returns `None` if a file is missing or cannot be examined. Reading the bases then reports any error.
    fn stamp(&self) -> Option<Stamp> {
        let tree_id = self.live_id().ok().flatten()?;
        let mut state_files = Vec::new();
        for mount in self.mounts() {
            let path = self.root.join(&mount.at).join(".git/eccfg/state");
            state_files.push(fs_at::lstat_at(rustix::fs::CWD, path.as_os_str().as_bytes()).ok()?);
        }
        Some(Stamp { tree_id, state_files })
    }
}
