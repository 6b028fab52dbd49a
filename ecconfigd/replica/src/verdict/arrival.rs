//! The rules for a node that is away, or has not got a change yet.

use std::collections::BTreeMap;

use ec_wire::uptime::{Absence, AbsenceKind};
use ec_wire::{Head, NodeHealth, NodeReport, ReportState, Target};

use super::{Awaited, Change, Doubt, Failure, Obstacle, Outcome, Subject, revision_in};
use crate::verdict::evidence::{NodeEvidence, failure, first_line};

/// Why a node is not at its target that has `autoupdate = false`.
pub(super) const BY_HAND: &str = "it is updated by hand";
const NOT_BEGUN: &str = "the agent has not begun the update yet";
const NOT_REPORTED: &str = "its agent has not reported yet";

/// A change whose rollout has stopped is in effect nowhere, whatever a node has reported before.
pub(super) fn stopped(change: &Change) -> Option<Outcome> {
    let why = change.stopped.as_ref()?;
    Some(Outcome::Failed(Failure::concluded(None, why.clone())))
}

/// A pin keeps a change from its subject, whatever the node has reported.
pub(super) fn pinned(change: &Change, subject: &Subject) -> Option<Outcome> {
    let name = subject.name();
    let pin = change.target.as_ref()?.pins.get(name)?;
    let (repo, _) = change.ranges.iter().find(|(repo, (_, upto))| revision_in(pin, repo) < *upto)?;
    let reason = format!("{name} stays at r{} of {repo}", revision_in(pin, repo));
    Some(Outcome::Blocked(Obstacle::Pin, Failure::concluded(Some(name), reason)))
}

/// An orderly stop of a node that tests a change is no evidence. A crash is, and so is a second reboot.
pub(super) fn away(node: &NodeEvidence, change: &Change, subject: &Subject) -> Option<Outcome> {
    let uptime = node.uptime().filter(|_| change.is_tested)?;
    let count = |kind| absences(node, change).filter(|absence| absence.kind == kind).count();
    let failed = |reason: &str| Some(Outcome::Failed(Failure::concluded(Some(subject.name()), reason.to_owned())));
    if count(AbsenceKind::Crash) > 0 {
        return failed("it has restarted without a shutdown");
    }
    if count(AbsenceKind::Reboot) > 1 {
        return failed("it has rebooted twice");
    }
    let has_fetched = has_had(change, |repo| Some(node.tried()?.get(repo)?.revision));
    let clock_ms = uptime.stopped_clock_ms.filter(|_| has_fetched)?;
    Some(Outcome::Unknown(Doubt::Stopped { clock_ms }))
}

/// Returns the times that a node was away after it had fetched a change.
pub(crate) fn absences<'a>(node: &'a NodeEvidence, change: &'a Change) -> impl Iterator<Item = &'a Absence> {
    let all = node.uptime().into_iter().flat_map(|uptime| &uptime.absences);
    all.filter(|absence| {
        absence.back_clock_ms >= change.since_clock_ms && has_had(change, |repo| absence.had.get(repo).copied())
    })
}

/// The cluster's own commits may have moved the range of a repository that the change leaves alone.
pub(crate) fn has_had(change: &Change, revision_of: impl Fn(&str) -> Option<u64>) -> bool {
    let mut brought = change.ranges.iter().filter(|(_, (after, upto))| after < upto);
    brought.all(|(repo, (_, upto))| revision_of(repo) >= Some(*upto))
}

/// A stopped agent leaves its last report behind, so a report counts only while its agent is heard.
pub(super) fn unheard(node: &NodeEvidence) -> Option<Outcome> {
    if node.is_silent() {
        return Some(Outcome::Unknown(Doubt::Silent));
    }
    node.doubt().map(|why| Outcome::Unknown(Doubt::Uncertain(why.to_owned())))
}

/// Applies until the agent has reported about revisions that have the change, for this subject or for all that has no pin.
pub(super) fn not_fetched(node: &NodeEvidence, change: &Change, subject: Option<&Subject>) -> Option<Outcome> {
    let pending = |why: String| Some(Outcome::Pending(Awaited::Update(why)));
    let Some(report) = node.report() else { return pending(NOT_REPORTED.to_owned()) };
    let tried = subject.and_then(|subject| node.tried_for(subject.name())).unwrap_or(&report.repos);
    let at = |repo: &String| tried.get(repo).map(|head| head.revision);
    let Some((repo, _)) = change.ranges.iter().find(|(repo, (_, upto))| at(repo) < Some(*upto)) else {
        let is_ahead = !node.is_manual()
            && change.target.as_ref().is_some_and(|target| has_to_go_back(node, tried, target, subject));
        return if is_ahead { pending(NOT_BEGUN.to_owned()) } else { None };
    };
    if node.is_manual() {
        return Some(Outcome::Unknown(Doubt::ByHand));
    }
    if change.target.as_ref().is_some_and(|target| target.frozen.contains(repo)) {
        let at = at(repo).map(|at| format!(" at revision {at}")).unwrap_or_default();
        let failure = Failure::concluded(None, format!("{repo} is in CONFLICT: the node stays{at}"));
        return Some(Outcome::Blocked(Obstacle::Conflict, failure));
    }
    pending(at(repo).map_or_else(|| format!("it does not have {repo} yet"), |at| format!("it is at revision {at}")))
}

/// A pin takes revisions back, and a restore may give their numbers to other commits.
fn has_to_go_back(
    node: &NodeEvidence,
    tried: &BTreeMap<String, Head>,
    target: &Target,
    subject: Option<&Subject>,
) -> bool {
    let due = subject.map_or(target.unpinned(), |subject| target.due(subject.name()));
    let is_beyond = |(repo, head): (&String, &Head)| {
        due.get(repo).is_some_and(|wanted| head.revision >= wanted.revision && head != wanted)
    };
    is_outdated(node, target) && tried.iter().any(is_beyond)
}

/// Whether the node has a newer target than that of its report. A freeze raises the serial and keeps the revisions.
pub(super) fn is_outdated(node: &NodeEvidence, target: &Target) -> bool {
    node.report().is_some_and(|report| report.serial < target.serial) && !node.has_tried(target)
}

/// Says what the agent is doing, unless its report is final.
pub(super) fn activity(report: &NodeReport) -> Option<String> {
    match report.state {
        ReportState::Healthy | ReportState::Failed | ReportState::Refused => None,
        ReportState::Fetched if !report.detail.is_empty() => Some(first_line(&report.detail)),
        ReportState::Fetched => Some("the agent is checking the new files".into()),
        ReportState::Checked => Some("the agent is installing the new files".into()),
        ReportState::Applied => Some("the services are loading the new files".into()),
    }
}

/// Returns how far the agent is with its target, and the whole reason. Lists of nodes show the services beside that.
pub fn health_with_target(node: &NodeEvidence, target: Option<&Target>) -> (NodeHealth, Option<String>) {
    let Some(report) = node.report() else {
        return match node.exists() {
            true => (NodeHealth::Pending, Some(NOT_REPORTED.into())),
            false => (NodeHealth::Unknown, Some("no agent has ever reported".into())),
        };
    };
    if node.is_silent() {
        return (NodeHealth::Silent, failure(report));
    }
    if let Some(why) = node.doubt() {
        return (NodeHealth::Unknown, Some(why.to_owned()));
    }
    if !node.is_manual() && target.is_some_and(|target| is_outdated(node, target)) {
        return (NodeHealth::Pending, Some(NOT_BEGUN.into()));
    }
    match (failure(report), activity(report)) {
        (Some(why), _) => (NodeHealth::Failed, Some(why)),
        (None, Some(why)) => (NodeHealth::Pending, Some(why)),
        _ if node.is_manual() && target.is_some_and(|target| !node.has_tried(target)) => {
            (NodeHealth::Manual, Some(BY_HAND.into()))
        }
        _ => (NodeHealth::Healthy, None),
    }
}
