//! The lists of steps that lead from one plan to another.
//!
//! No step has an opposite of its own. The way back runs the same steps, with the two plans swapped:
//!
//! | what a step has done | is undone by |
//! |---|---|
//! | installed files, moved the working copy | `files::restore`, `files::install_former` |
//! | started or enabled a unit | `units::stop_leaving` |
//! | ran `reload` or a set-up command | `loading::load` with the former plan |
//! | ran a migration | nothing: `migrations::report_lasting` says so |
//! | downloaded a release | nothing. `downloads::prune` removes it later |
//! | wrote a source | `sources::place` with the former plan |
//! | added a user to a group | `accounts::end_memberships` |
//! | changed the owner or mode of a directory | `directories::restore` |
//! | replaced a package, stopped a unit of the machine | `replaced::restore` |
//! | removed a package | `removed::reinstall_leaving`, and `removed::settle` for its units |
//! | installed a package, made a user or a directory | nothing: no data is deleted |
//!
//! The revert of a first installation and a retirement are updates whose plan lacks the service. [`crate::difference`]
//! says what becomes of it. `units::stop_leaving` stops it, `files::install` takes its files back, and [`clean_up`] the rest.

mod accounts;
mod actions;
mod addresses;
mod admission;
mod checks;
mod directories;
mod downloads;
mod edits;
mod files;
mod health;
mod interim;
mod last_file;
mod loading;
mod migrations;
mod own_files;
mod package_warnings;
mod packages;
mod plans;
mod prerequisites;
mod proofs;
mod removed;
mod repetition;
mod replaced;
mod setup;
mod sources;
mod takeover;
mod ties;
mod units;
mod upkeep;
mod verification;

use std::collections::BTreeSet;

use ec_wire::actions::Action;

pub(crate) use self::directories::restore as restore_directories;
pub(crate) use self::files::{Restored, abandon, failed_after, pending_update};
use self::plans::Change;
pub(crate) use self::plans::{Plans, read_accepted};
use self::removed::Removing;
pub(crate) use self::replaced::has_replaced;
use self::takeover::{Inherited, Takeovers};
pub(crate) use self::ties::survey;
pub(crate) use self::verification::{recover, verify_again};
use crate::machine::Context;
use crate::work::files::FileWork;
use crate::work::node::NodeWork;
use crate::{Failure, Halt, NodeRevisions, Setback};

pub(crate) enum Updated {
    Loaded(Loaded),
    /// The machine had the plan already.
    Unchanged,
    /// These revisions come first.
    NeedsInterim(NodeRevisions),
}

/// An update that the services have accepted.
pub(crate) struct Loaded {
    /// The services that ran with their new files already.
    pub(crate) in_effect: BTreeSet<String>,
    /// What an operator should know about the installed files.
    pub(crate) remarks: Vec<String>,
}

pub(crate) enum Repaired {
    Loaded,
    Unchanged,
}

/// What a trial run has found.
pub(crate) struct Tried {
    /// In their order.
    pub(crate) failed_checks: Vec<Failure>,
    /// What the update would do.
    pub(crate) actions: Vec<Action>,
}

/// Takes the node to a target, or to a part of it.
pub(crate) async fn update(cx: &mut Context<'_>, plans: &mut Plans) -> Result<Updated, Setback> {
    // 1. Admit.
    admission::read_plans(cx, plans).await?;
    let clearance = admission::ask_for_clearance(cx, plans).await?;
    let may_empty = guard_plan(cx, plans).await?;
    if let Some(interim) = interim::find(cx, plans).await? {
        cx.change_files(FileWork::Abandon).await?;
        return Ok(Updated::NeedsInterim(interim));
    }
    let takeovers = own_files::guard(cx, plans).await?;

    // 2. Provide prerequisites.
    downloads::provide(cx, plans).await?;
    setup::find_vanished(cx, plans).await?;
    let broken = health::find_broken(cx, plans).await?;
    let removing = provide(cx, plans).await?;
    own_files::guard_again(cx, plans, &takeovers).await?;

    // 3. Compare.
    admission::choose_removals(cx, plans, clearance).await?;
    let change = plans::compare(cx, plans);
    let change = files::compare(cx, change).await?;
    guard_change(cx, &change, &may_empty).await?;
    if files::is_needless(cx, &change) {
        files::end_needless(cx).await?;
        return Ok(Updated::Unchanged);
    }
    files::debounce(cx, &change)?;

    // 4. Stage and check.
    setup::guard_unfinished(cx, &change).await?;
    migrations::schedule(cx, plans);
    check(cx, &change).await?;
    let inherited = Inherited { takeovers, in_effect: takeover::find_in_effect(cx, &change).await? };
    let progress = ties::ask(cx, &change).await?;

    // 5. Install. Apart from packages, nothing that a service reads changes before `begin_update`.
    removed::remove(cx, &change, removing).await?;
    files::begin_update(cx, &change, progress, &broken).await?;
    install(cx, &change).await?;

    // 6. Load.
    loading::load(cx, &change, &inherited).await?;

    // 7. Finish.
    let remarks = finish(cx, &change, &broken).await?;
    Ok(Updated::Loaded(Loaded { in_effect: inherited.in_effect, remarks }))
}

/// Completes an update after an interruption, or after the rollback of a part of it.
pub(crate) async fn resume(cx: &mut Context<'_>, plans: &mut Plans) -> Result<Loaded, Setback> {
    plans::read(cx, plans).await?;
    let change = compare_again(cx, plans).await?;
    files::begin_again(cx, &change).await?;
    install(cx, &change).await?;
    checks::check_again(cx, &change).await?;
    loading::load(cx, &change, &Inherited::default()).await?;
    let remarks = finish(cx, &change, &BTreeSet::new()).await?;
    Ok(Loaded { in_effect: BTreeSet::new(), remarks })
}

/// Undoes an update that was not accepted, for all services or for a failed one and its ties.
pub(crate) async fn roll_back(cx: &mut Context<'_>, plans: &mut Plans) -> Result<Restored, Setback> {
    plans::read(cx, plans).await?;
    removed::reinstall_leaving(cx, plans).await?;
    let mut change = compare_again(cx, plans).await?;
    units::stop_leaving(cx, &change).await?;
    let restored = files::restore(cx, plans).await?;
    if restored.conflict.is_some() && plans.transition.is_partial {
        // The services that stay would run beside a working copy that belongs to no plan.
        return Ok(restored);
    }
    files::note_switch(cx, &change);
    if !restored.has_gone_back(&plans.transition) {
        change.affected.clear();
    }
    files::end_switch(cx, &change).await?;
    loading::load(cx, &change, &Inherited::default()).await?;
    files::forget(cx, plans).await?;
    edits::name_in_outcome(cx, &change).await?;
    migrations::report_lasting(cx, plans);
    Ok(restored)
}

/// Undoes an accepted update. No obstacle ends this list.
pub(crate) async fn go_back(cx: &mut Context<'_>, plans: &mut Plans) -> Result<(), Setback> {
    plans::read(cx, plans).await?;

    // A retirement that is taken back may have cost its service a package or a group.
    let due = prerequisites::due(plans, sources::place(cx, plans).await?);
    removed::reinstall_leaving(cx, plans).await?;
    packages::install(cx, plans, &due).await?;
    removed::note_returned(cx, plans).await?;
    accounts::provide(cx, plans, &due).await?;

    let change = compare_again(cx, plans).await?;
    files::begin(cx, &change).await?;
    units::stop_leaving(cx, &change).await?;
    files::install_former(cx, &change).await?;
    loading::load(cx, &change, &Inherited::default()).await?;
    own_files::report_lost(cx, &change);
    files::finish(cx).await?;
    migrations::report_lasting(cx, plans);
    Ok(())
}

/// Applies the accepted plan again, after installed files or the node's own services have changed. The plan stays, so
/// nothing is cleared or provided.
pub(crate) async fn repair(cx: &mut Context<'_>, plans: &mut Plans) -> Result<Repaired, Setback> {
    plans::read(cx, plans).await?;
    let takeovers = own_files::guard(cx, plans).await?;
    let change = compare_again(cx, plans).await?;
    guard_change(cx, &change, &BTreeSet::new()).await?;
    if files::is_needless(cx, &change) {
        files::end_needless(cx).await?;
        return Ok(Repaired::Unchanged);
    }
    files::debounce(cx, &change)?;
    check(cx, &change).await?;
    files::begin_update(cx, &change, None, &BTreeSet::new()).await?;
    files::install(cx, &change).await?;
    loading::load(cx, &change, &Inherited { takeovers, in_effect: BTreeSet::new() }).await?;
    files::finish(cx).await?;
    Ok(Repaired::Loaded)
}

/// Installs the files again that a reboot has removed.
pub(crate) async fn restore(cx: &mut Context<'_>, plans: &mut Plans) -> Result<(), Setback> {
    plans::read(cx, plans).await?;
    let change = compare_again(cx, plans).await?;
    if files::is_needless(cx, &change) {
        return Ok(files::end_needless(cx).await?);
    }
    files::begin(cx, &change).await?;
    files::install(cx, &change).await?;
    loading::load(cx, &change, &Inherited::default()).await?;
    files::finish(cx).await?;
    Ok(())
}

/// Runs an update up to its checks, provides nothing, and discards the staged files.
pub(crate) async fn try_out(cx: &mut Context<'_>, plans: &mut Plans) -> Result<Tried, Setback> {
    plans::read(cx, plans).await?;
    admission::ask_for_clearance(cx, plans).await?;
    let may_empty = guard_plan(cx, plans).await?;
    own_files::guard(cx, plans).await?;
    let mut change = plans::compare(cx, plans);
    checks::leave_out_unprovided(cx, &mut change).await?;
    repetition::guard_left_out(cx, &change).await?;
    files::stage(cx, &plans.transition).await?;
    let change = files::compare(cx, change).await?;
    guard_change(cx, &change, &may_empty).await?;
    let failed_checks = checks::check_sealed(cx, &change).await?;
    cx.change_files(FileWork::Abandon).await?;
    Ok(Tried { failed_checks, actions: actions::planned(cx, &change) })
}

/// Follows each of the lists above, unless it has ended in an interim. Takes back what has belonged to a first installation
/// that did not stay, or to a retired service.
pub(crate) async fn clean_up(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    upkeep::begin_clean_up(cx, accepted);
    sources::place(cx, accepted).await?;
    accounts::end_memberships(cx, accepted).await?;
    directories::settle(cx, accepted).await?;
    replaced::restore(cx, accepted).await?;
    removed::settle(cx, accepted).await?;
    upkeep::end_clean_up(cx, accepted).await
}

/// Follows that, and every attempt. Makes the machine follow the accepted plan. With `is_complete`, all services have
/// accepted their files.
pub(crate) async fn keep_up(cx: &mut Context<'_>, accepted: &Plans, is_complete: bool) -> Result<(), Setback> {
    let plan = &accepted.to;
    directories::place_tmpfiles(cx, accepted).await?;
    units::enable(cx, plan).await?;
    units::review_given_back(cx).await?;
    downloads::prune(cx, plan).await?;
    upkeep::start_daemons(cx).await?;
    cx.change_node(NodeWork::ServeMetrics(plan.metrics)).await?;
    upkeep::expect(cx, plan).await?;
    Ok(addresses::review_readiness(cx, plan, is_complete).await?)
}

/// Refuses what the plans alone show. Returns the services that may lose their last file.
async fn guard_plan(cx: &mut Context<'_>, plans: &Plans) -> Result<BTreeSet<String>, Setback> {
    let may_empty = last_file::guard_plan(cx, plans).await?;
    repetition::guard_new(cx, plans).await?;
    Ok(may_empty)
}

/// Refuses what only the comparison of the files shows.
async fn guard_change(cx: &mut Context<'_>, change: &Change<'_>, may_empty: &BTreeSet<String>) -> Result<(), Setback> {
    last_file::guard_installed(cx, change, may_empty).await?;
    repetition::guard_affected(cx, change).await
}

/// Each kind is provided for all services before the next kind, because it may bring what another service needs for that.
/// Returns the packages that the update removes once its checks have passed.
async fn provide(cx: &mut Context<'_>, plans: &Plans) -> Result<Removing, Setback> {
    let due = prerequisites::due(plans, sources::place(cx, plans).await?);
    packages::complete(cx, plans).await?;
    removed::reinstall_leaving(cx, plans).await?;
    packages::install(cx, plans, &due).await?;
    let removing = removed::prepare(cx, plans, &due).await?;
    accounts::provide(cx, plans, &due).await?;
    directories::provide(cx, plans, &due).await?;
    prerequisites::conclude(cx, &plans.transition.to);
    admission::send_facts(cx).await?;
    Ok(removing)
}

/// Compares the files of a plan that the machine has had before, or has begun to get.
async fn compare_again<'p>(cx: &mut Context<'_>, plans: &'p Plans) -> Result<Change<'p>, Setback> {
    let change = plans::compare(cx, plans);
    directories::restore(cx, plans).await?;
    files::compare(cx, change).await
}

async fn check(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    files::stage(cx, change.transition()).await?;
    checks::set_up_and_check(cx, change).await?;
    checks::fetch_images(cx, change).await?;
    Ok(proofs::take_baselines(cx, change).await?)
}

async fn install(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    units::find_unstopped(cx, change).await?;
    units::stop_leaving(cx, change).await?;
    files::install(cx, change).await
}

/// Reports warnings, and completes the installation. Returns remarks for the operator.
async fn finish(cx: &mut Context<'_>, change: &Change<'_>, broken: &BTreeSet<String>) -> Result<Vec<String>, Halt> {
    addresses::take_back(cx).await?;
    package_warnings::report(cx, change.plans).await?;
    own_files::report(cx, change.transition()).await?;
    own_files::report_lost(cx, change);
    edits::warn(cx, change).await?;
    units::warn_of_given_back(cx, change.transition()).await?;
    migrations::report_lasting(cx, change.plans);
    actions::record(cx, change);
    let remarks = files::finish(cx).await?;
    // Before the update is accepted, so that no report about it lacks them.
    health::put_on_probation(cx, change, broken).await?;
    Ok(remarks)
}
