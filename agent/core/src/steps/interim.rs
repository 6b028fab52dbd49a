//! A first installation waits until the services in its `after` have passed, since they may bring what it needs.
//!
//! So an update that has both begins with an interim, in which only the earlier services move. On a node that runs
//! something already, the other services wait too, so that they stay tied to the new one if it fails.

use std::collections::BTreeSet;
use std::sync::Arc;

use ec_wire::changes::{ChangesRequest, NodeChanges, WORKING_COPY};
use ec_wire::report::HeldService;

use super::admission::PAUSE;
use super::{Context, End, Step};
use crate::work::queries::Query;
use crate::{Heads, NodeRevisions, Service};

pub(super) fn wait_for_earlier(cx: &mut Context<'_>) -> Vec<Step> {
    let services = moving(cx);
    let needy = services.iter().filter(|service| may_need_others(cx, service));
    let candidates: BTreeSet<String> = needy.flat_map(|service| ancestors(service, &services)).collect();
    let mut steps = Vec::new();
    for name in candidates {
        let runs = cx.run.transition.from.of(&name).clone();
        if runs.is_empty() || cx.run.from.get(&name).is_none() {
            cx.run.changed_earlier.insert(name);
            continue;
        }
        let query = Query::ChangedServices { before: runs, after: cx.run.transition.to.revisions.clone() };
        steps.push(Step::of_node(query).found(move |cx, changed: BTreeSet<String>| {
            cx.run.changed_earlier.extend(changed.get(&name).cloned());
        }));
    }
    steps.push(Step::listing("", choose));
    steps
}

fn choose(cx: &mut Context<'_>) -> Vec<Step> {
    let services = moving(cx);
    let mut earlier = BTreeSet::new();
    let mut waiting = BTreeSet::new();
    for service in &services {
        if service.after.iter().any(|name| waiting.contains(name)) {
            waiting.insert(service.name.clone());
        } else if may_need_others(cx, service) {
            for name in ancestors(service, &services).intersection(&cx.run.changed_earlier) {
                waiting.insert(service.name.clone());
                earlier.insert(name.clone());
            }
        }
    }
    if earlier.is_empty() {
        return Vec::new();
    }
    let target = &cx.run.transition.to.revisions;
    let request = ChangesRequest { from: target.clone(), to: target.clone() };
    vec![Step::of_node(Query::Changes(request)).found(move |cx, answer: Option<NodeChanges>| match answer {
        Some(answer) => begin(cx, &answer, &earlier, waiting),
        None => cx.end(End::Postponed(PAUSE)),
    })]
}

/// Ends the update in favour of an interim, if the servers allow one.
fn begin(cx: &mut Context<'_>, answer: &NodeChanges, earlier: &BTreeSet<String>, mut waiting: BTreeSet<String>) {
    let from = &cx.run.transition.from;
    let is_new = from.is_empty() || !cx.ledger.footprint.is_active;
    if !(answer.partial || ((is_new || from.is_interim()) && answer.commits.is_some())) {
        return;
    }
    if !is_new {
        let mut others = moving(cx);
        // A new service may need the paths and ports of one that is removed.
        if earlier.iter().all(|name| cx.run.from.get(name).is_some()) {
            others.extend(cx.run.from.managed().cloned());
        }
        // The working copy waits, unless an earlier service reads it or an operator has moved it. Its readers follow it.
        let is_moved = cx.seen.tree == cx.run.transition.to.revisions;
        let moves_tree =
            is_moved || others.iter().any(|other| earlier.contains(&other.name) && !other.paths.is_empty());
        others.retain(|other| !earlier.contains(&other.name) && (other.paths.is_empty() || !moves_tree));
        waiting.extend((!moves_tree).then(|| WORKING_COPY.to_owned()));
        waiting.extend(others.iter().map(|other| other.name.clone()));
    }
    let interim = holding(cx, waiting, earlier.first());
    if interim != *from {
        cx.end(End::NeedsInterim(interim));
    }
}

/// Returns the revisions of an update in which these services stay as they are.
fn holding(cx: &Context<'_>, waiting: BTreeSet<String>, cause: Option<&String>) -> NodeRevisions {
    let mut revisions = cx.run.transition.to.clone();
    for name in waiting {
        let is_planned = cx.ledger.footprint.is_active || cx.memory.settings.local.contains(&name);
        let runs = if is_planned { cx.run.transition.from.of(&name).clone() } else { Heads::new() };
        revisions.held.entry(name).or_insert(HeldService { runs, behind: cause.cloned(), ..HeldService::default() });
    }
    revisions
}

fn moving(cx: &Context<'_>) -> Vec<Arc<Service>> {
    let held = &cx.run.transition.to.held;
    cx.run.to.services().iter().filter(|service| !held.contains_key(&service.name)).cloned().collect()
}

/// Whether it is a first installation, for which anything is done before the reloads. Those come in the order of `after`
/// anyway.
fn may_need_others(cx: &Context<'_>, service: &Service) -> bool {
    let is_first = cx.run.from.get(&service.name).is_none_or(|known| known.is_idle && !service.is_idle);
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
