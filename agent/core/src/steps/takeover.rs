//! The first installation of a service that the machine has already.
//!
//! Invariants, with `existing = "keep"` and without an operator's consent: it starts or restarts no unit with a file of the
//! machine that is not in effect, because no rollback could undo that. On a node that joins the cluster or a group, it
//! changes no file of a service that runs with files of the machine, because those commits were made for other nodes.
//!
//! Non-goals: reloads, after which a program runs on in any case, and services that name no unit.

use ec_wire::name_lists::many_names;

use super::{Context, Step};
use crate::Service;
use crate::refusal::warning_step;
use crate::services::is_same_unit;
use crate::work::files::Takeover;
use crate::work::units::{UnitState, UnitWork};

/// Finds what each first installation of the list takes over.
pub(super) fn classify(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.to.running().filter(|service| is_first_installation(cx, service)) {
        let mut units = cx.ledger.footprint.known_units(service);
        units.retain(|unit| !is_of_agent(cx, unit));
        let name = service.name.clone();
        let show = Step::of(&service.name, UnitWork::Show(Vec::from_iter(units)));
        steps.push(show.found(move |cx, units: Vec<UnitState>| {
            let is_joining = cx.run.transition.from.of(&name).is_empty();
            let is_newcomer = is_joining || cx.run.from.gains_layer(&name, &cx.run.to);
            let takeover = Takeover {
                is_unasked: is_newcomer && units.iter().any(serves),
                starts_disabled_unit: units.iter().any(is_switched_off),
                unit_files: units.into_iter().map(|unit| unit.file).collect(),
            };
            cx.run.takeovers.insert(name, takeover);
        }));
    }
    steps
}

fn is_first_installation(cx: &Context<'_>, service: &Service) -> bool {
    let name = &service.name;
    let is_known = cx.run.from.runs(name) || cx.ledger.footprint.settled.contains(name);
    let is_reverted = cx.run.transition.reverted.services.contains_key(name);
    cx.memory.settings.keeps_own_files && !is_known && !is_reverted
}

/// Whether the agent has started the unit for a service, or has installed its package.
fn is_of_agent(cx: &Context<'_>, unit: &str) -> bool {
    let footprint = &cx.ledger.footprint;
    let started = footprint.units.iter().filter(|(_, claimed)| !claimed.was_running).map(|(name, _)| name);
    started.chain(footprint.brought.values().flatten()).any(|known| is_same_unit(known, unit))
}

fn serves(unit: &UnitState) -> bool {
    unit.is_running || (!unit.triggers.is_empty() && !unit.needs_enabling)
}

fn is_switched_off(unit: &UnitState) -> bool {
    !unit.is_running && unit.is_disabled && unit.needs_enabling
}

/// Says how a first installation changes units that the machine had. Added files can do that as much as replaced ones.
pub(super) fn warn(cx: &mut Context<'_>, service: &str, units: &[UnitState]) {
    if !cx.memory.settings.keeps_own_files || cx.run.from.runs(service) {
        return;
    }
    let added: Vec<&str> = cx.run.compared.added.get(service).into_iter().flatten().map(|path| path.as_str()).collect();
    // The units of a package that the agent has just installed are disabled too.
    let had_disabled = cx.run.takeovers.get(service).is_some_and(|takeover| takeover.starts_disabled_unit);
    let mut warnings = Vec::new();
    for unit in units.iter().filter(|unit| !cx.ledger.footprint.units.contains_key(&unit.name)) {
        if unit.is_running && !added.is_empty() {
            warnings.push(format!(
                "{} ran here before, and now has the repository's {}",
                unit.name,
                many_names(&added)
            ));
        } else if had_disabled && is_switched_off(unit) {
            warnings.push(format!("{} was stopped and disabled here, and is started", unit.name));
        }
    }
    if !warnings.is_empty() {
        cx.run.reports.push(warning_step(service, "files", &warnings));
    }
}

/// Finds the services whose units run with the very files already. Taking those over needs no restart.
pub(super) fn find_in_effect(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| may_be_in_effect(cx, service)) {
        let name = service.name.clone();
        let work = UnitWork::HaveLoaded { service: name.clone(), units: service.reloaded_units.clone() };
        steps.push(Step::of(&service.name, work).found(|cx, have_loaded: bool| {
            cx.run.in_effect.extend(have_loaded.then_some(name));
        }));
    }
    steps
}

/// Whether only its installed files could need a restart.
fn may_be_in_effect(cx: &Context<'_>, service: &Service) -> bool {
    let name = &service.name;
    let has_set_up = cx.run.reports.iter().any(|report| report.service == *name && report.step == "setup");
    let has_other_files = !service.paths.is_empty() || cx.run.compared.with_guests.contains(name);
    let has_other_causes = has_set_up || has_other_files || cx.ledger.footprint.memberships.contains_key(name);
    let is_redeclared = cx.run.from.runs(name) && cx.run.difference.redeclared.contains(name);
    service.only_restarts() && !has_other_causes && !is_redeclared && !cx.ledger.unverified.contains_key(name)
}
