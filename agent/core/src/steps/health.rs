//! The probes around an update. Before it, they find the services that are broken, also those that passed their last probe.
//! After it, they have to confirm the change.
//!
//! Invariants: a failure that is found before the update does not count against it, which a ring would pin. A failure
//! that the target may have caused always counts.
//!
//! Non-goals: waiting for probes that are always slow, which would delay every update.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Plans};
use crate::Halt;
use crate::machine::Context;
use crate::transition::Transition;
use crate::work::node::{NewProbation, NodeWork};

/// Comes before the first change of the machine, when it is not known yet which services the update affects.
pub(super) async fn find_broken(cx: &mut Context<'_>, plans: &mut Plans) -> Result<BTreeSet<String>, Halt> {
    await_first_probes(cx, plans).await?;
    let transition = &plans.transition;
    let serial = transition.serial;
    let suspects = match cx.memory.broken.take() {
        // The earlier attempt may have broken others.
        Some((probed_for, broken)) if probed_for == serial => broken,
        _ if is_untouched_by_rollout(cx, transition) => {
            // A failed rollback may be from an attempt at this target before the agent restarted.
            let failing = cx.seen.failing.keys().filter(|name| !cx.ledger.unverified.contains_key(*name));
            transition.healthy.iter().chain(failing).cloned().collect()
        }
        _ => BTreeSet::new(),
    };
    cx.memory.broken = Some((serial, BTreeSet::new()));
    if suspects.is_empty() {
        return Ok(suspects);
    }
    let broken = cx.probe(&suspects).await?;
    cx.memory.broken = Some((serial, broken.clone()));
    Ok(broken)
}

/// A node that was off gets its target outside any ring, and before its first probes have ended. Only a service that is known to
/// have worked is rolled back.
async fn await_first_probes(cx: &mut Context<'_>, plans: &mut Plans) -> Result<(), Halt> {
    let transition = &mut plans.transition;
    if transition.in_rings || transition.entry.is_none() || !transition.reverted.services.is_empty() {
        return Ok(());
    }
    let mut unprobed = &cx.seen.working - &transition.healthy;
    unprobed.retain(|name| plans.from.get(name).is_some_and(|service| service.health().is_some() && !service.is_idle));
    if !unprobed.is_empty() {
        cx.probe(&unprobed).await?;
        transition.healthy.extend(&unprobed & &cx.seen.healthy);
    }
    Ok(())
}

/// Whether a ring judges this update, and the machine has nothing of that rollout yet. A revert is never delayed.
fn is_untouched_by_rollout(cx: &Context<'_>, transition: &Transition) -> bool {
    let is_first_update = transition.entry.as_ref().is_some_and(|entry| entry.in_rings && entry.worked.is_empty());
    let has_begun = cx.ledger.record.pending.is_some() || !cx.memory.got_packages.is_empty();
    is_first_update && !has_begun && transition.reverted.services.is_empty()
}

/// Has the `health` of the changed services confirm the update.
pub(super) async fn put_on_probation(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    broken: &BTreeSet<String>,
) -> Result<(), Halt> {
    if !cx.memory.settings.reloads {
        return Ok(());
    }
    let Plans { transition, from, to } = change.plans;
    // A change of `health` needs no reload, so it does not make a service affected. It needs a probe all the same.
    let with_other_health =
        to.services().iter().filter(|new| from.get(&new.name).is_some_and(|old| old.health() != new.health()));
    let mut probations = BTreeMap::new();
    for service in change.affected.iter().chain(with_other_health) {
        let name = &service.name;
        let is_testable = service.health().is_some() && !service.is_idle && !service.health_depends_on_users;
        let from = transition.from.of(name).clone();
        let has_worked = !from.is_empty() && transition.healthy.contains(name) && !broken.contains(name);
        let probation = NewProbation { from, to: transition.to.of(name).clone(), has_worked };
        probations.insert(name.clone(), is_testable.then_some(probation));
    }
    cx.change_node(NodeWork::Probations(probations)).await
}
