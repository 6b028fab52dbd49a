//! The working copy as updates use it: its revisions, the trees of other revisions, and the way from one to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_core::{Heads, TreePath};
use config_documents::conf;
use ec_wire::Head;
use repos::Oid;
use repos::worktree::{OnOverlap, Scan, Settled, StageOptions, Staged, Status, WorkingCopy, WorktreeError};
use tokio::task::JoinHandle;

use super::error::UpdaterError;
use ec_client::trees::CommittedFiles;
use ec_client::update;

/// The timeout for the lock of a git process. It is short because the log shall soon say what the agent waits
/// for; the update is tried again.
const GIT_LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Running maintenance of the working copy.
type Maintenance = JoinHandle<Result<Settled, WorktreeError>>;

/// The working copy of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Tree {
    pub(crate) wc: WorkingCopy,
    pub(crate) node: String,
    /// That of the certificate.
    pub(crate) subcluster: String,
}

impl Tree {
    /// The revisions that the working copy is at.
    pub(crate) fn base(&self) -> Result<Heads, UpdaterError> {
        update::bases(&self.wc).map_err(|error| self.failed(error))
    }

    pub(super) async fn status(&self) -> Result<Status, UpdaterError> {
        update::status(&self.wc).await.map_err(|error| self.failed(error))
    }

    /// Opens the files of revisions whose objects are here.
    pub(super) fn files_at(&self, heads: &Heads) -> Result<CommittedFiles, UpdaterError> {
        let mut commits = BTreeMap::new();
        for (repo, head) in heads {
            commits.insert(repo.clone(), commit_of(head)?);
        }
        Ok(CommittedFiles::at(&self.wc, &commits)?)
    }

    /// Every path that differs between two sets of revisions.
    pub(super) fn changed_paths(&self, from: &Heads, to: &Heads) -> Result<BTreeSet<TreePath>, UpdaterError> {
        let mut changed = BTreeSet::new();
        for mount in self.wc.mounts() {
            let Some(new) = to.get(&mount.name).filter(|new| from.get(&mount.name) != Some(new)) else { continue };
            let reader = self.wc.objects(&mount.name).map_err(|error| self.failed(error))?.reader()?;
            // The objects of the old revision may be missing, as after the store was made anew. Every file
            // counts as changed then.
            let old = match from.get(&mount.name) {
                Some(head) if reader.contains(commit_of(head)?) => Some(reader.tree_of(commit_of(head)?)?),
                _ => None,
            };
            let at = if mount.at.is_empty() { String::new() } else { format!("{}/", mount.at) };
            for change in reader.changes(old, reader.tree_of(commit_of(new)?)?)? {
                changed.insert(TreePath::new(format!("{at}{}", String::from_utf8_lossy(change.path.as_bytes()))));
            }
        }
        Ok(changed)
    }

    /// Whether these revisions are from before the node was [moved](super::moved) to its subcluster.
    pub(super) fn is_foreign(&self, heads: &Heads) -> bool {
        heads.get(&self.subcluster).is_some_and(|head| head.revision == 0)
    }

    /// The subcluster as which the node plans the files of these revisions: their `cluster.toml` refuses any other.
    pub(super) fn subcluster_at(&self, heads: &Heads, files: &CommittedFiles) -> String {
        let cluster = self.is_foreign(heads).then(|| conf::read_cluster(files).ok()).flatten();
        let entry = cluster.and_then(|mut cluster| cluster.nodes.remove(&self.node));
        entry.map_or_else(|| self.subcluster.clone(), |entry| entry.subcluster)
    }

    /// Whether each repository of `to` has the commit of `from` in its history. Another subcluster continues nothing,
    /// even if it is a copy with the same history.
    pub(super) fn continues(&self, from: &Heads, to: &Heads) -> bool {
        let is_ancestor = |repo: &str, old: &Head, new: &Head| {
            let reader = self.wc.objects(repo).ok()?.reader().ok()?;
            reader.is_ancestor(commit_of(old).ok()?, commit_of(new).ok()?).ok()
        };
        !self.is_foreign(from)
            && from.iter().all(|(repo, old)| to.get(repo).is_some_and(|new| is_ancestor(repo, old, new) == Some(true)))
    }

    /// Writes the tree of these revisions beside the working copy, and holds the working copy's lock.
    pub(super) async fn stage(
        &self,
        heads: &Heads,
        reason: &str,
        on_overlap: OnOverlap,
    ) -> Result<Staged, UpdaterError> {
        let options = StageOptions {
            on_overlap,
            reason: reason.to_owned(),
            scan: Scan::Watched,
            git_lock_wait: GIT_LOCK_TIMEOUT,
            ..StageOptions::default()
        };
        let targets = update::targets_of(&self.wc, heads)?;
        update::stage(&self.wc, &targets, &options).await.map_err(|error| self.failed(error))
    }

    /// Has the kernel report which files of the working copy are touched, so that an update need not scan
    /// them all.
    pub(crate) fn watch(&self) {
        if let Err(error) = self.wc.watch() {
            tracing::warn!(%error, "the working copy cannot be watched; every update scans all files");
        }
    }

    /// Starts work on the working copy that the next update need not do then. It runs while the agent waits
    /// for that, and then releases the memory that the last update has used.
    pub(crate) fn start_maintenance(&self, scan: Scan) -> Maintenance {
        let wc = self.wc.clone();
        tokio::task::spawn_blocking(move || {
            let settled = wc.maintain(scan);
            release_memory(&wc);
            settled
        })
    }

    /// Waits for [`start_maintenance`](Self::start_maintenance), which holds the working copy's lock.
    pub(crate) async fn finish_maintenance(&self, running: Maintenance) {
        match running.await {
            Ok(Ok(settled)) => log_settled(&settled),
            Ok(Err(error)) => tracing::debug!(%error, "the working copy is maintained later"),
            Err(error) => tracing::warn!(%error, "maintenance of the working copy panicked"),
        }
    }

    /// Adds the working copy's path to an error of the working copy.
    pub(super) fn failed(&self, error: impl Into<update::UpdateError>) -> UpdaterError {
        match error.into() {
            update::UpdateError::Worktree(error) => UpdaterError::Worktree(self.wc.root().to_owned(), error),
            other => UpdaterError::Update(other),
        }
    }
}

fn release_memory(wc: &WorkingCopy) {
    for store in wc.mounts().iter().filter_map(|mount| wc.objects(&mount.name).ok()) {
        if let Err(error) = store.unmap_packs() {
            tracing::debug!(%error, "the packs stay mapped");
        }
    }
    ec_daemon::os::heap::trim();
}

/// Logs what became of edits that were made during an update, or later through file handles from before it.
pub(super) fn log_settled(settled: &Settled) {
    for path in &settled.carried {
        tracing::info!(%path, "carried over an edit that was made during the update");
    }
    for edit in &settled.saved {
        tracing::warn!(path = %edit.path, kept = ?edit.file, reason = edit.reason, "saved an edit that was made during the update and could not be carried over");
    }
}

pub(super) fn commit_of(head: &Head) -> Result<Oid, UpdaterError> {
    head.commit.parse().map_err(|_| UpdaterError::BadCommit(head.commit.clone()))
}
