//! The command that an agent was running when it was killed: `command` in its data directory.
//!
//! Invariant: two commands of one service never run at once. The next agent repeats the command, so it ends the old one
//! first, as after a timeout. A command that has exited is not killed, and neither are programs that outlive it.
//!
//! ```text
//! BOOT-ID EARLIEST-START\n    before the command is started; the time is that of /proc/PID/stat
//! PID START\n                 right after that
//! ```
//! The file is not synced: no process survives what would lose it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent_machine::processes::{self, Process, from_ticks, to_ticks};
use ec_lock::boot_id;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

const FILE: &str = "command";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The record of a running command. Dropping it says that the command has ended.
pub(super) struct Running {
    path: PathBuf,
    /// `None` on a full disk, which must not keep a service from being rolled back.
    file: Option<File>,
}

impl Running {
    /// Must be called before the command is started.
    pub(super) fn begin(data: &Path) -> Running {
        let path = data.join(FILE);
        let line = format!("{} {}\n", boot_id(), since_boot());
        let file = File::create(&path).and_then(|mut file| file.write_all(line.as_bytes()).map(|()| file));
        Running { path, file: file.ok() }
    }

    pub(super) fn started(&mut self, pid: Pid) {
        if let (Some(file), Some(process)) = (&mut self.file, processes::with_id(pid.as_raw().cast_unsigned())) {
            let _ = file.write_all(format!("{pid} {}\n", to_ticks(process.started)).as_bytes());
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Ends the command that the last agent with this data directory and working copy has left running, if there is one.
pub(crate) async fn end(data: &Path, wc: &Path, grace: Duration) {
    let path = data.join(FILE);
    if let Some(leader) = std::fs::read_to_string(&path).ok().and_then(|text| find(&text, wc)) {
        tracing::warn!(pid = leader.id, "ending a command that the last agent has left running");
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            let _ = killpg(Pid::from_raw(leader.id.cast_signed()), signal);
            let sent = Instant::now();
            while still_runs(&leader) && sent.elapsed() < grace {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    let _ = std::fs::remove_file(path);
}

fn find(record: &str, wc: &Path) -> Option<Process> {
    let mut words = record.split_whitespace();
    words.next().filter(|boot| *boot == boot_id())?;
    let earliest = from_ticks(words.next()?)?;
    if let (Some(pid), Some(start)) = (words.next(), words.next()) {
        return processes::with_id(pid.parse().ok()?).filter(|process| from_ticks(start) == Some(process.started));
    }
    // The agent was killed right after it had started the command. Its children lead no group, and a daemon has a
    // session of its own.
    let is_command = |process: &Process| {
        processes::environment(process.id).get(OsStr::new("EC_WC")).is_some_and(|value| value == wc.as_os_str())
    };
    processes::all().filter(|process| process.leads_only_group && process.started >= earliest).find(is_command)
}

fn still_runs(process: &Process) -> bool {
    processes::with_id(process.id).is_some_and(|now| now.started == process.started)
}

/// The time in hundredths of a second since the machine has booted.
pub(crate) fn since_boot() -> String {
    to_ticks(processes::uptime())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};

    use super::*;

    #[tokio::test]
    async fn command_of_a_killed_agent_is_ended() {
        for is_pid_recorded in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut running = Running::begin(dir.path());
            let mut command = std::process::Command::new("sleep");
            let mut child = command.arg("1000").env("EC_WC", dir.path()).process_group(0).spawn().unwrap();
            let pid = Pid::from_raw(child.id().try_into().unwrap());
            // The kernel shows the environment a moment after the start.
            while processes::environment(child.id()).is_empty() {
                tokio::task::yield_now().await;
            }
            if is_pid_recorded {
                running.started(pid);
            }
            end(dir.path(), dir.path(), Duration::from_secs(30)).await;
            assert_eq!(child.try_wait().unwrap().and_then(|status| status.signal()), Some(Signal::SIGTERM as i32));
        }
    }
}
