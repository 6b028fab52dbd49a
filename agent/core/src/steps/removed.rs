//! The packages of `removes`, and how they come back.
//!
//! Invariants: a package is recorded and downloaded before it is removed, and is removed only after the update's checks
//! have passed. Only a recorded package comes back, and only by a revert, a rollback or a retirement. An operator who
//! deletes an old entry does not want the package again.
//!
//! A package that conflicts with a new one leaves with that installation, and comes back like a [`replaced`] one.

use std::collections::BTreeSet;
use std::sync::Arc;

use ec_wire::ReportState;

use super::{Context, Step, loading, packages, prerequisites, replaced};
use crate::footprint::Intent;
use crate::transition::Course;
use crate::work::prerequisites::{InstalledVersion, LackingPackage, Obstacle, Order, PackageWork};
use crate::work::units::{UnitState, UnitWork, Verb, is_trigger};
use crate::{Event, Footprint, Service, Services};

/// Finds the packages that an update removes, refuses a harmful removal, and downloads them.
pub(super) fn prepare(cx: &mut Context<'_>) -> Vec<Step> {
    let due = prerequisites::due(cx);
    let mut steps = Vec::new();
    for service in cx.run.to.managed().filter(|service| !service.prerequisites.removes.is_empty()) {
        let is_held = cx.run.transition.to.held.contains_key(&service.name);
        if due.contains(service) || (!is_held && may_be_back(cx, service)) {
            let service = Arc::clone(service);
            let step = Step::of(&service.name, PackageWork::Lacking(service.prerequisites.removes.clone()));
            steps.push(step.then(move |cx, lacking| simulate(cx, &service, lacking)));
        }
    }
    steps
}

/// Whether the agent itself may have installed such a package: as a recommendation, or for a revert that has failed.
fn may_be_back(cx: &Context<'_>, service: &Service) -> bool {
    let mut recorded = service.prerequisites.removes.iter().filter_map(|name| cx.ledger.footprint.removed.get(name));
    !cx.memory.got_packages.is_empty() || recorded.any(|package| package.intent == Intent::Restore)
}

fn simulate(cx: &mut Context<'_>, service: &Service, mut lacking: Vec<LackingPackage>) -> Vec<Step> {
    lacking.retain(|package| package.installed != InstalledVersion::Unfinished);
    let absent: Vec<String> = lacking.into_iter().map(|package| package.entry).collect();
    let mut packages = service.prerequisites.removes.clone();
    packages.retain(|name| !absent.contains(name));
    let mut steps = Vec::from_iter(warn_of_unknown(cx, service, absent));
    if packages.is_empty() {
        return steps;
    }
    let fixed = cx.run.to.packages();
    let order = Order { packages, removable: &cx.run.to.removed_packages() - &fixed, fixed, ..Order::default() };
    let name = service.name.clone();
    let step = Step::of(&service.name, PackageWork::SimulateRemoval(order));
    steps.push(step.then(move |cx, leaving: BTreeSet<String>| record_and_save(cx, &name, leaving)));
    steps
}

/// A misspelt name would look like a package that is removed already. A new machine may have no lists yet.
fn warn_of_unknown(cx: &Context<'_>, service: &Service, mut absent: Vec<String>) -> Option<Step> {
    let named_before = cx.run.from.removed_packages();
    absent.retain(|name| !named_before.contains(name) && !cx.ledger.footprint.removed.contains_key(name));
    if absent.is_empty() || cx.run.transition.from.is_empty() {
        return None;
    }
    let name = service.name.clone();
    Some(Step::of(&service.name, PackageWork::Unknown(absent)).found(move |cx, unknown: BTreeSet<String>| {
        for package in unknown {
            warn_later(cx, &name, format!("`removes` names {package}, which is neither installed nor in a source"));
        }
    }))
}

fn record_and_save(cx: &mut Context<'_>, service: &str, mut leaving: BTreeSet<String>) -> Vec<Step> {
    // It may leave with the package of an earlier service.
    leaving.retain(|name| !cx.run.removing.values().any(|others| others.contains(name)));
    let mut steps = Vec::new();
    for name in &leaving {
        let package = cx.ledger.footprint.removed.entry(name.clone()).or_default();
        service.clone_into(&mut package.service);
        // If this update fails too, the next one has to know that the package is back.
        if package.intent != Intent::Restore {
            package.intent = Intent::Remove;
        }

        let service = service.to_owned();
        let save = Step::of(&service, PackageWork::SaveCopy(name.clone()));
        steps.push(save.found(move |cx, warnings: Vec<String>| {
            for warning in warnings {
                warn_later(cx, &service, warning);
            }
        }));
    }
    if !leaving.is_empty() {
        // So the update has an effect, even if no declaration has changed.
        cx.memory.got_packages.insert(service.to_owned());
        cx.run.removing.insert(service.to_owned(), leaving);
    }
    steps
}

/// A postponed update finds the same again.
fn warn_later(cx: &mut Context<'_>, service: &str, warning: String) {
    let warnings = &mut cx.memory.unreported.entry(service.to_owned()).or_default().warnings;
    if !warnings.contains(&warning) {
        warnings.push(warning);
    }
}

/// Stops the units of the prepared packages, which no maintainer script can, and removes the packages.
pub(super) fn remove(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    if cx.memory.settings.reloads && !cx.run.removing.is_empty() {
        // The removal itself may cut the node off.
        steps.extend(loading::note_reach(cx, &cx.run.affected));
    }
    for (service, names) in std::mem::take(&mut cx.run.removing) {
        let names = Vec::from_iter(names);
        cx.announce(ReportState::Fetched, format!("removes the packages {}", names.join(" ")));
        for name in names.clone() {
            let step = Step::of(&service, PackageWork::UnitsOf(name.clone()));
            steps.push(step.then(move |cx, units: Vec<UnitState>| stop_units(cx, &name, units)));
        }
        let removal = packages::within_installation(&service, PackageWork::Remove(names.clone()), move |cx, _| {
            let removed = cx.ledger.footprint.removed.iter_mut().filter(|(name, _)| names.contains(name));
            removed.for_each(|(_, package)| package.intent = Intent::Remove);
            Vec::new()
        });
        steps.extend(packages::installation(&service, removal));
    }
    steps
}

/// They stay enabled, as after any removal. Otherwise a later installation of the package would not enable them.
fn stop_units(cx: &mut Context<'_>, name: &str, mut units: Vec<UnitState>) -> Vec<Step> {
    units.retain(|unit| !cx.ledger.footprint.needs_unit(&unit.id, &cx.run.to));
    units.sort_by_key(|unit| !is_trigger(&unit.id));
    let package = cx.ledger.footprint.removed.get_mut(name).expect("`prepare` has recorded it");
    let mut steps = Vec::new();
    for unit in units {
        if unit.is_running || unit.is_enabled {
            package.units.entry(unit.id.clone()).or_insert(replaced::displaced(&package.service, &unit));
        }
        if unit.is_running {
            steps.push(Step::of(&package.service, UnitWork::Change(Verb::Stop, unit.id)));
        }
    }
    steps
}

/// Decides about the packages that the list takes out of `removes`. Those that come back do so now, because the
/// services' former files may need them.
pub(super) fn reinstall_leaving(cx: &mut Context<'_>) -> Vec<Step> {
    let from = Arc::clone(&cx.run.from);
    let still_removed = cx.run.to.removed_packages();
    let mut returning = Vec::new();
    for service in from.managed() {
        for name in service.prerequisites.removes.iter().filter(|name| !still_removed.contains(*name)) {
            let intent = intent_of(cx, service, name);
            if intent == Intent::Forget {
                replaced::forget_package(&mut cx.ledger.footprint, name, &from);
            }
            let Some(package) = cx.ledger.footprint.removed.get_mut(name) else { continue };
            package.service.clone_from(&service.name);
            package.intent = intent;
            if intent == Intent::Restore {
                returning.push(name.clone());
            }
        }
    }
    let Some(service) = service_of_first(&cx.ledger.footprint, &returning) else { return Vec::new() };
    // A node that is cut off must not wait for a mirror.
    let work =
        PackageWork::Restore { order: order_of(returning, &cx.run.to), is_offline: cx.run.course().leads_back() };
    packages::installation(&service, Step::of(&service, work).on_any_answer(go_on_without))
}

/// A return removes no package. It records those that its plan names again, so that the next update removes them.
pub(super) fn note_returned(cx: &mut Context<'_>) -> Vec<Step> {
    let named_before = cx.run.from.removed_packages();
    let mut steps = Vec::new();
    for service in cx.run.to.managed() {
        for name in service.prerequisites.removes.iter().filter(|name| !named_before.contains(*name)) {
            let step = Step::of(&service.name, PackageWork::Lacking(vec![name.clone()]));
            let (service, name) = (service.name.clone(), name.clone());
            steps.push(step.found(move |cx, lacking: Vec<LackingPackage>| {
                if lacking.is_empty() {
                    let package = cx.ledger.footprint.removed.entry(name).or_default();
                    package.service = service;
                    package.intent = Intent::Restore;
                }
            }));
        }
    }
    steps
}

fn intent_of(cx: &Context<'_>, former: &Service, package: &str) -> Intent {
    let is_undone = cx.run.course() == Course::Rollback || packages::is_reverted(cx, &former.name);
    let is_retired = former.retires && cx.run.to.get(&former.name).is_none();
    let is_wanted = cx.run.to.packages().contains(package);
    if is_undone || is_retired || is_wanted { Intent::Restore } else { Intent::Forget }
}

/// No package blocks a way back. [`settle`] tries again.
fn go_on_without(cx: &mut Context<'_>, event: Event) {
    let Event::Obstacle(obstacle) = event else { return };
    tracing::warn!(error = %obstacle, "a removed package is not back yet");
    if matches!(obstacle, Obstacle::Busy) {
        // While another program installs, what changes is not ours.
        cx.ledger.footprint.installation = None;
    }
}

/// The packages of all services come back in one installation, because they may depend on each other.
fn service_of_first(footprint: &Footprint, names: &[String]) -> Option<String> {
    names.first().map(|name| footprint.removed[name].service.clone())
}

fn order_of(packages: Vec<String>, plan: &Services) -> Order {
    Order { packages, fixed: plan.packages(), ..Order::default() }
}

/// Restores or forgets the packages that the accepted plan does not remove. Their units start only now, when the service
/// that had their port has left.
pub(super) fn settle(cx: &mut Context<'_>) -> Vec<Step> {
    let plan = cx.plan();
    let footprint = &cx.ledger.footprint;
    let still_removed = plan.removed_packages();
    let mut steps = Vec::new();
    for (name, package) in &footprint.removed {
        if package.intent == Intent::Forget && !still_removed.contains(name) {
            steps.push(forget(&package.service, name.clone()));
        }
    }
    let names = owed(footprint, &plan);
    let Some(service) = service_of_first(footprint, &names) else { return steps };
    let work = PackageWork::Restore { order: order_of(names.clone(), &plan), is_offline: false };
    steps.push(Step::listing("", packages::complete));
    steps.extend(packages::installation(&service, packages::within_installation(&service, work, |_, _| Vec::new())));
    // One package that cannot return keeps no other's units down.
    steps.push(Step::of_node(PackageWork::Lacking(names.clone())).then(move |cx, lacking: Vec<LackingPackage>| {
        let back = names.into_iter().filter(|name| !lacking.iter().any(|package| package.entry == *name));
        back.flat_map(|name| restore_units(&cx.ledger.footprint, name)).collect()
    }));
    steps
}

/// Returns the removed packages that have to come back.
pub(super) fn owed(footprint: &Footprint, plan: &Services) -> Vec<String> {
    let still_removed = plan.removed_packages();
    let mut names = Vec::new();
    for (name, package) in footprint.removed.iter().filter(|(name, _)| !still_removed.contains(*name)) {
        let is_owed = match package.intent {
            // Its update was not accepted, unless the plan only lacks the service.
            Intent::Remove => !footprint.is_kept(&package.service, plan),
            Intent::Restore => true,
            Intent::Forget => false,
        };
        names.extend(is_owed.then(|| name.clone()));
    }
    names
}

fn restore_units(footprint: &Footprint, name: String) -> Vec<Step> {
    let package = &footprint.removed[&name];
    let mut units = Vec::from_iter(&package.units);
    units.sort_by_key(|(unit, _)| !is_trigger(unit));
    let mut steps: Vec<Step> = units.into_iter().flat_map(|(unit, was)| replaced::restore_unit(unit, was)).collect();
    steps.push(forget(&package.service, name));
    steps
}

fn forget(service: &str, name: String) -> Step {
    Step::of(service, PackageWork::DiscardCopy(name.clone())).after(move |cx| {
        cx.ledger.footprint.removed.remove(&name);
    })
}
