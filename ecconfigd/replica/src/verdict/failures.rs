//! The rules for a subject that has not accepted a change: whether it still may, and whether the change is to blame.

use std::collections::BTreeMap;

use ec_wire::report::HeldService;
use ec_wire::{FailureCause, Head, NodeFailure, ReportState};

use super::arrival::{activity, is_outdated};
use super::{Awaited, Change, Failure, Obstacle, Outcome, Subject, revision_in};
use crate::verdict::evidence::{NodeEvidence, failure, first_line};

/// A program that watches the servers itself reports by itself. Nothing says which files it reads.
pub(super) fn refused_by_program(node: &NodeEvidence, change: &Change, subject: &Subject) -> Option<Outcome> {
    let target = change.target.as_ref().filter(|_| *subject == Subject::WorkingCopy)?;
    // The refusal of a later target says nothing about this change.
    let is_its = |(repo, (_, upto)): (&String, &(u64, u64))| revision_in(&target.repos, repo) == *upto;
    let report = node.refusal_of(target).filter(|_| change.ranges.iter().all(is_its))?;
    let failure = Failure {
        reason: first_line(&format!("{}: {}", report.program, report.detail)),
        ..Failure::concluded(Some(subject.name()), format!("{} refused its configuration", report.program))
    };
    Some(if change.had_failed { Outcome::Blocked(Obstacle::Node, failure) } else { Outcome::Failed(failure) })
}

/// A subject that could not try a change stays blocked if its machine is then switched off or reset.
pub(super) fn blocked_in_ring(node: &NodeEvidence, change: &Change, subject: &Subject) -> Option<Outcome> {
    node.tried().filter(|tried| change.is_tested && change.is_in(tried))?;
    not_accepted(node, change, subject).filter(|outcome| matches!(outcome, Outcome::Blocked(..)))
}

/// `None` if the subject has accepted the change.
pub(super) fn not_accepted(node: &NodeEvidence, change: &Change, subject: &Subject) -> Option<Outcome> {
    let name = subject.name();
    if has_accepted_earlier(node, change, node.runs_of(name), node.tried_for(name)) {
        return None;
    }
    let Some(held) = node.held() else { return of_whole_update(node, change) };
    let service = held.get(name)?;
    Some(unless_retried(node, change, of_held_service(node, change, name, service)))
}

/// The same for all that a change leaves alone. The failures of single services do not count.
pub(super) fn rest_not_accepted(node: &NodeEvidence, change: &Change) -> Option<Outcome> {
    if node.held().is_some() || has_accepted_earlier(node, change, node.runs_of_others(), node.tried()) {
        return None;
    }
    of_whole_update(node, change)
}

/// Whether `runs` has the change, and the report is about another update that has left it intact.
pub(super) fn has_accepted_earlier(
    node: &NodeEvidence,
    change: &Change,
    runs: &BTreeMap<String, Head>,
    tried: Option<&BTreeMap<String, Head>>,
) -> bool {
    let cause = node.failure().map(|failure| failure.cause);
    let has_relapsed = node.held().is_none()
        && matches!(cause, Some(FailureCause::RollbackFailed | FailureCause::WentBack | FailureCause::ServersWentBack));
    change.is_in(runs) && (Some(runs) != tried || node.has_tried_other_pins()) && !has_relapsed
}

fn of_held_service(node: &NodeEvidence, change: &Change, name: &str, held: &HeldService) -> Outcome {
    let failed = held.behind.as_deref().unwrap_or(name);
    let failure = match node.failure_of(failed) {
        Some((cause, reason)) => {
            Failure { service: Some(failed.to_owned()), cause: Some(cause), reason, summary: node.summary_of(failed) }
        }
        None => Failure { service: Some(failed.to_owned()), ..reported_failure(node) },
    };
    if needs_decision(&failure) {
        return Outcome::Blocked(Obstacle::Edit, failure);
    }
    let fails_with_earlier_change = change.had_failed && !change.follows(&held.runs);
    let is_outage = change.outages.contains(name) && outage_explains(node, name, &failure);
    if held.behind.is_some() || fails_with_earlier_change || is_outage {
        return Outcome::Blocked(Obstacle::Service, failure);
    }
    Outcome::Failed(failure)
}

/// A service that is down can fail `check` or `verify` with any files. But a `verify` that passes again with the previous
/// files has shown that the change is the cause.
fn outage_explains(node: &NodeEvidence, service: &str, failure: &Failure) -> bool {
    let has_failed_rollback = failure.cause.as_ref().is_some_and(|cause| cause.cause == FailureCause::RollbackFailed);
    has_failed_rollback || node.has_failed_preparation(service)
}

/// For a report that is about all services alike. `None` if it is healthy.
fn of_whole_update(node: &NodeEvidence, change: &Change) -> Option<Outcome> {
    let report = node.report().filter(|report| report.state != ReportState::Healthy)?;
    if let Some(why) = activity(report) {
        return Some(Outcome::Pending(Awaited::Update(why)));
    }
    let failure = reported_failure(node);
    let is_of_other_service =
        failure.service.as_deref().is_some_and(|name| !change.subjects.contains(&Subject::named(name)));
    let outcome = if needs_decision(&failure) {
        Outcome::Blocked(Obstacle::Edit, failure)
    } else if node.has_failed_with_held_service() && is_of_other_service && !change.includes_all {
        // The whole target has failed with a service that was held before. The node has yet to try the others alone.
        Outcome::Pending(Awaited::Update(failure.reason))
    } else if change.had_failed {
        Outcome::Blocked(Obstacle::Node, failure)
    } else {
        Outcome::Failed(failure)
    };
    Some(unless_retried(node, change, outcome))
}

/// A newer target includes the change, and may correct it.
fn unless_retried(node: &NodeEvidence, change: &Change, outcome: Outcome) -> Outcome {
    let has_newer_target = change.target.as_ref().is_some_and(|target| is_outdated(node, target));
    match outcome {
        Outcome::Failed(failure) | Outcome::Blocked(_, failure) if has_newer_target && !node.is_manual() => {
            Outcome::Pending(Awaited::Update(failure.reason))
        }
        outcome => outcome,
    }
}

/// Returns the failure that the agent's report as a whole is about.
pub(super) fn reported_failure(node: &NodeEvidence) -> Failure {
    let cause = node.failure();
    Failure {
        service: cause.as_ref().and_then(|cause| cause.service.clone()),
        cause,
        reason: first_line(&node.report().and_then(failure).unwrap_or_default()),
        summary: node.summary().unwrap_or_else(|| "its update failed".to_owned()),
    }
}

fn needs_decision(failure: &Failure) -> bool {
    matches!(failure.cause, Some(NodeFailure { cause: FailureCause::Edits | FailureCause::Unreviewed, .. }))
}
