//! Indexes a scanned pack, like git's `index-pack`: resolves its deltas and completes a thin pack.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use gix_pack::data;

use crate::gix;
use crate::oid::PackId;
use crate::pack::resolve::resolve;
use crate::pack::{HEADER_BYTES, IndexEntry, PackWriter, Scanned, TRAILER_BYTES, create_pack_file, write_index};
use crate::quarantine::PackLimits;
use crate::reader::Reader;
use crate::{Error, Oid, PackError};

/// A pack and its index in a staging directory, not visible to readers yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Staged {
    pub(crate) id: PackId,
    pub(crate) pack: PathBuf,
    pub(crate) index: PathBuf,
    pub(crate) objects: u32,
    pub(crate) bytes: u64,
}

/// Writes the index of the scanned file `pack` next to it. With `bases`, deltas may refer to objects that only
/// that reader has (a thin pack). These are added to the file. Also returns the sent objects of any kind that are
/// larger than a message may be.
pub(crate) fn index_pack(
    pack: &Path,
    scanned: &Scanned,
    limits: &PackLimits,
    bases: Option<&Reader>,
) -> Result<(Staged, Vec<Oid>), PackError> {
    let (mut id, mut bytes) = (scanned.id, scanned.bytes);
    let mut entries: Vec<IndexEntry> = Vec::new();
    let (mut shift, mut ids) = (0, None);
    if scanned.has_deltas() {
        let data = data::File::at(pack, gix::hash::Kind::Sha1);
        let data = data.map_err(|err| storing(std::io::Error::other(err.to_string())))?;
        let resolved = resolve(&data, scanned, limits, bases)?;
        if let Some(reader) = bases.filter(|_| !resolved.external.is_empty()) {
            (id, entries) = complete(pack, scanned, &resolved.external, reader)?;
            let completed = fs::metadata(pack).map_err(storing)?.len();
            (shift, bytes) = (completed - bytes, completed);
        }
        ids = Some(resolved.ids);
    }
    let mut over_message_limit = Vec::new();
    entries.reserve(scanned.entries.len());
    for (at, entry) in scanned.entries.iter().enumerate() {
        let Some(id) = ids.as_ref().map_or_else(|| entry.object_id(), |ids| Some(ids[at])) else { continue };
        entries.push(IndexEntry { id, offset: entry.offset + shift, crc32: entry.crc32 });
        if u64::from(entry.size_hint) > limits.max_message_bytes {
            over_message_limit.push(id);
        }
    }
    let index = pack.with_extension("idx");
    let objects = entries.len() as u32;
    let mut file = create_pack_file(&index).map_err(storing)?;
    write_index(&mut file, &mut entries, id).map_err(storing)?;
    Ok((Staged { id, pack: pack.to_owned(), index, objects, bytes }, over_message_limit))
}

/// Replaces a thin pack by one that begins with the bases that it lacks. All other entries are moved as they
/// are: the distances between them stay the same.
fn complete(
    pack: &Path,
    scanned: &Scanned,
    external: &[Oid],
    reader: &Reader,
) -> Result<(PackId, Vec<IndexEntry>), PackError> {
    let path = pack.with_extension("whole");
    let written = write_completed(pack, &path, scanned, external, reader);
    let written = written.and_then(|written| fs::rename(&path, pack).map_err(storing).map(|()| written));
    written.inspect_err(|_| drop(fs::remove_file(&path)))
}

fn write_completed(
    pack: &Path,
    to: &Path,
    scanned: &Scanned,
    external: &[Oid],
    reader: &Reader,
) -> Result<(PackId, Vec<IndexEntry>), PackError> {
    let objects = u32::try_from(scanned.entries.len() + external.len());
    let objects = objects.map_err(|_| PackError::damaged("it has too many objects"))?;
    let out = BufWriter::with_capacity(64 << 10, create_pack_file(to).map_err(storing)?);
    let mut writer = PackWriter::new(out, objects).map_err(storing)?;
    let mut entries = Vec::with_capacity(objects as usize);
    let mut data = Vec::new();
    for id in external {
        let failed = |err: Error| storing(std::io::Error::other(err));
        let kind = reader.find(*id, &mut data).map_err(failed)?.ok_or(PackError::MissingBase { base: *id })?;
        let offset = writer.offset();
        let crc32 = writer.object(kind, &data).map_err(storing)?;
        entries.push(IndexEntry { id: *id, offset, crc32 });
    }
    let mut from = File::open(pack).map_err(storing)?;
    from.seek(SeekFrom::Start(HEADER_BYTES as u64)).map_err(storing)?;
    let body_bytes = scanned.bytes - (HEADER_BYTES + TRAILER_BYTES) as u64;
    let mut body = BufReader::with_capacity(64 << 10, from.take(body_bytes));
    std::io::copy(&mut body, &mut writer.raw()).map_err(storing)?;
    let (id, mut out) = writer.finish().map_err(storing)?;
    out.flush().map_err(storing)?;
    Ok((id, entries))
}

fn storing(source: std::io::Error) -> PackError {
    PackError::Io { action: "store", source }
}
