//! What follows the accepted plan between updates. All of it is idempotent, and no failure here fails an update.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::backoff::Backoff;

use super::{Context, Step, proofs, removed, replaced};
use crate::MachinePath;
use crate::work::node::{Expected, NodeWork};
use crate::work::units::{FirewallWork, UnitWork};

/// The pause after a failed clean-up. It grows long, because a try may read the lists of packages anew, and no update
/// runs meanwhile.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

pub(super) fn begin_clean_up(cx: &mut Context<'_>) -> Vec<Step> {
    let running = cx.run.to.running().map(|service| service.name.clone());
    cx.ledger.footprint.settled.extend(running);
    Vec::new()
}

/// Has the clean-up repeated until it succeeds.
pub(super) fn end_clean_up(cx: &mut Context<'_>) -> Vec<Step> {
    let schedule = |cx: &mut Context<'_>| {
        let pause = BACKOFF.step_after(cx.memory.clean_up_retry.map(|(_, last)| last));
        cx.memory.clean_up_retry = (!cx.run.problems.is_empty()).then_some((cx.seen.now.instant + pause, pause));
    };
    vec![
        Step::of(&cx.memory.settings.firewall_unit, UnitWork::Firewall(FirewallWork::Finish)),
        Step::deciding("", schedule),
    ]
}

/// Each of our daemons is enabled and started once, when its document first gives it work.
pub(super) fn start_daemons(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    let step = Step::of_node(NodeWork::StartDaemons(cx.ledger.footprint.daemons.clone()));
    vec![step.found(|cx, started: BTreeSet<String>| cx.ledger.footprint.daemons.extend(started))]
}

pub(super) fn serve_metrics(cx: &mut Context<'_>) -> Vec<Step> {
    vec![Step::of_node(NodeWork::ServeMetrics(cx.run.to.metrics))]
}

pub(super) fn expect(cx: &mut Context<'_>) -> Vec<Step> {
    cx.ledger.footprint.unstopped.retain(|service| !cx.run.to.runs(service));
    let expected = if cx.memory.settings.is_managed { expected(cx) } else { Expected::default() };
    let spooling = cx.run.to.running().find(|service| service.spool_recipe.is_some()).cloned();
    let expected = Expected { proofs: proofs::of_accepted(cx), spooling, ..expected };
    vec![Step::of_node(NodeWork::Expect(Box::new(expected)))]
}

fn expected(cx: &Context<'_>) -> Expected {
    let plan = &cx.run.to;
    let footprint = &cx.ledger.footprint;
    let mut abandoned = footprint.abandoned.clone();
    abandoned.retain(|service, _| plan.get(service).is_none() && footprint.is_kept(service, plan));
    for units in abandoned.values_mut() {
        units.retain(|unit| !footprint.needs_unit(unit, plan));
    }
    let is_owed = |service| replaced::is_owed(footprint, service, plan) && !cx.ledger.way_back.may_restart(service);
    let owed = footprint.replacements.iter().filter(|(service, _)| is_owed(service));
    let replaced = owed.flat_map(|(_, replacement)| replacement.removed.clone());
    let packages = plan.running().flat_map(|service| &service.packages);
    Expected {
        is_managed: true,
        maintenance: plan.maintenance.clone(),
        versions: packages.filter(|entry| entry.contains('=')).cloned().collect(),
        unwanted: plan.removed_packages(),
        owed: replaced.chain(removed::owed(footprint, plan)).collect(),
        broken: footprint.broken.clone(),
        failing_sources: cx.memory.failing_sources.clone(),
        abandoned,
        unstopped: footprint.unstopped.clone(),
        given_back: footprint.given_back.clone(),
        created: created_paths(cx),
        releases: plan.running().flat_map(|service| service.prerequisites.fetch.clone()).collect(),
        proofs: Vec::new(),
        spooling: None,
    }
}

/// A node that reloads nothing has not run all set-up commands.
fn created_paths(cx: &Context<'_>) -> BTreeMap<MachinePath, String> {
    let mut created = BTreeMap::new();
    for service in cx.run.to.running().filter(|_| cx.memory.settings.reloads) {
        created.extend(service.lasting_paths().map(|path| (path, service.name.clone())));
    }
    created
}
