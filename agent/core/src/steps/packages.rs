//! The packages of a service, and what they bring.
//!
//! Invariant: the machine that has passed `verify` is the machine that boots. So each unit that an installation enables
//! is either started or disabled. The state before an installation is durable, so that holds after a power cut, too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::ReportState;

use super::{Context, Step, prerequisites, replaced};
use crate::services::is_same_unit;
use crate::transition::Course;
use crate::work::prerequisites::{
    Brought, InstalledVersion, LackingPackage, Obstacle, Order, PackageWork, Removals, Represented,
};
use crate::work::units::{UnitWork, Verb};
use crate::{Event, Footprint, Installation, MachinePath, Service};

/// Ends an installation that a crash has interrupted.
pub(super) fn complete(cx: &mut Context<'_>) -> Vec<Step> {
    let begun = cx.ledger.footprint.installation.as_ref().filter(|_| cx.memory.settings.is_managed);
    let Some(before) = begun.cloned() else { return Vec::new() };
    let service = before.service.clone();
    let mut steps = vec![Step::of(&service, PackageWork::Complete)];
    if before.boot_id != cx.memory.settings.boot_id {
        let compare = Step::of(&service, PackageWork::Compare { before: before.clone(), units: Vec::new() });
        steps.push(compare.then(move |cx, brought: Brought| stop_booted(&cx.ledger.footprint, &before, &brought)));
    }
    steps.push(Step::listing(&service, end_installation));
    steps
}

/// A reboot starts the units that new packages have enabled, with the packages' own configuration.
fn stop_booted(footprint: &Footprint, before: &Installation, brought: &Brought) -> Vec<Step> {
    let new = new_units(footprint, brought).into_iter().filter(|(_, package)| !before.versions.contains_key(package));
    new.map(|(unit, _)| Step::of(&before.service, UnitWork::Change(Verb::Stop, unit))).collect()
}

pub(super) fn install(cx: &mut Context<'_>) -> Vec<Step> {
    // A node that is cut off must not wait for a mirror.
    if cx.run.course() == Course::Return && !cx.run.transition.follows_servers {
        return Vec::new();
    }
    let mut steps = Vec::new();
    let mut names = BTreeSet::new();
    for service in prerequisites::due(cx) {
        names.extend(service.package_names().map(str::to_owned));
        if !service.packages.is_empty() || cx.run.renewed.contains(&service.name) {
            let step = Step::of(&service.name, PackageWork::Lacking(service.packages.clone()));
            steps.push(step.then(|cx, lacking| order(cx, service, lacking)));
        }
    }
    if !names.is_empty() {
        // The machine may have one of them only as the dependency of another package.
        steps.push(Step::of_node(PackageWork::MarkWanted(names)));
    }
    steps.push(Step::listing("", resolve_new_names));
    steps
}

/// A metapackage gets the units that earlier installations have brought. The start of an agent alone gives it none.
fn resolve_new_names(cx: &mut Context<'_>) -> Vec<Step> {
    let names = &cx.run.to.packages() - &cx.run.from.packages();
    if names.is_empty() || cx.ledger.footprint.brought.is_empty() {
        return Vec::new();
    }
    vec![Step::of_node(PackageWork::Resolve(names)).found(|cx, Represented(by_name)| {
        let brought = &mut cx.ledger.footprint.brought;
        for (name, packages) in by_name {
            let units: Vec<String> =
                packages.iter().filter_map(|package| brought.get(package)).flatten().cloned().collect();
            if !units.is_empty() {
                brought.entry(name).or_default().extend(units);
            }
        }
    })]
}

/// An installed package gets another version only from a commit that names it anew, and no lower one from a revert.
/// A service that runs with a provider of the name keeps that provider, until its `replaces` changes.
fn is_due(cx: &Context<'_>, service: &str, lacking: &LackingPackage) -> bool {
    let is_named_anew = cx.run.from.get(service).is_none_or(|former| !former.packages.contains(&lacking.entry));
    let is_revert = is_reverted(cx, service);
    let is_first_start = !cx.run.from.runs(service) && cx.run.to.runs(service);
    match lacking.installed {
        InstalledVersion::None | InstalledVersion::Unfinished => true,
        InstalledVersion::Lower => is_named_anew,
        InstalledVersion::Provider => (is_named_anew || is_first_start || replaces_others(cx, service)) && !is_revert,
        InstalledVersion::Higher(_) => is_named_anew && !is_revert,
    }
}

fn replaces_others(cx: &Context<'_>, service: &str) -> bool {
    let both = cx.run.from.get(service).zip(cx.run.to.get(service));
    both.is_some_and(|(old, new)| old.prerequisites.replaces != new.prerequisites.replaces)
}

pub(super) fn is_reverted(cx: &Context<'_>, service: &str) -> bool {
    cx.run.course() == Course::Return || cx.run.transition.reverted.services.contains_key(service)
}

/// Returns the files of a service's sources if the update changes one. No source blocks a revert.
fn judged_sources(cx: &Context<'_>, service: &str) -> Vec<MachinePath> {
    if !cx.run.renewed.contains(service) || is_reverted(cx, service) {
        return Vec::new();
    }
    let own = cx.ledger.footprint.sources.iter().filter(|(_, source)| source.service == service);
    own.map(|(path, _)| path.clone()).collect()
}

fn order(cx: &mut Context<'_>, service: Arc<Service>, lacking: Vec<LackingPackage>) -> Vec<Step> {
    let name = service.name.clone();
    let packages: Vec<String> = lacking.into_iter().filter(|one| is_due(cx, &name, one)).map(|one| one.entry).collect();
    if packages.is_empty() && !cx.run.renewed.contains(&name) {
        return Vec::new();
    }
    if !packages.is_empty() {
        cx.announce(ReportState::Fetched, format!("installs the packages {}", service.packages.join(" ")));
    }
    let fixed = cx.run.to.packages();
    let mut removable = cx.run.to.removed_packages();
    removable.extend(service.prerequisites.replaces.iter().cloned());
    removable.retain(|name| !fixed.contains(name));
    let judged_sources = judged_sources(cx, &name);
    let order = Order { packages, removable, fixed, refreshes: service.sources.is_some(), judged_sources };
    let simulation = within_installation(&name, PackageWork::Simulate(order.clone()), move |cx, event| {
        let Event::Removals(removals) = event else { unreachable!("{event:?} is no result of a simulation") };
        after_simulation(cx, &service, order, removals)
    });
    installation(&name, simulation)
}

fn after_simulation(cx: &mut Context<'_>, service: &Service, order: Order, removals: Removals) -> Vec<Step> {
    let replaces = !removals.packages.is_empty();
    // A service without files does not start, so it must not remove what does its work so far.
    if order.packages.is_empty() || (service.is_idle && replaces) {
        return Vec::new();
    }
    if replaces {
        replaced::note_packages(&mut cx.ledger.footprint, &service.name, removals);
    }
    let name = service.name.clone();
    vec![within_installation(&service.name, PackageWork::Install { order, replaces }, |cx, event| {
        if let Event::Remarks(warnings) = event {
            cx.memory.unreported.entry(name.clone()).or_default().warnings.extend(warnings);
        }
        cx.memory.got_packages.insert(name);
        Vec::new()
    })]
}

/// Puts a step that changes packages between the two looks at the machine.
pub(super) fn installation(service: &str, step: Step) -> Vec<Step> {
    let snapshot = Step::of(service, PackageWork::Snapshot(service.to_owned()));
    vec![
        snapshot.found(|cx, before: Installation| {
            let boot_id = cx.memory.settings.boot_id.clone();
            cx.ledger.footprint.installation = Some(Installation { boot_id, ..before });
        }),
        step,
        Step::listing(service, end_installation),
    ]
}

/// Returns a step after whose failure the installation is still ended.
pub(super) fn within_installation(
    service: &str,
    work: PackageWork,
    follow: impl FnOnce(&mut Context<'_>, Event) -> Vec<Step> + Send + Sync + 'static,
) -> Step {
    let name = service.to_owned();
    Step::of(service, work).on_any_answer(move |cx, event| {
        let Event::Obstacle(obstacle) = event else {
            let steps = follow(cx, event);
            return cx.next(steps);
        };
        if matches!(obstacle, Obstacle::Busy) {
            // While another program installs, what changes is not ours.
            cx.ledger.footprint.installation = None;
        }
        prerequisites::meet_obstacle(cx, &name, obstacle);
        cx.next(vec![Step::listing(&name, end_installation)]);
    })
}

/// Compares packages and units with those before the installation.
fn end_installation(cx: &mut Context<'_>) -> Vec<Step> {
    let Some(before) = cx.ledger.footprint.installation.clone() else { return Vec::new() };
    let service = before.service.clone();
    let units = cx.run.to.get(&service).map(|service| service.units.clone()).unwrap_or_default();
    vec![Step::of(&service, PackageWork::Compare { before: before.clone(), units }).then(|cx, brought: Brought| {
        let resolve = Step::of(&before.service, PackageWork::Resolve(cx.run.to.packages()));
        vec![resolve.then(|cx, represented: Represented| {
            let mut steps = sort_units(cx, &before.service, &brought, &represented);
            steps.push(Step::deciding(&before.service.clone(), move |cx| record_end(cx, &before, brought)));
            steps
        })]
    })]
}

fn record_end(cx: &mut Context<'_>, before: &Installation, brought: Brought) {
    let footprint = &mut cx.ledger.footprint;
    let (upgraded, added): (BTreeSet<String>, BTreeSet<String>) =
        brought.changed.into_iter().partition(|name| before.versions.contains_key(name));
    for service in cx.run.to.managed().filter(|service| service.package_names().any(|name| upgraded.contains(name))) {
        footprint.upgraded.insert(service.name.clone());
    }
    if let Some(replacement) = footprint.replacements.get_mut(&before.service) {
        replacement.added.extend(added);
    }
    footprint.broken = brought.unfinished;
    footprint.installation = None;
}

/// Decides about the units that an installation has enabled.
fn sort_units(cx: &mut Context<'_>, service: &str, brought: &Brought, represented: &Represented) -> Vec<Step> {
    let plan = Arc::clone(&cx.run.to);
    let footprint = &mut cx.ledger.footprint;
    let new = new_units(footprint, brought);

    let mut named = plan.packages();
    named.extend(represented.0.values().flatten().cloned());
    let is_declared = |unit: &str| plan.managed().flat_map(|one| &one.units).any(|name| is_same_unit(name, unit));
    let (wanted, others): (BTreeSet<&String>, BTreeSet<&String>) =
        new.keys().partition(|unit| is_declared(unit) || named.contains(&new[*unit]));
    let own = plan.get(service);
    let roots = wanted.iter().copied().chain(own.iter().flat_map(|own| &own.units)).collect();
    let needed = needed_by(roots, &others, &brought.needs);

    let mut steps = Vec::new();
    let mut started = Vec::new();
    for (unit, package) in &new {
        // The timer of a dependency, such as logrotate's, belongs to the machine.
        let is_machines = unit.ends_with(".timer") && !wanted.contains(unit);
        if !is_declared(unit) && (is_machines || wanted.contains(unit) || needed.contains(unit)) {
            started.push(unit.as_str());
        }
        if is_machines {
            steps.push(Step::of(service, UnitWork::Change(Verb::Start, unit.clone())));
            continue;
        }

        // What the service's units need starts with them.
        let own_package = own.and_then(|own| own.package_names().next()).filter(|_| needed.contains(unit));
        let metapackages = represented.0.iter().filter(|(_, packages)| packages.contains(package));
        for name in metapackages.map(|(name, _)| name.as_str()).chain([own_package.unwrap_or(package)]) {
            footprint.brought.entry(name.to_owned()).or_default().insert(unit.clone());
        }
        // A reboot must not start a unit before the files of its service are accepted.
        steps.push(disable(service.to_owned(), unit.clone(), package.clone()));
    }
    if !started.is_empty() {
        cx.memory.remarks.push(format!("units from the packages of {service}, also started: {}", started.join(", ")));
    }
    steps
}

fn disable(service: String, unit: String, package: String) -> Step {
    Step::of(&service, UnitWork::Change(Verb::Disable, unit.clone())).found(|cx, is_done: bool| {
        if is_done {
            cx.memory.unreported.entry(service).or_default().disabled.insert((unit, package));
        }
    })
}

/// Returns the units that an installation has enabled and that the machine did not have, each with its package.
fn new_units(footprint: &Footprint, brought: &Brought) -> BTreeMap<String, String> {
    let is_operators =
        |unit: &str| footprint.units.iter().any(|(name, own)| own.is_settled && is_same_unit(name, unit));
    let mut new = brought.units.clone();
    new.retain(|unit, _| !footprint.has_displaced(unit) && !is_operators(unit));
    new
}

/// Returns those of `candidates` that some units need, also through further candidates.
fn needed_by<'u>(
    mut open: Vec<&'u String>,
    candidates: &BTreeSet<&String>,
    needs: &'u BTreeMap<String, Vec<String>>,
) -> BTreeSet<&'u String> {
    let mut needed = BTreeSet::new();
    while let Some(unit) = open.pop() {
        for other in needs.get(unit).into_iter().flatten().filter(|other| candidates.contains(other)) {
            if needed.insert(other) {
                open.push(other);
            }
        }
    }
    needed
}
