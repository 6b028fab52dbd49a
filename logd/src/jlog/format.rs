//! The file formats of a jlog directory.
//!
//! ```text
//! metastore     u32 number of the segment being written, u32 roll size, u32 safety, u32 magic of the records (may be missing)
//! XXXXXXXX      records:  u32 magic, u32 seconds, u32 microseconds, u32 length, payload
//!               with magic 0x15106Axx (xx: 1 LZ4 block, 0 none) a fifth u32: the length on disk; the fourth is then the uncompressed length
//! XXXXXXXX.idx  u64 offsets of the records, a last 0 in a finished segment
//! cp.HEX        u32 segment, u32 marker: the number, from 1, of the last record consumed; 0: none of that segment
//! pre_commit    u32 length, then records that are not in the segment yet
//! ```
//!
//! All numbers are in the byte order of the machine that wrote them; the magic tells which. There are no
//! checksums. Bytes count as a record if the magic is right, the microseconds are below a million, the record
//! ends inside the file, and another record or the end follows, possibly behind an overwritten one.

use std::path::{Path, PathBuf};

use super::JlogError;

/// The magic of uncompressed records.
const PLAIN_MAGIC: u32 = 0x663A_7318;
/// The magic of compressible records, without its last byte, which is the compression method.
const COMPRESSED_MAGIC: u32 = 0x1510_6A00;
const PROVIDER_NONE: u32 = 0;
const PROVIDER_LZ4: u32 = 1;
/// The largest allocation that a damaged header can cause.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Little,
    Big,
}

impl Order {
    fn u32_at(self, bytes: &[u8], at: usize) -> Option<u32> {
        let four: [u8; 4] = bytes.get(at..at + 4)?.try_into().ok()?;
        Some(if self == Order::Little { u32::from_le_bytes(four) } else { u32::from_be_bytes(four) })
    }

    fn u64_at(self, bytes: &[u8], at: usize) -> Option<u64> {
        let eight: [u8; 8] = bytes.get(at..at + 8)?.try_into().ok()?;
        Some(if self == Order::Little { u64::from_le_bytes(eight) } else { u64::from_be_bytes(eight) })
    }
}

/// The form of record headers in this directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Header {
    order: Order,
    magic: u32,
}

impl Header {
    fn is_compressed(self) -> bool {
        self.magic & !0xFF == COMPRESSED_MAGIC
    }

    fn bytes(self) -> usize {
        if self.is_compressed() { 20 } else { 16 }
    }

    /// The header form with this magic.
    fn from_magic(bytes: &[u8]) -> Option<Self> {
        [Order::Little, Order::Big].into_iter().find_map(|order| {
            let magic = order.u32_at(bytes, 0)?;
            (magic == PLAIN_MAGIC || magic & !0xFF == COMPRESSED_MAGIC).then_some(Self { order, magic })
        })
    }
}

/// A record of a jlog directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JlogRecord {
    /// Its offset in the segment.
    pub offset: u64,
    pub time_us: u64,
    /// Uncompressed.
    pub payload: Vec<u8>,
}

/// Bytes that are not valid records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    pub path: PathBuf,
    pub offset: u64,
    pub bytes: u64,
}

/// A subscriber's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JlogCheckpoint {
    /// Names that are not UTF-8 are given as `hex-…`.
    pub name: String,
    pub segment: u32,
    /// The number, from 1, of the last record that it consumed in the segment.
    pub marker: u32,
}

#[derive(Debug)]
pub struct JlogJournal {
    dir: PathBuf,
    header: Header,
    segments: Vec<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct Segment {
    pub(crate) records: Vec<JlogRecord>,
    pub(crate) skipped: Vec<Skipped>,
    pub(crate) length: u64,
}

impl JlogJournal {
    /// Opens a directory for reading.
    pub fn open(dir: &Path) -> Result<Self, JlogError> {
        let mut segments = Vec::new();
        let entries = std::fs::read_dir(dir).map_err(JlogError::io("list", dir))?;
        let mut has_metadata = false;
        for entry in entries {
            let name = entry.map_err(JlogError::io("list", dir))?.file_name();
            let name = name.to_string_lossy();
            has_metadata |= name == "metastore" || name.starts_with("cp.");
            let plain = name.len() == 8 && name.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            if let Some(number) = plain.then(|| u32::from_str_radix(&name, 16).ok()).flatten() {
                segments.push(number);
            }
        }
        if segments.is_empty() && !has_metadata {
            return Err(JlogError::NotJlog { path: dir.into(), what: "it has no segment, metastore or checkpoint" });
        }
        segments.sort_unstable();
        let mut journal =
            Self { dir: dir.into(), header: Header { order: Order::Little, magic: PLAIN_MAGIC }, segments };
        if let Some(header) = journal.find_header()? {
            journal.header = header;
        }
        Ok(journal)
    }

    /// The numbers of the segments, ascending.
    pub fn segments(&self) -> &[u32] {
        &self.segments
    }

    /// Determines the header form from the metastore, or else from the first valid record.
    fn find_header(&self) -> Result<Option<Header>, JlogError> {
        let meta = self.read("metastore")?.unwrap_or_default();
        if let Some(header) = meta.get(12..16).and_then(Header::from_magic) {
            return Ok(Some(header));
        }
        for number in &self.segments {
            let bytes = self.read(&segment_name(*number))?.unwrap_or_default();
            // The start of a segment may be damaged: search for the first valid record.
            let found = (0..bytes.len().saturating_sub(3)).find_map(|at| {
                let header = Header::from_magic(&bytes[at..])?;
                record_at(&bytes, at, header).map(|_| header)
            });
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, JlogError> {
        let path = self.dir.join(name);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(JlogError::io("read", &path)(error)),
        }
    }

    /// The checkpoints sorted by subscriber, and the checkpoint files that cannot be parsed.
    pub fn checkpoints(&self) -> Result<(Vec<JlogCheckpoint>, Vec<PathBuf>), JlogError> {
        let (mut found, mut bad) = (Vec::new(), Vec::new());
        for entry in std::fs::read_dir(&self.dir).map_err(JlogError::io("list", &self.dir))? {
            let path = entry.map_err(JlogError::io("list", &self.dir))?.path();
            let Some(hex) = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_prefix("cp."))
            else {
                continue;
            };
            let Some(name) = name_of_hex(hex) else {
                bad.push(path);
                continue;
            };
            let bytes = std::fs::read(&path).map_err(JlogError::io("read", &path))?;
            let order = self.header.order;
            match (order.u32_at(&bytes, 0), order.u32_at(&bytes, 4)) {
                (Some(segment), Some(marker)) => found.push(JlogCheckpoint { name, segment, marker }),
                _ => {
                    // The file is truncated: assume that the subscriber needs everything.
                    found.push(JlogCheckpoint { name, segment: 0, marker: 0 });
                    bad.push(path);
                }
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok((found, bad))
    }

    pub(crate) fn segment_path(&self, number: u32) -> PathBuf {
        self.dir.join(segment_name(number))
    }

    /// All valid records of a segment. It is read at once: jlog's segments are a few MiB.
    pub(crate) fn segment(&self, number: u32) -> Result<Segment, JlogError> {
        let name = segment_name(number);
        let mut bytes = self.read(&name)?.unwrap_or_default();
        let length = bytes.len() as u64;
        if Some(&number) == self.segments.last() {
            self.add_pre_commit(&mut bytes)?;
        }
        let mut segment = Segment { length, ..Segment::default() };
        let mut at = 0;
        while at < bytes.len() {
            match record_at(&bytes, at, self.header).filter(|(_, end)| !is_torn(&bytes, at, *end, self.header)) {
                Some((record, end)) => {
                    segment.records.push(record);
                    at = end;
                }
                None => {
                    let end = next_record(&bytes, at + 1, self.header);
                    let bytes = (end - at) as u64;
                    segment.skipped.push(Skipped { path: self.dir.join(&name), offset: at as u64, bytes });
                    at = end;
                }
            }
        }
        Ok(segment)
    }

    /// Adds the records that a writer had completed but not appended yet. If it died between appending them
    /// and clearing the buffer, the segment ends with them already.
    fn add_pre_commit(&self, bytes: &mut Vec<u8>) -> Result<(), JlogError> {
        let Some(pending) = self.read("pre_commit")? else { return Ok(()) };
        let used = self.header.order.u32_at(&pending, 0).unwrap_or(0) as usize;
        let records = &pending[4.min(pending.len())..(4 + used).min(pending.len())];
        if !records.is_empty() && !bytes.ends_with(records) {
            bytes.extend_from_slice(records);
        }
        Ok(())
    }

    /// The offsets in a segment's index; `None` without a usable one.
    pub(crate) fn index(&self, number: u32) -> Result<Option<Vec<u64>>, JlogError> {
        let Some(bytes) = self.read(&format!("{}.idx", segment_name(number)))? else { return Ok(None) };
        let mut offsets: Vec<u64> =
            (0..bytes.len() / 8).filter_map(|i| self.header.order.u64_at(&bytes, i * 8)).collect();
        if offsets.len() > 1 && offsets.last() == Some(&0) {
            offsets.pop();
        }
        let ascending =
            offsets.first().is_none_or(|first| *first == 0) && offsets.windows(2).all(|pair| pair[0] < pair[1]);
        Ok(ascending.then_some(offsets))
    }
}

fn segment_name(number: u32) -> String {
    format!("{number:08x}")
}

fn name_of_hex(hex: &str) -> Option<String> {
    let bytes = hex::decode(hex).ok().filter(|bytes| !bytes.is_empty())?;
    let printable = |text: &String| !text.chars().any(char::is_control);
    Some(String::from_utf8(bytes).ok().filter(printable).unwrap_or_else(|| format!("hex-{hex}")))
}

/// The record at an offset, and its end.
fn record_at(bytes: &[u8], at: usize, header: Header) -> Option<(JlogRecord, usize)> {
    let Header { order, magic } = header;
    let found = order.u32_at(bytes, at)?;
    // A journal may change its compression method; the rest of the magic stays.
    let (same, compressed) =
        if header.is_compressed() { (found & !0xFF == COMPRESSED_MAGIC, true) } else { (found == magic, false) };
    let seconds = order.u32_at(bytes, at + 4)?;
    let micros = order.u32_at(bytes, at + 8)?;
    if !same || micros >= 1_000_000 {
        return None;
    }
    let length = order.u32_at(bytes, at + 12)? as usize;
    let on_disk = if compressed { order.u32_at(bytes, at + 16)? as usize } else { length };
    let start = at + header.bytes();
    let end = start.checked_add(on_disk)?;
    let raw = bytes.get(start..end)?;
    let payload = if compressed { decompress(raw, length, found & 0xFF)? } else { raw.to_vec() };
    let time_us = u64::from(seconds) * 1_000_000 + u64::from(micros);
    Some((JlogRecord { offset: at as u64, time_us, payload }, end))
}

fn decompress(raw: &[u8], length: usize, provider: u32) -> Option<Vec<u8>> {
    match provider {
        PROVIDER_NONE => Some(raw.to_vec()),
        PROVIDER_LZ4 if length <= MAX_DECOMPRESSED_BYTES => {
            lz4_flex::block::decompress(raw, length).ok().filter(|payload| payload.len() == length)
        }
        _ => None,
    }
}

/// True if the apparent record runs into the next one: an interrupted write, followed by valid records.
fn is_torn(bytes: &[u8], at: usize, end: usize, header: Header) -> bool {
    let followed = end == bytes.len() || record_at(bytes, end, header).is_some();
    !followed && next_record(bytes, at + 1, header) < end
}

/// The first offset from `from` on at which a record starts. The payload of a torn record may contain bytes
/// that look like one, so a record that is followed by another one or the end is preferred.
fn next_record(bytes: &[u8], from: usize, header: Header) -> usize {
    (from..bytes.len())
        .find(|at| {
            let followed =
                |(_, end): (JlogRecord, usize)| end == bytes.len() || record_at(bytes, end, header).is_some();
            record_at(bytes, *at, header).is_some_and(followed)
        })
        .or_else(|| (from..bytes.len()).find(|at| record_at(bytes, *at, header).is_some()))
        .unwrap_or(bytes.len())
}
