//! What the end of a transition means for the ledger.

use std::time::Duration;

use ec_wire::{FailureCause, ReportState, StepReport};

use super::attempt::Attempt;
use super::chores::Settled;
use crate::pursuit::{Pursuit, describe};
use crate::steps::{self, Loaded, Plans, Restored};
use crate::transition::{Course, Transition};
use crate::{Failure, Goal, Halt, NodeRevisions, PendingUpdate, Refusal, Services, Setback};

impl Attempt<'_> {
    pub(super) async fn end_update(&mut self, transition: Transition, loaded: Loaded) -> Result<(), Halt> {
        self.cx.ledger.activated.extend(loaded.in_effect);
        self.note_activated();
        let reports = std::mem::take(&mut self.cx.account.reports);
        self.cx.ledger.way_back.note_verified(&reports);
        self.cx.ledger.footprint.accept(&transition.to.revisions);
        self.accept(transition.serial, transition.to.clone(), reports, loaded.remarks);
        if transition.course == Course::Update {
            self.note_installed(&transition.to);
        }
        self.cx.ledger.review_guess();
        self.settle(Settled::Accepted).await
    }

    /// Records the revisions that the services have accepted, and the report about them.
    pub(super) fn accept(
        &mut self,
        serial: u64,
        accepted: NodeRevisions,
        steps: Vec<StepReport>,
        remarks: Vec<String>,
    ) {
        let target = accepted.target(serial);
        // After a partial rollback, the pursuit has not yet tried all that it can for the held services.
        let has_rolled_back = self.cx.ledger.progress.as_ref().is_some_and(|progress| progress.to != accepted);
        let pursuit = self.record_revisions(&accepted);
        let has_revert = |pursuit: &Pursuit| pursuit.has_revert_for(&accepted, self.cx.ledger, self.followed());
        let goes_on = accepted.is_interim() || (has_rolled_back && pursuit.as_ref().is_some_and(has_revert));
        self.update.steps.extend(steps);
        self.update.remarks.extend(remarks);
        if goes_on {
            self.agenda.pursuit = pursuit.map(Pursuit::after_interim);
            return;
        }

        let steps = std::mem::take(&mut self.update.steps);
        let remarks = std::mem::take(&mut self.update.remarks);
        if accepted.is_whole() {
            tracing::info!(serial, repos = ?accepted.revisions, "at target");
            self.cx.ledger.record.applied_serial = serial;
            let skipped = steps.iter().filter(|step| step.step == "reload" && step.is_skipped());
            let detail: Vec<String> = skipped.map(|step| step.output.clone()).chain(remarks).collect();
            return self.cx.ledger.conclude_healthy(&target, detail.join("; "), steps);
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
            return self.cx.ledger.conclude(&target, ReportState::Failed, Failure { message, steps, stated });
        };
        let is_transient = pursuit.is_transient();
        // No held service is tried again by itself.
        if !is_transient {
            self.cx.memory.retry_pause = None;
        }
        self.cx.ledger.record.reject(Goal::of_revisions(serial, &accepted), is_transient, accepted.tree().clone());
        let (state, failure) = pursuit.account(&accepted, steps);
        self.cx.ledger.conclude(&target, state, failure);
    }

    /// Records that a target is not tried again until it changes.
    pub(super) async fn reject(&mut self, goal: &Goal, refusal: Refusal) -> Result<(), Halt> {
        let Refusal { failure, state, is_transient, .. } = refusal;
        tracing::warn!(serial = goal.serial, why = failure.message, "the target is rejected until it changes");
        let left_at = self.pursuit().left_at.clone();
        self.cx.ledger.record.reject(goal.clone(), is_transient, left_at);
        self.cx.ledger.conclude(&goal.target(), state, failure);
        self.settle(Settled::Rejected).await
    }

    /// Makes revisions the accepted ones. Returns the pursuit that has ended with that.
    fn record_revisions(&mut self, accepted: &NodeRevisions) -> Option<Pursuit> {
        self.cx.ledger.end_update();
        self.cx.ledger.record.accept(accepted.clone());
        self.cx.ledger.record.rejected = None;
        self.cx.ledger.way_back.end_going_back();
        self.cx.ledger.way_back.settle(accepted);
        self.cx.memory.failed_plans.retain(|name| accepted.held.contains_key(name));
        self.agenda.pursuit.take()
    }

    /// Notes that an update has compared the files of all services that it does not hold.
    fn note_installed(&mut self, accepted: &NodeRevisions) {
        self.agenda.planned_at = accepted.is_uniform().then(|| accepted.revisions.clone());
        self.agenda.is_install_due &= !accepted.is_whole();
        self.cx.memory.repaired.retain(|name| accepted.held.contains_key(name));
    }

    /// Records the services that the list has reloaded.
    pub(super) fn note_activated(&mut self) {
        let reloads = self.cx.account.reports.iter().filter(|report| report.step == "reload");
        self.cx.ledger.activated.extend(reloads.map(|report| report.service.clone()));
    }

    /// Ends an update that the machine had already. A healthy report keeps the steps of the update that brought it.
    pub(super) async fn end_unchanged(&mut self, transition: Transition) -> Result<(), Halt> {
        let target = transition.target();
        let accepted = transition.to;
        let report = self.cx.ledger.record.report.as_ref();
        let is_outdated = report.is_none_or(|last| last.state != ReportState::Healthy && last.is_about(&target));
        self.note_installed(&accepted);
        self.cx.ledger.footprint.accept(&accepted.revisions);
        if is_outdated || !accepted.is_whole() {
            self.accept(target.serial, accepted, Vec::new(), Vec::new());
        } else {
            self.record_revisions(&accepted);
            self.cx.ledger.acknowledge(&Goal::of_revisions(target.serial, &accepted));
        }
        self.cx.ledger.review_guess();
        self.settle(Settled::Unchanged).await
    }

    /// Ends an update or a repair that has not reached its plan.
    pub(super) async fn end_with_setback(&mut self, plans: &Plans, setback: Setback) -> Result<(), Halt> {
        steps::abandon(&mut self.cx, &setback).await?;
        match setback {
            Setback::Refused(refusal) if plans.course() == Course::Repair => {
                tracing::warn!(why = refusal.failure.message, "the installed files stay as they are");
                self.end_repair(Settled::Unchanged).await?;
            }
            Setback::Refused(refusal) => self.end_refused(plans, *refusal),
            Setback::Failed(failure) => self.fail(&plans.transition, *failure),
            Setback::Halt(halt) => return Err(halt),
        }
        Ok(())
    }

    fn end_refused(&mut self, plans: &Plans, refusal: Refusal) {
        // A repair that has failed must not fail later commits.
        self.cx.memory.repairs.retain(|name| refusal.service().is_some_and(|refused| refused != *name));
        let transition = &plans.transition;
        let tree = self.cx.seen.tree.clone();
        let was_moved_by_hand = tree == *transition.to.tree() && tree != *transition.from.tree();
        if was_moved_by_hand && !transition.from.is_empty() && !refusal.is_transient {
            // No service has loaded the working copy, so only that has to be rolled back.
            return self.fail(transition, refusal.failure);
        }
        let affected = std::mem::take(&mut self.cx.account.affected);
        if refusal.failure.failed_command().is_some_and(|command| self.is_costly(command, plans)) {
            // Packages fail before it is known which services change.
            let changed = plans.to.running().filter(|one| !plans.from.runs(&one.name) || affected.contains(&one.name));
            self.cx.memory.failed_plans.remember(&refusal, &Vec::from_iter(changed.cloned()), &transition.to);
        }
        self.pursuit().add_refusal(refusal, affected, tree);
    }

    /// Whether a command that has refused an update has hung, or follows the removal of packages that now have to return.
    fn is_costly(&self, command: &StepReport, plans: &Plans) -> bool {
        let Some(service) = plans.to.get(&command.service) else { return false };
        let has_hung = command.exit.is_none() && Duration::from_millis(command.duration_ms) >= service.timeout;
        has_hung || (!plans.from.runs(&service.name) && steps::has_replaced(&self.cx.ledger.footprint, &service.name))
    }

    /// Records a failure before its rollback, so that an agent which is killed meanwhile does not try the target again.
    fn fail(&mut self, transition: &Transition, failure: Failure) {
        let tree = &self.cx.seen.tree;
        let pending =
            self.cx.ledger.record.pending.get_or_insert_with(|| steps::pending_update(transition, Vec::new(), tree));
        pending.failure = Some(failure);
        self.update.tried = std::mem::take(&mut self.cx.account.affected);
    }

    pub(super) async fn end_rollback(
        &mut self,
        plans: &Plans,
        restored: &Restored,
        pending: PendingUpdate,
    ) -> Result<(), Halt> {
        self.cx.ledger.end_update();
        let accepted = self.cx.ledger.accepted();
        self.cx.ledger.way_back.settle(&accepted);
        let goal = Goal::of_revisions(pending.serial, &pending.revisions());
        let Some(failure) = pending.failure else { return Ok(()) };
        if self.update.is_repair {
            return self.end_repair(Settled::Rejected).await;
        }

        let refusal = self.refusal_after_rollback(plans, restored, failure);
        if self.agenda.pursuit.as_ref().is_some_and(|pursuit| pursuit.goal.wants(&goal.repos, &goal.pins)) {
            self.add_refusal(refusal, &plans.transition, restored);
            return Ok(());
        }
        // An earlier attempt has begun the update. Its failure is reported without waiting for a server.
        self.agenda.pursuit = Some(Pursuit::after_rejection(goal.clone(), refusal.clone(), &self.cx.seen));
        self.reject(&goal, refusal).await
    }

    /// Makes the rest of the update the pending one.
    pub(super) fn end_partial_rollback(&mut self, plans: &Plans, restored: &Restored, mut pending: PendingUpdate) {
        if restored.conflict.is_some() {
            // All of the update is rolled back instead.
            self.cx.ledger.progress = None;
            return;
        }
        let failure = pending.failure.take().expect("only a failure makes a rollback partial");
        let behind =
            self.cx.ledger.progress.as_ref().and_then(|progress| progress.behind(&failure, &plans.transition.from));
        let refusal = Refusal { behind, ..self.refusal_after_rollback(plans, restored, failure) };
        let mut rest = plans.transition.to.clone();
        if let Some(held) =
            refusal.service().and_then(|name| rest.held.get_mut(&name)).filter(|held| held.failure.is_some())
        {
            held.reason.clone_from(&refusal.failure.message);
        }
        if self.agenda.pursuit.as_ref().is_some_and(|pursuit| pursuit.goal.is_that_of(&pending.revisions())) {
            self.update.tried.retain(|name| rest.held.contains_key(name));
            self.add_refusal(refusal, &plans.transition, restored);
        }
        pending.services.retain(|name| !rest.held.contains_key(name));
        self.cx.ledger.record.pending = Some(PendingUpdate { partial: Some(rest), ..pending });
    }

    /// Says what has failed and what the rollback has achieved. Remembers a plan that has caused an outage.
    fn refusal_after_rollback(&mut self, plans: &Plans, restored: &Restored, failure: Failure) -> Refusal {
        let has_loaded = !plans.transition.services.is_empty();
        let is_stuck = restored.conflict.is_some() && !restored.has_gone_back(&plans.transition);
        let state = if has_loaded || is_stuck { ReportState::Failed } else { ReportState::Refused };
        let has_failed_to_load = has_loaded && failure.failed_command().is_some() && failure.failed_check().is_none();
        let mut message = self.with_problems(&failure, &account_of_rollback(&plans.transition, restored));
        if has_failed_to_load && let Some(service) = unverified_containers(&failure, &plans.from, &plans.to) {
            message = format!("{message}, but if containers of {service} ran here before, they may still be down");
        }
        let refusal = Refusal {
            state,
            ..Failure { message, steps: self.cx.account.reports.clone(), stated: failure.stated }.into()
        };
        if has_failed_to_load {
            // An earlier attempt may have made the update.
            let mut changed = plans.from.services().to_vec();
            changed.retain(|service| plans.transition.services.contains(&service.name));
            self.cx.memory.failed_plans.remember(&refusal, &changed, &plans.transition.from);
        }
        refusal
    }

    fn add_refusal(&mut self, refusal: Refusal, rollback: &Transition, restored: &Restored) {
        let left_at = match &rollback.tree {
            Some(tree) if restored.conflict.is_none() => tree.clone(),
            _ => self.cx.seen.tree.clone(),
        };
        let tried = std::mem::take(&mut self.update.tried);
        self.pursuit().add_refusal(refusal, tried, left_at);
    }

    /// Says what has failed, what the way back has achieved, and what has failed on that way.
    fn with_problems(&self, failure: &Failure, outcome: &str) -> String {
        let problems: String = self.cx.account.problems.iter().map(|problem| format!(", and {problem}")).collect();
        format!("{}; {outcome}{problems}", failure.message)
    }

    pub(super) async fn end_return(&mut self) -> Result<(), Halt> {
        let returning = self.cx.ledger.way_back.returning().expect("a return lasts until here").clone();
        let message = self.with_problems(&returning.failure, returning.outcome());
        let steps = std::mem::take(&mut self.cx.account.reports);
        let mut failure = Failure { message, steps, stated: returning.failure.stated.clone() };
        if returning.rejects.is_none() || returning.is_unrecorded() {
            failure.stated = Some(FailureCause::WentBack.into());
        }
        // The journal has left the files of later updates, although the record may no longer name their revisions.
        let has_later_files = !returning.entry.after().runs_like(&self.cx.ledger.accepted());
        self.agenda.is_install_due |= returning.rejects.is_none() || has_later_files || returning.lacks_files;

        let record = &mut self.cx.ledger.record;
        record.accept(returning.revisions());
        let left = Goal::new(record.applied_serial, returning.left, returning.left_pins);
        let about = returning.rejects.as_ref().unwrap_or(&left).target();
        record.rejected = None;
        if let Some(goal) = returning.rejects {
            record.reject(goal, false, self.cx.seen.tree.clone());
        }
        self.cx.ledger.conclude(&about, ReportState::Failed, failure);
        self.cx.ledger.way_back.end_return();
        self.settle(Settled::Rejected).await
    }

    /// What the last report says about the rejected target stays true, whatever has become of the repair.
    pub(super) async fn end_repair(&mut self, settled: Settled) -> Result<(), Halt> {
        self.cx.ledger.end_update();
        self.update.is_repair = false;
        self.agenda.is_install_due = false;
        self.settle(settled).await
    }
}

/// Says what a rollback has achieved.
fn account_of_rollback(rollback: &Transition, restored: &Restored) -> String {
    let files = "restored the previous files";
    match &restored.conflict {
        Some(conflict) if restored.has_files => format!("{files}; the working copy cannot be rolled back: {conflict}"),
        Some(conflict) => format!("cannot roll back: {conflict}"),
        None if rollback.has_earlier_revision() => "rolled back to the previous revision".to_owned(),
        None if restored.has_files => files.to_owned(),
        None => "there is no earlier revision to roll back to".to_owned(),
    }
}

/// Returns the failed service, if this was the first installation of its containers. The rollback leaves it without
/// files, so no `verify` runs, and it names no unit that the agent could watch.
fn unverified_containers<'p>(failure: &Failure, tried: &'p Services, restored: &Services) -> Option<&'p str> {
    let service = tried.get(&failure.failed_command()?.service)?;
    (service.runs_containers() && !restored.runs(&service.name)).then_some(service.name.as_str())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::refusal::failed_step;
    use crate::{RecipeProperties, Service, ServiceRecipe};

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
