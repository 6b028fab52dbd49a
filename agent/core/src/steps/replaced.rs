//! What has to give way before a service's units start, and how it comes back.
//!
//! Invariant: the agent stops a unit of the machine only if `replaces` names it, its package, or the unit that it
//! triggers, or if `removes` names its package.

use std::collections::BTreeSet;

use super::loading::Cut;
use super::{Plans, packages, prerequisites};
use crate::context::Context;
use crate::footprint::Displaced;
use crate::services::is_same_unit;
use crate::work::prerequisites::{Order, PackageWork, Removals};
use crate::work::units::{UnitState, Verb, is_trigger};
use crate::{Footprint, Halt, Service, Services, Setback, Unmet};

/// Their units run on until the service starts, because no maintainer script can stop them.
pub(super) fn note_packages(footprint: &mut Footprint, service: &str, removals: Removals) {
    footprint.replacements.entry(service.to_owned()).or_default().removed.extend(removals.packages);
    for unit in &removals.units {
        note_unit(footprint, service, &unit.name, unit);
    }
}

/// Keeps a package away that has left for a conflict, and whose entry in `removes` is deleted from the plan `former`.
pub(super) fn forget_package(footprint: &mut Footprint, package: &str, former: &Services) {
    for service in former.managed() {
        let replaces = &service.prerequisites.replaces;
        let Some(replacement) = footprint.replacements.get_mut(&service.name) else { continue };
        if replaces.iter().any(|name| name == package) || !replacement.removed.remove(package) {
            continue;
        }
        if replacement.removed.is_empty() {
            footprint.replacements.remove(&service.name);
            if replaces.is_empty() {
                footprint.displaced.retain(|_, unit| unit.service != service.name);
            }
        }
    }
}

fn note_unit(footprint: &mut Footprint, service: &str, name: &str, unit: &UnitState) {
    if unit.is_running || unit.is_enabled || !unit.triggers.is_empty() {
        footprint.displaced.entry(name.to_owned()).or_insert(displaced(service, unit));
    }
}

/// Returns the record of a unit that is about to give way.
pub(super) fn displaced(service: &str, unit: &UnitState) -> Displaced {
    let service = service.to_owned();
    Displaced { service, was_running: unit.is_running, was_enabled: unit.is_enabled, is_stopped: false }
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
    let mut units = still_in_the_way(&cx.ledger.footprint, name, plan);
    units.sort_by_key(|name| !is_trigger(name));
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
    cx.ledger.footprint.displaced.entry(unit.name).and_modify(|displaced| displaced.is_stopped = true);
    Ok(())
}

/// Returns the units that still have to give way to a service.
fn still_in_the_way(footprint: &Footprint, service: &str, plan: &Services) -> Vec<String> {
    let waiting = footprint.displaced.iter().filter(|(_, unit)| unit.service == service && !unit.is_stopped);
    waiting.map(|(name, _)| name.clone()).filter(|name| !footprint.needs_unit(name, plan)).collect()
}

/// Brings back the packages and units that no service replaces any more. One failure keeps nothing else away.
pub(super) async fn restore(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let plan = &accepted.to;
    let footprint = &mut cx.ledger.footprint;
    let mut services: BTreeSet<String> = footprint.replacements.keys().cloned().collect();
    services.extend(footprint.displaced.values().map(|unit| unit.service.clone()));
    let mut owing = Vec::new();
    for service in services {
        let has_stopped = footprint.displaced.values().any(|unit| unit.service == service && unit.is_stopped);
        // The next try would replace them again.
        let is_retried = cx.memory.retry_pause.is_some() && !has_stopped;
        let needs_packages = footprint.replacements.contains_key(&service);
        if is_owed(footprint, &service, plan) && needs_packages && cx.ledger.way_back.may_restart(&service) {
            // They would remove the service's own package, and a node that is cut off cannot install that again.
            cx.account.problems.push(format!("the removal of {service} is not confirmed"));
        } else if is_owed(footprint, &service, plan) && !is_retried {
            owing.push(service);
        } else if !footprint.is_kept(&service, plan)
            && let Some(heir) = heir_of(footprint, &service, plan)
        {
            bequeath(footprint, &service, &heir);
        }
    }

    for service in owing {
        let order = order_of(&cx.ledger.footprint, &service, plan);
        let replaced = cx.ledger.footprint.replacements.get(&service).map_or(0, |one| one.removed.len());
        // Otherwise the units that come back would count as brought by that installation.
        packages::complete(cx, accepted).await?;
        if let Some(order) = order.clone() {
            let result = restore_packages(cx, plan, &service, order).await;
            prerequisites::judge(cx, accepted, &service, result)?;
        }
        // If some packages stay away, so do their units.
        if let Some(order) = order.filter(|order| order.packages.len() < replaced) {
            let result = restore_units_of(cx, &service, &order.packages).await;
            prerequisites::judge(cx, accepted, &service, result)?;
        } else {
            let is_back = !cx.ledger.footprint.replacements.contains_key(&service);
            restore_units(cx, &service, |_| true, is_back).await?;
        }
    }
    Ok(())
}

/// Whether what has given way to a service has to come back.
pub(super) fn is_owed(footprint: &Footprint, service: &str, plan: &Services) -> bool {
    let is_local = plan.get(service).is_some_and(|service| !service.is_managed());
    !footprint.is_kept(service, plan) && !is_local && heir_of(footprint, service, plan).is_none()
}

/// Returns the order that brings back what has given way to a service, if any package has.
fn order_of(footprint: &Footprint, service: &str, plan: &Services) -> Option<Order> {
    let replacement = footprint.replacements.get(service)?;
    let fixed = plan.packages();
    let packages = owed_packages(footprint, service, plan);
    Some(Order { packages, removable: &replacement.added - &fixed, fixed, ..Order::default() })
}

async fn restore_packages(cx: &mut Context<'_>, plan: &Services, service: &str, order: Order) -> Result<(), Unmet> {
    packages::begin_installation(cx, service).await?;
    let result = cx.change_packages(PackageWork::Reinstall(order)).await;
    let replacements = &mut cx.ledger.footprint.replacements;
    if result.is_ok()
        && let Some(mut rest) = replacements.remove(service)
    {
        rest.removed = &rest.removed & &plan.removed_packages();
        if !rest.removed.is_empty() {
            replacements.insert(service.to_owned(), rest);
        }
    }
    packages::end_installation(cx, plan, result).await
}

/// Returns the packages that have given way to a service, without those that the plan removes.
fn owed_packages(footprint: &Footprint, service: &str, plan: &Services) -> Vec<String> {
    let Some(replacement) = footprint.replacements.get(service) else { return Vec::new() };
    replacement.removed.difference(&plan.removed_packages()).cloned().collect()
}

async fn restore_units_of(cx: &mut Context<'_>, service: &str, packages: &[String]) -> Result<(), Unmet> {
    for package in packages {
        let units = cx.units_of_package(package).await?;
        let is_back = cx.ledger.footprint.replacements.get(service).is_none_or(|rest| !rest.removed.contains(package));
        restore_units(cx, service, |name| units.iter().any(|unit| unit.name == name), is_back).await?;
    }
    Ok(())
}

/// The records stay unless the units' package `is_back`.
async fn restore_units(
    cx: &mut Context<'_>,
    service: &str,
    selects: impl Fn(&str) -> bool,
    is_back: bool,
) -> Result<(), Halt> {
    let mut units = Vec::from_iter(cx.ledger.footprint.displaced.clone());
    units.retain(|(name, unit)| unit.service == service && selects(name));
    units.sort_by_key(|(name, _)| !is_trigger(name));
    for (name, unit) in units {
        restore_unit(cx, &name, &unit).await?;
        if is_back {
            cx.ledger.footprint.displaced.remove(&name);
        }
    }
    Ok(())
}

/// Enables and starts a unit, as far as it was enabled and running.
pub(super) async fn restore_unit(cx: &mut Context<'_>, name: &str, unit: &Displaced) -> Result<(), Halt> {
    tracing::info!(service = unit.service, unit = name, "restoring a unit that had given way to the service");
    if unit.was_enabled {
        cx.change_unit(Verb::Enable, name).await?;
    }
    if unit.was_running {
        cx.change_unit(Verb::Start, name).await?;
    }
    Ok(())
}

/// Returns a service that replaces or removes what one has replaced: that one itself, or another after a rename.
fn heir_of(footprint: &Footprint, gone: &str, plan: &Services) -> Option<String> {
    let mut replaced: Vec<&String> =
        footprint.replacements.get(gone).into_iter().flat_map(|one| &one.removed).collect();
    let remover = plan.managed().find(|one| one.prerequisites.removes.iter().any(|name| replaced.contains(&name)));
    let remover = remover.filter(|_| owed_packages(footprint, gone, plan).is_empty());
    replaced.extend(footprint.displaced.iter().filter(|(_, unit)| unit.service == gone).map(|(name, _)| name));
    let is_replaced = |name: &String| replaced.iter().any(|other| is_same_unit(name, other));
    let heir = plan.running().find(|service| service.prerequisites.replaces.iter().any(is_replaced)).or(remover)?;
    Some(heir.name.clone())
}

fn bequeath(footprint: &mut Footprint, gone: &str, heir: &str) {
    if let Some(replacement) = footprint.replacements.remove(gone) {
        let inherited = footprint.replacements.entry(heir.to_owned()).or_default();
        inherited.removed.extend(replacement.removed);
        inherited.added.extend(replacement.added);
    }
    for unit in footprint.displaced.values_mut().filter(|unit| unit.service == gone) {
        heir.clone_into(&mut unit.service);
    }
}
