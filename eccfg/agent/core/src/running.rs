//! A transition while it runs. Its steps have a fixed order, and each [`Course`] leaves some out:
//!
//! | step | update, repair | restore | resume | rollback | return |
//! |---|---|---|---|---|---|
//! | prepare, plan | yes | yes | yes | yes | yes |
//! | stage, check | yes | | | | |
//! | begin | yes | yes | | | yes |
//! | switch, activate, finish | yes | yes | yes | yes | yes |
//!
//! A course that leads forward ends at its first failure. One that leads back goes on, because nothing else would.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_api::{ReportState, StepReport};

use crate::failed_plans::FailedPlans;
use crate::{
    Action, Course, Ending, Entry, Event, Failure, Heads, Ledger, NodePlan, Observed, PendingUpdate, Planned, Refusal,
    Switched, Transition,
};

/// What earlier transitions have left that keeps a later one from loading a plan.
#[derive(Debug, Default)]
pub(crate) struct Restraints {
    pub(crate) failed_plans: FailedPlans,
    /// When each service last got new files. The first change of a burst is applied at once, and the others together.
    switched: BTreeMap<String, Instant>,
}

#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) transition: Transition,
    /// What an update records as its way back.
    pub(crate) entry: Option<Entry>,
    /// A further try at the same target follows the first one at once.
    pub(crate) skips_debounce: bool,
    pub(crate) planned: Planned,
    pub(crate) switched: Switched,
    pub(crate) steps: Vec<StepReport>,
    /// What has failed on a way back.
    pub(crate) problems: Vec<String>,
    step: Step,
}

/// The action whose result is awaited.
#[derive(Debug)]
enum Step {
    Prepare,
    Plan,
    Stage,
    Check,
    Abandon(End),
    Begin,
    Switch,
    Activate,
    Finish(Ending),
}

pub(crate) enum Progress {
    Act(Action),
    End(End),
}

#[derive(Debug)]
pub(crate) enum End {
    /// With the installer's remarks.
    Reached(Vec<String>),
    /// The machine had the plan already.
    Unchanged,
    /// No file has changed.
    Refused(Refusal),
    /// Files have changed, and have to be rolled back.
    Failed(Failure),
    /// This plan comes first.
    NeedsStage(NodePlan),
    Postponed(Duration),
    Interrupted,
}

impl Running {
    pub(crate) fn new(transition: Transition) -> Self {
        Self {
            transition,
            entry: None,
            skips_debounce: false,
            planned: Planned::default(),
            switched: Switched::default(),
            steps: Vec::new(),
            problems: Vec::new(),
            step: Step::Prepare,
        }
    }

    /// Whether it has recorded an update whose journal may not exist.
    pub(crate) fn is_beginning(&self) -> bool {
        matches!(self.step, Step::Begin)
    }

    pub(crate) fn advance(
        &mut self,
        event: Event,
        seen: &Observed,
        ledger: &mut Ledger,
        restraints: &mut Restraints,
    ) -> Progress {
        match (std::mem::replace(&mut self.step, Step::Prepare), event) {
            (Step::Abandon(end), _) => Progress::End(end),
            (Step::Prepare | Step::Plan | Step::Stage | Step::Check, Event::Interrupted) => {
                self.abandon(End::Interrupted)
            }
            (Step::Prepare | Step::Plan | Step::Stage, Event::Refused(why)) => self.abandon(End::Refused(why)),
            (Step::Prepare, Event::Postponed(wait)) => self.abandon(End::Postponed(wait)),
            (Step::Prepare, Event::NeedsStage(plan)) => self.abandon(End::NeedsStage(plan)),
            (_, Event::Interrupted) => Progress::End(End::Interrupted),
            (Step::Prepare, Event::Done) => self.act(Step::Plan, Action::Plan),
            (Step::Plan, Event::Planned(planned)) => self.after_plan(planned, seen, restraints),
            (Step::Stage, Event::Done) => self.act(Step::Check, Action::Check),
            (Step::Check, Event::Ran { steps, failure: Some(message) }) => {
                self.abandon(End::Refused(Failure { message, steps }.into()))
            }
            (Step::Check, Event::Ran { steps, failure: None }) => self.begin(steps, seen, ledger),
            (Step::Begin, Event::Done) => self.act(Step::Switch, Action::Switch),
            (Step::Switch, Event::Switched(switched)) => self.after_switch(switched, seen, ledger, restraints),
            (Step::Switch, Event::Refused(Refusal { failure, .. })) => {
                self.steps.extend(failure.steps);
                Progress::End(End::Failed(Failure { message: failure.message, steps: self.steps.clone() }))
            }
            (Step::Activate, Event::Ran { steps, failure }) => self.after_activation(steps, failure),
            (Step::Finish(Ending::Unchanged), Event::Finished(_)) => Progress::End(End::Unchanged),
            (Step::Finish(_), Event::Finished(remarks)) => Progress::End(End::Reached(remarks)),
            (step, event) => unreachable!("{event:?} is no answer to {step:?}"),
        }
    }

    fn after_plan(&mut self, planned: Planned, seen: &Observed, restraints: &Restraints) -> Progress {
        self.problems.extend(planned.problem.clone());
        self.planned = planned;
        let Transition { course, from, to, .. } = &self.transition;
        let changes_nothing = self.planned.affected.is_empty() && !self.planned.has_journal;
        match course {
            Course::Resume | Course::Rollback => return self.act(Step::Switch, Action::Switch),
            Course::Restore if changes_nothing => return self.finish(Ending::Unchanged),
            Course::Restore | Course::Return => return self.act(Step::Begin, Action::Begin),
            Course::Update | Course::Repair | Course::Trial => {}
        }
        if changes_nothing && from.runs_like(to) && seen.tree == *to.tree() {
            return self.finish(Ending::Unchanged);
        }
        if let Some(refusal) = restraints.failed_plans.repeated_by(&self.planned.affected) {
            return self.abandon(End::Refused(refusal.clone()));
        }
        match self.debounce(seen.now.instant, restraints) {
            Some(remaining) => self.abandon(End::Postponed(remaining)),
            None => self.act(Step::Stage, Action::Stage),
        }
    }

    /// Returns how long the affected services have to be spared another reload.
    fn debounce(&self, now: Instant, restraints: &Restraints) -> Option<Duration> {
        let mut remaining = Duration::ZERO;
        for service in &self.planned.affected {
            if let Some(last) = restraints.switched.get(&service.name) {
                remaining = remaining.max((*last + service.debounce).saturating_duration_since(now));
            }
        }
        (!remaining.is_zero() && !self.skips_debounce).then_some(remaining)
    }

    /// Records what an agent needs that is killed right after the switch: it must still reload the services, and must
    /// still be able to go back.
    fn begin(&mut self, steps: Vec<StepReport>, seen: &Observed, ledger: &mut Ledger) -> Progress {
        self.steps = steps;
        self.announce(ledger, ReportState::Checked);
        let affected = &self.planned.affected;
        if let Some(mut entry) = self.entry.take() {
            entry.services = affected.iter().map(|service| service.name.clone()).collect();
            entry.worked = entry.services.iter().filter(|name| seen.working.contains(*name)).cloned().collect();
            entry.dependants.clone_from(&self.planned.dependants);
            entry.dependants.retain(|name, _| seen.working.contains(name));
            entry.services.extend(self.planned.removed.iter().cloned());
            entry.needs_tree = self.planned.needs_tree;
            ledger.way_back.add(entry);
        }
        let active: Vec<String> = affected.iter().filter(|one| one.is_active).map(|one| one.name.clone()).collect();
        if !active.is_empty() || self.planned.has_journal {
            ledger.record.pending = Some(self.pending(active, &seen.tree));
        }
        self.act(Step::Begin, Action::Begin)
    }

    /// Returns the record of this transition. `tree` is where the working copy is.
    pub(crate) fn pending(&self, services: Vec<String>, tree: &Heads) -> PendingUpdate {
        let Transition { serial, from, to, .. } = &self.transition;
        PendingUpdate {
            serial: *serial,
            to: to.revisions.clone(),
            partial: (!to.is_whole()).then(|| to.clone()),
            from: if from.is_empty() { tree.clone() } else { from.tree().clone() },
            services,
            failure: None,
        }
    }

    fn after_switch(
        &mut self,
        switched: Switched,
        seen: &Observed,
        ledger: &mut Ledger,
        restraints: &mut Restraints,
    ) -> Progress {
        self.switched = switched;
        for service in &self.planned.affected {
            restraints.switched.insert(service.name.clone(), seen.now.instant);
        }
        if self.transition.course == Course::Rollback && !self.has_gone_back() {
            return self.finish(Ending::Rejected);
        }
        self.announce(ledger, ReportState::Applied);
        let steps = std::mem::take(&mut self.steps);
        self.act(Step::Activate, Action::Activate(steps))
    }

    /// Whether a rollback has given the services anything earlier to load.
    pub(crate) fn has_gone_back(&self) -> bool {
        self.switched.has_restored || (self.has_earlier_revision() && self.switched.conflict.is_none())
    }

    /// Whether a rollback leads to other revisions than those that have failed.
    pub(crate) fn has_earlier_revision(&self) -> bool {
        !self.transition.to.is_empty() && !self.transition.to.runs_like(&self.transition.from)
    }

    fn after_activation(&mut self, steps: Vec<StepReport>, failure: Option<String>) -> Progress {
        self.steps = steps;
        let course = self.transition.course;
        if let Some(message) = failure.clone().filter(|_| course.can_fail()) {
            return Progress::End(End::Failed(Failure { message, steps: self.steps.clone() }));
        }
        self.problems.extend(failure);
        self.finish(if course == Course::Rollback { Ending::Rejected } else { Ending::Accepted })
    }

    fn announce(&self, ledger: &mut Ledger, state: ReportState) {
        if self.transition.shows_progress() {
            ledger.announce(&self.transition.target(), state, self.steps.clone());
        }
    }

    fn finish(&mut self, ending: Ending) -> Progress {
        self.act(Step::Finish(ending), Action::Finish(ending))
    }

    fn abandon(&mut self, end: End) -> Progress {
        self.act(Step::Abandon(end), Action::Abandon)
    }

    fn act(&mut self, step: Step, action: Action) -> Progress {
        self.step = step;
        Progress::Act(action)
    }
}
