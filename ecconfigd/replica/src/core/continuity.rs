//! Connects the [comparison of histories](crate::continuity) to this server's peers and to its data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::{NodeRole, Peer};
use ec_wire::released_texts::ServerTrouble;
use ec_wire::sync::blocking;

use super::peers::PeerService;
use super::{Core, rebuild};
use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::continuity::Barred;
use crate::continuity::exchange::{Exchange, Request, Response, Sender, Transport};
use crate::entry::{NodeName, Op, RebuildRecord};
use crate::error::{Error, Result};
use crate::peer::{Caller, Method, Refusal, RefusalCode, Target};
use crate::raft::TypeConfig;
use crate::state::View;

/// A process that does not say who it is within this time loses its seat to another one that claims it.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// The callee may ask that question first, and then wait for a commit.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(20);

/// Servers that went back in time, and copies of servers.
#[derive(Clone, Copy)]
pub struct Continuity<'a> {
    core: &'a Core,
}

impl Core {
    pub fn continuity(&self) -> Continuity<'_> {
        Continuity { core: self }
    }
}

/// Runs until the core stops.
pub(crate) async fn run(core: Core) {
    core.inner.stopping.run_until_cancelled(core.continuity().exchange().run()).await;
}

impl Continuity<'_> {
    /// Waits until this server is to be rebuilt. The caller then stops the core, and opens it again.
    pub async fn await_rebuild(self) -> Result<()> {
        let raft_id = self.core.inner.guard.successor().await;
        let data = self.core.data_dir().to_owned();
        let quarantine = blocking(move || rebuild::order(&data, raft_id)).await.map_err(Error::internal)??;
        let quarantine = quarantine.display();
        tracing::warn!(raft_id, %quarantine, "this server quarantines its data, and fetches the cluster's anew");
        Ok(())
    }

    /// The newest rebuild of each server.
    pub fn rebuilds(self) -> Arc<BTreeMap<NodeName, RebuildRecord>> {
        self.core.view().rebuilds.clone()
    }

    /// The servers of which a copy calls this one, each with the copy's address.
    pub fn clones(self) -> Vec<(String, String)> {
        self.core.inner.guard.clones()
    }

    /// Why this server serves nothing, if so.
    pub(crate) fn outage(self) -> Option<String> {
        self.core.inner.guard.trouble().map(|why| ServerTrouble::OutOfService.text(why))
    }

    /// Answers [`Method::CONTINUITY`].
    pub(crate) async fn serve(self, caller: &Caller, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = serde_json::from_slice(body).map_err(Refusal::bad)?;
        let is_certified = seat_of(&self.core.view(), &caller.peer).is_some();
        let sender = Sender { raft_id: caller.raft_id, node: &caller.peer.node, is_certified };
        let response = self.exchange().serve(sender, request).await.map_err(Refusal::failed)?;
        serde_json::to_vec(&response).map(Bytes::from).map_err(Refusal::failed)
    }

    fn exchange(self) -> Exchange<TypeConfig, Self> {
        let inner = &self.core.inner;
        let own = Target {
            raft_id: inner.raft_id,
            node: inner.options.node.to_string(),
            address: inner.options.address.clone(),
        };
        Exchange { guard: inner.guard.clone(), raft: inner.proposer.raft.clone(), transport: self, own }
    }
}

impl Transport for Continuity<'_> {
    async fn call(&self, target: &Target, request: Request) -> Option<Response> {
        let within = if matches!(request, Request::Compare(_)) { COMPARE_TIMEOUT } else { IDENTIFY_TIMEOUT };
        let within = self.core.timing().stretch(within);
        let body = serde_json::to_vec(&request).ok()?;
        let response = self.core.inner.client.as_ref()?.call(target, Method::CONTINUITY, body.into(), within).await;
        let response = response.inspect_err(|error| tracing::debug!(%error, "histories are compared later")).ok()?;
        serde_json::from_slice(&response).ok()
    }

    async fn propose(&self, op: Op) {
        if let Err(error) = self.core.writer(&Actor::Server).propose_one(op).await {
            tracing::warn!(%error, "the server is rebuilt later");
        }
    }

    fn set_address(&self, raft_id: u64, address: &str) {
        if let Some(client) = &self.core.inner.client {
            client.set_announced_address(raft_id, address);
        }
    }
}

/// The present Raft id of the member that a certificate was issued to.
fn seat_of(view: &View, peer: &Peer) -> Option<u64> {
    let node: NodeName = peer.node.parse().ok()?;
    let fingerprint = peer.fingerprint.to_string();
    let is_on_record = view.nodes.get(&node)?.certificates.iter().any(|known| known.fingerprint == fingerprint);
    view.members.get(&node).filter(|_| is_on_record).map(|member| member.raft_id)
}

impl From<Barred> for Refusal {
    fn from(why: Barred) -> Self {
        Refusal::new(RefusalCode::Unavailable, why)
    }
}

impl PeerService {
    /// Whether the caller is a member's machine, with the Raft id that it had before a rebuild.
    pub(crate) fn is_superseded(&self, raft_id: u64, peer: &Peer) -> bool {
        let view = self.state.view();
        view.rebuild_of(&peer.node).is_some() && seat_of(&view, peer).is_some_and(|present| raft_id < present)
    }

    /// Whether the caller may have got its Raft id in a time that this server has forgotten: it is the machine of a
    /// voter, or this server knows no other voter.
    fn is_forgotten(&self, caller: &Caller) -> bool {
        let voters: Vec<u64> = self.raft.voter_ids().collect();
        let has_seat = seat_of(&self.state.view(), &caller.peer).is_some_and(|seat| voters.contains(&seat));
        let has_joined = voters.len() == 1
            && caller.peer.role == NodeRole::Voter
            && !self.state.view().nodes.keys().any(|node| node.as_str() == caller.peer.node);
        (has_seat || has_joined) && self.state.highest_raft_id().is_ok_and(|issued| issued < caller.raft_id)
    }

    /// Decides about a call as far as the caller's history does. `None` leaves it to the caller's membership.
    pub(crate) fn admit_by_history(&self, caller: &Caller, method: Option<Method>) -> Option<Result<(), Refusal>> {
        let is_superseded = self.is_superseded(caller.raft_id, &caller.peer);
        match method? {
            Method::CONTINUITY => {
                let is_unused = !self.raft.voter_ids().any(|id| id == caller.raft_id);
                ((is_superseded && is_unused) || (!caller.is_former && self.is_forgotten(caller))).then_some(Ok(()))
            }
            // It must not take the refusal for its removal.
            _ if is_superseded => Some(Err(Barred::OtherWentBack.into())),
            _ if caller.is_former => None,
            Method::STATUS | Method::CA_KEY => None,
            method => match self.guard.admit(caller.raft_id) {
                Err(Barred::NotCompared) if !matches!(method, Method::SNAPSHOT | Method::TRANSFER_LEADER) => None,
                admitted => admitted.err().map(|why| Err(why.into())),
            },
        }
    }
}
