//! The byte format of the log's records.
//!
//! ```text
//!  0  u32  length of the payload        all numbers little-endian; records start at multiples of 8
//!  4  u32  CRC32C of bytes 8.. to the end of the payload
//!  8  u64  sequence number: one more than the record before, across segments
//! 16  u64  synced: when this record was written, all records up to this sequence number were durable
//! 24  u8   kind     1 entry, 2 vote, 3 committed, 4 truncate, 5 purge
//! 25  u8   version of the payload (1)
//! 26  u16  magic 0x4CEC
//! 28  u32  zero
//! 32       payload, then zeros up to the next multiple of 8
//!
//! payload, with the votes, log ids and entries of raft/codec.rs
//! entry, vote   one of these
//! committed     nothing, or a log id
//! truncate      nothing: all entries are removed; or u64: those after this index
//! purge         log id: the entries up to this one are removed
//! ```
//!
//! A committed record is not synced by itself. The start ignores it if its entry is missing, which may have
//! been written later.
//!
//! `synced` tells a torn tail from bit rot: a damaged record was acknowledged if and only if a later record
//! states that it was synced.

use std::ops::Range;

use bytes::Bytes;

use crate::raft::codec::{self, DecodeError};
use crate::raft::{Entry, LogId, Vote};

pub(super) const HEADER_BYTES: usize = 32;
const MAGIC: u16 = 0x4CEC;
const VERSION: u8 = 1;

const KIND_ENTRY: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_COMMITTED: u8 = 3;
const KIND_TRUNCATE: u8 = 4;
const KIND_PURGE: u8 = 5;

/// A change of the log. Replaying all records in order restores its state.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Record {
    Entry(Entry),
    Vote(Vote),
    Committed(Option<LogId>),
    /// Removes the entries after this index; all of them without one.
    Truncate(Option<u64>),
    /// Removes the entries up to this one.
    Purge(LogId),
}

/// Why there is no record at an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Invalid {
    /// Zeros: nothing was written here.
    Unwritten,
    /// Torn by a crash, or damaged later.
    Damaged,
    /// The checksum is right, but the version or kind is unknown to this build.
    Unknown { kind: u8, version: u8 },
    /// The checksum is right, and the payload does not decode.
    Malformed(DecodeError),
}

/// A record with what its header says.
#[derive(Debug, PartialEq)]
pub(super) struct Frame {
    pub(super) sequence: u64,
    pub(super) synced: u64,
    pub(super) record: Record,
    /// Size with header and padding.
    pub(super) bytes: usize,
}

/// The size of a record with a payload of this length.
fn frame_bytes(payload: usize) -> usize {
    (HEADER_BYTES + payload).next_multiple_of(8)
}

fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// Appends a record and returns its size.
pub(super) fn encode(out: &mut Vec<u8>, sequence: u64, synced: u64, record: &Record) -> usize {
    let start = out.len();
    out.resize(start + HEADER_BYTES, 0);
    let kind = encode_payload(out, record);
    let payload_bytes = out.len() - start - HEADER_BYTES;
    let header = &mut out[start..start + HEADER_BYTES];
    header[0..4]
        .copy_from_slice(&u32::try_from(payload_bytes).expect("entries are capped far below 4 GiB").to_le_bytes());
    header[8..16].copy_from_slice(&sequence.to_le_bytes());
    header[16..24].copy_from_slice(&synced.to_le_bytes());
    header[24] = kind;
    header[25] = VERSION;
    header[26..28].copy_from_slice(&MAGIC.to_le_bytes());
    let crc = crc32c::crc32c(&out[start + 8..]);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    out.resize(start + frame_bytes(payload_bytes), 0);
    out.len() - start
}

fn encode_payload(out: &mut Vec<u8>, record: &Record) -> u8 {
    match record {
        Record::Entry(entry) => {
            codec::put_entry(out, entry);
            KIND_ENTRY
        }
        Record::Vote(vote) => {
            codec::put_vote(out, vote);
            KIND_VOTE
        }
        Record::Committed(id) => {
            if let Some(id) = id {
                codec::put_log_id(out, id);
            }
            KIND_COMMITTED
        }
        Record::Truncate(index) => {
            if let Some(index) = index {
                out.extend_from_slice(&index.to_le_bytes());
            }
            KIND_TRUNCATE
        }
        Record::Purge(id) => {
            codec::put_log_id(out, id);
            KIND_PURGE
        }
    }
}

/// Verifies the checksum of the record at the start of `bytes` and returns its payload's length.
fn check_frame(bytes: &[u8]) -> Result<usize, Invalid> {
    let header = bytes.get(..HEADER_BYTES).ok_or(Invalid::Unwritten)?;
    if header.iter().all(|b| *b == 0) {
        return Err(Invalid::Unwritten);
    }
    if header[26..28] != MAGIC.to_le_bytes() {
        return Err(Invalid::Damaged);
    }
    let number = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let length = number(0) as usize;
    let body = bytes.get(8..HEADER_BYTES + length).ok_or(Invalid::Damaged)?;
    if crc32c::crc32c(body) == number(4) { Ok(length) } else { Err(Invalid::Damaged) }
}

/// Decodes the record at the start of `bytes`.
pub(super) fn decode(bytes: &[u8]) -> Result<Frame, Invalid> {
    let length = check_frame(bytes)?;
    let sequence = read_u64(bytes, 8).ok_or(Invalid::Damaged)?;
    let synced = read_u64(bytes, 16).ok_or(Invalid::Damaged)?;
    let (kind, version) = (bytes[24], bytes[25]);
    if version != VERSION || !(KIND_ENTRY..=KIND_PURGE).contains(&kind) {
        return Err(Invalid::Unknown { kind, version });
    }
    let payload = Bytes::copy_from_slice(&bytes[HEADER_BYTES..HEADER_BYTES + length]);
    let record = decode_payload(kind, payload).map_err(Invalid::Malformed)?;
    Ok(Frame { sequence, synced, record, bytes: frame_bytes(length) })
}

fn decode_payload(kind: u8, mut payload: Bytes) -> Result<Record, DecodeError> {
    Ok(match kind {
        KIND_ENTRY => Record::Entry(codec::decode_entry(payload)?),
        KIND_VOTE => Record::Vote(codec::take_vote(&mut payload)?),
        KIND_COMMITTED if payload.is_empty() => Record::Committed(None),
        KIND_COMMITTED => Record::Committed(Some(codec::take_log_id(&mut payload)?)),
        KIND_TRUNCATE if payload.is_empty() => Record::Truncate(None),
        KIND_TRUNCATE => Record::Truncate(Some(codec::take_u64(&mut payload)?)),
        KIND_PURGE => Record::Purge(codec::take_log_id(&mut payload)?),
        kind => return Err(DecodeError::UnknownKind { what: "a record", kind }),
    })
}

/// Searches a range for intact records at every aligned offset, and returns the highest `synced` that one of
/// them states.
pub(super) fn highest_synced_in(bytes: &[u8], range: Range<usize>) -> Option<u64> {
    const PAGE: usize = 4096;
    const ZEROS: [u8; PAGE] = [0; PAGE];
    let mut highest = None;
    let mut at = range.start.next_multiple_of(8);
    while at < range.end && at + HEADER_BYTES <= bytes.len() {
        // Most of a preallocated segment is zeros, which are skipped by the page.
        if at.is_multiple_of(PAGE) && bytes.get(at..at + PAGE).is_some_and(|page| page == ZEROS.as_slice()) {
            at += PAGE;
            continue;
        }
        if bytes[at + 26..at + 28] == MAGIC.to_le_bytes() && check_frame(&bytes[at..]).is_ok() {
            highest = highest.max(read_u64(bytes, at + 16));
        }
        at += 8;
    }
    highest
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::entry::Command;
    use crate::raft::{RaftNode, log_id};

    fn entry(index: u64, body: &'static [u8]) -> Record {
        let payload = openraft::EntryPayload::Normal(Command(Bytes::from_static(body)));
        Record::Entry(Entry { log_id: log_id(3, 1, index), payload })
    }

    #[test]
    fn every_kind_round_trips() {
        let vote = Vote { leader_id: log_id(4, 2, 0).leader_id, committed: true };
        let node = RaftNode { name: "n1".into(), address: "a:1".into() };
        let members =
            openraft::Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, node)])).unwrap();
        let records = [
            entry(1, b"hello"),
            Record::Entry(Entry { log_id: log_id(3, 1, 2), payload: openraft::EntryPayload::Blank }),
            Record::Entry(Entry { log_id: log_id(3, 1, 3), payload: openraft::EntryPayload::Membership(members) }),
            Record::Vote(vote),
            Record::Committed(None),
            Record::Committed(Some(log_id(3, 1, 2))),
            Record::Truncate(None),
            Record::Truncate(Some(7)),
            Record::Purge(log_id(1, 1, 1)),
        ];
        let mut out = Vec::new();
        for (number, record) in records.iter().enumerate() {
            encode(&mut out, number as u64, 0, record);
        }
        let mut at = 0;
        for (number, record) in records.iter().enumerate() {
            let frame = decode(&out[at..]).unwrap();
            assert_eq!((frame.sequence, &frame.record), (number as u64, record));
            at += frame.bytes;
        }
        assert_eq!(decode(&out[at..]).unwrap_err(), Invalid::Unwritten);
    }

    #[test]
    fn a_flipped_bit_is_detected() {
        let mut out = Vec::new();
        encode(&mut out, 1, 0, &entry(1, b"x"));
        for at in 0..HEADER_BYTES + 26 {
            for bit in 0..8 {
                let mut bytes = out.clone();
                bytes[at] ^= 1 << bit;
                assert!(decode(&bytes).is_err(), "byte {at} bit {bit}");
            }
        }
    }

    #[test]
    fn an_unknown_version_is_not_damage() {
        let mut out = Vec::new();
        encode(&mut out, 1, 0, &entry(1, b"x"));
        out[25] = 2;
        let crc = crc32c::crc32c(&out[8..HEADER_BYTES + 26]);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode(&out).unwrap_err(), Invalid::Unknown { kind: 1, version: 2 });
    }

    /// Version 1 wrote these bytes; logs on disk have them, so they must stay readable.
    #[test]
    fn version_1_stays_readable() {
        let mut out = Vec::new();
        encode(&mut out, 9, 8, &entry(5, b"hi"));
        let golden = "1b000000a37bd206090000000000000008000000000000000101ec4c000000000300000000000000010000000000000005000000000000000168690000000000";
        assert_eq!(hex::encode(&out), golden);
        let frame = decode(&hex::decode(golden).unwrap()).unwrap();
        assert_eq!((frame.sequence, frame.synced, frame.record), (9, 8, entry(5, b"hi")));
    }
}
