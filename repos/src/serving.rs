//! What a store keeps in memory to answer clients quickly. All of it can be dropped at any time.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::Oid;
use crate::object::CommitLinks;
use crate::pack::{OpenPacks, PackCache};
use crate::protocol::ClonePack;
use crate::sync::locked;

/// Tags, of about 50 bytes each.
const MAX_PEELED: usize = 100_000;
/// Commits, of about 200 bytes each.
const MAX_COMMITS: usize = 20_000;

/// Clients clone all branches, or one.
const MAX_CLONES: usize = 2;

pub(crate) struct Serving {
    directory: PathBuf,
    open: Mutex<Arc<OpenPacks>>,
    /// Packs that were made for clients.
    pub(crate) made: PackCache,
    /// The newest packs for clones, which the next ones continue.
    clones: Mutex<Vec<Arc<ClonePack>>>,
    /// What annotated tags point at, which every list of references has; `None` for other objects.
    peeled: Mutex<HashMap<Oid, Option<Oid>>>,
    /// Tree, parents and time of the newest commits, with which every negotiation begins.
    commits: Mutex<HashMap<Oid, Arc<CommitLinks>>>,
}

impl Serving {
    /// For the packs in `directory`.
    pub(crate) fn new(directory: &Path) -> Serving {
        let directory = directory.to_owned();
        Serving {
            directory,
            open: Mutex::default(),
            made: PackCache::default(),
            clones: Mutex::default(),
            peeled: Mutex::default(),
            commits: Mutex::default(),
        }
    }

    /// The present packs, to copy entries from.
    pub(crate) fn open_packs(&self) -> Arc<OpenPacks> {
        let known = locked(&self.open).clone();
        let Some(fresh) = known.refreshed(&self.directory) else { return known };
        let fresh = Arc::new(fresh);
        *locked(&self.open) = fresh.clone();
        fresh
    }

    /// Closes removed packs, and opens those that replaced them, so that no request has to.
    pub(crate) fn refresh_packs(&self) {
        let is_used = !locked(&self.open).is_empty();
        if is_used {
            let packs = self.open_packs();
            locked(&self.clones).retain(|clone| clone.sent.prefix.as_ref().is_none_or(|prefix| packs.has(prefix)));
            self.made.forget_prefixes();
        }
    }

    /// Replaces the mappings of the open packs by new ones, of which no page was read yet.
    pub(crate) fn remap_packs(&self) {
        // Under the lock, so that it cannot undo a concurrent `forget`.
        let mut open = locked(&self.open);
        *open = Arc::new(open.remapped(&self.directory));
        drop(open);
        self.refresh_packs();
    }

    /// The newest packs for clones, the last one first.
    pub(crate) fn clones(&self) -> Vec<Arc<ClonePack>> {
        locked(&self.clones).iter().rev().cloned().collect()
    }

    pub(crate) fn add_clone(&self, pack: ClonePack) {
        let mut clones = locked(&self.clones);
        if clones.len() >= MAX_CLONES {
            clones.remove(0);
        }
        clones.push(Arc::new(pack));
    }

    /// Drops everything, because a file was replaced or removed.
    pub(crate) fn forget(&self) {
        *locked(&self.open) = Arc::default();
        self.made.forget();
        locked(&self.clones).clear();
        locked(&self.peeled).clear();
        locked(&self.commits).clear();
    }

    pub(crate) fn peeled(&self, id: Oid) -> Option<Option<Oid>> {
        locked(&self.peeled).get(&id).copied()
    }

    pub(crate) fn remember_peeled(&self, id: Oid, target: Option<Oid>) {
        remember(&self.peeled, MAX_PEELED, id, target);
    }

    pub(crate) fn commit(&self, id: Oid) -> Option<Arc<CommitLinks>> {
        locked(&self.commits).get(&id).cloned()
    }

    pub(crate) fn remember_commit(&self, id: Oid, links: Arc<CommitLinks>) {
        remember(&self.commits, MAX_COMMITS, id, links);
    }
}

/// Adds an entry. A full map is emptied: what is still needed returns with the next requests.
fn remember<T>(map: &Mutex<HashMap<Oid, T>>, max: usize, id: Oid, value: T) {
    let mut map = locked(map);
    if map.len() >= max {
        map.clear();
    }
    map.insert(id, value);
}
