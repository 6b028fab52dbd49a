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

mod chores;
mod endings;
mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::changes::{CommitEffect, WORKING_COPY};
use ec_wire::{FailureCause, ReportState, StepReport, Target};

use self::chores::Settled;
use self::trial::Trial;
use crate::entry::verified_by;
use crate::pursuit::{Next, Pursuit};
use crate::refusal::{blame, failed_step};
use crate::returns::{self, Return};
use crate::revisions::target_at;
use crate::steps::{self, Advance, Context, End, Memory, Run, Step};
use crate::ties::Split;
use crate::transition::{Course, Transition};
use crate::work::files::FileWork;
use crate::work::queries::Query;
use crate::{
    Action, Entry, Event, Failure, Followed, Heads, Ledger, NodeRevisions, Observed, PendingUpdate, Refusal, Rest,
    Service, Services, Settings, Situation,
};

pub struct Agent {
    pub ledger: Ledger,
    memory: Memory,
    attempt: Attempt,
    running: Option<(Purpose, Box<Run>)>,
    pursuit: Option<Pursuit>,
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
    tried: Vec<Arc<Service>>,
    /// The services that were healthy when the pending update began.
    healthy: Option<BTreeSet<String>>,
    has_recovered: bool,
    has_asked_for_objects: bool,
    /// The commits that the running try leaves out.
    held_commits: Vec<CommitEffect>,
    /// The steps and remarks of the interims so far, for the report about the whole update.
    earlier_steps: Vec<StepReport>,
    earlier_remarks: Vec<String>,
}

/// What the running list is for.
#[derive(Debug)]
enum Purpose {
    Transition,
    /// Its result decides nothing.
    Chore,
    /// The recorded report is sent afterwards: a client that waits for "healthy" finds an agent that has finished.
    Settle,
    Fetch,
    Survey,
    DropEdits(String),
    VerifyAgain(Box<Entry>, Target),
    Close(Rest),
    /// One try of a trial run.
    Trial(Box<Trial>),
    TrialSurvey(Box<Trial>),
}

impl Agent {
    /// Returns an agent at its start. A rejected target gets another try.
    pub fn new(mut ledger: Ledger) -> Self {
        let pending = ledger.record.pending.as_ref();
        ledger.progress.take_if(|progress| pending.is_none_or(|pending| !progress.belongs_to(pending)));
        let mut agent = Self {
            ledger,
            memory: Memory::default(),
            attempt: Attempt::default(),
            running: None,
            pursuit: None,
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
        self.ledger.guess_lost_record(&seen.tree);
        self.chore(Purpose::Chore, Vec::new(), seen)
    }

    /// Returns the reports of the running list's commands so far. A trial run shows them one by one.
    pub fn reports(&self) -> &[StepReport] {
        self.running.as_ref().map_or(&[], |(_, run)| &run.reports)
    }

    /// Takes the answer to the last work, and returns the next action.
    pub fn handle(&mut self, event: Event, seen: &Observed) -> Action {
        let (purpose, mut run) = self.running.take().expect("work was asked for");
        let mut context = Context { run: &mut run, ledger: &mut self.ledger, memory: &mut self.memory, seen };
        match context.advance(event) {
            Advance::Perform(work) => {
                self.running = Some((purpose, run));
                Action::Perform(work)
            }
            Advance::End(end) => self.end_list(purpose, *run, end, seen),
        }
    }

    /// Drops the list whose last work has failed with an error. The next attempt goes on from the ledger.
    pub fn abort(&mut self) {
        if self.running.take().is_some_and(|(_, run)| run.course().can_fail() && !run.has_begun) {
            self.forget_unbegun();
        }
        self.pursuit.take_if(|pursuit| !pursuit.has_refusal());
    }

    /// Returns the accepted plan, as the last list has read it.
    pub fn plan(&self) -> &Arc<Services> {
        &self.memory.plan
    }

    /// Returns the services that the running update is known to change.
    pub fn updated_services(&self) -> BTreeSet<String> {
        let Some((Purpose::Transition, run)) = &self.running else { return BTreeSet::new() };
        let affected = run.affected.iter().map(|service| service.name.clone());
        affected.chain(run.difference.redeclared.iter().cloned()).collect()
    }

    /// Forgets a recorded update whose journal has not begun. It has changed nothing.
    pub fn forget_unbegun(&mut self) {
        if self.ledger.record.pending.as_ref().is_some_and(|pending| pending.failure.is_none()) {
            self.ledger.end_update();
        }
    }

    pub fn configure(&mut self, settings: Settings) {
        self.ledger.footprint.configure(settings.is_managed, settings.local.clone());
        self.ledger.reporting.is_manual = settings.is_manual;
        if let Some(progress) = &mut self.ledger.progress {
            progress.note_boot(&settings.boot_id);
        }
        self.memory.settings = settings;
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

    /// Gives the rejected target, every failed plan and the services whose rollback has failed another try.
    pub fn retry_failed(&mut self) {
        self.forget_failures();
        for service in self.ledger.unverified.values_mut() {
            service.needs_reload = true;
            service.tried_at = None;
        }
    }

    /// The same at the request of an operator. If nothing has failed, it confirms that retired services have stopped.
    pub fn retry_on_request(&mut self) {
        if self.ledger.record.rejected.is_none() && self.ledger.unverified.is_empty() {
            self.ledger.footprint.unstopped.clear();
        }
        // A removed package may have been installed by hand.
        self.is_install_due |= !self.memory.plan.removed_packages().is_empty();
        let repairable = self.memory.plan.running().filter(|service| service.is_repairable());
        self.memory.repairs = repairable.map(|service| service.name.clone()).collect();
        self.is_install_due |= !self.memory.repairs.is_empty();
        self.retry_failed();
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
        let clean_up = self.memory.clean_up_retry.map(|(due, _)| due);
        // What is overdue waits for the next attempt, and so causes no busy loop.
        let due = self.pursuit.as_ref().and_then(Pursuit::paused_until).into_iter().chain(clean_up);
        due.filter_map(|due| due.checked_duration_since(now)).chain(self.memory.retry_pause).min()
    }

    fn forget_failures(&mut self) {
        self.ledger.record.rejected = None;
        self.pursuit = None;
        self.memory.failed_plans.clear();
    }

    /// Whether all services have accepted their files.
    fn is_complete(&self) -> bool {
        let accepted = self.ledger.accepted();
        !self.is_install_due && !accepted.is_empty() && accepted.is_complete()
    }

    /// Whether no update is due, and none can be taken back.
    fn is_at_rest(&self, seen: &Observed) -> bool {
        let Some(newest) = &self.attempt.situation.newest else { return false };
        let is_due = !self.memory.settings.is_manual && self.needs_update(&newest.target, seen);
        !is_due && self.ledger.way_back.entries().is_empty()
    }

    fn end_list(&mut self, purpose: Purpose, run: Run, end: End, seen: &Observed) -> Action {
        match (purpose, end) {
            (Purpose::Transition, end) => return self.end_transition(run, end, seen),
            (Purpose::Close(rest), _) => return Action::Rest(rest),
            (Purpose::Trial(trial), end) => return self.end_trial_try(*trial, run, end, seen),
            (Purpose::TrialSurvey(trial), end) => return self.end_trial_survey(*trial, run, end, seen),
            (_, End::Interrupted) => return self.close(Rest::Interrupted, seen),
            (_, End::Postponed(wait)) => return self.close(Rest::Postponed(wait), seen),
            (Purpose::Chore, _) => {}
            (Purpose::Settle, _) => self.ledger.publish(),
            (Purpose::Fetch, _) => self.pursuit().reverted = run.answer.and_then(|answer| answer.try_into().ok()),
            (Purpose::Survey, _) => self.pursuit().set_survey(run.survey, seen.now.instant),
            (Purpose::DropEdits(service), _) => {
                let has_dropped = matches!(run.answer, Some(Event::Answer(true)));
                self.memory.failed_plans.retain(|name| !has_dropped || name != service);
                self.pursuit().note_dropped_edits(service, has_dropped);
            }
            (Purpose::VerifyAgain(entry, target), End::Failed(failure)) => {
                self.fail_in_hold(*entry, target, failure, seen)
            }
            // It had failed for a moment.
            (Purpose::VerifyAgain(..), _) if !run.reports.is_empty() => self.ledger.publish(),
            (Purpose::VerifyAgain(..), _) => {}
        }
        self.decide(seen)
    }

    fn decide(&mut self, seen: &Observed) -> Action {
        if self.has_lost_tree(seen) && !std::mem::replace(&mut self.attempt.has_asked_for_objects, true) {
            let Some(newest) = &self.attempt.situation.newest else { return self.close(Rest::Ended, seen) };
            return self.fetch(Purpose::Chore, newest.target.clone(), seen);
        }
        if let Some(returning) = self.ledger.way_back.returning().cloned() {
            return self.go_back(returning, seen);
        }
        if let Some(pending) = self.ledger.record.pending.clone() {
            return self.finish_pending(pending, seen);
        }
        if !std::mem::replace(&mut self.attempt.is_tidy, true) {
            return self.tidy(seen);
        }
        if std::mem::take(&mut self.is_restore_due) && !self.ledger.accepted().is_empty() {
            return self.restore(seen);
        }
        if self.attempt.situation.only_restores {
            return self.close(Rest::Ended, seen);
        }
        if self.attempt.situation.is_cut_off && self.take_back_overdue(seen) {
            return self.decide(seen);
        }
        if self.ledger.way_back.stays_back(self.attempt.situation.newest.as_ref().map(|newest| &newest.timers)) {
            return self.close(Rest::Ended, seen);
        }
        if let Some(action) = self.watch_hold(seen) {
            return action;
        }
        let Some(target) = self.target(seen) else { return self.close(Rest::Ended, seen) };
        if let Some(action) = self.pursue(seen) {
            return action;
        }
        if self.is_repair_due(&target, seen) {
            self.attempt.is_repairing = true;
            let repair = self.transition(Course::Repair, self.ledger.record.applied_serial, self.ledger.accepted());
            return self.begin(list_of(repair), seen);
        }
        self.end_attempt(&target, seen)
    }

    /// Whether the working copy was lost during an update or a return. Without its objects, the plans would lack the services
    /// of `services.toml`, and those would not load their former files.
    fn has_lost_tree(&self, seen: &Observed) -> bool {
        seen.tree.is_empty() && self.ledger.footprint.is_active && !self.ledger.is_between_updates()
    }

    fn fetch(&mut self, purpose: Purpose, to: Target, seen: &Observed) -> Action {
        let applied_serial = self.ledger.record.applied_serial;
        let ways_back = self.ledger.way_back.entries().to_vec();
        self.ask(purpose, Query::Fetch { from: self.ledger.accepted(), to, applied_serial, ways_back }.into(), seen)
    }

    fn tidy(&mut self, seen: &Observed) -> Action {
        self.ledger.accept_guess();
        let accepted = self.ledger.accepted();
        self.ledger.way_back.settle(&accepted);
        if let Some(newest) = &self.attempt.situation.newest {
            self.ledger.way_back.follow(newest, seen.now);
            self.ledger.report_mode(newest.target.serial, &seen.tree);
        }
        self.chore(Purpose::Chore, self.tidying(), seen)
    }

    fn restore(&mut self, seen: &Observed) -> Action {
        let running = self.ledger.way_back.running(self.ledger.accepted());
        let restore = self.transition(Course::Restore, self.ledger.record.applied_serial, running.clone());
        self.begin(list_of(Transition { from: running, ..restore }), seen)
    }

    /// Goes on with an update that was interrupted, or rolls it back.
    fn finish_pending(&mut self, pending: PendingUpdate, seen: &Observed) -> Action {
        if seen.tree == *pending.revisions().tree() && pending.failure.is_none() {
            return self.resume(pending, seen);
        }
        let mut rollback = match self.rest_of(&pending, seen) {
            Some(rest) => self.partial_rollback(&pending, rest, seen),
            None => self.whole_rollback(&pending, seen),
        };
        if let Some(failure) = pending.failure {
            tracing::warn!(serial = pending.serial, why = failure.message, "rolling back to the previous revisions");
            rollback.reports = failure.steps;
        }
        self.begin(rollback, seen)
    }

    fn resume(&mut self, pending: PendingUpdate, seen: &Observed) -> Action {
        tracing::info!(serial = pending.serial, "finishing an update that has begun");
        let mut resume = list_of(self.transition(Course::Resume, pending.serial, pending.revisions()));
        let transition = &mut resume.transition;
        transition.services = pending.services;
        if let Some(pursuit) = self.pursuit.as_ref().filter(|pursuit| pursuit.target.repos == pending.to) {
            transition.reverted = pursuit.reverted.clone().unwrap_or_default();
        }
        if let Some(progress) = &self.ledger.progress {
            let is_moving = |name: &String| !transition.to.held.contains_key(name);
            transition.services = progress.affected.iter().filter(|name| is_moving(name)).cloned().collect();
            let passed = progress.passed.iter().filter(|(name, _)| is_moving(name));
            resume.reports = passed.flat_map(|(_, reports)| reports.clone()).collect();
        }
        self.begin(resume, seen)
    }

    /// Returns what may stay of an update in which one service has failed.
    fn rest_of(&self, pending: &PendingUpdate, seen: &Observed) -> Option<Split> {
        let present = pending.revisions();
        let rest = self.ledger.progress.as_ref()?.without(pending.failure.as_ref()?, &present)?;
        // Otherwise an operator has moved the working copy.
        [present.tree(), rest.revisions.tree()].contains(&&seen.tree).then_some(rest)
    }

    fn partial_rollback(&mut self, pending: &PendingUpdate, rest: Split, seen: &Observed) -> Run {
        self.ledger.way_back.narrow(&rest);
        let to = rest.revisions;
        list_of(Transition {
            course: Course::Rollback,
            serial: self.ledger.record.applied_serial,
            from: pending.revisions(),
            tree: Some(to.tree().clone()).filter(|tree| *tree != seen.tree),
            services: pending.services.iter().filter(|name| to.held.contains_key(*name)).cloned().collect(),
            is_partial: true,
            to,
            ..Transition::default()
        })
    }

    fn whole_rollback(&self, pending: &PendingUpdate, seen: &Observed) -> Run {
        let accepted = self.ledger.accepted();
        let mut rollback = Transition {
            course: Course::Rollback,
            serial: self.ledger.record.applied_serial,
            from: pending.revisions(),
            to: if accepted.is_empty() { NodeRevisions::whole(pending.from.clone()) } else { accepted },
            ..Transition::default()
        };
        if seen.tree == *rollback.from.tree() && !pending.from.is_empty() && pending.from != seen.tree {
            rollback.tree = Some(pending.from.clone());
        }
        // Without a failure, the services have loaded nothing, unless an operator has moved the working copy since.
        if pending.failure.is_some() || seen.tree != pending.from {
            rollback.services.clone_from(&pending.services);
        }
        list_of(rollback)
    }

    /// Begins the return from the newest overdue update. Returns false if there is none.
    fn take_back_overdue(&mut self, seen: &Observed) -> bool {
        let Some(entry) = self.ledger.way_back.overdue(seen.now.instant).cloned() else { return false };
        let names: Vec<String> =
            entry.unconfirmed.iter().map(|one| format!("r{} of {}", one.revision, one.repo)).collect();
        let message =
            format!("{} was not confirmed, and this node reached no leader that could revert it", names.join(" and "));
        self.pursuit = None;
        self.begin_return(entry, Failure { message, ..Failure::default() }, None);
        true
    }

    /// A canary has to stay healthy for as long as its ring holds.
    fn watch_hold(&mut self, seen: &Observed) -> Option<Action> {
        let is_verify_due = std::mem::take(&mut self.is_verify_due);
        let Followed { target, timers, .. } = self.attempt.situation.newest.clone()?;
        let accepted = self.ledger.accepted();
        let is_its = |entry: &&Entry| entry.in_rings && entry.to == target.repos && entry.to == accepted.revisions;
        let entries: Vec<Entry> = self.ledger.way_back.entries().iter().filter(is_its).cloned().collect();
        let mut failing = seen.failing.clone();
        failing.retain(|name, _| self.memory.plan.get(name).is_none_or(|service| !service.health_depends_on_users));
        for entry in entries.iter().rev().filter(|_| timers.hold_ms.is_some()) {
            let Some((service, reason)) = entry.broken_service(&failing) else { continue };
            // What has come after an interim goes back before it.
            let entry = entries.last().filter(|_| entry.after().is_interim()).unwrap_or(entry);
            self.fail_in_hold(entry.clone(), target, failed_health(service, reason), seen);
            return Some(self.decide(seen));
        }

        let entry = entries.into_iter().next_back().filter(|_| is_verify_due)?;
        // A released agent has left the verified services only in its report.
        let services =
            entry.verified.clone().or_else(|| Some(verified_by(&self.ledger.record.report.as_ref()?.steps)))?;
        let about = target.clone();
        let steps = vec![Step::listing("", move |cx| steps::verify_again(cx, &services, &about))];
        Some(self.chore_at(target.serial, Purpose::VerifyAgain(Box::new(entry), target), steps, seen))
    }

    fn fail_in_hold(&mut self, entry: Entry, target: Target, mut failure: Failure, seen: &Observed) {
        failure.message.insert_str(0, "during the hold, ");
        let refusal = Refusal { state: ReportState::Failed, ..failure.clone().into() };
        let mut changed = self.memory.plan.services().to_vec();
        changed.retain(|service| entry.services.contains(&service.name));
        self.memory.failed_plans.remember(&refusal, &changed, &self.ledger.accepted());
        // If the rollout goes on without this node, its other services get their changes again.
        self.pursuit = Some(Pursuit::after_rejection(target.clone(), refusal, seen));
        match entry.without(&failure, &self.ledger.accepted()) {
            Some(rest) => self.begin_partial_return(entry, &rest, failure, target),
            None => self.begin_return(entry, failure, Some(target)),
        }
    }

    fn begin_partial_return(&mut self, entry: Entry, rest: &Split, failure: Failure, rejects: Target) {
        tracing::warn!(why = failure.message, "rolling some services back to an earlier state");
        let returning = Return::of_part(entry, &self.ledger.accepted(), rest, failure, rejects);
        self.ledger.way_back.begin_partial_return(returning, rest);
    }

    fn begin_return(&mut self, entry: Entry, failure: Failure, rejects: Option<Target>) {
        tracing::warn!(why = failure.message, "rolling back to an earlier state");
        let allows_partial = self.pursuit.as_ref().is_some_and(Pursuit::allows_partial);
        let returning = Return::new(entry, &self.ledger.accepted(), failure, rejects, allows_partial);
        self.ledger.way_back.begin_return(returning);
    }

    fn go_back(&mut self, returning: Return, seen: &Observed) -> Action {
        self.planned_at = None;
        let former = returning.revisions();
        let is_first_installation = returning.is_unrecorded() && returning.entry.from.is_empty();
        let mut running = list_of(Transition {
            course: Course::Return,
            serial: self.ledger.record.applied_serial,
            from: self.ledger.accepted(),
            tree: returning.moves_tree.then(|| former.tree().clone()),
            to: if is_first_installation { NodeRevisions::default() } else { former },
            follows_servers: returning.rejects.is_some(),
            services: returning.entry.services,
            spared: returning.spared.unwrap_or_default(),
            way_back: Some(returning.entry.number),
            ..Transition::default()
        });
        running.transition.reverted.after =
            returning.entry.from.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
        running.reports = returning.failure.steps;
        self.begin(running, seen)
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
                self.forget_failures();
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
            // A working copy that stays has commits which were taken back.
            let accepted = self.ledger.accepted();
            let is_tree_staying = accepted.staying().any(|name| name == WORKING_COPY);
            target.keep_frozen(if is_tree_staying { &accepted.revisions } else { &seen.tree });
            return Some(target);
        }
        // Without a server the installed files follow what is here.
        let is_offline = self.is_install_due && *has_waited;
        let serial = newest.as_ref().map_or(self.ledger.record.applied_serial, |newest| newest.target.serial);
        ((self.memory.settings.is_manual || is_offline) && !seen.tree.is_empty()).then(|| target_at(serial, &seen.tree))
    }

    /// Returns what the servers have said, unless only an operator moves this node.
    fn followed(&self) -> Option<&Followed> {
        self.attempt.situation.newest.as_ref().filter(|_| !self.memory.settings.is_manual)
    }

    /// False when the node has this target, or when the target was rejected and nothing has changed since.
    fn needs_update(&self, target: &Target, seen: &Observed) -> bool {
        let record = &self.ledger.record;
        let accepted = record.accepted();
        let desired = self.ledger.desired(target, self.followed());
        // With the same revisions and a new serial, the servers take a service back that has stayed so far.
        let is_untried = record.report.as_ref().is_none_or(|report| report.serial < target.serial);
        if is_untried && accepted.staying().any(|name| !desired.held.contains_key(name)) {
            return true;
        }
        if let Some(rejected) = record.rejected.as_ref().filter(|rejected| rejected.repos == target.repos) {
            // An operator who moves the working copy to a rejected target asks for another try.
            return seen.tree == target.repos && rejected.left_at != target.repos;
        }
        match &record.partial {
            _ if accepted == desired => seen.tree != *desired.tree() || self.is_install_due,
            // Without a server nothing says whether the held services may follow the working copy.
            Some(partial) => {
                self.followed().is_some() || self.memory.settings.is_manual || seen.tree != *partial.tree()
            }
            None => true,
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
            Next::Fetch => self.fetch(Purpose::Fetch, target, seen),
            Next::DropEdits(service) => {
                let entries = self.memory.plan.get(&service).map(|service| service.install.clone()).unwrap_or_default();
                self.ask(Purpose::DropEdits(service), FileWork::DropEdits(entries).into(), seen)
            }
            Next::Survey => self.chore(Purpose::Survey, steps::survey(target.repos), seen),
            Next::Try(revisions, held_commits) => {
                self.attempt.held_commits = held_commits;
                self.update(target.serial, revisions, seen)
            }
            Next::Accept(revisions) => {
                self.accept(target.serial, revisions, Vec::new(), Vec::new());
                // Only the servers' list of commits has said that no other file changes.
                self.is_install_due = true;
                self.settle(Settled::Rejected, seen)
            }
            Next::GoBack(entry, failure) => {
                let desired = self.ledger.desired(&target, self.followed());
                if desired.is_whole() {
                    self.begin_return(*entry, failure, Some(target));
                } else {
                    let rest = returns::sparing(&entry, &self.ledger.accepted(), &desired);
                    self.begin_partial_return(*entry, &rest, failure, target);
                }
                self.pursuit().note_return();
                self.decide(seen)
            }
            Next::Reject(refusal) => {
                self.pursuit().note_rejection();
                self.reject(&target, refusal, seen)
            }
            Next::Wait => return None,
            Next::End => {
                self.pursuit = None;
                return None;
            }
        })
    }

    fn update(&mut self, serial: u64, to: NodeRevisions, seen: &Observed) -> Action {
        let mut running = list_of(self.transition(Course::Update, serial, to));
        let pursuit = self.pursuit();
        running.transition.reverted = pursuit.reverted.clone().unwrap_or_default();
        running.transition.skips_debounce = pursuit.has_tried;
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
            running.transition.follows_servers = true;
        }
        self.begin(running, seen)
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

    fn end_attempt(&mut self, target: &Target, seen: &Observed) -> Action {
        if !self.memory.settings.is_manual {
            self.ledger.acknowledge(target);
        }
        // A pursuit that has not seen the target's reverts may still need a way back.
        let is_tried = self.pursuit.as_ref().is_none_or(|pursuit| pursuit.reverted.is_some());
        if let Some(newest) = self.attempt.situation.newest.as_ref().filter(|_| is_tried) {
            self.ledger.way_back.release(&newest.target, &newest.timers);
        }
        let healthy = self.ledger.record.report.as_ref().filter(|report| report.state == ReportState::Healthy);
        match healthy {
            Some(report) if !self.ledger.unverified.is_empty() && !self.attempt.has_recovered => {
                self.attempt.has_recovered = true;
                self.chore_at(report.serial, Purpose::Chore, steps::list(&[steps::recover]), seen)
            }
            _ => self.close(Rest::Ended, seen),
        }
    }

    /// Returns a transition from the accepted revisions.
    fn transition(&self, course: Course, serial: u64, to: NodeRevisions) -> Transition {
        let from = self.ledger.accepted();
        Transition {
            course,
            serial,
            is_install_due: self.is_install_due,
            is_limited: from.is_whole() && to.is_whole() && self.planned_at.as_ref() == Some(&from.revisions),
            guards_all: !self.ledger.way_back.went_back().is_empty(),
            from,
            to,
            ..Transition::default()
        }
    }

    fn begin(&mut self, mut run: Run, seen: &Observed) -> Action {
        if self.ledger.record.pending.is_none() {
            self.attempt.healthy = None;
        }
        run.healthy = self.attempt.healthy.get_or_insert_with(|| seen.healthy.clone()).clone();
        self.running = Some((Purpose::Transition, Box::new(run)));
        self.handle(Event::Done, seen)
    }

    fn pursuit(&mut self) -> &mut Pursuit {
        self.pursuit.as_mut().expect("a pursuit lasts until the result of its action")
    }
}

fn list_of(transition: Transition) -> Run {
    let steps = steps::of(transition.course);
    Run::new(transition, steps)
}

/// Returns the failure of a service whose probes fail.
fn failed_health(service: &str, reason: String) -> Failure {
    let message = format!("health of {service} failed: {reason}");
    let step = failed_step(service, "health", reason);
    Failure { message, steps: vec![step], stated: Some(blame(service, FailureCause::Change)) }
}
