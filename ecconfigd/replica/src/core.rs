//! The handle on the replicated core.
//!
//! [`Core`] reads the replicated state, writes through the leader, and answers its peers. Each other topic has a module
//! above this one, such as [`crate::access`] or [`crate::fleet`], and [`Core`] lends it out as a part. A part has the
//! operations on its records, and what it keeps in memory is private to its module.
//!
//! Invariants: every write goes through the Raft log and is answered after it was applied on this node; refs,
//! heads and targets are read from one immutable snapshot that is replaced as a whole after each applied
//! entry, so that no reader sees half of an update.

pub(crate) mod ca_key;
pub(crate) mod catchup;
pub(crate) mod certify;
pub(crate) mod commits;
pub(crate) mod connectivity;
pub(crate) mod continuity;
pub(crate) mod data_dir;
pub(crate) mod disk;
pub(crate) mod forward;
pub(crate) mod health;
pub(crate) mod keeping_up;
pub(crate) mod large_commit;
pub(crate) mod leadership;
pub(crate) mod options;
pub(crate) mod peers;
pub(crate) mod rate;
pub(crate) mod rebuild;
pub(crate) mod replicated;
pub(crate) mod resumption;
#[cfg(test)]
pub(crate) mod test_group;
#[cfg(test)]
pub(crate) mod tests;

use std::any::Any;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::certify::Certifier;
pub use self::connectivity::Quorum;
pub use self::continuity::Continuity;
pub use self::data_dir::{BOOTSTRAP_MARKER, CONFIG_FILE, WAY_BACK_DIR, remove_way_back};
pub use self::disk::{has_free_space, reports_full_disk};
use self::forward::{RETRY_INTERVAL, WriteNode as _};
pub use self::health::{Disagreement, SelfCheck};
pub use self::options::{
    Bootstrap, CoreFigures, CoreLimits, CoreOptions, Group, Member, Readiness, RegisterNode, Resolved,
};
pub use self::peers::MemberAnswer;
pub use self::rate::RateLimit;
pub use crate::commit::TemplateFile;
use crate::commit::{CommitQueue, CommitterStats, Proposer};
use crate::entry::{Moment, NodeName, Outcome};
use crate::error::{Error, Result};
use crate::peer;
use crate::peer::Target;
use crate::raft::log::LogStore;
use crate::state::{StateError, View};
use crate::timing::Timing;
use crate::verdict::effects::{Effects, KnownEffects};

/// A handle on the core. Clones share the core.
#[derive(Clone)]
pub struct Core {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) options: CoreOptions,
    pub(crate) raft_id: u64,
    pub(crate) proposer: Proposer,
    pub(crate) log: LogStore,
    pub(crate) committer_stats: Arc<CommitterStats>,
    /// `None` once the core stops.
    pub(crate) queue: Mutex<Option<CommitQueue>>,
    pub(crate) effects: KnownEffects,
    pub(crate) readiness: watch::Sender<Readiness>,
    pub(crate) stopping: CancellationToken,
    /// Calls other members; `None` without an identity.
    pub(crate) client: Option<peer::Client>,
    /// Answers other members' calls.
    pub(crate) peers: peer::Server,
    /// Why this node refuses writes, while its disk is full.
    pub(crate) disk_full: watch::Sender<Option<String>>,
    /// Issues certificates, once the server has set one.
    pub(crate) certifier: std::sync::OnceLock<std::sync::Weak<dyn Certifier>>,
    /// Compares this node's state and objects with the other members'.
    pub(crate) health: health::Health,
    /// When this node last received entries or a heartbeat from a leader.
    pub(crate) leader_contact: Arc<connectivity::LeaderContact>,
    /// Whether this node is isolated from the quorum or was removed from the group.
    pub(crate) connectivity: connectivity::Connectivity,
    pub(crate) keeping_up: keeping_up::KeepingUp,
    /// Keeps servers that went back in time out of Raft.
    pub(crate) guard: Arc<crate::continuity::Guard>,
    pub(crate) memory: Memory,
}

/// What the parts keep in memory, one value of each type. So the core need not import its parts.
pub(crate) type Memory = Vec<Box<dyn Any + Send + Sync>>;

/// How long a request may wait until this node has applied what the leader had committed.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn stopping() -> Error {
    Error::Unavailable("the server is stopping".into())
}

/// The result of an operation that is only ever done, not found, existing or refused.
pub(crate) fn check_done(outcome: Outcome, kind: &'static str, name: &str) -> Result<()> {
    match outcome {
        Outcome::Done => Ok(()),
        Outcome::NotFound => Err(Error::NotFound { kind: kind.into(), name: name.to_owned() }),
        Outcome::Exists => Err(Error::Exists { kind: kind.into(), name: name.to_owned() }),
        Outcome::Refused(why) => Err(Error::NotPossible(why)),
        other => Err(Error::Internal(format!("unexpected outcome for {kind} {name}: {other:?}"))),
    }
}

impl From<StateError> for Error {
    fn from(error: StateError) -> Self {
        Error::internal(error)
    }
}

impl Core {
    /// Returns what a part keeps in memory.
    pub(crate) fn memory<T: Any>(&self) -> &T {
        let found = self.inner.memory.iter().find_map(|value| value.downcast_ref());
        found.expect("the start creates the memory of each part")
    }

    pub fn effects(&self) -> Effects<'_> {
        Effects { state: self.replicated().state(), known: &self.inner.effects }
    }

    /// Whether this node serves requests.
    pub fn readiness(&self) -> Readiness {
        self.inner.readiness.borrow().clone()
    }

    /// Follows [`Core::readiness`]; the server stops when it becomes [`Readiness::Failed`].
    pub fn watch_readiness(&self) -> watch::Receiver<Readiness> {
        self.inner.readiness.subscribe()
    }

    /// The size of the pack that could not be stored, after [`Readiness::DiskFull`].
    pub fn unstored_bytes(&self) -> u64 {
        self.inner.proposer.state.unstored_bytes()
    }

    /// Waits until the core is ready; times out with the reason why it is not.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<()> {
        let mut readiness = self.watch_readiness();
        let decided = |now: &Readiness| !matches!(now, Readiness::Starting(_) | Readiness::NotReady(_));
        let _ = self.timing().within(timeout, readiness.wait_for(decided)).await;
        match self.readiness() {
            Readiness::Ready => Ok(()),
            Readiness::Starting(why)
            | Readiness::NotReady(why)
            | Readiness::Upgrading(why)
            | Readiness::ReadOnly(why)
            | Readiness::DiskFull(why)
            | Readiness::OutOfService(why)
            | Readiness::Failed(why) => Err(Error::Unavailable(why)),
            Readiness::Stopping => Err(stopping()),
        }
    }

    /// The cluster's name.
    pub fn cluster(&self) -> String {
        self.view().cluster.clone()
    }

    /// The addresses of all members, those of voters first.
    pub fn member_addresses(&self) -> Vec<String> {
        let view = self.view();
        let mut members: Vec<_> = view.members.values().collect();
        members.sort_by_key(|member| !member.voter);
        members.iter().map(|member| member.address.clone()).collect()
    }

    /// The Raft group as this node sees it.
    pub fn group(&self) -> Group {
        let metrics = self.inner.proposer.raft.metrics().borrow_watched().clone();
        let view = self.view();
        let membership = metrics.membership_config.membership();
        let name = |id: u64| membership.get_node(&id).map(|node| node.name.clone());
        let voters: Vec<u64> = membership.voter_ids().collect();
        let matched = |id: u64| {
            if id == self.inner.raft_id {
                return metrics.last_log_index;
            }
            metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten()).map(|log_id| log_id.index)
        };
        let mut out_of_service = self.health().members_out();
        out_of_service.extend(self.health().outage().map(|outage| (self.inner.raft_id, outage.why)));
        let members = membership.nodes().map(|(id, node)| Member {
            raft_id: *id,
            node: node.name.clone(),
            address: node.address.clone(),
            voter: voters.contains(id),
            matched: matched(*id),
            out_of_service: out_of_service.get(id).cloned(),
        });
        Group {
            cluster: view.cluster.clone(),
            leader: self.inner.proposer.election.leader(&metrics).and_then(name),
            term: metrics.current_term,
            pinned: view.pin.as_ref().map(ToString::to_string),
            applied: view.applied_index(),
            state_hash: hex::encode(view.hash),
            members: members.collect(),
        }
    }

    pub fn figures(&self) -> CoreFigures {
        use std::sync::atomic::Ordering::Relaxed;
        let (stats, log) = (&self.inner.committer_stats, self.inner.log.stats());
        let (log_syncs, log_sync_time) = log.syncs();
        let (durable, _) = self.inner.proposer.state.durable();
        let (applied_entries, apply_time) = self.inner.proposer.state.apply_stats();
        CoreFigures {
            requests: stats.requests.load(Relaxed),
            entries: stats.entries.load(Relaxed),
            queued: stats.queued.load(Relaxed),
            build_time: Duration::from_nanos(stats.build_ns.load(Relaxed)),
            propose_time: Duration::from_nanos(stats.propose_ns.load(Relaxed)),
            applied_entries,
            apply_time,
            log_syncs,
            log_sync_time,
            log_sync_p99: log.sync_quantile(0.99),
            log_bytes: log.bytes(),
            watchers: self.inner.proposer.state.hub().watchers(),
            applied: self.view().applied_index(),
            durable: durable.map_or(0, |id| id.index),
        }
    }

    pub fn node_name(&self) -> &NodeName {
        &self.inner.options.node
    }

    /// The cluster clock: milliseconds that the cluster has been running, the same on every node up to
    /// message delay. Expiry is compared with this, never with the wall clock.
    pub fn clock_ms(&self) -> u64 {
        self.view().clock_now_ms()
    }

    /// The present by this server's wall clock and by the cluster clock.
    pub fn now(&self) -> Moment {
        Moment { time_ms: self.inner.proposer.wall_ms(), clock_ms: self.clock_ms() }
    }

    #[cfg(test)]
    pub(crate) fn proposer(&self) -> Proposer {
        self.inner.proposer.clone()
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &crate::state::State {
        &self.inner.proposer.state
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.inner.proposer.state.view()
    }

    /// Applies the limits that may change while the core runs: the [`Adjustable`](options::Adjustable) ones.
    pub fn adjust(&self, fresh: &CoreLimits) {
        self.inner.options.limits.adjust(fresh);
        self.timing().configure(fresh.timing);
    }

    /// The timeouts for work that involves other servers.
    pub fn timing(&self) -> &Timing {
        self.inner.proposer.timing()
    }

    /// Why this node refuses writes, if its disk is full.
    pub fn read_only(&self) -> Option<String> {
        match &*self.inner.readiness.borrow() {
            Readiness::DiskFull(why) => Some(why.clone()),
            _ => self.inner.disk_full.borrow().clone(),
        }
    }

    /// An error if this node is out of service or waits for an upgrade, or if its disk is full or hangs.
    pub fn ensure_writable(&self) -> Result<()> {
        self.out_of_service()
            .or_else(|| self.upgrade().refusal())
            .or_else(|| self.read_only())
            .or_else(|| self.stuck())
            .map_or(Ok(()), |why| Err(Error::NotDone(why)))
    }

    /// Serves connections of other members; TLS has negotiated their protocol.
    pub fn peers(&self) -> &peer::Server {
        &self.inner.peers
    }

    /// Waits until this node has applied everything that was committed when the call began (Raft's
    /// ReadIndex). For linearizable reads without `min_revision`, such as git's ref advertisement. Continues
    /// at the next leader if the present one stops.
    pub async fn linearize(&self) -> Result<()> {
        self.stuck().map_or(Ok(()), |why| Err(Error::Unavailable(why)))?;
        let begun = tokio::time::Instant::now();
        loop {
            match peers::linearize(&self.inner.proposer, self.inner.raft_id, self.inner.client.as_ref()).await {
                Err(Error::Unavailable(_)) if begun.elapsed() < self.retry_timeout() && !self.is_stopping() => {
                    self.sleep(RETRY_INTERVAL).await;
                }
                done => return done,
            }
        }
    }

    /// [`Core::linearize`] with a short timeout, for requests that have done nothing yet.
    pub async fn catch_up(&self) -> Result<()> {
        match self.timing().within(CATCH_UP_TIMEOUT, self.linearize()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Error::Unavailable(why))) => Err(Error::NotDone(why)),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::NotDone("this server cannot catch up with the cluster at the moment".into())),
        }
    }

    /// Changes with every batch of entries that this node applies.
    pub fn applied_batches(&self) -> watch::Receiver<u64> {
        self.inner.proposer.state.hub().progress()
    }

    pub fn data_dir(&self) -> &Path {
        &self.inner.options.data
    }

    /// Whether this server leads at the moment. Another one may do so already.
    pub fn is_leader(&self) -> bool {
        self.inner.proposer.raft.is_leader()
    }

    /// Why this node serves nothing, if so: it is being repaired, or it is no longer a member.
    pub fn out_of_service(&self) -> Option<String> {
        let damage = || self.health().outage().map(|outage| outage.message());
        self.continuity().outage().or_else(damage).or_else(|| self.quorum().removed())
    }

    pub(crate) fn other_members(&self) -> Vec<Target> {
        let own = self.inner.raft_id;
        let members = self.inner.proposer.raft.metrics().borrow_watched().membership_config.clone();
        let others = members.membership().nodes().filter(|(id, _)| **id != own);
        others.map(|(id, node)| peers::target(*id, node)).collect()
    }

    pub(crate) fn health(&self) -> &health::Health {
        &self.inner.health
    }

    /// The epoch of the cluster's revisions and targets.
    pub fn epoch(&self) -> u64 {
        self.view().epoch()
    }
}
