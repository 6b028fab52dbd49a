//! Keeps servers that went back in time, and copies of servers, out of Raft.
//!
//! Raft assumes that a member remembers its votes and the entries that it has acknowledged. A machine that returns from
//! a snapshot does not. So the members compare their [`position`]s when they meet and once a second ([`exchange`]), the
//! [`ledger`] draws the conclusions, and the [`Guard`] applies them to every message of Raft, in both directions
//! ([`network`]).
//!
//! Invariants:
//! * After a start, a member exchanges no Raft message with another one before they have compared their histories.
//! * Members whose applied entries differ exchange none at all. The side that can commit has the other one rebuilt.
//! * A member that is known to have gone back neither votes nor acknowledges under that Raft id. The only exception is
//!   a group that could never have a majority without it.
//! * A member's seat belongs to the process that answers at the member's address.
//!
//! Non-goals: noticing what no running member remembers. The nodes do that (`ec_daemon::continuity`).

pub(crate) mod exchange;
mod ledger;
pub(crate) mod network;
mod position;

use std::sync::{Arc, Mutex, MutexGuard};

use ec_wire::sync::locked;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::sync::watch;

pub(crate) use self::ledger::Barred;
use self::ledger::Ledger;
use crate::raft::RaftTypes;
use crate::raft::log::LogStore;
use crate::state::State;

/// Decides with which members this one may speak Raft.
pub(crate) struct Guard {
    state: Arc<State>,
    log: LogStore,
    ledger: Mutex<Ledger>,
    /// The Raft id under which this server is to begin anew, with an empty log.
    successor: watch::Sender<Option<u64>>,
}

impl Guard {
    /// Must be called before anything is written to the log. `run` is random, and names this run of the server.
    pub(crate) fn new(raft_id: u64, run: u64, state: Arc<State>, log: LogStore) -> Arc<Self> {
        let compares_first = !state.view().cluster.is_empty();
        let ledger = Mutex::new(Ledger::new(raft_id, run, log.stats().sequence(), compares_first));
        Arc::new(Self { state, log, ledger, successor: watch::Sender::new(None) })
    }

    /// False for a new member, until it has received the beginning of the log.
    fn has_history(&self) -> bool {
        !self.state.view().cluster.is_empty()
    }

    /// Whether a message of Raft may go to this member, or come from it.
    pub(crate) fn admit(&self, member: u64) -> Result<(), Barred> {
        self.ledger().admit(member)
    }

    /// The same for a request for a vote.
    pub(crate) fn admit_vote<C: RaftTypes>(&self, member: u64, request: &VoteRequest<C>) -> Result<(), Barred> {
        self.ledger().admit_vote(member, request.last_log_id)
    }

    /// The same for a leader's entries. openraft takes for granted that those up to its committed index are its own.
    pub(crate) fn admit_append<C: RaftTypes>(
        &self,
        leader: u64,
        request: &AppendEntriesRequest<C>,
    ) -> Result<(), Barred> {
        self.admit(leader)?;
        // A deposed leader may have entries that were never committed. Raft itself refuses them.
        let applied = self.state.view().applied.filter(|applied| applied.leader_id <= request.vote.leader_id);
        let Some(applied) = applied else { return Ok(()) };
        let mut ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        if ids.any(|id| position::contradict(id, applied)) { Err(Barred::OtherHistory) } else { Ok(()) }
    }

    /// Why this server must serve nothing, if so.
    pub(crate) fn trouble(&self) -> Option<Barred> {
        self.ledger().trouble()
    }

    /// Whether the cluster may record this server's address: no original runs at the former one.
    pub(crate) fn holds_seat(&self) -> bool {
        self.ledger().holds_seat()
    }

    /// The members of which a copy runs, each with the copy's address.
    pub(crate) fn clones(&self) -> Vec<(String, String)> {
        self.ledger().clones(self.state.environment().monotonic())
    }

    /// Waits until the cluster has given this server a new Raft id.
    pub(crate) async fn successor(&self) -> u64 {
        let mut successor = self.successor.subscribe();
        let given = successor.wait_for(Option::is_some).await.ok().and_then(|given| *given);
        given.expect("the guard has the sender")
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        locked(&self.ledger)
    }
}
