//! Which [migrations](crate::migration) an update runs, and what a way back says about them.
//!
//! Invariants:
//! * An update runs the migrations that its plan has and the accepted one lacks, unless a revert brings them back. That is
//!   recorded before it begins, so a crash changes nothing about it.
//! * A migration that has succeeded runs again only after its service has left it. One that was interrupted is repeated.
//! * No rollback runs a migration, and nothing undoes one.

use std::collections::BTreeSet;

use super::Plans;
use super::setup::describe;
use crate::machine::Context;
use crate::migration::{MigrationRecord, MigrationState};
use crate::transition::Course;
use crate::{Migration, Services};

/// The records of a service. A revert further back than this does not name the migrations that have run.
const REMEMBERED: usize = 32;

/// Records the migrations that an update has to run, and those that it reverts.
pub(super) fn schedule(cx: &mut Context<'_>, plans: &Plans) {
    let services = plans.from.managed().chain(plans.to.managed());
    let names: BTreeSet<&String> = services.map(|service| &service.name).collect();
    for name in names.into_iter().filter(|name| !plans.holds(name)) {
        let accepted = migrations_in(&plans.from, name);
        let desired = migrations_in(&plans.to, name);
        let revert = plans.transition.reverted.services.get(name);
        let records = cx.ledger.footprint.migrations.entry(name.clone()).or_default();

        records.retain(|record| record.state != MigrationState::Due);
        for record in records.iter_mut().filter(|record| accepted.contains(&record.migration)) {
            let is_reverted = revert.is_some() && !desired.contains(&record.migration);
            record.state = if is_reverted { MigrationState::Reverting } else { MigrationState::Accepted };
        }
        for migration in desired.difference(&accepted) {
            if revert.is_none_or(|revert| !revert.migrations.contains(migration)) {
                add_due(records, migration);
            }
        }
    }
    cx.ledger.footprint.migrations.retain(|_, records| !records.is_empty());
}

/// The record of an earlier try of the same update stays.
fn add_due(records: &mut Vec<MigrationRecord>, migration: &Migration) {
    records.retain(|record| record.migration != *migration || record.state != MigrationState::Accepted);
    if records.iter().all(|record| record.migration != *migration) {
        records.push(MigrationRecord { migration: migration.clone(), state: MigrationState::Due });
    }
    if records.len() > REMEMBERED && records[0].state == MigrationState::Accepted {
        records.remove(0);
    }
}

pub(super) fn is_due(cx: &Context<'_>, plans: &Plans, service: &str, migration: &Migration) -> bool {
    let mut records = cx.ledger.footprint.migrations.get(service).into_iter().flatten();
    let state = records.find(|record| record.migration == *migration).map(|record| record.state);
    plans.course().is_update() && matches!(state, Some(MigrationState::Due | MigrationState::Begun))
}

pub(super) fn set_state(cx: &mut Context<'_>, service: &str, migration: &Migration, state: MigrationState) {
    let mut records = cx.ledger.footprint.migrations.get_mut(service).into_iter().flatten();
    if let Some(record) = records.find(|record| record.migration == *migration) {
        record.state = state;
    }
}

/// Drops the record of a migration whose `creates` or `unless` has made it needless.
pub(super) fn forget(cx: &mut Context<'_>, service: &str, migration: &Migration) {
    if let Some(records) = cx.ledger.footprint.migrations.get_mut(service) {
        records.retain(|record| record.migration != *migration);
    }
}

/// Names the migrations that have run for a plan which the list takes back, and forgets them. So a redo runs them again.
pub(super) fn report_lasting(cx: &mut Context<'_>, plans: &Plans) {
    for (service, records) in std::mem::take(&mut cx.ledger.footprint.migrations) {
        let (left, kept): (Vec<_>, Vec<_>) = records.into_iter().partition(|record| is_left(plans, &service, record));
        for record in left.iter().filter(|record| record.state != MigrationState::Due) {
            report(cx, plans, &service, record);
        }
        if !kept.is_empty() {
            cx.ledger.footprint.migrations.insert(service, kept);
        }
    }
}

/// Whether the list takes back the plan that a migration belongs to.
fn is_left(plans: &Plans, service: &str, record: &MigrationRecord) -> bool {
    if migrations_in(&plans.to, service).contains(&record.migration) {
        return false;
    }
    let was_planned = migrations_in(&plans.from, service).contains(&record.migration);
    let is_accepted = record.state == MigrationState::Accepted;
    match plans.course() {
        Course::Return => was_planned,
        Course::Rollback => was_planned && !is_accepted,
        // A held service gets another try.
        _ => !is_accepted && !plans.holds(service),
    }
}

fn report(cx: &mut Context<'_>, plans: &Plans, service: &str, record: &MigrationRecord) {
    let command = describe(record.migration.command());
    let extent = if record.state == MigrationState::Begun { "has run in part" } else { "has run" };
    let remark = format!("the migration {command} of {service} {extent}, and its effects stay");
    if plans.course().leads_back() {
        cx.account.problems.push(remark);
    } else {
        cx.account.warn_and_log(service, "remark", remark);
    }
}

fn migrations_in(plan: &Services, service: &str) -> BTreeSet<Migration> {
    let running = plan.get(service).filter(|service| !service.is_idle);
    running.map(|service| Migration::all_of(&service.prerequisites)).unwrap_or_default()
}
