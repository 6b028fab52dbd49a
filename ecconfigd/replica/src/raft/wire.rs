//! Raft's messages as bytes, for the peer protocol.
//!
//! Encoded by hand rather than by serde, so that the bytes stay the same when openraft's types change.
//! `codec.rs` has votes, log ids and entries.
//!
//! ```text
//! append            vote, optional previous log id, optional committed log id, u32 count, then each u32 length, entry
//! append response   u8: 0 all written · 1 written up to an optional log id · 2 conflict · 3 a higher vote, which follows
//! vote request      vote, optional last log id, u8 1 for a leadership transfer
//! vote response     vote, optional last log id, u8 granted
//! transfer          vote of the leader, u64 to, optional last log id
//! snapshot          vote, then the meta as JSON
//! ```
//!
//! An optional log id is preceded by u8 0 (absent) or 1.

use bytes::{BufMut as _, Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::codec::{self, DecodeError};
use super::{Entry, LogId, SnapshotMeta, TypeConfig, Vote};

/// Why the bytes of a message are refused.
#[derive(Debug, thiserror::Error, derive_more::From)]
#[error("malformed Raft message: {0}")]
pub struct MalformedMessage(DecodeError);

/// A follower's answer to an append. It leaves out the log ids that the leader knows from its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before those of the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// The answer to a request that ends with the log id `last`.
    pub(crate) fn new(result: AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match result {
            Ok(written) if written == last => Self::Success,
            Ok(written) => Self::PartialSuccess(written),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

type Decoded<T> = Result<T, MalformedMessage>;

fn put_optional(out: &mut BytesMut, id: Option<&LogId>) {
    out.put_u8(u8::from(id.is_some()));
    if let Some(id) = id {
        codec::put_log_id(out, id);
    }
}

fn take_optional(bytes: &mut Bytes) -> Result<Option<LogId>, DecodeError> {
    match codec::take_u8(bytes)? {
        0 => Ok(None),
        1 => codec::take_log_id(bytes).map(Some),
        kind => Err(DecodeError::UnknownKind { what: "an optional log id", kind }),
    }
}

/// Returns the value if the message has no bytes left.
fn finish<T>(bytes: &Bytes, value: T) -> Decoded<T> {
    if bytes.is_empty() { Ok(value) } else { Err(DecodeError::TrailingBytes(bytes.len()).into()) }
}

fn put_entry(out: &mut BytesMut, entry: &Entry) {
    let at = out.len();
    out.put_u32_le(0);
    codec::put_entry(out, entry);
    let length = u32::try_from(out.len() - at - 4).expect("entries are capped far below 4 GiB");
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

fn take_entry(bytes: &mut Bytes) -> Result<Entry, DecodeError> {
    let length = codec::take_u32(bytes)? as usize;
    codec::decode_entry(codec::take_bytes(bytes, length)?)
}

/// Entries by themselves, as a backup has them.
pub fn encode_entries(entries: &[Entry]) -> Bytes {
    let mut out = BytesMut::new();
    entries.iter().for_each(|entry| put_entry(&mut out, entry));
    out.freeze()
}

pub fn decode_entries(mut bytes: Bytes) -> Decoded<Vec<Entry>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        entries.push(take_entry(&mut bytes)?);
    }
    Ok(entries)
}

pub(crate) fn encode_append(request: &AppendEntriesRequest<TypeConfig>) -> Bytes {
    let weight: usize = request.entries.iter().map(super::weight).sum();
    let mut out = BytesMut::with_capacity(128 + weight + 64 * request.entries.len());
    codec::put_vote(&mut out, &request.vote);
    put_optional(&mut out, request.prev_log_id.as_ref());
    put_optional(&mut out, request.leader_commit.as_ref());
    out.put_u32_le(u32::try_from(request.entries.len()).expect("a request has few entries"));
    request.entries.iter().for_each(|entry| put_entry(&mut out, entry));
    out.freeze()
}

pub(crate) fn decode_append(mut bytes: Bytes) -> Decoded<AppendEntriesRequest<TypeConfig>> {
    let vote = codec::take_vote(&mut bytes)?;
    let (prev_log_id, leader_commit) = (take_optional(&mut bytes)?, take_optional(&mut bytes)?);
    let count = codec::take_u32(&mut bytes)?;
    let entries = (0..count).map(|_| take_entry(&mut bytes)).collect::<Result<Vec<_>, _>>()?;
    finish(&bytes, AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    let mut out = BytesMut::new();
    match response {
        AppendResponse::Success => out.put_u8(0),
        AppendResponse::PartialSuccess(id) => {
            out.put_u8(1);
            put_optional(&mut out, id.as_ref());
        }
        AppendResponse::Conflict => out.put_u8(2),
        AppendResponse::HigherVote(vote) => {
            out.put_u8(3);
            codec::put_vote(&mut out, vote);
        }
    }
    out.freeze()
}

pub(crate) fn decode_append_response(mut bytes: Bytes) -> Decoded<AppendResponse> {
    let response = match codec::take_u8(&mut bytes)? {
        0 => AppendResponse::Success,
        1 => AppendResponse::PartialSuccess(take_optional(&mut bytes)?),
        2 => AppendResponse::Conflict,
        3 => AppendResponse::HigherVote(codec::take_vote(&mut bytes)?),
        kind => return Err(DecodeError::UnknownKind { what: "a response", kind }.into()),
    };
    finish(&bytes, response)
}

pub(crate) fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_vote(&mut out, &request.vote);
    put_optional(&mut out, request.last_log_id.as_ref());
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    out.freeze()
}

pub(crate) fn decode_vote_request(mut bytes: Bytes) -> Decoded<VoteRequest<TypeConfig>> {
    let mut request = VoteRequest::new(codec::take_vote(&mut bytes)?, take_optional(&mut bytes)?);
    // The message does not name the former leader's vote. `Election::admit_vote` replaces this placeholder.
    request.leadership_transfer_from = (codec::take_u8(&mut bytes)? != 0).then_some(request.vote);
    finish(&bytes, request)
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_vote(&mut out, &response.vote);
    put_optional(&mut out, response.last_log_id.as_ref());
    out.put_u8(u8::from(response.vote_granted));
    out.freeze()
}

pub(crate) fn decode_vote_response(mut bytes: Bytes) -> Decoded<VoteResponse<TypeConfig>> {
    let (vote, last) = (codec::take_vote(&mut bytes)?, take_optional(&mut bytes)?);
    let granted = codec::take_u8(&mut bytes)? != 0;
    finish(&bytes, VoteResponse::new(vote, last, granted))
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_vote(&mut out, request.from_leader());
    out.put_u64_le(*request.to_node_id());
    put_optional(&mut out, request.last_log_id());
    out.freeze()
}

pub(crate) fn decode_transfer(mut bytes: Bytes) -> Decoded<TransferLeaderRequest<TypeConfig>> {
    let from = codec::take_vote(&mut bytes)?;
    let to = codec::take_u64(&mut bytes)?;
    let last = take_optional(&mut bytes)?;
    finish(&bytes, TransferLeaderRequest::new(from, to, last))
}

pub(crate) fn encode_snapshot_head(vote: &Vote, meta: &SnapshotMeta) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_vote(&mut out, vote);
    out.put_slice(&serde_json::to_vec(meta).expect("a snapshot's meta is JSON"));
    out.freeze()
}

pub(crate) fn decode_snapshot_head(mut bytes: Bytes) -> Decoded<(Vote, SnapshotMeta)> {
    let vote = codec::take_vote(&mut bytes)?;
    Ok((vote, serde_json::from_slice(&bytes).map_err(DecodeError::from)?))
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_vote(&mut out, vote);
    out.freeze()
}

pub(crate) fn decode_vote(mut bytes: Bytes) -> Decoded<Vote> {
    let vote = codec::take_vote(&mut bytes)?;
    finish(&bytes, vote)
}

pub(crate) fn encode_log_id(id: &LogId) -> Bytes {
    let mut out = BytesMut::new();
    codec::put_log_id(&mut out, id);
    out.freeze()
}

pub(crate) fn decode_log_id(mut bytes: Bytes) -> Decoded<LogId> {
    let id = codec::take_log_id(&mut bytes)?;
    finish(&bytes, id)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fmt::Debug;

    use openraft::EntryPayload;
    use openraft::raft::{ConflictHint, TransferLeaderError, TransferLeaderResponse};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::entry::Command;
    use crate::raft::{RaftNode, StoredMembership, log_id};

    fn sample() -> AppendEntriesRequest<TypeConfig> {
        let vote = Vote { leader_id: log_id(3, 2, 0).leader_id, committed: true };
        let command = Command(Bytes::from_static(b"command"));
        let membership = openraft::Membership::new(
            vec![std::collections::BTreeSet::from([1])],
            std::collections::BTreeMap::from([(1, RaftNode::default())]),
        )
        .unwrap();
        let entries = vec![
            Entry { log_id: log_id(3, 2, 8), payload: EntryPayload::Blank },
            Entry { log_id: log_id(3, 2, 9), payload: EntryPayload::Normal(command) },
            Entry { log_id: log_id(3, 2, 10), payload: EntryPayload::Membership(membership) },
        ];
        AppendEntriesRequest { vote, prev_log_id: Some(log_id(1, 1, 7)), entries, leader_commit: None }
    }

    #[test]
    fn append_round_trips_and_truncated_ones_are_refused() {
        let request = sample();
        let bytes = encode_append(&request);
        let read = decode_append(bytes.clone()).unwrap();
        assert_eq!((read.vote, read.prev_log_id, read.leader_commit), (request.vote, request.prev_log_id, None));
        assert_eq!(read.entries, request.entries);
        for end in 0..bytes.len() {
            assert!(decode_append(bytes.slice(..end)).is_err(), "truncated at {end}");
        }
    }

    #[test]
    fn other_messages_round_trip() {
        let higher = Vote { leader_id: log_id(9, 2, 0).leader_id, committed: false };
        for response in [
            AppendResponse::Success,
            AppendResponse::PartialSuccess(Some(log_id(1, 2, 3))),
            AppendResponse::Conflict,
            AppendResponse::HigherVote(higher),
        ] {
            assert_eq!(decode_append_response(encode_append_response(&response)).unwrap(), response);
        }
        let mut request = VoteRequest::new(higher, Some(log_id(1, 2, 3)));
        request.leadership_transfer_from = Some(higher);
        assert_eq!(decode_vote_request(encode_vote_request(&request)).unwrap(), request);
        let response = VoteResponse::new(higher, None, true);
        assert_eq!(decode_vote_response(encode_vote_response(&response)).unwrap(), response);
        let request = TransferLeaderRequest::new(higher, 4, Some(log_id(1, 2, 3)));
        assert_eq!(decode_transfer(encode_transfer(&request)).unwrap(), request);
    }

    /// Builds of different versions talk to each other, so these bytes of version 1 must not change.
    #[test]
    fn version_1_bytes_are_stable() {
        let mut request = sample();
        request.entries.truncate(2);
        let expected = "03000000000000000200000000000000 01 01 010000000000000001000000000000000700000000000000 00 02000000 \
            19000000 030000000000000002000000000000000800000000000000 00 \
            20000000 030000000000000002000000000000000900000000000000 01 636f6d6d616e64";
        assert_eq!(hex::encode(encode_append(&request)), expected.replace([' ', '\n'], ""));
    }

    #[test]
    fn responses_and_votes_keep_their_released_bytes() {
        const VOTE: &str = "0900000000000000020000000000000000";
        const LOG_ID: &str = "01010000000000000002000000000000000300000000000000";
        let vote = Vote::new(9, 2);
        let last = Some(log_id(1, 2, 3));
        let hint = Some(ConflictHint::new(vec![log_id(1, 2, 1)]));
        let response = |result, last| encode_append_response(&AppendResponse::new(result, last));
        let transferred = VoteRequest { vote, last_log_id: last, leadership_transfer_from: Some(Vote::new(8, 1)) };
        for (bytes, expected) in [
            (response(Ok(last), last), "00".to_owned()),
            (response(Ok(last), Some(log_id(1, 2, 4))), format!("01{LOG_ID}")),
            (response(Err(AppendError::Conflict { log_id: log_id(1, 2, 2), hint }), last), "02".to_owned()),
            (response(Err(AppendError::HigherVote(vote)), last), format!("03{VOTE}")),
            (encode_vote_request(&VoteRequest::new(vote, last)), format!("{VOTE}{LOG_ID}00")),
            (encode_vote_request(&transferred), format!("{VOTE}{LOG_ID}01")),
            (encode_vote_response(&VoteResponse::new(vote, None, true)), format!("{VOTE}0001")),
            (encode_transfer(&TransferLeaderRequest::new(vote, 4, last)), format!("{VOTE}0400000000000000{LOG_ID}")),
        ] {
            assert_eq!(hex::encode(bytes), expected);
        }
    }

    fn assert_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, released: &str) {
        assert_eq!(serde_json::to_string(value).unwrap(), released);
        assert_eq!(&serde_json::from_str::<T>(released).unwrap(), value);
    }

    /// These types reach disks and other members in the form that openraft's own serde gives them.
    #[test]
    fn openrafts_json_keeps_its_released_form() {
        const MEMBERS: &str = concat!(
            r#"{"configs":[[1],[1,2]],"#,
            r#""nodes":{"1":{"name":"n1","address":"n1:2027"},"2":{"name":"n2","address":"n2:2027"}}}"#
        );
        const LOG_ID: &str = r#"{"leader_id":{"term":3,"node_id":2},"index":8}"#;
        const VOTE: &str = r#"{"leader_id":{"term":9,"node_id":2},"committed":false}"#;
        let node = |id: u64| (id, RaftNode { name: format!("n{id}"), address: format!("n{id}:2027") });
        let nodes = std::collections::BTreeMap::from([node(1), node(2)]);
        let members = openraft::Membership::new(vec![[1].into(), [1, 2].into()], nodes).unwrap();
        assert_json(&members, MEMBERS);

        let id = Some(log_id(3, 2, 8));
        let meta = SnapshotMeta { last_log_id: id, last_membership: StoredMembership::new(id, members) };
        let stored = format!(r#"{{"log_id":{LOG_ID},"membership":{MEMBERS}}}"#);
        assert_json(&meta, &format!(r#"{{"last_log_id":{LOG_ID},"last_membership":{stored},"snapshot_id":""}}"#));
        assert_json(&StoredMembership::default(), r#"{"log_id":null,"membership":{"configs":[],"nodes":{}}}"#);

        let vote = Vote::new(9, 2);
        for (response, released) in [
            (Ok(()), r#"{"Ok":null}"#.to_owned()),
            (
                Err(TransferLeaderError::VoteChanged { expected: vote, actual: vote }),
                format!(r#"{{"Err":{{"VoteChanged":{{"expected":{VOTE},"actual":{VOTE}}}}}}}"#),
            ),
            (
                Err(TransferLeaderError::LogNotFlushed { expected: id, actual: None }),
                format!(r#"{{"Err":{{"LogNotFlushed":{{"expected":{LOG_ID},"actual":null}}}}}}"#),
            ),
        ] {
            assert_json::<TransferLeaderResponse<TypeConfig>>(&response, &released);
        }
    }
}
