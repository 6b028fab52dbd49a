//! The calls in which members compare their histories, and the request for a rebuild that may follow.
//!
//! Every member calls the voters, and the leader calls all members. Request and response say the same things, so a
//! member also learns from callers that it does not know yet.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::type_config::TypeConfigExt as _;
use serde::{Deserialize, Serialize};

use super::ledger::{Assessment, Statement, Voters};
use super::position::Position;
use super::{Barred, Guard};
use crate::entry::{MemberRecord, Op};
use crate::peer::Target;
use crate::raft::{RaftTypes, StoredMembership};
use crate::state::Raft;

/// Between two comparisons with a member.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while it does not answer; also how soon a new member is noticed.
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
/// After its start, a member votes once all voters have answered or refused the connection, or after this time. A longer
/// one would hear more distant members, and delay the first election for as long while a machine is off.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// A request for a rebuild is repeated with the next comparison.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(5);
/// Members that have compared all heads once go on with so many.
const ROUTINE_HEADS: usize = 8;

/// JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Which process answers at this address?
    Identify,
    Compare(Box<Standing>),
    /// The caller knows that it is a copy.
    Clone {
        address: String,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Identity {
        raft_id: u64,
        run: u64,
    },
    Compared(Box<Standing>),
    /// Another process has the caller's seat.
    SeatTaken {
        address: String,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Standing {
    raft_id: u64,
    address: String,
    position: Position,
    statement: Statement,
    /// A run of the recipient, and the Raft id that the cluster has given it.
    successor: Option<(u64, u64)>,
}

/// The other end of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub raft_id: u64,
    pub node: &'a str,
    /// It has a certificate of the member with that name. A machine that was replaced has none.
    pub is_certified: bool,
}

/// The other members, real or simulated.
pub(crate) trait Transport: Send + Sync {
    /// `None` without a response.
    fn call(&self, target: &Target, request: Request) -> impl Future<Output = Option<Response>> + Send;

    /// Has the leader commit an operation. The state shows whether it did.
    fn propose(&self, op: Op) -> impl Future<Output = ()> + Send;

    /// A member is reached at this address from now on.
    fn set_address(&self, raft_id: u64, address: &str);
}

pub(crate) struct Exchange<C: RaftTypes, T> {
    pub guard: Arc<Guard>,
    pub raft: Raft<C>,
    pub transport: T,
    /// This member, at its present address.
    pub own: Target,
}

impl<C: RaftTypes, T: Transport> Exchange<C, T> {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        // The state on disk may be older than the log, which has been applied by now.
        if self.guard.has_history() {
            self.guard.ledger().compare_first();
        }
        while !self.guard.has_history() {
            C::sleep(RETRY_INTERVAL).await;
        }
        futures::future::join(self.check_own_seat(), self.call_members()).await;
    }

    /// Answers another member's call.
    pub(crate) async fn serve(&self, sender: Sender<'_>, request: Request) -> io::Result<Response> {
        let identity = Response::Identity { raft_id: self.own.raft_id, run: self.guard.ledger().run() };
        let standing = match request {
            Request::Identify => return Ok(identity),
            Request::Clone { address } => {
                self.guard.ledger().note_clone(sender.node, address, self.guard.state.environment().monotonic());
                return Ok(identity);
            }
            Request::Compare(standing) => standing,
        };
        let run = standing.statement.mark.run;
        if let Some(seat) = self.seat_to_check(sender, run)
            && self.is_taken(&seat, run).await
        {
            tracing::warn!(node = sender.node, address = standing.address, "refused a copy of a running server");
            return Ok(Response::SeatTaken { address: seat.address });
        }
        self.transport.set_address(sender.raft_id, &standing.address);
        self.receive(sender, &standing).await?;
        Ok(Response::Compared(self.standing(sender.raft_id, sender.node).await?))
    }

    /// Keeps one call to each member going, so that one which hangs delays no other.
    async fn call_members(&self) {
        let started = self.guard.state.environment().monotonic();
        let mut calls = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        let mut asked = BTreeSet::new();
        let mut known_trouble = None;
        loop {
            let targets = self.targets();
            let waited = self.guard.state.environment().monotonic().saturating_sub(started);
            if waited > self.guard.log.timing().stretch(FIRST_ROUND_TIMEOUT)
                || targets.iter().all(|target| asked.contains(&target.raft_id))
            {
                self.guard.ledger().note_all_asked();
            }
            for target in targets {
                if busy.insert(target.raft_id) {
                    calls.push(async move { (target.raft_id, Some(self.call(&target).await)) }.boxed());
                }
            }
            tokio::select! {
                biased;
                Some((id, pause)) = calls.next() => {
                    asked.insert(id);
                    match pause {
                        Some(pause) => calls.push(C::sleep(pause).map(move |()| (id, None)).boxed()),
                        None => drop(busy.remove(&id)),
                    }
                }
                () = C::sleep(RETRY_INTERVAL) => {}
            }
            let trouble = self.guard.trouble();
            if let Some(why) = trouble.as_ref().filter(|_| trouble != known_trouble) {
                tracing::error!("this server leaves service: {why}");
                self.guard.state.hub().disconnect_watchers();
            }
            known_trouble = trouble;
        }
    }

    /// Compares with a member. Returns the pause until the next call.
    async fn call(&self, target: &Target) -> Duration {
        if matches!(self.guard.trouble(), Some(Barred::Clone(_))) {
            self.transport.call(target, Request::Clone { address: self.own.address.clone() }).await;
            return INTERVAL;
        }
        // After a first contact, a second call sends the callee this member's verdict.
        for _ in 0..2 {
            if self.compare(target).await.is_none() {
                self.guard.ledger().note_silence(target.raft_id);
                break;
            }
            if self.guard.ledger().is_settled(target.raft_id) {
                return INTERVAL;
            }
        }
        RETRY_INTERVAL
    }

    async fn compare(&self, target: &Target) -> Option<()> {
        let own = self.standing(target.raft_id, &target.node).await.ok()?;
        let run = own.statement.mark.run;
        match self.transport.call(target, Request::Compare(own)).await? {
            Response::Compared(standing) => {
                // The callee may have been rebuilt since this member's snapshot.
                let sender = Sender { raft_id: standing.raft_id, node: &target.node, is_certified: false };
                if sender.raft_id != target.raft_id && !self.is_trusted(target.raft_id) {
                    return None;
                }
                self.receive(sender, &standing).await.ok().filter(|()| sender.raft_id == target.raft_id)
            }
            Response::SeatTaken { address } => {
                if self.is_trusted(target.raft_id) && run == self.guard.ledger().run() {
                    self.guard.ledger().note_original(address);
                }
                None
            }
            Response::Identity { .. } => None,
        }
    }

    async fn standing(&self, to: u64, node: &str) -> io::Result<Box<Standing>> {
        let is_settled = self.guard.ledger().is_settled(to);
        let is_routine = is_settled && !self.guard.ledger().differs(to);
        let position = self.guard.position(if is_routine { ROUTINE_HEADS } else { usize::MAX }).await?;
        let statement = self.guard.ledger().statement(to, self.guard.log.stats().sequence());
        let Target { raft_id, address, .. } = self.own.clone();
        Ok(Box::new(Standing { raft_id, address, position, statement, successor: self.successor_of(node) }))
    }

    async fn receive(&self, sender: Sender<'_>, standing: &Standing) -> io::Result<()> {
        let Standing { position, statement, .. } = standing;
        let from = sender.raft_id;
        let assessment = Assessment {
            applied: position.applied,
            differs: self.guard.differs_from(position).await?,
            is_trusted: self.is_trusted(from),
            is_superseded: self.guard.state.view().rebuild_of(sender.node).is_some_and(|new| new.raft_id > from),
        };
        if statement.is_excused && self.guard.ledger().run_of(from) != Some(statement.mark.run) {
            // Refused unless this member leads, and only a leader remembers what the other one had.
            drop(self.raft.trigger().allow_next_revert(&from, true).await);
        }
        self.update_voters();
        let (run, yields) = {
            let mut ledger = self.guard.ledger();
            let run = ledger.run();
            ledger.receive(from, statement, assessment, self.guard.log.stats().sequence());
            (run, assessment.is_trusted && ledger.yields_to(from))
        };
        if let Some((_, raft_id)) = standing.successor.filter(|(given_to, _)| yields && *given_to == run) {
            self.guard.successor.send_replace(Some(raft_id));
        }
        self.rebuild_if_due(sender, standing, assessment.is_superseded).await
    }

    /// Has the cluster give the sender a new Raft id. That the entry is committed proves that the others are a majority.
    async fn rebuild_if_due(&self, sender: Sender<'_>, standing: &Standing, is_superseded: bool) -> io::Result<()> {
        let run = standing.statement.mark.run;
        let Some(record) = self.record_of(sender.node) else { return Ok(()) };
        let is_due = if record.raft_id == sender.raft_id {
            self.raft.is_leader() && !self.guard.ledger().is_sound(sender.raft_id)
        } else {
            // The sender, or the majority, has gone back to the time before an earlier rebuild.
            let is_same_machine = sender.is_certified && standing.address == record.address;
            is_same_machine && (is_superseded || (self.raft.is_leader() && self.guard.ledger().differs(sender.raft_id)))
        };
        if !is_due
            || self.successor_of(sender.node).is_some_and(|(given_to, _)| given_to == run)
            || self.guard.state.view().is_rebuilding_other(&record.node)
            || !self.guard.ledger().can_spare(record.raft_id)
        {
            return Ok(());
        }
        let mut lost = standing.position.lost_heads(&self.guard).await?;
        // A member that is only behind may have repositories that were deleted since.
        if !self.guard.ledger().differs(sender.raft_id) {
            lost.clear();
        }
        tracing::warn!(node = sender.node, "a server's log does not continue the cluster's: it is rebuilt");
        let op = Op::RebuildMember { node: record.node.clone(), former: record.raft_id, run, lost };
        drop(C::timeout(self.guard.log.timing().stretch(REBUILD_TIMEOUT), self.transport.propose(op)).await);
        Ok(())
    }

    /// The id that a node has been given and has not voted with, and the run that it is meant for.
    fn successor_of(&self, node: &str) -> Option<(u64, u64)> {
        let view = self.guard.state.view();
        let rebuild = view.rebuild_of(node)?;
        (!view.membership.voter_ids().any(|id| id == rebuild.raft_id)).then_some((rebuild.run, rebuild.raft_id))
    }

    /// A server at a new address may be a copy. If it is the only one, no other member can tell it so.
    async fn check_own_seat(&self) {
        let run = self.guard.ledger().run();
        if let Some(seat) = self.member(self.own.raft_id).filter(|seat| seat.address != self.own.address)
            && self.is_taken(&seat, run).await
        {
            self.guard.ledger().note_original(seat.address);
        }
        self.guard.ledger().note_seat_checked();
    }

    /// Where the original of a caller would answer, unless the caller is known to be it.
    fn seat_to_check(&self, sender: Sender<'_>, run: u64) -> Option<Target> {
        match self.record_of(sender.node) {
            Some(record) if sender.is_certified && record.raft_id > sender.raft_id => {
                Some(Target { raft_id: record.raft_id, node: sender.node.to_owned(), address: record.address.clone() })
            }
            _ if self.guard.ledger().run_of(sender.raft_id) == Some(run) => None,
            _ => self.member(sender.raft_id),
        }
    }

    async fn is_taken(&self, seat: &Target, claimant: u64) -> bool {
        let response = self.transport.call(seat, Request::Identify).await;
        matches!(response, Some(Response::Identity { raft_id, run }) if raft_id == seat.raft_id && run != claimant)
    }

    /// Whether a member is a voter, or may have become one after everything that this member knows.
    fn is_trusted(&self, id: u64) -> bool {
        let view = self.guard.state.view();
        self.membership().voter_ids().any(|voter| voter == id)
            || view.members.values().any(|member| member.raft_id == id && member.voter)
            || self.guard.state.highest_raft_id().is_ok_and(|issued| issued < id)
    }

    fn targets(&self) -> Vec<Target> {
        self.update_voters();
        let membership = self.membership();
        let ids: Vec<u64> = match self.raft.is_leader() {
            true => membership.nodes().map(|(id, _)| *id).collect(),
            false => membership.voter_ids().collect(),
        };
        ids.into_iter().filter(|id| *id != self.own.raft_id).filter_map(|id| self.member(id)).collect()
    }

    fn update_voters(&self) {
        let sets = self.membership().membership().get_joint_config().clone();
        let superseded = self.guard.state.view().superseded().collect();
        self.guard.ledger().set_voters(Voters { sets, superseded });
    }

    fn member(&self, raft_id: u64) -> Option<Target> {
        let node = self.membership().membership().get_node(&raft_id)?.clone();
        Some(Target { raft_id, node: node.name, address: node.address })
    }

    fn record_of(&self, node: &str) -> Option<Arc<MemberRecord>> {
        self.guard.state.view().members.values().find(|member| member.node.as_str() == node).cloned()
    }

    /// openraft's, once it has published one.
    fn membership(&self) -> Arc<StoredMembership> {
        let newest = self.raft.metrics().borrow_watched().membership_config.clone();
        if newest.log_id().is_some() { newest } else { Arc::new(self.guard.state.view().membership.clone()) }
    }
}
