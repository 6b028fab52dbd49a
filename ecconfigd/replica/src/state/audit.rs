//! Reading the audit log: its newest entries are in the state's table, older ones in files.
//!
//! Every replica writes the same files. One that joined later, or lost a file, gets it from another member
//! (`access/audit.rs`); until then its entries are missing here, and reading them is an error.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use ec_wire::EntryRange;
use ec_wire::audit::{self, Chain};
use redb::{ReadOnlyTable, ReadableDatabase as _, ReadableTable as _};

use super::apply::AuditState;
use super::db::{State, StateError, TABLE};
use super::keys;
use super::records::{damaged, decode, scan_table};

/// The entries of a file. The table holds at least as many, and less than twice as many after each tick of the
/// cluster clock. Part of the format: all replicas must write the same files.
pub const PART_ENTRIES: u64 = if cfg!(test) { 20 } else { 10_000 };
/// The directory of the files in the data directory.
pub(super) const DIRECTORY: &str = "audit";

/// A file with older entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditPart {
    /// The number of its first entry.
    pub first: u64,
    /// Its last entry.
    pub end: Chain,
}

impl State {
    /// The newest entry of the audit log.
    pub fn audit_end(&self) -> Result<Chain, StateError> {
        Ok(self.audit_state()?.newest)
    }

    fn audit_state(&self) -> Result<AuditState, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        let state = table.get(keys::AUDIT)?.map(|value| decode(keys::AUDIT, value.value())).transpose()?;
        Ok(state.unwrap_or_default())
    }

    /// The parts that are files, in order.
    pub fn audit_parts(&self) -> Result<Vec<AuditPart>, StateError> {
        parts_of(&self.db.load().begin_read()?.open_table(TABLE)?)
    }

    /// The lines of the entries `first..=last`, in order. Those that do not exist are left out. Blocks.
    pub fn audit_lines(&self, first: u64, last: u64) -> Result<Vec<String>, StateError> {
        // One transaction for both: entries move from the table to files.
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        let mut lines = Vec::new();
        let mut next = first.max(1);
        for part in parts_of(&table)? {
            if part.end.number < next || part.first > last {
                continue;
            }
            let path = self.audit_part_path(part.first);
            let read = File::open(&path).and_then(|file| {
                // The first line of a file is no entry.
                let skipped = usize::try_from(next - part.first).map_err(io::Error::other)? + 1;
                let count = usize::try_from(part.end.number.min(last) + 1 - next).map_err(io::Error::other)?;
                // A damaged line is returned, too, for `eccfg audit verify` to find it.
                let lines = BufReader::new(file).split(b'\n').skip(skipped).take(count);
                lines.map(|line| line.map(String::from_utf8_lossy_owned)).collect::<io::Result<Vec<_>>>()
            });
            lines.extend(read.map_err(|source| StateError::Io { action: "read", path, source })?);
            next = part.end.number + 1;
        }
        let (start, end) = (keys::audit(next), keys::audit(last));
        if next <= last {
            for item in table.range(start.as_slice()..=end.as_slice())? {
                let (key, value) = item?;
                let line = String::from_utf8(value.value().to_vec()).map_err(|error| damaged(key.value(), error))?;
                lines.push(line);
            }
        }
        Ok(lines)
    }

    /// The position after an entry; `None` if there is no such entry. Blocks.
    pub fn audit_position(&self, number: u64) -> Result<Option<Chain>, StateError> {
        if number == 0 {
            return Ok(Some(Chain::default()));
        }
        // So the log can be read behind a part that is lost.
        if let Some(part) = self.audit_parts()?.into_iter().find(|part| part.end.number == number) {
            return Ok(Some(part.end));
        }
        let line = self.audit_lines(number, number)?.pop();
        Ok(line.and_then(|line| Some(Chain { number, hash: audit::hash_of(&line)?.to_owned() })))
    }

    pub(crate) fn audit_part_path(&self, first: u64) -> PathBuf {
        audit_part_path(&self.data, first)
    }

    /// The parts without a file. A damaged file is none of them: it stays, for `eccfg audit verify` to find it.
    pub fn missing_audit_parts(&self) -> Result<Vec<AuditPart>, StateError> {
        let mut parts = self.audit_parts()?;
        parts.retain(|part| !self.audit_part_path(part.first).exists());
        Ok(parts)
    }

    /// Stores a part that another member sent. Refuses one with other entries. Blocks.
    pub fn store_audit_part(&self, part: &AuditPart, bytes: &[u8]) -> Result<bool, StateError> {
        if !part.matches(&mut &bytes[..]) {
            return Ok(false);
        }
        let path = self.audit_part_path(part.first);
        let directory = self.data.join(DIRECTORY);
        let written = tempfile::NamedTempFile::new_in(&directory).and_then(|mut file| {
            let mut out = BufWriter::new(file.as_file_mut());
            out.write_all(bytes)?;
            out.flush()?;
            drop(out);
            file.as_file().sync_all()?;
            file.persist(&path).map_err(|error| error.error)?;
            File::open(&directory)?.sync_all()
        });
        written.map(|()| true).map_err(|source| StateError::Io { action: "write", path, source })
    }
}

/// The file of a part that begins with this entry.
pub fn audit_part_path(data: &Path, first: u64) -> PathBuf {
    data.join(DIRECTORY).join(format!("{first:012}.jsonl"))
}

pub(super) fn parts_of(table: &ReadOnlyTable<&'static [u8], &'static [u8]>) -> Result<Vec<AuditPart>, StateError> {
    scan_table(table, keys::AUDIT_PARTS, |key, value| {
        let first = key[keys::AUDIT_PARTS.len()..].try_into().map_err(|_| damaged(key, "not a number"))?;
        Ok(AuditPart { first: u64::from_be_bytes(first), end: decode(key, value)? })
    })
}

impl AuditPart {
    pub fn entries(&self) -> EntryRange {
        EntryRange { first: self.first, last: self.end.number }
    }

    fn matches(&self, file: &mut dyn io::BufRead) -> bool {
        let verified = audit::verify(file, |_| {});
        verified.is_ok_and(|found| found.begin.number + 1 == self.first && found.end == self.end)
    }
}
