//! The product's comparison of histories, over the simulated network. It runs on every node of every run, because a member
//! that has restarted exchanges no message of Raft before it has compared.

use std::time::Duration;

use futures::future::BoxFuture;

use super::cluster::Simulation;
use super::net::Peer;
use super::progress::Hardware;
use super::runtime::SimConfig;
use crate::commit::{Propose as _, Proposer};
use crate::continuity::exchange::{Exchange, Request, Response, Sender, Transport};
use crate::entry::Op;
use crate::peer::Target;

/// Compares a node's history with the others' until the node ends.
pub(super) async fn run(sim: Simulation, id: u64, peer: Peer) {
    exchange(&sim, id, peer).run().await;
}

/// A time, and so many syncs and round trips of the run's slowest hardware.
pub(super) fn stretched(sim: &Simulation, time: Duration, steps: u32) -> Duration {
    let usual = Duration::from_micros(sim.plan.sync_us.1 + 2 * sim.plan.network.delay_us.1);
    time + steps * (usual + sim.plan.hardware.map_or(Duration::ZERO, Hardware::round))
}

pub(super) fn call_timeout(sim: &Simulation) -> Duration {
    stretched(sim, Duration::from_secs(1), 8)
}

struct SimTransport {
    sim: Simulation,
    from: u64,
    proposer: Proposer<SimConfig>,
}

impl Transport for SimTransport {
    async fn call(&self, target: &Target, request: Request) -> Option<Response> {
        let link = (self.from, target.raft_id);
        let sim = self.sim.clone();
        let work = move |peer| serve(sim, link, peer, request);
        self.sim.net().call_once(link, call_timeout(&self.sim), work).await.ok()
    }

    async fn propose(&self, op: Op) {
        drop(self.proposer.propose_one(op).await);
    }

    /// The simulated network delivers by id.
    fn set_address(&self, _raft_id: u64, _address: &str) {}
}

fn exchange(sim: &Simulation, id: u64, peer: Peer) -> Exchange<SimConfig, SimTransport> {
    let transport = SimTransport { sim: sim.clone(), from: id, proposer: peer.proposer };
    Exchange { guard: peer.guard, raft: peer.raft, transport, own: sim.target(id) }
}

/// Answers a call. Boxed, because the answer may take a call of its own.
fn serve(
    sim: Simulation,
    (from, to): (u64, u64),
    peer: Peer,
    request: Request,
) -> BoxFuture<'static, Option<Response>> {
    Box::pin(async move {
        let node = sim.target(from).node;
        let sender = Sender { raft_id: from, node: &node, is_certified: true };
        exchange(&sim, to, peer).serve(sender, request).await.ok()
    })
}
