//! The first installation of a service that the machine has already.
//!
//! Invariants, with `existing = "keep"` and without an operator's consent: it starts or restarts no unit with a file of the
//! machine that is not in effect, because no rollback could undo that. On a node that joins the cluster or a group, it
//! changes no file of a service that runs with files of the machine, because those commits were made for other nodes.
//!
//! Non-goals: reloads, after which a program runs on in any case, and services that name no unit.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::name_lists::many_names;

use super::{Change, Plans};
use crate::claims::Thing;
use crate::machine::Context;
use crate::services::is_same_unit;
use crate::work::files::Takeover;
use crate::work::units::UnitState;
use crate::{Halt, Service};

/// By service: the first installations, where the machine's own files are kept.
pub(super) type Takeovers = BTreeMap<String, Takeover>;

/// What the machine has of the affected services already.
#[derive(Default)]
pub(super) struct Inherited {
    pub(super) takeovers: Takeovers,
    /// The services that run with their new files.
    pub(super) in_effect: BTreeSet<String>,
}

/// Finds what each first installation of the list takes over.
pub(super) async fn classify(cx: &mut Context<'_>, plans: &Plans) -> Result<Takeovers, Halt> {
    let mut takeovers = Takeovers::new();
    for service in plans.to.running() {
        if !is_first_installation(cx, plans, &service.name) {
            continue;
        }
        let name = &service.name;
        let mut units = cx.ledger.footprint.known_units(service);
        units.retain(|unit| !is_of_agent(cx, unit));
        let units = cx.show_units(&Vec::from_iter(units)).await?;
        let is_newcomer = plans.transition.from.of(name).is_empty() || plans.from.gains_layer(name, &plans.to);
        let takeover = Takeover {
            is_unasked: is_newcomer && units.iter().any(serves),
            starts_disabled_unit: units.iter().any(is_switched_off),
            unit_files: units.into_iter().map(|unit| unit.file).collect(),
        };
        takeovers.insert(name.clone(), takeover);
    }
    Ok(takeovers)
}

fn is_first_installation(cx: &Context<'_>, plans: &Plans, service: &str) -> bool {
    let is_known = plans.from.runs(service) || cx.ledger.footprint.settled.contains(service);
    cx.memory.settings.keeps_own_files && !is_known && !plans.reverts(service)
}

/// Whether the agent has started the unit for a service, or has installed its package.
fn is_of_agent(cx: &Context<'_>, unit: &str) -> bool {
    let footprint = &cx.ledger.footprint;
    let was_started =
        footprint.claims.units().iter().any(|claim| !claim.was_running() && is_same_unit(claim.name(), unit));
    was_started || footprint.brought.values().flatten().any(|brought| is_same_unit(brought, unit))
}

fn serves(unit: &UnitState) -> bool {
    unit.is_running || (!unit.triggers.is_empty() && !unit.needs_enabling)
}

fn is_switched_off(unit: &UnitState) -> bool {
    !unit.is_running && unit.is_disabled && unit.needs_enabling
}

/// Says how a first installation changes units that the machine had. Added files can do that as much as replaced ones.
pub(super) fn warn(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    service: &str,
    units: &[UnitState],
    takeovers: &Takeovers,
) {
    if !cx.memory.settings.keeps_own_files || change.plans.from.runs(service) {
        return;
    }
    let added: Vec<&str> = change.compared.added.get(service).into_iter().flatten().map(|path| path.as_str()).collect();
    // The units of a package that the agent has just installed are disabled too.
    let had_disabled = takeovers.get(service).is_some_and(|takeover| takeover.starts_disabled_unit);
    let mut warnings = Vec::new();
    for unit in units.iter().filter(|unit| !cx.ledger.footprint.claims.has(&Thing::Unit(unit.name.clone()))) {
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
    cx.account.warn(service, "files", &warnings);
}

/// Finds the services whose units run with the very files already. Taking those over needs no restart.
pub(super) async fn find_in_effect(cx: &mut Context<'_>, change: &Change<'_>) -> Result<BTreeSet<String>, Halt> {
    let mut in_effect = BTreeSet::new();
    for service in &change.affected {
        if may_be_in_effect(cx, change, service) && cx.have_loaded(&service.name, &service.reloaded_units).await? {
            in_effect.insert(service.name.clone());
        }
    }
    Ok(in_effect)
}

/// Whether only its installed files could need a restart.
fn may_be_in_effect(cx: &Context<'_>, change: &Change<'_>, service: &Service) -> bool {
    let name = &service.name;
    let has_set_up = cx.account.has_run(name, "setup");
    let has_other_files = !service.paths.is_empty() || change.compared.with_guests.contains(name);
    let mut claims = cx.ledger.footprint.claims.iter();
    let has_joined = claims.any(|claim| claim.service == *name && matches!(claim.thing, Thing::Membership { .. }));
    let has_other_causes = has_set_up || has_other_files || has_joined;
    let is_redeclared = change.plans.from.runs(name) && change.difference.redeclared.contains(name);
    service.only_restarts() && !has_other_causes && !is_redeclared && !cx.ledger.unverified.contains_key(name)
}
