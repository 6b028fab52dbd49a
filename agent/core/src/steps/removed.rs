//! The packages of `removes`, and how they come back.
//!
//! Invariants: a package is recorded and downloaded before it is removed, and is removed only after the update's checks
//! have passed. Only a recorded package comes back.
//!
//! A package that conflicts with a new one leaves with that installation, and comes back like a [`replaced`] one.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::ReportState;

use super::prerequisites::Due;
use super::{Change, Plans, loading, packages, prerequisites, replaced};
use crate::claims::{Before, Claim, Departure, Release, Thing, release};
use crate::halt::despite_obstacle;
use crate::machine::Context;
use crate::work::prerequisites::{InstalledVersion, Obstacle, Order, PackageWork};
use crate::work::units::{Verb, is_trigger};
use crate::{Footprint, Service, Services, Setback, Unmet};

/// By service: the installed packages that an update removes.
pub(super) type Removing = BTreeMap<String, BTreeSet<String>>;

/// Finds the packages that an update removes, refuses a harmful removal, and downloads them.
pub(super) async fn prepare(cx: &mut Context<'_>, plans: &Plans, due: &Due) -> Result<Removing, Setback> {
    let removers = plans.to.managed().filter(|service| !service.prerequisites.removes.is_empty());
    let services: Vec<_> = removers
        .filter(|service| due.services.contains(service) || (!plans.holds(&service.name) && may_be_back(cx, service)))
        .collect();
    let mut removing = Removing::new();
    for service in services {
        let result = prepare_for(cx, plans, service, &mut removing).await;
        prerequisites::judge(cx, plans, &service.name, result)?;
    }
    Ok(removing)
}

/// Whether the agent itself may have installed such a package: as a recommendation, or for a revert that has failed.
fn may_be_back(cx: &Context<'_>, service: &Service) -> bool {
    let mut recorded =
        service.prerequisites.removes.iter().filter_map(|name| cx.ledger.footprint.claims.get(&thing_of(name)));
    !cx.memory.got_packages.is_empty() || recorded.any(|claim| claim.fate() == Some(Release::Restore))
}

fn thing_of(package: &str) -> Thing {
    Thing::RemovedPackage(package.to_owned())
}

/// Returns the claim of a package, which is this service's from now on.
fn claim<'f>(footprint: &'f mut Footprint, service: &str, package: &str) -> &'f mut Claim {
    let claim = footprint.claims.get_or_add(Claim::new(service, thing_of(package), Before::Installed));
    service.clone_into(&mut claim.service);
    claim
}

async fn prepare_for(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &Service,
    removing: &mut Removing,
) -> Result<(), Unmet> {
    let mut lacking = cx.lacking_packages(&service.prerequisites.removes).await?;
    lacking.retain(|package| package.installed != InstalledVersion::Unfinished);
    let absent: Vec<String> = lacking.into_iter().map(|package| package.entry).collect();
    let mut packages = service.prerequisites.removes.clone();
    packages.retain(|name| !absent.contains(name));
    warn_of_unknown(cx, plans, &service.name, absent).await?;
    let mut leaving = simulate(cx, plans, &service.name, packages).await?;
    // It may leave with the package of an earlier service.
    leaving.retain(|name| !removing.values().any(|others| others.contains(name)));
    if leaving.is_empty() {
        return Ok(());
    }
    removing.insert(service.name.clone(), leaving.clone());
    record_and_save(cx, &service.name, &leaving).await
}

/// Returns all packages that leave with these. Only a new entry of `removes` is refused for the harm that it would do. An older
/// one is no fault of this update: a way back or an operator has installed its package again.
async fn simulate(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &str,
    packages: Vec<String>,
) -> Result<BTreeSet<String>, Unmet> {
    let fixed = plans.to.packages();
    let order = Order { removable: &plans.to.removed_packages() - &fixed, fixed, ..Order::default() };
    let named_before = plans.from.removed_packages();
    let (older, new): (Vec<_>, Vec<_>) = packages.into_iter().partition(|name| named_before.contains(name));
    let mut leaving = BTreeSet::new();
    if !new.is_empty() {
        leaving = cx.simulate_removal(Order { packages: new, ..order.clone() }).await?;
    }
    for name in older {
        // Together with the others, because a package may need only one of two.
        let packages = Vec::from_iter(&leaving | &BTreeSet::from([name.clone()]));
        match cx.simulate_removal(Order { packages, ..order.clone() }).await {
            Ok(all) => leaving = all,
            Err(Unmet::Obstacle(Obstacle::Refused { why, .. })) => {
                warn_later(cx, service, format!("{name} stays installed, although `removes` names it: {why}"));
            }
            Err(unmet) => return Err(unmet),
        }
    }
    Ok(leaving)
}

/// A misspelt name would look like a package that is removed already. A new machine may have no lists yet.
async fn warn_of_unknown(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &str,
    mut absent: Vec<String>,
) -> Result<(), Unmet> {
    let named_before = plans.from.removed_packages();
    absent.retain(|name| !named_before.contains(name) && !cx.ledger.footprint.claims.has(&thing_of(name)));
    if absent.is_empty() || plans.transition.from.is_empty() {
        return Ok(());
    }
    for package in cx.unknown_packages(absent).await? {
        warn_later(cx, service, format!("`removes` names {package}, which is neither installed nor in a source"));
    }
    Ok(())
}

async fn record_and_save(cx: &mut Context<'_>, service: &str, leaving: &BTreeSet<String>) -> Result<(), Unmet> {
    for name in leaving {
        let claim = claim(&mut cx.ledger.footprint, service, name);
        // If this update fails too, the next one has to know that the package is back.
        if claim.fate() != Some(Release::Restore) {
            claim.departure = None;
        }
    }
    // So the update has an effect, even if no declaration has changed.
    cx.memory.got_packages.insert(service.to_owned());
    for name in leaving {
        for warning in cx.save_package(name).await? {
            warn_later(cx, service, warning);
        }
    }
    Ok(())
}

/// A postponed update finds the same again.
fn warn_later(cx: &mut Context<'_>, service: &str, warning: String) {
    let warnings = &mut cx.memory.unreported.entry(service.to_owned()).or_default().warnings;
    if !warnings.contains(&warning) {
        warnings.push(warning);
    }
}

/// Stops the units of the prepared packages, which no maintainer script can, and removes the packages.
pub(super) async fn remove(cx: &mut Context<'_>, change: &Change<'_>, removing: Removing) -> Result<(), Setback> {
    if cx.memory.settings.reloads && !removing.is_empty() {
        // The removal itself may cut the node off.
        loading::note_reach(cx, change, &change.affected).await?;
    }
    for (service, names) in removing {
        let names = Vec::from_iter(names);
        cx.announce(change.transition(), ReportState::Fetched, format!("removes the packages {}", names.join(" ")));
        let result = remove_for(cx, &change.plans.to, &service, names).await;
        prerequisites::judge(cx, change.plans, &service, result)?;
    }
    Ok(())
}

async fn remove_for(cx: &mut Context<'_>, plan: &Services, service: &str, names: Vec<String>) -> Result<(), Unmet> {
    for name in &names {
        stop_units(cx, plan, service, name).await?;
    }
    packages::begin_installation(cx, service).await?;
    let result = cx.change_packages(PackageWork::Remove(names.clone())).await;
    if result.is_ok() {
        for name in &names {
            claim(&mut cx.ledger.footprint, service, name).departure = None;
        }
    }
    packages::end_installation(cx, plan, result).await
}

/// They stay enabled, as after any removal. Otherwise a later installation of the package would not enable them.
async fn stop_units(cx: &mut Context<'_>, plan: &Services, service: &str, name: &str) -> Result<(), Unmet> {
    let mut units = cx.units_of_package(name).await?;
    units.retain(|unit| !cx.ledger.footprint.needs_unit(&unit.id, plan));
    units.sort_by_key(|unit| !is_trigger(&unit.id));
    for unit in units.iter().filter(|unit| unit.is_running || unit.is_enabled) {
        let thing = Thing::UnitOfRemoved { package: name.to_owned(), unit: unit.id.clone() };
        cx.ledger.footprint.claims.get_or_add(Claim::new(service, thing, unit.into()));
    }
    for unit in units.iter().filter(|unit| unit.is_running) {
        cx.change_unit(Verb::Stop, &unit.id).await?;
    }
    Ok(())
}

/// Decides about the packages that the list takes out of `removes`. Those that come back do so now, because the
/// services' former files may need them.
pub(super) async fn reinstall_leaving(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Setback> {
    let still_removed = plans.to.removed_packages();
    let mut returning = Vec::new();
    for service in plans.from.managed() {
        for name in service.prerequisites.removes.iter().filter(|name| !still_removed.contains(*name)) {
            let footprint = &mut cx.ledger.footprint;
            // A plan that installs the package takes its removal back. So has a revert that failed after the package was back.
            let is_taken_back = plans.to.packages().contains(name)
                || footprint.claims.get(&thing_of(name)).and_then(Claim::fate) == Some(Release::Restore);
            let departure = if is_taken_back { Departure::Reverted } else { plans.departure(&service.name) };
            let is_returning =
                release(&Claim::new(&service.name, thing_of(name), Before::Installed), departure) == Release::Restore;
            if !is_returning {
                replaced::forget_package(footprint, name, &plans.from);
            }
            if footprint.claims.has(&thing_of(name)) {
                claim(footprint, &service.name, name).departure = Some(departure);
                returning.extend(is_returning.then(|| name.clone()));
            }
        }
    }
    let Some(service) = service_of_first(&cx.ledger.footprint, &returning) else { return Ok(()) };
    // A node that is cut off must not wait for a mirror.
    let result = reinstall(cx, &plans.to, &service, returning, plans.course().leads_back()).await;
    // No package blocks a way back. `settle` tries again.
    Ok(despite_obstacle(result, "a removed package is not back yet")?)
}

async fn reinstall(
    cx: &mut Context<'_>,
    plan: &Services,
    service: &str,
    packages: Vec<String>,
    is_offline: bool,
) -> Result<(), Unmet> {
    let order = Order { packages, fixed: plan.packages(), ..Order::default() };
    packages::begin_installation(cx, service).await?;
    let result = cx.change_packages(PackageWork::Restore { order, is_offline }).await;
    packages::end_installation(cx, plan, result).await
}

/// A return removes no package. It records those that its plan names again, so that the next update removes them.
pub(super) async fn note_returned(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Setback> {
    let named_before = plans.from.removed_packages();
    for service in plans.to.managed() {
        for name in service.prerequisites.removes.iter().filter(|name| !named_before.contains(*name)) {
            let result = note_if_installed(cx, &service.name, name).await;
            prerequisites::judge(cx, plans, &service.name, result)?;
        }
    }
    Ok(())
}

async fn note_if_installed(cx: &mut Context<'_>, service: &str, name: &String) -> Result<(), Unmet> {
    if cx.lacking_packages(std::slice::from_ref(name)).await?.is_empty() {
        claim(&mut cx.ledger.footprint, service, name).departure = Some(Departure::Reverted);
    }
    Ok(())
}

/// The packages of all services come back in one installation, because they may depend on each other.
fn service_of_first(footprint: &Footprint, names: &[String]) -> Option<String> {
    footprint.claims.get(&thing_of(names.first()?)).map(|claim| claim.service.clone())
}

/// Restores or forgets the packages that the accepted plan does not remove. Their units start only now, when the service
/// that had their port has left.
pub(super) async fn settle(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let plan = &accepted.to;
    for claim in leaving(&cx.ledger.footprint, plan) {
        if claim.fate() == Some(Release::Forget) {
            let result = forget(cx, claim.name()).await;
            prerequisites::judge(cx, accepted, &claim.service, result)?;
        }
    }
    let names = owed(&cx.ledger.footprint, plan);
    let Some(service) = service_of_first(&cx.ledger.footprint, &names) else { return Ok(()) };
    packages::complete(cx, accepted).await?;
    if packages::is_idle(cx) {
        let result = reinstall(cx, plan, &service, names.clone(), false).await;
        prerequisites::judge(cx, accepted, &service, result)?;
    }

    // One package that cannot return keeps no other's units down.
    let lacking = match cx.lacking_packages(&names).await {
        Ok(lacking) => lacking,
        Err(unmet) => return prerequisites::judge(cx, accepted, &service, Err(unmet)),
    };
    for name in names.iter().filter(|name| !lacking.iter().any(|package| package.entry == **name)) {
        let result = restore_units(cx, name).await;
        prerequisites::judge(cx, accepted, &service, result)?;
    }
    Ok(())
}

/// Returns the claims of the packages that a plan does not remove.
fn leaving(footprint: &Footprint, plan: &Services) -> Vec<Claim> {
    let still_removed = plan.removed_packages();
    footprint
        .claims
        .select(|claim| matches!(&claim.thing, Thing::RemovedPackage(name) if !still_removed.contains(name)))
}

/// Returns the removed packages that have to come back.
pub(super) fn owed(footprint: &Footprint, plan: &Services) -> Vec<String> {
    let mut names = Vec::new();
    for claim in leaving(footprint, plan) {
        // No list has taken it out. So its update was not accepted, unless the plan only lacks the service.
        let unrecorded =
            if footprint.is_kept(&claim.service, plan) { Departure::ServiceDropped } else { Departure::Failed };
        if release(&claim, claim.departure.unwrap_or(unrecorded)) == Release::Restore {
            names.push(claim.name().to_owned());
        }
    }
    names
}

async fn restore_units(cx: &mut Context<'_>, package: &str) -> Result<(), Unmet> {
    let mut units = cx.ledger.footprint.claims.select(|claim| is_unit_of(claim, package));
    units.sort_by_key(|claim| !is_trigger(claim.name()));
    for claim in units {
        replaced::restore_unit(cx, &claim).await?;
    }
    forget(cx, package).await
}

async fn forget(cx: &mut Context<'_>, package: &str) -> Result<(), Unmet> {
    cx.change_packages(PackageWork::DiscardCopy(package.to_owned())).await?;
    cx.ledger.footprint.claims.remove_if(|claim| claim.thing == thing_of(package) || is_unit_of(claim, package));
    Ok(())
}

fn is_unit_of(claim: &Claim, name: &str) -> bool {
    matches!(&claim.thing, Thing::UnitOfRemoved { package, .. } if package == name)
}
