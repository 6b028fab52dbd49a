//! Starts and stops the core.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::identity::ReloadingIdentity;
use ec_wire::sync::{blocking, locked};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{disk_probe, maintenance, readiness, reconciler, upgrade};
use crate::access::audit;
use crate::access::login_codes::CodeBook;
use crate::access::review::KnownReview;
use crate::commands::delegation;
use crate::commit::{BatchBuilder, CommitQueue, Decision, NewRepo, Proposer};
use crate::continuity::Guard;
use crate::continuity::network::Guarded;
use crate::core::connectivity::{Connectivity, LeaderContact, Metrics};
use crate::core::data_dir::{self, Identity};
use crate::core::options::{Bootstrap, CoreOptions, Readiness};
use crate::core::peers::PeerService;
use crate::core::{Core, Inner, continuity, disk, health, leadership, rebuild};
use crate::entry::{Author, NodeKind, NodeName, NodeRecord, Op, Outcome};
use crate::error::{Error, Result};
use crate::fleet::reports::ReportQueue;
use crate::fleet::{contacts, reports};
use crate::peer;
use crate::raft::election::Election;
use crate::raft::log::LogStore;
use crate::raft::network::Network;
use crate::raft::{RaftNode, config, pacemaker};
use crate::secrets::PlannedSecrets;
use crate::state::{Raft, State, StateMachine};
use crate::steering::rollout_task;

/// The Raft id of a new cluster's only voter.
pub const FIRST_RAFT_ID: u64 = 1;
/// How long shutdown waits for writes in flight, …
const WRITES_TIMEOUT: Duration = Duration::from_secs(5);
/// … and then for the other background tasks.
const TASKS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping leader waits for its successor.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// `None` once the core has stopped.
type RunningTasks = tokio::sync::Mutex<Option<Tasks>>;

/// The background tasks of a running core.
pub(crate) struct Tasks {
    committer: JoinHandle<()>,
    reporter: JoinHandle<()>,
    leadership: JoinHandle<()>,
    maintenance: JoinHandle<()>,
    readiness: JoinHandle<()>,
    reconciler: JoinHandle<()>,
    disk: JoinHandle<()>,
    probe: JoinHandle<()>,
    pacemaker: JoinHandle<()>,
    health: JoinHandle<()>,
    objects: JoinHandle<()>,
    contacts: JoinHandle<()>,
    continuity: JoinHandle<()>,
    rollouts: JoinHandle<()>,
    audit: JoinHandle<()>,
}

impl Core {
    /// Creates a cluster of this single node in an empty data directory and starts it. Returns when the first
    /// state is applied and durable. A directory that a killed bootstrap left is started over; one with a
    /// complete cluster is [`Error::Exists`].
    pub async fn bootstrap(options: CoreOptions, first: Bootstrap) -> Result<Core> {
        if !first.repos.iter().any(|(name, _)| *name == first.subcluster) {
            return Err(Error::Invalid(format!("the first node's subcluster {} has no repository", first.subcluster)));
        }
        let data = options.data.clone();
        let identity = Identity { version: 1, raft_id: FIRST_RAFT_ID, node: options.node.to_string() };
        blocking(move || data_dir::begin_bootstrap(&data, &identity)).await.map_err(Error::internal)??;
        let core = Core::start(options.clone(), FIRST_RAFT_ID, None).await?;
        match core.write_first_state(&options, first).await {
            Ok(()) => {}
            Err(error) => {
                core.shutdown().await;
                return Err(error);
            }
        }
        blocking(move || data_dir::finish_bootstrap(&options.data)).await.map_err(Error::internal)??;
        Ok(core)
    }

    /// Elects this node and writes repositories, admin, node and member as one log entry, then a checkpoint.
    async fn write_first_state(&self, options: &CoreOptions, first: Bootstrap) -> Result<()> {
        let raft = &self.inner.proposer.raft;
        let member = RaftNode { name: options.node.to_string(), address: options.address.clone() };
        let members = std::collections::BTreeMap::from([(FIRST_RAFT_ID, member)]);
        raft.initialize(members).await.map_err(Error::internal)?;
        self.wait_ready(Duration::from_secs(30)).await?;
        let state = self.inner.proposer.state.clone();
        let (options, time_ms) = (options.clone(), self.inner.proposer.wall_ms());
        let built = blocking(move || -> Result<_> {
            let mut builder = BatchBuilder::new(state, options.limits.gate, time_ms, crate::actor::Actor::Server)?;
            builder.prepend(Op::InitCluster { cluster: first.cluster.clone() });
            let author = author_of(&first);
            let global = u64::from(first.repos.iter().any(|(name, _)| name.is_global()));
            for (repo, files) in first.repos {
                let new = NewRepo { repo, author: author.clone(), files, key: None };
                if let Decision::Answered(Err(error)) = builder.create(&new, false) {
                    return Err(error);
                }
            }
            let mut batch = builder.finish()?;
            batch.ops.push(Op::PutUser(first.admin));
            let member = reconciler::first_member(&options, FIRST_RAFT_ID);
            let record = NodeRecord {
                name: options.node,
                subcluster: first.subcluster,
                kind: NodeKind::Server,
                raft_id: Some(FIRST_RAFT_ID),
                address: Some(options.address),
                joined_time_ms: time_ms,
                certificates: Vec::new(),
            };
            batch.ops.push(Op::RegisterNode { record, token: None });
            batch.ops.push(Op::PutMember(member));
            // Even a new cluster's log begins at the first version.
            batch.ops.extend(upgrade::raises(ec_wire::version::FIRST, &[FIRST_RAFT_ID].into(), global));
            Ok(batch)
        });
        let batch = built.await.map_err(Error::internal)??;
        if !batch.large.is_empty() {
            return Err(Error::TooLarge {
                what: "the packaged templates".into(),
                limit_bytes: crate::commit::INLINE_PACK_BYTES,
            });
        }
        let outcomes = self.inner.proposer.propose_at(batch.time_ms, batch.ops, batch.attachments).await?;
        let done = |outcome: &&Outcome| matches!(outcome, Outcome::Done | Outcome::Changed(_));
        if let Some(bad) = outcomes.iter().find(|outcome| !done(outcome)) {
            return Err(Error::Internal(format!("unexpected outcome for the first state: {bad:?}")));
        }
        self.checkpoint().await
    }

    /// Starts the core of an existing data directory without peers: no identity, no connections to other
    /// members.
    pub async fn open(options: CoreOptions) -> Result<Core> {
        Self::open_as(options, None).await
    }

    /// Starts the core of an existing data directory as the node of this identity. Returns as soon as it
    /// runs; it may not be ready yet.
    pub async fn open_with(options: CoreOptions, identity: Arc<ReloadingIdentity>) -> Result<Core> {
        Self::open_as(options, Some(identity)).await
    }

    async fn open_as(options: CoreOptions, tls: Option<Arc<ReloadingIdentity>>) -> Result<Core> {
        let data = options.data.clone();
        let node = options.node.clone();
        let read = move || rebuild::finish(&data, &node).and_then(|()| data_dir::read_identity(&data));
        let identity = blocking(read).await.map_err(Error::internal)??;
        if identity.node != options.node.as_str() {
            let text = format!("{} belongs to node {}, not {}", options.data.display(), identity.node, options.node);
            return Err(Error::Invalid(text));
        }
        Core::start(options, identity.raft_id, tls).await
    }

    /// An `async fn` is compiled in the crate that awaits it, with all tasks that it spawns. The box keeps Raft and the
    /// Committer in this crate, which is optimised for speed.
    #[inline(never)]
    fn start(
        options: CoreOptions,
        raft_id: u64,
        tls: Option<Arc<ReloadingIdentity>>,
    ) -> BoxFuture<'static, Result<Core>> {
        Box::pin(Self::load_and_spawn(options, raft_id, tls))
    }

    async fn load_and_spawn(options: CoreOptions, raft_id: u64, tls: Option<Arc<ReloadingIdentity>>) -> Result<Core> {
        let limits = options.limits.clone();
        let data = options.data.clone();
        let opened = blocking(move || -> Result<_> {
            let state = State::open(&data, limits.max_watchers).map_err(Error::internal)?;
            let log = LogStore::open(&data.join("raft"), limits.segment_bytes).map_err(Error::internal)?;
            // A log that does not continue the state, or misses entries that this node has acknowledged,
            // means that files were lost or mixed up: such a node must not vote.
            let view = state.view();
            let others_vote = view.membership.membership().voter_ids().any(|id| id != raft_id);
            log.check_covers(view.applied_index(), others_vote).map_err(Error::internal)?;
            log.check_reaches(view.applied_index()).map_err(Error::internal)?;
            Ok((state, log))
        });
        let (state, log) = opened.await.map_err(Error::internal)??;
        let limits = options.limits.clone();
        let config = config("eccluster", limits.compact_entries / 2).map_err(Error::internal)?;
        let election = Election::new(log.clone());
        election.timing.configure(limits.timing);
        let client = tls.map(|identity| {
            peer::Client::new(identity, raft_id, &options.address, options.peers.clone(), log.timing())
        });
        let (network, machine) = (Network::new(client.clone(), election.clone()), StateMachine::new(state.clone()));
        let run = u128::from_le_bytes(state.environment().random().map_err(Error::internal)?) as u64;
        let guard = Guard::new(raft_id, run, state.clone(), log.clone());
        let network = Guarded { network, guard: guard.clone() };
        let raft = Raft::new(raft_id, config, network.clone(), log.clone(), machine).await.map_err(Error::internal)?;
        let disk_full = watch::Sender::new(None);
        let leader_contact = Arc::<LeaderContact>::default();
        let proposer = Proposer { raft: raft.clone(), state: state.clone(), election: election.clone() };
        let service = PeerService::new(
            proposer.clone(),
            raft_id,
            guard.clone(),
            options.data.clone(),
            disk_full.subscribe(),
            leader_contact.clone(),
        );
        let pacemaker = pacemaker::run(raft, election, network);
        let (queue, committer) = CommitQueue::new(proposer.clone(), limits.gate, limits.commit_queue);
        let (report_queue, queued_reports) = ReportQueue::new(limits.report_queue);
        let (readiness, _) = watch::channel(Readiness::Starting("reading the log".into()));
        let stopping = CancellationToken::new();
        let inner = Arc::new(Inner {
            options: options.clone(),
            raft_id,
            proposer: proposer.clone(),
            log,
            committer_stats: queue.stats.clone(),
            queue: std::sync::Mutex::new(Some(queue)),
            effects: Default::default(),
            readiness: readiness.clone(),
            stopping: stopping.clone(),
            client: client.clone(),
            peers: peer::Server::new(service.clone()),
            disk_full: disk_full.clone(),
            certifier: std::sync::OnceLock::new(),
            health: health::Health::new(options.data.clone()),
            leader_contact,
            connectivity: Connectivity::default(),
            keeping_up: Default::default(),
            guard,
            memory: vec![
                Box::new(report_queue),
                Box::<PlannedSecrets>::default(),
                Box::<KnownReview>::default(),
                Box::<contacts::ContactBook>::default(),
                Box::<CodeBook>::default(),
                Box::<delegation::Delegation>::default(),
                Box::<upgrade::Obstacles>::default(),
                Box::<RunningTasks>::default(),
            ],
        });
        // Until now the service answered Raft's messages only; everything else needs the core.
        let _ = service.core.set(Arc::downgrade(&inner));
        let core = Core { inner };
        let suspects: Vec<String> = proposer.state.suspect_repos().iter().map(ToString::to_string).collect();
        if !suspects.is_empty() {
            // Replaying the log may restore the missing objects; until then nothing of them is served.
            let why = format!("packs of {} were damaged", suspects.join(", "));
            core.self_check().leave_service(health::Component::Objects, why).await;
        }
        disk::check(&proposer, &options.data, &options.limits, &disk_full).await;
        let spawn = |task| readiness::spawn_essential(&readiness, task);
        let tasks = Tasks {
            committer: spawn(committer.boxed()),
            reporter: spawn(reports::run(core.clone(), queued_reports).boxed()),
            leadership: spawn(leadership::follow_pin(proposer.clone(), raft_id, client, stopping.clone()).boxed()),
            maintenance: spawn(maintenance::run(core.clone()).boxed()),
            disk: spawn(disk::run(proposer, options.data, options.limits, disk_full, stopping).boxed()),
            probe: spawn(disk_probe::run(core.clone()).boxed()),
            pacemaker: spawn(pacemaker.boxed()),
            readiness: spawn(readiness::run(core.clone(), readiness.clone()).boxed()),
            reconciler: spawn(reconciler::run(core.clone()).boxed()),
            health: spawn(health::run(core.clone()).boxed()),
            objects: spawn(health::objects::run(core.clone()).boxed()),
            contacts: spawn(contacts::run(core.clone()).boxed()),
            continuity: spawn(continuity::run(core.clone()).boxed()),
            rollouts: spawn(rollout_task::run(core.clone()).boxed()),
            audit: spawn(audit::run(core.clone()).boxed()),
        };
        *core.memory::<RunningTasks>().lock().await = Some(tasks);
        Ok(core)
    }

    /// Begins the shutdown of a node that still serves requests: it is no longer ready, and a leader transfers
    /// the leadership. So the group does not wait while requests in flight finish here.
    pub async fn hand_over(&self) {
        self.set_stopping();
        // A change of the voters that has begun is completed first, see the reconciler.
        let complete = |now: &Metrics| !now.state.is_leader() || !is_changing_members(now);
        drop(
            self.inner
                .proposer
                .raft
                .wait(Some(self.timing().stretch(TRANSFER_TIMEOUT)))
                .metrics(complete, "no change of the members")
                .await,
        );
        if self.transfer_before_shutdown().await {
            // The successor has reached this node, so that it applies the results of its own clients' writes.
            drop(tokio::time::timeout(self.timing().stretch(TRANSFER_TIMEOUT), self.linearize()).await);
        }
    }

    fn set_stopping(&self) {
        self.inner.readiness.send_if_modified(|now| {
            let stops = !matches!(now, Readiness::Failed(_) | Readiness::Stopping);
            if stops {
                *now = Readiness::Stopping;
            }
            stops
        });
    }

    /// Refuses new work, finishes what is in flight, makes everything durable and ends watches. Idempotent.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        let mut tasks = self.memory::<RunningTasks>().lock().await;
        let Some(tasks) = tasks.take() else { return };
        self.set_stopping();
        self.memory::<delegation::Delegation>().close();
        inner.proposer.state.hub().close();
        // The Committer and the reporter end when the last sender is gone; queued work is finished first.
        drop(locked(&inner.queue).take());
        self.memory::<ReportQueue>().close();
        end_within(
            self.timing().stretch(WRITES_TIMEOUT),
            [("the Committer", tasks.committer), ("the reporter", tasks.reporter)],
        )
        .await;
        inner.stopping.cancel();
        // Aborting maintenance could interrupt a checkpoint. That is crash-safe, but waiting saves a log
        // replay.
        let others = [
            ("maintenance", tasks.maintenance),
            ("leadership", tasks.leadership),
            ("readiness", tasks.readiness),
            ("reconciler", tasks.reconciler),
            ("disk", tasks.disk),
            ("the probe of the disk", tasks.probe),
            ("health", tasks.health),
            ("objects", tasks.objects),
            ("contacts", tasks.contacts),
            ("the comparison of histories", tasks.continuity),
            ("rollouts", tasks.rollouts),
            ("the audit log", tasks.audit),
        ];
        end_within(self.timing().stretch(TASKS_TIMEOUT), others).await;
        self.transfer_before_shutdown().await;
        if let Err(error) = inner.proposer.raft.shutdown().await {
            tracing::error!("Raft did not stop cleanly: {error}");
        }
        tasks.pacemaker.abort();
        let _ = tasks.pacemaker.await;
        inner.peers.close().await;
        if let Err(error) = self.checkpoint().await {
            tracing::error!("the last checkpoint failed, the next start replays more of the log: {error}");
        }
        if let Err(error) = inner.log.close().await {
            tracing::error!("the log could not be closed: {error}");
        }
    }

    /// Stops like SIGKILL, as far as that is possible within a process.
    #[cfg(test)]
    pub(crate) async fn kill(&self) {
        let inner = &self.inner;
        let Some(tasks) = self.memory::<RunningTasks>().lock().await.take() else { return };
        inner.peers.close().await;
        inner.stopping.cancel();
        let _ = inner.proposer.raft.shutdown().await;
        inner.proposer.state.hub().close();
        drop(locked(&inner.queue).take());
        self.memory::<ReportQueue>().close();
        for task in [tasks.committer, tasks.reporter, tasks.maintenance, tasks.readiness, tasks.reconciler, tasks.disk]
        {
            let _ = task.await;
        }
        let _ = (tasks.health.await, tasks.objects.await, tasks.contacts.await);
        tasks.pacemaker.abort();
        let _ = (tasks.probe.await, tasks.pacemaker.await);
        let _ = tasks.continuity.await;
        let _ = tasks.rollouts.await;
        let _ = tasks.audit.await;
        let _ = inner.log.close().await;
    }

    /// Transfers the leadership before a leader stops, and waits until another node leads: the group is
    /// without a leader for milliseconds instead of an election timeout. Returns whether another node leads.
    async fn transfer_before_shutdown(&self) -> bool {
        let mut metrics = self.inner.proposer.raft.metrics();
        let Some(successor) = leadership::transfer_away(&self.inner.proposer, "this node is stopping", |_| true).await
        else {
            return false;
        };
        let own = Some(self.inner.raft_id);
        let transferred =
            async { while metrics.borrow_and_update().current_leader == own && metrics.changed().await.is_ok() {} };
        let done = tokio::time::timeout(self.timing().stretch(TRANSFER_TIMEOUT), transferred).await.is_ok();
        if done {
            tracing::info!(successor, "transferred the leadership");
        } else {
            tracing::warn!(successor, "the leadership transfer timed out; the other voters will elect a leader");
        }
        done
    }

    /// Makes everything applied so far durable outside the log.
    pub async fn checkpoint(&self) -> Result<()> {
        let state = self.inner.proposer.state.clone();
        blocking(move || state.checkpoint().map(drop)).await.map_err(Error::internal)?.map_err(Error::internal)
    }

    /// Writes a joining node's identity into its empty data directory. Idempotent for the same Raft id;
    /// refuses a directory that belongs to another member.
    pub fn prepare_joined(data: &Path, node: &NodeName, raft_id: u64) -> Result<()> {
        data_dir::write_identity(data, &Identity { version: 1, raft_id, node: node.to_string() })
    }
}

/// Waits for tasks to end and aborts those that time out. A write can stay pending forever, when its leader
/// lost the quorum or its successor cannot reach this node. Its client is answered "it may have happened",
/// and the next start learns the result from the log.
async fn end_within(limit: Duration, tasks: impl IntoIterator<Item = (&'static str, JoinHandle<()>)>) {
    let deadline = Instant::now() + limit;
    for (name, mut task) in tasks {
        match tokio::time::timeout_at(deadline, &mut task).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!("{name} did not end cleanly: {error}"),
            Err(_) => {
                tracing::warn!("{name} did not end in time and is aborted");
                task.abort();
                let _ = task.await;
            }
        }
    }
}

/// The author of a new cluster's first commits: its admin.
fn author_of(first: &Bootstrap) -> Author {
    let admin = &first.admin;
    let name = if admin.full_name.is_empty() { &admin.name } else { &admin.full_name };
    let email = if admin.email.is_empty() { format!("{}@{}", admin.name, first.cluster) } else { admin.email.clone() };
    Author { user: admin.name.clone(), name: name.clone(), email }
}

/// True during a joint consensus, and while a change without one is not committed.
fn is_changing_members(metrics: &Metrics) -> bool {
    let newest = &metrics.membership_config;
    newest.membership().get_joint_config().len() > 1 || newest.log_id() != metrics.committed_membership_config.log_id()
}
