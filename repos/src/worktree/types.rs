//! The parameters and results of operations on a working copy.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::access::Readers;
use crate::{Oid, RepoPath};

/// A repository and where it appears in the working copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The repository's name, which identifies the mount in all calls: `default`, `global`.
    pub name: String,
    /// `""` for the outer repository, which must exist exactly once; otherwise a directory name below the
    /// root: `global`.
    pub at: String,
    /// The URL of `origin`. One with a password is refused.
    pub remote_url: String,
    /// The CA that plain `git` must trust for this remote (`http.sslCAInfo`).
    pub ca: Option<PathBuf>,
}

/// Owner and permissions of new files and directories. Existing ones keep theirs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// `None`: the user of the calling process.
    pub uid: Option<u32>,
    /// `None`: the group of the calling process.
    pub gid: Option<u32>,
    /// Subtracted from 0666 for files, from 0777 for executable files and directories. The umask of the
    /// process is ignored.
    pub umask: u32,
}

impl Default for Ownership {
    fn default() -> Self {
        Ownership { uid: None, gid: None, umask: 0o022 }
    }
}

#[derive(Debug, Clone, Default)]
pub struct CreateOptions {
    /// The repositories; one of them at `""`.
    pub mounts: Vec<Mount>,
    pub ownership: Ownership,
    /// `None`: the umask of `ownership` decides.
    pub readers: Option<Readers>,
}

/// The upstream commit that a mount's files are based on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub repo: String,
    pub revision: u64,
    pub commit: Oid,
    /// The server that it was fetched from, as the caller says. Informational.
    pub server: String,
}

/// The revision that a mount should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub revision: u64,
    /// Must be in the mount's store already.
    pub commit: Oid,
}

/// Targets by mount name. A mount without one keeps its base.
pub type Targets = BTreeMap<String, Target>;

/// How to resolve an overlap: a local edit and the update change the same lines, or the same file if it has
/// no lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnOverlap {
    /// Change nothing and report the paths.
    #[default]
    Refuse,
    /// Take the local side.
    Mine,
    /// Take the upstream side. A local file that is replaced as a whole is saved.
    Theirs,
    /// Write conflict markers into the file and unmerged stages into the index, to be resolved later with
    /// `resolve`.
    Manual,
}

/// How [`WorkingCopy::stage`](super::WorkingCopy::stage) finds local edits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scan {
    /// Check every file.
    #[default]
    Full,
    /// Check the files that inotify reported since the last scan of this `WorkingCopy`, if it is
    /// [watched](super::WorkingCopy::watch) and [maintained](super::WorkingCopy::maintain); otherwise every
    /// file. An edit that inotify does not report is merged or saved if the update changes that file. Otherwise
    /// it stays, and the next full scan finds it.
    Watched,
}

/// When files are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// Everything that is written is synced before the exchange, the exchange itself by `settle`. After power
    /// loss either the old or the new tree is there, complete.
    #[default]
    BeforeExchange,
    Never,
}

#[derive(Debug, Clone)]
pub struct StageOptions {
    pub on_overlap: OnOverlap,
    pub scan: Scan,
    pub durability: Durability,
    /// The timeout for another writer's lock.
    pub lock_wait: Duration,
    /// The timeout for the `index.lock` of a plain `git`.
    pub git_lock_wait: Duration,
    /// Recorded in the base as its server.
    pub server: String,
    /// Appended to the reflog: `eccfg: <reason>`.
    pub reason: String,
    /// Contents that were just committed from this working copy: the target has them, merged with what others
    /// have changed. A file with one of them is no local edit.
    pub committed: HashSet<Oid>,
}

impl Default for StageOptions {
    fn default() -> Self {
        StageOptions {
            on_overlap: OnOverlap::Refuse,
            scan: Scan::Full,
            durability: Durability::BeforeExchange,
            lock_wait: Duration::from_secs(10),
            git_lock_wait: Duration::from_secs(2),
            server: String::new(),
            reason: "update".into(),
            committed: HashSet::new(),
        }
    }
}

/// How a path differs from the upstream base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    /// The content or the type differs.
    Modified,
    /// Only the executable bit differs.
    Mode,
    /// New, and known to git: by `git add`, or in a local commit.
    Added,
    /// New, unknown to git and not ignored. Every file is listed, also in a directory without any known file.
    Untracked,
    /// Missing, and scheduled for deletion: by `eccfg delete`, `git rm`, or in a local commit.
    Deleted,
    /// Missing, but not scheduled for deletion.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LocalChange {
    /// Relative to the root of the working copy, including the mount's directory.
    pub path: RepoPath,
    pub kind: ChangeKind,
    /// The index has exactly this content.
    pub staged: bool,
}

/// A file in conflict after an update with [`OnOverlap::Manual`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictState {
    /// Relative to the root of the working copy.
    pub path: RepoPath,
    /// What both sides did, for display: `both modified`, `deleted by us`, …
    pub what: String,
}

/// A local edit that could not be carried over and was saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedEdit {
    /// Identifies the edit for [`WorkingCopy::forget_saved`](super::WorkingCopy::forget_saved).
    pub id: u64,
    /// The original path, relative to the root of the working copy.
    pub path: RepoPath,
    /// The saved content; `None` if the edit was a deletion.
    pub file: Option<PathBuf>,
    /// Why it could not be carried over.
    pub reason: String,
}

/// The status of one mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountStatus {
    pub name: String,
    /// Its directory below the root.
    pub at: String,
    /// `None` before the first update.
    pub base: Option<Base>,
    /// Sorted by path.
    pub changes: Vec<LocalChange>,
    /// The number of ignored files, which are not listed as changes.
    pub ignored: usize,
    pub conflicts: Vec<ConflictState>,
    /// Commits on `main` that upstream does not have, newest first.
    pub local_commits: Vec<Oid>,
}

/// Everything in a working copy that differs from upstream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The outer one first.
    pub mounts: Vec<MountStatus>,
    /// Saved edits that were not forgotten yet.
    pub saved: Vec<SavedEdit>,
}

impl Status {
    /// True if there are no edits, conflicts or local commits.
    pub fn is_clean(&self) -> bool {
        self.mounts.iter().all(|m| m.changes.is_empty() && m.conflicts.is_empty() && m.local_commits.is_empty())
    }
}

/// How `resolve` leaves the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResolveTo {
    /// As it is now, after the markers were edited.
    #[default]
    Edited,
    /// The local version from before the update.
    Mine,
    /// The upstream version.
    Upstream,
}

/// The late edits that [`Exchanged::settle`](super::Exchanged::settle) found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// Those that are in the live tree now.
    pub carried: Vec<RepoPath>,
    /// Those that were saved, because they could not be carried over.
    pub saved: Vec<SavedEdit>,
    /// The former directories could not be reinstated, so a shell that was inside is no longer in the working
    /// copy.
    pub directory_replaced: bool,
}

impl Settled {
    pub(crate) fn append(&mut self, later: Settled) {
        self.carried.extend(later.carried);
        self.carried.sort();
        self.carried.dedup();
        self.saved.extend(later.saved);
        self.saved.sort_by_key(|edit| edit.id);
        self.saved.dedup();
    }

    pub fn is_empty(&self) -> bool {
        self.carried.is_empty() && self.saved.is_empty()
    }
}

/// What a file of a mount is to become.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EditedFile {
    /// Relative to the mount's repository.
    pub path: RepoPath,
    /// `None` deletes it.
    pub version: Option<(crate::Mode, Vec<u8>)>,
    /// Any version that the mount's objects have. If the file is new, git's index gets that one.
    pub stored: Option<(crate::Mode, Oid)>,
}
