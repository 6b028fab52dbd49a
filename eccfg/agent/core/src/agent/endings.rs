//! What the end of a transition means for the ledger.

use cluster_api::{Fact, FailureCause, ReportState, StepReport, Target};

use super::Agent;
use crate::plan::target_at;
use crate::pursuit::{Pursuit, describe};
use crate::running::{End, Running};
use crate::{Action, Course, Ending, Failure, NodePlan, Observed, Refusal, RejectedTarget, Rest};

impl Agent {
    pub(super) fn end_transition(&mut self, running: Running, end: End, seen: &Observed) -> Action {
        match (running.transition.course, end) {
            (_, End::Postponed(wait)) => self.rest(Rest::Postponed(wait)),
            (_, End::Interrupted) => self.rest(Rest::Interrupted),
            (_, End::NeedsStage(plan)) => self.update(running.transition.serial, plan, seen),
            (Course::Rollback, _) => self.end_rollback(running, seen),
            (Course::Return, _) => self.end_return(running, seen),
            (Course::Restore, end) => self.end_restore(&running, end),
            (Course::Repair, End::Refused(refusal)) => {
                tracing::warn!(why = refusal.failure.message, "the installed files stay as they are");
                self.end_repair(Ending::Unchanged)
            }
            (Course::Repair, End::Unchanged) => self.end_repair(Ending::Unchanged),
            (Course::Repair, End::Reached(_)) => self.end_repair(Ending::Accepted),
            (_, End::Unchanged) => self.end_unchanged(running),
            (_, End::Reached(remarks)) => {
                let Running { transition, planned, steps, .. } = running;
                self.loaded = planned.affected;
                self.ledger.way_back.note_verified(&steps);
                self.accept(transition.serial, transition.to.clone(), steps, remarks);
                if transition.course == Course::Update {
                    self.note_installed(&transition.to);
                }
                self.settle(Ending::Accepted)
            }
            (_, End::Refused(refusal)) => self.end_refused(&running, refusal, seen),
            (_, End::Failed(failure)) => self.fail(&running, failure, seen),
        }
    }

    /// Records the plan that the services have accepted, and the report about it.
    pub(super) fn accept(&mut self, serial: u64, plan: NodePlan, steps: Vec<StepReport>, remarks: Vec<String>) {
        let target = target_at(serial, &plan.revisions);
        let pursuit = self.record_plan(&plan);
        self.attempt.staged_steps.extend(steps);
        self.attempt.staged_remarks.extend(remarks);
        if plan.is_stage() {
            self.pursuit = pursuit.map(Pursuit::after_stage);
            return;
        }

        let steps = std::mem::take(&mut self.attempt.staged_steps);
        let remarks = std::mem::take(&mut self.attempt.staged_remarks);
        if plan.is_whole() {
            tracing::info!(serial, repos = ?target.repos, "at target");
            self.ledger.record.applied_serial = serial;
            let skipped = steps.iter().filter(|step| step.step == "reload" && step.is_skipped());
            let detail: Vec<String> = skipped.map(|step| step.output.clone()).chain(remarks).collect();
            return self.ledger.conclude(&target, ReportState::Healthy, detail.join("; "), steps);
        }

        let detail = describe(&plan);
        tracing::warn!(serial, why = detail, "the target is rejected until it changes, for the services that are held");
        let Some(pursuit) = pursuit else {
            // The agent was restarted during the update, so the whole target gets another try.
            let cause = plan.held.values().find_map(|held| held.failure.clone());
            let steps = steps.into_iter().chain(cause.map(|cause| Fact::Failure(cause).into())).collect();
            return self.ledger.conclude(&target, ReportState::Failed, detail, steps);
        };
        let is_transient = pursuit.is_transient();
        self.ledger.record.rejected =
            Some(RejectedTarget { repos: plan.revisions.clone(), is_transient, left_at: plan.tree().clone() });
        let (state, steps) = pursuit.account(&plan, steps);
        self.ledger.conclude(&target, state, detail, steps);
    }

    /// Records that a target is not tried again until it changes.
    pub(super) fn reject(&mut self, target: &Target, refusal: Refusal) -> Action {
        let Refusal { failure: Failure { message, steps }, state, is_transient, .. } = refusal;
        tracing::warn!(serial = target.serial, why = message, "the target is rejected until it changes");
        let left_at = self.pursuit().left_at.clone();
        self.ledger.record.rejected = Some(RejectedTarget { repos: target.repos.clone(), is_transient, left_at });
        self.ledger.conclude(target, state, message, steps);
        self.settle(Ending::Rejected)
    }

    /// Makes a plan the accepted one. Returns the pursuit that has ended with it.
    fn record_plan(&mut self, plan: &NodePlan) -> Option<Pursuit> {
        let record = &mut self.ledger.record;
        record.accept(plan.clone());
        record.pending = None;
        record.rejected = None;
        self.ledger.way_back.end_going_back();
        self.ledger.way_back.settle(plan);
        self.restraints.failed_plans.retain(|name| plan.held.contains_key(name));
        self.pursuit.take()
    }

    /// Notes that an update has compared the files of all services that it does not hold.
    fn note_installed(&mut self, plan: &NodePlan) {
        self.planned_at = plan.is_whole().then(|| plan.revisions.clone());
        self.is_install_due &= !plan.is_whole();
    }

    /// Ends an update that the machine had already. A healthy report keeps the steps of the update that brought it.
    fn end_unchanged(&mut self, running: Running) -> Action {
        let target = running.transition.target();
        let plan = running.transition.to;
        let report = self.ledger.record.report.as_ref();
        let is_outdated = report.is_none_or(|last| last.state != ReportState::Healthy && last.repos == target.repos);
        self.note_installed(&plan);
        if is_outdated || !plan.is_whole() {
            self.accept(target.serial, plan, Vec::new(), Vec::new());
        } else {
            self.record_plan(&plan);
            self.ledger.acknowledge(&target);
        }
        self.settle(Ending::Unchanged)
    }

    fn end_refused(&mut self, running: &Running, refusal: Refusal, seen: &Observed) -> Action {
        let transition = &running.transition;
        let was_moved_by_hand = seen.tree == *transition.to.tree() && seen.tree != *transition.from.tree();
        if was_moved_by_hand && !transition.from.is_empty() && !refusal.is_transient {
            // No service has loaded the working copy, so only that has to be rolled back.
            return self.fail(running, refusal.failure, seen);
        }
        let affected = running.planned.affected.iter().map(|service| service.name.clone());
        self.pursuit().add_refusal(refusal, affected, seen.tree.clone());
        self.decide(seen)
    }

    /// Records a failure before its rollback, so that an agent which is killed meanwhile does not try the target again.
    fn fail(&mut self, running: &Running, failure: Failure, seen: &Observed) -> Action {
        let pending = self.ledger.record.pending.get_or_insert_with(|| running.pending(Vec::new(), &seen.tree));
        pending.failure = Some(failure);
        self.attempt.tried.clone_from(&running.planned.affected);
        self.decide(seen)
    }

    fn end_rollback(&mut self, running: Running, seen: &Observed) -> Action {
        let pending = self.ledger.record.pending.take().expect("a rollback is that of the pending update");
        let accepted = self.ledger.accepted();
        self.ledger.way_back.settle(&accepted);
        let Some(failure) = pending.failure else { return self.decide(seen) };
        if self.attempt.is_repairing {
            return self.end_repair(Ending::Rejected);
        }

        let has_loaded = !pending.services.is_empty();
        let is_stuck = running.switched.conflict.is_some() && !running.has_gone_back();
        let state = if has_loaded || is_stuck { ReportState::Failed } else { ReportState::Refused };
        let message = format!("{}; {}", failure.message, account_of_rollback(&running));
        let restored = running.transition.tree.filter(|_| running.switched.conflict.is_none());
        let refusal = Refusal { state, ..Failure { message, steps: running.steps }.into() };
        let tried = std::mem::take(&mut self.attempt.tried);
        let has_failed_command = failure.failed_command().is_some();
        if has_loaded && has_failed_command {
            self.restraints.failed_plans.remember(&refusal, &tried);
        }
        if let Some(pursuit) = self.pursuit.as_mut().filter(|pursuit| pursuit.target.repos == pending.to) {
            let left_at = restored.unwrap_or_else(|| seen.tree.clone());
            pursuit.add_refusal(refusal, tried.into_iter().map(|service| service.name), left_at);
            return self.decide(seen);
        }
        // An earlier attempt has begun the update. Its failure is reported without waiting for a server.
        let target = target_at(pending.serial, &pending.to);
        self.pursuit = Some(Pursuit::after_rejection(target.clone(), refusal.clone(), seen));
        self.reject(&target, refusal)
    }

    fn end_return(&mut self, running: Running, seen: &Observed) -> Action {
        let returning = self.ledger.way_back.returning().expect("a return lasts until here").clone();
        let problems: String = running.problems.iter().map(|problem| format!(", and {problem}")).collect();
        let detail = format!("{}; this node went back by itself{problems}", returning.failure.message);
        let mut steps = running.steps;
        if returning.rejects.is_none() || returning.is_unrecorded() {
            steps.push(Fact::Failure(FailureCause::WentBack.into()).into());
        }
        // The journal has left the files of later updates, although the record may no longer name their revisions.
        let has_later_files = !returning.entry.after().runs_like(&self.ledger.accepted());
        self.is_install_due |= returning.rejects.is_none() || has_later_files;

        let record = &mut self.ledger.record;
        record.accept(returning.plan());
        let about = returning.rejects.clone().unwrap_or_else(|| target_at(record.applied_serial, &returning.left));
        record.rejected = returning.rejects.map(|target| RejectedTarget {
            repos: target.repos,
            is_transient: false,
            left_at: seen.tree.clone(),
        });
        self.ledger.conclude(&about, ReportState::Failed, detail, steps);
        self.ledger.way_back.end_return();
        self.settle(Ending::Rejected)
    }

    /// What the last report says about the rejected target stays true, whatever has become of the repair.
    fn end_repair(&mut self, ending: Ending) -> Action {
        self.ledger.record.pending = None;
        self.attempt.is_repairing = false;
        self.is_install_due = false;
        self.settle(ending)
    }

    /// The update or repair that follows reports a failure.
    fn end_restore(&mut self, running: &Running, end: End) -> Action {
        let why = match end {
            End::Refused(Refusal { failure, .. }) | End::Failed(failure) => failure.message,
            _ => running.problems.join("; "),
        };
        if !why.is_empty() {
            tracing::warn!(why, "a problem with the files that the reboot has removed");
        }
        Action::Tidy
    }
}

/// Says what a rollback has achieved.
fn account_of_rollback(running: &Running) -> String {
    let files = "the installed files from before are back";
    let back = match &running.switched.conflict {
        Some(conflict) if running.switched.has_restored => {
            format!("{files}; the working copy cannot go back: {conflict}")
        }
        Some(conflict) => format!("cannot go back: {conflict}"),
        None if running.has_earlier_revision() => "the revision before is back".to_owned(),
        None if running.switched.has_restored => files.to_owned(),
        None => "there is no earlier revision to go back to".to_owned(),
    };
    let problems: String = running.problems.iter().map(|problem| format!(", and {problem}")).collect();
    format!("{back}{problems}")
}
