//! A list of steps while it runs.
//!
//! A step has [`Work`] for the driver, and says what follows from the answer: a change of the ledger, further steps that
//! come before the rest, or the end of the list. A step without work only decides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use config_documents::schema::downloads::Download;
use ec_wire::actions::Verb;
use ec_wire::{ReportState, StepReport};

use super::loading::Loading;
use super::package_warnings::Unreported;
use super::prerequisites;
use crate::difference::Difference;
use crate::failed_plans::FailedPlans;
use crate::ties::Survey;
use crate::transition::{Course, Transition};
use crate::work::files::{Compared, FileWork, Takeover};
use crate::{
    Discrepancy, Entry, Event, Failure, Footprint, Ledger, NodeRevisions, Observed, Progress, Refusal, Service,
    Services, Settings, Work,
};

pub(crate) struct Step {
    /// Empty if it concerns the whole node.
    service: String,
    work: Option<Work>,
    then: Then,
}

type Then = Box<dyn FnOnce(&mut Context<'_>, Event) + Send + Sync>;

/// Returns steps from what is known when their turn has come.
pub(crate) type Phase = fn(&mut Context<'_>) -> Vec<Step>;

/// What a step may read and change.
pub(crate) struct Context<'a> {
    pub(crate) run: &'a mut Run,
    pub(crate) ledger: &'a mut Ledger,
    pub(crate) memory: &'a mut Memory,
    pub(crate) seen: &'a Observed,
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

/// The steps that are left, and what the others have found.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) transition: Transition,
    queue: VecDeque<Step>,
    /// What follows from the work that the driver is performing.
    awaited: Option<Then>,
    end: Option<End>,

    pub(crate) from: Arc<Services>,
    pub(crate) to: Arc<Services>,
    pub(crate) difference: Difference,
    /// The servers have cleared `to` anew. True if they judge all later commits with its services.
    pub(crate) clearance: Option<bool>,
    /// The services whose `sources` have changed.
    pub(crate) renewed: BTreeSet<String>,
    /// By service: the installed packages that the update removes once its checks have passed.
    pub(crate) removing: BTreeMap<String, BTreeSet<String>>,
    /// The services that may lose their last file.
    pub(crate) may_empty: BTreeSet<String>,
    /// The services that an interim may have to bring first.
    pub(crate) changed_earlier: BTreeSet<String>,
    /// By service: the first installations, where the machine's own files are kept.
    pub(crate) takeovers: BTreeMap<String, Takeover>,
    pub(crate) compared: Compared,
    /// In the order of their reloads.
    pub(crate) affected: Vec<Arc<Service>>,
    /// The services that were healthy before any has loaded a file.
    pub(crate) healthy: BTreeSet<String>,
    /// Those of them that failed their probes just before the update.
    pub(crate) broken: BTreeSet<String>,
    /// The affected services that run with their new files already.
    pub(crate) in_effect: BTreeSet<String>,
    /// What an update records when it begins.
    pub(crate) entry: Option<Entry>,
    pub(crate) progress: Option<Progress>,
    /// Files may have changed, so a failure needs a rollback.
    pub(crate) has_begun: bool,
    /// A rollback has found installed files to restore.
    pub(crate) has_restored: bool,
    /// Why local edits keep a rollback from moving the working copy.
    pub(crate) conflict: Option<String>,
    pub(crate) loading: Loading,
    pub(crate) reports: Vec<StepReport>,
    /// What has happened to the units of each service. In a trial run, what their checks have announced.
    pub(crate) verbs: BTreeMap<String, Verb>,
    /// What has failed in a list that goes on after a failure.
    pub(crate) problems: Vec<String>,
    /// The checks that have failed in a trial run, in their order.
    pub(crate) failed_checks: Vec<Failure>,
    /// What an operator should know about the installed files.
    pub(crate) remarks: Vec<String>,
    /// What ties the services, if the list has asked for that.
    pub(crate) survey: Option<Survey>,
    /// The answer that a single step was run for.
    pub(crate) answer: Option<Event>,
}

#[derive(Debug)]
pub(crate) enum End {
    /// All steps are done.
    Reached,
    /// The machine had the plan already.
    Unchanged,
    /// No file has changed.
    Refused(Refusal),
    /// Files have changed, and have to be rolled back.
    Failed(Failure),
    /// These revisions come first.
    NeedsInterim(NodeRevisions),
    Postponed(Duration),
    Interrupted,
}

/// How far a list has come.
pub(crate) enum Advance {
    Perform(Work),
    End(End),
}

impl Step {
    /// Returns a step whose answer decides nothing, unless it is a failure.
    pub(crate) fn of(service: &str, work: impl Into<Work>) -> Self {
        Self { work: Some(work.into()), ..Self::deciding(service, |_| {}) }.after(|_| {})
    }

    /// The same for work that concerns no single service.
    pub(crate) fn of_node(work: impl Into<Work>) -> Self {
        Self::of("", work)
    }

    pub(crate) fn deciding(service: &str, decide: impl FnOnce(&mut Context<'_>) + Send + Sync + 'static) -> Self {
        Self { service: service.to_owned(), work: None, then: Box::new(|cx, _| decide(cx)) }
    }

    /// Returns a step that stands for those which `list` returns when their turn has come.
    pub(crate) fn listing(
        service: &str,
        list: impl FnOnce(&mut Context<'_>) -> Vec<Step> + Send + Sync + 'static,
    ) -> Self {
        Self::deciding(service, |cx| {
            let steps = list(cx);
            cx.next(steps);
        })
    }

    /// Returns a step that only changes the footprint. That is stored before the next work begins.
    pub(crate) fn recording(service: &str, change: impl FnOnce(&mut Footprint) + Send + Sync + 'static) -> Self {
        Self::deciding(service, |cx| change(&mut cx.ledger.footprint))
    }

    /// Takes what the work has found, and returns the steps that follow from it. A failure goes to [`Context::fail`].
    pub(crate) fn then<T: TryFrom<Event, Error = Event>>(
        self,
        follow: impl FnOnce(&mut Context<'_>, T) -> Vec<Step> + Send + Sync + 'static,
    ) -> Self {
        let service = self.service.clone();
        self.on_any_answer(move |cx, event| match T::try_from(event) {
            Ok(found) => {
                let steps = follow(cx, found);
                cx.next(steps);
            }
            Err(failure) => cx.fail(&service, failure),
        })
    }

    /// Like [`then`](Self::then), where no step follows.
    pub(crate) fn found<T: TryFrom<Event, Error = Event>>(
        self,
        note: impl FnOnce(&mut Context<'_>, T) + Send + Sync + 'static,
    ) -> Self {
        self.then(|cx, found| {
            note(cx, found);
            Vec::new()
        })
    }

    /// Decides after the work has succeeded.
    pub(crate) fn after(self, decide: impl FnOnce(&mut Context<'_>) + Send + Sync + 'static) -> Self {
        let service = self.service.clone();
        self.on_any_answer(move |cx, event| if is_failure(&event) { cx.fail(&service, event) } else { decide(cx) })
    }

    /// Takes a failure too.
    pub(crate) fn on_any_answer(self, then: impl FnOnce(&mut Context<'_>, Event) + Send + Sync + 'static) -> Self {
        Self { then: Box::new(then), ..self }
    }
}

fn is_failure(event: &Event) -> bool {
    matches!(event, Event::Obstacle(_) | Event::Refused(_) | Event::Postponed(_) | Event::Interrupted)
}

impl Run {
    pub(crate) fn new(transition: Transition, steps: Vec<Step>) -> Self {
        let has_begun = matches!(transition.course, Course::Resume | Course::Rollback | Course::Stay);
        Self { transition, queue: steps.into(), has_begun, ..Self::default() }
    }

    pub(crate) fn course(&self) -> Course {
        self.transition.course
    }

    /// Whether a rollback has given the services anything earlier to load.
    pub(crate) fn has_gone_back(&self) -> bool {
        self.has_restored || (self.has_earlier_revision() && self.conflict.is_none())
    }

    /// Whether a rollback leads to other revisions than those that have failed.
    pub(crate) fn has_earlier_revision(&self) -> bool {
        let Transition { from, to, is_partial, .. } = &self.transition;
        if *is_partial {
            let mut stopped = to.held.iter().filter(|(name, _)| !from.held.contains_key(*name));
            return stopped.any(|(_, held)| !held.runs.is_empty() && held.runs != from.revisions);
        }
        !to.is_empty() && !to.runs_like(from)
    }
}

impl Context<'_> {
    /// Takes the answer to the last work, and goes on until there is more work, or the list has ended.
    pub(crate) fn advance(&mut self, event: Event) -> Advance {
        if let Some(then) = self.run.awaited.take() {
            then(self, event);
        }
        while let Some(Step { work, then, .. }) = self.run.queue.pop_front() {
            let Some(work) = work else {
                then(self, Event::Done);
                continue;
            };
            self.run.awaited = Some(then);
            return Advance::Perform(work);
        }
        Advance::End(self.run.end.take().unwrap_or(End::Reached))
    }

    /// Lets these steps come before the rest.
    pub(crate) fn next(&mut self, steps: Vec<Step>) {
        for step in steps.into_iter().rev() {
            self.run.queue.push_front(step);
        }
    }

    /// Drops the next steps, as far as they belong to this service.
    pub(crate) fn skip(&mut self, service: &str) {
        while self.run.queue.pop_front_if(|step| !service.is_empty() && step.service == service).is_some() {}
    }

    /// Drops the rest of the list. Steps that are added afterwards still run.
    pub(crate) fn end(&mut self, end: End) {
        self.run.end = Some(end);
        self.run.queue.clear();
        if !self.run.has_begun {
            self.run.queue.push_back(Step::of_node(FileWork::Abandon));
        }
    }

    pub(crate) fn refuse(&mut self, mut refusal: Refusal) {
        if !self.run.has_begun {
            return self.end(End::Refused(refusal));
        }
        refusal.failure.steps.splice(..0, self.run.reports.clone());
        self.end(End::Failed(refusal.failure));
    }

    /// Takes the answer of work that has not succeeded.
    pub(crate) fn fail(&mut self, service: &str, event: Event) {
        match event {
            Event::Obstacle(obstacle) => prerequisites::meet_obstacle(self, service, obstacle),
            Event::Refused(refusal) => self.refuse(refusal),
            Event::Postponed(wait) => self.end(End::Postponed(wait)),
            Event::Interrupted => self.end(End::Interrupted),
            other => unreachable!("{other:?} is no answer to the last work"),
        }
    }

    /// Reports what an update is doing.
    pub(crate) fn announce(&mut self, state: ReportState, detail: String) {
        if matches!(self.run.course(), Course::Update | Course::Resume) {
            let steps = if state == ReportState::Fetched { Vec::new() } else { self.run.reports.clone() };
            self.ledger.announce(&self.run.transition.target(), state, detail, steps);
        }
    }

    /// Ends an update that waits for another program or for an operator. The agent stays free for newer targets.
    pub(crate) fn wait(&mut self, why: String, pause: Duration) {
        self.announce(ReportState::Fetched, why);
        self.end(End::Postponed(pause));
    }

    /// Returns the services that count while the list runs.
    pub(crate) fn plan(&self) -> Arc<Services> {
        Arc::clone(&self.run.difference.plan)
    }
}
