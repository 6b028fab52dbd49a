//! Stops the units of removed and outdated quadlets, and then starts what has to run.
//!
//! `systemctl restart` would not do. It fails for the last container of a pod, and for a network it restarts all containers.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use agent_machine::error::{Result, fail_on};
use agent_machine::processes::uptime;
use agent_machine::program::print;
use agent_machine::unit::Unit;
use agent_machine::{journal, systemctl};
use serde::{Deserialize, Serialize};

use super::definition::{Quadlet, default_unit, defines, is_source};
use super::generator::{Generated, changed_files, noted_sources};
use super::podman::Containers;
use super::units::{self, Instance, State, has_changed_since, is_command_of};
use crate::step::Step;

/// Keeps systemd from stopping the containers that use a network or a volume.
const ALONE: &str = "--job-mode=ignore-dependencies";
/// A container that has run for this long is left to `verify`.
const STARTED_AFTER: Duration = Duration::from_secs(3);
/// So are all containers after this time.
const WATCH_LIMIT: Duration = Duration::from_secs(15);
/// systemd's default limit, which a slow machine does not reach within systemd's interval.
const MAX_RESTARTS: u64 = 5;
/// The note with the units that the last reload has started. The restarts of other units may precede the update.
const STARTED_NOTE: &str = "started";

/// The units that an update has stopped. Its rollback starts them, in whatever state the failure has left them.
#[derive(Default, Serialize, Deserialize)]
struct Interrupted {
    /// `EC_SERIAL`, which also grows with a change in `global`.
    serial: u64,
    revision: u64,
    /// The reload has started the units again. From then on, only the rollback uses them.
    is_resumed: bool,
    units: BTreeSet<String>,
}

pub(super) fn reload(step: &Step) -> Result {
    let generated = Generated::read()?;
    let mut interrupted = Interrupted::read(step);
    // First, because systemd forgets the `ExecStop` of a removed unit when it reads the files.
    stop_removed(&generated, step, &mut interrupted)?;
    systemctl::daemon_reload()?;
    generated.note_sources(step);

    let mut instances = Instance::all_of(&generated.of_service(step))?;
    instances.retain(|instance| !instance.is_overridden() && generated.is_concerned(&instance.quadlet, step));
    let containers = Containers::read()?;
    let mut outdated = Vec::new();
    let mut due = BTreeSet::new();
    for instance in &instances {
        let name = instance.quadlet.unit.clone();
        if !instance.state().is_up() {
            due.extend(is_due(instance)?.then_some(name));
        } else if is_outdated(instance, &generated, &containers, step) {
            match instance.quadlet.kind() {
                // Its unit would contact the registry, and `fetch` has the image already.
                "image" => {}
                "network" | "volume" | "build" => systemctl::act(&["restart", ALONE], &[name])?,
                _ => outdated.push(name),
            }
        }
    }
    outdated.extend(emptied_pods(&generated, &outdated)?);
    interrupted.add(&outdated, step)?;
    systemctl::act(&["stop"], &outdated)?;

    due.extend(interrupted.units.iter().cloned());
    start(&due, step)?;
    interrupted.finish(step);
    warn_of_idle(&instances)
}

/// Whether the last reload has started the unit, and it has failed for good or was restarted too often.
pub(super) fn has_crashed_since_reload(unit: &Unit, step: &Step) -> bool {
    let started: BTreeSet<String> = step.note(STARTED_NOTE).read().unwrap_or_default();
    started.contains(unit.get("Id")) && has_crashed(unit, step)
}

impl Interrupted {
    fn read(step: &Step) -> Interrupted {
        let last: Interrupted = step.note("interrupted").read().unwrap_or_default();
        let serial: u64 = std::env::var("EC_SERIAL").unwrap_or_default().parse().unwrap_or_default();
        // A rollback has the restored revision, and the serial of the last accepted update.
        let is_rollback = step.undoes.is_some() && (serial < last.serial || step.revision < last.revision);
        let is_retry = serial == last.serial && !last.is_resumed;
        let units = if is_rollback || is_retry { last.units } else { BTreeSet::new() };
        Interrupted { serial, revision: step.revision, is_resumed: false, units }
    }

    fn finish(self, step: &Step) {
        step.note("interrupted").write(&Interrupted { is_resumed: true, ..self });
    }

    fn add(&mut self, names: &[String], step: &Step) -> Result {
        self.units.extend(units::with_dependents(names)?);
        step.note("interrupted").write(self);
        Ok(())
    }
}

fn stop_removed(generated: &Generated, step: &Step, interrupted: &mut Interrupted) -> Result {
    let (resources, removed): (Vec<Unit>, Vec<Unit>) = removed_units(generated, step)?
        .into_iter()
        .partition(|unit| unit.get("SubState") == "exited" && !unit.get("SourcePath").ends_with(".container"));
    let mut names = ids(&removed);
    names.extend(emptied_pods(generated, &names)?);
    interrupted.add(&names, step)?;
    for unit in removed.iter().filter(|unit| unit.get("LoadState") == "not-found") {
        if let Some(container) = Containers::read()?.of_unit(unit.get("Id")) {
            container.remove()?;
        }
    }
    // systemd refuses to stop a unit that has ended and has no file, so only the result counts.
    let stopped = systemctl::act(&["stop"], &names);
    if units::show(&names)?.iter().any(|unit| State::of(unit).is_up()) {
        stopped?;
    }
    let _ = systemctl::act(&["reset-failed"], &names);
    systemctl::act(&["stop", ALONE], &ids(&resources))
}

/// The units whose source the update has removed, or has given another `ServiceName`.
fn removed_units(generated: &Generated, step: &Step) -> Result<Vec<Unit>> {
    let mut sources = noted_sources(step);
    for path in step.listed().filter(|path| is_source(path)) {
        sources.insert(default_unit(path), path.to_owned());
    }
    sources.retain(|_, source| step.changes(source) || step.listed().any(|path| defines(path, source)));
    // A container runs on if the generator only fails on its file.
    sources.retain(|_, source| generated.refusal(source).is_none());
    // The unit of an image stays active, so that a rollback does not pull the image again.
    sources.retain(|_, source| source.extension().is_none_or(|kind| kind != "image"));
    sources.retain(|unit, _| generated.quadlets.iter().all(|quadlet| quadlet.unit != *unit));

    let mut removed = units::show(sources.keys())?;
    removed.retain(|unit| {
        let id = unit.get("Id");
        let is_generated = generated.quadlets.iter().any(|quadlet| quadlet.unit == id);
        let has_source = is_source(Path::new(unit.get("SourcePath"))) || units::lacks_source_path(unit);
        let is_of_quadlet = unit.get("LoadState") == "not-found" || has_source;
        is_of_quadlet && !is_generated && unit.get("ActiveState") != "inactive"
    });
    Ok(removed)
}

/// The pods that lose all their containers. Podman would stop such a pod while its containers start again.
fn emptied_pods(generated: &Generated, stopping: &[String]) -> Result<Vec<String>> {
    let stopping = units::with_dependents(stopping)?;
    let pods = generated.quadlets.iter().filter(|quadlet| quadlet.kind() == "pod");
    let mut emptied = Vec::new();
    for pod in units::show(pods.map(|pod| &pod.unit))? {
        let mut members = units::show(units::related(&pod, &["BoundBy"]))?;
        members.retain(|member| State::of(member).is_up());
        if !members.is_empty() && members.iter().all(|member| stopping.contains(member.get("Id"))) {
            emptied.push(pod.get("Id").to_owned());
        }
    }
    Ok(emptied)
}

/// Whether a running unit was started with other files than the installed ones. A running job goes on.
fn is_outdated(instance: &Instance, generated: &Generated, containers: &Containers, step: &Step) -> bool {
    let Instance { quadlet, unit } = instance;
    if unit.is_oneshot() && quadlet.has_processes() {
        return false;
    }
    let started = units::started(unit);
    let is_newer = |quadlet: &Quadlet| changed_files(quadlet, step).iter().any(|path| has_changed_since(path, started));
    let mut resources = generated.resources(quadlet);
    if let Some(container) = containers.of_unit(&quadlet.unit).filter(|_| quadlet.kind() == "container") {
        if !is_command_of(unit, &container.command()) {
            return true;
        }
        // The command has the names of the other resources, and nothing else of those can change.
        resources.retain(|resource| resource.kind() == "build");
    }
    instance.state() == State::Changing || is_newer(quadlet) || resources.into_iter().any(is_newer)
}

/// Whether a changed unit that does not run has to start.
fn is_due(instance: &Instance) -> Result<bool> {
    match instance.state() {
        State::NeverStarted | State::Skipped => units::is_wanted(&instance.unit),
        State::Failed | State::Exited => Ok(!instance.unit.is_oneshot()),
        State::Running | State::Changing | State::Stopped => Ok(false),
    }
}

fn start(names: &BTreeSet<String>, step: &Step) -> Result {
    let begun = uptime();
    let mut loaded = units::show(names)?;
    loaded.retain(|unit| !matches!(unit.get("LoadState"), "not-found" | "masked"));
    // systemd refuses a start after five others within ten seconds.
    let _ = systemctl::act(&["reset-failed"], &ids(&loaded));
    let (jobs, daemons): (Vec<Unit>, Vec<Unit>) = loaded.into_iter().partition(Unit::is_oneshot);
    systemctl::act(&["start", "--no-block"], &ids(&jobs))?;
    let names = ids(&daemons);
    step.note(STARTED_NOTE).write(&names);
    let started = systemctl::act(&["start"], &names).and_then(|()| watch_for_crashes(&names, step));
    let Err(error) = started else { return Ok(()) };
    let mut failed = units::show(&names)?;
    failed.retain(|unit| State::of(unit) != State::Running || has_crashed(unit, step));
    let journals = failed.iter().map(|unit| journal::last_lines(unit.get("Id"), begun));
    fail_on([error.to_string()].into_iter().chain(journals))
}

/// A start succeeds even if the container ends at once. `verify` would report that only after its timeout.
fn watch_for_crashes(names: &[String], step: &Step) -> Result {
    let deadline = Instant::now() + WATCH_LIMIT;
    loop {
        let units = units::show(names)?;
        let crashed = units.iter().filter(|unit| has_crashed(unit, step));
        fail_on(crashed.map(|unit| format!("{} has failed right after its start", unit.get("Id"))))?;
        let have_started =
            units.iter().all(|unit| State::of(unit) != State::Changing && units::age(unit) > STARTED_AFTER);
        if have_started || Instant::now() > deadline {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

fn has_crashed(unit: &Unit, step: &Step) -> bool {
    let counts_restarts = step.undoes.is_none() && !expects_restarts(unit);
    State::of(unit) == State::Failed || (counts_restarts && units::number(unit, "NRestarts") >= MAX_RESTARTS)
}

/// An application that ends until its database answers needs other settings than these, which are systemd's defaults.
fn expects_restarts(unit: &Unit) -> bool {
    unit.get("RestartUSec") != "100ms"
        || unit.get("StartLimitIntervalUSec") != "10s"
        || units::number(unit, "StartLimitBurst") != MAX_RESTARTS
}

fn warn_of_idle(instances: &[Instance]) -> Result {
    let daemons = instances.iter().filter(|instance| instance.quadlet.has_processes() && !instance.unit.is_oneshot());
    for unit in units::show(daemons.map(|instance| &instance.quadlet.unit))? {
        let id = unit.get("Id");
        match State::of(&unit) {
            _ if !unit.get("TriggeredBy").is_empty() => {}
            State::Stopped => print(&format!("warning: {id} was stopped, and stays so; run `systemctl start {id}`")),
            State::NeverStarted => {
                print(&format!(
                    "warning: nothing starts {id}; add WantedBy=multi-user.target to its section [Install]"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

fn ids(units: &[Unit]) -> Vec<String> {
    units.iter().map(|unit| unit.get("Id").to_owned()).collect()
}
