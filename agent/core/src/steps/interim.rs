//! A first installation waits until the services in its `after` have passed, since they may bring what it needs.
//!
//! So an update that has both begins with an interim, in which only the earlier services move. On a node that runs
//! something already, the other services wait too, so that they stay tied to the new one if it fails.

use std::collections::BTreeSet;
use std::sync::Arc;

use ec_wire::changes::WORKING_COPY;
use ec_wire::report::HeldService;

use super::Plans;
use crate::machine::Context;
use crate::{Halt, Heads, NodeRevisions, Service};

/// Returns the interim that has to come first, if one is needed.
pub(super) async fn find(cx: &mut Context<'_>, plans: &Plans) -> Result<Option<NodeRevisions>, Halt> {
    let services = moving(plans);
    let changed = changed_ancestors(cx, plans, &services).await?;
    let mut earlier = BTreeSet::new();
    let mut waiting = BTreeSet::new();
    for service in &services {
        if service.after.iter().any(|name| waiting.contains(name)) {
            waiting.insert(service.name.clone());
        } else if may_need_others(plans, service) {
            for name in ancestors(service, &services).intersection(&changed) {
                waiting.insert(service.name.clone());
                earlier.insert(name.clone());
            }
        }
    }
    if earlier.is_empty() {
        return Ok(None);
    }
    Ok(choose(cx, plans, &earlier, waiting))
}

/// Returns the services that an interim may have to bring first.
async fn changed_ancestors(
    cx: &mut Context<'_>,
    plans: &Plans,
    services: &[Arc<Service>],
) -> Result<BTreeSet<String>, Halt> {
    let needy = services.iter().filter(|service| may_need_others(plans, service));
    let candidates: BTreeSet<String> = needy.flat_map(|service| ancestors(service, services)).collect();
    let mut changed = BTreeSet::new();
    for name in candidates {
        let runs = plans.transition.from.of(&name);
        let is_new = runs.is_empty() || plans.from.get(&name).is_none();
        if is_new || cx.changed_services(runs, plans.transition.to.due(&name)).await?.contains(&name) {
            changed.insert(name);
        }
    }
    Ok(changed)
}

fn choose(
    cx: &Context<'_>,
    plans: &Plans,
    earlier: &BTreeSet<String>,
    mut waiting: BTreeSet<String>,
) -> Option<NodeRevisions> {
    let from = &plans.transition.from;
    let is_new = from.is_empty() || !cx.ledger.footprint.is_active;
    if !is_new {
        let mut others = moving(plans);
        // A new service may need the paths and ports of one that is removed.
        if earlier.iter().all(|name| plans.from.get(name).is_some()) {
            others.extend(plans.from.managed().cloned());
        }
        // The working copy waits, unless an earlier service reads it or an operator has moved it. Its readers follow it.
        let is_moved = cx.seen.tree == *plans.transition.to.due(WORKING_COPY);
        let moves_tree =
            is_moved || others.iter().any(|other| earlier.contains(&other.name) && !other.paths.is_empty());
        others.retain(|other| !earlier.contains(&other.name) && (other.paths.is_empty() || !moves_tree));
        waiting.extend((!moves_tree).then(|| WORKING_COPY.to_owned()));
        waiting.extend(others.iter().map(|other| other.name.clone()));
    }
    let interim = holding(cx, plans, waiting, earlier.first());
    (interim != *from).then_some(interim)
}

/// Returns the revisions of an update in which these services stay as they are.
fn holding(cx: &Context<'_>, plans: &Plans, waiting: BTreeSet<String>, cause: Option<&String>) -> NodeRevisions {
    let mut revisions = plans.transition.to.clone();
    for name in waiting {
        let is_planned = cx.ledger.footprint.is_active || cx.memory.settings.local.contains(&name);
        let runs = if is_planned { plans.transition.from.of(&name).clone() } else { Heads::new() };
        revisions.held.entry(name).or_insert(HeldService { runs, behind: cause.cloned(), ..HeldService::default() });
    }
    revisions
}

fn moving(plans: &Plans) -> Vec<Arc<Service>> {
    plans.to.services().iter().filter(|service| !plans.holds(&service.name)).cloned().collect()
}

/// Whether it is a first installation, for which anything is done before the reloads. Those come in the order of `after`
/// anyway.
fn may_need_others(plans: &Plans, service: &Service) -> bool {
    let is_first = plans.from.get(&service.name).is_none_or(|known| known.is_idle && !service.is_idle);
    let has_owner = service.install.iter().any(|entry| entry.install.owner.is_some());
    let has_needs = !service.packages.is_empty() || !service.prerequisites.is_empty();
    is_first && service.is_managed() && (has_owner || has_needs || !service.check.is_empty())
}

/// Returns the services that one names in `after`, also through further ones. Each of `all` follows those that it names.
fn ancestors(service: &Service, all: &[Arc<Service>]) -> BTreeSet<String> {
    let mut named: BTreeSet<&String> = service.after.iter().collect();
    let mut found = BTreeSet::new();
    for other in all.iter().rev() {
        if named.contains(&other.name) && other.name != service.name {
            named.extend(&other.after);
            found.insert(other.name.clone());
        }
    }
    found
}
