//! Validates a pack in one pass while it is received.
//!
//! The input is untrusted. The scanner inflates every entry without keeping it, enforces the limits as the
//! bytes arrive, verifies the checksum and records the offset of each entry. Full objects are hashed here.
//! Deltas are only measured by the sizes that they declare, so that resolving them later cannot cost more
//! than the limits allow.

use std::collections::HashMap;
use std::io::{Read, Write};

use bytes::Bytes;
use flate2::{Crc, Decompress, FlushDecompress, Status};
use sha1::{Digest as _, Sha1};

use crate::gix;
use crate::oid::PackId;
use crate::pack::{HEADER_BYTES, OFS_DELTA, REF_DELTA, TRAILER_BYTES, kind_of_number};
use crate::quarantine::PackLimits;
use crate::reader::ObjectKind;
use crate::{Oid, PackError, PackMeasure};

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct Scanned {
    pub(crate) entries: Vec<ScannedEntry>,
    pub(crate) id: PackId,
    /// The size of the whole pack.
    pub(crate) bytes: u64,
    /// Kind and content of the full objects, only from [`scan_in_memory`].
    pub(crate) objects: Vec<(ObjectKind, Bytes)>,
    /// They were not held in memory, and the receiver refuses them by name.
    pub(crate) oversized: Vec<Oversized>,
}

/// A file over the limit of an object, and its size. The id of one that is a delta is not known.
pub(crate) type Oversized = (Option<Oid>, u64);

#[derive(Debug, Clone, Copy)]
pub(crate) struct ScannedEntry {
    pub(crate) offset: u64,
    pub(crate) crc32: u32,
    /// The size of the object, also of that which a delta results in. At most [`u32::MAX`].
    pub(crate) size_hint: u32,
    pub(crate) entry_type: EntryType,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum EntryType {
    /// A full object, not a delta.
    Object(Oid),
    /// A delta on the entry at this offset, which is an earlier one.
    OfsDelta(u64),
    /// A delta on this object, which may be missing in the pack.
    RefDelta(Oid),
}

impl ScannedEntry {
    /// The id of a full object. That of a delta is known only once it is resolved.
    pub(crate) fn object_id(&self) -> Option<Oid> {
        match self.entry_type {
            EntryType::Object(id) => Some(id),
            EntryType::OfsDelta(_) | EntryType::RefDelta(_) => None,
        }
    }
}

impl Scanned {
    pub(crate) fn has_deltas(&self) -> bool {
        self.entries.iter().any(|entry| !matches!(entry.entry_type, EntryType::Object(_)))
    }

    pub(crate) fn has_ref_deltas(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.entry_type, EntryType::RefDelta(_)))
    }
}

/// Reads a pack to its end and copies it to `copy`. Bytes after the end are an error.
pub(crate) fn scan(pack: &mut dyn Read, copy: &mut dyn Write, limits: &PackLimits) -> Result<Scanned, PackError> {
    scan_with(pack, copy, limits, None)
}

/// Like [`scan`], but keeps full objects in memory instead of copying the pack. The limits bound the memory.
pub(crate) fn scan_in_memory(pack: &mut dyn Read, limits: &PackLimits) -> Result<Scanned, PackError> {
    scan_with(pack, &mut std::io::sink(), limits, Some(Vec::new()))
}

fn scan_with(
    pack: &mut dyn Read,
    copy: &mut dyn Write,
    limits: &PackLimits,
    objects: Option<Vec<(ObjectKind, Bytes)>>,
) -> Result<Scanned, PackError> {
    let mut input = Input::new(pack, copy, limits);
    let count = read_pack_header(&mut input)?;
    check_limit(PackMeasure::Objects, u64::from(count), u64::from(limits.max_objects))?;
    let mut scanner = Scanner {
        limits,
        decompress: Decompress::new(true),
        out: vec![0; 32 << 10],
        unpacked_bytes: 0,
        depths: HashMap::new(),
        objects,
        oversized: Vec::new(),
    };
    // The count is untrusted: allocate only a little in advance.
    let mut entries = Vec::with_capacity(count.min(64 << 10) as usize);
    for _ in 0..count {
        entries.push(scanner.entry(&mut input)?);
    }
    let (id, bytes) = input.finish()?;
    let objects = scanner.objects.unwrap_or_default();
    Ok(Scanned { entries, id, bytes, objects, oversized: scanner.oversized })
}

/// How many oversized files are read to the end, and how often over the limit they may be: deltas are resolved
/// in memory.
const MAX_OVERSIZED: usize = 4;

pub(crate) fn check_limit(what: PackMeasure, value: u64, limit: u64) -> Result<(), PackError> {
    if value > limit { Err(PackError::Limit { what, value, limit }) } else { Ok(()) }
}

fn read_pack_header(input: &mut Input<'_>) -> Result<u32, PackError> {
    let mut head = [0; HEADER_BYTES];
    for byte in &mut head {
        *byte = input.byte()?;
    }
    if &head[..4] != b"PACK" {
        return Err(PackError::damaged("it does not begin with PACK"));
    }
    let version = u32::from_be_bytes([head[4], head[5], head[6], head[7]]);
    if version != 2 {
        return Err(PackError::damaged(format!("version {version} is not supported")));
    }
    Ok(u32::from_be_bytes([head[8], head[9], head[10], head[11]]))
}

struct Scanner<'a> {
    limits: &'a PackLimits,
    decompress: Decompress,
    out: Vec<u8>,
    unpacked_bytes: u64,
    /// The length of the delta chain at an offset, for entries that are deltas.
    depths: HashMap<u64, u32>,
    /// Full objects, if they are kept.
    objects: Option<Vec<(ObjectKind, Bytes)>>,
    oversized: Vec<Oversized>,
}

impl Scanner<'_> {
    /// Whether an object that may be over the limit is read, so that it can be refused by name.
    fn check_size(&self, size: u64) -> Result<(), PackError> {
        let limit = self.limits.max_object_bytes;
        let is_named = self.objects.is_none() && self.oversized.len() < MAX_OVERSIZED;
        if is_named && size / MAX_OVERSIZED as u64 <= limit {
            Ok(())
        } else {
            check_limit(PackMeasure::ObjectSize, size, limit)
        }
    }

    fn entry(&mut self, input: &mut Input<'_>) -> Result<ScannedEntry, PackError> {
        let offset = input.begin_entry()?;
        let (type_number, size) = read_entry_header(input)?;
        let is_oversized = size > self.limits.max_object_bytes;
        match kind_of_number(type_number) {
            Some(ObjectKind::Blob) => self.check_size(size)?,
            Some(ObjectKind::Commit | ObjectKind::Tag) if is_oversized && size > self.limits.max_message_bytes => {
                let limit_bytes = self.limits.max_message_bytes;
                return Err(PackError::LargeMessage { id: None, size_bytes: size, limit_bytes });
            }
            _ => check_limit(PackMeasure::ObjectSize, size, self.limits.max_object_bytes)?,
        }
        let (entry_type, size) = match type_number {
            OFS_DELTA => {
                let base = offset
                    .checked_sub(read_base_distance(input)?)
                    // A base always precedes its delta, so there are no cycles.
                    .filter(|base| *base >= HEADER_BYTES as u64 && *base < offset)
                    .ok_or_else(|| {
                        PackError::damaged(format!("the delta at {offset} has its base outside of the pack"))
                    })?;
                self.add_delta(offset, self.depths.get(&base).copied().unwrap_or(0))?;
                (EntryType::OfsDelta(base), self.delta(input, size)?)
            }
            REF_DELTA => {
                let mut id = [0; 20];
                for byte in &mut id {
                    *byte = input.byte()?;
                }
                // The base may come later or be outside the pack, so the depth below it is unknown here.
                self.add_delta(offset, 0)?;
                (EntryType::RefDelta(Oid::from_bytes(id)), self.delta(input, size)?)
            }
            number => match kind_of_number(number) {
                Some(kind) => {
                    let id = self.object(input, kind, size)?;
                    if is_oversized {
                        self.oversized.push((Some(id), size));
                    }
                    (EntryType::Object(id), size)
                }
                None => {
                    return Err(PackError::damaged(format!(
                        "the entry at {offset} has type {number}, which does not exist"
                    )));
                }
            },
        };
        let size_hint = u32::try_from(size).unwrap_or(u32::MAX);
        Ok(ScannedEntry { offset, crc32: input.end_entry()?, size_hint, entry_type })
    }

    fn add_delta(&mut self, offset: u64, below: u32) -> Result<(), PackError> {
        check_limit(PackMeasure::DeltaDepth, u64::from(below) + 1, u64::from(self.limits.max_delta_depth))?;
        self.depths.insert(offset, below + 1);
        Ok(())
    }

    fn object(&mut self, input: &mut Input<'_>, kind: ObjectKind, size: u64) -> Result<Oid, PackError> {
        let mut hasher = gix::hash::hasher(gix::hash::Kind::Sha1);
        hasher.update(format!("{kind} {size}\0").as_bytes());
        self.add_unpacked(size)?;
        let mut data = self.objects.as_ref().map(|_| Vec::with_capacity(size as usize));
        self.inflate(input, size, &mut |bytes| {
            hasher.update(bytes);
            if let Some(data) = &mut data {
                data.extend_from_slice(bytes);
            }
        })?;
        if let (Some(objects), Some(data)) = (&mut self.objects, data) {
            objects.push((kind, data.into()));
        }
        hasher.try_finalize().map(Oid::from).map_err(|err| PackError::damaged(err.to_string()))
    }

    /// Inflates a delta and checks the sizes of its base and result, with which it begins. Returns the latter.
    fn delta(&mut self, input: &mut Input<'_>, size: u64) -> Result<u64, PackError> {
        let mut head = Vec::with_capacity(20);
        self.inflate(input, size, &mut |bytes| {
            let room = 20usize.saturating_sub(head.len()).min(bytes.len());
            head.extend_from_slice(&bytes[..room]);
        })?;
        let sizes =
            delta_size(&head).and_then(|(base, used)| delta_size(&head[used..]).map(|(result, _)| (base, result)));
        let (base, result) = sizes.ok_or_else(|| PackError::damaged("a delta does not say how large its result is"))?;
        self.check_size(base.max(result))?;
        if result > self.limits.max_object_bytes {
            self.oversized.push((None, result));
        }
        self.add_unpacked(size)?;
        self.add_unpacked(result)?;
        Ok(result)
    }

    fn add_unpacked(&mut self, bytes: u64) -> Result<(), PackError> {
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(bytes);
        check_limit(PackMeasure::UnpackedSize, self.unpacked_bytes, self.limits.max_unpacked_bytes)
    }

    fn inflate(&mut self, input: &mut Input<'_>, size: u64, sink: &mut dyn FnMut(&[u8])) -> Result<(), PackError> {
        self.decompress.reset(true);
        loop {
            let (in_before, out_before) = (self.decompress.total_in(), self.decompress.total_out());
            let status = self.decompress.decompress(input.available()?, &mut self.out, FlushDecompress::None).map_err(
                |err| PackError::damaged(format!("the entry at {} does not unpack: {err}", input.entry_offset)),
            )?;
            let (taken, made) = (self.decompress.total_in() - in_before, self.decompress.total_out() - out_before);
            input.take(taken as usize);
            sink(&self.out[..made as usize]);
            let so_far = self.decompress.total_out();
            if so_far > size || (status == Status::StreamEnd && so_far < size) {
                return Err(PackError::damaged(format!(
                    "the entry at {} does not have the size it says",
                    input.entry_offset
                )));
            }
            match status {
                Status::StreamEnd => return Ok(()),
                _ if taken == 0 && made == 0 => {
                    return Err(PackError::damaged(format!("the entry at {} does not unpack", input.entry_offset)));
                }
                _ => {}
            }
        }
    }
}

fn read_entry_header(input: &mut Input<'_>) -> Result<(u8, u64), PackError> {
    let first = input.byte()?;
    let mut size = u64::from(first & 15);
    let mut shift = 4;
    let mut byte = first;
    while byte & 0x80 != 0 {
        byte = input.byte()?;
        if shift > 56 {
            return Err(PackError::damaged("the size of an entry does not fit"));
        }
        size |= u64::from(byte & 0x7f) << shift;
        shift += 7;
    }
    Ok(((first >> 4) & 7, size))
}

fn read_base_distance(input: &mut Input<'_>) -> Result<u64, PackError> {
    let mut byte = input.byte()?;
    let mut value = u64::from(byte & 0x7f);
    while byte & 0x80 != 0 {
        byte = input.byte()?;
        value = value
            .checked_add(1)
            .and_then(|value| value.checked_mul(128))
            .ok_or_else(|| PackError::damaged("the distance to a base does not fit"))?
            | u64::from(byte & 0x7f);
    }
    Ok(value)
}

/// Parses a size at the beginning of a delta: 7 bits per byte, least significant first. Returns the bytes
/// consumed, too.
fn delta_size(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate().take(9) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((value, at + 1));
        }
    }
    None
}

/// The incoming bytes: buffered, counted, hashed and copied on.
struct Input<'a> {
    pack: &'a mut dyn Read,
    copy: &'a mut dyn Write,
    checksum: Sha1,
    crc: Crc,
    buffer: Vec<u8>,
    /// Positions in `buffer`: the end of what was hashed and copied, of what was consumed, and of the valid
    /// bytes.
    forwarded: usize,
    used: usize,
    filled: usize,
    /// The bytes of the pack before `buffer[0]`.
    before_bytes: u64,
    max_bytes: u64,
    entry_offset: u64,
}

impl<'a> Input<'a> {
    fn new(pack: &'a mut dyn Read, copy: &'a mut dyn Write, limits: &PackLimits) -> Self {
        Input {
            pack,
            copy,
            checksum: Sha1::new(),
            crc: Crc::new(),
            buffer: vec![0; limits.buffer_len()],
            forwarded: 0,
            used: 0,
            filled: 0,
            before_bytes: 0,
            max_bytes: limits.max_bytes,
            entry_offset: 0,
        }
    }

    fn position(&self) -> u64 {
        self.before_bytes + self.used as u64
    }

    fn byte(&mut self) -> Result<u8, PackError> {
        let byte = self.available()?[0];
        self.used += 1;
        Ok(byte)
    }

    fn take(&mut self, count: usize) {
        self.used += count;
    }

    /// The bytes that are buffered; reads more if there are none. Never empty: the end of the stream is an
    /// error.
    fn available(&mut self) -> Result<&[u8], PackError> {
        if self.used == self.filled && !self.fill()? {
            return Err(PackError::Truncated { received_bytes: self.position() });
        }
        Ok(&self.buffer[self.used..self.filled])
    }

    /// Reads more; false at the end of the stream.
    fn fill(&mut self) -> Result<bool, PackError> {
        self.forward()?;
        self.before_bytes += self.used as u64;
        (self.forwarded, self.used, self.filled) = (0, 0, 0);
        self.filled = read_some(self.pack, &mut self.buffer)?;
        check_limit(PackMeasure::Size, self.before_bytes + self.filled as u64, self.max_bytes)?;
        Ok(self.filled > 0)
    }

    fn forward(&mut self) -> Result<(), PackError> {
        let bytes = &self.buffer[self.forwarded..self.used];
        self.checksum.update(bytes);
        self.crc.update(bytes);
        self.copy.write_all(bytes).map_err(|source| PackError::Io { action: "store", source })?;
        self.forwarded = self.used;
        Ok(())
    }

    fn begin_entry(&mut self) -> Result<u64, PackError> {
        self.forward()?;
        self.crc.reset();
        self.entry_offset = self.position();
        Ok(self.entry_offset)
    }

    fn end_entry(&mut self) -> Result<u32, PackError> {
        self.forward()?;
        Ok(self.crc.sum())
    }

    fn finish(mut self) -> Result<(PackId, u64), PackError> {
        self.forward()?;
        let checksum: [u8; TRAILER_BYTES] = self.checksum.finalize_reset().into();
        let mut trailer = [0; TRAILER_BYTES];
        for byte in &mut trailer {
            *byte = self.byte()?;
        }
        if trailer != checksum {
            return Err(PackError::damaged("its checksum is wrong"));
        }
        self.forward()?;
        if self.used < self.filled || read_some(self.pack, &mut [0])? > 0 {
            return Err(PackError::damaged("there are bytes after its end"));
        }
        Ok((PackId(Oid::from_bytes(trailer)), self.position()))
    }
}

fn read_some(from: &mut dyn Read, buffer: &mut [u8]) -> Result<usize, PackError> {
    loop {
        match from.read(buffer) {
            Ok(count) => return Ok(count),
            Err(err) if err.kind() == std::io::ErrorKind::Interrupted => {}
            Err(err) if err.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(0),
            Err(source) => return Err(PackError::Io { action: "receive", source }),
        }
    }
}
