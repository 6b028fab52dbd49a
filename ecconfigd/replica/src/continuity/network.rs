//! Puts the [`Guard`] between openraft and its network.
//!
//! It also keeps a conflict about an acknowledged entry from openraft, which would repeat that append without end.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::{Barred, Guard};
use crate::raft::election::Pulse;
use crate::raft::pacemaker::Calls;
use crate::raft::{RaftNode, RaftTypes, Vote};

#[derive(Clone)]
pub(crate) struct Guarded<N> {
    pub network: N,
    pub guard: Arc<Guard>,
}

pub(crate) struct GuardedLink<L> {
    link: L,
    guard: Arc<Guard>,
    member: u64,
}

type Rpc<T, C> = Result<T, RPCError<C>>;

fn barred<C: RaftTypes>(why: Barred) -> RPCError<C> {
    Unreachable::from_string(why).into()
}

impl<C: RaftTypes, N: RaftNetworkFactory<C, Network: RaftNetworkV2<C>>> RaftNetworkFactory<C> for Guarded<N> {
    type Network = GuardedLink<N::Network>;

    async fn new_client(&mut self, member: u64, node: &RaftNode) -> Self::Network {
        GuardedLink { link: self.network.new_client(member, node).await, guard: self.guard.clone(), member }
    }

    async fn new_heartbeat_client(&mut self, member: u64, node: &RaftNode) -> Self::Network {
        GuardedLink { link: self.network.new_heartbeat_client(member, node).await, guard: self.guard.clone(), member }
    }

    async fn new_snapshot_client(&mut self, member: u64, node: &RaftNode) -> Self::Network {
        GuardedLink { link: self.network.new_snapshot_client(member, node).await, guard: self.guard.clone(), member }
    }
}

impl<C: RaftTypes, N: Calls<C>> Calls<C> for Guarded<N> {
    fn pulse(&self, to: u64, node: &RaftNode, pulse: Pulse) -> BoxFuture<'static, Option<Pulse>> {
        match self.guard.admit(to) {
            // A pulse decides nothing, and measures the line for the comparison.
            Ok(()) | Err(Barred::NotCompared) => self.network.pulse(to, node, pulse),
            Err(_) => futures::future::ready(None).boxed(),
        }
    }

    fn pre_vote(
        &self,
        to: u64,
        node: &RaftNode,
        request: VoteRequest<C>,
    ) -> BoxFuture<'static, Option<VoteResponse<C>>> {
        match self.guard.admit_vote(to, &request) {
            Ok(()) => self.network.pre_vote(to, node, request),
            Err(_) => futures::future::ready(None).boxed(),
        }
    }
}

impl Guard {
    /// Checks the result of an append against what the follower had acknowledged when it was sent.
    fn check_append<C: RaftTypes>(
        &self,
        member: u64,
        (vote, acknowledged): (Vote, Option<u64>),
        result: &AppendResult<C>,
    ) -> Result<(), Barred> {
        match result {
            Ok(Some(last)) => self.ledger().note_acknowledged(member, vote, last.index),
            Err(AppendError::Conflict { log_id: id, .. }) if Some(id.index) <= acknowledged => {
                tracing::error!(member, index = id.index, "a server lacks an entry that it has acknowledged");
                self.ledger().note_went_back(member);
            }
            _ => {}
        }
        self.admit(member)
    }
}

impl<C: RaftTypes, L: RaftNetworkV2<C>> RaftNetworkV2<C> for GuardedLink<L> {
    type SnapshotData = L::SnapshotData;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<C>, option: RPCOption) -> Rpc<AppendResult<C>, C> {
        self.guard.admit(self.member).map_err(barred)?;
        self.link.append_entries(rpc, option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<C>, C>>, C>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        let member = self.member;
        // One item per append in flight, which the link bounds.
        let in_flight = Arc::new(Mutex::new(VecDeque::new()));
        let (guard, sent) = (self.guard.clone(), in_flight.clone());
        let input = input.map(move |request: AppendEntriesRequest<C>| {
            locked(&sent).push_back((request.vote, guard.ledger().acknowledged(member, request.vote)));
            request
        });
        let guard = self.guard.clone();
        let check = move |result: Rpc<AppendResult<C>, C>| {
            if let (Some(sent), Ok(result)) = (locked(&in_flight).pop_front(), &result) {
                guard.check_append(member, sent, result).map_err(barred)?;
            }
            result
        };
        Box::pin(async move {
            self.guard.admit(member).map_err(barred::<C>)?;
            let results = self.link.stream_append(input, option).await?;
            Ok(results.map(check).boxed())
        })
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Rpc<VoteResponse<C>, C> {
        self.guard.admit_vote(self.member, &rpc).map_err(barred)?;
        self.link.vote(rpc, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<C, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        self.guard.admit(self.member).map_err(barred::<C>)?;
        let last = snapshot.meta.last_log_id;
        let response = self.link.full_snapshot(vote, snapshot, cancel, option).await?;
        if let Some(last) = last.filter(|_| response.vote == vote) {
            self.guard.ledger().note_acknowledged(self.member, vote, last.index);
        }
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<C>, C> {
        self.guard.admit(self.member).map_err(barred)?;
        self.link.transfer_leader(request, option).await
    }

    fn backoff(&self) -> Option<Backoff> {
        self.link.backoff()
    }
}
