//! Removes objects that nothing reaches: those of deleted branches, forced pushes and refused changes.
//!
//! # Invariants
//! An object is removed only if two searches did not find it, and the packs that have it were there at the first
//! and not installed again since. The caller lets much time pass between the two. So a change that was judged
//! while the object was reachable is applied long before, and one that brings the object again has its own copy.
//! As for every merge, the new pack is on disk and visible before the old one is removed.
//!
//! What an unreachable object refers to is kept as long as the object itself. Clients that still have a deleted
//! branch name its commits when they fetch, and members do when they catch up: a commit that exists counts as
//! complete.

use std::collections::HashSet;

use crate::check::verified;
use crate::oid::PackId;
use crate::pack::{self, DeltaBases, Source};
use crate::reader::{ObjectKind, Reader};
use crate::store::{discard_staged, sync_files};
use crate::sync::locked;
use crate::{Oid, PackInfo, Result, Store};

/// The result of a first search, for [`Store::prune`].
pub struct Unreachable {
    packs: HashSet<PackId>,
    objects: HashSet<Oid>,
}

impl Store {
    /// Finds the objects that `tips` do not reach.
    pub fn find_unreachable(&self, tips: &[Oid]) -> Result<Unreachable> {
        *locked(self.installed_since()) = Some(HashSet::new());
        let packs = self.packs()?;
        let reachable = self.reader()?.reachable(tips, None)?;
        let mut objects = pack::object_ids(&packs.iter().map(source).collect::<Vec<_>>())?;
        objects.retain(|id| !reachable.contains(id));
        Ok(Unreachable { packs: packs.iter().map(|info| info.id).collect(), objects })
    }

    /// Removes those of the objects that `tips` still do not reach. Returns their number. Packs that were merged
    /// since are left for the next time. Does nothing while another process repacks.
    pub fn prune(&self, unreachable: &Unreachable, tips: &[Oid]) -> Result<usize> {
        if unreachable.objects.is_empty() || self.has_foreign_index() {
            return Ok(0);
        }
        let Some(_lock) = self.lock_for_repack()? else { return Ok(0) };
        let reader = self.reader()?;
        let reachable = reader.reachable(tips, None)?;
        let mut garbage: HashSet<Oid> = unreachable.objects.difference(&reachable).copied().collect();
        let (due, later): (Vec<PackInfo>, Vec<PackInfo>) = self
            .packs()?
            .into_iter()
            .partition(|info| unreachable.packs.contains(&info.id) && !info.path.with_extension("keep").exists());
        let mut left = pack::object_ids(&later.iter().map(source).collect::<Vec<_>>())?;
        left.retain(|id| !reachable.contains(id));
        keep_referenced(&reader, left, &mut garbage);
        let bases = DeltaBases { older: Default::default(), reader: &reader };
        let mut removed = 0;
        for info in due {
            let source = source(&info);
            let ids = pack::object_ids(std::slice::from_ref(&source))?;
            let dropped = ids.intersection(&garbage).count();
            if dropped == 0 {
                continue;
            }
            if dropped < ids.len() {
                let stem = self.staging_path("pruned")?;
                let pruned = pack::combine(&[source], &stem, &bases, &garbage);
                let pruned = pruned.and_then(|staged| self.publish(&staged).map(|()| staged.id));
                let id = pruned.inspect_err(|_| discard_staged(&stem))?;
                let files = [self.pack_path(id, "pack"), self.pack_path(id, "idx")].into();
                sync_files(&files, &self.objects_dir().join("pack"))?;
            }
            if self.remove_unless_installed_since(&info)? {
                removed += dropped;
            }
        }
        Ok(removed)
    }

    /// False if the log has brought the same pack meanwhile: then its objects may be needed again.
    fn remove_unless_installed_since(&self, info: &PackInfo) -> Result<bool> {
        let installed = locked(self.installed_since());
        if installed.as_ref().is_none_or(|packs| packs.contains(&info.id)) {
            return Ok(false);
        }
        self.remove_packs(&[info])?;
        // It knows commits that are gone, and clients may still have them.
        self.serving().forget();
        Ok(true)
    }
}

/// Takes out of the garbage what the objects that are left refer to.
fn keep_referenced(reader: &Reader, left: HashSet<Oid>, garbage: &mut HashSet<Oid>) {
    let mut todo: Vec<Oid> = left.into_iter().collect();
    let mut buffer = Vec::new();
    while !garbage.is_empty()
        && let Some(id) = todo.pop()
    {
        if reader.header(id).is_ok_and(|found| found.is_some_and(|(kind, _)| kind != ObjectKind::Blob)) {
            // A damaged object refers to nothing.
            let referenced = verified(reader, id, &mut buffer).unwrap_or_default();
            todo.extend(referenced.into_iter().filter(|id| garbage.remove(id)));
        }
    }
}

fn source(info: &PackInfo) -> Source {
    Source { pack: info.path.clone(), index: info.path.with_extension("idx") }
}
