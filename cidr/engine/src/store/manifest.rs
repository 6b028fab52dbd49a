//! The manifest: a log of edits that lists the live files.
//!
//! A file that the manifest does not list does not exist, whatever the directory contains. So a commit of
//! several windows, or a rollup that replaces ninety-six files, is atomic: it is one appended record. When
//! the log has grown to twice the size of a snapshot, it is compacted into a new file that replaces the old
//! one.
//!
//! ```text
//! "ECCIDRMF" · u32 version · u32 CRC32C of the twelve bytes
//! records: u32 length of the edits · u32 CRC32C of the length and the edits · the edits
//! edit: u8 number, then varints and strings as in the metadata of a segment; kinds of files are a u8
//!   1 add        kind · id · rows · bytes · start · end · end of the first window · of the last · series
//!                · name · number of nodes, nodes · of a packed month: number of days, the two ends of each
//!   2 remove     kind · id · start · end · series
//!   3 cover      id · end · series
//!   4 delivered  sequence number · node
//!   5 next id    id
//!   6 condensed  day · series
//! ```
//!
//! The first invalid record ends the log. If a valid record follows it, this is no torn write but damage, and
//! the store does not open: `repair` rebuilds the manifest from the segments.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::disk::{Disk, WritableFile};
use crate::error::{Error, Result};
use crate::segment::bits::{read_varint, unzigzag, write_varint, zigzag};
use crate::segment::{Meta, SegmentKind, read_text, u32_at, write_text};
use crate::time::{Day, Timestamp};

pub(crate) const MANIFEST: &str = "manifest";
const MAGIC: &[u8; 8] = b"ECCIDRMF";
/// Version 2 added packed days, version 3 packed months. An older manifest is rewritten when the store opens.
const VERSION: u32 = 3;
const HEADER_BYTES: usize = 16;

/// Minimum growth before a compaction is worthwhile.
const MIN_COMPACTED_BYTES: u64 = 256 << 10;

/// A live file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileRecord {
    pub(crate) id: u64,
    pub(crate) kind: SegmentKind,
    pub(crate) series: String,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) first_end: Timestamp,
    pub(crate) last_end: Timestamp,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// Relative to the store's directory.
    pub(crate) name: String,
    /// The nodes of the window's parts, in their order.
    pub(crate) nodes: Vec<String>,
    /// The days of a packed month, in the order of the parts.
    pub(crate) days: Vec<DayEnds>,
}

impl FileRecord {
    /// The record of a file with this header.
    pub(super) fn of(meta: &Meta, name: String, rows: u64, bytes: u64) -> Self {
        Self {
            id: meta.id,
            kind: meta.kind,
            series: meta.series.clone(),
            start: meta.start,
            end: meta.end,
            first_end: meta.first_end,
            last_end: meta.last_end,
            rows,
            bytes,
            name,
            nodes: meta.nodes(),
            days: meta.days().map(|(_, part)| DayEnds { first: part.start, last: part.end }).collect(),
        }
    }
}

/// The ends of the first and the last window of a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DayEnds {
    pub(crate) first: Timestamp,
    pub(crate) last: Timestamp,
}

impl DayEnds {
    pub(crate) fn day(self) -> Day {
        Day::of_end(self.first)
    }
}

/// A change of the set of live files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Edit {
    Add(FileRecord),
    Remove {
        series: String,
        kind: SegmentKind,
        start: Timestamp,
        end: Timestamp,
        id: u64,
    },
    /// The rows of this window are in its day's rollup.
    Cover {
        series: String,
        end: Timestamp,
        id: u64,
    },
    /// All deliveries of the node up to this sequence number are merged.
    Delivered {
        node: String,
        sequence: u64,
    },
    /// All lower ids are allocated.
    NextId(u64),
    /// The day's rollup includes windows that no longer exist individually.
    Condensed {
        series: String,
        day: i64,
    },
}

impl Edit {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Add(file) => {
                out.push(1);
                out.push(file.kind.number());
                for number in [file.id, file.rows, file.bytes] {
                    write_varint(out, number);
                }
                for stamp in [file.start, file.end, file.first_end, file.last_end] {
                    write_varint(out, zigzag(stamp));
                }
                write_text(out, &file.series);
                write_text(out, &file.name);
                write_varint(out, file.nodes.len() as u64);
                file.nodes.iter().for_each(|node| write_text(out, node));
                if file.kind == SegmentKind::PackedMonth {
                    write_varint(out, file.days.len() as u64);
                    let ends = file.days.iter().flat_map(|day| [day.first, day.last]);
                    ends.for_each(|end| write_varint(out, zigzag(end)));
                }
            }
            Self::Remove { series, kind, start, end, id } => {
                out.push(2);
                out.push(kind.number());
                write_varint(out, *id);
                write_varint(out, zigzag(*start));
                write_varint(out, zigzag(*end));
                write_text(out, series);
            }
            Self::Cover { series, end, id } => {
                out.push(3);
                write_varint(out, *id);
                write_varint(out, zigzag(*end));
                write_text(out, series);
            }
            Self::Delivered { node, sequence } => {
                out.push(4);
                write_varint(out, *sequence);
                write_text(out, node);
            }
            Self::NextId(id) => {
                out.push(5);
                write_varint(out, *id);
            }
            Self::Condensed { series, day } => {
                out.push(6);
                write_varint(out, zigzag(*day));
                write_text(out, series);
            }
        }
    }

    fn read(data: &[u8], at: &mut usize) -> Option<Self> {
        let tag = *data.get(*at)?;
        *at += 1;
        let kind = |at: &mut usize| {
            let number = *data.get(*at)?;
            *at += 1;
            SegmentKind::from_number(u64::from(number))
        };
        let stamp = |at: &mut usize| read_varint(data, at).map(unzigzag);
        Some(match tag {
            1 => {
                let kind = kind(at)?;
                let (id, rows, bytes) = (read_varint(data, at)?, read_varint(data, at)?, read_varint(data, at)?);
                let (start, end, first_end, last_end) = (stamp(at)?, stamp(at)?, stamp(at)?, stamp(at)?);
                let (series, name) = (read_text(data, at)?, read_text(data, at)?);
                let mut nodes = Vec::new();
                for _ in 0..read_varint(data, at)? {
                    nodes.push(read_text(data, at)?);
                }
                let mut days = Vec::new();
                if kind == SegmentKind::PackedMonth {
                    for _ in 0..read_varint(data, at)? {
                        days.push(DayEnds { first: stamp(at)?, last: stamp(at)? });
                    }
                }
                let record =
                    FileRecord { id, kind, series, start, end, first_end, last_end, rows, bytes, name, nodes, days };
                Self::Add(record)
            }
            2 => {
                let kind = kind(at)?;
                let (id, start, end) = (read_varint(data, at)?, stamp(at)?, stamp(at)?);
                Self::Remove { series: read_text(data, at)?, kind, start, end, id }
            }
            3 => {
                let (id, end) = (read_varint(data, at)?, stamp(at)?);
                Self::Cover { series: read_text(data, at)?, end, id }
            }
            4 => {
                let sequence = read_varint(data, at)?;
                Self::Delivered { node: read_text(data, at)?, sequence }
            }
            5 => Self::NextId(read_varint(data, at)?),
            6 => {
                let day = unzigzag(read_varint(data, at)?);
                Self::Condensed { series: read_text(data, at)?, day }
            }
            _ => return None,
        })
    }
}

fn header(version: u32) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
    out
}

fn record(edits: &[Edit]) -> Vec<u8> {
    let mut body = Vec::new();
    edits.iter().for_each(|edit| edit.write(&mut body));
    let length = (body.len() as u32).to_le_bytes();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&length), &body);
    let mut out = Vec::with_capacity(body.len() + 8);
    out.extend_from_slice(&length);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&body);
    out
}

/// The edits of the record at `at` and the offset behind it, or none if the record is invalid.
fn read_record(data: &[u8], at: usize) -> Option<(Vec<Edit>, usize)> {
    let length = u32_at(data, at)?;
    let end = at.checked_add(8)?.checked_add(length as usize)?;
    let body = data.get(at + 8..end)?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&length.to_le_bytes()), body);
    if length == 0 || crc != u32_at(data, at + 4)? {
        return None;
    }
    let mut edits = Vec::new();
    let mut position = 0;
    while position < body.len() {
        edits.push(Edit::read(body, &mut position)?);
    }
    Some((edits, end))
}

/// The content of a manifest.
pub(crate) struct LoadedManifest {
    pub(crate) edits: Vec<Edit>,
    /// Offset behind the last valid record.
    pub(crate) valid_bytes: u64,
    /// Length of an incomplete record at the end.
    pub(crate) torn_bytes: u64,
    /// An older build wrote it.
    pub(crate) outdated: bool,
}

/// Reads the manifest, or returns none if the file does not exist.
pub(crate) fn load(dir: &Path) -> Result<Option<LoadedManifest>> {
    let path = dir.join(MANIFEST);
    let data = match fs::read(&path) {
        Ok(data) => data,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("read", &path)(error)),
    };
    if data.get(..8) != Some(MAGIC) {
        return Err(Error::damaged(&path, "it does not begin like a manifest"));
    }
    let version = match u32_at(&data, 8) {
        Some(version @ 1..=VERSION) => version,
        Some(found) => return Err(Error::Version { path, found, known: VERSION }),
        None => return Err(Error::damaged(&path, "it is too short")),
    };
    if data.get(..HEADER_BYTES) != Some(&header(version)) {
        return Err(Error::damaged(&path, "the checksum of its header is wrong"));
    }
    let (mut edits, mut at) = (Vec::new(), HEADER_BYTES);
    while let Some((more, end)) = read_record(&data, at) {
        edits.extend(more);
        at = end;
    }
    // A torn write leaves nothing valid behind it.
    if (at + 1..data.len()).any(|later| read_record(&data, later).is_some()) {
        return Err(Error::damaged(&path, format!("the record at {at} is invalid, but valid ones follow")));
    }
    let torn_bytes = (data.len() - at) as u64;
    Ok(Some(LoadedManifest { edits, valid_bytes: at as u64, torn_bytes, outdated: version < VERSION }))
}

/// Appends to the manifest.
pub(crate) struct ManifestWriter {
    dir: PathBuf,
    output: Box<dyn WritableFile>,
    bytes: u64,
    /// Length after the last compaction.
    base_bytes: u64,
}

impl ManifestWriter {
    /// Replaces the manifest by a snapshot and continues behind it.
    pub(crate) fn replace(disk: &dyn Disk, dir: &Path, edits: &[Edit]) -> Result<Self> {
        let (path, temporary) = (dir.join(MANIFEST), dir.join(".tmp-manifest"));
        let mut content = header(VERSION);
        if !edits.is_empty() {
            content.extend(record(edits));
        }
        let write = || -> io::Result<()> {
            let mut output = disk.create(&temporary)?;
            output.write_all(&content)?;
            output.sync()?;
            disk.rename(&temporary, &path)?;
            disk.sync_dir(dir)
        };
        write().map_err(Error::io("write", &path))?;
        Self::resume(disk, dir, content.len() as u64)
    }

    /// Continues at the end of a manifest of this length.
    pub(crate) fn resume(disk: &dyn Disk, dir: &Path, bytes: u64) -> Result<Self> {
        let path = dir.join(MANIFEST);
        let output = disk.append(&path).map_err(Error::io("open", &path))?;
        Ok(Self { dir: dir.into(), output, bytes, base_bytes: bytes })
    }

    /// Appends one record durably.
    pub(crate) fn append(&mut self, edits: &[Edit]) -> Result<()> {
        let content = record(edits);
        let write = self.output.write_all(&content).and_then(|()| self.output.sync());
        write.map_err(Error::io("append to", &self.dir.join(MANIFEST)))?;
        self.bytes += content.len() as u64;
        Ok(())
    }

    /// True if a compaction would at least halve the file.
    pub(crate) fn needs_compaction(&self) -> bool {
        self.bytes > 2 * self.base_bytes + MIN_COMPACTED_BYTES
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::disk::RealDisk;
    use super::*;

    fn sample(id: u64) -> Vec<Edit> {
        let file = FileRecord {
            id,
            kind: SegmentKind::Window,
            series: "spam".into(),
            start: 0,
            end: 900,
            first_end: 900,
            last_end: 900,
            rows: 5,
            bytes: 100,
            name: format!("spam.{id}"),
            nodes: vec!["n1".into()],
            days: Vec::new(),
        };
        let days = vec![DayEnds { first: 900, last: 86_400 }, DayEnds { first: 90_000, last: 90_000 }];
        let month =
            FileRecord { id: id + 100, kind: SegmentKind::PackedMonth, nodes: Vec::new(), days, ..file.clone() };
        vec![
            Edit::Add(file),
            Edit::Add(month),
            Edit::Cover { series: "spam".into(), end: 900, id },
            Edit::Remove { series: "spam".into(), kind: SegmentKind::Day, start: -1, end: 5, id },
            Edit::Delivered { node: "n1".into(), sequence: u64::MAX },
            Edit::NextId(9),
        ]
    }

    #[test]
    fn torn_tail_is_dropped_and_damage_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = ManifestWriter::replace(&RealDisk, dir.path(), &[Edit::NextId(1)]).unwrap();
        writer.append(&sample(1)).unwrap();
        let before = fs::metadata(dir.path().join(MANIFEST)).unwrap().len() as usize;
        writer.append(&sample(2)).unwrap();
        let whole = fs::read(dir.path().join(MANIFEST)).unwrap();
        let edits = load(dir.path()).unwrap().unwrap().edits;
        assert_eq!(edits[1..], [sample(1), sample(2)].concat());
        for cut in before..whole.len() {
            fs::write(dir.path().join(MANIFEST), &whole[..cut]).unwrap();
            let loaded = load(dir.path()).unwrap().unwrap();
            assert_eq!(loaded.edits[1..], sample(1), "cut at {cut}");
            assert_eq!((loaded.valid_bytes + loaded.torn_bytes) as usize, cut);
        }
        for byte in 0..before {
            let mut damaged = whole.clone();
            damaged[byte] ^= 0x10;
            fs::write(dir.path().join(MANIFEST), &damaged).unwrap();
            assert!(matches!(load(dir.path()), Err(Error::Damaged { .. } | Error::Version { .. })), "byte {byte}");
        }
    }
}
