//! Ends an update that would repeat a [costly failure](crate::failed_plans).
//!
//! A service gets another try when its own plan changes, or that of a service which may have caused its failure: one in
//! its `after`, or one that changed with it and reloads the same unit.

use std::collections::BTreeSet;
use std::sync::Arc;

use ec_wire::FailureCause;

use super::{Context, Step};
use crate::failed_plans::FailedPlan;
use crate::refusal::blame;
use crate::work::queries::Query;
use crate::{Ledger, NodeRevisions, Refusal, Service};

/// Comes before any prerequisite. Whether another service is affected is not known yet.
pub(super) fn guard_new(cx: &mut Context<'_>) -> Vec<Step> {
    let is_new = |service: &&Arc<Service>| {
        !cx.run.from.runs(&service.name) && !cx.run.transition.to.held.contains_key(&service.name)
    };
    cx.run.to.running().filter(is_new).flat_map(|service| guard(cx, service)).collect()
}

pub(super) fn guard_affected(cx: &mut Context<'_>) -> Vec<Step> {
    cx.run.affected.iter().flat_map(|service| guard(cx, service)).collect()
}

/// A trial run cannot check a service that lacks prerequisites. So the last failure of that service stands.
pub(super) fn guard_left_out(cx: &mut Context<'_>) -> Vec<Step> {
    let checked = cx.plan();
    let mut steps = Vec::new();
    for service in cx.run.to.services().iter().filter(|service| checked.get(&service.name).is_none()) {
        if let Some(failed) = reported_failure(cx.ledger, service) {
            steps.push(guard_against(cx, service, failed));
        }
    }
    steps
}

fn reported_failure(ledger: &Ledger, service: &Arc<Service>) -> Option<FailedPlan> {
    let report = ledger.record.report.as_ref()?;
    let accepted = ledger.accepted();
    let refusal = match accepted.held.get(&service.name) {
        Some(held) => Refusal::new(held.reason.clone(), held.failure.clone()?),
        None if report.failed_service()? == service.name => {
            Refusal::new(report.detail.clone(), blame(&service.name, FailureCause::Change))
        }
        None => return None,
    };
    Some(FailedPlan::alone(Arc::clone(service), NodeRevisions::whole(report.repos.clone()), refusal))
}

fn guard(cx: &Context<'_>, service: &Service) -> Option<Step> {
    let failed = cx.memory.failed_plans.of(service)?.clone();
    Some(guard_against(cx, service, failed))
}

fn guard_against(cx: &Context<'_>, service: &Service, failed: FailedPlan) -> Step {
    let mut causes = [service.after.as_slice(), &failed.partners].concat();
    // A service that is held cannot bring the correction.
    causes.retain(|name| *name != service.name && !cx.run.transition.to.held.contains_key(name));
    causes.push(service.name.clone());
    Step::listing("", |cx| refuse_unless_changed(cx, failed, causes))
}

/// Asks about one service after the other whether it has changed since the failure.
fn refuse_unless_changed(cx: &mut Context<'_>, failed: FailedPlan, mut services: Vec<String>) -> Vec<Step> {
    let Some(name) = services.pop() else {
        cx.refuse(failed.refusal);
        return Vec::new();
    };
    let before = failed.revisions.of(&name).clone();
    let after = cx.run.transition.to.of(&name).clone();
    if before == after {
        return refuse_unless_changed(cx, failed, services);
    }
    if before.is_empty() || after.is_empty() {
        return Vec::new();
    }
    vec![Step::of_node(Query::ChangedServices { before, after }).then(move |cx, changed: BTreeSet<String>| {
        if changed.contains(&name) { Vec::new() } else { refuse_unless_changed(cx, failed, services) }
    })]
}
