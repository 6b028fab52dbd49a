//! What every step may read and change. What one step hands to the next is an argument instead.
//!
//! Invariant: the ledger is stored before each piece of work. So what a step records, it records before it does it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config_documents::schema::downloads::Download;
use ec_wire::actions::Verb;
use ec_wire::{ReportState, StepReport};

use crate::failed_plans::FailedPlans;
use crate::refusal::warning_step;
use crate::transition::Transition;
use crate::{Discrepancy, Halt, Ledger, Machine, Observed, Services, Settings};

/// [`super`] gives it a method for each piece of work.
pub(crate) struct Context<'a> {
    pub(crate) machine: &'a mut dyn Machine,
    pub(crate) ledger: &'a mut Ledger,
    pub(crate) memory: &'a mut Memory,
    /// The machine after the last piece of work.
    pub(crate) seen: Observed,
    pub(crate) account: Account,
}

/// What the running list has done so far. It outlasts the list's early end.
#[derive(Default)]
pub(crate) struct Account {
    /// The services that it has found to be affected.
    pub(crate) affected: Vec<String>,
    pub(crate) reports: Vec<StepReport>,
    /// What has happened to the units of each service. In a trial run, what their checks have announced.
    pub(crate) verbs: BTreeMap<String, Verb>,
    /// What has failed in a list that goes on after a failure.
    pub(crate) problems: Vec<String>,
}

/// What one list leaves for later ones. A restart loses it.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) settings: Settings,
    /// The accepted plan.
    pub(crate) plan: Arc<Services>,
    pub(crate) failed_plans: FailedPlans,
    /// When each service last got new files, or was started with them. The first change of a burst is applied at once, and
    /// the others together.
    pub(crate) switched: BTreeMap<String, Instant>,
    /// The services for which packages were installed, and that have not loaded since.
    pub(crate) got_packages: BTreeSet<String>,
    /// After an operator's retry: the services that get one try to restore damaged releases and paths of `creates`.
    pub(crate) repairs: BTreeSet<String>,
    /// The services that have to load again for that.
    pub(crate) repaired: BTreeSet<String>,
    /// By service: the downloads of its last update, also if that has failed. `None` before the first update.
    pub(crate) wanted_releases: Option<BTreeMap<String, Vec<Download>>>,
    /// The services for which the last update has only installed files. Its rollback need not load them.
    pub(crate) unloaded: BTreeSet<String>,
    /// What an operator should know about the prerequisites, until a report has it.
    pub(crate) remarks: Vec<String>,
    /// By service: what its installations of packages have done, until a report has it.
    pub(crate) unreported: BTreeMap<String, Unreported>,
    /// How soon prerequisites are tried again, after an obstacle that is no fault of a commit.
    pub(crate) retry_pause: Option<Duration>,
    /// The services that wait for a source of packages, each with the package manager's message.
    pub(crate) failing_sources: BTreeMap<String, String>,
    /// The pause after the last `fetch`, if that has found no registry.
    pub(crate) fetch_pause: Option<Duration>,
    /// By service: what its proof has found before its last update.
    pub(crate) baselines: BTreeMap<String, Vec<Discrepancy>>,
    /// The serial of the last target, and the services that were broken before its first attempt.
    pub(crate) broken: Option<(u64, BTreeSet<String>)>,
    /// The serial of the last target whose fetch the servers have acknowledged.
    pub(crate) acknowledged: Option<u64>,
    /// After a failed clean-up: when it is repeated, and how long the pause is.
    pub(crate) clean_up_retry: Option<(Instant, Duration)>,
}

/// What installations of packages for one service have done.
#[derive(Default)]
pub(crate) struct Unreported {
    /// Each unit with its package.
    pub(crate) disabled: BTreeSet<(String, String)>,
    /// Those of the package manager.
    pub(crate) warnings: Vec<String>,
}

impl<'a> Context<'a> {
    pub(crate) async fn new(
        machine: &'a mut dyn Machine,
        ledger: &'a mut Ledger,
        memory: &'a mut Memory,
    ) -> Result<Self, Halt> {
        let seen = machine.observe().await?;
        Ok(Self { machine, ledger, memory, seen, account: Account::default() })
    }

    /// Fails unless the ledger is on disk. Other work goes on without that, as on a full disk.
    pub(crate) fn make_durable(&mut self) -> Result<(), Halt> {
        self.machine.store(self.ledger)
    }

    /// The same, except that going back never waits for a disk.
    pub(crate) fn make_durable_unless_returning(&mut self) -> Result<(), Halt> {
        if self.ledger.way_back.is_returning() { Ok(()) } else { self.make_durable() }
    }

    /// Reports what an update is doing.
    pub(crate) fn announce(&mut self, transition: &Transition, state: ReportState, detail: String) {
        if transition.course.is_update() {
            let steps = if state == ReportState::Fetched { Vec::new() } else { self.account.reports.clone() };
            self.ledger.announce(&transition.target(), state, detail, steps);
        }
    }

    /// Ends an update that waits for another program or for an operator. The agent stays free for newer targets.
    pub(crate) fn wait(&mut self, transition: &Transition, why: String, pause: Duration) -> Halt {
        self.announce(transition, ReportState::Fetched, why);
        Halt::Postponed(pause)
    }

    pub(crate) async fn begin_work(&mut self, name: &str, arguments: &dyn Debug) {
        // The log has the error, and the next piece of work writes again.
        let _ = self.machine.store(self.ledger);
        self.machine.begin_work(name, arguments, &self.account.reports).await;
    }

    pub(crate) async fn end_work<T, E: From<Halt>>(&mut self, result: Result<T, E>) -> Result<T, E> {
        match self.machine.observe().await {
            Ok(seen) => self.seen = seen,
            Err(halt) if result.is_ok() => return Err(halt.into()),
            // The first error is the cause.
            Err(_) => {}
        }
        result
    }
}

impl Account {
    /// Adds warnings that `--wait` shows.
    pub(crate) fn warn(&mut self, service: &str, step: &str, warnings: &[String]) {
        if !warnings.is_empty() {
            self.reports.push(warning_step(service, step, warnings));
        }
    }

    /// Adds one such warning, which the log gets too.
    pub(crate) fn warn_and_log(&mut self, service: &str, step: &str, warning: String) {
        tracing::warn!(service, "{warning}");
        self.warn(service, step, &[warning]);
    }

    /// A further try of a trial run repeats checks, whose output the client has already.
    pub(crate) fn report_once(&mut self, report: StepReport) {
        let is_same = |known: &StepReport| {
            known.service == report.service && known.ok == report.ok && known.output == report.output
        };
        if !self.reports.iter().any(is_same) {
            self.reports.push(report);
        }
    }

    /// Tells the client of a trial run something about a service.
    pub(crate) fn remark_once(&mut self, service: &str, output: String) {
        let service = service.to_owned();
        self.report_once(StepReport { service, step: "check".into(), ok: true, exit: None, duration_ms: 0, output });
    }

    pub(crate) fn has_run(&self, service: &str, step: &str) -> bool {
        self.reports.iter().any(|report| report.service == service && report.step == step)
    }

    /// Adds to what has happened to a service.
    pub(crate) fn note_verb(&mut self, service: &str, verb: Verb) {
        self.verbs.entry(service.to_owned()).and_modify(|known| *known = known.then(verb)).or_insert(verb);
    }
}
