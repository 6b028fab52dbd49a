//! The checks of the affected services, and the set-up commands before them.
//!
//! Invariants:
//! * An update installs no file without the `check` of its service. No check stands in the way of going back.
//! * Whichever way a service reaches a plan, the set-up commands of that plan are the last to be evaluated. The commands
//!   of a failed plan may have changed what they had made, such as the password of a database's role.

mod paths;

use std::sync::Arc;

use config_documents::schema::prerequisites::Stage;
use ec_wire::{NOT_FOUND_STATUS, ReportState};

use super::{Change, Plans, prerequisites, setup, verification};
use crate::machine::Context;
use crate::revisions::target_at;
use crate::transition::Course;
use crate::work::commands::{Command, CommandKind, Ran, TRY_AGAIN_STATUS};
use crate::work::prerequisites::{InstalledVersion, Obstacle};
use crate::{Failure, Halt, Refusal, Service, Setback, Unmet};

/// Ends the list at the first command that fails.
pub(super) async fn set_up_and_check(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    let plans = change.plans;
    if change.with_files().iter().any(|service| !service.check.is_empty()) {
        // Checks may take long. Until they end, this report says what the node is doing.
        cx.announce(&plans.transition, ReportState::Fetched, String::new());
    }
    for service in change.affected.iter().filter(|service| change.has_files(service)) {
        for setup in service.setups(Stage::BeforeCheck) {
            let ran = setup::run(cx, plans, service, setup, |kind| change.command(service, kind)).await?;
            judge(cx, plans, ran).await?;
        }
    }
    for service in &change.affected {
        let ran = check(cx, change, service, false).await?;
        judge(cx, plans, ran).await?;
    }
    // After the paths of all services, so that one refusal names all bad files.
    let failure = paths::summary(&paths::check(cx, change, false).await?);
    judge(cx, plans, Ran { failure, ..Ran::default() }).await?;
    Ok(cx.pass("agent.checked").await?)
}

/// Pulls the images of containers while the former ones still run.
pub(super) async fn fetch_images(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    if !cx.memory.settings.reloads {
        return Ok(());
    }
    for service in change.with_files() {
        if let Some(recipe) = service.reloading_recipe.as_ref().filter(|recipe| recipe.properties.runs_containers) {
            let ran = cx.run(change.command(service, CommandKind::Fetch(recipe.name.clone()))).await?;
            judge_fetch(cx, change.plans, &service.name, ran).await?;
        }
    }
    Ok(())
}

/// An absent registry says nothing about the commit, like an absent source of packages.
async fn judge_fetch(cx: &mut Context<'_>, plans: &Plans, service: &str, ran: Ran) -> Result<(), Setback> {
    let last_pause = cx.memory.fetch_pause.take();
    if !ran.has_exited_with(TRY_AGAIN_STATUS.into()) || plans.course() != Course::Update {
        return judge(cx, plans, ran).await;
    }
    // The other prerequisites were met, which has reset the pause.
    cx.memory.retry_pause = last_pause;
    let obstacle = Obstacle::Unreachable(ran.failure.unwrap_or_default());
    let setback = prerequisites::end_update(cx, &plans.transition, service, obstacle);
    cx.memory.fetch_pause = cx.memory.retry_pause;
    set_up_former(cx, plans).await?;
    Err(setback)
}

/// After a part of an update was rolled back, the rest has to pass without it.
pub(super) async fn check_again(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    if cx.ledger.progress.as_ref().is_none_or(|progress| progress.to == change.transition().to) {
        return Ok(());
    }
    for service in &change.affected {
        let ran = check(cx, change, service, false).await?;
        cx.account.reports.extend(ran.reports);
        if let Some(why) = ran.failure {
            return Err(Failure::of_commands(why, cx.account.reports.clone()).into());
        }
    }
    Ok(())
}

/// Returns the checks that have failed, because a trial run has all of them in its answer.
pub(super) async fn check_sealed(cx: &mut Context<'_>, change: &Change<'_>) -> Result<Vec<Failure>, Halt> {
    let mut failures = Vec::new();
    for service in &change.affected {
        let ran = check(cx, change, service, true).await?;
        if let Some(why) = ran.failure {
            failures.push(Failure::of_commands(why, ran.reports.clone()));
        }
        if let Some(verb) = ran.verb {
            cx.account.note_verb(&service.name, verb);
        }
        for report in ran.reports {
            cx.account.report_once(report);
        }
    }
    failures.extend(paths::check(cx, change, true).await?);
    Ok(failures)
}

/// Runs the `check` of a service, if it has one and has files to check.
async fn check(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    service: &Arc<Service>,
    is_sealed: bool,
) -> Result<Ran, Halt> {
    let has_files = change.has_files(service);
    if service.check.is_empty() || !(has_files || change.relies_on_guests(&service.name)) {
        return Ok(Ran::default());
    }
    let ran = cx.run(change.command(service, CommandKind::Check { is_sealed })).await?;
    // A service without files gets no package that would replace another, so its program may be missing.
    if !has_files && ran.has_exited_with(NOT_FOUND_STATUS) { Ok(Ran::default()) } else { Ok(ran) }
}

/// Refuses the update if a command has failed.
async fn judge(cx: &mut Context<'_>, plans: &Plans, ran: Ran) -> Result<(), Setback> {
    cx.account.reports.extend(ran.reports);
    let Some(why) = ran.failure else { return Ok(()) };
    set_up_former(cx, plans).await?;
    let problems: String =
        cx.account.problems.iter().map(|one| format!("; with the previous revision, {one}")).collect();
    Err(Refusal::from(Failure::of_commands(why + &problems, cx.account.reports.clone())).into())
}

/// A refused update has no rollback, but its set-up commands have run.
async fn set_up_former(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    let serial = plans.transition.serial;
    for old in plans.from.running() {
        let has_others = plans.to.get(&old.name).is_some_and(|new| new.prerequisites.setup != old.prerequisites.setup);
        if !has_others || !cx.account.has_run(&old.name, "setup") {
            continue;
        }
        let target = target_at(serial, plans.transition.from.of(&old.name));
        for setup in old.setups(Stage::BeforeCheck) {
            let command_of = |kind| Command { service: Arc::clone(old), target: target.clone(), undoes: None, kind };
            let ran = setup::run(cx, plans, old, setup, command_of).await?;
            cx.account.reports.extend(ran.reports);
            if let Some(why) = ran.failure {
                verification::mark_unverified(cx, &old.name, why.clone(), serial);
                cx.account.problems.push(why);
            }
        }
    }
    Ok(())
}

/// A trial run provides nothing, so it cannot check a service that lacks prerequisites.
pub(super) async fn leave_out_unprovided(cx: &mut Context<'_>, change: &mut Change<'_>) -> Result<(), Setback> {
    let plans = change.plans;
    for service in plans.to.managed() {
        if change.difference.redeclared.contains(&service.name) {
            let result = leave_out(cx, change, service).await;
            prerequisites::judge(cx, plans, &service.name, result)?;
        }
    }
    Ok(())
}

async fn leave_out(cx: &mut Context<'_>, change: &mut Change<'_>, service: &Service) -> Result<(), Unmet> {
    let lacking = cx.lacking_packages(&service.packages).await?;
    let absent = lacking.into_iter().filter(|package| package.installed == InstalledVersion::None);
    let mut missing: Vec<String> = absent.map(|package| package.entry).collect();
    let former = change.plans.from.get(&service.name).map(|former| &former.prerequisites);
    if !service.prerequisites.is_empty() && former != Some(&service.prerequisites) {
        missing.push("its new prerequisites".to_owned());
    }
    if missing.is_empty() {
        return Ok(());
    }
    let mut others = change.plan().services().to_vec();
    others.retain(|other| other.name != service.name);
    change.difference.plan = Arc::new(change.plan().with_services(others));
    cx.account.remark_once(&service.name, format!("not checked: a trial run does not install {}", missing.join(", ")));
    Ok(())
}
