//! What has to give way before a service's units start, and how it comes back.
//!
//! Invariant: the agent stops a unit of the machine only if `replaces` names it, its package, or the unit that it
//! triggers, or if `removes` names its package.

use std::collections::BTreeSet;

use super::{Context, Step, loading, package_warnings, packages};
use crate::footprint::Displaced;
use crate::services::is_same_unit;
use crate::work::prerequisites::{Order, PackageWork, Removals};
use crate::work::units::{UnitState, UnitWork, Verb, is_trigger};
use crate::{Footprint, Service, Services};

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

/// Stops and disables what a service replaces. Fails if the start of its units would stop any other.
pub(super) fn make_way(cx: &mut Context<'_>, service: &Service) -> Vec<Step> {
    let name = service.name.clone();
    let mut replaces = service.prerequisites.replaces.clone();
    replaces.retain(|unit| !cx.ledger.footprint.needs_unit(unit, &cx.plan()));
    if replaces.is_empty() {
        return displace(cx, name, &[]);
    }
    let step = Step::of(&service.name, UnitWork::Show(replaces));
    vec![step.then(|cx, replaced: Vec<UnitState>| add_triggers(cx, name, replaced))]
}

/// A socket, a timer or a path would start a replaced unit again.
fn add_triggers(cx: &mut Context<'_>, service: String, replaced: Vec<UnitState>) -> Vec<Step> {
    let mut triggers: Vec<String> = replaced.iter().flat_map(|unit| unit.triggers.clone()).collect();
    triggers.retain(|unit| !cx.ledger.footprint.needs_unit(unit, &cx.plan()));
    if triggers.is_empty() {
        return displace(cx, service, &replaced);
    }
    let step = Step::of(&service, UnitWork::Show(triggers));
    vec![step.then(move |cx, triggers: Vec<UnitState>| displace(cx, service, &[replaced, triggers].concat()))]
}

fn displace(cx: &mut Context<'_>, service: String, replaced: &[UnitState]) -> Vec<Step> {
    let mut allowed = still_in_the_way(cx, &service);
    allowed.extend(replaced.iter().map(|unit| unit.id.clone()));
    for unit in &cx.run.loading.starting {
        if let Some(rival) = unit.rivals.iter().find(|rival| !allowed.contains(rival)) {
            let why = format!("starting {} would stop {rival}; if that is intended, name it in `replaces`", unit.name);
            loading::fail_to_load(cx, &service, why);
            return Vec::new();
        }
    }

    for unit in replaced {
        note_unit(&mut cx.ledger.footprint, &service, &unit.id, unit);
    }
    let mut units = still_in_the_way(cx, &service);
    units.sort_by_key(|name| !is_trigger(name));
    if units.is_empty() {
        return Vec::new();
    }
    let step = Step::of(&service, UnitWork::Show(units));
    vec![step.then(move |_, units: Vec<UnitState>| units.into_iter().flat_map(|unit| stop(&service, unit)).collect())]
}

fn stop(service: &str, unit: UnitState) -> Vec<Step> {
    tracing::info!(service, unit = unit.name, "stopping a unit that the service replaces");
    let mut steps = Vec::new();
    // A trigger may have started it meanwhile.
    if unit.is_running || !unit.triggers.is_empty() {
        let name = service.to_owned();
        let why = format!("{}, which it replaces, does not stop", unit.name);
        steps.push(Step::of(service, UnitWork::Change(Verb::Stop, unit.name.clone())).found(
            move |cx, is_done: bool| {
                if !is_done {
                    loading::fail_to_load(cx, &name, why);
                }
            },
        ));
    }
    if unit.is_enabled {
        let name = service.to_owned();
        let warning = format!("{} is disabled, because this service replaces it", unit.name);
        let disable = Step::of(service, UnitWork::Change(Verb::Disable, unit.name.clone()));
        steps.push(disable.found(move |cx, is_done: bool| {
            if is_done {
                package_warnings::warn(cx, &name, &warning);
            }
        }));
    }
    steps.push(Step::recording(service, |footprint| {
        footprint.displaced.entry(unit.name).and_modify(|displaced| displaced.is_stopped = true);
    }));
    steps
}

/// Returns the units that still have to give way to a service.
fn still_in_the_way(cx: &Context<'_>, service: &str) -> Vec<String> {
    let footprint = &cx.ledger.footprint;
    let waiting = footprint.displaced.iter().filter(|(_, unit)| unit.service == service && !unit.is_stopped);
    waiting.map(|(name, _)| name.clone()).filter(|name| !footprint.needs_unit(name, &cx.plan())).collect()
}

/// Brings back the packages and units that no service replaces any more. One failure keeps nothing else away.
pub(super) fn restore(cx: &mut Context<'_>) -> Vec<Step> {
    let plan = cx.plan();
    let footprint = &mut cx.ledger.footprint;
    let mut services: BTreeSet<String> = footprint.replacements.keys().cloned().collect();
    services.extend(footprint.displaced.values().map(|unit| unit.service.clone()));
    let mut steps = Vec::new();
    for service in services {
        let has_stopped = footprint.displaced.values().any(|unit| unit.service == service && unit.is_stopped);
        // The next try would replace them again.
        let is_retried = cx.memory.retry_pause.is_some() && !has_stopped;
        let needs_packages = footprint.replacements.contains_key(&service);
        if is_owed(footprint, &service, &plan) && needs_packages && cx.ledger.way_back.may_restart(&service) {
            // They would remove the service's own package, and a node that is cut off cannot install that again.
            cx.run.problems.push(format!("the removal of {service} is not confirmed"));
        } else if is_owed(footprint, &service, &plan) && !is_retried {
            // Otherwise the units that come back would count as brought by that installation.
            steps.push(Step::listing("", packages::complete));
            steps.extend(restore_packages(footprint, &service, &plan));
            steps.extend(restore_their_units(footprint, service, &plan));
        } else if let Some(heir) = heir_of(footprint, &service, &plan).filter(|_| !footprint.is_kept(&service, &plan)) {
            bequeath(footprint, &service, &heir);
        }
    }
    steps
}

/// Whether what has given way to a service has to come back.
pub(super) fn is_owed(footprint: &Footprint, service: &str, plan: &Services) -> bool {
    let is_local = plan.get(service).is_some_and(|service| !service.is_managed());
    !footprint.is_kept(service, plan) && !is_local && heir_of(footprint, service, plan).is_none()
}

fn restore_packages(footprint: &Footprint, service: &str, plan: &Services) -> Vec<Step> {
    let Some(replacement) = footprint.replacements.get(service) else { return Vec::new() };
    let fixed = plan.packages();
    let packages = owed_packages(footprint, service, plan);
    let still_removed = plan.removed_packages();
    let order = Order { packages, removable: &replacement.added - &fixed, fixed, ..Order::default() };
    let name = service.to_owned();
    let step = packages::within_installation(service, PackageWork::Reinstall(order), move |cx, _| {
        let replacements = &mut cx.ledger.footprint.replacements;
        let Some(mut rest) = replacements.remove(&name) else { return Vec::new() };
        rest.removed.retain(|package| still_removed.contains(package));
        if !rest.removed.is_empty() {
            replacements.insert(name, rest);
        }
        Vec::new()
    });
    packages::installation(service, step)
}

/// Returns the packages that have given way to a service, without those that the plan removes.
fn owed_packages(footprint: &Footprint, service: &str, plan: &Services) -> Vec<String> {
    let Some(replacement) = footprint.replacements.get(service) else { return Vec::new() };
    replacement.removed.difference(&plan.removed_packages()).cloned().collect()
}

/// Follows [`restore_packages`]. If some packages stay away, so do their units.
fn restore_their_units(footprint: &Footprint, service: String, plan: &Services) -> Vec<Step> {
    let owed = owed_packages(footprint, &service, plan);
    if footprint.replacements.get(&service).is_none_or(|replacement| replacement.removed.len() == owed.len()) {
        return vec![Step::listing("", move |cx| {
            let footprint = &cx.ledger.footprint;
            restore_units(footprint, &service, |_| true, !footprint.replacements.contains_key(&service))
        })];
    }
    let mut steps = Vec::new();
    for package in owed {
        let service = service.clone();
        let step = Step::of(&service, PackageWork::UnitsOf(package.clone()));
        steps.push(step.then(move |cx, units: Vec<UnitState>| {
            let footprint = &cx.ledger.footprint;
            let is_back = footprint.replacements.get(&service).is_none_or(|rest| !rest.removed.contains(&package));
            restore_units(footprint, &service, |name| units.iter().any(|unit| unit.name == name), is_back)
        }));
    }
    steps
}

/// The records stay unless the units' package `is_back`.
fn restore_units(footprint: &Footprint, service: &str, selects: impl Fn(&str) -> bool, is_back: bool) -> Vec<Step> {
    let mut units = Vec::from_iter(&footprint.displaced);
    units.retain(|(name, unit)| unit.service == service && selects(name));
    units.sort_by_key(|(name, _)| !is_trigger(name));
    let mut steps = Vec::new();
    for (name, unit) in units {
        steps.extend(restore_unit(name, unit));
        if is_back {
            let name = name.clone();
            steps.push(Step::recording(service, move |footprint| drop(footprint.displaced.remove(&name))));
        }
    }
    steps
}

/// Enables and starts a unit, as far as it was enabled and running.
pub(super) fn restore_unit(name: &str, unit: &Displaced) -> Vec<Step> {
    let service = &unit.service;
    tracing::info!(service, unit = name, "restoring a unit that had given way to the service");
    let mut steps = Vec::new();
    if unit.was_enabled {
        steps.push(Step::of(service, UnitWork::Change(Verb::Enable, name.to_owned())));
    }
    if unit.was_running {
        steps.push(Step::of(service, UnitWork::Change(Verb::Start, name.to_owned())));
    }
    steps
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
