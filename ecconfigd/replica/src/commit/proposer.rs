//! Proposes operations to the Raft log.

use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, RaftError};
use repos::Store;

use super::CHUNK_BYTES;
use crate::entry::{Applied, Op, Outcome, Proposal, UploadId};
use crate::error::{Error, Result};
use crate::raft::election::Election;
use crate::raft::{RaftNode, RaftTypes, TypeConfig};
use crate::state::{Raft, State};
use crate::timing::Timing;

/// A chunk whose answer is lost is sent at most this many times.
const CHUNK_ATTEMPTS: u32 = 5;

/// Proposes entries on the leader, with its clocks.
#[derive(Clone)]
pub(crate) struct Proposer<C: RaftTypes = TypeConfig> {
    pub(crate) raft: Raft<C>,
    pub(crate) state: Arc<State>,
    pub(crate) election: Arc<Election>,
}

impl<C: RaftTypes> Proposer<C> {
    pub(crate) fn timing(&self) -> &Timing {
        &self.election.timing
    }

    /// The wall clock. It may be wrong, so no record is removed by it.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.state.environment().wall_ms()
    }

    /// Proposes operations with a given wall-clock time: that of the commits in the entry.
    pub(crate) async fn propose_at(&self, time_ms: u64, ops: Vec<Op>, attachments: Vec<Bytes>) -> Result<Vec<Outcome>> {
        if let Some(why) = self.election.obstacle() {
            return Err(Error::NotDone(why.into()));
        }
        let view = self.state.view();
        // This release would write records that the servers of a lower version cannot read.
        if view.needs_upgrade() && !ops.iter().all(|op| matches!(op, Op::Tick | Op::RaiseVersion { .. })) {
            return Err(Error::NotDone("the cluster is being upgraded".into()));
        }
        let expected = ops.len();
        let proposal = Proposal { clock_ms: view.clock_now_ms(), time_ms, ops, attachments };
        let Applied(outcomes) = match self.raft.client_write(proposal.encode()).await {
            Ok(response) => response.data,
            Err(error) => return Err(unavailable(error)),
        };
        if outcomes.len() == expected {
            Ok(outcomes)
        } else {
            Err(Error::Internal(format!("{} outcomes for {expected} operations", outcomes.len())))
        }
    }
}

impl<C: RaftTypes> Propose for Proposer<C> {
    fn state(&self) -> &State {
        &self.state
    }

    async fn propose(&self, ops: Vec<Op>, attachments: Vec<Bytes>) -> Result<Vec<Outcome>> {
        self.propose_at(self.wall_ms(), ops, attachments).await
    }
}

/// A node that can propose operations: the leader, or one that forwards them to it.
pub(crate) trait Propose: Sync {
    fn state(&self) -> &State;

    /// Proposes operations as one entry. Returns their outcomes after the entry is applied on this node.
    fn propose(&self, ops: Vec<Op>, attachments: Vec<Bytes>) -> impl Future<Output = Result<Vec<Outcome>>> + Send;

    /// Proposes a single operation.
    fn propose_one(&self, op: Op) -> impl Future<Output = Result<Outcome>> + Send {
        async move {
            let mut outcomes = self.propose(vec![op], Vec::new()).await?;
            outcomes.pop().ok_or_else(|| Error::Internal("no outcome".into()))
        }
    }

    /// Waits until this node has applied everything that was committed when the call began, so that its state
    /// shows whether an operation without an answer was executed. Fails if this node cannot know.
    fn barrier(&self) -> impl Future<Output = Result<()>> + Send {
        async { Err(Error::Unavailable("no other node can be asked".into())) }
    }

    /// Uploads a pack in chunks, one entry each, so that other entries are committed in between and memory
    /// holds one chunk. A chunk whose answer is lost, for example because the leader crashed, is looked up
    /// and, if it is missing, sent again.
    fn upload(&self, mut next: impl ChunkSource) -> impl Future<Output = Result<UploadId>> + Send {
        async move {
            let upload = UploadId(self.state().environment().random().map_err(Error::internal)?);
            let mut offset = 0;
            loop {
                let chunk = next.chunk(offset, CHUNK_BYTES).await?;
                if chunk.is_empty() {
                    return Ok(upload);
                }
                let length = chunk.len() as u64;
                if let Err(error) = self.upload_chunk(upload, offset, chunk).await {
                    tracing::warn!("a large pack could not be uploaded: {error}");
                    self.abort_upload(upload).await;
                    return Err(error);
                }
                offset += length;
            }
        }
    }

    /// Uploads one chunk.
    fn upload_chunk(&self, upload: UploadId, offset: u64, chunk: Bytes) -> impl Future<Output = Result<()>> + Send {
        async move {
            let end = offset + chunk.len() as u64;
            for attempt in 1.. {
                let op = Op::UploadChunk { upload, offset, attachment: 0 };
                let error = match self.propose(vec![op], vec![chunk.clone()]).await {
                    Ok(outcomes) => match outcomes.as_slice() {
                        [Outcome::Done] => return Ok(()),
                        [Outcome::Refused(_)] => Error::Overloaded { queue: "the list of uploads".into() },
                        other => return Err(Error::Internal(format!("unexpected outcome for a chunk: {other:?}"))),
                    },
                    Err(error @ Error::Unavailable(_)) if attempt < CHUNK_ATTEMPTS => {
                        if self.barrier().await.is_err() {
                            return Err(error);
                        }
                        error
                    }
                    Err(error) => return Err(error),
                };
                // The state shows whether the chunk was committed. If it was, a repeat is refused, which is
                // success, too.
                let so_far = self.state().upload_bytes(upload).map_err(Error::internal)?;
                match error {
                    _ if so_far == end => return Ok(()),
                    Error::Unavailable(_) if so_far == offset => {}
                    error => return Err(error),
                }
            }
            unreachable!("the last attempt returns")
        }
    }

    /// Aborts an upload. If that fails, the upload expires.
    fn abort_upload(&self, upload: UploadId) -> impl Future<Output = ()> + Send {
        async move {
            if let Err(error) = self.propose_one(Op::AbortUpload { upload }).await {
                tracing::debug!("upload {upload} is left to expire: {error}");
            }
        }
    }
}

/// The source of an upload's chunks.
pub(crate) trait ChunkSource: Send {
    /// At most `bytes` bytes at this offset; empty at the end.
    fn chunk(&mut self, offset: u64, bytes: usize) -> impl Future<Output = Result<Bytes>> + Send;
}

impl ChunkSource for Bytes {
    async fn chunk(&mut self, offset: u64, bytes: usize) -> Result<Bytes> {
        let start = usize::try_from(offset).map_err(Error::internal)?.min(self.len());
        Ok(self.slice(start..(start + bytes).min(self.len())))
    }
}

impl ChunkSource for tokio::fs::File {
    async fn chunk(&mut self, _offset: u64, bytes: usize) -> Result<Bytes> {
        use tokio::io::AsyncReadExt as _;
        let mut chunk = bytes::BytesMut::with_capacity(bytes);
        while chunk.len() < bytes && self.read_buf(&mut chunk).await.map_err(Error::internal)? > 0 {
            // `read_buf` would grow a full buffer; the condition stops before that.
        }
        chunk.truncate(bytes);
        Ok(chunk.freeze())
    }
}

fn unavailable<C: RaftTypes>(error: RaftError<C, ClientWriteError<C>>) -> Error {
    match error {
        // Rejected before the entry was appended, as during every transfer of the leadership.
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => Error::NotDone(match forward.leader_node {
            Some(RaftNode { name, .. }) => format!("this node does not lead, {name} does"),
            None => "there is no leader at the moment".into(),
        }),
        // Another leader may have committed the entry.
        RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_)) => Error::Unavailable(error.to_string()),
        RaftError::APIError(error) => Error::internal(error),
        RaftError::Fatal(error) => Error::Unavailable(format!("this node has stopped: {error}")),
    }
}

/// The store of a repository that is about to be created. If the creation is refused, an empty store remains,
/// which is harmless.
pub(super) fn create_store(state: &State, repo: &crate::entry::RepoName) -> Result<Store> {
    state.open_store(repo).map_err(Error::internal)
}
