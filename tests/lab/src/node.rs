//! A cluster of one node, whose agent has services that only log their steps.
//!
//! All steps of all services are one script. A service `web` depends on `default/web/**`, and the file
//! `default/web/conf` controls the outcome: a step `check`, `reload` or `verify` fails if the file contains
//! `bad-check`, `bad-reload` or `bad-verify`. Each step appends `SERVICE STEP rREVISION CONTENT` to a log.
//!
//! The services have no `check` unless a test calls [`Node::with_checks`].

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ec_wire::{NodeReport, ReportState};

use crate::{Agent, Need, Server, eventually, needs};

/// The states in which an update ends.
pub const FINAL_STATES: &[ReportState] = &[ReportState::Healthy, ReportState::Refused, ReportState::Failed];

/// A failure pins nothing, so that a test can see what the agent does with it.
pub const TOLERANT_RING: &str = "[[ring]]\nmax_failed = 1000\n";

/// Options of a service whose updates start at once.
const NO_DEBOUNCE: &str = "timeout = \"30s\"\ndebounce = \"0s\"";

pub struct Node {
    // Before `server`, so that it is dropped first.
    pub agent: Agent,
    pub server: Server,
    /// The directory of the services' script and its log.
    pub dir: PathBuf,
}

impl Node {
    /// A node with these services in this order. Their content is `first`; the agent is not started.
    pub fn new(services: &[&str]) -> Node {
        Node::with_options(services, NO_DEBOUNCE)
    }

    /// `options` are added to each service's section in `agent.toml`.
    pub fn with_options(services: &[&str], options: &str) -> Node {
        let server = Server::start();
        let dir = server.dir.path().join("services");
        std::fs::create_dir_all(&dir).unwrap();
        write_step_script(&dir);
        let sections: Vec<String> = services.iter().map(|name| service_section(name, &dir, options)).collect();
        let agent = Agent::new(&server, &sections.join("\n"));
        let node = Node { agent, server, dir };
        let paths: Vec<String> = services.iter().map(|name| conf_path(name)).collect();
        let mut files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), "first")).collect();
        files.push((".rollout.toml", TOLERANT_RING));
        node.server.commit("default", "First", &files).unwrap();
        node
    }

    /// Gives each service in `agent.toml` a `check` with the command of its `reload`.
    ///
    /// A check runs in a mount namespace, which many containers forbid. So the test belongs to the system tier.
    #[track_caller]
    pub fn with_checks(self) -> Node {
        needs(&[Need::Root]);
        let path = self.agent.config.join("agent.toml");
        let mut lines = Vec::new();
        for line in std::fs::read_to_string(&path).unwrap().lines() {
            if let Some(command) = line.strip_prefix("reload = ") {
                lines.push(format!("check = {command}\n"));
            }
            lines.push(format!("{line}\n"));
        }
        std::fs::write(&path, lines.concat()).unwrap();
        self
    }

    /// Starts the agent and waits until it is healthy at the head.
    pub fn start(&mut self) -> NodeReport {
        self.agent.spawn();
        self.wait_healthy(self.server.head("default").revision)
    }

    /// Commits new contents of services. Returns the revision.
    pub fn commit(&self, contents: &[(&str, &str)]) -> u64 {
        let paths: Vec<String> = contents.iter().map(|(service, _)| conf_path(service)).collect();
        let files: Vec<(&str, &str)> =
            paths.iter().zip(contents).map(|(path, (_, text))| (path.as_str(), *text)).collect();
        self.server.commit("default", "Change", &files).unwrap().revision
    }

    /// Waits until the update to this revision ends, which must be in `state`.
    #[track_caller]
    pub fn wait_for(&self, revision: u64, state: ReportState) -> NodeReport {
        let report = self.server.report("n1", revision, FINAL_STATES);
        assert_eq!(report.state, state, "{report:#?}");
        report
    }

    #[track_caller]
    pub fn wait_healthy(&self, revision: u64) -> NodeReport {
        self.wait_for(revision, ReportState::Healthy)
    }

    /// Waits until a retry of a revision that was refused succeeds.
    pub fn wait_recovered(&self, revision: u64) -> NodeReport {
        self.server.report("n1", revision, &[ReportState::Healthy])
    }

    /// The content of a service in the working copy.
    pub fn content(&self, service: &str) -> String {
        self.read(&conf_path(service))
    }

    /// Reads a file of the working copy. An error is returned as the text, for messages of assertions.
    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.agent.wc.join(path)).unwrap_or_else(|error| format!("({error})"))
    }

    pub fn write(&self, path: &str, text: &str) {
        std::fs::write(self.agent.wc.join(path), text).unwrap();
    }

    /// The steps that were run since the last call of `take_steps`.
    pub fn steps(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.dir.join("steps.log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns the steps and clears the log.
    pub fn take_steps(&self) -> Vec<String> {
        let steps = self.steps();
        let _ = std::fs::remove_file(self.dir.join("steps.log"));
        steps
    }

    /// Makes a step of a service block from its next run on, until `release`.
    pub fn hold(&self, service: &str, step: &str) {
        std::fs::write(self.dir.join(format!("hold-{service}-{step}")), "").unwrap();
    }

    /// Waits until the step blocks. Returns its process id.
    pub fn wait_held(&self, service: &str, step: &str) -> u32 {
        let held = self.dir.join(format!("held-{service}-{step}"));
        eventually(&format!("{step} of {service} is held"), || std::fs::read_to_string(&held).ok()?.trim().parse().ok())
    }

    pub fn release(&self, service: &str, step: &str) {
        let _ = std::fs::remove_file(self.dir.join(format!("held-{service}-{step}")));
        std::fs::remove_file(self.dir.join(format!("hold-{service}-{step}"))).unwrap();
    }

    /// Makes the agent reload `agent.toml` and `boot.toml`, and waits until it has.
    pub fn reload_config(&self) {
        let before = self.config_loads();
        self.agent.send_sighup();
        eventually("the agent reloads its files", || (self.config_loads() > before).then_some(()));
    }

    /// How often the agent has reloaded its files.
    pub fn config_loads(&self) -> usize {
        self.agent.log().matches("read boot.toml and agent.toml again").count()
    }

    /// Calls a command of the agent's control socket.
    pub fn control(&self, command: &str) -> serde_json::Value {
        self.server.runtime.block_on(async {
            let mut client = ec_daemon::control::Client::connect_at("agent", &self.control_socket()).await.unwrap();
            client.call(command, (), |_| {}).await.unwrap()
        })
    }

    pub fn control_socket(&self) -> PathBuf {
        self.agent.dir().join("run/agent.sock")
    }

    /// The agent's record of its last and its pending update.
    pub fn record(&self) -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(self.agent.dir().join("agent/state.json")).unwrap()).unwrap()
    }

    /// Waits until the agent has recorded the end of its update.
    pub fn wait_idle(&self) {
        eventually("no update is pending", || self.record()["underway"].is_null().then_some(()));
    }
}

/// The file with a service's content, relative to the working copy.
pub fn conf_path(service: &str) -> String {
    format!("default/{service}/conf")
}

/// The section of a service in `agent.toml`. Without `settle` every step runs exactly once.
pub fn service_section(name: &str, dir: &Path, options: &str) -> String {
    let step = dir.join("step");
    let step = step.display();
    format!(
        "[[service]]\nname = \"{name}\"\npaths = [\"default/{name}/**\"]\nreload = [\"{step}\"]\nverify = [\"{step}\"]\nsettle = \"0s\"\n{options}\n"
    )
}

/// The script blocks while `hold-SERVICE-STEP` exists, and writes its process id to `held-SERVICE-STEP` when it
/// does. The id is that of its process group, too.
fn write_step_script(dir: &Path) {
    let script = format!(
        r#"#!/bin/sh
content=$(cat "$EC_WC/default/$EC_SERVICE/conf")
echo "$EC_SERVICE $EC_STEP r$EC_REVISION $content" >> {dir}/steps.log
echo "$EC_STEP saw $content"
while test -e {dir}/hold-$EC_SERVICE-$EC_STEP; do
  test -e {dir}/held-$EC_SERVICE-$EC_STEP || {{ echo $$ > {dir}/held.new; mv {dir}/held.new {dir}/held-$EC_SERVICE-$EC_STEP; }}
  sleep 0.01
done
case "$content" in *bad-$EC_STEP*) echo "$EC_SERVICE rejects its content"; exit 7 ;; esac
"#,
        dir = dir.display()
    );
    let path = dir.join("step");
    std::fs::write(&path, script).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
}
