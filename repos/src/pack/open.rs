//! The packs of a store, opened to copy entries from them.
//!
//! Most of a response is copied from the packs as it is, deltas included. Opening them takes longer than
//! answering a small request, so they stay open until they are removed.

use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use gix_pack::data::entry::Header;

use crate::Oid;
use crate::gix;
use crate::pack::{HEADER_BYTES, REF_DELTA, TRAILER_BYTES, crc32_of};

/// Where an object is stored: the number of its pack, and the offset in it.
pub(crate) type Location = (u32, u64);

/// A set of packs. It stays usable when they are removed or replaced.
#[derive(Default)]
pub(crate) struct OpenPacks {
    /// The names of the indexes, sorted: whether they have changed is all that a request checks.
    names: Vec<OsString>,
    /// The oldest first. The previous version of a large file may also be in a newer pack, whole, because a
    /// push brought a delta on it. The older pack is more likely to have it as a delta.
    packs: Vec<Arc<OpenPack>>,
}

pub(crate) struct OpenPack {
    name: OsString,
    modified: SystemTime,
    index: gix_pack::index::File,
    data: gix_pack::data::File,
    /// The entries in the order of their offsets, as positions in the index.
    by_offset: Arc<[u32]>,
}

/// An entry of a pack, without its header.
pub(crate) struct StoredEntry<'p> {
    pub(crate) type_number: u8,
    /// `None` for a full object.
    pub(crate) base: Option<Oid>,
    /// The size of the object or of the delta.
    pub(crate) unpacked_bytes: u64,
    pub(crate) compressed: &'p [u8],
}

impl OpenPacks {
    /// The packs that are in `directory` now; `None` if they are the same.
    pub(crate) fn refreshed(&self, directory: &Path) -> Option<OpenPacks> {
        let listing = std::fs::read_dir(directory).ok().into_iter().flatten();
        let mut names: Vec<OsString> = listing.flatten().map(|entry| entry.file_name()).collect();
        names.retain(|name| name.as_encoded_bytes().ends_with(b".idx"));
        names.sort_unstable();
        if names == self.names {
            return None;
        }
        let known = |name: &OsString| self.packs.iter().find(|pack| pack.name == *name).cloned();
        // A pack that cannot be opened is corrupt, or was removed by a concurrent repack. Its objects are read
        // through the store.
        let open = |name: &OsString| known(name).or_else(|| OpenPack::open(directory, name).map(Arc::new));
        let mut packs: Vec<Arc<OpenPack>> = names.iter().filter_map(open).collect();
        packs.sort_by(|a, b| a.modified.cmp(&b.modified).then_with(|| a.name.cmp(&b.name)));
        Some(OpenPacks { names, packs })
    }

    /// The same packs with new mappings, except for those that were removed.
    pub(crate) fn remapped(&self, directory: &Path) -> OpenPacks {
        let packs: Vec<_> = self.packs.iter().filter_map(|pack| pack.remapped(directory).map(Arc::new)).collect();
        let mut names: Vec<OsString> = packs.iter().map(|pack| pack.name.clone()).collect();
        names.sort_unstable();
        OpenPacks { names, packs }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    /// The object in the first pack that has it.
    pub(crate) fn find(&self, id: Oid) -> Option<Location> {
        (0u32..).zip(&self.packs).find_map(|(number, pack)| {
            let at = pack.index.lookup(gix::ObjectId::from(id))?;
            Some((number, pack.index.pack_offset_at_index(at).ok()?))
        })
    }

    /// The entry at a location. `None` if it is corrupt: reading the object through the store then reports
    /// what is wrong.
    pub(crate) fn entry(&self, (number, offset): Location) -> Option<StoredEntry<'_>> {
        let pack = self.packs.get(number as usize)?;
        let bytes = pack.intact_bytes(pack.rank(offset)?)?;
        let found = pack.data.entry(offset).ok()?;
        let base = match found.header {
            Header::OfsDelta { base_distance } => {
                let base = Header::verified_base_pack_offset(offset, base_distance)?;
                Some(pack.index.oid_at_index(pack.by_offset[pack.rank(base)?]).into())
            }
            Header::RefDelta { base_id } => Some(base_id.into()),
            _ => None,
        };
        Some(StoredEntry {
            type_number: found.header.as_type_id(),
            base,
            unpacked_bytes: found.decompressed_size,
            compressed: bytes.get(found.header_size()..)?,
        })
    }

    /// The longest beginning of a pack with nothing but objects at these locations, which are sorted and
    /// distinct, and where its own locations are among them. Ends before a corrupt entry, like
    /// [`entry`](Self::entry).
    pub(crate) fn prefix(&self, locations: &[Location]) -> Option<(Prefix, Range<usize>)> {
        let (mut begin, mut best) = (0, 0..0);
        for group in locations.chunk_by(|a, b| a.0 == b.0) {
            if group.len() > best.len() {
                best = begin..begin + group.len();
            }
            begin += group.len();
        }
        let wanted = locations.get(best.clone())?;
        let pack = self.packs.get(wanted.first()?.0 as usize)?;
        let is_sent = |at: &usize| pack.offset(*at) == Some(wanted[*at].1) && pack.intact_bytes(*at).is_some();
        let mut objects = (0..wanted.len().min(pack.by_offset.len())).take_while(is_sent).count();
        let is_all = objects == pack.by_offset.len();
        if !is_all {
            // A base that is named by its id may come later.
            objects = (0..objects).take_while(|at| !pack.names_base(*at)).count();
        }
        let end = pack.offset(objects).unwrap_or(pack.data.pack_end() as u64);
        let prefix = Prefix { pack: pack.clone(), objects, end };
        (is_all || objects >= MIN_PREFIX_OBJECTS).then(|| (prefix, best.start..best.start + objects))
    }

    /// The size of an entry.
    pub(crate) fn entry_bytes(&self, (number, offset): Location) -> Option<u64> {
        let pack = self.packs.get(number as usize)?;
        let next = pack.offset(pack.rank(offset)? + 1).unwrap_or(pack.data.pack_end() as u64);
        Some(next - offset)
    }

    /// Whether this pack was not removed or replaced.
    pub(crate) fn has(&self, prefix: &Prefix) -> bool {
        self.packs.iter().any(|pack| Arc::ptr_eq(pack, &prefix.pack))
    }
}

/// Fewer are not worth a search.
const MIN_PREFIX_OBJECTS: usize = 100;

/// The first entries of a pack. They can be the first ones of another pack, too: no delta refers to an entry
/// behind them.
#[derive(Clone)]
pub(crate) struct Prefix {
    pack: Arc<OpenPack>,
    pub(crate) objects: usize,
    end: u64,
}

impl Prefix {
    /// The entries, without the header of the pack.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.pack.data.entry_slice(HEADER_BYTES as u64..self.end).unwrap_or_default()
    }

    /// The offset of an object among these entries.
    pub(crate) fn find(&self, id: Oid) -> Option<u64> {
        let at = self.pack.index.lookup(gix::ObjectId::from(id))?;
        self.pack.index.pack_offset_at_index(at).ok().filter(|offset| *offset < self.end)
    }

    /// The whole file, if it has exactly this many objects.
    pub(crate) fn whole_pack(&self, objects: usize) -> Option<&[u8]> {
        let is_whole = self.objects == objects && self.pack.by_offset.len() == objects;
        is_whole.then(|| self.pack.data.entry_slice(0..self.end + TRAILER_BYTES as u64))?
    }
}

/// Maps an index and its pack.
fn map_files(index_path: &Path) -> Option<(gix_pack::index::File, gix_pack::data::File)> {
    let index = gix_pack::index::File::at(index_path, gix::hash::Kind::Sha1).ok()?;
    let data = gix_pack::data::File::at(index_path.with_extension("pack"), gix::hash::Kind::Sha1).ok()?;
    Some((index, data))
}

impl OpenPack {
    fn open(directory: &Path, name: &OsString) -> Option<OpenPack> {
        let path = directory.join(name);
        let (index, data) = map_files(&path)?;
        let modified = std::fs::metadata(path.with_extension("pack")).and_then(|meta| meta.modified()).ok()?;
        let mut by_offset: Vec<u32> = (0..index.num_objects()).collect();
        let offsets: Vec<u64> =
            by_offset.iter().map(|at| index.pack_offset_at_index(*at).ok()).collect::<Option<_>>()?;
        by_offset.sort_unstable_by_key(|at| offsets[*at as usize]);
        Some(OpenPack { name: name.clone(), modified, index, data, by_offset: by_offset.into() })
    }

    /// Keeps the order of the entries: sorting them again would delay the next request.
    fn remapped(&self, directory: &Path) -> Option<OpenPack> {
        let (index, data) = map_files(&directory.join(&self.name))?;
        let is_same = index.num_objects() as usize == self.by_offset.len();
        let by_offset = Arc::clone(&self.by_offset);
        is_same.then(|| OpenPack { name: self.name.clone(), modified: self.modified, index, data, by_offset })
    }

    /// The offset of the entry with this rank.
    fn offset(&self, rank: usize) -> Option<u64> {
        self.index.pack_offset_at_index(*self.by_offset.get(rank)?).ok()
    }

    /// Whether an entry is a delta on an object that it names by its id.
    fn names_base(&self, rank: usize) -> bool {
        let first = self.offset(rank).and_then(|offset| self.data.entry_slice(offset..offset + 1)?.first().copied());
        first.is_some_and(|first| (first >> 4) & 7 == REF_DELTA)
    }

    /// The bytes of the entry with this rank, header included. `None` if they do not match their checksum.
    fn intact_bytes(&self, rank: usize) -> Option<&[u8]> {
        let end = self.offset(rank + 1).unwrap_or(self.data.pack_end() as u64);
        let bytes = self.data.entry_slice(self.offset(rank)?..end)?;
        let crc32 = self.index.crc32_at_index(self.by_offset[rank]);
        crc32.is_none_or(|crc32| crc32 == crc32_of(bytes)).then_some(bytes)
    }

    /// The number of entries before the one at this offset.
    fn rank(&self, offset: u64) -> Option<usize> {
        self.by_offset.binary_search_by_key(&Some(offset), |at| self.index.pack_offset_at_index(*at).ok()).ok()
    }
}
