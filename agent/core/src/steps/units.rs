//! The units of managed services: started with their first files, enabled once these are accepted, and stopped and
//! disabled if that first installation is taken back, or the service is retired.
//!
//! Invariants: the agent undoes only what it has done itself, unless it retires a service. It records that before it
//! does it. It never starts a masked unit.

use std::collections::BTreeMap;

use super::{Change, Takeovers, addresses, takeover};
use crate::context::Context;
use crate::footprint::ClaimedUnit;
use crate::halt::despite_obstacle;
use crate::services::is_same_unit;
use crate::transition::{Course, Transition};
use crate::work::units::{AffectedUnits, FirewallWork, UnitState, Verb, is_trigger};
use crate::{Halt, Service, Services};

type Leaving = BTreeMap<String, ClaimedUnit>;

/// The units of a service that need more than a reload.
#[derive(Default)]
pub(super) struct Starts {
    /// They get their first start.
    pub(super) first: Vec<UnitState>,
    /// They run a former version of their packages.
    pub(super) upgraded: Vec<String>,
}

/// Records a service's units before their first start, and finds those that have to be started or restarted.
pub(super) async fn claim(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    service: &Service,
    takeovers: &Takeovers,
) -> Result<Starts, Halt> {
    let mut starts = Starts::default();
    let is_upgraded = cx.ledger.footprint.upgraded.contains(&service.name);
    let mut names = cx.ledger.footprint.units_of(service);
    names.retain(|unit| is_upgraded || is_new(cx, unit));
    if names.is_empty() {
        return Ok(starts);
    }
    let units = cx.show_units(&names).await?;
    takeover::warn(cx, change, &service.name, &units, takeovers);

    for unit in units {
        // Stopping a firewall would remove the rules of all programs.
        if is_upgraded && unit.is_running && !is_firewall(cx, &unit.name) {
            starts.upgraded.push(unit.name.clone());
        }
        let was_running = unit.is_running || unit.is_masked;
        if !cx.ledger.footprint.units.contains_key(&unit.name) {
            keep_rules(cx, &unit.name, FirewallWork::Save).await?;
            let claimed = ClaimedUnit { service: service.name.clone(), was_running, ..ClaimedUnit::default() };
            cx.ledger.footprint.units.insert(unit.name.clone(), claimed);
        }
        if !was_running && is_new(cx, &unit.name) {
            starts.first.push(unit);
        }
    }
    Ok(starts)
}

/// Whether no first installation with this unit was accepted.
fn is_new(cx: &Context<'_>, unit: &str) -> bool {
    cx.ledger.footprint.units.get(unit).is_none_or(|claimed| !claimed.is_settled)
}

/// A generator can make a unit of any file, so no path says whether systemd has to read it.
pub(super) async fn read_files(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    let mut affected = AffectedUnits::default();
    for service in &change.affected {
        let units = cx.ledger.footprint.known_units(service);
        affected.may_restart |= !units.is_empty() && !service.only_signals();
        affected.all.extend(units);
        if !service.is_idle {
            affected.managed.extend(cx.ledger.footprint.units_of(service));
        }
    }
    cx.read_unit_files(affected).await
}

/// Stops and disables what the list takes away from the node, while the files of these units are still in place.
pub(super) async fn stop_leaving(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    if !cx.memory.settings.is_managed {
        return Ok(());
    }
    let plan = change.plan();
    let stopping = &change.difference.stopping;
    let footprint = &mut cx.ledger.footprint;
    footprint.settled.retain(|service| !stopping.contains(service));
    let mut leaving = footprint.units.clone();
    leaving.retain(|name, unit| {
        let is_taken_back = stopping.contains(&unit.service) || (!unit.is_settled && plan.get(&unit.service).is_some());
        is_taken_back && !footprint.needs_unit(name, plan)
    });

    // A retired service ends even if it ran before the agent came.
    let mut retired = BTreeMap::new();
    for service in plan.services().iter().filter(|service| is_retired(cx, change, &service.name)) {
        retired.extend(cx.ledger.footprint.units_of(service).into_iter().map(|unit| (unit, service.name.clone())));
    }
    if !retired.is_empty() {
        let units = cx.show_units(&Vec::from_iter(retired.keys().cloned())).await?;
        let is_free = |name: &String| !cx.ledger.footprint.needs_unit(name, plan);
        for unit in units.into_iter().filter(|unit| is_free(&unit.name)) {
            let service = retired[&unit.name].clone();
            let ending = ClaimedUnit { service, was_running: false, enables: true, is_settled: true };
            leaving.extend(unit.triggers.into_iter().filter(is_free).map(|trigger| (trigger, ending.clone())));
            leaving.insert(unit.name, ending);
        }
    }
    take_back(cx, change, leaving).await
}

/// Records the retired services that have a program, and no unit for the agent to stop.
pub(super) async fn find_unstopped(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    for service in change.plans.from.services() {
        if !is_retired(cx, change, &service.name) || !cx.ledger.footprint.units_of(service).is_empty() {
            continue;
        }
        let may_run = if service.reloading_recipe.is_some() {
            // A recipe stops what it has set up. A unit that the machine had before runs on with its former file.
            cx.has_former_units(&service.install).await?
        } else {
            !service.reload.is_empty() || !service.verify.is_empty() || service.health().is_some()
        };
        if may_run {
            let warning = "it is retired and may still run, because it has no `units`".to_owned();
            cx.account.warn(&service.name, "retire", &[warning]);
            cx.ledger.footprint.unstopped.insert(service.name.clone());
        }
    }
    Ok(())
}

/// False for a service that was idle: the units that it names are still the machine's own.
pub(super) fn is_retired(cx: &Context<'_>, change: &Change<'_>, service: &str) -> bool {
    change.course().is_update()
        && change.plans.from.runs(service)
        && change.difference.stopping.contains(service)
        && cx.ledger.footprint.retired.iter().any(|one| one == service)
}

async fn take_back(cx: &mut Context<'_>, change: &Change<'_>, leaving: Leaving) -> Result<(), Halt> {
    let given_back = leaving.iter().filter(|(_, unit)| unit.was_running);
    cx.ledger.footprint.given_back.extend(given_back.map(|(name, _)| name.clone()));
    let serving = leaving.values().filter(|unit| unit.is_settled && !unit.was_running);
    addresses::hand_over(cx, change, serving.map(|unit| unit.service.clone()).collect()).await?;

    let mut leaving = Vec::from_iter(leaving);
    leaving.sort_by_key(|(name, _)| !is_trigger(name));
    for (name, ClaimedUnit { service, was_running, enables, .. }) in leaving {
        tracing::info!(service, unit = name, "the unit leaves with its service");
        keep_rules(cx, &name, FirewallWork::SaveOthers).await?;
        if !was_running {
            cx.change_unit(Verb::Stop, &name).await?;
            cx.account.note_verb(&service, ec_wire::actions::Verb::Stop);
        }
        if enables {
            cx.change_unit(Verb::Disable, &name).await?;
        }
        keep_rules(cx, &name, FirewallWork::Restore).await?;
        cx.ledger.footprint.units.remove(&name);
    }
    Ok(())
}

/// The revert of a failed first installation changes no file, and may leave its unit down all the same.
pub(super) async fn warn_of_given_back(cx: &mut Context<'_>, transition: &Transition) -> Result<(), Halt> {
    if transition.course == Course::Resume {
        return Ok(());
    }
    for unit in cx.ledger.footprint.given_back.clone() {
        if cx.has_failed(&unit).await? {
            let warning = "it ran before the agent took it over, and fails with the machine's original files";
            cx.account.warn(&unit, "files", &[warning.to_owned()]);
        }
    }
    Ok(())
}

/// Forgets the units that were given back to the machine, once they work or a service has them again.
pub(super) async fn review_given_back(cx: &mut Context<'_>) -> Result<(), Halt> {
    for unit in cx.ledger.footprint.given_back.clone() {
        if !cx.has_failed(&unit).await? || cx.ledger.footprint.units.contains_key(&unit) {
            cx.ledger.footprint.given_back.remove(&unit);
        }
    }
    Ok(())
}

/// Does nothing for other units than the firewall's. No failure here may keep a unit from starting or leaving.
pub(super) async fn keep_rules(cx: &mut Context<'_>, unit: &str, work: FirewallWork) -> Result<(), Halt> {
    if !is_firewall(cx, unit) {
        return Ok(());
    }
    despite_obstacle(cx.keep_firewall(work).await, "the firewall's previous rules may not be restored")
}

fn is_firewall(cx: &Context<'_>, unit: &str) -> bool {
    is_same_unit(unit, &cx.memory.settings.firewall_unit)
}

/// Enables the new units of the accepted services, and forgets those of others.
pub(super) async fn enable(cx: &mut Context<'_>, plan: &Services) -> Result<(), Halt> {
    let footprint = &mut cx.ledger.footprint;
    if !footprint.is_active {
        return Ok(());
    }
    for (name, mut unit) in std::mem::take(&mut footprint.units) {
        let users = footprint.users_of(&name, plan);
        let Some(first) = users.first() else { continue };
        // After a rename, a unit belongs to the new service.
        if !users.contains(&unit.service) {
            unit.service.clone_from(first);
        }
        footprint.units.insert(name, unit);
    }
    let mut new: Vec<String> =
        footprint.units.iter().filter(|(_, unit)| !unit.is_settled).map(|(name, _)| name.clone()).collect();
    // A socket cannot start after its service.
    new.sort_by_key(|name| !name.ends_with(".socket"));
    if new.is_empty() {
        return Ok(());
    }

    let mut units = cx.show_units(&new).await?;
    // The first installation of a masked unit goes on once an operator has unmasked it.
    units.retain(|unit| !unit.is_masked);
    let footprint = &mut cx.ledger.footprint;
    let mut enabling = Vec::new();
    for unit in units {
        let was_brought = footprint.brought.values().flatten().any(|brought| is_same_unit(brought, &unit.name));
        let Some(claimed) = footprint.units.get_mut(&unit.name) else { continue };
        claimed.enables |= (was_brought && unit.is_disabled) || unit.needs_enabling;
        claimed.is_settled = !claimed.enables;
        if claimed.enables {
            // An earlier agent has started it, and the machine may have rebooted before the unit was enabled.
            let starts = !unit.is_running && !claimed.was_running && !cx.memory.switched.contains_key(&claimed.service);
            enabling.push((unit.name, starts.then(|| claimed.service.clone())));
        }
    }
    for (name, starting_service) in enabling {
        if let Some(service) = starting_service {
            cx.change_unit(Verb::Start, &name).await?;
            cx.memory.switched.insert(service, cx.seen.now.instant);
        }
        let is_done = cx.change_unit(Verb::Enable, &name).await?;
        cx.ledger.footprint.units.entry(name).and_modify(|claimed| claimed.is_settled = is_done);
    }
    Ok(())
}
