//! Trial runs: what would become of an edit on this node if it were committed.
//!
//! A trial run makes the tries that the update to its commit would make, each up to its checks: first the whole, and after
//! each refusal the part that the [ties](crate::ties) leave. It refuses the edit as soon as a service that the edit changes
//! would be held. Each further try leaves out at least one more service, so the tries end.
//!
//! Invariant: a trial run records no failure, so it makes no difference to any update.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::changes::{CommitEffect, CommitPart};
use ec_wire::report::HeldService;
use ec_wire::{FailureCause, StepReport};

use super::{Agent, Purpose, list_of};
use crate::steps::{self, End, Run};
use crate::ties::{Refusals, Survey, Ties};
use crate::transition::Course;
use crate::{Action, Event, Failure, Heads, NodeRevisions, Observed, Refusal, TrialResult};

/// An edit, and what its tries have found so far.
#[derive(Debug, Default)]
pub(super) struct Trial {
    /// The newest revisions without the edit.
    committed: Heads,
    /// The revisions that its commit would make.
    edited: Heads,
    /// The services whose plans the edit changes. Known with the survey.
    changed: BTreeSet<String>,
    /// It has the edit as its last commit.
    survey: Option<Survey>,
    /// One for each try, oldest first.
    refusals: Vec<Refusal>,
    /// The other checks that have failed in the last try. An update would have ended before them.
    further_failures: Vec<Failure>,
    /// The services whose files the refused tries would have changed.
    affected: BTreeSet<String>,
    reports: Vec<StepReport>,
}

/// What follows from a refused try.
enum Next {
    Try(NodeRevisions),
    Refuse(String),
}

impl Agent {
    /// Begins a trial run of the edit between two sets of revisions, unless an update has not ended.
    pub fn start_trial(&mut self, committed: Heads, edited: Heads, seen: &Observed) -> Action {
        if !self.ledger.is_between_updates() {
            return Action::Answer(TrialResult::Busy);
        }
        let whole = NodeRevisions::whole(edited.clone());
        self.begin_trial_try(Trial { committed, edited, ..Trial::default() }, whole, seen)
    }

    pub(super) fn end_trial_try(&mut self, mut trial: Trial, mut run: Run, end: End, seen: &Observed) -> Action {
        let affected: Vec<String> = run.affected.iter().map(|service| service.name.clone()).collect();
        let refusal = match end {
            End::Refused(refusal) => refusal,
            End::Reached if !run.problems.is_empty() => {
                Refusal::new(run.problems.join("; "), FailureCause::Other.into())
            }
            End::Reached if !run.failed_checks.is_empty() => run.failed_checks.remove(0).into(),
            End::Reached => {
                let failed = trial.by_service().into_keys().collect();
                return Action::Answer(TrialResult::Accepted { actions: steps::planned_actions(&run), failed });
            }
            _ => return Action::Answer(TrialResult::Interrupted),
        };
        trial.refusals.push(refusal);
        trial.further_failures = run.failed_checks;
        trial.affected.extend(affected);
        trial.reports = run.reports;

        // A node that is updated by hand takes revisions only as a whole.
        if self.memory.settings.is_manual || !trial.can_split() {
            return Action::Answer(TrialResult::Refused(trial.all_failures()));
        }
        if trial.survey.is_none() {
            let steps = steps::survey_of_edit(trial.committed.clone(), trial.edited.clone());
            return self.chore(Purpose::TrialSurvey(Box::new(trial)), steps, seen);
        }
        self.continue_trial(trial, seen)
    }

    pub(super) fn end_trial_survey(&mut self, mut trial: Trial, run: Run, end: End, seen: &Observed) -> Action {
        if !matches!(end, End::Reached) {
            return Action::Answer(TrialResult::Interrupted);
        }
        if let (Some(survey), Some(Event::Names(changed))) = (run.survey, run.answer) {
            trial.set_survey(survey, changed);
        }
        self.continue_trial(trial, seen)
    }

    fn continue_trial(&mut self, trial: Trial, seen: &Observed) -> Action {
        let running = self.ledger.way_back.running(self.ledger.accepted());
        match trial.next(&running) {
            Next::Try(rest) => self.begin_trial_try(trial, rest, seen),
            Next::Refuse(why) => Action::Answer(TrialResult::Refused(why)),
        }
    }

    fn begin_trial_try(&mut self, mut trial: Trial, to: NodeRevisions, seen: &Observed) -> Action {
        let mut run = list_of(self.transition(Course::Trial, self.ledger.record.applied_serial, to));
        run.reports = std::mem::take(&mut trial.reports);
        self.running = Some((Purpose::Trial(Box::new(trial)), Box::new(run)));
        self.handle(Event::Done, seen)
    }
}

impl Trial {
    /// Adds the edit to the commits that the servers know.
    fn set_survey(&mut self, mut survey: Survey, changed: BTreeSet<String>) {
        let mut parts = Vec::new();
        for (repo, head) in &self.edited {
            if self.committed.get(repo) != Some(head) {
                parts.push(CommitPart { repo: repo.clone(), revision: head.revision, undone: None });
            }
        }
        if let Some(commits) = &mut survey.changes.commits {
            commits.push(CommitEffect { parts, services: changed.clone() });
        }
        self.survey = Some(survey);
        self.changed = changed;
    }

    fn next(&self, running: &NodeRevisions) -> Next {
        let Some(survey) = &self.survey else { return Next::Refuse(self.all_failures()) };
        let ties = Ties { running, target: &self.edited, survey, is_tree_ahead: false };
        let Some(split) = ties.split(&self.by_service(), &self.affected) else {
            return Next::Refuse(self.all_failures());
        };
        let mut blocked = split.revisions.held.clone();
        blocked.retain(|name, _| self.changed.contains(name));
        match (survey.changes.partial, blocked.is_empty()) {
            (true, true) => Next::Try(split.revisions),
            (true, false) => Next::Refuse(self.explain(&blocked)),
            (false, true) => Next::Refuse(format!(
                "{}; the edits wait for that, unless .rollout.toml has `partial = true`",
                self.all_failures()
            )),
            (false, false) => Next::Refuse(self.all_failures()),
        }
    }

    /// Whether each refusal is that of another service.
    fn can_split(&self) -> bool {
        self.by_service().len() == self.refusals.len()
    }

    fn by_service(&self) -> Refusals<'_> {
        self.refusals.iter().filter_map(|refusal| Some((refusal.service()?, refusal))).collect()
    }

    fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.refusals.iter().map(|refusal| &refusal.failure).chain(&self.further_failures)
    }

    fn all_failures(&self) -> String {
        let messages: Vec<&str> = self.failures().map(|failure| failure.message.as_str()).collect();
        messages.join("; ")
    }

    /// Says why these services of the edit would be held: their own failures, and those that they wait for.
    fn explain(&self, blocked: &BTreeMap<String, HeldService>) -> String {
        let mut concerned = self.changed.clone();
        concerned.extend(blocked.values().filter_map(|held| held.behind.clone()));
        let mut parts = Vec::new();
        for failure in self.failures() {
            if failure.cause().service.is_some_and(|service| concerned.contains(&service)) {
                parts.push(failure.message.clone());
            }
        }
        for (name, held) in blocked {
            if let Some(cause) = &held.behind {
                parts.push(format!("{name} waits for {cause}"));
            }
        }
        parts.join("; ")
    }
}
