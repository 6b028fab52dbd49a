//! Chooses what is due. An attempt goes through these questions, and begins again at the top after each action:
//!
//! 1. Was a return or an update interrupted? It is brought to an end.
//! 2. Has a reboot removed installed files? They are restored.
//! 3. Is an unconfirmed commit overdue on a node that hears no leader? The node goes back, and stays there.
//! 4. Has a service failed during the hold of its ring? The node goes back.
//! 5. Does the node lack its target? It [pursues](crate::pursuit) it.
//! 6. May installed files differ from the accepted plan? They are repaired.
//!
//! It makes no difference what has moved the working copy. A revision that was pulled or committed on this node goes
//! through the same services, because the agent compares with the plan that it has accepted.

mod endings;

use std::time::{Duration, Instant};

use cluster_api::changes::CommitEffect;
use cluster_api::{Fact, FailureCause, NodeFailure, ReportState, StepReport, Target};

use crate::entry::verified_by;
use crate::plan::target_at;
use crate::pursuit::{Next, Pursuit};
use crate::returns::Return;
use crate::running::{Progress, Restraints, Running};
use crate::{
    Action, Affected, Course, Ending, Entry, Event, Failure, Followed, Heads, Ledger, NodePlan, Observed,
    PendingUpdate, Refusal, Rest, Situation, Transition,
};

#[derive(Debug)]
pub struct Agent {
    pub ledger: Ledger,
    attempt: Attempt,
    awaited: Awaited,
    pursuit: Option<Pursuit>,
    restraints: Restraints,
    /// The services that the last accepted update has changed.
    loaded: Vec<Affected>,
    /// The revisions whose plan the installed files are known to be, with the present `agent.toml`.
    planned_at: Option<Heads>,
    /// The installed files may differ from the accepted plan: after a start, a change of `agent.toml`, or when an
    /// operator discards an edit.
    is_install_due: bool,
    is_restore_due: bool,
    is_verify_due: bool,
}

/// What holds from the beginning of an attempt to its rest.
#[derive(Debug, Default)]
struct Attempt {
    situation: Situation,
    is_tidy: bool,
    /// Chosen once, because that of a manual node would change with a rollback.
    target: Option<Target>,
    /// The running rollback is that of a repair.
    is_repairing: bool,
    /// The services of the update that is being rolled back.
    tried: Vec<Affected>,
    has_recovered: bool,
    /// The commits that the running try leaves out.
    held_commits: Vec<CommitEffect>,
    /// The steps and remarks of the stages so far, for the report about the last one.
    staged_steps: Vec<StepReport>,
    staged_remarks: Vec<String>,
}

/// The action whose result comes next.
#[derive(Debug, Default)]
enum Awaited {
    /// One whose result decides nothing.
    #[default]
    Chore,
    Settle,
    Fetch,
    Survey,
    DropEdits(String),
    Reverify(Box<Entry>, Target),
    Transition(Box<Running>),
}

impl Agent {
    /// Returns an agent at its start. A rejected target gets another try.
    pub fn new(ledger: Ledger) -> Self {
        let mut agent = Self {
            ledger,
            attempt: Attempt::default(),
            awaited: Awaited::Chore,
            pursuit: None,
            restraints: Restraints::default(),
            loaded: Vec::new(),
            planned_at: None,
            is_install_due: false,
            is_restore_due: true,
            is_verify_due: false,
        };
        agent.retry_failed();
        agent
    }

    /// Begins an attempt to take the node to its newest target.
    pub fn start(&mut self, situation: Situation, seen: &Observed) -> Action {
        self.attempt = Attempt { situation, ..Attempt::default() };
        self.awaited = Awaited::Chore;
        self.handle(Event::Done, seen)
    }

    /// Takes the result of the last action, and returns the next one.
    pub fn handle(&mut self, event: Event, seen: &Observed) -> Action {
        self.ledger.installs.clone_from(&seen.installs);
        match (std::mem::take(&mut self.awaited), event) {
            (Awaited::Transition(running), event) => return self.advance(running, event, seen),
            (_, Event::Interrupted) => return self.rest(Rest::Interrupted),
            (_, Event::Postponed(wait)) => return self.rest(Rest::Postponed(wait)),
            (Awaited::Chore, _) => {}
            // Only now: a client that waits for "healthy" finds an agent that has finished.
            (Awaited::Settle, _) => self.ledger.publish(),
            (Awaited::Fetch, Event::Fetched(reverted)) => self.pursuit().reverted = Some(reverted),
            (Awaited::Survey, Event::Surveyed(survey)) => self.pursuit().set_survey(survey, seen.now.instant),
            (Awaited::DropEdits(service), Event::EditsDropped(has_dropped)) => {
                self.restraints.failed_plans.retain(|name| !has_dropped || name != service);
                self.pursuit().note_dropped_edits(service, has_dropped);
            }
            (Awaited::Reverify(entry, target), Event::Ran { steps, failure }) => match failure {
                Some(why) => self.fail_in_hold(*entry, target, &why, steps, seen),
                // It had failed for a moment.
                None if !steps.is_empty() => self.ledger.publish(),
                None => {}
            },
            (awaited, event) => unreachable!("{event:?} is no answer to {awaited:?}"),
        }
        self.decide(seen)
    }

    /// Ends an attempt whose last action has failed with an error. The next attempt goes on from the ledger.
    pub fn abort(&mut self) {
        if matches!(std::mem::take(&mut self.awaited), Awaited::Transition(running) if running.is_beginning()) {
            self.forget_unbegun();
        }
        self.pursuit.take_if(|pursuit| !pursuit.has_refusal());
    }

    /// Forgets a recorded update whose journal has not begun. It has changed nothing.
    pub fn forget_unbegun(&mut self) {
        self.ledger.record.pending.take_if(|pending| pending.failure.is_none());
    }

    /// Says whether only an operator moves the working copy.
    pub fn set_manual(&mut self, is_manual: bool) {
        self.ledger.is_manual = is_manual;
    }

    /// Lets the next attempt compare all installed files, if the node has any or should have.
    pub fn expect_installation(&mut self, installs: bool) {
        self.is_install_due = installs || !self.ledger.way_back.went_back().is_empty();
        self.planned_at = None;
    }

    /// Lets the next attempt remove a file that must be absent, and has come back.
    pub fn expect_removal(&mut self) {
        self.is_install_due = true;
    }

    /// Lets the next attempt repeat `verify` of the services that the running rollout has changed.
    pub fn expect_verification(&mut self) {
        self.is_verify_due = true;
    }

    /// Gives the rejected target and every failed plan another try.
    pub fn retry_failed(&mut self) {
        self.ledger.record.rejected = None;
        self.pursuit = None;
        self.restraints.failed_plans.clear();
    }

    /// Gives a target another try whose obstacle may have gone. Returns false if there is none.
    pub fn retry_blocked(&mut self) -> bool {
        let was_blocked = self.ledger.record.rejected.take_if(|rejected| rejected.is_transient).is_some();
        if was_blocked {
            self.pursuit = None;
        }
        was_blocked
    }

    /// Returns how long it is until the agent has work without any event.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        self.pursuit.as_ref()?.paused_until()?.checked_duration_since(now)
    }

    /// Whether the machine may differ from the accepted plan for other reasons than commits.
    pub fn is_install_due(&self) -> bool {
        self.is_install_due
    }

    /// Whether all services have accepted their files.
    pub fn is_complete(&self) -> bool {
        let record = &self.ledger.record;
        !self.is_install_due && !record.applied.is_empty() && record.partial.is_none()
    }

    /// Whether no update is due, and none can be taken back.
    pub fn is_at_rest(&self, seen: &Observed) -> bool {
        let Some(newest) = &self.attempt.situation.newest else { return false };
        let is_due = !self.ledger.is_manual && self.needs_update(&newest.target, seen);
        !is_due && self.ledger.way_back.entries().is_empty()
    }

    /// Returns the transition of a trial run, unless an update has not ended.
    pub fn trial(&self, heads: Heads) -> Option<Transition> {
        let to = NodePlan::whole(heads);
        self.ledger.is_between_updates().then(|| self.transition(Course::Trial, self.ledger.record.applied_serial, to))
    }

    fn decide(&mut self, seen: &Observed) -> Action {
        if let Some(returning) = self.ledger.way_back.returning().cloned() {
            return self.go_back(returning);
        }
        if let Some(pending) = self.ledger.record.pending.clone() {
            return self.finish_pending(pending, seen);
        }
        if !std::mem::replace(&mut self.attempt.is_tidy, true) {
            return self.tidy(seen);
        }
        if std::mem::take(&mut self.is_restore_due) && !self.ledger.accepted().is_empty() {
            return self.restore();
        }
        if self.attempt.situation.only_restores {
            return self.rest(Rest::Ended);
        }
        if self.attempt.situation.is_cut_off && self.take_back_overdue(seen) {
            return self.decide(seen);
        }
        if self.ledger.way_back.stays_back(self.attempt.situation.newest.as_ref().map(|newest| &newest.timers)) {
            return self.rest(Rest::Ended);
        }
        if let Some(action) = self.watch_hold(seen) {
            return action;
        }
        let Some(target) = self.target(seen) else { return self.rest(Rest::Ended) };
        if let Some(action) = self.pursue(seen) {
            return action;
        }
        if self.is_repair_due(&target, seen) {
            self.attempt.is_repairing = true;
            let repair = self.transition(Course::Repair, self.ledger.record.applied_serial, self.ledger.accepted());
            return self.run(Running::new(repair));
        }
        self.end_attempt(&target)
    }

    fn tidy(&mut self, seen: &Observed) -> Action {
        let accepted = self.ledger.accepted();
        self.ledger.way_back.settle(&accepted);
        if let Some(newest) = &self.attempt.situation.newest {
            self.ledger.way_back.follow(newest, seen.now);
            self.ledger.report_mode(newest.target.serial, &seen.tree);
        }
        Action::Tidy
    }

    fn restore(&mut self) -> Action {
        let plan = self.ledger.way_back.running(self.ledger.accepted());
        let restore = self.transition(Course::Restore, self.ledger.record.applied_serial, plan.clone());
        self.run(Running::new(Transition { from: plan, tree: None, ..restore }))
    }

    /// Goes on with an update that was interrupted, or rolls it back.
    fn finish_pending(&mut self, pending: PendingUpdate, seen: &Observed) -> Action {
        let plan = pending.plan();
        let has_switched = seen.tree == *plan.tree();
        if has_switched && pending.failure.is_none() {
            tracing::info!(serial = pending.serial, "finishing an update that was interrupted");
            let resume = self.transition(Course::Resume, pending.serial, plan);
            return self.run(Running::new(Transition { tree: None, services: pending.services, ..resume }));
        }
        let accepted = self.ledger.accepted();
        let mut rollback = Transition {
            course: Course::Rollback,
            serial: self.ledger.record.applied_serial,
            from: plan,
            to: if accepted.is_empty() { NodePlan::whole(pending.from.clone()) } else { accepted },
            ..Transition::default()
        };
        if has_switched && !pending.from.is_empty() && pending.from != seen.tree {
            rollback.tree = Some(pending.from.clone());
        }
        // Without a failure, the services have loaded nothing, unless an operator has moved the working copy since.
        if pending.failure.is_some() || seen.tree != pending.from {
            rollback.services = pending.services;
        }
        let mut running = Running::new(rollback);
        if let Some(failure) = pending.failure {
            tracing::warn!(serial = pending.serial, why = failure.message, "rolling back to the previous revisions");
            running.steps = failure.steps;
        }
        self.run(running)
    }

    /// Begins the return from the newest overdue update. Returns false if there is none.
    fn take_back_overdue(&mut self, seen: &Observed) -> bool {
        let Some(entry) = self.ledger.way_back.overdue(seen.now.instant).cloned() else { return false };
        let names: Vec<String> =
            entry.unconfirmed.iter().map(|one| format!("r{} of {}", one.revision, one.repo)).collect();
        let message =
            format!("{} was not confirmed, and this node heard no leader that could revert it", names.join(" and "));
        self.pursuit = None;
        self.begin_return(entry, Failure { message, steps: Vec::new() }, None);
        true
    }

    /// A canary has to stay healthy for as long as its ring holds.
    fn watch_hold(&mut self, seen: &Observed) -> Option<Action> {
        let is_verify_due = std::mem::take(&mut self.is_verify_due);
        let Followed { target, timers, .. } = self.attempt.situation.newest.clone()?;
        let accepted = self.ledger.accepted();
        let is_its = |entry: &&Entry| entry.in_rings && entry.to == target.repos && entry.to == accepted.revisions;
        let entries: Vec<Entry> = self.ledger.way_back.entries().iter().filter(is_its).cloned().collect();
        for entry in entries.iter().rev().filter(|_| timers.hold_ms.is_some()) {
            let Some((service, reason)) = entry.broken_service(&seen.failing) else { continue };
            let why = format!("health of {service} failed: {reason}");
            // What has come after a stage goes back before it.
            let entry = entries.last().filter(|_| entry.after().is_stage()).unwrap_or(entry);
            self.fail_in_hold(entry.clone(), target, &why, failed_health(service, &reason), seen);
            return Some(self.decide(seen));
        }

        let entry = entries.into_iter().next_back().filter(|_| is_verify_due)?;
        // A released agent has left the verified services only in its report.
        let services =
            entry.verified.clone().or_else(|| Some(verified_by(&self.ledger.record.report.as_ref()?.steps)))?;
        self.awaited = Awaited::Reverify(Box::new(entry), target.clone());
        Some(Action::Reverify(target, services))
    }

    fn fail_in_hold(&mut self, entry: Entry, target: Target, why: &str, steps: Vec<StepReport>, seen: &Observed) {
        let failure = Failure { message: format!("during the hold, {why}"), steps };
        let refusal = Refusal { state: ReportState::Failed, ..failure.clone().into() };
        self.restraints.failed_plans.remember(&refusal, &self.loaded);
        // If the rollout goes on without this node, its other services get their changes again.
        self.pursuit = Some(Pursuit::after_rejection(target.clone(), refusal, seen));
        self.begin_return(entry, failure, Some(target));
    }

    fn begin_return(&mut self, entry: Entry, failure: Failure, rejects: Option<Target>) {
        tracing::warn!(why = failure.message, "going back to an earlier state");
        let allows_partial = self.pursuit.as_ref().is_some_and(Pursuit::allows_partial);
        let returning = Return::new(entry, &self.ledger.accepted(), failure, rejects, allows_partial);
        self.ledger.way_back.begin_return(returning);
    }

    fn go_back(&mut self, returning: Return) -> Action {
        self.planned_at = None;
        let plan = returning.plan();
        let is_first_installation = returning.is_unrecorded() && returning.entry.from.is_empty();
        let mut running = Running::new(Transition {
            course: Course::Return,
            serial: self.ledger.record.applied_serial,
            from: self.ledger.accepted(),
            tree: returning.moves_tree.then(|| plan.tree().clone()),
            to: if is_first_installation { NodePlan::default() } else { plan },
            services: returning.entry.services,
            way_back: Some(returning.entry.number),
            ..Transition::default()
        });
        running.transition.reverted.after =
            returning.entry.from.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
        running.steps = returning.failure.steps;
        self.run(running)
    }

    /// Returns the target of this attempt. When it is chosen, its pursuit begins if the node lacks it.
    fn target(&mut self, seen: &Observed) -> Option<Target> {
        if let Some(target) = &self.attempt.target {
            return Some(target.clone());
        }
        let target = self.choose_target(seen)?;
        self.pursuit.take_if(|pursuit| pursuit.target.repos != target.repos);
        if let Some(pursuit) = &mut self.pursuit {
            pursuit.target.clone_from(&target);
        } else if self.needs_update(&target, seen) {
            tracing::debug!(serial = target.serial, "a new target");
            if self.has_rejected(&target) {
                self.retry_failed();
            }
            self.pursuit = Some(Pursuit::new(target.clone()));
        }
        self.attempt.target = Some(target.clone());
        Some(target)
    }

    /// With `autoupdate = false` the target is whatever the working copy was moved to by hand.
    fn choose_target(&self, seen: &Observed) -> Option<Target> {
        let Situation { newest, has_waited, .. } = &self.attempt.situation;
        if let Some(newest) = self.followed() {
            let mut target = newest.target.clone();
            target.keep_frozen(&seen.tree);
            return Some(target);
        }
        // Without a server the installed files follow what is here.
        let is_offline = self.is_install_due && *has_waited;
        let serial = newest.as_ref().map_or(self.ledger.record.applied_serial, |newest| newest.target.serial);
        ((self.ledger.is_manual || is_offline) && !seen.tree.is_empty()).then(|| target_at(serial, &seen.tree))
    }

    /// Returns what the servers have said, unless only an operator moves this node.
    fn followed(&self) -> Option<&Followed> {
        self.attempt.situation.newest.as_ref().filter(|_| !self.ledger.is_manual)
    }

    /// False when the node has this target, or when the target was rejected and nothing has changed since.
    fn needs_update(&self, target: &Target, seen: &Observed) -> bool {
        let record = &self.ledger.record;
        let is_tree_there = seen.tree == target.repos;
        if let Some(rejected) = record.rejected.as_ref().filter(|rejected| rejected.repos == target.repos) {
            // An operator who moves the working copy to a rejected target asks for another try.
            return is_tree_there && rejected.left_at != target.repos;
        }
        match &record.partial {
            // Without a server nothing says whether the held services may follow the working copy.
            Some(partial) => self.followed().is_some() || self.ledger.is_manual || seen.tree != *partial.tree(),
            None => record.applied != target.repos || !is_tree_there || self.is_install_due,
        }
    }

    fn has_rejected(&self, target: &Target) -> bool {
        self.ledger.record.rejected.as_ref().is_some_and(|rejected| rejected.repos == target.repos)
    }

    /// Returns the next action for the target, unless it has been pursued as far as is possible now.
    fn pursue(&mut self, seen: &Observed) -> Option<Action> {
        let pursuit = self.pursuit.as_ref()?;
        let target = pursuit.target.clone();
        Some(match pursuit.next(&self.ledger, self.followed(), seen) {
            Next::Fetch => {
                self.awaited = Awaited::Fetch;
                Action::Fetch { from: self.ledger.accepted(), to: target }
            }
            Next::DropEdits(service) => {
                self.awaited = Awaited::DropEdits(service.clone());
                Action::DropEdits(service)
            }
            Next::Survey(request) => {
                self.awaited = Awaited::Survey;
                Action::Survey(request, target.repos)
            }
            Next::Try(plan, held_commits) => {
                self.attempt.held_commits = held_commits;
                self.update(target.serial, plan, seen)
            }
            Next::Accept(plan) => {
                self.accept(target.serial, plan, Vec::new(), Vec::new());
                // Only the servers' list of commits has said that no other file changes.
                self.is_install_due = true;
                self.settle(Ending::Rejected)
            }
            Next::GoBack(entry, failure) => {
                self.begin_return(*entry, failure, Some(target));
                self.pursuit().note_return();
                self.decide(seen)
            }
            Next::Reject(refusal) => {
                self.pursuit().note_rejection();
                self.reject(&target, refusal)
            }
            Next::Wait => return None,
            Next::End => {
                self.pursuit = None;
                return None;
            }
        })
    }

    fn update(&mut self, serial: u64, to: NodePlan, seen: &Observed) -> Action {
        let mut running = Running::new(self.transition(Course::Update, serial, to));
        let pursuit = self.pursuit();
        running.transition.reverted = pursuit.reverted.clone().unwrap_or_default();
        running.skips_debounce = pursuit.has_tried;
        if let Some(mut newest) = self.followed().cloned() {
            // The deadline of a commit that stays out must not take back others.
            for part in self.attempt.held_commits.iter().flat_map(|commit| &commit.parts) {
                newest.timers.unconfirmed.retain(|one| one.repo != part.repo || one.revision != part.revision);
            }
            let from = self.ledger.way_back.running(self.ledger.accepted());
            let from = if running.transition.to.is_whole() { &running.transition.from } else { &from };
            let forked = &running.transition.reverted.forked;
            running.entry = self.ledger.way_back.offer(from, &running.transition.to, forked, &newest, seen.now);
            running.transition.way_back = running.entry.as_ref().map(|entry| entry.number);
            running.transition.in_rings = newest.timers.in_rings;
        }
        self.run(running)
    }

    /// Whether the installed files have to be compared with the accepted plan, because no update has done that.
    fn is_repair_due(&self, target: &Target, seen: &Observed) -> bool {
        let accepted = self.ledger.accepted();
        let is_behind = !accepted.is_whole() || (self.has_rejected(target) && accepted.revisions != target.repos);
        // After going back, the accepted revisions may have what was taken back.
        let is_known = !accepted.is_empty() && self.ledger.way_back.running(accepted.clone()) == accepted;
        let has_gone_back = !self.ledger.way_back.went_back().is_empty();
        self.is_install_due && is_behind && is_known && !has_gone_back && seen.tree == *accepted.tree()
    }

    fn end_attempt(&mut self, target: &Target) -> Action {
        if !self.ledger.is_manual {
            self.ledger.acknowledge(target);
        }
        // A pursuit that has not seen the target's reverts may still need a way back.
        let is_tried = self.pursuit.as_ref().is_none_or(|pursuit| pursuit.reverted.is_some());
        if let Some(newest) = self.attempt.situation.newest.as_ref().filter(|_| is_tried) {
            self.ledger.way_back.release(&newest.target, &newest.timers);
        }
        let healthy = self.ledger.record.report.as_ref().filter(|report| report.state == ReportState::Healthy);
        match healthy {
            Some(report) if !std::mem::replace(&mut self.attempt.has_recovered, true) => {
                Action::Recover(target_at(report.serial, &report.repos))
            }
            _ => self.rest(Rest::Ended),
        }
    }

    /// Returns a transition from the accepted plan that moves the working copy along.
    fn transition(&self, course: Course, serial: u64, to: NodePlan) -> Transition {
        let from = self.ledger.accepted();
        Transition {
            course,
            serial,
            tree: Some(to.tree().clone()),
            is_limited: from.is_whole() && to.is_whole() && self.planned_at.as_ref() == Some(&from.revisions),
            guards_all: !self.ledger.way_back.went_back().is_empty(),
            from,
            to,
            ..Transition::default()
        }
    }

    fn run(&mut self, running: Running) -> Action {
        let action = Action::Prepare(Box::new(running.transition.clone()));
        self.awaited = Awaited::Transition(Box::new(running));
        action
    }

    fn advance(&mut self, mut running: Box<Running>, event: Event, seen: &Observed) -> Action {
        match running.advance(event, seen, &mut self.ledger, &mut self.restraints) {
            Progress::Act(action) => {
                self.awaited = Awaited::Transition(running);
                action
            }
            Progress::End(end) => self.end_transition(*running, end, seen),
        }
    }

    fn settle(&mut self, ending: Ending) -> Action {
        // After a stage, the recorded report is still that of an earlier try.
        let is_stage = ending != Ending::Rejected && self.ledger.accepted().is_stage();
        self.awaited = if is_stage { Awaited::Chore } else { Awaited::Settle };
        Action::Settle(ending)
    }

    /// A pursuit without a refusal has nothing that the next attempt could not find out again.
    fn rest(&mut self, rest: Rest) -> Action {
        self.pursuit.take_if(|pursuit| !pursuit.has_refusal());
        Action::Rest(rest)
    }

    fn pursuit(&mut self) -> &mut Pursuit {
        self.pursuit.as_mut().expect("a pursuit lasts until the result of its action")
    }
}

/// Returns the steps of a report about a service whose probes fail.
fn failed_health(service: &str, reason: &str) -> Vec<StepReport> {
    let step = StepReport {
        service: service.to_owned(),
        step: "health".into(),
        ok: false,
        exit: None,
        duration_ms: 0,
        output: reason.to_owned(),
    };
    let cause = NodeFailure { service: Some(service.to_owned()), ..FailureCause::Change.into() };
    vec![step, Fact::Failure(cause).into()]
}
