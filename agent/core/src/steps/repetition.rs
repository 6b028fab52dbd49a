//! Ends an update that would repeat a [costly failure](crate::failed_plans).
//!
//! A service gets another try when its own plan changes, or that of a service which may have caused its failure: one in
//! its `after`, or one that changed with it and reloads the same unit.

use std::sync::Arc;

use ec_wire::FailureCause;

use super::{Change, Plans};
use crate::failed_plans::FailedPlan;
use crate::machine::Context;
use crate::refusal::blame;
use crate::{Halt, Ledger, NodeRevisions, Refusal, Service, Setback};

/// Comes before any prerequisite. Whether another service is affected is not known yet.
pub(super) async fn guard_new(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Setback> {
    for service in plans.to.running().filter(|service| !plans.from.runs(&service.name) && !plans.holds(&service.name)) {
        guard(cx, plans, service, cx.memory.failed_plans.of(service).cloned()).await?;
    }
    Ok(())
}

pub(super) async fn guard_affected(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    for service in &change.affected {
        guard(cx, change.plans, service, cx.memory.failed_plans.of(service).cloned()).await?;
    }
    Ok(())
}

/// A trial run cannot check a service that lacks prerequisites. So the last failure of that service stands.
pub(super) async fn guard_left_out(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    for service in change.plans.to.services().iter().filter(|service| change.plan().get(&service.name).is_none()) {
        guard(cx, change.plans, service, reported_failure(cx.ledger, service)).await?;
    }
    Ok(())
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

/// Repeats the refusal of a failed plan, unless the service or a possible cause has changed since.
async fn guard(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &Service,
    failed: Option<FailedPlan>,
) -> Result<(), Setback> {
    let Some(failed) = failed else { return Ok(()) };
    let mut causes = [service.after.as_slice(), &failed.partners].concat();
    // A service that is held cannot bring the correction.
    causes.retain(|name| *name != service.name && !plans.holds(name));
    causes.push(service.name.clone());
    for name in causes.iter().rev() {
        if has_changed(cx, name, &failed.revisions, &plans.transition.to).await? {
            return Ok(());
        }
    }
    Err(failed.refusal.into())
}

async fn has_changed(
    cx: &mut Context<'_>,
    service: &str,
    from: &NodeRevisions,
    to: &NodeRevisions,
) -> Result<bool, Halt> {
    let before = from.of(service);
    let after = to.of(service);
    if before == after {
        return Ok(false);
    }
    Ok(before.is_empty() || after.is_empty() || cx.changed_services(before, after).await?.contains(service))
}
