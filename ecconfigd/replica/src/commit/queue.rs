//! The Committer's queue and its loop.
//!
//! Changes that the gate may need long for are validated beside the queue first ([`verdict`](super::verdict)).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use config_documents::DocumentKind;
use config_plan::gate::GateLimits;
use ec_wire::{Mistake, RevisionSpec};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use repos::{Content, Mode, TreeChange};
use tokio::sync::{mpsc, oneshot};

use super::build::{self, Batch, BatchBuilder, Decision, NewRepo};
use super::proposer::{Propose as _, Proposer};
use super::push::{PushPack, refuse_accepted};
use super::types::{CommitAnswer, CommitRequest, PushOutcome, PushRequest, RepoChange};
use super::verdict::Verdict;
use super::{INLINE_PACK_BYTES, gate_check};
use crate::actor::Actor;
use crate::entry::{Op, Outcome, PackSource, RepoName, UploadId};
use crate::error::{Error, Result};
use crate::raft::{RaftTypes, TypeConfig};
use crate::state::{State, View};

/// The most requests in one batch. With more, the first one would wait too long for the last one to be built.
const BATCH_REQUESTS: usize = 256;

/// Changes that are validated at the same time, each on a thread. More would only take the processors from the
/// others.
const VALIDATORS: usize = 4;
/// The same for changes that probably take next to no time. They do not wait for the others.
const BRIEF_VALIDATORS: usize = 2;

/// A batch that is built faster than this is not worth moving to another thread, …
const INLINE_TIME: Duration = Duration::from_millis(1);
/// … if it has no more bytes than this …
const INLINE_BYTES: u64 = 64 << 10;
/// … and no more files.
const INLINE_FILES: usize = 64;

type Answer<T> = oneshot::Sender<Result<T>>;

/// A push in the Committer's queue. Dropping it removes the quarantine.
pub(crate) struct PushJob {
    pub(crate) request: PushRequest,
    pub(crate) pack: PushPack,
    /// From validating it before its pack was uploaded.
    pub(crate) verdict: Option<Arc<Verdict>>,
}

pub(crate) enum Job {
    Commit(Box<CommitRequest>, Answer<CommitAnswer>),
    Push(Box<PushJob>, Answer<PushOutcome>),
    Create(Box<NewRepo>, Answer<CommitAnswer>),
}

impl Job {
    /// The upload with the pack of a push.
    pub(crate) fn upload(&self) -> Option<UploadId> {
        match self {
            Job::Push(push, _) => push.pack.upload(),
            Job::Commit(..) | Job::Create(..) => None,
        }
    }

    /// Answers it with an error. The client may have disconnected.
    fn refuse(self, error: Error) {
        match self {
            Job::Commit(_, answer) | Job::Create(_, answer) => drop(answer.send(Err(error))),
            Job::Push(_, answer) => drop(answer.send(Err(error))),
        }
    }
}

/// A job in the Committer's hands.
pub(super) struct Queued {
    pub(super) job: Job,
    pub(super) actor: Actor,
    /// From validating it beside the queue.
    pub(super) verdict: Option<Arc<Verdict>>,
}

impl Queued {
    pub(super) fn new(actor: Actor, mut job: Job) -> Self {
        let verdict = if let Job::Push(push, _) = &mut job { push.verdict.take() } else { None };
        Self { job, actor, verdict }
    }
}

/// Statistics of the Committer.
#[derive(Debug, Default)]
pub struct CommitterStats {
    /// Requests answered.
    pub requests: AtomicU64,
    /// Entries proposed for them.
    pub entries: AtomicU64,
    /// Requests in the queue.
    pub queued: AtomicU64,
    /// Time spent on validating and building commits, in nanoseconds.
    pub build_ns: AtomicU64,
    /// Time from proposing entries until they were applied, in nanoseconds.
    pub propose_ns: AtomicU64,
}

impl CommitterStats {
    fn add_answered(&self, requests: usize) {
        self.queued.fetch_sub(requests as u64, Ordering::Relaxed);
        self.requests.fetch_add(requests as u64, Ordering::Relaxed);
    }
}

fn add_elapsed(counter: &AtomicU64, since: Instant) {
    counter.fetch_add(u64::try_from(since.elapsed().as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

/// The sending end of the queue. The Committer ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct CommitQueue {
    /// Has as much space as `length`, so it is never full.
    jobs: mpsc::Sender<Queued>,
    /// The most jobs that wait, wherever they do: to be validated, or for the next batch.
    length: u64,
    pub(crate) stats: Arc<CommitterStats>,
}

impl CommitQueue {
    /// Creates the queue and the Committer's future, which the caller has to run. It ends when the queue is dropped
    /// and drained.
    pub(crate) fn new<C: RaftTypes>(
        proposer: Proposer<C>,
        limits: GateLimits,
        length: usize,
    ) -> (CommitQueue, impl Future<Output = ()> + Send + 'static) {
        let (jobs, receiver) = mpsc::channel(length);
        let stats = Arc::new(CommitterStats::default());
        let committer = Committer::of(proposer, limits, stats.clone());
        (CommitQueue { jobs, length: length as u64, stats }, committer.run(receiver))
    }

    /// Queues a job; [`Error::Overloaded`] if the queue is full.
    pub(crate) fn submit(&self, actor: &Actor, job: Job) -> Result<()> {
        let is_full = self.stats.queued.fetch_add(1, Ordering::Relaxed) >= self.length;
        let overloaded = || Error::Overloaded { queue: "the Committer's queue".into() };
        let queued = Queued::new(actor.clone(), job);
        let sent = if is_full {
            Err(overloaded())
        } else {
            self.jobs.try_send(queued).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => overloaded(),
                mpsc::error::TrySendError::Closed(_) => Error::NotDone("the server is stopping".into()),
            })
        };
        if sent.is_err() {
            self.stats.queued.fetch_sub(1, Ordering::Relaxed);
        }
        sent
    }
}

pub(super) struct Committer<C: RaftTypes = TypeConfig> {
    pub(super) proposer: Proposer<C>,
    pub(super) limits: GateLimits,
    pub(super) stats: Arc<CommitterStats>,
    /// The first jobs of the next batch: those that could not be in the same batch as others, and those that
    /// were validated meanwhile.
    pub(super) deferred: VecDeque<Queued>,
    brief: Validators,
    long: Validators,
    /// Whether the last batch was built in less than [`INLINE_TIME`].
    pub(super) last_was_fast: bool,
}

/// Jobs that are validated beside the queue, in the order of their arrival.
struct Validators {
    waiting: VecDeque<Queued>,
    /// At most `threads`. A job that was answered already is `None`.
    running: FuturesUnordered<BoxFuture<'static, Validated>>,
    threads: usize,
}

type Validated = io::Result<Option<Queued>>;

/// What a job needs before it is in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Nothing: it is validated while the batch is built.
    Direct,
    /// To be validated, which is certainly or probably brief.
    Brief,
    /// The gate may need long for it.
    Long,
}

impl Validators {
    fn new(threads: usize) -> Self {
        Self { waiting: VecDeque::new(), running: FuturesUnordered::new(), threads }
    }

    fn start(&mut self, validate: impl Fn(Queued) -> BoxFuture<'static, Validated>) {
        while self.running.len() < self.threads
            && let Some(queued) = self.waiting.pop_front()
        {
            self.running.push(validate(queued));
        }
    }

    /// A job that was validated by now. This also starts the new ones.
    fn next(&mut self) -> Option<Validated> {
        self.running.next().now_or_never().flatten()
    }
}

/// A job whose answer depends on the outcome of a proposed operation.
enum PendingAnswer {
    /// With the gate's notes.
    Commit(Answer<CommitAnswer>, usize, Vec<Mistake>),
    Push(Box<PushJob>, Answer<PushOutcome>, PushOutcome, usize),
}

/// The result of [`build`].
struct Built {
    batch: Result<Batch>,
    waiting: Vec<PendingAnswer>,
    deferred: VecDeque<Queued>,
    /// They have to be validated again, once this batch is applied.
    stale: Vec<Queued>,
}

impl<C: RaftTypes> Committer<C> {
    pub(super) fn of(proposer: Proposer<C>, limits: GateLimits, stats: Arc<CommitterStats>) -> Self {
        let (brief, long) = (Validators::new(BRIEF_VALIDATORS), Validators::new(VALIDATORS));
        Committer { proposer, limits, stats, deferred: VecDeque::new(), brief, long, last_was_fast: false }
    }

    async fn run(mut self, mut jobs: mpsc::Receiver<Queued>) {
        let mut is_open = true;
        loop {
            let batch = self.next_batch(&mut jobs);
            self.validate();
            if !batch.is_empty() {
                self.serve(batch).await;
                continue;
            }
            if !self.deferred.is_empty() {
                continue;
            }
            if !is_open && self.brief.running.is_empty() && self.long.running.is_empty() {
                return;
            }
            tokio::select! {
                // In a simulation, the order must not depend on chance.
                biased;
                Some(validated) = self.brief.running.next(), if !self.brief.running.is_empty() => self.take_validated(validated),
                Some(validated) = self.long.running.next(), if !self.long.running.is_empty() => self.take_validated(validated),
                job = jobs.recv(), if is_open => match job {
                    Some(queued) => self.admit(queued),
                    None => is_open = false,
                },
            }
        }
    }

    fn next_batch(&mut self, jobs: &mut mpsc::Receiver<Queued>) -> VecDeque<Queued> {
        let mut batch = VecDeque::new();
        let mut bytes = 0;
        while batch.len() < BATCH_REQUESTS && bytes < INLINE_PACK_BYTES {
            if let Some(queued) = self.deferred.pop_front() {
                bytes += approximate_bytes(&queued.job);
                batch.push_back(queued);
            } else if let Ok(queued) = jobs.try_recv() {
                self.admit(queued);
            } else {
                break;
            }
        }
        batch
    }

    /// Decides whether a new job is validated first.
    fn admit(&mut self, queued: Queued) {
        let next = match lane(&self.proposer.state.view(), &queued.job) {
            Lane::Direct => &mut self.deferred,
            Lane::Brief => &mut self.brief.waiting,
            Lane::Long => &mut self.long.waiting,
        };
        next.push_back(queued);
    }

    /// Starts validating jobs, and takes those that were validated.
    fn validate(&mut self) {
        let (proposer, limits, stats) = (&self.proposer, self.limits, &self.stats);
        let start = |queued| -> BoxFuture<'static, Validated> {
            let (state, time_ms, stats) = (proposer.state.clone(), proposer.wall_ms(), stats.clone());
            let environment = state.clone();
            let work = move || validate(state, limits, time_ms, &stats, queued);
            Box::pin(async move { environment.environment().blocking(work).await })
        };
        let mut all = Vec::new();
        loop {
            self.brief.start(start);
            self.long.start(start);
            let Some(validated) = self.brief.next().or_else(|| self.long.next()) else { break };
            all.push(validated);
        }
        all.into_iter().for_each(|validated| self.take_validated(validated));
    }

    fn take_validated(&mut self, validated: Validated) {
        match validated {
            Ok(queued) => self.deferred.extend(queued),
            // The client gets an error from its closed channel.
            Err(_) => {
                self.stats.add_answered(1);
                tracing::error!("validating a commit panicked");
            }
        }
    }

    /// Builds and proposes one batch, and answers its requests.
    pub(super) async fn serve(&mut self, jobs: VecDeque<Queued>) {
        let taken = jobs.len();
        let begin = Instant::now();
        let (state, limits, time_ms) = (self.proposer.state.clone(), self.limits, self.proposer.wall_ms());
        let environment = self.proposer.state.environment();
        // Small batches are built on this async thread. That is safe only if they take next to no time, so
        // the last one's time decides, too.
        let inline = self.last_was_fast && can_build_inline(&state.view(), &jobs);
        let since = environment.monotonic();
        let work = move || {
            // The batch is the server's. Each job in it has an actor of its own.
            let builder = BatchBuilder::new(state, limits, time_ms, Actor::Server).expect("the server has no account");
            build(builder, jobs)
        };
        let built = if inline { environment.inline(work).await } else { environment.blocking(work).await };
        self.last_was_fast = environment.monotonic().saturating_sub(since) < INLINE_TIME;
        let Ok(Built { batch, waiting, deferred, stale }) = built else {
            // The panic has dropped the answers' senders; the clients get an error from their closed
            // channels.
            self.stats.add_answered(taken);
            tracing::error!("building a batch of commits panicked");
            return;
        };
        add_elapsed(&self.stats.build_ns, begin);
        self.stats.add_answered(taken - deferred.len() - stale.len());
        // They come before those that were validated meanwhile.
        deferred.into_iter().rev().for_each(|queued| self.deferred.push_front(queued));
        match batch {
            Ok(batch) if batch.is_empty() => {}
            Ok(batch) => {
                self.stats.entries.fetch_add(1, Ordering::Relaxed);
                let first_change = batch.first_change;
                let begin = Instant::now();
                let outcomes = propose(&self.proposer, batch).await;
                add_elapsed(&self.stats.propose_ns, begin);
                for one in waiting {
                    one.answer(first_change, &outcomes);
                }
            }
            Err(error) => {
                let failed = Err(error);
                waiting.into_iter().for_each(|one| one.answer(0, &failed));
            }
        }
        // Requeue stale jobs at the front, so that retries do not starve.
        for queued in stale.into_iter().rev() {
            let is_brief = lane(&self.proposer.state.view(), &queued.job) == Lane::Brief;
            let validators = if is_brief { &mut self.brief } else { &mut self.long };
            validators.waiting.push_front(queued);
        }
    }
}

/// Proposes the batch, after uploading the packs that are too large for an entry.
async fn propose<C: RaftTypes>(proposer: &Proposer<C>, mut batch: Batch) -> Result<Vec<Outcome>> {
    for (repo, pack) in std::mem::take(&mut batch.large) {
        let upload = proposer.upload(pack).await?;
        batch.insert_pack(Op::Pack { repo, source: PackSource::Upload(upload) });
    }
    proposer.propose_at(batch.time_ms, batch.ops, batch.attachments).await
}

/// Whether building is certainly brief: a single commit of a few plain files on the current head. An older
/// base would have to be merged and found in the history, a document is validated for every node that reads it,
/// and any file may be part of a template.
pub(super) fn can_build_inline(view: &View, jobs: &VecDeque<Queued>) -> bool {
    let alone = jobs.front().filter(|_| jobs.len() == 1);
    let Some(Queued { job: Job::Commit(request, _), verdict, .. }) = alone else { return false };
    let is_validated = verdict.as_ref().is_some_and(|verdict| verdict.spares_queue());
    if request.is_deployment() || (!is_validated && !view.declarations.is_empty()) {
        return false;
    }
    let on_head = |(name, change): (&RepoName, &RepoChange)| {
        view.head(name).is_some_and(|head| match &change.base {
            RevisionSpec::Number(number) => *number == head.revision,
            RevisionSpec::Commit(hex) => hex.parse() == Ok(head.commit),
        })
    };
    let mut changes = request.repos.values().flat_map(|change| &change.changes);
    request.content_bytes() <= INLINE_BYTES
        && request.repos.values().map(|change| change.changes.len()).sum::<usize>() <= INLINE_FILES
        && request.repos.iter().all(on_head)
        && changes.all(is_plain_file)
}

/// The gate validates documents for all nodes that read them, and renders templates for those that install them.
/// Any file may be part of a template, but few are outside of the installed directories.
fn lane(view: &View, job: &Job) -> Lane {
    let request = match job {
        // What these change is not known yet.
        Job::Commit(request, _) if request.is_deployment() => return Lane::Long,
        Job::Push(..) => return Lane::Long,
        Job::Commit(request, _) => request,
        // No node has a new repository.
        Job::Create(..) => return Lane::Direct,
    };
    let mut changes = request.repos.values().flat_map(|change| &change.changes);
    let is_small = request.content_bytes() <= INLINE_BYTES && changes.clone().count() <= INLINE_FILES;
    match is_small && changes.all(is_plain_file) {
        true if view.declarations.is_empty() => Lane::Direct,
        true if !may_be_installed(&view.declarations.values().flat_map(|all| all.directories()).collect(), request) => {
            Lane::Brief
        }
        _ => Lane::Long,
    }
}

/// Whether a change is in one of these directories of the layers, or of a document that templates may read.
pub(super) fn may_be_installed(directories: &BTreeSet<&str>, request: &CommitRequest) -> bool {
    request.repos.iter().any(|(repo, change)| {
        change.changes.iter().any(|change| {
            let TreeChange::Put { path, .. } = change else { return true };
            let Ok(path) = std::str::from_utf8(path.as_bytes()) else { return true };
            let name = if repo.is_global() { Some(path) } else { path.split_once('/').map(|(_, name)| name) };
            let is_in = |directory: &&str| {
                name.and_then(|name| name.strip_prefix(*directory)).is_some_and(|rest| rest.starts_with('/'))
            };
            path.ends_with(".toml") || directories.iter().any(is_in)
        })
    })
}

/// Validates a job on the present state, and answers it if it is refused or changes nothing. Blocks.
fn validate(
    state: Arc<State>,
    limits: GateLimits,
    time_ms: u64,
    stats: &CommitterStats,
    queued: Queued,
) -> Option<Queued> {
    let begin = Instant::now();
    let former = queued.verdict.as_ref();
    let mut builder = match BatchBuilder::beside_queue(state, limits, time_ms, queued.actor.clone()) {
        Ok(builder) => builder,
        Err(error) => {
            queued.job.refuse(error);
            stats.add_answered(1);
            return None;
        }
    };
    let validated = match queued.job {
        Job::Commit(request, answer) => match builder.commit(&request, former) {
            Decision::Answered(result) => {
                drop(answer.send(result));
                None
            }
            _ => Some((Job::Commit(request, answer), builder.verdict.take())),
        },
        Job::Push(push, answer) => match builder.validate_push(&push.request, former) {
            Ok(validated) if validated.moves_refs() => {
                Some((Job::Push(push, answer), Some(builder.verdict_on(&validated))))
            }
            other => {
                drop(answer.send(other.map(|validated| validated.outcome)));
                None
            }
        },
        job @ Job::Create(..) => Some((job, None)),
    };
    add_elapsed(&stats.build_ns, begin);
    match validated {
        // Without a new verdict, the former one holds.
        Some((job, verdict)) => Some(Queued { job, verdict: verdict.or(queued.verdict), actor: queued.actor }),
        None => {
            stats.add_answered(1);
            None
        }
    }
}

/// Whether a change writes one file of which the gate checks only the content.
fn is_plain_file(change: &TreeChange) -> bool {
    match change {
        TreeChange::Put { path, mode, content: Content::Bytes(_) } => {
            let document =
                std::str::from_utf8(path.name()).is_ok_and(|name| DocumentKind::of_file_name(name).is_some());
            !document && *mode != Some(Mode::Symlink)
        }
        _ => false,
    }
}

/// The approximate number of bytes that a job adds to the entry.
fn approximate_bytes(job: &Job) -> u64 {
    match job {
        Job::Commit(request, _) => request.content_bytes(),
        Job::Push(push, _) => match &push.pack {
            PushPack::Inline(bytes) => bytes.len() as u64,
            _ => 0,
        },
        Job::Create(new, _) => new.files.iter().map(|file| file.content.len() as u64).sum(),
    }
}

/// Validates and builds all jobs. Blocks.
fn build(mut builder: BatchBuilder, jobs: VecDeque<Queued>) -> Built {
    let (mut waiting, mut stale) = (Vec::new(), Vec::new());
    let mut deferred = VecDeque::new();
    for Queued { job, actor, verdict } in jobs {
        if let Err(error) = builder.on_behalf_of(actor.clone()) {
            job.refuse(error);
            continue;
        }
        let known = verdict.as_ref();
        match job {
            Job::Commit(request, answer) => match builder.commit(&request, known) {
                Decision::Deferred => deferred.push_back(Queued { job: Job::Commit(request, answer), actor, verdict }),
                Decision::Stale => stale.push(Queued { job: Job::Commit(request, answer), actor, verdict }),
                Decision::Proposed(op) => waiting.push(PendingAnswer::Commit(answer, op, builder.take_notes(op))),
                Decision::Answered(result) => drop(answer.send(result)),
            },
            Job::Create(new, answer) => match builder.create(&new, true) {
                Decision::Deferred | Decision::Stale => {
                    deferred.push_back(Queued { job: Job::Create(new, answer), actor, verdict });
                }
                Decision::Proposed(op) => waiting.push(PendingAnswer::Commit(answer, op, Vec::new())),
                Decision::Answered(result) => drop(answer.send(result)),
            },
            Job::Push(push, answer) => match builder.push(&push.request, &push.pack, known) {
                (Decision::Deferred, _) => deferred.push_back(Queued { job: Job::Push(push, answer), actor, verdict }),
                (Decision::Stale, _) => stale.push(Queued { job: Job::Push(push, answer), actor, verdict }),
                (Decision::Proposed(op), Some(outcome)) => waiting.push(PendingAnswer::Push(push, answer, outcome, op)),
                (Decision::Proposed(_), None) => unreachable!("an accepted push has an outcome"),
                (Decision::Answered(result), _) => drop(answer.send(result)),
            },
        }
    }
    Built { batch: builder.finish(), waiting, deferred, stale }
}

impl PendingAnswer {
    fn answer(self, first_change: usize, outcomes: &Result<Vec<Outcome>>) {
        let outcome = |op: usize| match outcomes {
            Ok(outcomes) => outcomes.get(first_change + op).ok_or_else(|| Error::Internal("no outcome".into())),
            Err(error) => Err(error.clone()),
        };
        // The client may have disconnected; the commit stays.
        match self {
            PendingAnswer::Commit(answer, op, notes) => {
                drop(answer.send(outcome(op).and_then(|outcome| commit_answer(outcome, notes))))
            }
            PendingAnswer::Push(push, answer, planned, op) => {
                let result = outcome(op).and_then(|outcome| push_answer(&push.request.repo, planned, outcome));
                drop(answer.send(result));
            }
        }
    }
}

fn commit_answer(outcome: &Outcome, notes: Vec<Mistake>) -> Result<CommitAnswer> {
    match outcome {
        Outcome::Changed(heads) => Ok(build::answer(heads.clone(), false, notes)),
        Outcome::Replayed(heads) => Ok(build::answer(heads.clone(), true, Vec::new())),
        other => Err(change_error(other)),
    }
}

fn change_error(outcome: &Outcome) -> Error {
    match outcome {
        // Possible only if another leader moved the ref between validating and applying.
        Outcome::Stale { repo, name } => Error::NotDone(format!("{name} of {repo} moved meanwhile; try again")),
        Outcome::NotFound => Error::NotDone("a repository was deleted meanwhile; try again".into()),
        Outcome::Refused(why) => {
            let mistake = Mistake { message: why.clone(), ..empty_mistake() };
            Error::Refused { mistakes: vec![mistake] }
        }
        other => Error::Internal(format!("unexpected outcome for a change: {other:?}")),
    }
}

fn empty_mistake() -> Mistake {
    gate_check::file_mistake(&RepoName::global(), String::new(), String::new())
}

fn push_answer(repo: &RepoName, mut outcome: PushOutcome, done: &Outcome) -> Result<PushOutcome> {
    match done {
        Outcome::Changed(heads) => {
            let heads: &BTreeMap<_, _> = heads;
            if let Some((head, true)) = heads.get(repo) {
                outcome.head = Some(*head);
                outcome.lines.push(format!("{repo} is at r{} now", head.revision));
            }
        }
        Outcome::Stale { .. } => refuse_accepted(&mut outcome, "fetch first: it moved meanwhile"),
        Outcome::Refused(why) => refuse_accepted(&mut outcome, why),
        other => return Err(change_error(other)),
    }
    Ok(outcome)
}
