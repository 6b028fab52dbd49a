//! The lists that leave the accepted plan as it is: before the first transition of an attempt, after each one, and at the
//! attempt's end.

use super::{Agent, Purpose};
use crate::steps::{self, Run, Step};
use crate::transition::Transition;
use crate::work::files::FileWork;
use crate::work::node::NodeWork;
use crate::{Action, Event, Observed, Rest, Work};

/// How a transition has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settled {
    /// Its files stay.
    Accepted,
    /// The machine had all of it already.
    Unchanged,
    /// The former files are in place.
    Rejected,
}

impl Agent {
    /// Ends an attempt after [`abort`](Self::abort).
    pub fn close_after_error(&mut self, seen: &Observed) -> Action {
        self.close(Rest::Interrupted, seen)
    }

    /// Returns the steps that end an installation whose end was not recorded.
    pub(super) fn tidying(&self) -> Vec<Step> {
        vec![Step::of_node(FileWork::Complete), self.keeping_journals()]
    }

    /// Makes the machine follow the ledger after a transition, and then sends the recorded report.
    pub(super) fn settle(&mut self, settled: Settled, seen: &Observed) -> Action {
        let mut steps = Vec::new();
        match settled {
            Settled::Accepted => steps.push(Step::of_node(Work::Pass("agent.recorded"))),
            Settled::Rejected => steps.push(Step::of_node(Work::Pass("agent.given-up"))),
            Settled::Unchanged => {}
        }
        if settled != Settled::Unchanged {
            // Another attempt at the same target may be days later, with other servers.
            steps.push(Step::of_node(NodeWork::ForgetReach));
        }
        let accepted = self.ledger.accepted();
        if settled == Settled::Rejected || !accepted.is_whole() {
            steps.extend(steps::list(&[steps::restore_directories]));
        }
        // The update goes on after an interim, and still needs the prerequisites that a clean-up would take back.
        if settled == Settled::Rejected || !accepted.is_interim() {
            steps.extend(self.cleaning_up());
        }
        steps.extend(self.upkeep());
        steps.push(self.keeping_journals());
        // While the update goes on, the recorded report is still that of an earlier try.
        let goes_on = settled != Settled::Rejected && (accepted.is_interim() || self.pursuit.is_some());
        self.chore(if goes_on { Purpose::Chore } else { Purpose::Settle }, steps, seen)
    }

    /// Ends the attempt.
    pub(super) fn close(&mut self, rest: Rest, seen: &Observed) -> Action {
        // A pursuit without a refusal has nothing that the next attempt could not find out again.
        self.pursuit.take_if(|pursuit| !pursuit.has_refusal());
        if rest != Rest::Ended {
            let mut steps = vec![Step::of_node(FileWork::Abandon)];
            steps.extend(self.upkeep());
            return self.chore(Purpose::Close(rest), steps, seen);
        }

        let mut steps = Vec::new();
        // A package manager that waits for a mirror must not delay the way back from an unconfirmed commit.
        let is_free = self.ledger.is_between_updates() && self.ledger.way_back.deadline().is_none();
        if is_free && self.memory.clean_up_retry.is_some_and(|(due, _)| due <= seen.now.instant) {
            steps.extend(self.cleaning_up());
        }
        steps.extend(self.upkeep());
        steps.extend([self.keeping_journals(), Step::of_node(FileWork::ProtectEdits)]);
        if self.is_at_rest(seen) {
            steps.push(Step::of_node(FileWork::RemoveUnusedSecrets));
        }
        self.chore(Purpose::Close(rest), steps, seen)
    }

    /// Performs one piece of work, and keeps its answer.
    pub(super) fn ask(&mut self, purpose: Purpose, work: Work, seen: &Observed) -> Action {
        let step = Step::of_node(work).on_any_answer(|cx, event| match event {
            Event::Postponed(_) | Event::Interrupted => cx.fail("", event),
            answer => cx.run.answer = Some(answer),
        });
        self.running = Some((purpose, Box::new(Run::new(Transition::default(), vec![step]))));
        self.handle(Event::Done, seen)
    }

    pub(super) fn chore(&mut self, purpose: Purpose, steps: Vec<Step>, seen: &Observed) -> Action {
        self.chore_at(self.ledger.record.applied_serial, purpose, steps, seen)
    }

    /// Runs steps with the accepted plan. `serial` is that of the target which commands are told about.
    pub(super) fn chore_at(&mut self, serial: u64, purpose: Purpose, mut steps: Vec<Step>, seen: &Observed) -> Action {
        steps.insert(0, Step::listing("", steps::read_accepted));
        self.running = Some((purpose, Box::new(Run::new(Transition { serial, ..Transition::default() }, steps))));
        self.handle(Event::Done, seen)
    }

    fn cleaning_up(&self) -> Vec<Step> {
        steps::list(if self.memory.settings.is_managed { steps::CLEAN_UP } else { &[] })
    }

    fn upkeep(&self) -> Vec<Step> {
        if !self.ledger.is_between_updates() {
            return Vec::new();
        }
        let mut steps = steps::list(steps::UPKEEP);
        steps.push(steps::review_readiness(self.is_complete()));
        steps
    }

    fn keeping_journals(&self) -> Step {
        Step::of_node(FileWork::KeepJournals(self.ledger.way_back.numbers()))
    }
}
