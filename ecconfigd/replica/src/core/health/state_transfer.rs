//! Replacing this node's whole state by a snapshot that the leader writes for it.
//!
//! Raft installs a snapshot only if it is newer than everything that the node has. So a node accepts no
//! entries while it is out of service because of its state (see `peers.rs`), and the leader writes entries of
//! its own if no others arrive. There is a leader that can: the quorum whose hashes convicted this node goes
//! on without it.

use bytes::Bytes;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::storage::Snapshot;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

use super::Core;
use crate::commit::Propose as _;
use crate::core::catchup::{self, CatchUpError, ReceiveError};
use crate::core::peers;
use crate::entry::{Op, SnapshotFile};
use crate::peer::{BulkStream, Method, PeerError, Refusal, RefusalCode};
use crate::raft::wire;

const PIECE_BYTES: usize = 256 << 10;
/// How many entries the leader writes at most to bring the snapshot past the requested index.
const MAX_TICKS: usize = 8;

/// Why this node's state was not replaced. The old state is still in place then.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateTransferError {
    #[error(
        "there is no other member to fetch it from. A restart rebuilds the database from its snapshot and log; if those \
         are damaged, too, restore the cluster from a backup with `ecconfigd restore`"
    )]
    NoPeer,
    #[error("there is no other leader to fetch it from")]
    NoLeader,
    #[error("the leader sent no snapshot")]
    Leader(#[from] PeerError),
    #[error("the leader's snapshot is malformed: {0}")]
    Malformed(String),
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error("the snapshot's objects could not be fetched")]
    Objects(#[from] CatchUpError),
    #[error("the snapshot could not be installed")]
    Install(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// Raft ignored the snapshot, because this node has newer entries.
    #[error("the log has advanced in the meantime")]
    Outdated,
}

/// The request of [`Method::FRESH_SNAPSHOT`].
#[derive(Debug, Serialize, Deserialize)]
struct SnapshotRequest {
    /// The snapshot must include the entry at this index.
    min_index: u64,
}

/// Fetches a snapshot and its objects from the leader and installs it.
pub(super) async fn replace_state(core: &Core) -> Result<(), StateTransferError> {
    let inner = &core.inner;
    let client = inner.client.as_ref().ok_or(StateTransferError::NoPeer)?;
    let from = core.other_members();
    if from.is_empty() {
        return Err(StateTransferError::NoPeer);
    }
    let metrics = inner.proposer.raft.metrics().borrow_watched().clone();
    let leader = metrics.current_leader.filter(|leader| *leader != inner.raft_id);
    let leader = leader.ok_or(StateTransferError::NoLeader)?;
    let node = metrics.membership_config.membership().get_node(&leader).cloned().ok_or(StateTransferError::NoLeader)?;
    let request = SnapshotRequest { min_index: metrics.last_log_index.unwrap_or(0) + 1 };
    let head = serde_json::to_vec(&request).expect("a number is JSON");
    let mut stream = client.open(&peers::target(leader, &node), Method::FRESH_SNAPSHOT, head.into()).await?;
    let head = stream.next().await?.ok_or_else(|| StateTransferError::Malformed("it is empty".into()))?;
    let (vote, meta) =
        wire::decode_snapshot_head(head).map_err(|error| StateTransferError::Malformed(error.to_string()))?;
    let state = &inner.proposer.state;
    let file = catchup::receive_file(&inner.options.data, &mut stream).await?;
    let for_objects = file.try_clone().map_err(ReceiveError::Write)?;
    catchup::fetch_for_snapshot(state, client, &from, for_objects).await?;
    // The snapshot goes into a fresh database file; the present one may be damaged and is quarantined.
    state.rebuild_from_next_snapshot(true);
    let snapshot = Snapshot { meta, snapshot: SnapshotFile { file } };
    let installed = inner.proposer.raft.install_full_snapshot(vote, snapshot).await;
    let ignored = state.awaits_rebuild();
    state.rebuild_from_next_snapshot(false);
    installed.map_err(|error| StateTransferError::Install(error.into()))?;
    if ignored { Err(StateTransferError::Outdated) } else { Ok(()) }
}

/// Answers [`Method::FRESH_SNAPSHOT`].
pub(crate) async fn serve(core: &Core, head: Bytes, stream: &mut BulkStream) -> Result<(), Refusal> {
    let request: SnapshotRequest = serde_json::from_slice(&head).map_err(Refusal::bad)?;
    let not_now = |why: String| Refusal::new(RefusalCode::Unavailable, why);
    let proposer = &core.inner.proposer;
    if let Some(why) = core.out_of_service() {
        return Err(not_now(why));
    }
    for _ in 0..MAX_TICKS {
        if proposer.state.view().applied_index() >= request.min_index {
            break;
        }
        proposer.propose_one(Op::Tick).await.map_err(|error| Refusal::new(RefusalCode::Unavailable, error))?;
    }
    let vote = proposer.raft.metrics().borrow_watched().vote;
    if !proposer.raft.is_leader() || proposer.state.view().applied_index() < request.min_index {
        return Err(not_now("this node is not the leader, or has not reached the requested index".into()));
    }
    let state = proposer.state.clone();
    let built = blocking(move || state.build_snapshot()).await.map_err(Refusal::failed)?;
    let (meta, snapshot) = built.map_err(|error| Refusal::failed(Chain(&error)))?;
    stream.send(wire::encode_snapshot_head(&vote, &meta)).await.map_err(Refusal::failed)?;
    let mut file = tokio::fs::File::from_std(snapshot.file);
    loop {
        let mut piece = bytes::BytesMut::with_capacity(PIECE_BYTES);
        if file.read_buf(&mut piece).await.map_err(Refusal::failed)? == 0 {
            break;
        }
        stream.send(piece.freeze()).await.map_err(Refusal::failed)?;
    }
    stream.finish().await.map_err(Refusal::failed)
}
