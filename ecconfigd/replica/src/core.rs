//! The handle on the replicated core: the only part of it that `http/` imports.
//!
//! Invariants: every write goes through the Raft log and is answered after it was applied on this node; refs,
//! heads and targets are read from one immutable snapshot that is replaced as a whole after each applied
//! entry, so that no reader sees half of an update.

mod accounts;
mod alerts;
pub mod audit;
mod backup;
mod ca_key;
mod catchup;
mod certify;
mod connectivity;
mod contacts;
mod data_dir;
mod delegation;
mod disk;
pub(crate) mod forward;
pub(crate) mod health;
mod idempotency;
mod large_commit;
mod leadership;
mod lifecycle;
mod maintenance;
mod members;
mod metrics;
mod nodes;
mod options;
mod peers;
mod rate;
mod readiness;
mod reconciler;
mod reports;
mod rollouts;
mod subclusters;
#[cfg(test)]
pub(crate) mod test_group;
#[cfg(test)]
pub(crate) mod tests;
mod trials;
mod version;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::api::RevisionSpec;
use cluster::sync::{blocking, locked};
use openraft::async_runtime::watch::WatchReceiver as _;
use repos::{Oid, RefMap, Store};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

pub use self::certify::Certifier;
pub use self::contacts::{AgentStream, OpenWatch, Retried};
pub use self::data_dir::BOOTSTRAP_MARKER;
pub use self::delegation::CoreUplink;
pub use self::delegation::Order;
pub use self::disk::{has_free_space, reports_full_disk};
use self::forward::{ForwardedPush, LEADER_TIMEOUT, RETRY_INTERVAL, Write, WriteNode as _};
pub use self::idempotency::RequestKey;
pub use self::lifecycle::FIRST_RAFT_ID;
pub use self::members::JoinMember;
pub use self::options::{
    Bootstrap, CoreFigures, CoreLimits, CoreOptions, Group, Member, Readiness, RegisterNode, Resolved,
};
pub use self::rate::RateLimit;
use self::reports::Reporter;
use crate::actor::Actor;
pub use crate::commit::TemplateFile;
use crate::commit::{
    BatchBuilder, CommitAnswer, CommitQueue, CommitRequest, CommitterStats, Job, NewRepo, Propose as _, Proposer,
    PushJob, PushOutcome, PushPack, PushRequest, Verdict, dry_run, open_pack,
};
use crate::entry::{Author, Head, NodeName, Op, Outcome, RepoName, RepoRecord, RevisionRecord, UploadId};
use crate::error::{Error, Result};
use crate::peer;
use crate::raft::log::LogStore;
use crate::state::{RepoView, StateError, View};
use crate::watch::{Globs, TargetEvent, TargetWatch, Watch};

/// A handle on the core. Clones share the core.
#[derive(Clone)]
pub struct Core {
    inner: Arc<Inner>,
}

struct Inner {
    options: CoreOptions,
    raft_id: u64,
    proposer: Proposer,
    log: LogStore,
    committer_stats: Arc<CommitterStats>,
    /// `None` once the core stops.
    queue: Mutex<Option<CommitQueue>>,
    /// `None` once the core stops.
    reporter: Mutex<Option<Reporter>>,
    readiness: watch::Sender<Readiness>,
    stopping: CancellationToken,
    /// Calls other members; `None` without an identity.
    client: Option<peer::Client>,
    /// Answers other members' calls.
    peers: peer::Server,
    /// Why this node refuses writes, while its disk is full.
    disk_full: watch::Sender<Option<String>>,
    /// Issues certificates, once the server has set one.
    certifier: std::sync::OnceLock<std::sync::Weak<dyn Certifier>>,
    /// Compares this node's state and objects with the other members'.
    health: health::Health,
    /// When this node last received entries or a heartbeat from a leader.
    leader_contact: Arc<connectivity::LeaderContact>,
    /// Whether this node is isolated from the quorum or was removed from the group.
    connectivity: connectivity::Connectivity,
    /// When the nodes' agents were last heard.
    contacts: contacts::ContactBook,
    /// Commands to nodes.
    delegation: delegation::Delegation,
    tasks: tokio::sync::Mutex<Option<lifecycle::Tasks>>,
}

/// How long a request may wait until this node has applied what the leader had committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A server that processes an uploaded pack at this rate is slow, but works.
const SLOWEST_BYTES_PER_S: u64 = 1 << 20;

fn stopping() -> Error {
    Error::Unavailable("the server is stopping".into())
}

/// The result of an operation that is only ever done, not found, existing or refused.
fn check_done(outcome: Outcome, kind: &'static str, name: &str) -> Result<()> {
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
    // ── lifecycle (bootstrap, open and shutdown are in core/lifecycle.rs) ────────────────────────────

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
        let decided = |now: &Readiness| !matches!(now, Readiness::Starting(_));
        let _ = tokio::time::timeout(timeout, readiness.wait_for(decided)).await;
        match self.readiness() {
            Readiness::Ready => Ok(()),
            Readiness::Starting(why)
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
            leader: metrics.current_leader.and_then(name),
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

    #[cfg(test)]
    pub(crate) fn proposer(&self) -> Proposer {
        self.inner.proposer.clone()
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &crate::state::State {
        &self.inner.proposer.state
    }

    fn view(&self) -> Arc<View> {
        self.inner.proposer.state.view()
    }

    /// Proposes an operation that is only ever done, not found, existing or refused.
    async fn propose_simple(&self, actor: &Actor, op: Op, kind: &'static str, name: &str) -> Result<()> {
        check_done(self.writer(actor).propose_one(op).await?, kind, name)
    }

    // ── commits ──────────────────────────────────────────────────────────────────────────────────────

    /// Commits, through the leader if this node is a follower. Returns after the commit is applied on this
    /// node and visible to every read. Dropping the future does not cancel the commit.
    pub async fn commit(&self, actor: &Actor, request: CommitRequest) -> Result<CommitAnswer> {
        let limit_bytes = self.inner.options.limits.max_commit_bytes;
        if request.content_bytes() > limit_bytes {
            return Err(Error::TooLarge { what: "the commit".into(), limit_bytes });
        }
        self.commit_contents(actor, request).await
    }

    /// What a commit to one repository would do, and what a node would get of it. Judged on the state of this server.
    pub async fn dry_run(
        &self,
        actor: &Actor,
        request: CommitRequest,
        node: Option<NodeName>,
    ) -> Result<cluster::api::DryRun> {
        let (state, time_ms) = (self.inner.proposer.state.clone(), self.inner.proposer.wall_ms());
        let (gate, actor) = (self.inner.options.limits.gate, actor.clone());
        let judged = blocking(move || dry_run(state, gate, time_ms, &request, node.as_ref(), actor));
        judged.await.map_err(Error::internal)?
    }

    /// Executes a push whose pack was received. Refused refs are reported in the outcome, not as errors.
    pub async fn push(&self, actor: &Actor, request: PushRequest) -> Result<PushOutcome> {
        let file =
            request.quarantine.as_ref().and_then(|quarantine| quarantine.pack_file()).map(|path| path.to_owned());
        let (mut request, mut upload, mut verdict) = (request, None, None);
        let pack = match file {
            None => PushPack::None,
            Some(path) => {
                let opened = blocking(move || open_pack(&path)).await.map_err(Error::internal)?;
                match opened.map_err(Error::internal)? {
                    (_, Some(bytes)) => PushPack::Inline(bytes),
                    (file, None) => {
                        // Judged before the upload: a push that is refused anyway is not replicated.
                        (request, verdict) = match self.judge_before_upload(actor, request).await? {
                            Ok((request, verdict)) => (request, Some(verdict)),
                            Err(refused) => return Ok(refused),
                        };
                        let id = self.writer(actor).upload(tokio::fs::File::from_std(file)).await?;
                        upload = Some(id);
                        PushPack::Upload(id)
                    }
                }
            }
        };
        // With an outdated one, the objects would be checked once more in the queue, where other commits wait.
        let verdict = verdict.filter(|verdict| verdict.has_checked_push(&self.view(), &request.repo));
        let result = self.push_with(actor, PushJob { request, pack, verdict }).await;
        if let Some(id) = upload
            && !result.as_ref().is_ok_and(|outcome| outcome.refs.iter().any(|(_, result)| result.is_ok()))
        {
            self.writer(actor).abort_upload(id).await;
        }
        result
    }

    async fn push_with(&self, actor: &Actor, job: PushJob) -> Result<PushOutcome> {
        let forwarded = ForwardedPush::new(&job.request, &job.pack);
        if self.inner.proposer.raft.is_leader() {
            // Judged on the quarantine that the pack was received into.
            match self.enqueue(actor, |answer| Job::Push(Box::new(job), answer)).await {
                // The leadership has moved: the successor executes it.
                Err(Error::NotDone(_)) => {}
                done => return done,
            }
        }
        self.write(actor, Write::Push(Box::new(forwarded))).await?.pushed()
    }

    /// Judges a push before its pack is uploaded: returns it with the verdict, or the outcome if no ref can move.
    async fn judge_before_upload(
        &self,
        actor: &Actor,
        request: PushRequest,
    ) -> Result<std::result::Result<(PushRequest, Arc<Verdict>), PushOutcome>> {
        let (state, gate) = (self.inner.proposer.state.clone(), self.inner.options.limits.gate);
        let time_ms = self.inner.proposer.wall_ms();
        let actor = actor.clone();
        let judged = blocking(move || {
            let mut builder = BatchBuilder::new(state, gate, time_ms);
            builder.on_behalf_of(actor)?;
            let judged = builder.judge_push(&request, None)?;
            Ok(if judged.moves_refs() { Ok((request, builder.verdict_on(&judged))) } else { Err(judged.outcome) })
        });
        judged.await.map_err(Error::internal)?
    }

    /// Creates a repository whose first commit, revision 1, has these files. Idempotent under a key.
    pub async fn create_repo(
        &self,
        actor: &Actor,
        repo: &RepoName,
        author: &Author,
        files: Vec<TemplateFile>,
        key: Option<RequestKey>,
    ) -> Result<Head> {
        let create = async |key| self.create_with_key(actor, repo, author, files, key).await.map(Ok);
        self.idempotent(repo, author, key, create).await
    }

    async fn create_with_key(
        &self,
        actor: &Actor,
        repo: &RepoName,
        author: &Author,
        files: Vec<TemplateFile>,
        key: Option<String>,
    ) -> Result<Head> {
        let new = NewRepo { repo: repo.clone(), author: author.clone(), files, key: None };
        let write = match key {
            None => Write::Create(Box::new(new)),
            Some(key) => Write::CreateOnce { new: Box::new(new), key },
        };
        let answer = self.write(actor, write).await?.committed()?;
        let head = answer.repos.get(repo).map(|committed| committed.head);
        head.ok_or_else(|| Error::Internal(format!("the commit's answer lacks {repo}")))
    }

    /// Applies the limits that may change while the core runs: the [`Adjustable`](options::Adjustable) ones.
    pub fn adjust(&self, fresh: &CoreLimits) {
        self.inner.options.limits.adjust(fresh);
    }

    /// Why this node refuses writes, if its disk is full.
    pub fn read_only(&self) -> Option<String> {
        match &*self.inner.readiness.borrow() {
            Readiness::DiskFull(why) => Some(why.clone()),
            _ => self.inner.disk_full.borrow().clone(),
        }
    }

    /// An error if this node is out of service or its disk is full.
    pub fn ensure_writable(&self) -> Result<()> {
        self.out_of_service().or_else(|| self.read_only()).map_or(Ok(()), |why| Err(Error::NotDone(why)))
    }

    /// How long a write may take. The objects of an uploaded pack are checked, and stored by every server.
    fn write_timeout(&self, upload: Option<UploadId>) -> Duration {
        let bytes = upload.and_then(|id| self.inner.proposer.state.upload_bytes(id).ok()).unwrap_or(0);
        self.inner.options.limits.commit_timeout + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S)
    }

    /// Hands a job to the Committer and waits for its answer.
    async fn enqueue<T>(&self, actor: &Actor, job: impl FnOnce(oneshot::Sender<Result<T>>) -> Job) -> Result<T> {
        self.ensure_writable()?;
        let stopping = || Error::NotDone("the server is stopping".into());
        let queue = locked(&self.inner.queue).clone().ok_or_else(stopping)?;
        let (answer, answered) = oneshot::channel();
        let job = job(answer);
        let timeout = self.write_timeout(job.upload());
        queue.submit(actor, job)?;
        drop(queue);
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(result)) => result,
            // Shutdown has aborted the Committer. The log may have the entry, and another leader may commit it.
            Ok(Err(_)) if locked(&self.inner.queue).is_none() => {
                Err(Error::Unavailable("the server has stopped; the commit may still happen".into()))
            }
            Ok(Err(_)) => Err(Error::Internal("the Committer dropped the request".into())),
            Err(_) => Err(Error::Unavailable("the commit timed out; it may still happen".into())),
        }
    }

    /// Serves connections of other members; TLS has negotiated their protocol.
    pub fn peers(&self) -> &peer::Server {
        &self.inner.peers
    }

    // ── repositories ─────────────────────────────────────────────────────────────────────────────────

    /// Waits until this node has applied everything that was committed when the call began (Raft's
    /// ReadIndex). For linearizable reads without `min_revision`, such as git's ref advertisement. Continues
    /// at the next leader if the present one stops.
    pub async fn linearize(&self) -> Result<()> {
        let begun = tokio::time::Instant::now();
        loop {
            match peers::linearize(&self.inner.proposer, self.inner.raft_id, self.inner.client.as_ref()).await {
                Err(Error::Unavailable(_)) if begun.elapsed() < LEADER_TIMEOUT && !self.is_stopping() => {
                    self.sleep(RETRY_INTERVAL).await;
                }
                done => return done,
            }
        }
    }

    /// [`Core::linearize`] with a short timeout, for requests that have done nothing yet.
    pub async fn catch_up(&self) -> Result<()> {
        match tokio::time::timeout(CATCH_UP_TIMEOUT, self.linearize()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Error::Unavailable(why))) => Err(Error::NotDone(why)),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::NotDone("this server cannot catch up with the cluster at the moment".into())),
        }
    }

    /// All repositories by name.
    pub fn repos(&self) -> Vec<(RepoName, Arc<RepoRecord>)> {
        self.view().repos.iter().map(|(name, repo)| (name.clone(), repo.record.clone())).collect()
    }

    fn repo_view(&self, repo: &RepoName) -> Result<RepoView> {
        self.view().repos.get(repo).cloned().ok_or_else(|| Error::no_repo(repo))
    }

    pub fn repo(&self, repo: &RepoName) -> Result<Arc<RepoRecord>> {
        Ok(self.repo_view(repo)?.record)
    }

    /// The head of `main`.
    pub fn head(&self, repo: &RepoName) -> Result<Head> {
        Ok(self.repo_view(repo)?.record.head)
    }

    /// The heads of several repositories, all from one snapshot.
    pub fn heads(&self, repos: &[&RepoName]) -> Result<Vec<Head>> {
        let view = self.view();
        repos.iter().map(|name| view.head(name).ok_or_else(|| Error::no_repo(name))).collect()
    }

    /// All refs. Call [`Core::linearize`] first if a push to another node must be visible.
    pub fn refs(&self, repo: &RepoName) -> Result<Arc<RefMap>> {
        Ok(self.repo_view(repo)?.refs)
    }

    /// The object store.
    pub fn store(&self, repo: &RepoName) -> Result<Store> {
        Ok(self.repo_view(repo)?.store)
    }

    pub async fn revision(&self, repo: &RepoName, revision: u64) -> Result<RevisionRecord> {
        self.revision_record(repo, revision)
    }

    /// The same for work on blocking threads.
    pub fn revision_record(&self, repo: &RepoName, revision: u64) -> Result<RevisionRecord> {
        self.repo_view(repo)?;
        let found = self.inner.proposer.state.revision(repo, revision)?;
        found.ok_or_else(|| Error::NotFound { kind: "revision".into(), name: format!("r{revision} of {repo}") })
    }

    /// The revision whose head was this commit, if `main` ever pointed to it.
    pub fn revision_of(&self, repo: &RepoName, commit: Oid) -> Result<Option<u64>> {
        Ok(self.inner.proposer.state.revision_of(repo, commit)?)
    }

    /// Whether a revision has this author, `Name <mail>`. Reads the history from its end, and blocks.
    pub(crate) fn has_revision_by(&self, repo: &RepoName, author: &str) -> Result<bool> {
        let mut to = self.head(repo)?.revision;
        while to > 0 {
            let from = to.saturating_sub(999).max(1);
            let records = self.inner.proposer.state.revisions(repo, from, to)?;
            if records.iter().any(|record| record.author == author) {
                return Ok(true);
            }
            to = from - 1;
        }
        Ok(false)
    }

    /// Resolves `47`, `r47` or (a prefix of) a commit id. Unreachable commits are found by their full id
    /// only.
    pub async fn resolve(&self, repo: &RepoName, spec: &RevisionSpec) -> Result<Resolved> {
        let view = self.repo_view(repo)?;
        let hex = match spec {
            RevisionSpec::Number(number) if *number == view.record.head.revision && *number > 0 => {
                return Ok(Resolved { commit: view.record.head.commit, revision: Some(*number) });
            }
            RevisionSpec::Number(number) => match self.revision(repo, *number).await {
                Ok(record) => return Ok(Resolved { commit: record.commit, revision: Some(*number) }),
                // One abbreviated commit id in a hundred has no letter.
                Err(Error::NotFound { .. }) if *number >= 1_000_000 => number.to_string(),
                Err(error) => return Err(error),
            },
            RevisionSpec::Commit(hex) => hex.clone(),
        };
        let missing = || Error::NotFound { kind: "commit".into(), name: format!("{spec} in {repo}") };
        let found = blocking(move || {
            let reader = view.store.reader()?;
            match hex.parse::<Oid>() {
                Ok(id) => Ok(matches!(reader.header(id)?, Some((repos::ObjectKind::Commit, _))).then_some(id)),
                Err(_) => reader.commit_by_prefix(&hex),
            }
        });
        let found: repos::Result<Option<Oid>> = found.await.map_err(Error::internal)?;
        let commit = found.map_err(Error::internal)?.ok_or_else(missing)?;
        Ok(Resolved { commit, revision: self.revision_of(repo, commit)? })
    }

    /// Waits until this node has applied at least this revision (`min_revision`).
    pub async fn wait_revision(&self, repo: &RepoName, min_revision: u64, timeout: Duration) -> Result<()> {
        if self.head(repo)?.revision >= min_revision {
            return Ok(());
        }
        let mut progress = self.inner.proposer.state.hub().progress();
        let reached = async {
            loop {
                progress.borrow_and_update();
                if self.head(repo)?.revision >= min_revision {
                    return Ok(());
                }
                progress.changed().await.map_err(|_| stopping())?;
            }
        };
        tokio::select! {
            reached = tokio::time::timeout(timeout, reached) => match reached {
                Ok(result) => result,
                Err(_) => Err(Error::Unavailable(format!("{repo} is not at r{min_revision} here yet"))),
            },
            () = self.inner.stopping.cancelled() => Err(stopping()),
        }
    }

    /// Changes with every batch of entries that this node applies.
    pub fn applied_batches(&self) -> watch::Receiver<u64> {
        self.inner.proposer.state.hub().progress()
    }

    // ── watch and target ─────────────────────────────────────────────────────────────────────────────

    /// Follows a repository from the first revision after `after` (`None`: from now on) whose paths match one
    /// of the globs (none: all). `**` crosses directories, `*` and `?` do not; a directory's name matches
    /// everything in it. For a long poll take the first event only.
    pub fn watch(&self, repo: &RepoName, after: Option<u64>, globs: &[String]) -> Result<Watch> {
        self.repo_view(repo)?;
        let globs = Globs::new(globs).map_err(|error| Error::Invalid(error.to_string()))?;
        let state = self.inner.proposer.state.clone();
        Watch::new(state, repo.clone(), after, globs)
            .map_err(|_| Error::Overloaded { queue: "the list of watchers".into() })
    }

    /// The repository, for a client that may have seen a newer state on another node: if it is unknown here,
    /// this node catches up and looks again.
    pub async fn repo_or_catch_up(&self, repo: &RepoName) -> Result<Arc<RepoRecord>> {
        if let Ok(known) = self.repo(repo) {
            return Ok(known);
        }
        self.catch_up().await?;
        self.repo(repo)
    }

    /// Checks that a revision exists that a client has seen. If this node does not have it, it catches up
    /// first. If it is still missing, the client saw it in another history, and waiting for the number would
    /// skip all revisions until then.
    pub async fn ensure_revision(&self, repo: &RepoName, revision: u64) -> Result<()> {
        if self.head(repo)?.revision >= revision {
            return Ok(());
        }
        self.catch_up().await?;
        match self.head(repo)?.revision {
            newest if newest >= revision => Ok(()),
            newest => Err(Error::NotFound {
                kind: "revision".into(),
                name: format!("r{revision} of {repo}, which is at r{newest}"),
            }),
        }
    }

    /// The node's target, for an agent that knows the target with this serial. If this node has only older
    /// ones, it catches up first: an agent never returns to an older target because it switched servers.
    pub async fn target_at_least(&self, node: &NodeName, known: Option<u64>) -> Result<Arc<TargetEvent>> {
        let target = self.target(node)?;
        if known.is_none_or(|known| known <= target.record.serial) {
            return Ok(target);
        }
        self.catch_up().await?;
        self.target(node)
    }

    /// The target of a node.
    pub fn target(&self, node: &NodeName) -> Result<Arc<TargetEvent>> {
        let view = self.view();
        let subcluster = &view.nodes.get(node).ok_or_else(|| Error::no_node(node))?.subcluster;
        let targets = view.targets_of(subcluster).ok_or_else(|| Error::no_repo(subcluster))?;
        Ok(targets.of(node).clone())
    }

    /// Follows a node's target: the current one at once unless its serial is `after`, then every newer one.
    pub fn watch_target(&self, node: &NodeName, after: u64) -> Result<TargetWatch> {
        let subcluster = self.node(node)?.subcluster.clone();
        let watch = TargetWatch::new(self.inner.proposer.state.hub(), &subcluster, node, after);
        watch
            .map_err(|_| Error::Overloaded { queue: "the list of watchers".into() })?
            .ok_or_else(|| Error::no_repo(&subcluster))
    }
}
