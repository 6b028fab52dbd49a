//! Chooses what is due. An attempt goes through these questions, and begins again at the top after each action:
//!
//! 1. Was a return or an update interrupted? It is brought to an end.
//! 2. Has a reboot removed installed files? They are restored.
//! 3. Is an unconfirmed commit overdue on a node that hears no leader? The node goes back, and stays there.
//! 4. Has a service failed during the hold of its ring, or during a later ring? The node goes back.
//! 5. Does the node lack its target? It [pursues](crate::pursuit) it.
//! 6. May installed files differ from the accepted plan? They are repaired.
//!
//! It makes no difference what has moved the working copy. A revision that was pulled or committed on this node goes
//! through the same services, because the agent compares with the plan that it has accepted.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::logins::has_lists;
use ec_wire::changes::WORKING_COPY;
use ec_wire::{FailureCause, ReportState, StepReport};

use super::Agenda;
use super::chores::Settled;
use crate::entry::verified_by;
use crate::halt::unless_halted;
use crate::machine::Context;
use crate::pursuit::{Next, Pursuit};
use crate::refusal::{blame, failed_step};
use crate::returns::{Return, without_earlier, without_pinned};
use crate::ties::Split;
use crate::{Entry, Failure, Followed, Goal, Halt, Pins, Refusal, Reverted, Setback, Situation, steps};

/// What holds from the beginning of an attempt to its rest.
pub(super) struct Attempt<'a> {
    pub(super) cx: Context<'a>,
    pub(super) agenda: &'a mut Agenda,
    pub(super) situation: Situation,
    pub(super) update: UpdateSoFar,
    /// Chosen once, because that of a manual node would change with a rollback.
    goal: Option<Goal>,
    has_asked_for_objects: bool,
    is_tidy: bool,
    has_recovered: bool,
}

/// What the lists of one update leave for its later ones, such as its rollback.
#[derive(Default)]
pub(super) struct UpdateSoFar {
    /// The pending update is a repair.
    pub(super) is_repair: bool,
    /// The services of the update that is being rolled back.
    pub(super) tried: Vec<String>,
    /// The services that were healthy when the pending update began.
    pub(super) healthy: Option<BTreeSet<String>>,
    /// The steps and remarks of the interims so far, for the report about the whole update.
    pub(super) steps: Vec<StepReport>,
    pub(super) remarks: Vec<String>,
}

/// What an answer to one of the questions has done.
#[derive(PartialEq, Eq)]
enum Turn {
    /// The questions begin again at the top.
    Acted,
    NothingDue,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(cx: Context<'a>, agenda: &'a mut Agenda, situation: Situation) -> Self {
        let update = UpdateSoFar::default();
        Self {
            cx,
            agenda,
            situation,
            update,
            goal: None,
            has_asked_for_objects: false,
            is_tidy: false,
            has_recovered: false,
        }
    }

    pub(super) async fn run(mut self) -> Result<(), Halt> {
        let result = self.do_all_due().await;
        self.close(result).await
    }

    async fn do_all_due(&mut self) -> Result<(), Halt> {
        self.cx.ledger.guess_lost_record(&self.cx.seen.tree);
        self.read_accepted().await?;
        while self.take_turn().await? == Turn::Acted {}
        Ok(())
    }

    async fn take_turn(&mut self) -> Result<Turn, Halt> {
        if self.has_lost_tree() && !std::mem::replace(&mut self.has_asked_for_objects, true) {
            let Some(newest) = &self.situation.newest else { return Ok(Turn::NothingDue) };
            self.fetch(&newest.goal()).await?;
        } else if let Some(returning) = self.cx.ledger.way_back.returning().cloned() {
            self.go_back(returning).await?;
        } else if let Some(pending) = self.cx.ledger.record.pending.clone() {
            self.finish_pending(pending).await?;
        } else if !std::mem::replace(&mut self.is_tidy, true) {
            self.follow_newest();
            self.tidy().await?;
        } else if std::mem::take(&mut self.agenda.is_restore_due) && !self.cx.ledger.accepted().is_empty() {
            self.restore().await?;
        } else if self.situation.only_restores {
            return Ok(Turn::NothingDue);
        } else if let Some(entry) = self.overdue() {
            self.take_back_overdue(entry);
        } else if self.cx.ledger.way_back.stays_back(self.situation.newest.as_ref().map(|newest| &newest.timers)) {
            return Ok(Turn::NothingDue);
        } else if self.watch_health().await? == Turn::NothingDue {
            return self.follow_goal().await;
        }
        Ok(Turn::Acted)
    }

    async fn follow_goal(&mut self) -> Result<Turn, Halt> {
        let Some(goal) = self.goal() else { return Ok(Turn::NothingDue) };
        if self.pursue().await? == Turn::Acted {
            return Ok(Turn::Acted);
        }
        if self.is_repair_due(&goal) {
            self.repair().await?;
            return Ok(Turn::Acted);
        }
        self.note_tried(&goal);
        self.recover().await
    }

    /// Whether the working copy was lost during an update or a return. Without its objects, the plans would lack the services
    /// of `services.toml`, and those would not load their former files.
    fn has_lost_tree(&self) -> bool {
        self.cx.seen.tree.is_empty() && self.cx.ledger.footprint.is_active && !self.cx.ledger.is_between_updates()
    }

    async fn fetch(&mut self, to: &Goal) -> Result<Reverted, Halt> {
        let cx = &mut self.cx;
        let ways_back = cx.ledger.way_back.revocable();
        cx.make_durable_unless_returning()?;
        cx.fetch(&cx.ledger.accepted(), to, cx.ledger.record.applied_serial, &ways_back).await
    }

    /// Brings the ledger up to date with the accepted revisions, and with what the servers have said.
    fn follow_newest(&mut self) {
        self.cx.ledger.accept_guess();
        let accepted = self.cx.ledger.accepted();
        self.cx.ledger.way_back.settle(&accepted);
        if let Some(newest) = &self.situation.newest {
            self.cx.ledger.way_back.follow(newest, self.cx.seen.now);
            self.cx.ledger.report_mode(newest.target.serial, &self.cx.seen.tree);
        }
    }

    /// Returns the newest overdue update, on a node that hears no leader.
    fn overdue(&self) -> Option<Entry> {
        if !self.situation.is_cut_off {
            return None;
        }
        self.cx.ledger.way_back.overdue(self.cx.seen.now.instant).cloned()
    }

    fn take_back_overdue(&mut self, entry: Entry) {
        let names: Vec<String> =
            entry.unconfirmed.iter().map(|one| format!("r{} of {}", one.revision, one.repo)).collect();
        let message =
            format!("{} was not confirmed, and this node reached no leader that could revert it", names.join(" and "));
        self.agenda.pursuit = None;
        self.begin_return(entry, Failure { message, ..Failure::default() }, None);
    }

    /// A service has to pass its `health` after an update. In a ring, it has to stay healthy until the rollout ends.
    async fn watch_health(&mut self) -> Result<Turn, Halt> {
        let is_verify_due = std::mem::take(&mut self.agenda.is_verify_due);
        let Some(newest) = self.situation.newest.clone() else { return Ok(Turn::NothingDue) };
        let goal = newest.goal();
        let accepted = self.cx.ledger.accepted();
        if accepted.revisions != goal.repos {
            return Ok(Turn::NothingDue);
        }
        let all = self.cx.ledger.way_back.entries().iter().cloned();
        let (entries, earlier): (Vec<Entry>, Vec<Entry>) = all.partition(|entry| entry.to == goal.repos);
        for entry in entries.iter().rev() {
            let is_holding = entry.in_rings && newest.timers.hold_ms.is_some();
            let mut failing =
                if is_holding { self.failing() } else { entry.failed_probations(&self.cx.seen.probations) };
            failing.retain(|name, _| !entry.is_pinned_away(name, &goal));
            let Some((service, reason)) = entry.broken_service(&failing) else { continue };
            // What has come after an interim goes back before it.
            let first = if entry.after().is_interim() { entries.last().unwrap_or(entry) } else { entry };
            self.fail_accepted(first.clone(), goal, failed_health(service, reason));
            return Ok(Turn::Acted);
        }
        // Commits to other services may have arrived before a failure was certain.
        for entry in earlier.iter().rev().filter(|entry| entry.unconfirmed.is_empty()) {
            let mut failing = entry.failed_probations(&self.cx.seen.probations);
            failing.retain(|name, _| !goal.pins.contains_key(name) && !accepted.held.contains_key(name));
            if let Some((service, reason)) = entry.broken_service(&failing) {
                self.fail_accepted(entry.clone(), goal, failed_health(service, reason));
                return Ok(Turn::Acted);
            }
        }
        match entries.iter().rfind(|entry| entry.in_rings) {
            Some(entry) if is_verify_due => self.verify_again(entry, goal).await,
            _ => Ok(Turn::NothingDue),
        }
    }

    /// Returns the services whose failing probes can be the work of a commit, each with the reason.
    fn failing(&self) -> BTreeMap<String, String> {
        let mut failing = self.cx.seen.failing.clone();
        failing.retain(|name, _| self.cx.memory.plan.get(name).is_none_or(|service| !service.health_depends_on_users));
        failing
    }

    async fn verify_again(&mut self, entry: &Entry, goal: Goal) -> Result<Turn, Halt> {
        // A released agent has left the verified services only in its report.
        let reported = self.cx.ledger.record.report.as_ref().map(|report| verified_by(&report.steps));
        let Some(mut services) = entry.verified.clone().or(reported) else { return Ok(Turn::NothingDue) };
        // A service without a `verify` can still crash.
        let has_no_verify = |name: &&String| self.cx.memory.plan.get(name).is_some_and(|one| one.verify.is_empty());
        services.extend(entry.worked.iter().filter(has_no_verify).cloned());
        services.retain(|name| !entry.is_pinned_away(name, &goal));
        let accepted = steps::read_accepted(&mut self.cx, goal.serial).await?;
        match steps::verify_again(&mut self.cx, &accepted, &services, &goal.target()).await {
            Err(Setback::Failed(failure)) => self.fail_accepted(entry.clone(), goal, *failure),
            // It had failed for a moment.
            Ok(()) if !self.cx.account.reports.is_empty() => self.cx.ledger.publish(),
            other => unless_halted(other)?,
        }
        Ok(Turn::Acted)
    }

    fn fail_accepted(&mut self, entry: Entry, goal: Goal, mut failure: Failure) {
        if self.situation.newest.as_ref().is_some_and(|newest| newest.timers.hold_ms > Some(0)) {
            failure.message.insert_str(0, "during the hold, ");
        }
        let refusal = Refusal { state: ReportState::Failed, ..failure.clone().into() };
        let mut changed = self.cx.memory.plan.services().to_vec();
        changed.retain(|service| entry.services.contains(&service.name));
        self.cx.memory.failed_plans.remember(&refusal, &changed, &self.cx.ledger.accepted());
        // If the rollout goes on without this node, its other services get their changes again.
        self.agenda.pursuit = Some(Pursuit::after_rejection(goal.clone(), refusal, &self.cx.seen));
        let accepted = self.cx.ledger.accepted();
        if entry.to != accepted.revisions {
            let failed = failure.cause().service.unwrap_or_default();
            let rest = without_earlier(&entry, &failed, &accepted, &self.cx.memory.plan);
            return self.begin_partial_return(entry, &rest, failure, goal);
        }
        match entry.without(&failure, &accepted) {
            Some(mut rest) => {
                // The failure of another service gives no access back.
                for service in changed.iter().filter(|service| has_lists(&service.declaration)) {
                    rest.revisions.held.retain(|name, held| *name != service.name || held.behind.is_none());
                }
                self.begin_partial_return(entry, &rest, failure, goal);
            }
            None => self.begin_return(entry, failure, Some(goal)),
        }
    }

    fn begin_partial_return(&mut self, entry: Entry, rest: &Split, failure: Failure, rejects: Goal) {
        tracing::warn!(why = failure.message, "rolling some services back to an earlier state");
        let returning = Return::of_part(entry, &self.cx.ledger.accepted(), rest, failure, rejects);
        self.cx.ledger.way_back.begin_partial_return(returning, rest);
    }

    fn begin_return(&mut self, entry: Entry, failure: Failure, rejects: Option<Goal>) {
        tracing::warn!(why = failure.message, "rolling back to an earlier state");
        let has_survey = self.agenda.pursuit.as_ref().is_some_and(Pursuit::has_survey);
        let returning =
            Return::new(entry, &self.cx.ledger.accepted(), &self.cx.memory.plan, failure, rejects, has_survey);
        self.cx.ledger.way_back.begin_return(returning);
    }

    /// Returns the target of this attempt. When it is chosen, its pursuit begins if the node lacks it.
    fn goal(&mut self) -> Option<Goal> {
        if let Some(goal) = &self.goal {
            return Some(goal.clone());
        }
        let goal = self.choose_goal()?;
        self.agenda.pursuit.take_if(|pursuit| !pursuit.goal.wants(&goal.repos, &goal.pins));
        if let Some(pursuit) = &mut self.agenda.pursuit {
            pursuit.goal.clone_from(&goal);
        } else if self.needs_update(&goal) {
            tracing::debug!(serial = goal.serial, "a new target");
            if self.cx.ledger.record.rejection_of(&goal).is_some() {
                self.agenda.forget_failures(self.cx.ledger, self.cx.memory);
            }
            self.agenda.pursuit = Some(Pursuit::new(goal.clone()));
        }
        self.goal = Some(goal.clone());
        Some(goal)
    }

    /// With `autoupdate = false` the goal is whatever the working copy was moved to by hand.
    fn choose_goal(&self) -> Option<Goal> {
        let Situation { newest, has_waited, .. } = &self.situation;
        if let Some(newest) = self.followed() {
            // The working copy says what the node has, unless it is pinned.
            let mut current = self.cx.ledger.accepted();
            if !current.pins.contains_key(WORKING_COPY) {
                current.revisions.clone_from(&self.cx.seen.tree);
            }
            return Some(Goal::with_frozen(&newest.target, &current));
        }
        // Without a server the installed files follow what is here.
        let is_offline = self.agenda.is_install_due && *has_waited;
        let serial = newest.as_ref().map_or(self.cx.ledger.record.applied_serial, |newest| newest.target.serial);
        ((self.cx.memory.settings.is_manual || is_offline) && !self.cx.seen.tree.is_empty())
            .then(|| Goal::new(serial, self.cx.seen.tree.clone(), Pins::new()))
    }

    /// Returns what the servers have said, unless only an operator moves this node.
    pub(super) fn followed(&self) -> Option<&Followed> {
        if self.cx.memory.settings.is_manual { None } else { self.situation.newest.as_ref() }
    }

    /// False when the node has this target, or when the target was rejected and nothing has changed since.
    pub(super) fn needs_update(&self, goal: &Goal) -> bool {
        let record = &self.cx.ledger.record;
        let accepted = record.accepted();
        let desired = goal.revisions();
        if let Some(rejected) = record.rejection_of(goal) {
            // An operator who moves the working copy to a rejected target asks for another try.
            return self.cx.seen.tree == *goal.tree() && rejected.left_at != *goal.tree();
        }
        match &record.partial {
            _ if accepted == desired => self.cx.seen.tree != *desired.tree() || self.agenda.is_install_due,
            // Without a server nothing says whether the held services may follow the working copy.
            Some(partial) => {
                self.followed().is_some() || self.cx.memory.settings.is_manual || self.cx.seen.tree != *partial.tree()
            }
            None => true,
        }
    }

    /// Takes the next action for the target, unless it has been pursued as far as is possible now.
    async fn pursue(&mut self) -> Result<Turn, Halt> {
        let Some(pursuit) = &self.agenda.pursuit else { return Ok(Turn::NothingDue) };
        let goal = pursuit.goal.clone();
        match pursuit.next(self.cx.ledger, self.followed(), &self.cx.seen) {
            Next::Fetch => self.pursuit().reverted = Some(self.fetch(&goal).await?),
            Next::DropEdits(service) => self.drop_edits(service).await?,
            Next::Survey => {
                let survey = steps::survey(&mut self.cx, &goal.revisions(), &goal.revisions()).await?;
                let now = self.cx.seen.now.instant;
                self.pursuit().set_survey(survey, now);
            }
            Next::Try(revisions, held_commits) => self.update(goal.serial, revisions, &held_commits).await?,
            Next::Accept(revisions) => {
                self.accept(goal.serial, revisions, Vec::new(), Vec::new());
                // Only the servers' list of commits has said that no other file changes.
                self.agenda.is_install_due = true;
                self.settle(Settled::Rejected).await?;
            }
            Next::GoBack(entry, failure) => {
                match without_pinned(&entry, &self.cx.ledger.accepted(), &goal) {
                    Some(rest) => self.begin_partial_return(*entry, &rest, failure, goal),
                    None => self.begin_return(*entry, failure, Some(goal)),
                }
                self.pursuit().note_return();
            }
            Next::Reject(refusal) => {
                self.pursuit().note_rejection();
                self.reject(&goal, refusal).await?;
            }
            Next::Wait => return Ok(Turn::NothingDue),
            Next::End => {
                self.agenda.pursuit = None;
                return Ok(Turn::NothingDue);
            }
        }
        Ok(Turn::Acted)
    }

    async fn drop_edits(&mut self, service: String) -> Result<(), Halt> {
        let entries = self.cx.memory.plan.get(&service).map(|service| service.install.clone()).unwrap_or_default();
        let has_dropped = self.cx.drop_edits(&entries).await?;
        if has_dropped {
            self.cx.memory.failed_plans.retain(|name| name != service);
        }
        self.pursuit().note_dropped_edits(service, has_dropped);
        Ok(())
    }

    /// Whether the installed files have to be compared with the accepted plan, because no update has done that.
    fn is_repair_due(&self, goal: &Goal) -> bool {
        let accepted = self.cx.ledger.accepted();
        let is_rejected = self.cx.ledger.record.rejection_of(goal).is_some();
        let is_behind = !accepted.is_uniform() || (is_rejected && !goal.is_that_of(&accepted));
        // After going back, the accepted revisions may have what was taken back.
        let is_known = !accepted.is_empty() && self.cx.ledger.way_back.running(accepted.clone()) == accepted;
        let has_gone_back = !self.cx.ledger.way_back.went_back().is_empty();
        self.agenda.is_install_due && is_behind && is_known && !has_gone_back && self.cx.seen.tree == *accepted.tree()
    }

    /// Records that the node has done all that it can for a target.
    fn note_tried(&mut self, goal: &Goal) {
        if !self.cx.memory.settings.is_manual {
            self.cx.ledger.acknowledge(goal);
        }
        // A pursuit that has not seen the target's reverts may still need a way back.
        let is_tried = self.agenda.pursuit.as_ref().is_none_or(|pursuit| pursuit.reverted.is_some());
        if is_tried && let Some(newest) = &self.situation.newest {
            self.cx.ledger.way_back.release(&newest.goal(), &newest.timers, &self.cx.seen.probations);
        }
    }

    /// Gives the unverified services of an otherwise healthy node another try.
    async fn recover(&mut self) -> Result<Turn, Halt> {
        let ledger = &self.cx.ledger;
        let healthy = ledger.record.report.as_ref().filter(|report| report.state == ReportState::Healthy);
        let Some(serial) = healthy.map(|report| report.serial) else { return Ok(Turn::NothingDue) };
        if ledger.unverified.is_empty() || std::mem::replace(&mut self.has_recovered, true) {
            return Ok(Turn::NothingDue);
        }
        let accepted = steps::read_accepted(&mut self.cx, serial).await?;
        unless_halted(steps::recover(&mut self.cx, &accepted).await)?;
        Ok(Turn::Acted)
    }

    pub(super) fn pursuit(&mut self) -> &mut Pursuit {
        self.agenda.pursuit.as_mut().expect("a pursuit lasts until the result of its action")
    }
}

/// Returns the failure of a service whose probes fail.
fn failed_health(service: &str, reason: String) -> Failure {
    let message = format!("health of {service} failed: {reason}");
    let step = failed_step(service, "health", reason);
    Failure { message, steps: vec![step], stated: Some(blame(service, FailureCause::Change)) }
}
