//! The checks of the affected services, and the set-up commands before them.
//!
//! Invariants:
//! * An update installs no file without the `check` of its service. No check stands in the way of going back.
//! * Whichever way a service reaches a plan, the set-up commands of that plan are the last to be evaluated. The commands
//!   of a failed plan may have changed what they had made, such as the password of a database's role.

mod paths;

use std::sync::Arc;

use config_documents::schema::prerequisites::Stage;
use ec_wire::{NOT_FOUND_STATUS, ReportState, StepReport};

use super::loading::{command, mark_unverified, relies_on_guests, work};
use super::{Context, End, Step, prerequisites, setup};
use crate::revisions::target_at;
use crate::transition::Course;
use crate::work::commands::{Command, CommandKind, Ran, TRY_AGAIN_STATUS};
use crate::work::files::FileWork;
use crate::work::prerequisites::{InstalledVersion, LackingPackage, Obstacle, PackageWork};
use crate::{Failure, Service, Work};

pub(super) fn set_up_and_check(cx: &mut Context<'_>) -> Vec<Step> {
    let services = with_files(cx);
    if services.iter().any(|service| !service.check.is_empty()) {
        // Checks may take long. Until they end, this report says what the node is doing.
        cx.announce(ReportState::Fetched, String::new());
    }
    let mut steps = Vec::new();
    for service in services.iter().filter(|service| has_files(cx, service)) {
        let command_of = |kind| work(cx, service, kind);
        steps.extend(setup::steps(service, Stage::BeforeCheck, command_of, |cx, _, ran| judge(cx, ran)));
    }
    steps.extend(checks(cx, false, judge));
    steps.extend(paths::checks(cx, false));
    steps.push(Step::listing("", judge_paths));
    steps.push(Step::of_node(Work::Pass("agent.checked")));
    steps
}

/// Pulls the images of containers while the former ones still run.
pub(super) fn fetch(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in with_files(cx).into_iter().filter(|_| cx.memory.settings.reloads) {
        if let Some(recipe) = service.reloading_recipe.clone().filter(|_| service.runs_containers()) {
            let step = command(cx, &service, CommandKind::Fetch(recipe.name));
            steps.push(step.then(move |cx, ran| judge_fetch(cx, &service.name, ran)));
        }
    }
    steps
}

/// An absent registry says nothing about the commit, like an absent source of packages.
fn judge_fetch(cx: &mut Context<'_>, service: &str, ran: Ran) -> Vec<Step> {
    let last_pause = cx.memory.fetch_pause.take();
    let is_temporary = ran.reports.iter().any(|report| report.exit == Some(i32::from(TRY_AGAIN_STATUS)));
    if !is_temporary || cx.run.course() != Course::Update {
        return judge(cx, ran);
    }
    // The other prerequisites were met, which has reset the pause.
    cx.memory.retry_pause = last_pause;
    prerequisites::meet_obstacle(cx, service, Obstacle::Unreachable(ran.failure.unwrap_or_default()));
    cx.memory.fetch_pause = cx.memory.retry_pause;
    former_set_up(cx)
}

/// After a part of an update was rolled back, the rest has to pass without it.
pub(super) fn check_again(cx: &mut Context<'_>) -> Vec<Step> {
    if cx.ledger.progress.as_ref().is_none_or(|progress| progress.to == cx.run.transition.to) {
        return Vec::new();
    }
    checks(cx, false, judge)
}

/// A trial run has all refusals in its answer.
pub(super) fn check_sealed(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = checks(cx, true, note_sealed);
    steps.extend(paths::checks(cx, true));
    steps.push(Step::of_node(FileWork::Abandon));
    steps
}

fn note_sealed(cx: &mut Context<'_>, ran: Ran) -> Vec<Step> {
    if let Some(why) = ran.failure {
        cx.run.failed_checks.push(Failure::of_commands(why, ran.reports.clone()));
    }
    if let Some((verb, report)) = ran.verb.zip(ran.reports.first()) {
        super::actions::note(cx.run, &report.service, verb);
    }
    for report in ran.reports {
        report_once(cx, report);
    }
    Vec::new()
}

/// A further try of a trial run repeats checks, whose output the client has already.
pub(super) fn report_once(cx: &mut Context<'_>, report: StepReport) {
    let is_same =
        |known: &StepReport| known.service == report.service && known.ok == report.ok && known.output == report.output;
    if !cx.run.reports.iter().any(is_same) {
        cx.run.reports.push(report);
    }
}

/// Returns the `check` of each affected service. `follow` takes its result.
fn checks(cx: &Context<'_>, is_sealed: bool, follow: fn(&mut Context<'_>, Ran) -> Vec<Step>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| !service.check.is_empty()) {
        let check = command(cx, service, CommandKind::Check { is_sealed });
        if has_files(cx, service) {
            steps.push(check.then(follow));
        } else if relies_on_guests(cx, &service.name) {
            // A service without files gets no package that would replace another, so its program may be missing.
            steps.push(check.then(move |cx, ran: Ran| if is_missing(&ran) { Vec::new() } else { follow(cx, ran) }));
        }
    }
    steps
}

fn is_missing(ran: &Ran) -> bool {
    ran.reports.iter().any(|report| report.exit == Some(NOT_FOUND_STATUS))
}

/// Returns the affected services, without those that have no file to check.
pub(super) fn with_files(cx: &Context<'_>) -> Vec<Arc<Service>> {
    let affected = cx.run.affected.iter();
    affected.filter(|service| has_files(cx, service) || relies_on_guests(cx, &service.name)).cloned().collect()
}

fn has_files(cx: &Context<'_>, service: &Service) -> bool {
    !service.is_idle && !cx.run.compared.emptied.contains(&service.name)
}

/// Follows the paths of all services, so that one refusal names all bad files.
fn judge_paths(cx: &mut Context<'_>) -> Vec<Step> {
    let failure = paths::summary(&std::mem::take(&mut cx.run.failed_checks));
    judge(cx, Ran { failure, ..Ran::default() })
}

/// Ends the list at the first command that fails.
fn judge(cx: &mut Context<'_>, ran: Ran) -> Vec<Step> {
    cx.run.reports.extend(ran.reports);
    let Some(why) = ran.failure else { return Vec::new() };
    let failure = Failure::of_commands(why.clone(), cx.run.reports.clone());
    if cx.run.has_begun {
        cx.end(End::Failed(failure));
        return Vec::new();
    }
    cx.end(End::Refused(failure.into()));
    let mut steps = former_set_up(cx);
    steps.push(Step::deciding("", move |cx| {
        let problems: String =
            cx.run.problems.iter().map(|one| format!("; with the previous revision, {one}")).collect();
        cx.end(End::Refused(Failure::of_commands(why + &problems, cx.run.reports.clone()).into()));
    }));
    steps
}

/// A refused update has no rollback, but its set-up commands have run.
fn former_set_up(cx: &Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for old in cx.run.from.running() {
        let setups = &old.prerequisites.setup;
        let has_others = cx.run.to.get(&old.name).is_some_and(|new| new.prerequisites.setup != *setups);
        let has_run = cx.run.reports.iter().any(|report| report.service == old.name && report.step == "setup");
        let target = target_at(cx.run.transition.serial, cx.run.transition.from.of(&old.name));
        if has_others && has_run {
            let command_of = |kind| Command { service: Arc::clone(old), target: target.clone(), undoes: None, kind };
            steps.extend(setup::steps(old, Stage::BeforeCheck, command_of, note_former_set_up));
        }
    }
    steps
}

fn note_former_set_up(cx: &mut Context<'_>, service: &str, ran: Ran) -> Vec<Step> {
    cx.run.reports.extend(ran.reports);
    if let Some(why) = ran.failure {
        mark_unverified(cx, service, why.clone(), cx.run.transition.serial);
        cx.run.problems.push(why);
    }
    Vec::new()
}

/// A trial run provides nothing, so it cannot check a service that lacks prerequisites.
pub(super) fn leave_out_unprovided(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.to.managed().filter(|service| cx.run.difference.redeclared.contains(&service.name)).cloned() {
        let step = Step::of(&service.name, PackageWork::Lacking(service.packages.clone()));
        steps.push(step.found(move |cx, lacking| leave_out(cx, &service, lacking)));
    }
    steps
}

fn leave_out(cx: &mut Context<'_>, service: &Service, lacking: Vec<LackingPackage>) {
    let absent = lacking.into_iter().filter(|package| package.installed == InstalledVersion::None);
    let mut missing: Vec<String> = absent.map(|package| package.entry).collect();
    let former = cx.run.from.get(&service.name).map(|former| &former.prerequisites);
    if !service.prerequisites.is_empty() && former != Some(&service.prerequisites) {
        missing.push("its new prerequisites".to_owned());
    }
    if missing.is_empty() {
        return;
    }
    let mut others = cx.plan().services().to_vec();
    others.retain(|other| other.name != service.name);
    cx.run.difference.plan = Arc::new(cx.plan().with_services(others));
    let output = format!("not checked: a trial run does not install {}", missing.join(", "));
    let service = service.name.clone();
    report_once(cx, StepReport { service, step: "check".into(), ok: true, exit: None, duration_ms: 0, output });
}
