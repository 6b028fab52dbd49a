//! What has to give way before a service's units start, and how it comes back.
//!
//! Invariant: the agent stops a unit of the machine only if `replaces` names it, its package, or the unit that it
//! triggers, or if `removes` names its package.

use std::collections::BTreeSet;

use super::loading::Cut;
use super::{Plans, packages, prerequisites};
use crate::claims::{Before, Claim, Thing};
use crate::machine::Context;
use crate::services::is_same_unit;
use crate::work::prerequisites::{Order, PackageWork, Removals};
use crate::work::units::{UnitState, Verb, is_trigger};
use crate::{Footprint, Halt, Ledger, Service, Services, Setback, Unmet};

/// Their units run on until the service starts, because no maintainer script can stop them.
pub(super) fn note_packages(footprint: &mut Footprint, service: &str, removals: Removals) {
    for package in removals.packages {
        footprint.claims.add(Claim::new(service, Thing::ReplacedPackage(package), Before::Installed));
    }
    for unit in &removals.units {
        note_unit(footprint, service, &unit.name, unit);
    }
}

/// Takes the new packages of an installation. They may have to leave when the replaced ones come back.
pub(super) fn note_added(footprint: &mut Footprint, service: &str, added: BTreeSet<String>) {
    if has_replaced(footprint, service) {
        for package in added {
            footprint.claims.add(Claim::new(service, Thing::ReplacingPackage(package), Before::Absent));
        }
    }
}

/// Keeps a package away that has left for a conflict, and whose entry in `removes` is deleted from the plan `former`.
pub(super) fn forget_package(footprint: &mut Footprint, package: &String, former: &Services) {
    for service in former.managed() {
        let replaces = &service.prerequisites.replaces;
        if replaces.contains(package) || !packages_of(footprint, &service.name).contains(package) {
            continue;
        }
        forget_packages(footprint, &service.name, std::slice::from_ref(package));
        if replaces.is_empty() && !has_replaced(footprint, &service.name) {
            footprint.claims.remove_if(|claim| claim.service == service.name && is_replacement(claim));
        }
    }
}

/// Forgets replaced packages. The last one takes those along that have come instead.
fn forget_packages(footprint: &mut Footprint, service: &str, packages: &[String]) {
    for package in packages {
        footprint.claims.remove(&Claim::new(service, Thing::ReplacedPackage(package.clone()), Before::Installed));
    }
    if !has_replaced(footprint, service) {
        footprint
            .claims
            .remove_if(|claim| claim.service == service && matches!(claim.thing, Thing::ReplacingPackage(_)));
    }
}

fn note_unit(footprint: &mut Footprint, service: &str, name: &str, unit: &UnitState) {
    if unit.is_running || unit.is_enabled || !unit.triggers.is_empty() {
        footprint.claims.get_or_add(Claim::new(service, Thing::DisplacedUnit(name.to_owned()), unit.into()));
    }
}

fn is_replacement(claim: &Claim) -> bool {
    matches!(claim.thing, Thing::ReplacedPackage(_) | Thing::ReplacingPackage(_) | Thing::DisplacedUnit(_))
}

/// Returns the packages that have given way to a service.
fn packages_of(footprint: &Footprint, service: &str) -> BTreeSet<String> {
    let claims = footprint.claims.iter().filter(|claim| claim.service == service);
    let replaced = claims.filter(|claim| matches!(claim.thing, Thing::ReplacedPackage(_)));
    replaced.map(|claim| claim.name().to_owned()).collect()
}

pub(crate) fn has_replaced(footprint: &Footprint, service: &str) -> bool {
    !packages_of(footprint, service).is_empty()
}

/// Returns the units that have given way to a service, or are going to. Triggers come first.
fn units_of(footprint: &Footprint, service: &str) -> Vec<Claim> {
    let mut units =
        footprint.claims.select(|claim| claim.service == service && matches!(claim.thing, Thing::DisplacedUnit(_)));
    units.sort_by_key(|claim| !is_trigger(claim.name()));
    units
}

/// Stops and disables what a service replaces. Fails if one of its `starting` units would stop any other.
pub(super) async fn make_way(
    cx: &mut Context<'_>,
    plan: &Services,
    service: &Service,
    starting: &[UnitState],
) -> Result<(), Cut> {
    let name = &service.name;
    let mut replaced = show_unneeded(cx, plan, service.prerequisites.replaces.clone()).await?;
    // A socket, a timer or a path would start a replaced unit again.
    let triggers = replaced.iter().flat_map(|unit| unit.triggers.clone()).collect();
    replaced.extend(show_unneeded(cx, plan, triggers).await?);

    let mut allowed = still_in_the_way(&cx.ledger.footprint, name, plan);
    allowed.extend(replaced.iter().map(|unit| unit.id.clone()));
    for unit in starting {
        if let Some(rival) = unit.rivals.iter().find(|rival| !allowed.contains(rival)) {
            let output =
                format!("starting {} would stop {rival}; if that is intended, name it in `replaces`", unit.name);
            return Err(Cut::Failed { step: "reload", output });
        }
    }

    for unit in &replaced {
        note_unit(&mut cx.ledger.footprint, name, &unit.id, unit);
    }
    let units = still_in_the_way(&cx.ledger.footprint, name, plan);
    for unit in show_unneeded(cx, plan, units).await? {
        stop(cx, name, unit).await?;
    }
    Ok(())
}

/// Returns the states of those units that no service of the plan has.
async fn show_unneeded(cx: &mut Context<'_>, plan: &Services, mut units: Vec<String>) -> Result<Vec<UnitState>, Halt> {
    units.retain(|unit| !cx.ledger.footprint.needs_unit(unit, plan));
    if units.is_empty() { Ok(Vec::new()) } else { cx.show_units(&units).await }
}

async fn stop(cx: &mut Context<'_>, service: &str, unit: UnitState) -> Result<(), Cut> {
    tracing::info!(service, unit = unit.name, "stopping a unit that the service replaces");
    // A trigger may have started it meanwhile.
    let may_run = unit.is_running || !unit.triggers.is_empty();
    if may_run && !cx.change_unit(Verb::Stop, &unit.name).await? {
        return Err(Cut::Failed { step: "reload", output: format!("{}, which it replaces, does not stop", unit.name) });
    }
    if unit.is_enabled && cx.change_unit(Verb::Disable, &unit.name).await? {
        let warning = format!("{} is disabled, because this service replaces it", unit.name);
        cx.account.warn_and_log(service, "packages", warning);
    }
    if let Some(claim) = cx.ledger.footprint.claims.get_mut(&Thing::DisplacedUnit(unit.name)) {
        claim.is_settled = true;
    }
    Ok(())
}

/// Returns the units that still have to give way to a service.
fn still_in_the_way(footprint: &Footprint, service: &str, plan: &Services) -> Vec<String> {
    let waiting = units_of(footprint, service).into_iter().filter(|claim| !claim.is_settled);
    waiting.map(|claim| claim.name().to_owned()).filter(|name| !footprint.needs_unit(name, plan)).collect()
}

/// Brings back the packages and units that no service replaces any more. One failure keeps nothing else away.
pub(super) async fn restore(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let plan = &accepted.to;
    let footprint = &mut cx.ledger.footprint;
    let mut owing = Vec::new();
    for service in BTreeSet::from_iter(footprint.claims.select(is_replacement).into_iter().map(|claim| claim.service)) {
        if !is_owed(footprint, &service, plan) {
            bequeath(footprint, &service, plan);
        } else if has_replaced(footprint, &service) && cx.ledger.way_back.may_restart(&service) {
            // They would remove the service's own package, and a node that is cut off cannot install that again.
            cx.account.problems.push(format!("the removal of {service} is not confirmed"));
        } else if cx.memory.retry_pause.is_none() || units_of(footprint, &service).iter().any(|unit| unit.is_settled) {
            // While a retry is due and no unit is stopped, nothing returns: the next try would replace it again.
            owing.push(service);
        }
    }
    for service in owing {
        restore_for(cx, accepted, &service).await?;
    }
    Ok(())
}

async fn restore_for(cx: &mut Context<'_>, accepted: &Plans, service: &str) -> Result<(), Setback> {
    let plan = &accepted.to;
    let replaced = packages_of(&cx.ledger.footprint, service);
    let order = order_of(&cx.ledger.footprint, service, plan);
    // Otherwise the units that come back would count as brought by that installation.
    packages::complete(cx, accepted).await?;
    if !replaced.is_empty() && packages::is_idle(cx) {
        let result = restore_packages(cx, plan, service, order.clone()).await;
        prerequisites::judge(cx, accepted, service, result)?;
    }
    if order.packages.len() < replaced.len() {
        // Some packages stay away, and so do their units.
        let result = restore_units_of(cx, service, &order.packages).await;
        return prerequisites::judge(cx, accepted, service, result);
    }
    let is_back = !has_replaced(&cx.ledger.footprint, service);
    Ok(restore_units(cx, units_of(&cx.ledger.footprint, service), is_back).await?)
}

/// Whether what has given way to a service has to come back. An entry of `agent.toml` takes the place of the service.
fn is_owed(footprint: &Footprint, service: &str, plan: &Services) -> bool {
    let is_local = plan.get(service).is_some_and(|service| !service.is_managed());
    let mut claims = footprint.claims.iter().filter(|claim| claim.service == service && is_replacement(claim));
    !is_local && heir_of(footprint, service, plan).is_none() && claims.all(|claim| footprint.must_restore(claim, plan))
}

/// Returns the replaced packages that have to come back, and that no way back may need away.
pub(super) fn owed(ledger: &Ledger, plan: &Services) -> Vec<String> {
    let footprint = &ledger.footprint;
    let mut claims = footprint.claims.select(|claim| matches!(claim.thing, Thing::ReplacedPackage(_)));
    claims.retain(|claim| is_owed(footprint, &claim.service, plan) && !ledger.way_back.may_restart(&claim.service));
    claims.iter().map(|claim| claim.name().to_owned()).collect()
}

/// Returns the order that brings back what has given way to a service, without the packages that the plan removes.
fn order_of(footprint: &Footprint, service: &str, plan: &Services) -> Order {
    let fixed = plan.packages();
    let packages = Vec::from_iter(&packages_of(footprint, service) - &plan.removed_packages());
    let added =
        footprint.claims.select(|claim| claim.service == service && matches!(claim.thing, Thing::ReplacingPackage(_)));
    let removable = added.iter().map(|claim| claim.name().to_owned()).filter(|name| !fixed.contains(name)).collect();
    Order { packages, removable, fixed, ..Order::default() }
}

async fn restore_packages(cx: &mut Context<'_>, plan: &Services, service: &str, order: Order) -> Result<(), Unmet> {
    packages::begin_installation(cx, service).await?;
    let result = cx.change_packages(PackageWork::Reinstall(order.clone())).await;
    if result.is_ok() {
        forget_packages(&mut cx.ledger.footprint, service, &order.packages);
    }
    packages::end_installation(cx, plan, result).await?;
    // They have come back, and not instead of the packages that stay away.
    for package in order.packages {
        cx.ledger.footprint.claims.remove(&Claim::new(service, Thing::ReplacingPackage(package), Before::Absent));
    }
    Ok(())
}

async fn restore_units_of(cx: &mut Context<'_>, service: &str, packages: &[String]) -> Result<(), Unmet> {
    for package in packages {
        let units = cx.units_of_package(package).await?;
        let mut claims = units_of(&cx.ledger.footprint, service);
        claims.retain(|claim| units.iter().any(|unit| unit.name == claim.name()));
        let is_back = !packages_of(&cx.ledger.footprint, service).contains(package);
        restore_units(cx, claims, is_back).await?;
    }
    Ok(())
}

/// The claims stay unless the units' package `is_back`.
async fn restore_units(cx: &mut Context<'_>, claims: Vec<Claim>, is_back: bool) -> Result<(), Halt> {
    for claim in claims {
        restore_unit(cx, &claim).await?;
        if is_back {
            cx.ledger.footprint.claims.remove(&claim);
        }
    }
    Ok(())
}

/// Enables and starts a unit, as far as it was enabled and running.
pub(super) async fn restore_unit(cx: &mut Context<'_>, claim: &Claim) -> Result<(), Halt> {
    tracing::info!(service = claim.service, unit = claim.name(), "restoring a unit that had given way to the service");
    if claim.was_enabled() {
        cx.change_unit(Verb::Enable, claim.name()).await?;
    }
    if claim.was_running() {
        cx.change_unit(Verb::Start, claim.name()).await?;
    }
    Ok(())
}

/// Returns a service that replaces or removes what one has replaced: that one itself, or another after a rename.
fn heir_of(footprint: &Footprint, gone: &str, plan: &Services) -> Option<String> {
    let packages = packages_of(footprint, gone);
    let mut replaced = Vec::from_iter(packages.clone());
    replaced.extend(units_of(footprint, gone).iter().map(|claim| claim.name().to_owned()));
    for service in plan.running() {
        if service.prerequisites.replaces.iter().any(|name| replaced.iter().any(|other| is_same_unit(name, other))) {
            return Some(service.name.clone());
        }
    }
    if !packages.is_subset(&plan.removed_packages()) {
        return None;
    }
    let remover = plan.managed().find(|one| one.prerequisites.removes.iter().any(|name| packages.contains(name)))?;
    Some(remover.name.clone())
}

/// Passes the claims of a service to its heir, unless the machine has kept that service.
fn bequeath(footprint: &mut Footprint, gone: &str, plan: &Services) {
    let Some(heir) = heir_of(footprint, gone, plan) else { return };
    if heir == gone || footprint.is_kept(gone, plan) {
        return;
    }
    for claim in footprint.claims.select(|claim| claim.service == gone && is_replacement(claim)) {
        footprint.claims.remove(&claim);
        footprint.claims.add(Claim { service: heir.clone(), ..claim });
    }
}
