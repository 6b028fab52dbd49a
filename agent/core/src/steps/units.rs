//! The units of managed services: started with their first files, enabled once these are accepted, and stopped and
//! disabled if that first installation is taken back, or the service is retired.
//!
//! Invariants: the agent undoes only what it has done itself, unless it retires a service. It records that before it
//! does it. It never starts a masked unit.

use std::collections::BTreeMap;

use super::{Change, Takeovers, addresses, takeover};
use crate::claims::{Before, Claim, Departure, Release, Thing, release};
use crate::halt::despite_obstacle;
use crate::machine::Context;
use crate::services::is_same_unit;
use crate::transition::{Course, Transition};
use crate::work::units::{AffectedUnits, FirewallWork, UnitState, Verb, is_trigger};
use crate::{Footprint, Halt, Service, Services};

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
        let thing = Thing::Unit(unit.name.clone());
        if !cx.ledger.footprint.claims.has(&thing) {
            keep_rules(cx, &unit.name, FirewallWork::Save).await?;
            // It counts as enabled until the agent finds that it has to enable it.
            cx.ledger.footprint.claims.add(Claim::new(
                &service.name,
                thing,
                Before::Unit { was_running, was_enabled: true },
            ));
        }
        if !was_running && is_new(cx, &unit.name) {
            starts.first.push(unit);
        }
    }
    Ok(starts)
}

/// Whether no first installation with this unit was accepted.
fn is_new(cx: &Context<'_>, unit: &str) -> bool {
    cx.ledger.footprint.claims.get(&Thing::Unit(unit.to_owned())).is_none_or(|claim| !claim.is_settled)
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
    let footprint = &mut cx.ledger.footprint;
    footprint.settled.retain(|service| !change.difference.stopping.contains(service));
    let mut leaving = BTreeMap::new();
    for claim in footprint.claims.units() {
        let is_needed = cx.ledger.footprint.needs_unit(claim.name(), change.plan());
        if !is_needed && release(&claim, departure(cx, change, &claim)) == Release::Restore {
            leaving.insert(claim.name().to_owned(), claim);
        }
    }
    leaving.extend(of_retired(cx, change).await?.into_iter().map(|claim| (claim.name().to_owned(), claim)));
    take_back(cx, change, leaving.into_values().collect()).await
}

/// Says why no service has a unit any more.
fn departure(cx: &Context<'_>, change: &Change<'_>, claim: &Claim) -> Departure {
    let is_declared = change.plan().get(&claim.service).is_some();
    if is_retired(cx, change, &claim.service) {
        Departure::Retired
    } else if change.difference.stopping.contains(&claim.service) && change.course() != Course::Rollback {
        Departure::Reverted
    } else if change.difference.stopping.contains(&claim.service) || (is_declared && !claim.is_settled) {
        Departure::Failed
    } else if is_declared {
        Departure::KeyDropped
    } else {
        Departure::ServiceDropped
    }
}

/// A retired service ends even if it ran before the agent came. So its units and their triggers count as the agent's.
async fn of_retired(cx: &mut Context<'_>, change: &Change<'_>) -> Result<Vec<Claim>, Halt> {
    let plan = change.plan();
    let mut services = BTreeMap::new();
    for service in plan.services().iter().filter(|service| is_retired(cx, change, &service.name)) {
        services.extend(cx.ledger.footprint.units_of(service).into_iter().map(|unit| (unit, &service.name)));
    }
    if services.is_empty() {
        return Ok(Vec::new());
    }
    let units = cx.show_units(&Vec::from_iter(services.keys().cloned())).await?;
    let footprint = &cx.ledger.footprint;
    let mut claims = Vec::new();
    for unit in units.into_iter().filter(|unit| !footprint.needs_unit(&unit.name, plan)) {
        let service = services[&unit.name];
        for name in unit.triggers.into_iter().filter(|name| !footprint.needs_unit(name, plan)).chain([unit.name]) {
            let before = Before::Unit { was_running: false, was_enabled: false };
            claims.push(Claim { is_settled: true, ..Claim::new(service, Thing::Unit(name), before) });
        }
    }
    Ok(claims)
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

async fn take_back(cx: &mut Context<'_>, change: &Change<'_>, mut leaving: Vec<Claim>) -> Result<(), Halt> {
    let given_back = leaving.iter().filter(|claim| claim.was_running());
    cx.ledger.footprint.given_back.extend(given_back.map(|claim| claim.name().to_owned()));
    let serving = leaving.iter().filter(|claim| claim.is_settled && !claim.was_running());
    addresses::hand_over(cx, change, serving.map(|claim| claim.service.clone()).collect()).await?;

    leaving.sort_by_key(|claim| !is_trigger(claim.name()));
    for claim in leaving {
        let unit = claim.name();
        tracing::info!(service = claim.service, unit, "the unit leaves with its service");
        keep_rules(cx, unit, FirewallWork::SaveOthers).await?;
        if !claim.was_running() {
            cx.change_unit(Verb::Stop, unit).await?;
            cx.account.note_verb(&claim.service, ec_wire::actions::Verb::Stop);
        }
        if !claim.was_enabled() {
            cx.change_unit(Verb::Disable, unit).await?;
        }
        keep_rules(cx, unit, FirewallWork::Restore).await?;
        cx.ledger.footprint.claims.remove_if(|known| known.thing == claim.thing);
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
        if !cx.has_failed(&unit).await? || cx.ledger.footprint.claims.has(&Thing::Unit(unit.clone())) {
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
    follow_plan(footprint, plan);
    let unsettled = footprint.claims.units().into_iter().filter(|claim| !claim.is_settled);
    let mut new: Vec<String> = unsettled.map(|claim| claim.name().to_owned()).collect();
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
        let Some(claim) = footprint.claims.get_mut(&Thing::Unit(unit.name.clone())) else { continue };
        if (was_brought && unit.is_disabled) || unit.needs_enabling {
            claim.before = Before::Unit { was_running: claim.was_running(), was_enabled: false };
        }
        claim.is_settled = claim.was_enabled();
        if !claim.is_settled {
            // An earlier agent has started it, and the machine may have rebooted before the unit was enabled.
            let starts = !unit.is_running && !claim.was_running() && !cx.memory.switched.contains_key(&claim.service);
            enabling.push((claim.clone(), starts));
        }
    }
    for (claim, starts) in enabling {
        if starts {
            cx.change_unit(Verb::Start, claim.name()).await?;
            cx.memory.switched.insert(claim.service.clone(), cx.seen.now.instant);
        }
        let is_done = cx.change_unit(Verb::Enable, claim.name()).await?;
        cx.ledger.footprint.claims.get_or_add(claim).is_settled = is_done;
    }
    Ok(())
}

/// Forgets the units that no service has. After a rename, a unit belongs to the new service.
fn follow_plan(footprint: &mut Footprint, plan: &Services) {
    for claim in footprint.claims.units() {
        let users = footprint.users_of(claim.name(), plan);
        match users.first() {
            Some(first) if !users.contains(&claim.service) => {
                footprint.claims.get_or_add(claim).service.clone_from(first)
            }
            None if release(&claim, footprint.departure(&claim.service, plan)) != Release::Keep => {
                footprint.claims.remove(&claim)
            }
            _ => {}
        }
    }
}
