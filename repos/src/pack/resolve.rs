//! Finds the ids of the objects that a received pack has as deltas.
//!
//! The input is untrusted, and a few kilobytes of deltas can describe gigabytes. The scanner has limited the sum
//! of all sizes, and with it the time. Here the memory is limited. The deltas form trees, which are walked
//! depth-first. An object stays in memory until its last delta is applied, and the largest subtree comes last.
//! So an object waits only for subtrees that are smaller than half of its own, and few wait at a time. Reading
//! an object later unpacks all deltas below it at once, so their sum is limited, too.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use flate2::Decompress;
use gix_pack::data;

use crate::draft::id_of;
use crate::pack::scan::{EntryType, Scanned, check_limit};
use crate::pack::{TRAILER_BYTES, delta, entry};
use crate::quarantine::PackLimits;
use crate::reader::{ObjectKind, Reader};
use crate::sync::locked;
use crate::{Oid, PackError, PackMeasure};

/// With fewer objects, threads cost more than they save.
const THREADS_FROM_OBJECTS: usize = 10_000;
const MAX_THREADS: usize = 4;
/// Larger objects are resolved by one thread, which may have more of them in memory.
const MAX_SHARED_BYTES: u32 = 4 << 20;
/// Of all packs that arrive at the same time, one may hold more than this.
const SMALL_BYTES: u64 = 32 << 20;
static LARGE_PACK: Mutex<()> = Mutex::new(());
/// How many of the largest objects may be in memory, and the same for the deltas below an object.
const MAX_LARGE_OBJECTS: u64 = 4;
/// No entry.
const NONE: u32 = u32::MAX;

/// The ids of a pack's objects.
pub(crate) struct Resolved {
    /// In the order of the entries.
    pub(crate) ids: Vec<Oid>,
    /// The bases that only the store has, sorted.
    pub(crate) external: Vec<Oid>,
}

/// Resolves the deltas of a scanned pack. `bases` may have objects that deltas refer to and that are not in the
/// pack.
pub(crate) fn resolve(
    pack: &data::File,
    scanned: &Scanned,
    limits: &PackLimits,
    bases: Option<&Reader>,
) -> Result<Resolved, PackError> {
    let (forest, waiting) = Forest::new(scanned)?;
    let mut ids: Vec<Oid> = scanned.entries.iter().map(|entry| entry.object_id().unwrap_or(Oid::NULL)).collect();
    let roots: Vec<u32> =
        (0u32..).zip(&scanned.entries).filter(|(_, entry)| entry.object_id().is_some()).map(|(at, _)| at).collect();
    let walker = |waiting, share: u64| Walker {
        pack,
        scanned,
        forest: &forest,
        waiting,
        limits,
        max_held_bytes: limits.max_object_bytes.saturating_mul(MAX_LARGE_OBJECTS) / share,
        held_bytes: 0,
        turn: None,
        decompress: Decompress::new(true),
        found: Vec::new(),
    };
    let mut external = Vec::new();
    // Each thread gets a part of the memory, which has to hold as many of the largest objects.
    let max_shared_bytes = u64::from(MAX_SHARED_BYTES).min(limits.max_object_bytes / MAX_THREADS as u64);
    let is_shared = waiting.is_empty()
        && ids.len() >= THREADS_FROM_OBJECTS
        && scanned.entries.iter().all(|entry| u64::from(entry.size_hint) <= max_shared_bytes);
    let found = if is_shared {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        in_parallel(threads, &roots, || walker(HashMap::new(), threads as u64))?
    } else {
        let mut walker = walker(waiting, 1);
        roots.iter().try_for_each(|root| walker.root(*root))?;
        // Bases that are deltas in the pack are found with the objects below them, in this pass at the latest.
        let mut wanted: Vec<Oid> = walker.waiting.keys().copied().collect();
        wanted.sort_unstable();
        for base in wanted {
            if walker.waiting.contains_key(&base) && walker.external(base, bases)? {
                external.push(base);
            }
        }
        if let Some(base) = walker.waiting.keys().min() {
            return Err(PackError::MissingBase { base: *base });
        }
        walker.found
    };
    for (at, id) in found {
        ids[at as usize] = id;
    }
    if ids.iter().any(Oid::is_null) {
        return Err(cannot_resolve());
    }
    Ok(Resolved { ids, external })
}

/// Shares the roots among threads.
fn in_parallel<'a>(
    threads: usize,
    roots: &[u32],
    walker: impl Fn() -> Walker<'a> + Sync,
) -> Result<Vec<(u32, Oid)>, PackError> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut walker = walker();
        while let Some(root) = roots.get(next.fetch_add(1, Ordering::Relaxed)) {
            walker.root(*root)?;
        }
        Ok::<_, PackError>(walker.found)
    };
    let results: Vec<Result<Vec<(u32, Oid)>, PackError>> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let ended = running.into_iter().map(|thread| thread.join());
        ended.map(|result| result.unwrap_or_else(|_| Err(cannot_resolve()))).collect()
    });
    let mut all = Vec::new();
    for found in results {
        all.extend(found?);
    }
    Ok(all)
}

fn cannot_resolve() -> PackError {
    PackError::damaged("its deltas cannot be resolved")
}

/// Which deltas are based on which entry, as linked lists: there may be millions.
struct Forest {
    /// The first delta on an entry.
    first: Vec<u32>,
    /// The next delta on the same base.
    next: Vec<u32>,
    /// The delta on an entry whose subtree is the largest.
    heaviest: Vec<u32>,
}

/// Deltas whose base is not known yet, because it is a delta itself or not in the pack.
type Waiting = HashMap<Oid, Vec<u32>>;

impl Forest {
    fn new(scanned: &Scanned) -> Result<(Forest, Waiting), PackError> {
        let entries = &scanned.entries;
        let none = || vec![NONE; entries.len()];
        let mut forest = Forest { first: none(), next: none(), heaviest: none() };
        let mut waiting = Waiting::new();
        let mut weights: Vec<u64> = vec![0; entries.len()];
        let whole: HashMap<Oid, u32> = match scanned.has_ref_deltas() {
            true => (0u32..).zip(entries).filter_map(|(at, entry)| Some((entry.object_id()?, at))).collect(),
            false => HashMap::new(),
        };
        // From the end: the deltas on a delta come after it, and are weighed by then.
        for (index, entry) in entries.iter().enumerate().rev() {
            let at = index as u32;
            weights[index] = weights[index].saturating_add(u64::from(entry.size_hint));
            let base = match entry.entry_type {
                EntryType::Object(_) => continue,
                EntryType::OfsDelta(offset) => entries.binary_search_by_key(&offset, |entry| entry.offset).ok(),
                EntryType::RefDelta(id) => match whole.get(&id) {
                    Some(base) => Some(*base as usize),
                    None => {
                        waiting.entry(id).or_default().push(at);
                        continue;
                    }
                },
            };
            let base = base.ok_or_else(|| PackError::damaged("a delta is based on the middle of an entry"))?;
            forest.next[index] = forest.first[base];
            forest.first[base] = at;
            weights[base] = weights[base].saturating_add(weights[index]);
            let heaviest = forest.heaviest[base];
            if heaviest == NONE || weights[index] > weights[heaviest as usize] {
                forest.heaviest[base] = at;
            }
        }
        Ok((forest, waiting))
    }
}

/// An object in memory, with the deltas on it that are still to be applied.
struct Base {
    kind: ObjectKind,
    data: Vec<u8>,
    next: u32,
    heaviest: u32,
    waited: Vec<u32>,
    /// The number of deltas below it, and the sum of their sizes.
    depth: u32,
    delta_bytes: u64,
}

impl Base {
    /// The next delta; the one with the largest subtree comes last.
    fn take_delta(&mut self, forest: &Forest) -> Option<u32> {
        while self.next != NONE {
            let at = self.next;
            self.next = forest.next[at as usize];
            if at != self.heaviest {
                return Some(at);
            }
        }
        let heaviest = || Some(std::mem::replace(&mut self.heaviest, NONE)).filter(|at| *at != NONE);
        self.waited.pop().or_else(heaviest)
    }

    fn is_done(&self) -> bool {
        self.next == NONE && self.heaviest == NONE && self.waited.is_empty()
    }
}

struct Walker<'a> {
    pack: &'a data::File,
    scanned: &'a Scanned,
    forest: &'a Forest,
    waiting: Waiting,
    limits: &'a PackLimits,
    max_held_bytes: u64,
    held_bytes: u64,
    /// The permit to hold more than [`SMALL_BYTES`].
    turn: Option<MutexGuard<'static, ()>>,
    decompress: Decompress,
    /// The ids of deltas, by the number of their entry.
    found: Vec<(u32, Oid)>,
}

impl<'a> Walker<'a> {
    /// Resolves all deltas on a full object.
    fn root(&mut self, at: u32) -> Result<(), PackError> {
        let entry = &self.scanned.entries[at as usize];
        let EntryType::Object(id) = entry.entry_type else { return Ok(()) };
        if self.forest.first[at as usize] == NONE && !self.waiting.contains_key(&id) {
            return Ok(());
        }
        self.reserve(self.size(at))?;
        let raw = self.raw(at)?;
        let kind = entry::kind_of(raw).ok_or_else(cannot_resolve)?;
        let data = entry::unpack(raw, &mut self.decompress).ok_or_else(cannot_resolve)?;
        let base = self.base(at, id, kind, data, 0, 0);
        self.walk(base)
    }

    /// Resolves the deltas on an object that is not in the pack. False if it does not exist.
    fn external(&mut self, id: Oid, bases: Option<&Reader>) -> Result<bool, PackError> {
        let mut data = Vec::new();
        // A damaged object counts as missing.
        let Some(kind) = bases.and_then(|reader| reader.find(id, &mut data).ok().flatten()) else { return Ok(false) };
        let waited = self.waiting.remove(&id).unwrap_or_default();
        self.walk(Base { kind, data, next: NONE, heaviest: NONE, waited, depth: 0, delta_bytes: 0 })?;
        Ok(true)
    }

    fn base(&mut self, at: u32, id: Oid, kind: ObjectKind, data: Vec<u8>, depth: u32, delta_bytes: u64) -> Base {
        let waited = self.waiting.remove(&id).unwrap_or_default();
        let (next, heaviest) = (self.forest.first[at as usize], self.forest.heaviest[at as usize]);
        Base { kind, data, next, heaviest, waited, depth, delta_bytes }
    }

    fn walk(&mut self, root: Base) -> Result<(), PackError> {
        let mut stack = Vec::new();
        self.hold(root, &mut stack)?;
        while let Some(base) = stack.last_mut() {
            let Some(at) = base.take_delta(self.forest) else {
                self.release(&mut stack);
                continue;
            };
            self.reserve(self.size(at))?;
            let delta = entry::unpack(self.raw(at)?, &mut self.decompress).ok_or_else(cannot_resolve)?;
            let (kind, depth) = (base.kind, base.depth + 1);
            let delta_bytes = base.delta_bytes.saturating_add(delta.len() as u64);
            let max_delta_bytes = self.limits.max_object_bytes.saturating_mul(MAX_LARGE_OBJECTS);
            check_limit(PackMeasure::DeltaDepth, u64::from(depth), u64::from(self.limits.max_delta_depth))?;
            check_limit(PackMeasure::DeltaSize, delta_bytes, max_delta_bytes)?;
            let data = delta::apply(&base.data, &delta).ok_or_else(cannot_resolve)?;
            drop(delta);
            if base.is_done() {
                self.release(&mut stack);
            }
            let id = id_of(kind, &data).map_err(|err| PackError::damaged(err.to_string()))?;
            self.found.push((at, id));
            let child = self.base(at, id, kind, data, depth, delta_bytes);
            if !child.is_done() {
                self.hold(child, &mut stack)?;
            }
        }
        Ok(())
    }

    /// The unpacked size of an entry.
    fn size(&self, at: u32) -> u64 {
        self.scanned.entries[at as usize].size_hint.into()
    }

    /// Called before an object of this size gets into memory.
    fn reserve(&mut self, bytes: u64) -> Result<(), PackError> {
        let held_bytes = self.held_bytes.saturating_add(bytes);
        check_limit(PackMeasure::DeltaMemory, held_bytes, self.max_held_bytes)?;
        if held_bytes > SMALL_BYTES && self.turn.is_none() {
            self.turn = Some(locked(&LARGE_PACK));
        }
        Ok(())
    }

    fn hold(&mut self, base: Base, stack: &mut Vec<Base>) -> Result<(), PackError> {
        let bytes = base.data.len() as u64;
        self.reserve(bytes)?;
        self.held_bytes += bytes;
        stack.push(base);
        Ok(())
    }

    fn release(&mut self, stack: &mut Vec<Base>) {
        self.held_bytes -= stack.pop().map_or(0, |base| base.data.len() as u64);
        if self.held_bytes == 0 {
            self.turn = None;
        }
    }

    /// The bytes of an entry.
    fn raw(&self, at: u32) -> Result<&'a [u8], PackError> {
        let entries = &self.scanned.entries;
        let data_end = self.scanned.bytes - TRAILER_BYTES as u64;
        let end = entries.get(at as usize + 1).map_or(data_end, |next| next.offset);
        self.pack.entry_slice(entries[at as usize].offset..end).ok_or_else(cannot_resolve)
    }
}
