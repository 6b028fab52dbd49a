//! Whether this node is in contact with the quorum.
//!
//! openraft reports the last known leader until another one is elected, which the minority side of a
//! partition never sees. So each node also measures the time since it received something from that leader,
//! or, as the leader, since a quorum acknowledged it. An isolated node is not ready, and after
//! [`ISOLATION_TIMEOUT`] it disconnects its watchers: here they would wait for events that the other nodes
//! deliver. A node that the members reject as a stranger was removed while it was away, and serves nothing.
//! If a majority of the other voters rejects it, that is final, and it stops calling them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::Core;
use crate::entry::NodeName;
use crate::error::{Error, Result};
use crate::raft::TypeConfig;
use crate::state::View;

pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// A node without contact for this long is not ready. An election begins much earlier.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
/// After this a node counts as isolated and disconnects its watchers: longer than an election or the restart
/// of a server takes.
pub(crate) const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);
/// A node believes that it was removed after this many consecutive rounds in which every answer was a
/// rejection.
const REJECTED_ROUNDS: u32 = 3;

/// When a member last sent entries or a heartbeat as the leader.
pub(crate) struct LeaderContact {
    started: Instant,
    /// Milliseconds after `started`; 0: never.
    last_ms: AtomicU64,
}

impl Default for LeaderContact {
    fn default() -> Self {
        Self { started: Instant::now(), last_ms: AtomicU64::new(0) }
    }
}

impl LeaderContact {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records entries or a heartbeat.
    pub(crate) fn record(&self) {
        self.last_ms.store(self.now_ms().max(1), Ordering::Relaxed);
    }

    /// Whether there has been any contact since the start.
    pub(crate) fn is_established(&self) -> bool {
        self.last_ms.load(Ordering::Relaxed) != 0
    }

    /// The time since the last contact; since the start if there was none.
    pub(crate) fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(self.last_ms.load(Ordering::Relaxed)))
    }
}

/// Why this node cannot know what the cluster commits, if so. `reported_by` returns the reason that a member
/// gave for being isolated itself: a leader without a quorum still sends heartbeats.
fn isolation(
    metrics: &Metrics,
    raft_id: u64,
    contact: &LeaderContact,
    timeout: Duration,
    reported_by: impl FnOnce(u64) -> Option<String>,
) -> Option<String> {
    let membership = metrics.membership_config.membership();
    if metrics.state.is_leader() {
        let only_voter = membership.voter_ids().all(|id| id == raft_id);
        let acked = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        let lost_quorum = !only_voter && acked.is_some_and(|elapsed| elapsed > timeout);
        return lost_quorum.then(|| "this server is the leader, but gets no answer from a quorum".into());
    }
    match metrics.current_leader {
        // This node's own id is left over from before a restart: it does not lead.
        Some(leader) if leader != raft_id => {
            let name = membership.get_node(&leader).map_or_else(|| leader.to_string(), |node| node.name.clone());
            let silent = || format!("this server has no contact with the last known leader, {name}");
            let reported = |why| format!("the last known leader, {name}, reports: {why}");
            (contact.elapsed() > timeout).then(silent).or_else(|| reported_by(leader).map(reported))
        }
        _ => Some("the cluster has no leader".into()),
    }
}

/// An interval without contact.
struct Isolation {
    since: Instant,
    why: String,
    /// It has lasted for [`ISOLATION_TIMEOUT`].
    confirmed: bool,
}

/// This node's connection to the group, as far as it can tell by itself.
#[derive(Default)]
pub(crate) struct Connectivity {
    isolation: Mutex<Option<Isolation>>,
    /// Consecutive rounds in which every answer rejected this node as a stranger, and one of the rejections.
    rejections: Mutex<(u32, String)>,
    /// Why this node is no member any more.
    removed: Mutex<Option<String>>,
}

impl Connectivity {
    /// Why this node is isolated, once that is confirmed.
    fn isolated(&self) -> Option<String> {
        locked(&self.isolation).as_ref().filter(|isolation| isolation.confirmed).map(|isolation| isolation.why.clone())
    }

    /// Records the present state; returns true once per isolation, when it is confirmed.
    fn update(&self, isolation: Option<String>, now: Instant) -> bool {
        let mut known = locked(&self.isolation);
        let Some(why) = isolation else {
            *known = None;
            return false;
        };
        let isolation = known.get_or_insert_with(|| Isolation { since: now, why: String::new(), confirmed: false });
        isolation.why = why;
        let timed_out = now.saturating_duration_since(isolation.since) >= ISOLATION_TIMEOUT;
        timed_out && !std::mem::replace(&mut isolation.confirmed, true)
    }

    /// Whether enough rounds have rejected this node.
    pub(crate) fn is_rejected(&self) -> bool {
        locked(&self.rejections).0 >= REJECTED_ROUNDS
    }

    /// Records a round of calls to all members: whether one of them accepted this node as a member, and a
    /// rejection if there was one. A round without answers says nothing.
    pub(crate) fn record_round(&self, accepted: bool, rejection: Option<String>) {
        let mut known = locked(&self.rejections);
        match rejection {
            Some(why) if !accepted => *known = (known.0 + 1, why),
            None if !accepted => {}
            // One acceptance outweighs all rejections: a member that lags behind does not know every node.
            _ => *known = Default::default(),
        }
    }
}

/// Why the records of this node's own state no longer have it as a member. They say nothing before this node
/// has applied its own join: until then no id as high as its own has been `issued`.
fn removal(view: &View, issued: u64, node: &NodeName, raft_id: u64) -> Option<String> {
    if view.members.is_empty() || issued < raft_id {
        return None;
    }
    match view.members.get(node) {
        Some(member) if member.raft_id == raft_id => None,
        Some(_) => Some(format!("another machine has replaced {node}")),
        None => Some(format!("{node} was removed")),
    }
}

/// This server's contact with the majority.
#[derive(Clone, Copy)]
pub struct Quorum<'a> {
    core: &'a Core,
    connectivity: &'a Connectivity,
}

impl Core {
    pub fn quorum(&self) -> Quorum<'_> {
        Quorum { core: self, connectivity: &self.inner.connectivity }
    }
}

impl Quorum<'_> {
    /// Why this node cannot know what the cluster commits, if so.
    pub(crate) fn isolation(self, metrics: &Metrics) -> Option<String> {
        let reported_by = |id| self.core.health().isolation_of(id);
        let timeout = self.core.timing().stretch(CONTACT_TIMEOUT);
        isolation(metrics, self.core.inner.raft_id, &self.core.inner.leader_contact, timeout, reported_by)
    }

    /// What this node reports to its followers: why it is a leader without a quorum, if so.
    pub(crate) fn lost_quorum(self) -> Option<String> {
        let metrics = self.core.inner.proposer.raft.metrics().borrow_watched().clone();
        if metrics.state.is_leader() { self.isolation(&metrics) } else { None }
    }

    /// Updates [`Connectivity`] and disconnects the watchers of a node that has become isolated or was
    /// removed. Called several times a second with the result of [`Quorum::isolation`].
    pub(crate) fn update(self, metrics: &Metrics, isolation: Option<String>) {
        let inner = &self.core.inner;
        let connectivity = &inner.connectivity;
        let leads = metrics.state.is_leader();
        // A removed node that still gets heartbeats stays in service: the group needs its vote until the
        // change of the membership is committed.
        let reason = match &isolation {
            None => {
                connectivity.record_round(true, None);
                None
            }
            Some(_) if leads => None,
            Some(_) => self.removal().or_else(|| {
                let known = locked(&connectivity.rejections);
                (known.0 >= REJECTED_ROUNDS).then(|| known.1.clone())
            }),
        };
        let message = reason.map(|why| {
            format!(
                "this server is no longer a member of the cluster ({why}). Stop it; to use the machine again, run \
                 `ecconfigd join` with an empty data directory and a token of `eccfg node token --as-server`"
            )
        });
        let newly_isolated = connectivity.update(isolation, Instant::now());
        let mut removed = locked(&connectivity.removed);
        let changed = message.is_some() != removed.is_some();
        match &message {
            Some(message) if changed => tracing::error!("{message}"),
            None if changed => tracing::info!("this server is a member of the cluster again"),
            _ => {}
        }
        let newly_removed = changed && message.is_some();
        *removed = message;
        drop(removed);
        if newly_isolated || newly_removed {
            inner.proposer.state.hub().disconnect_watchers();
        }
    }

    fn removal(self) -> Option<String> {
        let inner = &self.core.inner;
        // Read the counter before the view: an id issued later belongs to records that the view does not have
        // yet.
        let issued = inner.proposer.state.highest_raft_id().ok()?;
        removal(&self.core.view(), issued, &inner.options.node, inner.raft_id)
    }

    /// Whether this server was removed, or another machine has replaced it, by the records that it has
    /// applied. It may still serve until the others can do without its vote.
    pub fn was_removed(self) -> bool {
        self.removal().is_some()
    }

    /// Why this node is no member any more, if so.
    pub fn removed(self) -> Option<String> {
        locked(&self.connectivity.removed).clone()
    }

    /// Refuses new watchers while this node is isolated or does not keep up: it would have no events for them.
    pub fn ensure_connected(self) -> Result<()> {
        let refusal = self.connectivity.isolated().or_else(|| self.core.inner.keeping_up.refusal());
        refusal.map_or(Ok(()), |why| Err(Error::NotDone(why)))
    }

    /// Whether this node has no contact with the quorum at the moment.
    pub fn is_isolated(self) -> bool {
        let metrics = self.core.inner.proposer.raft.metrics().borrow_watched().clone();
        self.isolation(&metrics).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::entry::MemberRecord;
    use crate::state::State;

    #[test]
    fn isolation_is_confirmed_once_after_the_timeout() {
        let (connectivity, start) = (Connectivity::default(), Instant::now());
        let isolated = |at: u64| connectivity.update(Some("no leader".into()), start + Duration::from_secs(at));
        assert!(!isolated(0) && !isolated(9));
        assert_eq!(connectivity.isolated(), None);
        assert!(isolated(10) && !isolated(11));
        assert_eq!(connectivity.isolated().as_deref(), Some("no leader"));
        assert!(!connectivity.update(None, start + Duration::from_secs(12)));
        assert_eq!(connectivity.isolated(), None);
        assert!(!isolated(13) && !isolated(22) && isolated(23), "contact restarts the timeout");
    }

    #[test]
    fn a_joining_node_does_not_count_as_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = State::open(dir.path(), 1).expect("a state");
        let member = |node: &str, raft_id| MemberRecord {
            node: node.parse().expect("a name"),
            raft_id,
            address: format!("{node}:1"),
            voter: true,
            key_sha256: [0; 32],
            token: String::new(),
            token_sha256: [0; 32],
            replacement_token: None,
        };
        let removed = |members: &[MemberRecord], issued, raft_id| {
            let mut view = state.view().as_ref().clone();
            let members = members.iter().map(|member| (member.node.clone(), Arc::new(member.clone())));
            view.members = Arc::new(members.collect());
            removal(&view, issued, &"n2".parse().expect("a name"), raft_id)
        };
        let (one, old, new) = (member("n1", 1), member("n2", 2), member("n2", 3));
        assert_eq!(removed(&[], 0, 3), None);
        // The state from before it replaced the old node, or joined.
        assert_eq!(removed(&[one.clone(), old.clone()], 2, 3), None);
        assert_eq!(removed(std::slice::from_ref(&one), 1, 3), None);
        assert_eq!(removed(&[one.clone(), new.clone()], 3, 3), None);
        assert!(removed(&[one.clone(), new], 3, 2).is_some_and(|why| why.contains("has replaced")));
        assert!(removed(&[one], 3, 3).is_some_and(|why| why.contains("was removed")));
        assert_eq!(removed(&[old], 2, 2), None);
    }

    #[test]
    fn removal_takes_several_rounds_of_rejections() {
        let connectivity = Connectivity::default();
        let rounds = || locked(&connectivity.rejections).0;
        for _ in 0..2 {
            connectivity.record_round(false, Some("who are you".into()));
        }
        connectivity.record_round(false, None);
        assert_eq!(rounds(), 2, "a round without answers does not count");
        connectivity.record_round(true, Some("who are you".into()));
        assert_eq!(rounds(), 0, "a member that lags behind does not know every node");
    }
}
