//! What follows the accepted plan between updates. All of it is idempotent, and no failure here fails an update.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_wire::backoff::Backoff;

use super::{Plans, prerequisites, proofs, removed, replaced};
use crate::machine::Context;
use crate::work::node::{Expected, NodeWork};
use crate::work::units::FirewallWork;
use crate::{Halt, MachinePath, Services, Setback};

/// The pause after a failed clean-up. It grows long, because a try may read the lists of packages anew, and no update
/// runs meanwhile.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

pub(super) fn begin_clean_up(cx: &mut Context<'_>, accepted: &Plans) {
    cx.ledger.footprint.settled.extend(accepted.to.running().map(|service| service.name.clone()));
}

/// Has the clean-up repeated until it succeeds.
pub(super) async fn end_clean_up(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let result = cx.keep_firewall(FirewallWork::Finish).await;
    prerequisites::judge(cx, accepted, "", result)?;
    let pause = BACKOFF.step_after(cx.memory.clean_up_retry.map(|(_, last)| last));
    cx.memory.clean_up_retry = (!cx.account.problems.is_empty()).then_some((cx.seen.now.instant + pause, pause));
    Ok(())
}

/// Each of our daemons is enabled and started once, when its document first gives it work.
pub(super) async fn start_daemons(cx: &mut Context<'_>) -> Result<(), Halt> {
    if cx.memory.settings.is_managed {
        let started = cx.start_daemons(cx.ledger.footprint.daemons.clone()).await?;
        cx.ledger.footprint.daemons.extend(started);
    }
    Ok(())
}

pub(super) async fn expect(cx: &mut Context<'_>, plan: &Services) -> Result<(), Halt> {
    cx.ledger.footprint.unstopped.retain(|service| !plan.runs(service));
    let mut expected = if cx.memory.settings.is_managed { expected(cx, plan) } else { Expected::default() };
    expected.proofs = proofs::of_accepted(cx, plan);
    expected.spooling = plan.running().find(|service| service.spool_recipe.is_some()).cloned();
    cx.change_node(NodeWork::Expect(Box::new(expected))).await
}

fn expected(cx: &Context<'_>, plan: &Services) -> Expected {
    let footprint = &cx.ledger.footprint;
    let mut abandoned = footprint.abandoned.clone();
    abandoned.retain(|service, _| plan.get(service).is_none() && footprint.is_kept(service, plan));
    for units in abandoned.values_mut() {
        units.retain(|unit| !footprint.needs_unit(unit, plan));
    }
    let packages = plan.running().flat_map(|service| &service.packages);
    Expected {
        is_managed: true,
        maintenance: plan.maintenance.clone(),
        versions: packages.filter(|entry| entry.contains('=')).cloned().collect(),
        unwanted: plan.removed_packages(),
        owed: replaced::owed(cx.ledger, plan).into_iter().chain(removed::owed(footprint, plan)).collect(),
        broken: footprint.broken.clone(),
        failing_sources: cx.memory.failing_sources.clone(),
        abandoned,
        unstopped: footprint.unstopped.clone(),
        given_back: footprint.given_back.clone(),
        // A node that reloads nothing has not run all set-up commands.
        created: if cx.memory.settings.reloads { created_paths(plan) } else { BTreeMap::new() },
        releases: plan.running().flat_map(|service| service.prerequisites.fetch.clone()).collect(),
        proofs: Vec::new(),
        spooling: None,
    }
}

fn created_paths(plan: &Services) -> BTreeMap<MachinePath, String> {
    let mut created = BTreeMap::new();
    for service in plan.running() {
        created.extend(service.lasting_paths().map(|path| (path, service.name.clone())));
    }
    created
}
