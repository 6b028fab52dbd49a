//! The lists of steps that lead from one plan to another.
//!
//! Each list below is made of phases. A phase makes steps from the two plans, the ledger, and what earlier steps have
//! found. It may change the ledger, and does nothing else. It returns no step where there is nothing to do.
//!
//! No step has an opposite of its own. The way back is a list of the same steps, with the two plans swapped:
//!
//! | what a step has done | is undone by |
//! |---|---|
//! | installed files, moved the working copy | `files::restore`, `files::install_former` |
//! | started or enabled a unit | `units::stop_leaving` |
//! | ran `reload` or a set-up command | `loading::load` with the former plan |
//! | ran a migration | nothing: `migrations::report_lasting` says so |
//! | downloaded a release | nothing. `downloads::prune` removes it later |
//! | wrote a source | `sources::place` with the former plan |
//! | added a user to a group | `prerequisites::end_memberships` |
//! | changed the owner or mode of a directory | `directories::restore` |
//! | replaced a package, stopped a unit of the machine | `replaced::restore` |
//! | removed a package | `removed::reinstall_leaving`, and `removed::settle` for its units |
//! | installed a package, made a user or a directory | nothing: no data is deleted |
//!
//! The revert of a first installation and a retirement are updates whose plan lacks the service. [`crate::difference`]
//! says what becomes of it. `units::stop_leaving` stops it, `files::install` takes its files back, and [`CLEAN_UP`] the rest.
//!
//! `loading::load_service` has the steps of each service. Its units are enabled only in [`UPKEEP`], after the update.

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
mod run;
mod setup;
mod sources;
mod takeover;
mod units;
mod upkeep;

pub(crate) use self::actions::planned as planned_actions;
pub(crate) use self::addresses::review_readiness;
pub(crate) use self::directories::restore as restore_directories;
pub(crate) use self::files::pending_update;
pub(crate) use self::loading::{recover, verify_again};
pub(crate) use self::plans::read_accepted;
pub(crate) use self::plans::{survey, survey_of_edit};
use self::run::Phase;
pub(crate) use self::run::{Advance, Context, End, Memory, Run, Step};
use crate::transition::Course;

/// Apart from packages, nothing that a service reads changes before `files::begin`.
const UPDATE: &[Phase] = &[
    admission::report_fetch,
    plans::read_from,
    admission::check_out_early,
    admission::send_facts_for_variables,
    plans::read_to,
    admission::ask_for_clearance,
    last_file::guard_plan,
    repetition::guard_new,
    interim::wait_for_earlier,
    own_files::guard,
    downloads::provide,
    setup::find_vanished,
    health::find_broken,
    sources::place,
    packages::complete,
    removed::reinstall_leaving,
    packages::install,
    removed::prepare,
    prerequisites::provide_accounts,
    directories::provide,
    prerequisites::conclude,
    admission::send_facts,
    own_files::guard_again,
    admission::choose_removals,
    plans::compare,
    files::compare,
    last_file::guard_installed,
    repetition::guard_affected,
    files::end_if_needless,
    setup::guard_unfinished,
    migrations::schedule,
    files::stage,
    checks::set_up_and_check,
    checks::fetch,
    proofs::take_baselines,
    takeover::find_in_effect,
    plans::ask_for_ties,
    removed::remove,
    files::begin,
    units::find_unstopped,
    units::stop_leaving,
    files::install,
    loading::load,
    package_warnings::report,
    own_files::report,
    own_files::report_lost,
    edits::warn_of_replaced,
    edits::warn,
    units::warn_of_given_back,
    migrations::report_lasting,
    actions::record,
    files::finish,
];

/// The plan stays, so nothing is cleared or provided.
const REPAIR: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    own_files::guard,
    plans::compare,
    directories::restore,
    files::compare,
    last_file::guard_installed,
    repetition::guard_affected,
    files::end_if_needless,
    files::stage,
    checks::set_up_and_check,
    checks::fetch,
    proofs::take_baselines,
    files::begin,
    files::install,
    loading::load,
    files::finish,
];

const RESTORE: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    plans::compare,
    directories::restore,
    files::compare,
    files::end_if_needless,
    files::begin,
    files::install,
    loading::load,
    files::finish,
];

const RESUME: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    plans::compare,
    directories::restore,
    files::compare,
    files::begin_again,
    units::find_unstopped,
    units::stop_leaving,
    files::install,
    checks::check_again,
    loading::load,
    package_warnings::report,
    own_files::report,
    own_files::report_lost,
    edits::warn,
    migrations::report_lasting,
    actions::record,
    files::finish,
];

const ROLLBACK: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    removed::reinstall_leaving,
    plans::compare,
    directories::restore,
    files::compare,
    units::stop_leaving,
    files::restore,
    loading::load,
    files::forget,
    edits::name_in_outcome,
    migrations::report_lasting,
];

/// A retirement that is taken back may have cost its service a package or a group. No obstacle ends this list.
const RETURN: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    sources::place,
    removed::reinstall_leaving,
    packages::install,
    removed::note_returned,
    prerequisites::provide_accounts,
    plans::compare,
    directories::restore,
    files::compare,
    files::begin,
    units::stop_leaving,
    files::install_former,
    loading::load,
    own_files::report_lost,
    files::finish,
    migrations::report_lasting,
];

const TRIAL: &[Phase] = &[
    plans::read_from,
    plans::read_to,
    admission::ask_for_clearance,
    last_file::guard_plan,
    repetition::guard_new,
    own_files::guard,
    plans::compare,
    checks::leave_out_unprovided,
    repetition::guard_left_out,
    files::stage,
    files::compare,
    last_file::guard_installed,
    repetition::guard_affected,
    checks::check_sealed,
];

/// After each of the lists above, unless it has ended in an interim: takes back what has belonged to a first installation
/// that did not stay, or to a retired service.
pub(crate) const CLEAN_UP: &[Phase] = &[
    upkeep::begin_clean_up,
    sources::place,
    prerequisites::end_memberships,
    directories::settle,
    replaced::restore,
    removed::settle,
    upkeep::end_clean_up,
];

/// After that, and after every attempt: makes the machine follow the accepted plan.
pub(crate) const UPKEEP: &[Phase] = &[
    directories::place_tmpfiles,
    units::enable,
    units::review_given_back,
    downloads::prune,
    upkeep::start_daemons,
    upkeep::serve_metrics,
    upkeep::expect,
];

/// Returns the steps of a transition.
pub(crate) fn of(course: Course) -> Vec<Step> {
    list(match course {
        Course::Update => UPDATE,
        Course::Repair => REPAIR,
        Course::Restore => RESTORE,
        Course::Resume => RESUME,
        Course::Rollback => ROLLBACK,
        Course::Return => RETURN,
        Course::Trial => TRIAL,
        Course::Stay => &[],
    })
}

pub(crate) fn list(phases: &[Phase]) -> Vec<Step> {
    phases.iter().map(|phase| Step::listing("", *phase)).collect()
}
