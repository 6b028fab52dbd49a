//! Keeps virtual addresses away from a node that cannot serve them.
//!
//! A node is *unready*, and owns no address, while it is new and its services have not passed, while it lacks services of
//! the machine that it replaces, and once a revert has taken its last service.
//!
//! Before an update stops a service, the node *gives way*. One commit may stop the service on all nodes at once, so the
//! node keeps each address that no other node can serve better.

use std::collections::BTreeSet;

use super::{Context, Step, units};
use crate::footprint::Unready;
use crate::work::node::NodeWork;

/// Returns the steps that move the addresses which may need these services.
pub(super) fn hand_over(cx: &Context<'_>, stopping: Vec<String>) -> Vec<Step> {
    let Some(first) = stopping.first() else { return Vec::new() };
    let reverted = stopping.iter().find(|service| !units::is_retired(cx, service));
    match (reverted, has_no_service(cx)) {
        (Some(service), true) => vec![become_unready(service.clone()), give_way(service)],
        (Some(service), false) => vec![give_way(service)],
        (None, true) => vec![give_way(first)],
        (None, false) => {
            let step = Step::of_node(NodeWork::CheckedByAddresses(stopping));
            vec![step.then(|_, checked: BTreeSet<String>| checked.iter().take(1).map(|name| give_way(name)).collect())]
        }
    }
}

fn give_way(service: &str) -> Step {
    Step::of(service, NodeWork::GiveWay(service.to_owned()))
}

fn become_unready(service: String) -> Step {
    Step::of_node(NodeWork::IsUnready).then(|cx, is_unready: bool| {
        if is_unready {
            return Vec::new();
        }
        let why = format!("the agent stops {service}");
        cx.ledger.footprint.unready = Unready::Withdrawn(service);
        vec![Step::of_node(NodeWork::SetUnready(Some(why)))]
    })
}

/// Lets the node take addresses once nothing speaks against it. `is_complete`: all services have accepted their files.
pub(crate) fn review_readiness(is_complete: bool) -> Step {
    Step::of_node(NodeWork::IsUnready).then(move |cx, was_unready: bool| {
        let mut steps = Vec::new();
        let why = why_unready(cx, is_complete).filter(|_| was_unready);
        // A node whose last service is retired gives way until it gets another one.
        if why.is_some() || !has_no_service(cx) {
            steps.push(Step::of_node(NodeWork::EndGivingWay));
        }
        if was_unready {
            steps.insert(0, Step::of_node(NodeWork::SetUnready(why)));
        }
        steps
    })
}

fn why_unready(cx: &Context<'_>, is_complete: bool) -> Option<String> {
    let plan = cx.plan();
    let footprint = &cx.ledger.footprint;
    let mut missing = match &footprint.unready {
        // The revert of one further service must not drain a whole fleet for good.
        Unready::Withdrawn(name) => {
            return has_no_service(cx)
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

fn has_no_service(cx: &Context<'_>) -> bool {
    cx.plan().running().next().is_none()
}
