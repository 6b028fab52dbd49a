//! Runs a configured command in a process group of its own, so that ending it ends its children too. Otherwise
//! the next run would compete with them, and a command that hangs would leave processes behind at every run.
//!
//! Invariant: a command that has exited by itself is not killed, and neither are the processes that outlive it.
//! It may have started a service.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

/// Runs a command to completion. If the future is dropped, for example by [`tokio::time::timeout`], the whole
/// group gets SIGKILL.
pub async fn status(mut command: Command) -> io::Result<ExitStatus> {
    ProcessGroup::spawn(&mut command)?.wait().await
}

/// A running command with its children. If this is dropped while the command runs, all of them get SIGKILL.
#[derive(Debug)]
pub struct ProcessGroup {
    leader: Child,
}

impl ProcessGroup {
    /// Starts the command as the leader of a new group. It inherits no `NOTIFY_SOCKET`.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        // Tools for containers wait until a container has reported there that it is ready.
        if !command.as_std().get_envs().any(|(name, _)| name == "NOTIFY_SOCKET") {
            command.env_remove("NOTIFY_SOCKET");
        }
        let leader = command.process_group(0).kill_on_drop(true).spawn()?;
        Ok(Self { leader })
    }

    /// Waits until the command itself has exited. Cancel safe.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.leader.wait().await
    }

    /// Sends SIGTERM to the group, and SIGKILL when the command has exited or `grace` is over.
    pub async fn terminate(mut self, grace: Duration) {
        let Some(group) = self.id() else { return };
        let _ = killpg(group, Signal::SIGTERM);
        let _ = tokio::time::timeout(grace, self.leader.wait()).await;
        // Also when the leader has exited: processes that it started may still run.
        let _ = killpg(group, Signal::SIGKILL);
        let _ = self.leader.wait().await;
    }

    /// The number of the group. `None` once the leader was reaped, because its number may then be reused.
    pub fn id(&self) -> Option<Pid> {
        let id = i32::try_from(self.leader.id()?).ok()?;
        Some(Pid::from_raw(id))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.id() {
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use nix::sys::signal::kill;
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn killing_a_command_kills_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; wait", file.display())]);
        let waiting = tokio::spawn(status(command));
        let begun = Instant::now();
        let check_deadline = || assert!(begun.elapsed() < Duration::from_secs(60), "timed out");
        let left = loop {
            check_deadline();
            if let Ok(text) = std::fs::read_to_string(&file) {
                break Pid::from_raw(text.trim().parse().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        assert!(kill(left, None).is_ok(), "it runs");
        waiting.abort();
        // Its new parent may take a moment to reap it.
        let runs = || std::fs::read_to_string(format!("/proc/{left}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
        while runs() {
            check_deadline();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(status(Command::new("true")).await.unwrap().success());
    }
}
