//! Votes, log ids and entries as bytes, alike in the log's records and in messages between members.
//!
//! ```text
//! vote     u64 term, u64 node, u8 committed               all numbers little-endian
//! log id   u64 term, u64 node, u64 index
//! entry    log id, u8 kind, payload to the end:
//!          0 blank: nothing · 1 command: see entry/command.rs · 2 membership: JSON
//! ```

use bytes::{Buf as _, BufMut, Bytes};
use openraft::EntryPayload;

use super::{Entry, LogId, Vote, log_id};
use crate::entry::Command;

const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("it is truncated")]
    Truncated,
    #[error("it has {0} trailing bytes")]
    TrailingBytes(usize),
    #[error("{what} of unknown kind {kind}")]
    UnknownKind { what: &'static str, kind: u8 },
    #[error("the JSON in it is malformed: {0}")]
    Json(String),
}

impl From<serde_json::Error> for DecodeError {
    fn from(error: serde_json::Error) -> Self {
        Self::Json(error.to_string())
    }
}

pub(super) fn put_vote(out: &mut impl BufMut, vote: &Vote) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.node_id);
    out.put_u8(u8::from(vote.committed));
}

pub(super) fn put_log_id(out: &mut impl BufMut, id: &LogId) {
    out.put_u64_le(id.leader_id.term);
    out.put_u64_le(id.leader_id.node_id);
    out.put_u64_le(id.index);
}

pub(super) fn put_entry(out: &mut impl BufMut, entry: &Entry) {
    put_log_id(out, &entry.log_id);
    match &entry.payload {
        EntryPayload::Blank => out.put_u8(BLANK),
        EntryPayload::Normal(command) => {
            out.put_u8(COMMAND);
            out.put_slice(&command.0);
        }
        EntryPayload::Membership(membership) => {
            out.put_u8(MEMBERSHIP);
            out.put_slice(&serde_json::to_vec(membership).expect("a membership of names and numbers is JSON"));
        }
    }
}

/// Splits off the first bytes.
pub(super) fn take_bytes(bytes: &mut Bytes, count: usize) -> Result<Bytes, DecodeError> {
    if bytes.len() < count { Err(DecodeError::Truncated) } else { Ok(bytes.split_to(count)) }
}

pub(super) fn take_u8(bytes: &mut Bytes) -> Result<u8, DecodeError> {
    take_bytes(bytes, 1).map(|mut taken| taken.get_u8())
}

pub(super) fn take_u32(bytes: &mut Bytes) -> Result<u32, DecodeError> {
    take_bytes(bytes, 4).map(|mut taken| taken.get_u32_le())
}

pub(super) fn take_u64(bytes: &mut Bytes) -> Result<u64, DecodeError> {
    take_bytes(bytes, 8).map(|mut taken| taken.get_u64_le())
}

pub(super) fn take_vote(bytes: &mut Bytes) -> Result<Vote, DecodeError> {
    let (term, node) = (take_u64(bytes)?, take_u64(bytes)?);
    Ok(Vote { leader_id: log_id(term, node, 0).leader_id, committed: take_u8(bytes)? != 0 })
}

pub(super) fn take_log_id(bytes: &mut Bytes) -> Result<LogId, DecodeError> {
    Ok(log_id(take_u64(bytes)?, take_u64(bytes)?, take_u64(bytes)?))
}

/// Decodes an entry that takes all of the bytes; its command shares their memory.
pub(super) fn decode_entry(mut bytes: Bytes) -> Result<Entry, DecodeError> {
    let log_id = take_log_id(&mut bytes)?;
    let payload = match take_u8(&mut bytes)? {
        BLANK => EntryPayload::Blank,
        COMMAND => EntryPayload::Normal(Command(bytes)),
        MEMBERSHIP => EntryPayload::Membership(serde_json::from_slice(&bytes)?),
        kind => return Err(DecodeError::UnknownKind { what: "an entry", kind }),
    };
    Ok(Entry { log_id, payload })
}
