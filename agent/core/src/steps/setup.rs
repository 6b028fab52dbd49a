//! The steps of one set-up command, and what its `creates` proves.
//!
//! Invariant: a path of `creates` counts only if no command for it has begun without succeeding. The footprint has the path
//! before the command starts. A command never runs over an existing path, because that may be a key.

use std::sync::Arc;

use config_documents::schema::prerequisites::{Setup, Stage};
use ec_wire::FailureCause;

use super::{Context, Step, migrations};
use crate::migration::MigrationState;
use crate::refusal::{blame, failed_step, warning_step};
use crate::work::commands::{Command, CommandKind, Ran};
use crate::{MachinePath, Migration, Refusal, Service, Work};

/// Characters of a command in a message.
const DESCRIBED_CHARS: usize = 80;

/// Takes the name of the service and the result of its command, and returns the steps that follow.
pub(super) type Follow = fn(&mut Context<'_>, &str, Ran) -> Vec<Step>;

/// A set-up command whose turn has come.
struct Turn {
    service: Arc<Service>,
    setup: Setup,
    command: Command,
    follow: Follow,
}

/// Returns a step for each set-up command of a stage. `command_of` makes its work.
pub(super) fn steps(
    service: &Arc<Service>,
    stage: Stage,
    command_of: impl Fn(CommandKind) -> Command,
    follow: Follow,
) -> Vec<Step> {
    let mut steps = Vec::new();
    for setup in service.prerequisites.setup.iter().filter(|setup| setup.stage() == stage) {
        let command = command_of(CommandKind::SetUp(setup.clone()));
        let turn = Turn { service: Arc::clone(service), setup: setup.clone(), command, follow };
        steps.push(Step::listing(&service.name, |cx| turn.begin(cx)));
    }
    steps
}

impl Turn {
    fn begin(self, cx: &mut Context<'_>) -> Vec<Step> {
        if self.migration().is_some_and(|migration| !migrations::is_due(cx, &self.service.name, &migration)) {
            return Vec::new();
        }
        let Some(path) = self.created() else { return self.run(cx) };
        let find = Step::of(&self.service.name, Work::Exists(path.clone()));
        vec![find.then(move |cx, exists: bool| if exists { self.skip(cx, &path) } else { self.run(cx) })]
    }

    fn skip(self, cx: &mut Context<'_>, path: &MachinePath) -> Vec<Step> {
        let name = &self.service.name;
        if cx.ledger.footprint.unfinished.contains_key(path) {
            let why = describe_unfinished(cx, name, path);
            let failure = Some(format!("setup of {name} failed: {why}"));
            let ran = Ran { reports: vec![failed_step(name, "setup", why)], failure, ..Ran::default() };
            return (self.follow)(cx, name, ran);
        }
        if let Some(migration) = self.migration() {
            migrations::forget(cx, name, &migration);
        }
        if self.is_changed(cx) {
            let command = describe(&self.setup.run);
            let remedy = "to run it, remove that path or name another one in `creates`";
            warn(
                cx,
                name,
                format!("the changed set-up command {command} was skipped, because {path} exists; {remedy}"),
            );
        }
        Vec::new()
    }

    /// Whether the accepted plan has another command for the same path.
    fn is_changed(&self, cx: &Context<'_>) -> bool {
        let Some(former) = cx.run.from.get(&self.service.name) else { return false };
        let setups = former.prerequisites.setup.iter().filter(|other| other.creates == self.setup.creates);
        let commands: Vec<&Vec<String>> = setups.map(|other| &other.run).collect();
        cx.run.course().can_fail() && !commands.is_empty() && !commands.contains(&&self.setup.run)
    }

    fn run(self, cx: &mut Context<'_>) -> Vec<Step> {
        let name = self.service.name.clone();
        let migration = self.migration();
        let created = self.created();
        if let Some(migration) = &migration {
            migrations::set_state(cx, &name, migration, MigrationState::Begun);
        }
        if let Some(path) = &created {
            cx.ledger.footprint.unfinished.insert(path.clone(), name.clone());
        }
        let follow = self.follow;
        vec![Step::of(&name.clone(), self.command).then(move |cx, ran: Ran| {
            let mut steps = Vec::new();
            if ran.failure.is_none() {
                note_success(cx, &name, migration, created, &ran);
            } else {
                steps.extend(created.map(|path| forget_unless_left(&name, path)));
            }
            steps.push(Step::listing(&name.clone(), move |cx| follow(cx, &name, ran)));
            steps
        })]
    }

    fn migration(&self) -> Option<Migration> {
        Migration::of(&self.setup, &self.service.prerequisites)
    }

    fn created(&self) -> Option<MachinePath> {
        self.setup.creates.as_deref().map(MachinePath::new)
    }
}

fn note_success(
    cx: &mut Context<'_>,
    service: &str,
    migration: Option<Migration>,
    created: Option<MachinePath>,
    ran: &Ran,
) {
    if let Some(path) = created {
        cx.ledger.footprint.unfinished.remove(&path);
    }
    match migration {
        // Its `unless` has succeeded.
        Some(migration) if ran.reports.is_empty() => migrations::forget(cx, service, &migration),
        Some(migration) => migrations::set_state(cx, service, &migration, MigrationState::Succeeded),
        None => {}
    }
}

/// If a command has left nothing, a path that appears later is the operator's work.
fn forget_unless_left(service: &str, path: MachinePath) -> Step {
    Step::of(service, Work::Exists(path.clone())).found(move |cx, exists: bool| {
        if !exists {
            cx.ledger.footprint.unfinished.remove(&path);
        }
    })
}

/// Refuses an update that would meet what an unfinished command has left, before its service changes.
pub(super) fn guard_unfinished(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| !service.is_idle) {
        for path in service.created_paths().filter(|path| cx.ledger.footprint.unfinished.contains_key(path)) {
            let name = service.name.clone();
            steps.push(Step::of(&service.name, Work::Exists(path.clone())).found(move |cx, exists: bool| {
                if exists {
                    let why = format!("{name} waits: {}", describe_unfinished(cx, &name, &path));
                    cx.refuse(Refusal::new(why, blame(&name, FailureCause::Other)).transient());
                }
            }));
        }
    }
    steps
}

fn describe_unfinished(cx: &Context<'_>, service: &str, path: &MachinePath) -> String {
    let node = &cx.memory.settings.node;
    format!(
        "{path} may be incomplete, because its set-up command has not succeeded; remove it, or accept it with \
         `eccfg node discard {node} {service}`"
    )
}

/// At an operator's request, lets the services load again that have lost a path of `creates`. That ends the request.
pub(super) fn find_vanished(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    let repairs = std::mem::take(&mut cx.memory.repairs);
    for service in cx.run.from.running().filter(|service| repairs.contains(&service.name)) {
        for path in service.lasting_paths() {
            let name = service.name.clone();
            steps.push(Step::of(&service.name, Work::Exists(path)).found(move |cx, exists: bool| {
                if !exists {
                    cx.memory.repaired.insert(name);
                }
            }));
        }
    }
    steps
}

/// Returns a command for a message, on one line.
pub(super) fn describe(command: &[String]) -> String {
    let text = command.join(" ").replace('\n', " ");
    let ellipsis = if text.chars().count() > DESCRIBED_CHARS { "…" } else { "" };
    format!("`{text:.DESCRIBED_CHARS$}{ellipsis}`")
}

/// Adds a warning that `--wait` shows.
pub(super) fn warn(cx: &mut Context<'_>, service: &str, warning: String) {
    tracing::warn!(service, "{warning}");
    cx.run.reports.push(warning_step(service, "remark", &[warning]));
}
