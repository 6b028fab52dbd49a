//! `verify` judges the quadlets that the update concerns, and `health` all quadlets of the service.

use std::time::Duration;

use agent_machine::error::{Result, fail, fail_on};
use agent_machine::journal;

use super::generator::Generated;
use super::podman::{Container, Containers};
use super::reload::has_crashed_since_reload;
use super::units::{self, Instance, State};
use crate::step::{Kind, Step};

/// `verify` prints this after the name of a unit. The agent then does not repeat the step.
pub const CRASHED: &str = "has failed since the reload";
/// A container that systemd has restarted counts as running after this time. Otherwise a loop of crashes would pass.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);

pub(super) fn probe(step: &Step) -> Result {
    let generated = Generated::read()?;
    let mut instances = Instance::all_of(&generated.of_service(step))?;
    instances.retain(|instance| !instance.is_overridden() && !instance.unit.is_oneshot());
    if step.kind == Kind::Verify {
        instances.retain(|instance| is_verified(instance, &generated, step));
    }
    let containers = Containers::read()?;
    let mut failures = Vec::new();
    for instance in &instances {
        let name = &instance.quadlet.unit;
        let result = probe_unit(instance, step).and_then(|()| match containers.of_unit(name) {
            Some(container) if instance.quadlet.kind() == "container" => {
                probe_container(container, generated.image(&instance.quadlet), step)
            }
            None if needs_container(instance) => fail("has no running container"),
            _ => Ok(()),
        });
        if let Err(error) = result {
            failures.push(format!("{name} {error}"));
            // The log of a container that runs may name its clients.
            let has_ended = containers.of_unit(name).is_none() || units::number(&instance.unit, "NRestarts") > 0;
            if let Some(since) = step.reloaded.filter(|_| has_ended) {
                failures.push(journal::last_lines(name, since));
            }
        }
    }
    fail_on(failures)
}

/// The members of a changed pod count too. A unit that the operator had stopped before the update does not.
fn is_verified(instance: &Instance, generated: &Generated, step: &Step) -> bool {
    let pod = generated.named(&instance.quadlet.value("Pod"));
    let is_concerned = pod.into_iter().chain([&instance.quadlet]).any(|quadlet| generated.is_concerned(quadlet, step));
    is_concerned && instance.state() != State::Stopped
}

/// `GlobalArgs` can put a container into a storage of its own.
fn needs_container(instance: &Instance) -> bool {
    instance.quadlet.kind() == "container"
        && instance.unit.get("SubState") == "running"
        && instance.quadlet.value("GlobalArgs").is_empty()
}

fn probe_unit(instance: &Instance, step: &Step) -> Result {
    let unit = &instance.unit;
    let is_restarted = units::number(unit, "NRestarts") > 0 && units::age(unit) < RECOVERED_AFTER;
    let is_unstable = is_restarted || matches!(instance.state(), State::Changing | State::Failed);
    if step.kind == Kind::Verify && is_unstable && has_crashed_since_reload(unit, step) {
        return fail(CRASHED);
    }
    match instance.state() {
        State::Failed => fail("has failed"),
        State::Running | State::Changing if is_restarted => fail("has failed, and systemd has just restarted it"),
        State::Changing => fail("is starting or stopping"),
        State::Exited | State::Stopped | State::NeverStarted
            if instance.quadlet.has_processes() && units::is_wanted(unit)? =>
        {
            fail("does not run")
        }
        _ => Ok(()),
    }
}

fn probe_container(container: &Container, image: Option<String>, step: &Step) -> Result {
    let is_verify = step.kind == Kind::Verify;
    if let Some(image) = image.filter(|_| is_verify)
        && !container.runs_image(&image)?
    {
        return fail(format!("runs the image {}, and not {image}", container.image()));
    }
    match container.health() {
        "starting" => container.hasten_health_check(),
        "unhealthy" if is_verify => container.hasten_health_check(),
        "unhealthy" => {}
        _ => return Ok(()),
    }
    fail(format!("does not pass its health check; `podman inspect {}` shows the last results", container.name()))
}
