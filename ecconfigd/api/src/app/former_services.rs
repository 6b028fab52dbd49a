//! The services that a node had before its machine was replaced.
//!
//! Only the old machine had `agent.toml` and `managed = true`. An agent that lacks them has no services, and reports no failure.
//!
//! Invariant: a service stays on record until the new machine has its declaration, or an operator dismisses it or moves
//! the node.

use std::collections::BTreeMap;

use ec_wire::spec::{Declarations, DeclaredBy};
use ec_wire::sync::blocking;
use ec_wire::text::printable;
use ec_wire::{ReportState, RolloutNode, ServiceHealth};
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::NodeName;
use ecconfigd_replica::error::{Error, Result};
use ecconfigd_replica::verdict::evidence::{AGENT, parse_reports};

/// Among a node's reports: [`FormerServices`] as JSON.
const NAME: &str = "+former-services";

pub(crate) type FormerServices = BTreeMap<String, DeclaredBy>;

/// Records the services of a node that has just joined again. Its newest report is still that of the old machine.
pub(super) async fn record(core: &Core, node: &NodeName) {
    let Ok(spec) = core.node_spec(node) else { return };
    let present = spec.declarations.named().map(|service| (service.name.clone(), service.origin));
    let present: FormerServices = present.collect();
    change(core, node, |former| former.extend(present)).await;
}

/// Forgets the services that the new machine reports, so that an operator can remove them later.
pub(crate) async fn forget_restored(core: &Core, node: &NodeName, reported: &Declarations) {
    change(core, node, |former| keep_missing(former, reported)).await;
}

pub(crate) async fn dismiss(core: &Core, node: &NodeName) {
    change(core, node, FormerServices::clear).await;
}

/// Whether a retry dismisses the services. A retry of a failed update or service must not hide them.
pub(crate) async fn is_dismissed_by_retry(core: &Core, node: &NodeName) -> Result<bool> {
    let reader = core.clone();
    let name = node.clone();
    let stored = blocking(move || reader.reports().of_node(&name)).await.map_err(Error::internal)??;
    let report = parse_reports(&stored).into_iter().find(|report| report.progress.program == AGENT);
    let Some(report) = report else { return Ok(false) };
    let is_degraded = report.services.values().any(|service| service.state == ServiceHealth::Failing);
    Ok(report.progress.state == ReportState::Healthy && !is_degraded)
}

/// Returns the services that the node's newest report lacks. Blocks.
pub(crate) fn missing(core: &Core, node: &NodeName) -> Result<FormerServices> {
    let mut former: FormerServices = core.node_note(node, NAME)?;
    if !former.is_empty()
        && let Ok(spec) = core.node_spec(node)
    {
        keep_missing(&mut former, &spec.declarations);
    }
    Ok(former)
}

/// Makes a node degraded while it lacks a service, as it is while a service fails. Blocks.
pub(crate) fn warn_of_missing(core: &Core, node: &NodeName, verdict: &mut RolloutNode) -> Result<()> {
    for service in missing(core, node)?.keys().rev() {
        verdict.degraded = true;
        // Clients expect the warning about another failure at the end.
        verdict.warnings.insert(0, format!("{} is missing since the machine was replaced", printable(service)));
    }
    Ok(())
}

fn keep_missing(former: &mut FormerServices, reported: &Declarations) {
    for service in reported.named() {
        former.remove(&service.name);
    }
    // A managed node gets whatever the repository declares by now, or reports why it cannot.
    if reported.systems.is_some() {
        former.retain(|_, origin| *origin != DeclaredBy::Repository);
    }
}

/// A failure must not cost the node its report, or the certificate for which it has spent its token.
async fn change(core: &Core, node: &NodeName, edit: impl FnOnce(&mut FormerServices) + Send) {
    if let Err(error) = core.change_node_note(node, NAME, edit).await {
        tracing::warn!(%node, %error, "cannot update the record of a replaced machine's services");
    }
}
