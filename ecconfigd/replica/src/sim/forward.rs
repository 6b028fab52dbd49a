//! Writes through followers: the product's rules for forwarding, on a network that loses requests and
//! responses.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{AsyncRuntime as _, ReadPolicy};
use tokio::sync::oneshot;

use super::clients::CLIENT_TIMEOUT_MS;
use super::cluster::Simulation;
use super::net::{CallError, Network, Peer};
use super::node::Node;
use super::runtime::{Scheduler, now, sleep_us};
use crate::actor::Actor;
use crate::commit::{Job, Propose as _};
use crate::core::forward::{
    Failure, ForwardResponse, Leader, Write, WriteNode, WriteResponse, execute_forwarded, submit,
};
use crate::error::{Error, Result};
use crate::peer::Target;

/// How long a forwarded request may take.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(300);

/// A simulated node that accepts writes.
pub(super) struct SimWriteNode {
    id: u64,
    peer: Peer,
    queue: crate::commit::CommitQueue,
    sim: Simulation,
}

impl Node {
    /// Executes a write through the leader.
    pub(super) async fn submit(self, sim: Simulation, write: Write) -> Result<WriteResponse> {
        let node = SimWriteNode { id: self.id, peer: self.peer(), queue: self.queue.clone(), sim };
        // The request must not keep the state of a crashed node open.
        drop(self);
        submit(&node, write).await
    }
}

impl SimWriteNode {
    fn net(&self) -> Network {
        self.sim.net()
    }

    async fn enqueue<T>(&self, job: impl FnOnce(oneshot::Sender<Result<T>>) -> Job) -> Result<T> {
        if self.peer.disk.outage().is_some() {
            return Err(Error::Unavailable("it is out of service".into()));
        }
        let (answer, answered) = oneshot::channel();
        self.queue.submit(&Actor::Server, job(answer))?;
        answered.await.map_err(|_| Error::Unavailable("no answer".into()))?
    }
}

/// Executes a forwarded write on the leader; an error if this node is not the leader.
async fn serve_forwarded(
    peer: Peer,
    sim: Simulation,
    write: Bytes,
) -> Option<std::result::Result<ForwardResponse, Error>> {
    let metrics = peer.raft.metrics().borrow_watched().clone();
    if metrics.current_leader != Some(metrics.id) || peer.disk.outage().is_some() {
        return Some(Err(Error::Unavailable("it is not the leader".into())));
    }
    let queue = peer.queue.clone();
    let node = SimWriteNode { id: metrics.id, peer, queue, sim };
    let write: Write = postcard::from_bytes(&write).expect("what a node sends can be read");
    Some(execute_forwarded(&node, &write).await)
}

impl WriteNode for SimWriteNode {
    fn leader(&self) -> Leader {
        match self.peer.raft.metrics().borrow_watched().current_leader {
            Some(id) if id == self.id => Leader::ThisNode,
            Some(id) => Leader::Other(Target { raft_id: id, node: format!("n{id}"), address: String::new() }),
            None => Leader::Unknown,
        }
    }

    fn applied_index(&self) -> u64 {
        self.peer.state.view().applied_index()
    }

    async fn execute(&self, write: Write) -> Result<WriteResponse> {
        let (actor, write) = write.split();
        assert_eq!(actor, Actor::Server, "simulated clients are the servers' own");
        match write {
            Write::By { .. } => unreachable!("it was split"),
            Write::CommitFor { .. } | Write::Deploy { .. } => unreachable!("simulated clients make direct commits"),
            Write::Commit(request) => {
                self.enqueue(|answer| Job::Commit(request, answer)).await.map(WriteResponse::Committed)
            }
            Write::Create(new) => self.enqueue(|answer| Job::Create(new, answer)).await.map(WriteResponse::Committed),
            Write::CreateOnce { mut new, key } => {
                new.key = Some(key);
                self.enqueue(|answer| Job::Create(new, answer)).await.map(WriteResponse::Committed)
            }
            Write::Push(push) => {
                let job = push.unpack(&self.peer.state)?;
                self.enqueue(|answer| Job::Push(Box::new(job), answer)).await.map(WriteResponse::Pushed)
            }
            Write::Ops { ops, attachments } => {
                self.peer.proposer.propose(ops, attachments).await.map(WriteResponse::Outcomes)
            }
        }
    }

    async fn confirm_leadership(&self) -> Result<()> {
        let current = self.peer.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        current.map(drop).map_err(|error| Error::Unavailable(error.to_string()))
    }

    async fn forward(&self, leader: &Target, _: &Write, write: Bytes) -> std::result::Result<WriteResponse, Failure> {
        let sim = self.sim.clone();
        let work =
            move |peer: Peer| -> futures::future::BoxFuture<'static, _> { Box::pin(serve_forwarded(peer, sim, write)) };
        let response = self.net().call_once((self.id, leader.raft_id), FORWARD_TIMEOUT, work).await;
        let unavailable = |why: &str| Error::Unavailable(why.into());
        let response = match response {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(Failure::NotExecuted(error)),
            Err(CallError::Refused) => return Err(Failure::NotExecuted(unavailable("connection refused"))),
            Err(CallError::Timeout(_)) => return Err(Failure::Unknown(unavailable("no answer; it may have happened"))),
        };
        let deadline = now() + FORWARD_TIMEOUT;
        while self.applied_index() < response.applied && now() < deadline {
            sleep_us(1_000).await;
        }
        response.into_result()
    }

    fn monotonic(&self) -> Duration {
        now()
    }

    async fn sleep(&self, duration: Duration) {
        Scheduler::sleep(duration).await;
    }

    fn is_stopping(&self) -> bool {
        self.sim.stopping()
    }

    /// Shorter than the clients' timeout, so that they learn that nothing was done.
    fn retry_timeout(&self) -> Duration {
        Duration::from_millis(CLIENT_TIMEOUT_MS / 2)
    }
}
