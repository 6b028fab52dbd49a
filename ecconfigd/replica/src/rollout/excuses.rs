//! Who counts: a subject that was away or failing when its rollout began proves nothing and stops nothing.

use std::collections::BTreeSet;

use ec_wire::{FailureCause, NodeFailure, NodeHealth, ServiceHealth};

use super::observation::{Observed, Sighting};
use crate::entry::{NodeName, Rollout, Subjects};
use crate::state::View;

/// Nodes with the name of a service that is down there.
pub(crate) type Outages = BTreeSet<(NodeName, String)>;

/// The probes before a subcluster's next rollout, which find the outages that no report names yet. They end before any node of
/// that subcluster gets the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Baseline {
    Probing,
    Probed { failed: Outages },
}

/// How a subject is doing before a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Works,
    /// A change may be its repair.
    Failing,
    /// It would not try a change.
    Away,
}

pub(super) fn condition(seen: &Sighting, service: &str) -> Condition {
    let node = &seen.evidence;
    let is_heard = !matches!(seen.health(), NodeHealth::Silent | NodeHealth::Unknown);
    if !is_heard || node.is_manual() || node.is_previous_release() || node.tried().is_none() {
        return Condition::Away;
    }
    let failure = match node.held() {
        Some(held) => held
            .get(service)
            .and_then(|own| node.failure_of(own.behind.as_deref().unwrap_or(service)))
            .map(|(cause, _)| cause),
        None => node.failure(),
    };
    match failure {
        Some(NodeFailure { cause: FailureCause::Edits | FailureCause::Unreviewed, .. }) => return Condition::Away,
        Some(_) => return Condition::Failing,
        None => {}
    }
    match node.down().find(|(name, _)| *name == service) {
        Some((_, down)) if down.state == ServiceHealth::Failing => Condition::Failing,
        Some(_) => Condition::Away,
        None => Condition::Works,
    }
}

/// Records what a rollout that begins now has not caused. What the `replaced` one has changed was judged before that began.
pub(super) fn note(
    rollout: &mut Rollout,
    view: &View,
    observed: &Observed,
    failed_probes: &Outages,
    replaced: Option<&Rollout>,
) {
    let judged = replaced.map(Rollout::subjects).unwrap_or_default();
    let mut failing = Subjects::default();
    for (service, node) in rollout.subjects().iter().filter(|(_, node)| !rollout.required.contains(*node)) {
        let condition = match observed.nodes.get(node) {
            _ if judged.contains(service, node) => {
                let was_excused = replaced.is_some_and(|earlier| earlier.excused.contains(service, node));
                if was_excused { Condition::Away } else { Condition::Works }
            }
            Some(_) if failed_probes.contains(&(node.clone(), service.to_owned())) => Condition::Failing,
            Some(seen) => condition(seen, service),
            None if view.pool_members.contains_key(node) => Condition::Away,
            // It has no agent, but a program that follows the servers may refuse the change.
            None => Condition::Works,
        };
        if condition != Condition::Works {
            rollout.excused.insert(service, node);
        }
        if condition == Condition::Failing {
            failing.insert(service, node);
        }
    }

    // A fix is tested like any change.
    let mut counted = Subjects::default();
    for (service, nodes) in rollout.changes.iter().flat_map(|change| change.subjects.by_service()) {
        let works = |node| observed.nodes.contains_key(node) && !rollout.excused.contains(service, node);
        if !nodes.iter().any(works) {
            counted.extend(nodes.iter().filter(|node| failing.contains(service, node)).map(|node| (service, node)));
        }
    }
    rollout.excused.retain(|service, node| !counted.contains(service, node));

    let unheard =
        observed.nodes.iter().filter(|(_, seen)| matches!(seen.health(), NodeHealth::Silent | NodeHealth::Unknown));
    rollout.was_silent = match replaced {
        Some(earlier) => earlier.was_silent.clone(),
        None => unheard.map(|(name, _)| name.clone()).collect(),
    };
}
