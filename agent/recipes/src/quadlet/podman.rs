//! What Podman reports about containers, images, networks and volumes.

use agent_machine::error::{Error, Result};
use agent_machine::program::{attempt, run};
use serde_json::Value;

/// A running container, as `podman inspect` describes it.
pub(super) struct Container(Value);

/// The running containers that systemd has started.
pub(super) struct Containers(Vec<Container>);

impl Containers {
    pub(super) fn read() -> Result<Containers> {
        let ids = run(&["podman", "ps", "--quiet", "--filter=label=PODMAN_SYSTEMD_UNIT"])?.stdout;
        let ids: Vec<&str> = ids.lines().collect();
        Ok(Containers(inspect("container", &ids)?.into_iter().map(Container).collect()))
    }

    /// For a pod, that is its infra container.
    pub(super) fn of_unit(&self, unit: &str) -> Option<&Container> {
        self.0.iter().find(|container| container.get("/Config/Labels/PODMAN_SYSTEMD_UNIT") == unit)
    }
}

impl Container {
    pub(super) fn name(&self) -> &str {
        self.get("/Name")
    }

    pub(super) fn image(&self) -> &str {
        self.get("/ImageName")
    }

    /// One image may have several names. A tag that has moved since the start still counts.
    pub(super) fn runs_image(&self, image: &str) -> Result<bool> {
        let suffixes = [format!("/{image}"), format!("/{image}:latest")];
        if suffixes.iter().any(|suffix| format!("/{}", self.image()).ends_with(suffix)) {
            return Ok(true);
        }
        Ok(inspect("image", &[image])?.iter().any(|found| found["Id"] == self.0["Image"]))
    }

    /// The command line that has created it, without quotes.
    pub(super) fn command(&self) -> String {
        let words = self.0["Config"]["CreateCommand"].as_array().into_iter().flatten();
        words.filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let variables = self.0["Config"]["Env"].as_array()?;
        variables.iter().find_map(|variable| variable.as_str()?.strip_prefix(name)?.strip_prefix('='))
    }

    /// `starting`, `healthy` or `unhealthy`. Empty without a health check.
    pub(super) fn health(&self) -> &str {
        self.get("/State/Health/Status")
    }

    /// Runs the health check ahead of its timer, unless additional failures would make Podman end the container.
    pub(super) fn hasten_health_check(&self) {
        let has_action = !matches!(self.get("/Config/HealthcheckOnFailureAction"), "" | "none");
        if !has_action && self.0["Config"]["StartupHealthCheck"].is_null() {
            let _ = attempt(&["podman", "healthcheck", "run", self.get("/Id")]);
        }
    }

    /// Does what the `ExecStop` of its unit did. The container gets its stop signal and its time to end.
    pub(super) fn remove(&self) -> Result {
        if self.0["IsInfra"] == true {
            return run(&["podman", "pod", "rm", "--force", "--ignore", self.get("/Pod")]).map(drop);
        }
        run(&["podman", "rm", "--force", "--ignore", self.get("/Id")]).map(drop)
    }

    fn get(&self, pointer: &str) -> &str {
        self.0.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }
}

/// Describes those of the named objects that exist.
pub(super) fn inspect(kind: &str, names: &[&str]) -> Result<Vec<Value>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let output = attempt(&[&["podman", kind, "inspect", "--"], names].concat())?;
    serde_json::from_str(&output.stdout)
        .map_err(|_| Error::Service(format!("podman {kind} inspect: {}", output.stderr)))
}
