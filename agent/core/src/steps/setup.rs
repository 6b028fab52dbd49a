//! Set-up commands, and what their `creates` proves.
//!
//! Invariant: a path of `creates` counts only if no command for it has begun without succeeding. The footprint has the path
//! before the command starts. A command never runs over an existing path, because that may be a key.

use config_documents::schema::prerequisites::Setup;
use ec_wire::FailureCause;

use super::{Change, Plans, migrations};
use crate::machine::Context;
use crate::migration::MigrationState;
use crate::refusal::{blame, failed_step};
use crate::work::commands::{Command, CommandKind, Ran};
use crate::{Halt, MachinePath, Migration, Refusal, Service, Setback};

/// Characters of a command in a message.
const DESCRIBED_CHARS: usize = 80;

/// Runs a set-up command, unless it is a migration that is not due, or its `creates` exists. `command_of` makes its work.
pub(super) async fn run(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &Service,
    setup: &Setup,
    command_of: impl FnOnce(CommandKind) -> Command,
) -> Result<Ran, Halt> {
    let name = &service.name;
    let migration = Migration::of(setup, &service.prerequisites);
    if migration.as_ref().is_some_and(|migration| !migrations::is_due(cx, plans, name, migration)) {
        return Ok(Ran::default());
    }
    let created = setup.creates.as_deref().map(MachinePath::new);
    if let Some(path) = &created
        && cx.exists(path).await?
    {
        return Ok(skip(cx, plans, service, setup, path));
    }

    // Record that it has begun.
    if let Some(migration) = &migration {
        migrations::set_state(cx, name, migration, MigrationState::Begun);
    }
    if let Some(path) = &created {
        cx.ledger.footprint.unfinished.insert(path.clone(), name.clone());
    }
    let command = command_of(CommandKind::SetUp(setup.clone()));
    // Going back never waits for a disk.
    if command.undoes.is_none() && (created.is_some() || setup.on_change) {
        cx.make_durable()?;
    }
    let ran = cx.run(command).await?;

    // If a failed command has left nothing, a path that appears later is the operator's work.
    if let Some(path) = &created
        && (ran.failure.is_none() || !cx.exists(path).await?)
    {
        cx.ledger.footprint.unfinished.remove(path);
    }
    match &migration {
        Some(_) if ran.failure.is_some() => {}
        // Its `unless` has succeeded.
        Some(migration) if ran.reports.is_empty() => migrations::forget(cx, name, migration),
        Some(migration) => migrations::set_state(cx, name, migration, MigrationState::Succeeded),
        None => {}
    }
    Ok(ran)
}

/// Skips a command whose `creates` exists. That is a failure if a command for the path has not succeeded.
fn skip(cx: &mut Context<'_>, plans: &Plans, service: &Service, setup: &Setup, path: &MachinePath) -> Ran {
    let name = &service.name;
    if cx.ledger.footprint.unfinished.contains_key(path) {
        let why = describe_unfinished(cx, name, path);
        let failure = Some(format!("setup of {name} failed: {why}"));
        return Ran { reports: vec![failed_step(name, "setup", why)], failure, ..Ran::default() };
    }
    if let Some(migration) = Migration::of(setup, &service.prerequisites) {
        migrations::forget(cx, name, &migration);
    }
    if is_changed(plans, name, setup) {
        let command = describe(&setup.run);
        let remedy = "to run it, remove that path or name another one in `creates`";
        let warning = format!("the changed set-up command {command} was skipped, because {path} exists; {remedy}");
        cx.account.warn_and_log(name, "remark", warning);
    }
    Ran::default()
}

/// Whether the accepted plan has another command for the same path.
fn is_changed(plans: &Plans, service: &str, setup: &Setup) -> bool {
    let Some(former) = plans.from.get(service) else { return false };
    let setups = former.prerequisites.setup.iter().filter(|other| other.creates == setup.creates);
    let commands: Vec<&Vec<String>> = setups.map(|other| &other.run).collect();
    plans.course().can_fail() && !commands.is_empty() && !commands.contains(&&setup.run)
}

/// Refuses an update that would meet what an unfinished command has left, before its service changes.
pub(super) async fn guard_unfinished(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    for service in change.affected.iter().filter(|service| !service.is_idle) {
        let name = &service.name;
        for path in service.created_paths() {
            if cx.ledger.footprint.unfinished.contains_key(&path) && cx.exists(&path).await? {
                let why = format!("{name} waits: {}", describe_unfinished(cx, name, &path));
                return Err(Refusal::new(why, blame(name, FailureCause::Other)).transient().into());
            }
        }
    }
    Ok(())
}

fn describe_unfinished(cx: &Context<'_>, service: &str, path: &MachinePath) -> String {
    let node = &cx.memory.settings.node;
    format!(
        "{path} may be incomplete, because its set-up command has not succeeded; remove it, or accept it with \
         `eccfg node discard {node} {service}`"
    )
}

/// At an operator's request, lets the services load again that have lost a path of `creates`. That ends the request.
pub(super) async fn find_vanished(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    let repairs = std::mem::take(&mut cx.memory.repairs);
    for service in plans.from.running().filter(|service| repairs.contains(&service.name)) {
        for path in service.lasting_paths() {
            if !cx.exists(&path).await? {
                cx.memory.repaired.insert(service.name.clone());
            }
        }
    }
    Ok(())
}

/// Returns a command for a message, on one line.
pub(super) fn describe(command: &[String]) -> String {
    let text = command.join(" ").replace('\n', " ");
    let ellipsis = if text.chars().count() > DESCRIBED_CHARS { "…" } else { "" };
    format!("`{text:.DESCRIBED_CHARS$}{ellipsis}`")
}
