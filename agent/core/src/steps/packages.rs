//! The packages of a service, and what they bring.
//!
//! Invariant: the machine that has passed `verify` is the machine that boots. So each unit that an installation enables
//! is either started or disabled. The state before an installation is durable, so that holds after a power cut, too.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::ReportState;

use super::prerequisites::Due;
use super::{Plans, prerequisites, replaced, sources};
use crate::claims::{Claim, Thing};
use crate::machine::Context;
use crate::services::is_same_unit;
use crate::transition::Course;
use crate::work::prerequisites::{
    Brought, InstalledVersion, LackingPackage, Obstacle, Order, PackageWork, Represented,
};
use crate::work::units::Verb;
use crate::{Footprint, Halt, Installation, Service, Services, Setback, Unmet};

/// Ends an installation that a crash has interrupted.
pub(super) async fn complete(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Setback> {
    if !cx.memory.settings.is_managed {
        return Ok(());
    }
    let Some(before) = cx.ledger.footprint.installation.clone() else { return Ok(()) };
    let result = complete_begun(cx, &plans.to, &before).await;
    prerequisites::judge(cx, plans, &before.service, result)
}

/// False while an installation could not be completed. Another one would replace its record.
pub(super) fn is_idle(cx: &Context<'_>) -> bool {
    cx.ledger.footprint.installation.is_none()
}

async fn complete_begun(cx: &mut Context<'_>, plan: &Services, before: &Installation) -> Result<(), Unmet> {
    cx.change_packages(PackageWork::Complete).await?;
    if before.boot_id != cx.memory.settings.boot_id {
        // A reboot starts the units that new packages have enabled, with the packages' own configuration.
        let brought = cx.compare_packages(before, Vec::new()).await?;
        for (unit, package) in new_units(&cx.ledger.footprint, &brought) {
            if !before.versions.contains_key(&package) {
                cx.change_unit(Verb::Stop, &unit).await?;
            }
        }
    }
    end_installation(cx, plan, Ok(())).await
}

pub(super) async fn install(cx: &mut Context<'_>, plans: &Plans, due: &Due) -> Result<(), Setback> {
    // A node that is cut off must not wait for a mirror.
    if plans.course() == Course::Return && !plans.transition.follows_servers {
        return Ok(());
    }
    let mut names = BTreeSet::new();
    for service in &due.services {
        names.extend(service.package_names().map(str::to_owned));
        let has_new_sources = due.renewed.contains(&service.name);
        if !service.packages.is_empty() || has_new_sources {
            let result = install_for(cx, plans, service, has_new_sources).await;
            prerequisites::judge(cx, plans, &service.name, result)?;
        }
    }
    if !names.is_empty() {
        // The machine may have one of them only as the dependency of another package.
        let result = cx.change_packages(PackageWork::MarkWanted(names)).await;
        prerequisites::judge(cx, plans, "", result)?;
    }
    let result = resolve_new_names(cx, plans).await;
    prerequisites::judge(cx, plans, "", result)
}

async fn install_for(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &Service,
    has_new_sources: bool,
) -> Result<(), Unmet> {
    let name = &service.name;
    let lacking = cx.lacking_packages(&service.packages).await?;
    let packages: Vec<String> =
        lacking.into_iter().filter(|one| is_due(plans, name, one)).map(|one| one.entry).collect();
    if packages.is_empty() && !has_new_sources {
        return Ok(());
    }
    if !packages.is_empty() {
        let activity = format!("installs the packages {}", service.packages.join(" "));
        cx.announce(&plans.transition, ReportState::Fetched, activity);
    }
    let fixed = plans.to.packages();
    let mut removable = plans.to.removed_packages();
    removable.extend(service.prerequisites.replaces.iter().cloned());
    removable.retain(|name| !fixed.contains(name));
    // No source blocks a revert.
    let judges_sources = has_new_sources && !is_reverted(plans, name);
    let judged_sources = if judges_sources { sources::paths(&cx.ledger.footprint, Some(name)) } else { Vec::new() };
    let order = Order { packages, removable, fixed, refreshes: service.sources.is_some(), judged_sources };

    begin_installation(cx, name).await?;
    let result = simulate_and_install(cx, service, order).await;
    end_installation(cx, &plans.to, result).await
}

async fn simulate_and_install(cx: &mut Context<'_>, service: &Service, order: Order) -> Result<(), Unmet> {
    let removals = cx.simulate_installation(&order).await?;
    let replaces = !removals.packages.is_empty();
    // A service without files does not start, so it must not remove what does its work so far.
    if order.packages.is_empty() || (service.is_idle && replaces) {
        return Ok(());
    }
    if replaces {
        replaced::note_packages(&mut cx.ledger.footprint, &service.name, removals);
    }
    let warnings = cx.install_packages(order, replaces).await?;
    cx.memory.unreported.entry(service.name.clone()).or_default().warnings.extend(warnings);
    cx.memory.got_packages.insert(service.name.clone());
    Ok(())
}

/// A metapackage gets the units that earlier installations have brought. The start of an agent alone gives it none.
async fn resolve_new_names(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Unmet> {
    let names = &plans.to.packages() - &plans.from.packages();
    if names.is_empty() || cx.ledger.footprint.brought.is_empty() {
        return Ok(());
    }
    let Represented(by_name) = cx.resolve_packages(names).await?;
    let brought = &mut cx.ledger.footprint.brought;
    for (name, packages) in by_name {
        let units: Vec<String> =
            packages.iter().filter_map(|package| brought.get(package)).flatten().cloned().collect();
        if !units.is_empty() {
            brought.entry(name).or_default().extend(units);
        }
    }
    Ok(())
}

/// An installed package gets another version only from a commit that names it anew, and no lower one from a revert.
/// A service that runs with a provider of the name keeps that provider, until its `replaces` changes.
fn is_due(plans: &Plans, service: &str, lacking: &LackingPackage) -> bool {
    let is_named_anew = plans.from.get(service).is_none_or(|former| !former.packages.contains(&lacking.entry));
    let is_revert = is_reverted(plans, service);
    let is_first_start = !plans.from.runs(service) && plans.to.runs(service);
    match lacking.installed {
        InstalledVersion::None | InstalledVersion::Unfinished => true,
        InstalledVersion::Lower => is_named_anew,
        InstalledVersion::Provider => {
            (is_named_anew || is_first_start || replaces_others(plans, service)) && !is_revert
        }
        InstalledVersion::Higher(_) => is_named_anew && !is_revert,
    }
}

fn replaces_others(plans: &Plans, service: &str) -> bool {
    let both = plans.from.get(service).zip(plans.to.get(service));
    both.is_some_and(|(old, new)| old.prerequisites.replaces != new.prerequisites.replaces)
}

fn is_reverted(plans: &Plans, service: &str) -> bool {
    plans.course() == Course::Return || plans.reverts(service)
}

/// Records the machine as it is, before work that changes packages. [`end_installation`] has to follow that work.
pub(super) async fn begin_installation(cx: &mut Context<'_>, service: &str) -> Result<(), Unmet> {
    let before = cx.snapshot_packages(service).await?;
    let boot_id = cx.memory.settings.boot_id.clone();
    cx.ledger.footprint.installation = Some(Installation { boot_id, ..before });
    Ok(())
}

/// Compares packages and units with those before the installation, also after an obstacle. Passes on its `result`.
pub(super) async fn end_installation(
    cx: &mut Context<'_>,
    plan: &Services,
    result: Result<(), Unmet>,
) -> Result<(), Unmet> {
    match result {
        Err(Unmet::Halt(_)) => return result,
        // While another program installs, what changes is not ours.
        Err(Unmet::Obstacle(Obstacle::Busy)) => cx.ledger.footprint.installation = None,
        _ => {}
    }
    let Some(before) = cx.ledger.footprint.installation.clone() else { return result };
    let units = plan.get(&before.service).map(|service| service.units.clone()).unwrap_or_default();
    let brought = cx.compare_packages(&before, units).await?;
    let represented = cx.resolve_packages(plan.packages()).await?;
    for (unit, fate) in sort_units(cx, plan, &before.service, &brought, &represented) {
        apply(cx, &before.service, unit, fate).await?;
    }
    record_end(&mut cx.ledger.footprint, plan, &before, brought);
    result
}

fn record_end(footprint: &mut Footprint, plan: &Services, before: &Installation, brought: Brought) {
    let (upgraded, added): (BTreeSet<String>, BTreeSet<String>) =
        brought.changed.into_iter().partition(|name| before.versions.contains_key(name));
    for service in plan.managed().filter(|service| service.package_names().any(|name| upgraded.contains(name))) {
        footprint.upgraded.insert(service.name.clone());
    }
    replaced::note_added(footprint, &before.service, added);
    footprint.broken = brought.unfinished;
    footprint.installation = None;
}

/// What happens at once to a unit that an installation has enabled.
enum Fate {
    Start,
    Disable { package: String },
}

/// Decides about those units, and records the ones that start with a service.
fn sort_units(
    cx: &mut Context<'_>,
    plan: &Services,
    service: &str,
    brought: &Brought,
    represented: &Represented,
) -> Vec<(String, Fate)> {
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

    let mut fates = Vec::new();
    let mut started = Vec::new();
    for (unit, package) in &new {
        // The timer of a dependency, such as logrotate's, belongs to the machine.
        let is_machines = unit.ends_with(".timer") && !wanted.contains(unit);
        if !is_declared(unit) && (is_machines || wanted.contains(unit) || needed.contains(unit)) {
            started.push(unit.as_str());
        }
        if is_machines {
            fates.push((unit.clone(), Fate::Start));
            continue;
        }

        // What the service's units need starts with them.
        let own_package = if needed.contains(unit) { own.and_then(|own| own.package_names().next()) } else { None };
        let metapackages = represented.0.iter().filter(|(_, packages)| packages.contains(package));
        for name in metapackages.map(|(name, _)| name.as_str()).chain([own_package.unwrap_or(package)]) {
            footprint.brought.entry(name.to_owned()).or_default().insert(unit.clone());
        }
        // A reboot must not start a unit before the files of its service are accepted.
        fates.push((unit.clone(), Fate::Disable { package: package.clone() }));
    }
    if !started.is_empty() {
        cx.memory.remarks.push(format!("units from the packages of {service}, also started: {}", started.join(", ")));
    }
    fates
}

async fn apply(cx: &mut Context<'_>, service: &str, unit: String, fate: Fate) -> Result<(), Halt> {
    let Fate::Disable { package } = fate else { return cx.change_unit(Verb::Start, &unit).await.map(drop) };
    if cx.change_unit(Verb::Disable, &unit).await? {
        cx.memory.unreported.entry(service.to_owned()).or_default().disabled.insert((unit, package));
    }
    Ok(())
}

/// Returns the units that an installation has enabled and that the machine did not have, each with its package.
fn new_units(footprint: &Footprint, brought: &Brought) -> BTreeMap<String, String> {
    let mut new = brought.units.clone();
    new.retain(|unit, _| !footprint.claims.iter().any(|claim| shows_former(claim, unit)));
    new
}

/// Whether a claim shows that a unit has given way to a service, or is the operator's.
fn shows_former(claim: &Claim, unit: &str) -> bool {
    match &claim.thing {
        Thing::DisplacedUnit(name) | Thing::UnitOfRemoved { unit: name, .. } => name == unit,
        Thing::Unit(name) => claim.is_settled && is_same_unit(name, unit),
        _ => false,
    }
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
