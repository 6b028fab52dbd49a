//! The units of managed services: started with their first files, enabled once these are accepted, and stopped and
//! disabled if that first installation is taken back, or the service is retired.
//!
//! Invariants: the agent undoes only what it has done itself, unless it retires a service. It records that before it
//! does it. It never starts a masked unit.

use std::collections::BTreeMap;

use super::{Context, Step, addresses, takeover};
use crate::footprint::ClaimedUnit;
use crate::refusal::warning_step;
use crate::services::is_same_unit;
use crate::transition::Course;
use crate::work::files::FileWork;
use crate::work::units::{AffectedUnits, FirewallWork, UnitState, UnitWork, Verb, is_trigger};
use crate::{Event, Service};

type Leaving = BTreeMap<String, ClaimedUnit>;

/// Records a service's units before their first start, and finds those that have to be started or restarted.
pub(super) fn claim(cx: &mut Context<'_>, service: &Service) -> Vec<Step> {
    let footprint = &cx.ledger.footprint;
    let is_upgraded = footprint.upgraded.contains(&service.name);
    let is_new = |unit: &String| footprint.units.get(unit).is_none_or(|claimed| !claimed.is_settled);
    let units: Vec<String> =
        footprint.units_of(service).into_iter().filter(|unit| is_upgraded || is_new(unit)).collect();
    if units.is_empty() {
        return Vec::new();
    }
    let name = service.name.clone();
    vec![Step::of(&service.name, UnitWork::Show(units)).then(move |cx, units: Vec<UnitState>| {
        takeover::warn(cx, &name, &units);
        // Stopping a firewall would remove the rules of all programs.
        let outdated = units.iter().filter(|unit| is_upgraded && unit.is_running && !is_firewall(cx, &unit.name));
        cx.run.loading.upgraded = outdated.map(|unit| unit.name.clone()).collect();
        units.into_iter().flat_map(|unit| claim_unit(cx, &name, unit)).collect()
    })]
}

fn claim_unit(cx: &mut Context<'_>, service: &str, unit: UnitState) -> Vec<Step> {
    let name = unit.name.clone();
    let known = cx.ledger.footprint.units.get(&name);
    let was_running = unit.is_running || unit.is_masked;
    if !was_running && known.is_none_or(|claimed| !claimed.is_settled) {
        cx.run.loading.starting.push(unit);
    }
    if known.is_some() {
        return Vec::new();
    }
    let claimed = ClaimedUnit { service: service.to_owned(), was_running, ..ClaimedUnit::default() };
    let mut steps = for_firewall(cx, service, &name, FirewallWork::Save);
    steps.push(Step::recording(service, |footprint| drop(footprint.units.insert(name, claimed))));
    steps
}

/// A generator can make a unit of any file, so no path says whether systemd has to read it.
pub(super) fn read_files(cx: &Context<'_>) -> Step {
    let mut affected = AffectedUnits::default();
    for service in &cx.run.affected {
        let units = cx.ledger.footprint.known_units(service);
        affected.may_restart |= !units.is_empty() && !service.only_signals();
        affected.all.extend(units);
        if !service.is_idle {
            affected.managed.extend(cx.ledger.footprint.units_of(service));
        }
    }
    Step::of_node(UnitWork::ReadFiles(affected))
}

/// Stops and disables what the list takes away from the node, while the files of these units are still in place.
pub(super) fn stop_leaving(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    let plan = cx.plan();
    let stopping = &cx.run.difference.stopping;
    let footprint = &mut cx.ledger.footprint;
    footprint.settled.retain(|service| !stopping.contains(service));
    let mut leaving = footprint.units.clone();
    leaving.retain(|name, unit| {
        let is_taken_back = stopping.contains(&unit.service) || (!unit.is_settled && plan.get(&unit.service).is_some());
        is_taken_back && !footprint.needs_unit(name, &plan)
    });

    // A retired service ends even if it ran before the agent came.
    let mut retired = BTreeMap::new();
    for service in plan.services().iter().filter(|service| is_retired(cx, &service.name)) {
        retired.extend(cx.ledger.footprint.units_of(service).into_iter().map(|unit| (unit, service.name.clone())));
    }
    if retired.is_empty() {
        return take_back(cx, leaving);
    }
    vec![Step::of_node(UnitWork::Show(retired.keys().cloned().collect())).then(move |cx, units: Vec<UnitState>| {
        let is_free = |name: &String| !cx.ledger.footprint.needs_unit(name, &plan);
        for unit in units.into_iter().filter(|unit| is_free(&unit.name)) {
            let service = retired[&unit.name].clone();
            let ending = ClaimedUnit { service, was_running: false, enables: true, is_settled: true };
            leaving.extend(unit.triggers.into_iter().filter(is_free).map(|trigger| (trigger, ending.clone())));
            leaving.insert(unit.name, ending);
        }
        take_back(cx, leaving)
    })]
}

/// Records the retired services that have a program, and no unit for the agent to stop.
pub(super) fn find_unstopped(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.from.services() {
        if !is_retired(cx, &service.name) || !cx.ledger.footprint.units_of(service).is_empty() {
            continue;
        }
        let name = service.name.clone();
        if service.reloading_recipe.is_some() {
            // A recipe stops what it has set up. A unit that the machine had before runs on with its former file.
            let step = Step::of(&service.name, FileWork::HasFormerUnits(service.install.clone()));
            steps.push(step.found(move |cx, has_former: bool| {
                if has_former {
                    note_unstopped(cx, name);
                }
            }));
        } else if !service.reload.is_empty() || !service.verify.is_empty() || service.health().is_some() {
            steps.push(Step::deciding(&service.name, move |cx| note_unstopped(cx, name)));
        }
    }
    steps
}

fn note_unstopped(cx: &mut Context<'_>, service: String) {
    let warning = "it is retired and may still run, because it has no `units`".to_owned();
    cx.run.reports.push(warning_step(&service, "retire", &[warning]));
    cx.ledger.footprint.unstopped.insert(service);
}

/// False for a service that was idle: the units that it names are still the machine's own.
pub(super) fn is_retired(cx: &Context<'_>, service: &str) -> bool {
    let is_forward = matches!(cx.run.course(), Course::Update | Course::Resume);
    is_forward
        && cx.run.from.runs(service)
        && cx.run.difference.stopping.contains(service)
        && cx.ledger.footprint.retired.iter().any(|one| one == service)
}

fn take_back(cx: &mut Context<'_>, leaving: Leaving) -> Vec<Step> {
    let serving = leaving.values().filter(|unit| unit.is_settled && !unit.was_running);
    let mut steps = addresses::hand_over(cx, serving.map(|unit| unit.service.clone()).collect());
    let mut leaving = Vec::from_iter(leaving);
    leaving.sort_by_key(|(name, _)| !is_trigger(name));
    for (name, ClaimedUnit { service, was_running, enables, .. }) in leaving {
        tracing::info!(service, unit = name, "the unit leaves with its service");
        steps.extend(for_firewall(cx, &service, &name, FirewallWork::SaveOthers));
        if was_running {
            cx.ledger.footprint.given_back.insert(name.clone());
        } else {
            steps.push(Step::of(&service, UnitWork::Change(Verb::Stop, name.clone())));
            super::actions::note(cx.run, &service, ec_wire::actions::Verb::Stop);
        }
        if enables {
            steps.push(Step::of(&service, UnitWork::Change(Verb::Disable, name.clone())));
        }
        steps.extend(for_firewall(cx, &service, &name, FirewallWork::Restore));
        steps.push(Step::recording(&service, move |footprint| drop(footprint.units.remove(&name))));
    }
    steps
}

/// The revert of a failed first installation changes no file, and may leave its unit down all the same.
pub(super) fn warn_of_given_back(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for unit in cx.ledger.footprint.given_back.clone() {
        steps.push(Step::of_node(UnitWork::HasFailed(unit.clone())).found(move |cx, has_failed: bool| {
            if has_failed {
                let warning = "it ran before the agent took it over, and fails with the machine's original files";
                cx.run.reports.push(warning_step(&unit, "files", &[warning.to_owned()]));
            }
        }));
    }
    steps
}

/// Forgets the units that were given back to the machine, once they work or a service has them again.
pub(super) fn review_given_back(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for unit in cx.ledger.footprint.given_back.clone() {
        steps.push(Step::of_node(UnitWork::HasFailed(unit.clone())).found(move |cx, has_failed: bool| {
            if !has_failed || cx.ledger.footprint.units.contains_key(&unit) {
                cx.ledger.footprint.given_back.remove(&unit);
            }
        }));
    }
    steps
}

/// Returns no step for other units than the firewall's. No failure here may keep a unit from starting or leaving.
pub(super) fn for_firewall(cx: &Context<'_>, service: &str, unit: &str, work: FirewallWork) -> Vec<Step> {
    let step = Step::of(service, UnitWork::Firewall(work)).on_any_answer(move |_, event| {
        if let Event::Obstacle(error) = event {
            tracing::warn!(%error, ?work, "the firewall's previous rules may not be restored");
        }
    });
    is_firewall(cx, unit).then_some(step).into_iter().collect()
}

fn is_firewall(cx: &Context<'_>, unit: &str) -> bool {
    is_same_unit(unit, &cx.memory.settings.firewall_unit)
}

/// Enables the new units of the accepted services, and forgets those of others.
pub(super) fn enable(cx: &mut Context<'_>) -> Vec<Step> {
    let plan = cx.plan();
    let footprint = &mut cx.ledger.footprint;
    if !footprint.is_active {
        return Vec::new();
    }
    for (name, mut unit) in std::mem::take(&mut footprint.units) {
        let users = footprint.users_of(&name, &plan);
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
        return Vec::new();
    }
    vec![Step::of_node(UnitWork::Show(new)).then(|cx, units: Vec<UnitState>| {
        // The first installation of a masked unit goes on once an operator has unmasked it.
        units.into_iter().filter(|unit| !unit.is_masked).flat_map(|unit| enable_unit(cx, unit)).collect()
    })]
}

fn enable_unit(cx: &mut Context<'_>, unit: UnitState) -> Vec<Step> {
    let footprint = &mut cx.ledger.footprint;
    let was_brought = footprint.brought.values().flatten().any(|brought| is_same_unit(brought, &unit.name));
    let Some(claimed) = footprint.units.get_mut(&unit.name) else { return Vec::new() };
    claimed.enables |= (was_brought && unit.is_disabled) || unit.needs_enabling;
    claimed.is_settled = !claimed.enables;
    if claimed.is_settled {
        return Vec::new();
    }

    let mut steps = Vec::new();
    // An earlier agent has started it, and the machine may have rebooted before the unit was enabled.
    if !unit.is_running && !claimed.was_running && !cx.memory.switched.contains_key(&claimed.service) {
        let service = claimed.service.clone();
        let start = Step::of(&service, UnitWork::Change(Verb::Start, unit.name.clone()));
        steps.push(start.after(|cx| {
            cx.memory.switched.insert(service, cx.seen.now.instant);
        }));
    }
    let enable = Step::of(&claimed.service, UnitWork::Change(Verb::Enable, unit.name.clone()));
    steps.push(enable.found(|cx, is_done: bool| {
        cx.ledger.footprint.units.entry(unit.name).and_modify(|claimed| claimed.is_settled = is_done);
    }));
    steps
}
