//! Metadata: a small key-value table that changes atomically with the journal's records.
//!
//! A batch may carry metadata entries. After a crash they are in the table exactly if the records of the
//! batch are in the journal. A reader that stores its position in a source together with the lines that it
//! took from there therefore neither repeats nor loses a line. The table is meant for such positions: a few
//! hundred entries of a few bytes, all of them in memory and repeated at the start of every segment.
//!
//! ```text
//! payload of a metadata record, little-endian:
//!  0  u32  number of the batch's data records that follow: all of them are valid, or neither they nor this record are
//!  4  u8   1: the whole table, at the start of a segment; 0: changes
//!  5  then entries: u16 length of the key, u32 length of the value, key, value; an empty value removes the key
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::error::Result;
use crate::fs::FsFile;
use crate::layout::{self, Uuid};
use crate::record::Kind;
use crate::walker::{Step, Walker};

pub type Metadata = BTreeMap<Vec<u8>, Vec<u8>>;

const HEAD_BYTES: usize = 5;

/// Starts the payload of a metadata record.
pub(crate) fn head(records: u32, whole_table: bool) -> Vec<u8> {
    let mut out = records.to_le_bytes().to_vec();
    out.push(u8::from(whole_table));
    out
}

pub(crate) fn push_entry(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let key_bytes = u16::try_from(key.len()).expect("the batch checked the length");
    let value_bytes = u32::try_from(value.len()).expect("the batch checked the length");
    out.extend_from_slice(&key_bytes.to_le_bytes());
    out.extend_from_slice(&value_bytes.to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

pub(crate) fn encode_table(table: &Metadata) -> Vec<u8> {
    let mut out = head(0, true);
    table.iter().for_each(|(key, value)| push_entry(&mut out, key, value));
    out
}

/// Returns the number of a metadata record's data records and the value of its first entry, if that has this key.
pub(crate) fn first_value<'a>(payload: &'a [u8], key: &[u8]) -> Option<(u32, &'a [u8])> {
    let records = u32::from_le_bytes(*payload.first_chunk()?);
    let (first_key, value, _) = split_entry(payload.get(HEAD_BYTES..)?)?;
    (first_key == key).then_some((records, value))
}

/// Returns the key and the value of the first entry, and the bytes behind it.
fn split_entry(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (lengths, after) = bytes.split_at_checked(6)?;
    let key_bytes = u16::from_le_bytes([lengths[0], lengths[1]]);
    let value_bytes = u32::from_le_bytes([lengths[2], lengths[3], lengths[4], lengths[5]]);
    let (key, after) = after.split_at_checked(key_bytes.into())?;
    let (value, after) = after.split_at_checked(usize::try_from(value_bytes).ok()?)?;
    Some((key, value, after))
}

/// The content of a metadata record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetadataRecord {
    pub(crate) records: u32,
    pub(crate) whole_table: bool,
    entries: Vec<(Vec<u8>, Vec<u8>)>,
}

impl MetadataRecord {
    /// `None` if the payload is malformed.
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let (head, mut rest) = payload.split_at_checked(HEAD_BYTES)?;
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let (key, value, after) = split_entry(rest)?;
            entries.push((key.to_vec(), value.to_vec()));
            rest = after;
        }
        let records = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        Some(Self { records, whole_table: head[4] == 1, entries })
    }

    pub(crate) fn apply(self, table: &mut Metadata) {
        if self.whole_table {
            table.clear();
        }
        apply(table, self.entries);
    }
}

/// Applies changes to the table; an empty value removes the key.
pub(crate) fn apply(table: &mut Metadata, entries: Vec<(Vec<u8>, Vec<u8>)>) {
    for (key, value) in entries {
        if value.is_empty() {
            table.remove(&key);
        } else {
            table.insert(key, value);
        }
    }
}

/// The table as of offset `limit` of a segment; `None` if the segment does not tell, because nothing was
/// written behind its header.
pub(crate) fn read(
    file: &Arc<dyn FsFile>,
    path: &Path,
    uuid: Uuid,
    first: u64,
    limit: u64,
) -> Result<Option<Metadata>> {
    let mut walker = Walker::new(Arc::clone(file), path, first, layout::salt(uuid, first));
    let mut table = Metadata::new();
    let mut known = false;
    loop {
        match walker.step(limit)? {
            Step::Record { kind: Kind::Metadata, .. } => {
                if let Some(record) = MetadataRecord::parse(walker.payload()) {
                    known = true;
                    record.apply(&mut table);
                }
            }
            Step::Record { kind: Kind::Data, .. } => known = true,
            Step::Record { .. } | Step::Damage { .. } => {}
            Step::End => return Ok(known.then_some(table)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn tables_round_trip_and_truncation_does_not_panic(
            table in proptest::collection::btree_map(proptest::collection::vec(any::<u8>(), 0..9), proptest::collection::vec(any::<u8>(), 1..9), 0..5),
            cut in any::<prop::sample::Index>(),
        ) {
            let payload = encode_table(&table);
            let mut read = Metadata::from([(b"old".to_vec(), b"1".to_vec())]);
            MetadataRecord::parse(&payload).unwrap().apply(&mut read);
            prop_assert_eq!(read, table);
            let _ = MetadataRecord::parse(&payload[..cut.index(payload.len())]);
        }
    }
}
