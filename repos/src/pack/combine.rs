//! Combines many packs into one without unpacking them.
//!
//! Entries are copied as they are; of duplicates, the first copy. Only the headers of deltas are rewritten,
//! because the distance to their base changes. A base always precedes its deltas in the output, as it did in
//! its own pack.
//!
//! The packs of drafts contain no deltas. Where the previous version of an object is known, the object
//! becomes a delta on that. This reduces a history of small changes to a fraction, on disk and for every
//! client that fetches it.
//!
//! Every push and every commit makes the chain of deltas one longer, and reading an object unpacks the whole
//! chain below it. At the limit, an object becomes a delta on an older version instead: the farther back that
//! is, the more changes the delta has, but the more versions can follow.

use std::collections::{HashMap, HashSet};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use flate2::{Compress, Compression};
use gix_pack::{data, index};

use crate::gix;
use crate::pack::delta::{self, MAX_DELTA_BYTES, MAX_DELTA_DEPTH, MIN_DELTA_BYTES};
use crate::pack::entry::{Entry, kind_of};
use crate::pack::{
    IndexEntry, OFS_DELTA, PackWriter, REF_DELTA, Staged, TRAILER_BYTES, base_distance, create_pack_file, entry_header,
    kind_number, write, write_index,
};
use crate::reader::Reader;
use crate::{Error, Oid, Result};

/// A pack to combine.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub(crate) pack: PathBuf,
    pub(crate) index: PathBuf,
}

/// The previous version of each object, where known, and a reader that has them all.
pub(crate) struct DeltaBases<'a> {
    pub(crate) older: HashMap<Oid, Oid>,
    pub(crate) reader: &'a Reader,
}

/// How an object is stored in the output.
#[derive(Debug, Clone, Copy, Default)]
struct Chain {
    /// The number of its delta base; 0 if it is stored whole.
    base: u32,
    /// The length of the delta chain below it.
    depth: u32,
    /// How many versions came before it, as far as deltas show them.
    generation: u32,
}

impl Chain {
    /// The depth of an object that no new delta may be based on.
    const UNKNOWN_DEPTH: u32 = u32::MAX;
}

struct OpenSource {
    path: PathBuf,
    index: index::File<gix_pack::MMap>,
    data: data::File<gix_pack::MMap>,
}

impl OpenSource {
    fn ids(&self) -> impl Iterator<Item = Oid> {
        (0..self.index.num_objects()).map(|at| self.index.oid_at_index(at).into())
    }

    fn entries(&self) -> impl Iterator<Item = Result<index::Entry>> {
        let checked =
            |(id, entry): (Oid, Result<_, _>)| entry.map_err(|_| damaged(self, id, "the index lacks its offset"));
        self.ids().zip(self.index.iter()).map(checked)
    }
}

/// Writes one pack with all objects of `sources` except `dropped` as `<stem>.pack` and `<stem>.idx`. Older sources
/// should come first, because bases are looked up among the objects written so far.
///
/// The pack is as old as its newest source, not as its file: packs that arrive meanwhile have newer objects.
pub(crate) fn combine(
    sources: &[Source],
    stem: &Path,
    bases: &DeltaBases<'_>,
    dropped: &HashSet<Oid>,
) -> Result<Staged> {
    let opened = sources.iter().map(open).collect::<Result<Vec<_>>>()?;
    let mut output: HashMap<Oid, u32> = HashMap::new();
    for source in &opened {
        output.extend(source.ids().filter(|id| !dropped.contains(id)).map(|id| (id, 0)));
    }
    let pack_path = stem.with_extension("pack");
    let objects = output.len() as u32;
    let io = |err| Error::io("write", &pack_path)(err);
    let file = create_pack_file(&pack_path).map_err(io)?;
    let writer = PackWriter::new(BufWriter::with_capacity(256 << 10, file), objects).map_err(io)?;
    let mut combiner = Combiner {
        output,
        entries: Vec::new(),
        chains: Vec::new(),
        writer,
        bases,
        out_path: &pack_path,
        compress: Compress::new(Compression::fast(), true),
    };
    for source in &opened {
        combiner.copy_entries(source)?;
    }
    let Combiner { writer, mut entries, .. } = combiner;
    let bytes = writer.offset() + TRAILER_BYTES as u64;
    let (id, file) = writer.finish().map_err(io)?;
    let times = sources.iter().map(|source| std::fs::metadata(&source.pack).and_then(|meta| meta.modified()));
    if let Some(newest) = times.collect::<std::io::Result<Vec<_>>>().map_err(io)?.into_iter().max() {
        file.get_ref().set_modified(newest).map_err(io)?;
    }
    let index_path = stem.with_extension("idx");
    let mut out = create_pack_file(&index_path).map_err(Error::io("create", &index_path))?;
    write_index(&mut out, &mut entries, id).map_err(Error::io("write", &index_path))?;
    Ok(Staged { id, pack: pack_path, index: index_path, objects, bytes })
}

/// The ids of all objects in `sources`.
pub(crate) fn object_ids(sources: &[Source]) -> Result<HashSet<Oid>> {
    let mut ids = HashSet::new();
    for source in sources {
        ids.extend(open(source)?.ids());
    }
    Ok(ids)
}

/// The ids of the objects whose previous versions are worth a search before `sources` are combined.
///
/// These are all objects except the deltas of the first source, which is usually the result of the last merge and
/// has most of the history. Its objects can only be based on each other. If one of its trees is a delta, the entries
/// of that tree were compared with their previous versions when the delta was made.
pub(crate) fn delta_candidates(sources: &[Source]) -> Result<HashSet<Oid>> {
    let mut ids = object_ids(sources)?;
    let Some(first) = sources.first() else { return Ok(ids) };
    let first = open(first)?;
    for entry in first.entries() {
        let entry = entry?;
        let raw = first.data.entry_slice(entry.pack_offset..first.data.data_len() as u64);
        let is_whole = raw.and_then(kind_of).is_some();
        if !is_whole {
            ids.remove(&Oid::from(entry.oid));
        }
    }
    Ok(ids)
}

fn open(source: &Source) -> Result<OpenSource> {
    let failed = |path: &Path, err: gix::Error| Error::Io {
        action: "open",
        path: path.to_owned(),
        source: std::io::Error::other(err.to_string()),
    };
    let index = index::File::at(&source.index, gix::hash::Kind::Sha1).map_err(|err| failed(&source.index, err))?;
    let data = data::File::at(&source.pack, gix::hash::Kind::Sha1).map_err(|err| failed(&source.pack, err))?;
    Ok(OpenSource { path: source.pack.clone(), index, data })
}

struct Combiner<'a, W: Write> {
    /// The number of each object in the order in which they are written, from 1; 0 until it is written.
    output: HashMap<Oid, u32>,
    /// The written objects; likewise `chains`.
    entries: Vec<IndexEntry>,
    chains: Vec<Chain>,
    writer: PackWriter<W>,
    bases: &'a DeltaBases<'a>,
    out_path: &'a Path,
    compress: Compress,
}

impl<W: Write> Combiner<'_, W> {
    fn copy_entries(&mut self, source: &OpenSource) -> Result<()> {
        let mut order = Vec::with_capacity(source.index.num_objects() as usize);
        for entry in source.entries() {
            let entry = entry?;
            order.push((entry.pack_offset, Oid::from(entry.oid), entry.crc32));
        }
        order.sort_unstable();
        let data_end = source.data.data_len() as u64 - TRAILER_BYTES as u64;
        let mut buffer = Vec::new();
        for (at, (offset, id, crc32)) in order.iter().enumerate() {
            if self.output.get(id).is_none_or(|number| *number != 0) {
                continue;
            }
            let end = order.get(at + 1).map_or(data_end, |next| next.0);
            let raw = source
                .data
                .entry_slice(*offset..end)
                .ok_or_else(|| damaged(source, *id, "its entry is outside of the pack"))?;
            if crc32.is_some_and(|crc32| crc32_of(raw) != crc32) {
                return Err(damaged(source, *id, "its checksum does not match the index"));
            }
            let base_of =
                |base_offset: u64| order.binary_search_by_key(&base_offset, |entry| entry.0).ok().map(|at| order[at].1);
            let parsed = Entry::parse(raw, *offset, base_of);
            let parsed = parsed.ok_or_else(|| damaged(source, *id, "its entry is malformed"))?;
            self.add(*id, raw, &parsed, &mut buffer)?;
        }
        Ok(())
    }

    /// Writes an object: as it is stored, or as a new delta.
    fn add(&mut self, id: Oid, raw: &[u8], stored: &Entry<'_>, buffer: &mut Vec<u8>) -> Result<()> {
        buffer.clear();
        let delta = match stored.base {
            None => self.new_delta(id, self.bases.older.get(&id).copied(), raw.len(), buffer)?,
            Some(base) => self.copy_delta(id, base, stored, buffer)?,
        };
        let is_copied = delta.is_none() && stored.base.is_none();
        if delta.is_none() && !is_copied {
            self.whole(id, buffer)?;
        }
        let offset = self.writer.offset();
        let crc32 = self.writer.entry(if is_copied { raw } else { buffer.as_slice() });
        let crc32 = crc32.map_err(Error::io("write", self.out_path))?;
        self.entries.push(IndexEntry { id, offset, crc32 });
        self.chains.push(delta.unwrap_or_default());
        self.output.insert(id, self.entries.len() as u32);
        Ok(())
    }

    /// Encodes a stored delta for its new offset. `None` if its chain would be too long, or its base is dropped.
    fn copy_delta(&mut self, id: Oid, base: Oid, stored: &Entry<'_>, buffer: &mut Vec<u8>) -> Result<Option<Chain>> {
        let Some(number) = self.output.get(&base).copied() else { return Ok(None) };
        let chain = if number == 0 {
            // The base of a delta by id may come later in the pack. No new delta may be based on this one:
            // its own base is yet to be written and might become a delta on it, a cycle.
            entry_header(REF_DELTA, stored.unpacked_bytes, buffer);
            buffer.extend_from_slice(base.as_bytes());
            Chain { depth: Chain::UNKNOWN_DEPTH, ..Chain::default() }
        } else {
            let below = self.chain(number);
            if (MAX_DELTA_DEPTH..Chain::UNKNOWN_DEPTH).contains(&below.depth) {
                return self.new_delta(id, Some(base), usize::MAX, buffer);
            }
            self.delta_header(number, stored.unpacked_bytes, buffer);
            self.next_version(number, number)
        };
        buffer.extend_from_slice(stored.compressed);
        Ok(Some(chain))
    }

    /// Encodes the object as a delta on `previous`, or on a version before that, if this is possible and
    /// takes fewer than `max_bytes`.
    fn new_delta(
        &mut self,
        id: Oid,
        previous: Option<Oid>,
        max_bytes: usize,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<Chain>> {
        let number = previous.and_then(|id| self.output.get(&id).copied()).unwrap_or_default();
        if number == 0 || self.chain(number).depth == Chain::UNKNOWN_DEPTH {
            return Ok(None);
        }
        let base = self.base_for_next(number);
        let base_id = self.entries[base as usize - 1].id;
        let reader = self.bases.reader;
        let (Some(old), Some(new)) = (reader.header(base_id)?, reader.header(id)?) else { return Ok(None) };
        if old.0 != new.0 || old.1 > MAX_DELTA_BYTES || !(MIN_DELTA_BYTES..=MAX_DELTA_BYTES).contains(&new.1) {
            return Ok(None);
        }
        let (mut old_data, mut new_data) = (Vec::new(), Vec::new());
        reader.expect(base_id, old.0, &mut old_data)?;
        reader.expect(id, new.0, &mut new_data)?;
        let Some(delta) = delta::make(&old_data, &new_data) else { return Ok(None) };
        buffer.clear();
        self.delta_header(base, delta.len() as u64, buffer);
        write::deflate(&mut self.compress, &delta, buffer).map_err(Error::io("write", self.out_path))?;
        Ok((buffer.len() < max_bytes).then(|| self.next_version(base, number)))
    }

    fn chain(&self, number: u32) -> Chain {
        self.chains[number as usize - 1]
    }

    /// A delta on `base` that is the next version after `previous`.
    fn next_version(&self, base: u32, previous: u32) -> Chain {
        let generation = self.chain(previous).generation.saturating_add(1);
        Chain { base, depth: self.chain(base).depth.saturating_add(1), generation }
    }

    /// The version that the one after `previous` should be based on: `previous` itself, or at the limit of
    /// depth an older one. The farther back that is, the more levels it must leave free. So a change is in
    /// few deltas, however long the history is.
    fn base_for_next(&self, previous: u32) -> u32 {
        let next = self.chain(previous).generation.saturating_add(1);
        let mut base = previous;
        loop {
            let Chain { base: below, depth, generation } = self.chain(base);
            let distance = next.saturating_sub(generation).max(1);
            let free_levels = (3 * distance.ilog2()).max(1);
            if depth + free_levels <= MAX_DELTA_DEPTH || below == 0 {
                return base;
            }
            base = below;
        }
    }

    /// Encodes the header of a delta that is written next.
    fn delta_header(&self, base: u32, unpacked_bytes: u64, buffer: &mut Vec<u8>) {
        entry_header(OFS_DELTA, unpacked_bytes, buffer);
        base_distance(self.writer.offset() - self.entries[base as usize - 1].offset, buffer);
    }

    /// Encodes the object as a full entry.
    fn whole(&mut self, id: Oid, buffer: &mut Vec<u8>) -> Result<()> {
        let mut data = Vec::new();
        let kind = self.bases.reader.find(id, &mut data)?.ok_or(Error::Missing { id })?;
        buffer.clear();
        entry_header(kind_number(kind), data.len() as u64, buffer);
        write::deflate(&mut self.compress, &data, buffer).map_err(Error::io("write", self.out_path))
    }
}

pub(crate) fn crc32_of(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

fn damaged(source: &OpenSource, id: Oid, what: &str) -> Error {
    Error::Damaged { id, reason: format!("{what} ({})", source.path.display()) }
}
