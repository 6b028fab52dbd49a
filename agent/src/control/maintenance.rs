//! The agent's part of `eccfg node maintain`: it runs the accepted maintenance command, reboots, and probes.
//!
//! Invariants: a request only names a run or a boot, so it is idempotent and brings no command. The command has a unit
//! of its own and leaves its result in files, because it may upgrade and restart the agent.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent_core::work::node::Expected;
use agent_machine::former_units::FormerUnits;
use agent_machine::output::shown_output;
use agent_machine::{has_systemd, packages, perform, processes, program, systemctl};
use config_documents::schema::prerequisites::Package;
use config_documents::services::MaintenanceCommand;
use ec_daemon::control::{Router, programs};
use ec_daemon::os::files;
use ec_lock::boot_id;
use ec_wire::backoff::Backoff;
use ec_wire::error::Failure;
use ec_wire::maintenance::{MachineState, MaintenanceRun, RunState};
use ec_wire::sync::{blocking, locked};
use ec_wire::text::shell_word;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::drift::Expectations;
use crate::services::health::Prober;

/// In the data directory. Beside the record and the script it has the script's `pid`, `output` and `status`,
/// and the `errors` of its start.
const DIRECTORY: &str = "maintenance";
const RECORD: &str = "run.json";
const SCRIPT: &str = "run.sh";
/// Exists while the command runs. See [`keep_tables_loaded`].
const FIREWALL_DROP_IN: &str = "/run/systemd/system/nftables.service.d/eccluster-maintenance.conf";
const START_TIMEOUT: Duration = Duration::from_secs(8);
/// The answer has to leave the machine first.
const REBOOT_DELAY: Duration = Duration::from_secs(1);
/// Between two checks whether a run has ended. Each check may then run the package manager.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The last run.
#[derive(Serialize, Deserialize)]
struct Record {
    id: String,
    boot: String,
    /// The packages that were held for it, until they are known to be released.
    held: Vec<String>,
}

/// The files of the last run. Its calls block.
struct Runs(PathBuf);

#[derive(Clone)]
struct Machine {
    runs: Arc<Mutex<Runs>>,
    units: FormerUnits,
    expectations: Expectations,
}

/// Adds the commands.
pub(crate) fn add_commands(router: Router, data: &Path, expectations: Expectations, prober: Prober) -> Router {
    let runs = Arc::new(Mutex::new(Runs(data.join(DIRECTORY))));
    let machine = Machine { runs, units: FormerUnits::new(data), expectations };
    // The last run may have outlived the last agent, or have been cut off with packages held.
    tokio::spawn(follow_run(Arc::clone(&machine.runs)));

    let [shown, started, rebooted, probed] = std::array::from_fn(|_| machine.clone());
    router
        .declare(&programs::agent::MACHINE, move |_, _| shown.clone().state())
        .declare(&programs::agent::MAINTAIN, move |arguments, _| started.clone().start(text(&arguments, "run")))
        .declare(&programs::agent::REBOOT, move |arguments, _| rebooted.clone().reboot(text(&arguments, "boot")))
        .declare(&programs::agent::PROBE, move |arguments, _| {
            probed.clone().probe(prober.clone(), arguments["quick"] == true)
        })
}

/// Waits for the end of the last run, so that its packages are released even if no client asks for it.
async fn follow_run(runs: Arc<Mutex<Runs>>) {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        let runs = Arc::clone(&runs);
        if !blocking(move || locked(&runs).holds_packages()).await.unwrap_or(false) {
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

impl Machine {
    async fn state(self) -> Result<Value, Failure> {
        let Expected { is_managed, maintenance, .. } = self.expected()?;
        let run = blocking(move || locked(&self.runs).last()).await.map_err(|error| Failure::of(&error))?;
        Ok(json!(MachineState { is_managed, has_command: maintenance.is_some(), boot: boot_id(), run }))
    }

    async fn start(self, id: String) -> Result<Value, Failure> {
        let Expected { maintenance, versions, .. } = self.expected()?;
        let command = maintenance.ok_or_else(|| Failure::new("the accepted services.toml has no [maintenance]"))?;
        if id.is_empty() || !id.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err(Failure::new("the name of a run has only letters and digits").code("usage"));
        }
        let pinned: Vec<String> = versions.iter().map(|entry| Package::of(entry).name.to_owned()).collect();
        note_units(self.units).await?;
        let start = move || {
            let started = locked(&self.runs).start(&id, &command, pinned);
            // On this thread, because the request may be dropped meanwhile.
            tokio::spawn(follow_run(self.runs));
            started
        };
        let started = blocking(start).await;
        started.map_err(|error| Failure::of(&error))?.map(|()| Value::Null)
    }

    async fn reboot(self, boot: String) -> Result<Value, Failure> {
        if !self.expected()?.is_managed || !has_systemd() {
            return Err(Failure::new("only a managed machine with systemd is rebooted"));
        }
        let last = blocking(move || locked(&self.runs).last()).await.map_err(|error| Failure::of(&error))?;
        if last.is_some_and(|run| run.state == RunState::Running) {
            return Err(Failure::new("the maintenance command is still running"));
        }
        if boot == boot_id() {
            note_units(self.units).await?;
            tracing::info!("rebooting for a maintenance");
            tokio::spawn(async {
                tokio::time::sleep(REBOOT_DELAY).await;
                if let Ok(Err(error)) = blocking(|| systemctl::run(&["--no-block", "reboot"])).await {
                    tracing::error!(%error, "the machine does not reboot");
                }
            });
        }
        Ok(Value::Null)
    }

    async fn probe(self, prober: Prober, is_quick: bool) -> Result<Value, Failure> {
        self.expected()?;
        if is_quick {
            return Ok(json!(prober.newly_failing().await));
        }
        let mut failing = prober.failing().await;
        failing.extend(perform(move || self.units.failing()).await.map_err(|error| Failure::of(&error))?);
        Ok(json!(failing))
    }

    fn expected(&self) -> Result<Expected, Failure> {
        let expected = self.expectations.borrow().as_ref().map(|watched| watched.expected.clone());
        expected.ok_or_else(|| Failure::new("the agent is starting").code("busy"))
    }
}

impl Runs {
    /// Releases the packages of a run that has ended. Returns true if some are still held.
    fn holds_packages(&self) -> bool {
        self.last();
        self.record().is_some_and(|record| !record.held.is_empty())
    }

    fn record(&self) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(self.0.join(RECORD)).ok()?).ok()
    }

    /// Returns the last run, and releases its packages if it has ended.
    fn last(&self) -> Option<MaintenanceRun> {
        let mut record = self.record()?;
        // In this order: the script writes its status before it ends.
        let is_alive = record.boot == boot_id() && self.has_process();
        let state = match self.read("status").trim().parse() {
            Ok(status) => RunState::Exited(status),
            Err(_) if is_alive => RunState::Running,
            Err(_) => RunState::Interrupted,
        };
        if state != RunState::Running && !record.held.is_empty() && set_held(&record.held, false).is_ok() {
            record.held.clear();
            // Otherwise they are released once more.
            let _ = self.store(&record);
        }
        let output = if state == RunState::Running { String::new() } else { self.read("output") };
        Some(MaintenanceRun { id: record.id, state, output: shown_output(output.as_bytes()) })
    }

    /// `pinned` are the packages whose versions the services name.
    fn start(&self, id: &str, command: &MaintenanceCommand, mut pinned: Vec<String>) -> Result<(), Failure> {
        match self.last() {
            Some(last) if last.id == id => return Ok(()),
            Some(last) if last.state == RunState::Running => {
                return Err(Failure::new("an earlier maintenance command is still running"));
            }
            _ => {}
        }
        if !pinned.is_empty() {
            // What an operator holds stays held afterwards.
            let held = packages::manager().held();
            let installed = packages::manager().database().versions;
            pinned.retain(|name| !held.contains(name) && installed.contains_key(name));
        }
        files::create_dirs(&self.0, 0o700).map_err(|error| Failure::of(&error))?;
        for name in [RECORD, "status", "pid", "output"] {
            files::remove(&self.0.join(name)).map_err(|error| Failure::of(&error))?;
        }
        let script = self.script(command);
        files::write_atomic(&self.0.join(SCRIPT), script.as_bytes(), 0o600).map_err(|error| Failure::of(&error))?;
        // The run gets its name only once it can begin, so that a repeated request tries again.
        let mut record = Record { id: String::new(), boot: boot_id(), held: pinned };
        self.store(&record)?;
        set_held(&record.held, true)?;
        id.clone_into(&mut record.id);
        self.store(&record)?;
        self.launch(id)
    }

    fn script(&self, command: &MaintenanceCommand) -> String {
        let directory = shell_word(&self.0.to_string_lossy());
        let words: Vec<String> = command.run.iter().map(|word| shell_word(word)).collect();
        let timeout = format!("timeout --verbose --kill-after=60 {}", command.timeout.get().as_secs());
        // A power cut during the last run would make each further one fail. The repairs may restart the agent, too.
        let repairs: String =
            packages::repairs().iter().map(|line| format!("{timeout} {line} </dev/null >/dev/null 2>&1\n")).collect();
        format!(
            "cd {directory} || exit\n\
             echo $$ >pid\n\
             export DEBIAN_FRONTEND=noninteractive\n\
             {repairs}\
             (cd / && exec {timeout} {}) </dev/null >output 2>&1\n\
             echo $? >status.new\n\
             mv status.new status\n",
            words.join(" ")
        )
    }

    /// Returns when the script runs.
    fn launch(&self, id: &str) -> Result<(), Failure> {
        let errors = std::fs::File::create(self.0.join("errors")).map_err(|error| Failure::of(&error))?;
        let unit = format!("--unit=eccluster-maintenance-{id}");
        let has_units = has_systemd() && nix::unistd::geteuid().is_root();
        let remove_drop_in = format!("rm {FIREWALL_DROP_IN} && {} daemon-reload", systemctl::PROGRAM);
        let clean_up = format!("--property=ExecStopPost=/bin/sh -c '{remove_drop_in}'");
        let mut starter = vec!["setsid", "--fork"];
        if has_units {
            // After an upgrade of a library, needrestart restarts every unit that uses it. This unit must be spared.
            starter = vec!["systemd-run", "--quiet", "--collect", "--property=RefuseManualStop=yes", &unit];
            if keep_tables_loaded()? {
                starter.push(&clean_up);
            }
        }
        let mut command = std::process::Command::new(starter[0]);
        command.args(&starter[1..]).arg("sh").arg(self.0.join(SCRIPT));
        for private in ["ECCFG_PASSWORD", "ECCFG_PROXY", "ECCFG_TOKEN", "NOTIFY_SOCKET"] {
            command.env_remove(private);
        }
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors).status();
        if starter.contains(&clean_up.as_str()) && !status.as_ref().is_ok_and(ExitStatus::success) {
            // No unit is going to remove it, and with it a start of nftables would load no rules.
            program::run(&["sh", "-c", &remove_drop_in]).map_err(|error| Failure::of(&error))?;
        }
        self.await_start(starter[0], status.map_err(|error| Failure::of(&error))?.success())
    }

    fn await_start(&self, starter: &str, is_started: bool) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.read("pid").is_empty() {
            if !is_started || Instant::now() >= deadline {
                let errors = self.read("errors");
                let why = errors.lines().last().unwrap_or("it gave no reason");
                return Err(Failure::new(format!("{starter} has not started the maintenance command: {why}")));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn has_process(&self) -> bool {
        let Ok(pid) = self.read("pid").trim().parse::<u32>() else { return false };
        processes::arguments(pid).iter().any(|argument| Path::new(argument) == self.0.join(SCRIPT))
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.0.join(name)).unwrap_or_default()).into_owned()
    }

    fn store(&self, record: &Record) -> Result<(), Failure> {
        let text = serde_json::to_vec(record).expect("it has only strings");
        files::write_atomic(&self.0.join(RECORD), &text, 0o600).map_err(|error| Failure::of(&error))
    }
}

async fn note_units(units: FormerUnits) -> Result<(), Failure> {
    perform(move || units.note()).await.map_err(|error| Failure::of(&error).code("busy"))
}

/// An upgrade of nftables restarts its unit, whose stop removes the tables of all programs, as may its start. This
/// takes both commands from the unit. Returns false if the unit does not run.
fn keep_tables_loaded() -> Result<bool, Failure> {
    if !systemctl::is_active(agent_recipes::nftables::UNIT) {
        return Ok(false);
    }
    let path = Path::new(FIREWALL_DROP_IN);
    let directory = path.parent().expect("the path has a directory");
    files::create_dirs(directory, 0o755).map_err(|error| Failure::of(&error))?;
    files::write_atomic(path, b"[Service]\nExecStart=\nExecStart=/bin/true\nExecStop=\n", 0o644)
        .map_err(|error| Failure::of(&error))?;
    systemctl::daemon_reload().map_err(|error| Failure::of(&error))?;
    Ok(true)
}

fn set_held(names: &[String], is_held: bool) -> Result<(), Failure> {
    if names.is_empty() {
        return Ok(());
    }
    let mut command: Vec<&str> = packages::manager().holding(is_held).split(' ').collect();
    command.extend(names.iter().map(String::as_str));
    let Err(error) = program::run(&command) else { return Ok(()) };
    let why = error.to_string();
    let failure = Failure::new(format!("`{}` has failed: {}", command.join(" "), why.replace('\n', "; ")));
    Err(if packages::manager().is_busy(&why) { failure.code("busy") } else { failure })
}

fn text(arguments: &Value, name: &str) -> String {
    arguments[name].as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn failed_start_gives_its_reason() {
        let dir = tempfile::tempdir().unwrap();
        let runs = Runs(dir.path().to_owned());
        std::fs::write(dir.path().join("errors"), "Failed to connect to bus\n").unwrap();
        let message = runs.await_start("systemd-run", false).unwrap_err().to_string();
        assert_eq!(message, "systemd-run has not started the maintenance command: Failed to connect to bus");
    }
}
