//! What the core is configured with and what it reports.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config_plan::gate::GateLimits;
use ec_wire::released_texts::ServerTrouble;
use repos::Oid;

use crate::commit::TemplateFile;
use crate::entry::{NodeName, NodeRecord, RepoName, UserRecord};
use crate::timing::TimingSettings;

/// Which node the core is, where it keeps its data, and its limits.
#[derive(Debug, Clone)]
pub struct CoreOptions {
    /// The data directory. The core owns `raft/`, `repos/`, `uploads/`, `snapshot` and `state.redb` in it;
    /// the caller holds the directory's lock.
    pub data: PathBuf,
    pub node: NodeName,
    /// Where the other members reach this node, `host:port`.
    pub address: String,
    /// Addresses of other members by name. They are used until a member announces its own: the address in the
    /// log may be out of date.
    pub peers: BTreeMap<String, String>,
    pub limits: CoreLimits,
}

/// A setting that may change while the core runs. Clones share it.
#[derive(Debug, Clone)]
pub struct Adjustable(Arc<AtomicU64>);

impl Adjustable {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, number: u64) {
        self.0.store(number, Ordering::Relaxed);
    }
}

impl From<u64> for Adjustable {
    fn from(number: u64) -> Self {
        Self(Arc::new(number.into()))
    }
}

/// Limits, intervals and timeouts of the core.
#[derive(Debug, Clone)]
pub struct CoreLimits {
    /// The largest sum of file contents in one commit over the API.
    pub max_commit_bytes: u64,
    pub gate: GateLimits,
    pub timing: TimingSettings,
    /// Capacity of the Committer's queue, in commits and pushes.
    pub commit_queue: usize,
    /// After this a commit times out with [`Error::Unavailable`](crate::error::Error::Unavailable); it may
    /// still happen.
    pub commit_timeout: Duration,
    /// Capacity of the queue of node reports.
    pub report_queue: usize,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// A checkpoint is due after this many entries …
    pub checkpoint_entries: u64,
    /// … or this long after the first change since the last one.
    pub checkpoint_interval: Duration,
    /// The log is compacted when the checkpoint is this many entries ahead of the last snapshot.
    pub compact_entries: u64,
    /// … or when its entries have more bytes than this.
    pub compact_bytes: u64,
    /// The node is read-only while the disk has less free space than this; default: a log segment and 32 MiB.
    pub min_free_bytes: Option<Adjustable>,
    /// How often this node scrubs: reads all of its objects and verifies them against their ids.
    pub scrub_interval_ms: Adjustable,
    /// The rate limit for scrubbing.
    pub scrub_bytes_per_s: Adjustable,
    /// The rate limit for sending objects to a member that catches up by snapshot.
    pub catch_up_bytes_per_s: Adjustable,
    /// The size of the answers to commands that this node keeps.
    pub command_answers_bytes: Adjustable,
    /// The rate limit for writing backups.
    pub backup_bytes_per_s: Adjustable,
    /// A repository's packs are merged in the background at the latest once it has this many: an object lookup
    /// searches all of them.
    pub consolidate_packs: usize,
    /// Objects are removed that no reference has reached for so long, and at the latest after twice that time.
    pub prune_interval: Duration,
    /// Watchers of all kinds; beyond it a new one gets
    /// [`Error::Overloaded`](crate::error::Error::Overloaded).
    pub max_watchers: usize,
}

impl CoreLimits {
    /// Takes over those settings of `fresh` that may change while the core runs.
    pub(crate) fn adjust(&self, fresh: &CoreLimits) {
        if let (Some(setting), Some(fresh)) = (&self.min_free_bytes, &fresh.min_free_bytes) {
            setting.set(fresh.get());
        }
        self.catch_up_bytes_per_s.set(fresh.catch_up_bytes_per_s.get());
        self.backup_bytes_per_s.set(fresh.backup_bytes_per_s.get());
        self.scrub_interval_ms.set(fresh.scrub_interval_ms.get());
        self.scrub_bytes_per_s.set(fresh.scrub_bytes_per_s.get());
        self.command_answers_bytes.set(fresh.command_answers_bytes.get());
    }
}

impl Default for CoreLimits {
    fn default() -> Self {
        Self {
            max_commit_bytes: 64 << 20,
            gate: GateLimits::default(),
            timing: TimingSettings::default(),
            commit_queue: 1024,
            commit_timeout: Duration::from_secs(30),
            report_queue: 4096,
            segment_bytes: 64 << 20,
            checkpoint_entries: 1000,
            checkpoint_interval: Duration::from_secs(5),
            compact_entries: 10_000,
            compact_bytes: 256 << 20,
            min_free_bytes: None,
            catch_up_bytes_per_s: (64 << 20).into(),
            backup_bytes_per_s: (32 << 20).into(),
            scrub_interval_ms: (6 * 3600 * 1000).into(),
            scrub_bytes_per_s: (64 << 20).into(),
            command_answers_bytes: (64 << 20).into(),
            consolidate_packs: 40,
            prune_interval: Duration::from_secs(6 * 3600),
            max_watchers: 20_000,
        }
    }
}

/// The first state of a new cluster.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    /// The cluster's name.
    pub cluster: String,
    /// The first account.
    pub admin: UserRecord,
    /// The first node's subcluster; `repos` must have a repository of this name.
    pub subcluster: RepoName,
    /// The repositories and the files of their first commits.
    pub repos: Vec<(RepoName, Vec<TemplateFile>)>,
}

/// Whether this node serves requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// It has applied what was committed before it started, and is in contact with the leader.
    Ready,
    /// Not yet, for this reason.
    Starting(String),
    /// It has started, but is cut off or does not keep up.
    NotReady(String),
    /// The cluster has a lower version, and something keeps it there. The node only replicates.
    Upgrading(String),
    /// It serves reads only: free space is below the reserve.
    ReadOnly(String),
    /// A write failed on a full disk. The node serves reads from what it has; the core has to be opened again
    /// once there is free space.
    DiskFull(String),
    /// Its state or objects are wrong or damaged, or it is no member any more. After damage it repairs itself
    /// and returns to service.
    OutOfService(String),
    /// This node failed for good. The process should end.
    Failed(String),
    Stopping,
}

impl Readiness {
    /// Why this node does not do everything that a member does, as its peers and operators read it.
    pub fn problem(&self) -> Option<String> {
        match self {
            Readiness::Ready => None,
            Readiness::Starting(why) => Some(ServerTrouble::Starting.text(why)),
            Readiness::NotReady(why) | Readiness::Upgrading(why) => Some(ServerTrouble::NotReady.text(why)),
            Readiness::ReadOnly(why) | Readiness::DiskFull(why) => Some(ServerTrouble::ReadOnly.text(why)),
            Readiness::OutOfService(why) => Some(why.clone()),
            Readiness::Failed(why) => Some(ServerTrouble::Failed.text(why)),
            Readiness::Stopping => Some(ServerTrouble::Stopping.text("")),
        }
    }
}

/// A node to register.
#[derive(Debug, Clone)]
pub struct RegisterNode {
    /// Its subcluster must exist. A registered node cannot move to another subcluster.
    pub record: NodeRecord,
    /// The public part of the one-time token to consume. The token must be valid and issued for the node's
    /// subcluster.
    pub token: Option<String>,
}

/// A member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub raft_id: u64,
    pub node: String,
    pub address: String,
    /// Voter or learner.
    pub voter: bool,
    /// The last log index that it is known to have, if this node leads.
    pub matched: Option<u64>,
    /// Why it is out of service, if it said so.
    pub out_of_service: Option<String>,
}

/// The Raft group as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The cluster's name.
    pub cluster: String,
    /// The leader's name, if one is known.
    pub leader: Option<String>,
    pub term: u64,
    /// The node that the leadership is pinned to.
    pub pinned: Option<String>,
    /// The last index applied on this node.
    pub applied: u64,
    /// The running hash of the state at that index, in hex.
    pub state_hash: String,
    /// Sorted by `raft_id`.
    pub members: Vec<Member>,
}

/// The commit that a revision specification resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolved {
    pub commit: Oid,
    /// The revision, if `main` ever pointed to this commit.
    pub revision: Option<u64>,
}

/// Figures for metrics. Counters never decrease.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CoreFigures {
    /// Commits, pushes and creations answered.
    pub requests: u64,
    /// Log entries that the Committer proposed for them.
    pub entries: u64,
    /// Requests in the Committer's queue.
    pub queued: u64,
    /// Time spent on validating and building commits.
    pub build_time: Duration,
    /// Time from proposing their entries until those were applied.
    pub propose_time: Duration,
    /// Entries applied since the start.
    pub applied_entries: u64,
    /// Time spent on applying them.
    pub apply_time: Duration,
    /// Syncs of the log.
    pub log_syncs: u64,
    /// Time spent on them.
    pub log_sync_time: Duration,
    /// The 99th percentile of the newest ones.
    pub log_sync_p99: Duration,
    /// Bytes written to the log.
    pub log_bytes: u64,
    /// Watchers of all kinds.
    pub watchers: usize,
    /// The last index applied.
    pub applied: u64,
    /// The last index in a durable checkpoint.
    pub durable: u64,
}

impl From<crate::entry::Head> for Resolved {
    fn from(head: crate::entry::Head) -> Self {
        Self { commit: head.commit, revision: Some(head.revision) }
    }
}
