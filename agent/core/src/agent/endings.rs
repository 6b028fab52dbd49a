//! What the end of a transition means for the ledger.

use std::sync::Arc;
use std::time::Duration;

use ec_wire::{FailureCause, ReportState, StepReport, Target};

use super::chores::Settled;
use super::{Agent, Purpose};
use crate::pursuit::{Pursuit, describe};
use crate::revisions::target_at;
use crate::steps::{End, Run, pending_update};
use crate::transition::Course;
use crate::{
    Action, Failure, NodeRevisions, Observed, PendingUpdate, Refusal, RejectedTarget, Rest, Service, Services,
};

impl Agent {
    pub(super) fn end_transition(&mut self, run: Run, end: End, seen: &Observed) -> Action {
        match (run.course(), end) {
            (_, End::Postponed(wait)) => self.close(Rest::Postponed(wait), seen),
            (_, End::Interrupted) => self.close(Rest::Interrupted, seen),
            (_, End::NeedsInterim(interim)) => self.update(run.transition.serial, interim, seen),
            (Course::Rollback, _) => self.end_rollback(run, seen),
            (Course::Return, _) => self.end_return(run, seen),
            (Course::Restore, end) => self.end_restore(&run, end, seen),
            (Course::Repair, End::Refused(refusal)) => {
                tracing::warn!(why = refusal.failure.message, "the installed files stay as they are");
                self.end_repair(Settled::Unchanged, seen)
            }
            (Course::Repair, End::Unchanged) => self.end_repair(Settled::Unchanged, seen),
            (Course::Repair, End::Reached) => {
                self.note_activated(&run.reports);
                self.end_repair(Settled::Accepted, seen)
            }
            (_, End::Unchanged) => self.end_unchanged(run, seen),
            (_, End::Reached) => self.end_update(run, seen),
            (_, End::Refused(refusal)) => self.end_refused(&run, refusal, seen),
            (_, End::Failed(failure)) => self.fail(&run, failure, seen),
        }
    }

    fn end_update(&mut self, run: Run, seen: &Observed) -> Action {
        let Run { transition, reports, remarks, in_effect, .. } = run;
        self.ledger.activated.extend(in_effect);
        self.note_activated(&reports);
        self.ledger.way_back.note_verified(&reports);
        self.ledger.footprint.accept(&transition.to.revisions);
        self.accept(transition.serial, transition.to.clone(), reports, remarks);
        if transition.course == Course::Update {
            self.note_installed(&transition.to);
        }
        self.ledger.review_guess();
        self.settle(Settled::Accepted, seen)
    }

    /// Records the revisions that the services have accepted, and the report about them.
    pub(super) fn accept(
        &mut self,
        serial: u64,
        accepted: NodeRevisions,
        steps: Vec<StepReport>,
        remarks: Vec<String>,
    ) {
        let target = target_at(serial, &accepted.revisions);
        // After a partial rollback, the pursuit has not yet tried all that it can for the held services.
        let has_rolled_back = self.ledger.progress.as_ref().is_some_and(|progress| progress.to != accepted);
        let pursuit = self.record_revisions(&accepted);
        let has_revert = |pursuit: &Pursuit| pursuit.has_revert_for(&accepted, &self.ledger, self.followed());
        let goes_on = accepted.is_interim() || (has_rolled_back && pursuit.as_ref().is_some_and(has_revert));
        self.attempt.earlier_steps.extend(steps);
        self.attempt.earlier_remarks.extend(remarks);
        if goes_on {
            self.pursuit = pursuit.map(Pursuit::after_interim);
            return;
        }

        let steps = std::mem::take(&mut self.attempt.earlier_steps);
        let remarks = std::mem::take(&mut self.attempt.earlier_remarks);
        if accepted.is_complete() {
            tracing::info!(serial, repos = ?target.repos, "at target");
            self.ledger.record.applied_serial = serial;
            let skipped = steps.iter().filter(|step| step.step == "reload" && step.is_skipped());
            let detail: Vec<String> = skipped.map(|step| step.output.clone()).chain(remarks).collect();
            return self.ledger.conclude_healthy(&target, detail.join("; "), steps);
        }

        let message = describe(&accepted);
        tracing::warn!(
            serial,
            why = message,
            "the target is rejected until it changes, for the services that are held"
        );
        let Some(pursuit) = pursuit else {
            // The agent was restarted during the update, so the whole target gets another try.
            let stated = accepted.held.values().find_map(|held| held.failure.clone());
            return self.ledger.conclude(&target, ReportState::Failed, Failure { message, steps, stated });
        };
        let is_transient = pursuit.is_transient();
        // No held service is tried again by itself.
        self.memory.retry_pause.take_if(|_| !is_transient);
        self.ledger.record.rejected =
            Some(RejectedTarget { repos: accepted.revisions.clone(), is_transient, left_at: accepted.tree().clone() });
        let (state, failure) = pursuit.account(&accepted, steps);
        self.ledger.conclude(&target, state, failure);
    }

    /// Records that a target is not tried again until it changes.
    pub(super) fn reject(&mut self, target: &Target, refusal: Refusal, seen: &Observed) -> Action {
        let Refusal { failure, state, is_transient, .. } = refusal;
        tracing::warn!(serial = target.serial, why = failure.message, "the target is rejected until it changes");
        let left_at = self.pursuit().left_at.clone();
        self.ledger.record.rejected = Some(RejectedTarget { repos: target.repos.clone(), is_transient, left_at });
        self.ledger.conclude(target, state, failure);
        self.settle(Settled::Rejected, seen)
    }

    /// Makes revisions the accepted ones. Returns the pursuit that has ended with that.
    fn record_revisions(&mut self, accepted: &NodeRevisions) -> Option<Pursuit> {
        self.ledger.end_update();
        self.ledger.record.accept(accepted.clone());
        self.ledger.record.rejected = None;
        self.ledger.way_back.end_going_back();
        self.ledger.way_back.settle(accepted);
        self.memory.failed_plans.retain(|name| accepted.held.contains_key(name));
        self.pursuit.take()
    }

    /// Notes that an update has compared the files of all services that it does not hold.
    fn note_installed(&mut self, accepted: &NodeRevisions) {
        self.planned_at = accepted.is_whole().then(|| accepted.revisions.clone());
        self.is_install_due &= !accepted.is_whole();
        self.memory.repaired.retain(|name| accepted.held.contains_key(name));
    }

    fn note_activated(&mut self, reports: &[StepReport]) {
        let reloads = reports.iter().filter(|report| report.step == "reload");
        self.ledger.activated.extend(reloads.map(|report| report.service.clone()));
    }

    /// Ends an update that the machine had already. A healthy report keeps the steps of the update that brought it.
    fn end_unchanged(&mut self, run: Run, seen: &Observed) -> Action {
        let target = run.transition.target();
        let accepted = run.transition.to;
        let report = self.ledger.record.report.as_ref();
        let is_outdated = report.is_none_or(|last| last.state != ReportState::Healthy && last.repos == target.repos);
        self.note_installed(&accepted);
        self.ledger.footprint.accept(&accepted.revisions);
        if is_outdated || !accepted.is_whole() {
            self.accept(target.serial, accepted, Vec::new(), Vec::new());
        } else {
            self.record_revisions(&accepted);
            self.ledger.acknowledge(&target);
        }
        self.ledger.review_guess();
        self.settle(Settled::Unchanged, seen)
    }

    fn end_refused(&mut self, run: &Run, refusal: Refusal, seen: &Observed) -> Action {
        // A repair that has failed must not fail later commits.
        self.memory.repairs.retain(|name| refusal.service().is_some_and(|refused| refused != *name));
        let transition = &run.transition;
        let was_moved_by_hand = seen.tree == *transition.to.tree() && seen.tree != *transition.from.tree();
        if was_moved_by_hand && !transition.from.is_empty() && !refusal.is_transient {
            // No service has loaded the working copy, so only that has to be rolled back.
            return self.fail(run, refusal.failure, seen);
        }
        if refusal.failure.failed_command().is_some_and(|command| self.is_costly(command, run)) {
            // Packages fail before it is known which services change.
            let is_changed = |service: &Arc<Service>| !run.from.runs(&service.name) || run.affected.contains(service);
            let changed: Vec<_> = run.to.running().filter(|service| is_changed(service)).cloned().collect();
            self.memory.failed_plans.remember(&refusal, &changed, &transition.to);
        }
        let affected = run.affected.iter().map(|service| service.name.clone());
        self.pursuit().add_refusal(refusal, affected, seen.tree.clone());
        self.decide(seen)
    }

    /// Whether a command that has refused an update has hung, or follows the removal of packages that now have to return.
    fn is_costly(&self, command: &StepReport, run: &Run) -> bool {
        let Some(service) = run.to.get(&command.service) else { return false };
        let has_hung = command.exit.is_none() && Duration::from_millis(command.duration_ms) >= service.timeout;
        has_hung || (!run.from.runs(&service.name) && self.ledger.footprint.replacements.contains_key(&service.name))
    }

    /// Records a failure before its rollback, so that an agent which is killed meanwhile does not try the target again.
    fn fail(&mut self, run: &Run, failure: Failure, seen: &Observed) -> Action {
        let pending = &mut self.ledger.record.pending;
        pending.get_or_insert_with(|| pending_update(&run.transition, Vec::new(), &seen.tree)).failure = Some(failure);
        self.attempt.tried.clone_from(&run.affected);
        self.decide(seen)
    }

    fn end_rollback(&mut self, run: Run, seen: &Observed) -> Action {
        let pending = self.ledger.record.pending.clone().expect("a rollback is that of the pending update");
        if run.transition.is_partial {
            return self.end_partial_rollback(run, pending, seen);
        }
        self.ledger.end_update();
        let accepted = self.ledger.accepted();
        self.ledger.way_back.settle(&accepted);
        let Some(failure) = pending.failure else { return self.decide(seen) };
        if self.attempt.is_repairing {
            return self.end_repair(Settled::Rejected, seen);
        }

        let refusal = self.refusal_after_rollback(&run, failure);
        if self.pursuit.as_ref().is_some_and(|pursuit| pursuit.target.repos == pending.to) {
            self.add_refusal(refusal, &run, seen);
            return self.decide(seen);
        }
        // An earlier attempt has begun the update. Its failure is reported without waiting for a server.
        let target = target_at(pending.serial, &pending.to);
        self.pursuit = Some(Pursuit::after_rejection(target.clone(), refusal.clone(), seen));
        self.reject(&target, refusal, seen)
    }

    /// Makes the rest of the update the pending one.
    fn end_partial_rollback(&mut self, run: Run, mut pending: PendingUpdate, seen: &Observed) -> Action {
        if run.conflict.is_some() {
            // All of the update is rolled back instead.
            self.ledger.progress = None;
            return self.decide(seen);
        }
        let failure = pending.failure.take().expect("only a failure makes a rollback partial");
        let behind = self.ledger.progress.as_ref().and_then(|progress| progress.behind(&failure, &run.transition.from));
        let refusal = Refusal { behind, ..self.refusal_after_rollback(&run, failure) };
        let mut rest = run.transition.to.clone();
        if let Some(held) =
            refusal.service().and_then(|name| rest.held.get_mut(&name)).filter(|held| held.failure.is_some())
        {
            held.reason.clone_from(&refusal.failure.message);
        }
        if self.pursuit.as_ref().is_some_and(|pursuit| pursuit.target.repos == pending.to) {
            self.attempt.tried.retain(|tried| rest.held.contains_key(&tried.name));
            self.add_refusal(refusal, &run, seen);
        }
        pending.services.retain(|name| !rest.held.contains_key(name));
        self.ledger.record.pending = Some(PendingUpdate { partial: Some(rest), ..pending });
        self.decide(seen)
    }

    /// Says what has failed and what the rollback has achieved. Remembers a plan that has caused an outage.
    fn refusal_after_rollback(&mut self, run: &Run, failure: Failure) -> Refusal {
        let has_loaded = !run.transition.services.is_empty();
        let is_stuck = run.conflict.is_some() && !run.has_gone_back();
        let state = if has_loaded || is_stuck { ReportState::Failed } else { ReportState::Refused };
        let has_failed_to_load = has_loaded && failure.failed_command().is_some() && failure.failed_check().is_none();
        let mut message = format!("{}; {}", failure.message, account_of_rollback(run));
        if has_failed_to_load && let Some(service) = unverified_containers(&failure, &run.from, &run.to) {
            message = format!("{message}, but if containers of {service} ran here before, they may still be down");
        }
        let refusal =
            Refusal { state, ..Failure { message, steps: run.reports.clone(), stated: failure.stated }.into() };
        if has_failed_to_load {
            // An earlier attempt may have made the update.
            let mut changed = run.from.services().to_vec();
            changed.retain(|service| run.transition.services.contains(&service.name));
            self.memory.failed_plans.remember(&refusal, &changed, &run.transition.from);
        }
        refusal
    }

    fn add_refusal(&mut self, refusal: Refusal, rollback: &Run, seen: &Observed) {
        let restored = rollback.transition.tree.clone().filter(|_| rollback.conflict.is_none());
        let tried = std::mem::take(&mut self.attempt.tried).into_iter().map(|tried| tried.name.clone());
        self.pursuit().add_refusal(refusal, tried, restored.unwrap_or_else(|| seen.tree.clone()));
    }

    fn end_return(&mut self, run: Run, seen: &Observed) -> Action {
        let returning = self.ledger.way_back.returning().expect("a return lasts until here").clone();
        let problems: String = run.problems.iter().map(|problem| format!(", and {problem}")).collect();
        let message = format!("{}; {}{problems}", returning.failure.message, returning.outcome());
        let mut failure = Failure { message, steps: run.reports, stated: returning.failure.stated.clone() };
        if returning.rejects.is_none() || returning.is_unrecorded() {
            failure.stated = Some(FailureCause::WentBack.into());
        }
        // The journal has left the files of later updates, although the record may no longer name their revisions.
        let has_later_files = !returning.entry.after().runs_like(&self.ledger.accepted());
        self.is_install_due |= returning.rejects.is_none() || has_later_files || returning.lacks_files;

        let record = &mut self.ledger.record;
        record.accept(returning.revisions());
        let about = returning.rejects.clone().unwrap_or_else(|| target_at(record.applied_serial, &returning.left));
        record.rejected = returning.rejects.map(|target| RejectedTarget {
            repos: target.repos,
            is_transient: false,
            left_at: seen.tree.clone(),
        });
        self.ledger.conclude(&about, ReportState::Failed, failure);
        self.ledger.way_back.end_return();
        self.settle(Settled::Rejected, seen)
    }

    /// What the last report says about the rejected target stays true, whatever has become of the repair.
    fn end_repair(&mut self, settled: Settled, seen: &Observed) -> Action {
        self.ledger.end_update();
        self.attempt.is_repairing = false;
        self.is_install_due = false;
        self.settle(settled, seen)
    }

    /// The update or repair that follows reports a failure.
    fn end_restore(&mut self, run: &Run, end: End, seen: &Observed) -> Action {
        let why = match end {
            End::Refused(Refusal { failure, .. }) | End::Failed(failure) => failure.message,
            _ => run.problems.join("; "),
        };
        if !why.is_empty() {
            tracing::warn!(why, "a problem with the files that the reboot has removed");
        }
        self.chore(Purpose::Chore, self.tidying(), seen)
    }
}

/// Says what a rollback has achieved.
fn account_of_rollback(run: &Run) -> String {
    let files = "restored the previous files";
    let back = match &run.conflict {
        Some(conflict) if run.has_restored => format!("{files}; the working copy cannot be rolled back: {conflict}"),
        Some(conflict) => format!("cannot roll back: {conflict}"),
        None if run.has_earlier_revision() => "rolled back to the previous revision".to_owned(),
        None if run.has_restored => files.to_owned(),
        None => "there is no earlier revision to roll back to".to_owned(),
    };
    let problems: String = run.problems.iter().map(|problem| format!(", and {problem}")).collect();
    format!("{back}{problems}")
}

/// Returns the failed service, if this was the first installation of its containers. The rollback leaves it without
/// files, so no `verify` runs, and it names no unit that the agent could watch.
fn unverified_containers<'p>(failure: &Failure, tried: &'p Services, restored: &Services) -> Option<&'p str> {
    let service = tried.get(&failure.failed_command()?.service)?;
    (service.runs_containers() && !restored.runs(&service.name)).then_some(service.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::refusal::failed_step;
    use crate::{RecipeProperties, ServiceRecipe};

    #[test]
    fn only_first_installations_leave_containers_unverified() {
        let properties = RecipeProperties { runs_containers: true, ..RecipeProperties::default() };
        let recipe = ServiceRecipe { name: "containers".into(), properties };
        let forum = Service { name: "forum".into(), reloading_recipe: Some(recipe), ..Service::default() };
        let idle = Services::new(vec![Arc::new(Service { is_idle: true, ..forum.clone() })]);
        let tried = Services::new(vec![Arc::new(forum)]);
        let failure = Failure::of_commands(String::new(), vec![failed_step("forum", "verify", String::new())]);
        assert_eq!(unverified_containers(&failure, &tried, &idle), Some("forum"));
        assert_eq!(unverified_containers(&failure, &tried, &tried), None);
    }
}
