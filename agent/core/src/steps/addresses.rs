//! Keeps virtual addresses away from a node that cannot serve them.
//!
//! A node is *unready*, and owns no address, while it is new and its services have not passed, while it lacks services of
//! the machine that it replaces, and once a revert has taken its last service.
//!
//! Before an update stops or restarts a service, the node *gives way*. One commit may stop the service on all nodes at once, so the
//! node keeps each address that no other node can serve better.

use ec_wire::actions::Verb;

use super::{Change, units};
use crate::footprint::Unready;
use crate::machine::Context;
use crate::work::node::NodeWork;
use crate::{Halt, Services};

/// Moves the addresses that may need these services.
pub(super) async fn hand_over(cx: &mut Context<'_>, change: &Change<'_>, stopping: Vec<String>) -> Result<(), Halt> {
    let Some(first) = stopping.first().cloned() else { return Ok(()) };
    let reverted = stopping.iter().find(|service| !units::is_retired(cx, change, service)).cloned();
    let cause = match (reverted, has_no_service(change.plan())) {
        (Some(service), true) => {
            become_unready(cx, &service).await?;
            Some(service)
        }
        (Some(service), false) => Some(service),
        (None, true) => Some(first),
        (None, false) => cx.checked_by_addresses(stopping).await?.pop_first(),
    };
    let Some(service) = cause else { return Ok(()) };
    cx.change_node(NodeWork::GiveWay(service)).await
}

/// The next ring gives way as soon as this node has reported, and then needs a node that can take its addresses.
pub(super) async fn take_back(cx: &mut Context<'_>) -> Result<(), Halt> {
    if !cx.account.verbs.values().any(|verb| *verb == Verb::Restart) {
        return Ok(());
    }
    cx.change_node(NodeWork::TakeAddressesBack).await
}

async fn become_unready(cx: &mut Context<'_>, service: &str) -> Result<(), Halt> {
    if cx.is_unready().await? {
        return Ok(());
    }
    cx.ledger.footprint.unready = Unready::Withdrawn(service.to_owned());
    cx.change_node(NodeWork::SetUnready(Some(format!("the agent stops {service}")))).await
}

/// Lets the node take addresses once nothing speaks against it.
pub(super) async fn review_readiness(cx: &mut Context<'_>, plan: &Services, is_complete: bool) -> Result<(), Halt> {
    let mut why = None;
    if cx.is_unready().await? {
        why = why_unready(cx, plan, is_complete);
        cx.change_node(NodeWork::SetUnready(why.clone())).await?;
    }
    // A node whose last service is retired gives way until it gets another one.
    if why.is_some() || !has_no_service(plan) {
        cx.change_node(NodeWork::EndGivingWay).await?;
    }
    Ok(())
}

fn why_unready(cx: &Context<'_>, plan: &Services, is_complete: bool) -> Option<String> {
    let footprint = &cx.ledger.footprint;
    let mut missing = match &footprint.unready {
        // The revert of one further service must not drain a whole fleet for good.
        Unready::Withdrawn(name) => {
            return has_no_service(plan)
                .then(|| format!("the agent has stopped {name}, and the node has no other service"));
        }
        Unready::Replaced(former) => former.clone(),
        Unready::New => Vec::new(),
    };
    if !is_complete || (cx.memory.settings.is_managed && !footprint.is_active) {
        return Some(NodeWork::NOT_READY.to_owned());
    }
    missing.retain(|name| plan.get(name).is_none());
    if !missing.is_empty() {
        return Some(format!("it lacks services that {} had before: {}", cx.memory.settings.node, missing.join(", ")));
    }
    let idle = plan.services().iter().find(|service| service.is_idle)?;
    Some(format!("the agent has installed no file for its service {}", idle.name))
}

fn has_no_service(plan: &Services) -> bool {
    plan.running().next().is_none()
}
