//! Merges many small packs into few, like `git repack --geometric`.
//!
//! Every commit installs a pack, and every pack is one more index to search. Packs are kept in a geometric
//! progression: each is several times as large as all smaller ones together. So an object is copied a number
//! of times that grows with the logarithm of the store, and a small commit never causes a rewrite of
//! everything.
//!
//! Merging also saves space, and all clients that clone later receive what is saved here. A commit of ours
//! brings a changed file as a whole, and a push brings a delta together with its base, which is here already.
//! So packs are merged early when what arrived is large in comparison with the store.
//!
//! # Invariants
//! The new pack is on disk and visible before the first old one is removed. A crash at any point loses
//! nothing, and a concurrent reader finds every object at any time.

use std::collections::HashSet;
use std::fs::{self, File};
use std::time::SystemTime;

use rustix::fs::{FlockOperation, flock};

use crate::pack::{self, DeltaBases, Source};
use crate::store::{discard_staged, sync_files};
use crate::versions::older_versions;
use crate::{Error, Oid, PackInfo, Result, Store};

/// When and how packs are merged.
#[derive(Debug, Clone)]
pub struct RepackOptions {
    /// Merge in any case from this many packs on. Fewer are merged only if that may save much space.
    pub min_packs: usize,
    /// The geometric factor: a pack is kept if it is at least this many times as large as all smaller ones
    /// together.
    pub factor: u32,
}

impl Default for RepackOptions {
    fn default() -> Self {
        RepackOptions { min_packs: 50, factor: 4 }
    }
}

/// Less is not worth a merge of its own.
const MIN_SAVING_BYTES: u64 = 256 << 10;
/// The part of the store that may consist of packs that were not merged yet.
const MAX_UNMERGED: u64 = 8;

/// The result of [`Store::repack`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Repacked {
    pub packs_before: usize,
    pub packs_after: usize,
    /// Objects in the new pack; 0 if none was written.
    pub objects: u32,
    /// The size of the new pack.
    pub bytes: u64,
}

impl Store {
    /// Merges small packs into a larger one, concurrently with readers and installers. No object is ever
    /// dropped. Objects that are reachable from `tips` are stored as deltas on their previous version. Does
    /// nothing while another process repacks.
    pub fn repack(&self, options: &RepackOptions, tips: &[Oid]) -> Result<Repacked> {
        self.serving().made.expire();
        let packs = self.packs()?;
        let packs_before = packs.len();
        let nothing = Repacked { packs_before, packs_after: packs_before, ..Repacked::default() };
        if self.has_foreign_index() || select_packs(packs, options).is_empty() {
            return Ok(nothing);
        }
        let Some(_lock) = self.lock_for_repack()? else { return Ok(nothing) };
        let chosen = select_packs(self.packs()?, options);
        if chosen.is_empty() {
            return Ok(nothing);
        }
        let sources: Vec<Source> = oldest_first(&chosen)
            .into_iter()
            .map(|info| Source { pack: info.path.clone(), index: info.path.with_extension("idx") })
            .collect();
        let reader = self.reader()?;
        let older = older_versions(&reader, tips, &pack::delta_candidates(&sources)?)?;
        let bases = DeltaBases { older, reader: &reader };
        let stem = self.staging_path("glue")?;
        let merged = pack::combine(&sources, &stem, &bases, &HashSet::new())
            .and_then(|staged| self.publish(&staged).map(|()| staged));
        // A failed merge is repeated soon. On a full disk, each would leave less space.
        let staged = merged.inspect_err(|_| discard_staged(&stem))?;
        let (id, objects, bytes) = (staged.id, staged.objects, staged.bytes);
        // The old packs may be durable already, so the new one must be before they are removed.
        let new_files = [self.pack_path(id, "pack"), self.pack_path(id, "idx")].into();
        sync_files(&new_files, &self.objects_dir().join("pack"))?;
        let removed: Vec<&PackInfo> = chosen.iter().filter(|info| info.id != id).collect();
        self.remove_packs(&removed)?;
        Ok(Repacked {
            packs_before: nothing.packs_before,
            packs_after: nothing.packs_before + 1 - removed.len(),
            objects,
            bytes,
        })
    }
}

impl Store {
    /// Whether an operator ran git's own maintenance. Removing packs would leave its multi-pack-index with dangling
    /// references.
    pub(crate) fn has_foreign_index(&self) -> bool {
        self.objects_dir().join("pack/multi-pack-index").exists()
    }

    /// Removes packs: first from the view of readers, then from disk.
    ///
    /// Open readers have them mapped, and on some file systems freeing the blocks of a file takes
    /// milliseconds, at the expense of the thread that closes the last mapping. With the packs of many
    /// commits removed, the next fetch would be delayed by a quarter of a second, and all others behind it.
    /// So the files are only renamed until this thread has closed the mappings.
    pub(crate) fn remove_packs(&self, packs: &[&PackInfo]) -> Result<()> {
        let mut renamed = Vec::new();
        for info in packs {
            let stem = self.staging_path("removed")?;
            // The index first: readers find packs by their indexes.
            for extension in ["idx", "rev", "bitmap", "mtimes", "pack"] {
                let (from, to) = (info.path.with_extension(extension), stem.with_extension(extension));
                match fs::rename(&from, &to) {
                    Ok(()) => renamed.push(to),
                    Err(err) if err.kind() == std::io::ErrorKind::NotFound => {}
                    Err(err) => return Err(Error::io("remove", &from)(err)),
                }
            }
        }
        // Looking up an object that does not exist makes gix refresh its list of packs and close the mappings
        // of removed ones.
        self.reader()?.contains(Oid::NULL);
        self.serving().refresh_packs();
        for path in &renamed {
            fs::remove_file(path).map_err(Error::io("remove", path))?;
        }
        Ok(())
    }

    /// The lock that serializes repacks, also between processes; `None` if it is taken.
    pub(crate) fn lock_for_repack(&self) -> Result<Option<File>> {
        let directory = self.path().join("quarantine");
        fs::create_dir_all(&directory).map_err(Error::io("create", &directory))?;
        let path = directory.join("consolidate");
        let file = File::options().create(true).append(true).open(&path).map_err(Error::io("open", &path))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(err) => Err(Error::io("lock", &path)(err.into())),
        }
    }
}

fn oldest_first(packs: &[PackInfo]) -> Vec<&PackInfo> {
    let age =
        |info: &&PackInfo| fs::metadata(&info.path).and_then(|meta| meta.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    let mut packs: Vec<&PackInfo> = packs.iter().collect();
    packs.sort_by_cached_key(|info| (age(info), info.id));
    packs
}

/// Selects the packs to merge so that afterwards each pack is at least `factor` times as large as all smaller
/// ones together. None if a merge is not due.
fn select_packs(mut packs: Vec<PackInfo>, options: &RepackOptions) -> Vec<PackInfo> {
    let (count, total) = (packs.len(), packs.iter().map(|info| info.bytes).sum::<u64>());
    packs.retain(|info| !info.path.with_extension("keep").exists());
    packs.sort_unstable_by_key(|info| (info.bytes, info.id));
    let mut sums = Vec::with_capacity(packs.len());
    let mut sum = 0u64;
    for info in &packs {
        sums.push(sum);
        sum += info.bytes;
    }
    // From the largest down while the progression holds. Everything below the first violation is merged,
    // including packs that would be too small next to the merged one.
    let holds = |at: usize| packs[at].bytes >= u64::from(options.factor) * sums[at];
    let mut end = packs.len();
    while end > 1 && holds(end - 1) {
        end -= 1;
    }
    // All but the largest arrived since that was merged.
    let saves_much = end > 1 && sums[end - 1] >= MIN_SAVING_BYTES.max(total / MAX_UNMERGED);
    let is_due = end > 1 && (count >= options.min_packs || saves_much);
    packs.truncate(if is_due { end } else { 0 });
    packs
}
