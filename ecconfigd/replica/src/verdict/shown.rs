//! A verdict as clients get it.

use ec_wire::actions::Action;
use ec_wire::daemon_report::Uptake;
use ec_wire::verdict::{NodeOutcome, ServiceVerdict, needs_decision};
use ec_wire::{NodeHealth, RolloutNode, Target};

use super::arrival::BY_HAND;
use super::failures::{has_accepted_earlier, reported_failure};
use super::{Awaited, Change, Doubt, Failure, Outcome, Subject, Verdict, decisive, health, judge, revision_in};
use crate::verdict::evidence::{NodeEvidence, first_line};

/// Returns the verdict on a revision of a repository. No revision is blamed for its failure yet.
pub(crate) fn shown(node: &NodeEvidence, change: &Change, verdict: &Verdict, repo: &str, revision: u64) -> RolloutNode {
    let outcome = decisive(verdict);
    let at = node.tried().and_then(|tried| tried.get(repo)).map(|head| head.revision);
    let mut shown = RolloutNode {
        state: health(node, verdict),
        revision: at,
        reason: reason(node, verdict, at),
        heard: node.heard(),
        degraded: node.is_degraded(),
        warnings: node.down().map(|(name, service)| format!("{name} is {service}")).collect(),
        failure: None,
        outcome: Some(kind(outcome, change)),
        actions: Vec::new(),
        overridden_by: change.overridden.values().cloned().collect(),
        absent: false,
    };
    if at >= Some(revision) {
        shown.warnings.extend(node.step_warnings());
    }
    match outcome {
        Outcome::Failed(failure) | Outcome::Blocked(_, failure) => shown.failure.clone_from(&failure.cause),
        _ if shown.state == NodeHealth::Healthy => {
            shown.actions = actions(node, change, repo, revision).map(Action::done).collect();
            shown.warnings.extend(daemon_warnings(node, verdict));
            add_other_failure(node, change, &mut shown);
        }
        _ => {}
    }
    shown
}

/// Returns the verdict on one service with the node's target. A service that is up to date is judged with the revisions
/// that it runs, so that the update of another service does not count.
pub fn service_verdict(node: &NodeEvidence, target: &Target, service: &str, is_up_to_date: bool) -> ServiceVerdict {
    let subject = Subject::named(service);
    let mut change = Change { target: Some(target.clone()), subjects: [subject.clone()].into(), ..Change::default() };
    for (repo, wanted) in target.unpinned() {
        let runs = revision_in(node.runs_of(service), repo).min(wanted.revision);
        change.ranges.insert(repo.clone(), (0, if is_up_to_date { runs } else { wanted.revision }));
    }
    let mut verdict = judge(node, &change);
    verdict.retain(|judged, _| *judged == subject);
    let outcome = decisive(&verdict);
    if let Outcome::Blocked(_, Failure { service: Some(other), .. }) = outcome
        && other != service
    {
        let reason = Some(format!("it waits for {other}"));
        return ServiceVerdict { outcome: NodeOutcome::Blocked, reason, needs_decision: false };
    }
    let cause = match outcome {
        Outcome::Failed(failure) | Outcome::Blocked(_, failure) => failure.cause.as_ref(),
        _ => None,
    };
    ServiceVerdict {
        outcome: kind(outcome, &change),
        reason: reason(node, &verdict, None),
        needs_decision: needs_decision(health(node, &verdict), cause),
    }
}

fn kind(outcome: &Outcome, change: &Change) -> NodeOutcome {
    match outcome {
        // That is the outcome of what the change leaves alone.
        Outcome::Proven if change.subjects.is_empty() && !change.overridden.is_empty() => NodeOutcome::Overridden,
        Outcome::Untouched => NodeOutcome::Untouched,
        Outcome::Overridden => NodeOutcome::Overridden,
        Outcome::Pending(_) => NodeOutcome::Pending,
        Outcome::Proven => NodeOutcome::Proven,
        Outcome::Failed(_) => NodeOutcome::Failed,
        Outcome::Blocked(..) => NodeOutcome::Blocked,
        Outcome::WasDown => NodeOutcome::WasDown,
        Outcome::Unknown(_) => NodeOutcome::Unknown,
    }
}

/// `at` is the revision that the node has reported about.
fn reason(node: &NodeEvidence, verdict: &Verdict, at: Option<u64>) -> Option<String> {
    match decisive(verdict) {
        Outcome::Failed(first) | Outcome::Blocked(_, first) => Some(all_reasons(first, verdict)),
        _ if node.is_silent() => node.failure().map(|_| reported_failure(node).reason),
        Outcome::Pending(Awaited::Update(why)) | Outcome::Unknown(Doubt::Uncertain(why)) => Some(why.clone()),
        Outcome::Pending(Awaited::Probe(service)) => Some(format!("the health check of {service} is pending")),
        Outcome::Unknown(Doubt::ByHand) => {
            Some(at.map_or_else(|| BY_HAND.to_owned(), |at| format!("{BY_HAND}, and is at revision {at}")))
        }
        Outcome::Unknown(_) => Some("its agent is stopped".to_owned()),
        Outcome::Untouched | Outcome::Overridden | Outcome::Proven | Outcome::WasDown => None,
    }
}

/// Several services may have failed, each for a reason of its own.
fn all_reasons(first: &Failure, verdict: &Verdict) -> String {
    let mut reasons = vec![first.reason.as_str()];
    for outcome in verdict.values() {
        if let Outcome::Failed(other) | Outcome::Blocked(_, other) = outcome
            && !reasons.contains(&other.reason.as_str())
        {
            reasons.push(&other.reason);
        }
    }
    first_line(&reasons.join("; "))
}

/// One update can bring several revisions, which change different services.
fn actions<'a>(
    node: &'a NodeEvidence,
    change: &'a Change,
    repo: &str,
    revision: u64,
) -> impl Iterator<Item = &'a Action> {
    let update = node.update().filter(|update| update.brings(repo, revision));
    let all = update.into_iter().flat_map(|update| &update.actions);
    all.filter(|action| change.subjects.contains(&Subject::named(&action.service)))
}

/// A daemon that has failed with another change is a warning, as a failing service is.
fn daemon_warnings(node: &NodeEvidence, verdict: &Verdict) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, report) in node.daemons() {
        if report.state == Uptake::Failed {
            warnings.push(format!("{name}: {}", report.reason));
        } else if verdict.contains_key(&Subject::Daemon(name.clone())) {
            warnings.extend(report.warnings.iter().map(|warning| format!("{name}: {warning}")));
        }
    }
    warnings
}

/// Released clients expect this warning at the end.
fn add_other_failure(node: &NodeEvidence, change: &Change, shown: &mut RolloutNode) {
    if node.failure().is_some() && !has_accepted_earlier(node, change, node.runs(), node.tried()) {
        let failure = reported_failure(node);
        shown.warnings.push(format!("another change has failed: {}", failure.reason));
        shown.reason = Some(failure.reason);
        shown.failure = failure.cause;
    }
}
