//! Finds damaged objects in the working copy's stores, and fetches them again.
//!
//! The stores are only a copy of what the servers have. But a damaged pack still claims to have its objects, so no
//! update would ask for them. It is moved to `damaged/` in its store, and that directory stands for the repair until
//! the repair has ended, also across a restart.
//!
//! Invariant: nothing is checked before a server has answered. Until then the intact part of a pack is all there is.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ec_wire::Target;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use repos::worktree::WorkingCopy;
use repos::{Oid, ProblemKind, Store};

use super::servers::Cluster;
use ec_client::update::{self, UpdateError};

const QUARANTINE: &str = "damaged";
/// The shortest time between two readings of all objects. Most errors have another cause.
const READ_INTERVAL: Duration = Duration::from_secs(30);
/// Between an attempt that has met damage and the check.
const PAUSE: Duration = Duration::from_secs(1);

/// How far the stores are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Checksums,
    /// Also whether the working copy's revisions have all their objects.
    Objects,
}

pub(super) struct Stores {
    wc: WorkingCopy,
    has_checked: bool,
    is_suspect: bool,
    /// The reads that had found a damaged object by the last check.
    damaged_reads: u64,
    /// When all objects were last read.
    last_read: Option<Instant>,
}

impl Stores {
    pub(super) fn new(wc: WorkingCopy) -> Self {
        Self { wc, has_checked: false, is_suspect: false, damaged_reads: 0, last_read: None }
    }

    /// An update has failed with an error that damage may have caused.
    pub(super) fn suspect(&mut self) {
        self.is_suspect = true;
    }

    /// How long until a check is due, if a read has found a damaged object. That may have got a target refused, after
    /// which nothing else would wake the agent.
    pub(super) fn pause(&self) -> Option<Duration> {
        (self.count_damaged_reads() > self.damaged_reads).then(|| self.until_next_read().max(PAUSE))
    }

    /// Checks the stores if there is a reason, and repairs them. Returns true if objects were fetched again.
    pub(super) async fn repair(&mut self, cluster: &Cluster, target: &Target) -> bool {
        if let Some(depth) = self.due() {
            self.check(depth).await;
        }
        let mut has_repaired = false;
        for (repo, store) in self.all().into_iter().filter(|(_, store)| quarantine(store).exists()) {
            match cluster.unless_urgent(self.fetch_again(cluster, &repo, &store, target)).await {
                Some(Ok(())) => has_repaired = true,
                Some(Err(error)) => tracing::debug!(%repo, error = %Chain(&error), "the objects are fetched later"),
                None => break,
            }
        }
        has_repaired
    }

    fn due(&self) -> Option<Depth> {
        let is_suspect = self.is_suspect || self.count_damaged_reads() > self.damaged_reads;
        if is_suspect && self.until_next_read().is_zero() {
            return Some(Depth::Objects);
        }
        (!self.has_checked).then_some(Depth::Checksums)
    }

    async fn check(&mut self, depth: Depth) {
        for (repo, store) in self.all() {
            let base = self.base(&repo).filter(|_| depth == Depth::Objects);
            match blocking(move || quarantine_damage(&store, base)).await {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => tracing::warn!(%repo, "objects of the working copy are damaged; fetching them again"),
                Ok(Err(error)) => tracing::warn!(%repo, error = %Chain(&*error), "cannot check the objects"),
                Err(error) => tracing::warn!(%repo, %error, "cannot check the objects"),
            }
        }
        self.has_checked = true;
        self.damaged_reads = self.count_damaged_reads();
        if depth == Depth::Objects {
            self.is_suspect = false;
            self.last_read = Some(Instant::now());
        }
    }

    /// Fetches the whole histories of the target and of the working copy, whatever the store seems to have.
    async fn fetch_again(
        &self,
        cluster: &Cluster,
        repo: &str,
        store: &Store,
        target: &Target,
    ) -> Result<(), UpdateError> {
        let wanted = update::targets_of(&self.wc, target.unpinned())?.get(repo).map(|target| target.commit);
        if let Some(commit) = wanted {
            update::request_commit(&cluster.client, store, repo, commit, &[]).await?;
        }
        // The base may be ahead of the target, or from a history that the servers do not have.
        if let Some(base) = self.base(repo).filter(|base| !wanted.is_some_and(|tip| is_ancestor(store, *base, tip))) {
            update::refetch_base(&cluster.client, store, repo, base).await;
        }
        if let Err(error) = std::fs::remove_dir_all(quarantine(store)) {
            tracing::warn!(repo, %error, "cannot remove the damaged packs");
        }
        tracing::info!(repo, "fetched the objects of the working copy again");
        Ok(())
    }

    fn until_next_read(&self) -> Duration {
        self.last_read.map_or(Duration::ZERO, |read| READ_INTERVAL.saturating_sub(read.elapsed()))
    }

    fn count_damaged_reads(&self) -> u64 {
        self.all().iter().map(|(_, store)| store.damaged_reads()).sum()
    }

    fn base(&self, repo: &str) -> Option<Oid> {
        Some(self.wc.base(repo).ok()??.commit)
    }

    fn all(&self) -> Vec<(String, Store)> {
        let names = self.wc.mounts().iter().map(|mount| &mount.name);
        names.filter_map(|name| Some((name.clone(), self.wc.objects(name).ok()?))).collect()
    }
}

fn quarantine(store: &Store) -> PathBuf {
    store.path().join(QUARANTINE)
}

fn is_ancestor(store: &Store, old: Oid, new: Oid) -> bool {
    store.reader().is_ok_and(|reader| matches!(reader.is_ancestor(old, new), Ok(true)))
}

/// Returns true if objects have to be fetched again. With `base`, all that it reaches are read. Blocks.
fn quarantine_damage(store: &Store, base: Option<Oid>) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
    let damaged = store.check_packs(&mut |_| true)?;
    if !damaged.is_empty() {
        store.quarantine_packs(&damaged, &quarantine(store))?;
        return Ok(true);
    }
    let problems = store.verify(base.as_slice())?;
    if problems.iter().any(|problem| problem.kind != ProblemKind::Missing) {
        store.quarantine_all_packs(&quarantine(store))?;
    }
    if !problems.is_empty() {
        std::fs::create_dir_all(quarantine(store))?;
    }
    Ok(!problems.is_empty())
}
