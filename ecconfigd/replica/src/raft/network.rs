//! openraft's network: its calls to other members, over the peer protocol.
//!
//! Appends are pipelined: up to [`WINDOW`] are in flight, and responses arrive in order. Heartbeats use the
//! urgent lane and entries the log's lane, so that 8 MiB of packs never delay a lease. Every failure is
//! "unreachable" to openraft, which then backs off; the message goes to its log.
//!
//! Flow control: a follower that is far behind gets one small append at a time, with a pause after each, so
//! that commits have priority on disks and processors. The pauses get shorter if the follower does not catch
//! up with them.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable as UnreachableError};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use super::election::{Election, Pulse};
use super::pacemaker::Calls;
use super::shortcut::Shortcut;
use super::wire::AppendResponse;
use super::{FAR_BEHIND, LogId, RaftNode, TypeConfig, Vote, wire};
use crate::entry::SnapshotFile;
use crate::peer::{Client, Lane, Method, PeerError, Target};

/// The number of appends in flight.
const WINDOW: usize = 32;
/// Their size. The follower's disk is the bottleneck, so more would only fill memory.
const WINDOW_BYTES: usize = 16 << 20;
/// The pause after an append to a follower that is far behind, as a multiple of the append's duration.
const PAUSE_FACTOR: u32 = 3;
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The full pause needs a follower that receives entries so many times faster than the log grows: otherwise
/// it would never catch up.
const CATCH_UP_RATIO: u64 = 4;
/// How long a follower may take to write entries that have arrived. Sending them again would not make its disk faster,
/// and the connection notices a follower that is gone.
const APPEND_TIMEOUT: Duration = Duration::from_secs(60);
/// For the calls that a member answers from its memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const SNAPSHOT_PIECE_BYTES: usize = 256 << 10;

/// Creates the connections to members. Without a client (a single member without an identity, as in tests)
/// all members are unreachable.
#[derive(Clone, Default)]
pub struct Network {
    client: Option<Client>,
    election: Option<Arc<Election>>,
}

impl Network {
    pub(crate) fn new(client: Option<Client>, election: Arc<Election>) -> Self {
        Self { client, election: Some(election) }
    }
}

/// A member as the transport addresses it.
pub(crate) fn target(raft_id: u64, node: &RaftNode) -> Target {
    Target { raft_id, node: node.name.clone(), address: node.address.clone() }
}

impl Calls<TypeConfig> for Network {
    fn pulse(&self, to: u64, node: &RaftNode, pulse: Pulse) -> BoxFuture<'static, Option<Pulse>> {
        let (client, target) = (self.client.clone(), target(to, node));
        Box::pin(async move {
            let (client, body) = (client?, postcard::to_vec(&pulse).ok()?);
            let answer =
                client.call_on(Lane::Urgent, &target, Method::PULSE, body.into(), ANSWER_TIMEOUT).await.ok()?;
            if pulse.leads_at.is_none() {
                client.keep_open(&target);
            }
            postcard::from_bytes(&answer).ok()
        })
    }

    fn pre_vote(
        &self,
        to: u64,
        node: &RaftNode,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Option<VoteResponse<TypeConfig>>> {
        let (client, target, body) = (self.client.clone(), target(to, node), wire::encode_vote_request(&request));
        Box::pin(async move {
            let answer = client?.call(&target, Method::PRE_VOTE, body, ANSWER_TIMEOUT).await.ok()?;
            wire::decode_vote_response(answer).ok()
        })
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Member;

    async fn new_client(&mut self, to: u64, node: &RaftNode) -> Member {
        let shortcut = self.election.as_deref().map(Shortcut::new).unwrap_or_default();
        Member { network: self.clone(), shortcut, target: target(to, node), lane: Lane::Urgent }
    }
}

/// A connection to another member, for one of openraft's tasks.
pub struct Member {
    network: Network,
    shortcut: Shortcut,
    target: Target,
    /// The urgent lane until the first entries are sent. Only replication tasks send entries; from then on
    /// all of their messages use the log's lane, because their order matters.
    lane: Lane,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

fn unreachable(error: impl std::fmt::Display) -> RPCError<TypeConfig> {
    UnreachableError::from_string(error).into()
}

impl Member {
    fn client(&self) -> Rpc<Client> {
        self.network
            .client
            .clone()
            .ok_or_else(|| unreachable(format!("{} cannot be reached: no identity", self.target.node)))
    }

    async fn call_urgent(&self, method: Method, body: Bytes, within: Duration) -> Rpc<Bytes> {
        let response = self.client()?.call_on(Lane::Urgent, &self.target, method, body, within).await;
        response.map_err(unreachable)
    }

    fn start_append(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Rpc<PendingAppend> {
        if !request.entries.is_empty() {
            self.lane = Lane::Log;
        }
        let (client, lane, target) = (self.client()?, self.lane, self.target.clone());
        let body = wire::encode_append(&request);
        let bytes = body.len();
        let prev = request.prev_log_id;
        let last = request.last_log_id();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let progress = Progress { sent: index(last), committed: index(request.leader_commit) };
        let far_behind = (progress.sent + FAR_BEHIND < progress.committed).then_some(progress);
        let response = async move {
            let response = client.call_on(lane, &target, Method::APPEND, body, APPEND_TIMEOUT).await;
            let response = wire::decode_append_response(response.map_err(unreachable)?).map_err(unreachable)?;
            append_result(response, prev, last)
        };
        Ok(PendingAppend { last, bytes, far_behind, response: response.boxed() })
    }
}

/// A follower's progress when an append is sent: the last index it was sent, and the committed index at that
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    sent: u64,
    committed: u64,
}

impl Progress {
    /// The factor for the pause, by how fast the follower has caught up since an earlier append.
    fn pause_factor(self, earlier: Progress) -> u32 {
        let sent = self.sent.saturating_sub(earlier.sent);
        let grown = self.committed.saturating_sub(earlier.committed);
        match sent {
            sent if sent >= CATCH_UP_RATIO * grown => PAUSE_FACTOR,
            sent if sent >= 2 * grown => 1,
            _ => 0,
        }
    }
}

/// An append in flight.
struct PendingAppend {
    last: Option<LogId>,
    bytes: usize,
    /// The follower's progress, if it is far behind even with this append.
    far_behind: Option<Progress>,
    response: BoxFuture<'static, Rpc<AppendResult<TypeConfig>>>,
}

/// The appends of one stream to a follower.
///
/// Invariant: responses are returned in the order of the requests, and none after the first that is not a
/// full success. openraft then starts a new stream from what the follower has.
struct Pipeline<'s, S> {
    member: &'s mut Member,
    input: S,
    input_ended: bool,
    /// A response was not a full success.
    failed: bool,
    /// An append has succeeded. Before that only one is in flight: while the connection is being made, later
    /// requests could overtake earlier ones.
    connected: bool,
    responses: FuturesOrdered<BoxFuture<'static, Rpc<AppendResult<TypeConfig>>>>,
    /// Last log id and size of each append, in the order of `responses`.
    sent: VecDeque<(Option<LogId>, usize)>,
    bytes: usize,
    /// The one append in flight to a follower that is far behind: when it was sent, and the factor for the
    /// pause after it.
    throttled: Option<(Instant, u32)>,
    /// The progress when the follower was first found far behind.
    fell_behind: Option<Progress>,
    /// Nothing is sent before this time.
    pause_until: Option<Instant>,
}

impl<'s, S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Pipeline<'s, S> {
    fn new(member: &'s mut Member, input: S) -> Self {
        Self {
            member,
            input,
            input_ended: false,
            failed: false,
            connected: false,
            responses: FuturesOrdered::new(),
            sent: VecDeque::new(),
            bytes: 0,
            throttled: None,
            fell_behind: None,
            pause_until: None,
        }
    }

    fn can_send(&self) -> bool {
        let window = if self.connected && self.throttled.is_none() { WINDOW } else { 1 };
        !self.input_ended
            && self.pause_until.is_none()
            && self.sent.len() < window
            && (self.bytes < WINDOW_BYTES || self.sent.is_empty())
    }

    async fn next(&mut self) -> Option<Rpc<AppendResult<TypeConfig>>> {
        loop {
            if self.failed || (self.input_ended && self.sent.is_empty()) {
                return None;
            }
            tokio::select! {
                // Responses first: they make space in the window.
                biased;
                Some(response) = self.responses.next() => return Some(self.receive(response)),
                () = sleep_until(self.pause_until) => self.pause_until = None,
                request = self.input.next(), if self.can_send() => match request {
                    None => self.input_ended = true,
                    Some(request) => {
                        if let Err(error) = self.send(request) {
                            self.failed = true;
                            return Some(Err(error));
                        }
                    }
                },
            }
        }
    }

    fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Rpc<()> {
        let request = self.member.shortcut.replace(&request).unwrap_or(request);
        let mut append = self.member.start_append(request)?;
        self.fell_behind = append.far_behind.map(|now| self.fell_behind.unwrap_or(now));
        let pause = append.far_behind.zip(self.fell_behind).map(|(now, then)| now.pause_factor(then));
        self.throttled = pause.map(|factor| (Instant::now(), factor));
        // The first poll puts the request into the connection's queue, which must happen before the next
        // request's.
        let response = match (&mut append.response).now_or_never() {
            Some(ready) => futures::future::ready(ready).boxed(),
            None => append.response,
        };
        self.responses.push_back(response);
        self.sent.push_back((append.last, append.bytes));
        self.bytes += append.bytes;
        Ok(())
    }

    fn receive(&mut self, result: Rpc<AppendResult<TypeConfig>>) -> Rpc<AppendResult<TypeConfig>> {
        let (last, bytes) = self.sent.pop_front().expect("every response has its request");
        self.bytes -= bytes;
        if let Some((sent, factor)) = self.throttled {
            self.pause_until = Some(Instant::now() + (sent.elapsed() * factor).min(MAX_PAUSE));
        }
        let result = result.inspect_err(|_| self.failed = true)?;
        self.member.shortcut.record(&result);
        let success = result == Ok(last);
        self.failed = !success;
        self.connected |= success;
        // The follower has what it missed: appends in flight take different connections when the lane or the
        // member's address changes. openraft would believe that it has lost entries which it acknowledged.
        if self.connected && matches!(result, Err(AppendError::Conflict { .. })) {
            return Err(unreachable("an append has overtaken the one before it"));
        }
        Ok(result)
    }
}

/// Completes a response by the previous and the last log id of its request.
fn append_result(response: AppendResponse, prev: Option<LogId>, last: Option<LogId>) -> Rpc<AppendResult<TypeConfig>> {
    Ok(match response {
        AppendResponse::Success => Ok(last),
        AppendResponse::PartialSuccess(written) => Ok(written),
        AppendResponse::Conflict => {
            let log_id = prev.ok_or_else(|| unreachable("it reports a conflict before the first entry"))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
    })
}

/// Sleeps until a time; forever without one.
async fn sleep_until(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}

impl RaftNetworkV2<TypeConfig> for Member {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        self.start_append(rpc)?.response.await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let pipeline = Pipeline::new(self, input);
        let responses = futures::stream::unfold(pipeline, |mut pipeline| async move {
            let response = pipeline.next().await?;
            Some((response, pipeline))
        });
        async move { Ok(responses.boxed()) }.boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let response = self.call_urgent(Method::VOTE, wire::encode_vote_request(&rpc), option.hard_ttl()).await?;
        wire::decode_vote_response(response).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.client()?;
        tokio::select! {
            sent = send_snapshot(&client, &self.target, vote, snapshot) => {
                let vote = sent.map_err(UnreachableError::from_string)?;
                Ok(SnapshotResponse::new(vote))
            }
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        if let Some(election) = &self.network.election {
            election.resign(req.from_leader());
        }
        let within = option.hard_ttl();
        let response = self.call_urgent(Method::TRANSFER_LEADER, wire::encode_transfer(&req), within).await?;
        serde_json::from_slice(&response).map_err(unreachable)
    }

    /// Short and constant: a restarted member is found soon, and a refused connection costs next to nothing.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(150))))
    }
}

/// Sends a snapshot and waits until the member has installed it and fetched all objects.
async fn send_snapshot(
    client: &Client,
    target: &Target,
    vote: Vote,
    snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>,
) -> Result<Vote, PeerError> {
    let head = wire::encode_snapshot_head(&vote, &snapshot.meta);
    let mut stream = client.open(target, Method::SNAPSHOT, head).await?;
    let broken = |error: std::io::Error| PeerError::Unreachable { peer: target.node.clone(), why: error.to_string() };
    let mut file = tokio::fs::File::from_std(snapshot.snapshot.file);
    loop {
        let mut piece = bytes::BytesMut::with_capacity(SNAPSHOT_PIECE_BYTES);
        if file.read_buf(&mut piece).await.map_err(broken)? == 0 {
            break;
        }
        stream.send(piece.freeze()).await?;
    }
    stream.finish().await?;
    // The member sends one-byte pieces as keep-alives; the last piece is its vote.
    let mut last = None;
    while let Some(piece) = stream.next().await? {
        last = Some(piece);
    }
    let lost = |why: String| PeerError::Lost { peer: target.node.clone(), why };
    let last = last.ok_or_else(|| lost("it sent no vote".into()))?;
    wire::decode_vote(last).map_err(|error| lost(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_that_has_overtaken_another_is_no_conflict() {
        use AppendResponse::{Conflict, Success};
        let target = Target { raft_id: 2, node: "n2".into(), address: "n2:1".into() };
        let mut member = Member { network: Network::default(), shortcut: Shortcut::Done, target, lane: Lane::Log };
        let mut last_result = |responses: Vec<AppendResponse>| {
            let mut pipeline = Pipeline::new(&mut member, futures::stream::empty());
            let id = |index| Some(crate::raft::log_id(1, 1, index));
            let results = (7..).zip(responses).map(|(index, response)| {
                pipeline.sent.push_back((id(index + 1), 0));
                pipeline.receive(append_result(response, id(index), id(index + 1)))
            });
            results.collect::<Vec<_>>().pop().expect("a response")
        };
        assert!(matches!(last_result(vec![Success, Success]), Ok(Ok(_))));
        assert!(matches!(last_result(vec![Conflict]), Ok(Err(_))), "the follower lacks entries");
        assert!(matches!(last_result(vec![Success, Conflict]), Err(RPCError::Unreachable(_))));
    }

    #[test]
    fn responses_get_the_log_ids_of_their_request() {
        let prev = crate::raft::log_id(1, 1, 7);
        let last = Some(crate::raft::log_id(2, 1, 9));
        assert_eq!(append_result(AppendResponse::Success, Some(prev), last), Ok(Ok(last)));
        let conflict = AppendError::Conflict { log_id: prev, hint: None };
        assert_eq!(append_result(AppendResponse::Conflict, Some(prev), last), Ok(Err(conflict)));
        assert!(matches!(append_result(AppendResponse::Conflict, None, last), Err(RPCError::Unreachable(_))));
    }

    #[test]
    fn pauses_end_when_a_follower_falls_further_behind() {
        let earlier = Progress { sent: 100, committed: 10_000 };
        let factor = |sent, committed| Progress { sent, committed }.pause_factor(earlier);
        assert_eq!(factor(100, 10_000), PAUSE_FACTOR);
        assert_eq!(factor(1_100, 10_250), PAUSE_FACTOR);
        assert_eq!(factor(1_100, 10_251), 1);
        assert_eq!(factor(1_100, 10_501), 0);
    }
}
