//! Scrubbing: reading all objects from time to time, and fetching damaged or missing ones from other members.
//!
//! A scrub runs at an interval, on request, after an object was read that did not match its id, and after a
//! start that found a damaged pack. It verifies three things: the checksums of the state's database; the
//! checksums of the packs, which detect every flipped bit; and the id of every object that refs reach, which
//! detects missing ones. The last two are rate-limited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use repos::{Oid, Problem, ProblemKind, VerifyProgress};

use super::{Component, Core, SelfCheck, repair_backoff};
use crate::core::catchup::{self, CatchUpError};
use crate::core::rate::RateLimit;
use crate::entry::RepoName;
use crate::state::{RepoView, State, StateError};

/// How often the stores are asked whether they have read a damaged object.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a starting node waits for its log, which may restore missing objects, before it fetches them.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
/// Rounds of fetching until a repository is complete. Objects are fetched with all that they reach, so few
/// are needed.
const MAX_ROUNDS: usize = 6;
/// Shorter delays of a rate-limited scrub would cost more than they save.
const MIN_DELAY: Duration = Duration::from_millis(5);
/// How many problems a report names.
const MAX_PROBLEMS: usize = 20;

/// Why objects could not be verified or repaired.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ObjectsError {
    #[error(
        "{problem}, and there is no other member to fetch it from. Stop this node and restore repos/{repo}.git/objects \
         from a backup or a clone: files in objects/pack of any clone of {repo} will do"
    )]
    NoPeer { repo: RepoName, problem: String },
    #[error("{0} is still incomplete after {MAX_ROUNDS} rounds of fetching")]
    Incomplete(RepoName),
    #[error(transparent)]
    Fetch(#[from] CatchUpError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error("{repo} could not be read")]
    Store { repo: RepoName, source: repos::Error },
    #[error("the scrub was interrupted")]
    Interrupted,
    #[error("a blocking task failed")]
    Task(#[from] std::io::Error),
}

impl ObjectsError {
    fn store(repo: &RepoName) -> impl Fn(repos::Error) -> ObjectsError + Copy {
        move |source| ObjectsError::Store { repo: repo.clone(), source }
    }
}

/// The result of a scrub.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScrubReport {
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
    /// How the state's database is damaged, if it is.
    state: Option<String>,
    /// The first [`MAX_PROBLEMS`], the state's included.
    pub(crate) problems: Vec<String>,
    pub(crate) took: Duration,
}

impl ScrubReport {
    fn add_problem(&mut self, problem: String) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push(problem);
        }
    }
}

/// Counts read bytes and blocks the thread while it is ahead of the rate.
fn throttle(rate: &mut RateLimit, bytes: u64) {
    if let Some(ahead) = rate.spend(bytes).filter(|ahead| *ahead >= MIN_DELAY) {
        std::thread::sleep(ahead);
    }
}

fn describe(repo: &RepoName, problem: &Problem) -> String {
    let what = match &problem.kind {
        ProblemKind::Missing => "is missing".to_owned(),
        ProblemKind::Damaged(why) => format!("is damaged: {why}"),
    };
    format!("{repo}: object {} {what}", problem.id)
}

impl SelfCheck<'_> {
    /// Reads the database, every pack, and every object that refs reach, and takes the node out of service if
    /// it finds damage. `progress` gets the totals so far and interrupts the scrub by returning false.
    pub(crate) async fn scrub(
        self,
        mut progress: impl FnMut(&RepoName, VerifyProgress) -> bool + Send + 'static,
    ) -> Result<ScrubReport, ObjectsError> {
        let (state, stopping) = (self.core.inner.proposer.state.clone(), self.core.inner.stopping.clone());
        let mut rate = RateLimit::new(self.core.inner.options.limits.scrub_bytes_per_s.get());
        let work = blocking(move || {
            let (began, mut report) = (Instant::now(), ScrubReport::default());
            match state.check_database() {
                Err(error) if error.is_damage() => report.state = Some(error.to_string()),
                other => other?,
            }
            report.state.clone().into_iter().for_each(|why| report.add_problem(why));
            // One snapshot of the refs: packs that arrive from now on belong to later ones.
            let view = state.view();
            for (name, repo) in view.repos.iter() {
                let before = (report.objects, report.bytes);
                let mut go_on = |bytes: u64| {
                    throttle(&mut rate, bytes);
                    !stopping.is_cancelled()
                };
                let bad = repo.store.check_packs(&mut go_on).map_err(ObjectsError::store(name))?;
                for pack in &bad {
                    let file = pack.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    report.add_problem(format!("{name}: {file}: {}", pack.reason));
                }
                let (mut last, mut interrupted) = (0, false);
                let problems = repo.store.verify_with_progress(&repo.tips(), &mut |verified: VerifyProgress| {
                    throttle(&mut rate, verified.bytes - last);
                    last = verified.bytes;
                    (report.objects, report.bytes) = (before.0 + verified.objects, before.1 + verified.bytes);
                    let total = VerifyProgress { objects: report.objects, bytes: report.bytes };
                    interrupted = stopping.is_cancelled() || !progress(name, total);
                    !interrupted
                });
                for problem in problems.map_err(ObjectsError::store(name))? {
                    report.add_problem(describe(name, &problem));
                }
                if interrupted || stopping.is_cancelled() {
                    return Err(ObjectsError::Interrupted);
                }
            }
            report.took = began.elapsed();
            Ok(report)
        });
        let report = work.await??;
        *locked(&self.health.last_scrub) = Some(report.clone());
        if let Some(why) = &report.state {
            self.leave_service(Component::State, why.clone()).await;
        } else if let Some(first) = report.problems.first() {
            self.leave_service(Component::Objects, format!("its objects are damaged: {first}")).await;
            self.health.request_scrub();
        }
        Ok(report)
    }
}

/// Scrubs when due, and repairs damaged objects. Runs until the core stops.
pub(crate) async fn run(core: Core) {
    let (health, state) = (core.health(), core.inner.proposer.state.clone());
    let stopping = core.inner.stopping.clone();
    let mut damaged_reads: BTreeMap<RepoName, u64> = BTreeMap::new();
    let interval = || Duration::from_millis(core.inner.options.limits.scrub_interval_ms.get());
    let mut scrubbed = tokio::time::Instant::now();
    let mut backoff = repair_backoff();
    let mut wait = Duration::ZERO;
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL.max(wait)) => {}
            () = health.scrub_requested.notified() => {}
            () = stopping.cancelled() => return,
        }
        wait = Duration::ZERO;
        // Replacing the state includes the objects.
        if health.is_out_for(Component::State) {
            continue;
        }
        if !health.is_out_for(Component::Objects) {
            let damage_read = has_new_damaged_reads(&core, &mut damaged_reads);
            if !damage_read && scrubbed.elapsed() < interval() {
                continue;
            }
            scrubbed = tokio::time::Instant::now();
            match core.self_check().scrub(|_, _| true).await {
                Ok(report) => tracing::debug!(?report, "scrubbed all objects"),
                Err(error) => tracing::warn!("not all objects could be read: {}", Chain(&error)),
            }
            rewrite_damaged_snapshot(&core).await;
        }
        if health.is_out_for(Component::Objects) {
            // The log may restore the missing objects.
            let _ = core.timing().within(REPLAY_TIMEOUT, core.linearize()).await;
            match repair(&core).await {
                Ok(()) => {
                    // Reads from before the repair are accounted for.
                    has_new_damaged_reads(&core, &mut damaged_reads);
                    state.suspect_repos().iter().for_each(|repo| state.clear_suspect(repo));
                    core.self_check().return_to_service().await;
                    backoff.reset();
                }
                Err(error) => {
                    tracing::error!("this node stays out of service: {}", Chain(&error));
                    wait = backoff.next_delay();
                }
            }
        }
    }
}

/// Whether a store has read a damaged object since the last call. `known` has the counters by repository.
fn has_new_damaged_reads(core: &Core, known: &mut BTreeMap<RepoName, u64>) -> bool {
    let mut more = false;
    for (name, repo) in core.view().repos.iter() {
        let now = repo.store.damaged_reads();
        more |= known.insert(name.clone(), now).unwrap_or(0) != now;
    }
    more
}

/// Writes the snapshot file again if its checksum is wrong: the state that it was made of is still good.
async fn rewrite_damaged_snapshot(core: &Core) {
    let state = core.inner.proposer.state.clone();
    let done = blocking(move || {
        if state.snapshot_is_valid()? {
            return Ok(false);
        }
        state.build_snapshot().map(|_| true)
    });
    match done.await {
        Ok(Ok(true)) => tracing::error!("the snapshot on the disk was damaged and has been rewritten"),
        Ok(Ok(false)) | Err(_) => {}
        Ok(Err(error)) => tracing::error!("the snapshot on the disk could not be checked: {error}"),
    }
}

/// Quarantines damaged packs and fetches missing objects, until all repositories are complete.
pub(crate) async fn repair(core: &Core) -> Result<(), ObjectsError> {
    let names: Vec<RepoName> = core.view().repos.keys().cloned().collect();
    for name in names {
        repair_repository(core, &name).await?;
    }
    Ok(())
}

async fn repair_repository(core: &Core, name: &RepoName) -> Result<(), ObjectsError> {
    for _ in 0..MAX_ROUNDS {
        let (state, repo) = (core.inner.proposer.state.clone(), name.clone());
        let problems = blocking(move || match state.view().repos.get(&repo) {
            Some(view) => quarantine_damaged(&state, &repo, view),
            None => Ok(Vec::new()),
        });
        let problems = problems.await??;
        let Some(first) = problems.first() else { return Ok(()) };
        let problem = describe(name, first);
        let from = core.other_members();
        let (Some(client), false) = (&core.inner.client, from.is_empty()) else {
            return Err(ObjectsError::NoPeer { repo: name.clone(), problem });
        };
        let wants: Vec<Oid> = problems.iter().map(|problem| problem.id).collect();
        tracing::info!(repo = %name, objects = wants.len(), "fetching objects again: {problem}");
        catchup::fetch_completely(&core.inner.proposer.state, client, &from, name, &wants).await?;
    }
    Err(ObjectsError::Incomplete(name.clone()))
}

/// Quarantines the damaged packs of a repository and syncs the others. Returns the objects that are missing
/// or damaged then. Blocks.
pub(crate) fn quarantine_damaged(
    state: &State,
    name: &RepoName,
    repo: &RepoView,
) -> Result<Vec<Problem>, ObjectsError> {
    let store_error = ObjectsError::store(name);
    let quarantine = || state.quarantine_dir(&format!("packs-{name}"));
    let bad = repo.store.check_packs(&mut |_| true).map_err(store_error)?;
    if !bad.is_empty() {
        repo.store.quarantine_packs(&bad, &quarantine()?).map_err(store_error)?;
    }
    let tips = repo.tips();
    let mut problems = repo.store.verify(&tips).map_err(store_error)?;
    if problems.iter().any(|problem| matches!(problem.kind, ProblemKind::Damaged(_))) {
        // Valid checksums over wrong objects: the packs were written wrong, so none of them can be trusted.
        repo.store.quarantine_all_packs(&quarantine()?).map_err(store_error)?;
        problems = repo.store.verify(&tips).map_err(store_error)?;
    }
    // Fetched objects are in no log entry that a restart would replay.
    repo.store.sync().map_err(store_error)?;
    Ok(problems)
}
