//! The systemd units of this machine: `ecconfigd init`, `join` and `eccfg node enroll` start what it needs.
//!
//! Only where a package or `eccluster install` has brought the units, for root, under systemd, and with the
//! directories that the units name. Everywhere else these commands start nothing: scripts, containers and
//! trials have their own ways.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::os::node_files::DEFAULT_CONFIG_DIR;
use crate::os::program_error::{ProgramError, succeeded};
use config_documents::{DirFiles, NodeConf};

/// As the units name them.
const SERVER_DATA: &str = "/var/lib/eccluster/ecconfigd";
const WORKING_COPY: &str = "/etc/eccluster/conf";

const SERVER: &str = "ecconfigd";
const AGENT: &str = "eccfg-agent";
/// The daemons, each with the document that configures it.
const DAEMONS: [(&str, &str); 3] = [("logd", "logd.toml"), ("cidr", "cidr.toml"), ("duravip", "duravip.toml")];

const UNIT_DIRS: [&str; 2] = ["/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];
const SYSTEMD: &str = "/run/systemd/system";

/// How long a unit has to run before it counts as started. systemctl does not wait for a program that dies at once.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The result of starting the units of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    /// The units that run and are enabled, in the order of their start. May be empty.
    pub units: Vec<&'static str>,
    /// The units that should run and be enabled too, and are not.
    pub failed: Vec<&'static str>,
    /// Why one did not start.
    pub problem: Option<String>,
}

impl Started {
    /// Says what is left to do, if a unit does not run.
    pub fn failure(&self) -> Option<String> {
        let message = format!("the node is set up, but not all of its units run: {}", self.failed.join(", "));
        (!self.failed.is_empty()).then_some(message)
    }

    /// The command that shows the result.
    pub fn next(&self) -> String {
        if self.failed.is_empty() {
            return "eccfg node list".to_owned();
        }
        format!("systemctl status {}", self.failed.join(" "))
    }
}

/// Whether the machine has units for programs with this directory of node-local files.
pub fn are_installed(config: &Path) -> bool {
    let has_agent = |dir: &&str| Path::new(dir).join(format!("{AGENT}.service")).exists();
    nix::unistd::geteuid().is_root()
        && config == Path::new(DEFAULT_CONFIG_DIR)
        && Path::new(SYSTEMD).exists()
        && UNIT_DIRS.iter().any(has_agent)
}

/// The command that starts the units of the server in `data`; `None` if they are not for it.
pub fn server_command(config: &Path, data: &Path) -> Option<String> {
    let is_default =
        std::fs::canonicalize(data).is_ok_and(|data| std::fs::canonicalize(SERVER_DATA).is_ok_and(|unit| unit == data));
    (is_default && are_installed(config)).then(|| format!("systemctl enable --now {SERVER} {AGENT}"))
}

/// Starts the server in `data`, the agent, and the daemons that the node's configuration names, now and at
/// every boot. `None` where the operator does so.
pub fn start_server(config: &Path, data: &Path, node: &str, subcluster: &str) -> Option<Started> {
    server_command(config, data).map(|_| start(&[SERVER, AGENT], node, subcluster))
}

/// Likewise on a node without a server.
pub fn start_agent(config: &Path, node: &str, subcluster: &str) -> Option<Started> {
    are_installed(config).then(|| start(&[AGENT], node, subcluster))
}

fn start(first: &[&'static str], node: &str, subcluster: &str) -> Started {
    let mut wanted = first.to_vec();
    let mut problem = enable(first);
    if problem.is_none() {
        // The agent reports that it has started when the node has its files.
        let daemons = configured_daemons(Path::new(WORKING_COPY), node, subcluster);
        problem = enable(&daemons);
        wanted.extend(daemons);
    }
    // The exit status of systemctl says neither which unit has failed, nor that the others keep running.
    let units = keep_running(&wanted);
    let failed: Vec<&str> = wanted.into_iter().filter(|unit| !units.contains(unit)).collect();
    if problem.is_none() && !failed.is_empty() {
        problem = Some(format!("{} did not start, or ended at once", failed.join(" and ")));
    }
    Started { units, failed, problem }
}

/// Returns the units that are enabled, and run for [`SETTLE_TIME`] without a restart.
fn keep_running(units: &[&'static str]) -> Vec<&'static str> {
    let before: Vec<Option<String>> = units.iter().copied().map(invocation).collect();
    std::thread::sleep(SETTLE_TIME);
    let steady = units.iter().zip(before).filter(|(unit, before)| before.is_some() && *before == invocation(unit));
    steady.map(|(unit, _)| *unit).collect()
}

/// Returns the id that systemd gives to each start of a unit. `None` unless the unit runs and is enabled.
fn invocation(unit: &str) -> Option<String> {
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["show", "--property=ActiveState,UnitFileState,InvocationID", unit]);
    let shown = String::from_utf8(systemctl.stdin(Stdio::null()).output().ok()?.stdout).ok()?;
    let property = |name: &str| shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let is_running = matches!(property("ActiveState")?, "active" | "reloading");
    let is_enabled = property("UnitFileState")? == "enabled";
    property("InvocationID").filter(|_| is_running && is_enabled).map(str::to_owned)
}

/// Returns why a unit did not start.
fn enable(units: &[&str]) -> Option<String> {
    if units.is_empty() {
        return None;
    }
    let mut systemctl = Command::new("systemctl");
    let output = systemctl.args(["enable", "--now", "--quiet"]).args(units).stdin(Stdio::null()).output();
    let reason = output.map_err(ProgramError::Io).and_then(|output| succeeded(&output)).err()?;
    Some(format!("systemctl cannot start {}: {reason}", units.join(" and ")))
}

/// The daemons with a document in the node's layers. An invalid configuration has none: the agent reports it.
fn configured_daemons(working_copy: &Path, node: &str, subcluster: &str) -> Vec<&'static str> {
    let files = DirFiles::new(working_copy);
    let Ok(conf) = NodeConf::read(&files, node, Some(subcluster)) else { return Vec::new() };
    // The entry of a new node, which takes no part in DuraVIP, may be on its way.
    let is_member = conf.cluster().nodes.get(node).is_some_and(|node| node.duravip);
    let has_document = |document: &str| conf.layers(document).is_ok_and(|layers| !layers.is_empty());
    let wanted =
        DAEMONS.iter().filter(|(daemon, document)| has_document(document) && (*daemon != "duravip" || is_member));
    wanted.map(|(daemon, _)| *daemon).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn documents_decide_which_daemons_a_node_needs() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let daemons = |node| configured_daemons(dir.path(), node, "default");
        assert_eq!(daemons("web1"), [""; 0], "no working copy yet");
        write("global/cluster.toml", "[node.web1]\ngroups = [\"relays\"]\n[node.db1]\nduravip = false\n");
        write("default/duravip.toml", "");
        write("relays/logd.toml", "");
        write("db1/cidr.toml", "");
        assert_eq!(daemons("web1"), ["logd", "duravip"]);
        assert_eq!(daemons("db1"), ["cidr"]);
    }

    #[test]
    fn other_directories_are_left_to_the_operator() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start_server(dir.path(), dir.path(), "n1", "default"), None);
        assert_eq!(start_server(Path::new(DEFAULT_CONFIG_DIR), dir.path(), "n1", "default"), None);
        assert_eq!(start_agent(dir.path(), "n1", "default"), None);
    }
}
