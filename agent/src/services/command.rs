//! Runs one command of `agent.toml`, so that it can neither block the agent nor flood it with output.
//!
//! Each command gets a process group of its own. At the timeout, or when the agent has to end, the whole group
//! gets SIGTERM, then SIGKILL.
//! Only the end of the output is kept, because that is where tools report what went wrong. A daemon that the
//! command leaves behind may keep the output pipe open: once the command itself has exited, only what is
//! buffered in the pipe is still read. The rest goes to a `cat` that outlives the agent, because a write to a closed pipe
//! would kill the daemon.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use agent_machine::output::Tail;
use agent_machine::transcript::Transcript;
use ec_daemon::os::process_group::ProcessGroup;
use ec_wire::{NOT_FOUND_STATUS, StepReport};
use tokio::net::unix::pipe;
use tokio::process::Command;

use super::leftover::Running;
use crate::stop::Stop;

/// How long a command has between SIGTERM and SIGKILL.
pub(crate) const TERM_GRACE: Duration = Duration::from_secs(2);
/// Begins the line that the agent puts before the output of a failed `verify`.
pub(super) const NOT_HELD: &str = "did not hold";
/// The agent's variables that a service's commands must not see.
pub(super) const CREDENTIALS: [&str; 3] = ["ECCFG_PASSWORD", "ECCFG_PROXY", "ECCFG_TOKEN"];

/// When a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Before the checks, before the reload, or after it.
    Setup,
    /// Before the exchange, on the staged tree.
    Check,
    /// After the checks, on the staged tree.
    Fetch,
    /// After the exchange.
    Reload,
    /// After the reload.
    Verify,
    /// Between updates.
    Health,
    /// On request, between updates.
    Run,
}

impl Role {
    /// The name in reports, and in `EC_STEP`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Setup => "setup",
            Role::Check => "check",
            Role::Fetch => "fetch",
            Role::Reload => "reload",
            Role::Verify => "verify",
            Role::Health => "health",
            Role::Run => "run",
        }
    }

    /// The variables that every command gets.
    pub(crate) fn variables(self, node: &str, service: &str, wc: &Path) -> Vec<(String, OsString)> {
        vec![
            ("EC_NODE".into(), node.into()),
            ("EC_SERVICE".into(), service.into()),
            ("EC_STEP".into(), self.name().into()),
            ("EC_WC".into(), wc.into()),
        ]
    }
}

/// A command that is ready to run.
#[derive(Debug)]
pub(crate) struct CommandLine {
    pub(crate) service: String,
    pub(crate) role: Role,
    /// The program and its arguments.
    pub(crate) argv: Vec<OsString>,
    /// `argv[0]` as the process sees it, where that differs.
    pub(crate) arg0: Option<String>,
    /// Added to the agent's own environment.
    pub(crate) env: Vec<(String, OsString)>,
    pub(crate) cwd: PathBuf,
    pub(crate) timeout: Duration,
    /// The agent's data directory, where the running command is [recorded](super::leftover).
    pub(crate) data: Option<PathBuf>,
}

impl CommandLine {
    /// Runs the command until it exits or times out. Every outcome, also a failed start, is a report and not
    /// an error.
    pub(crate) async fn run(&self, stop: &Stop) -> StepReport {
        self.run_within(self.timeout, stop).await
    }

    /// Runs the command with what is left of its timeout after earlier runs.
    pub(crate) async fn run_within(&self, remaining: Duration, stop: &Stop) -> StepReport {
        self.run_into(Tail::default(), remaining, stop).await
    }

    /// Runs the command, and adds its output to a transcript as it comes.
    pub(crate) async fn run_transcribed(&self, transcript: &Transcript, stop: &Stop) -> StepReport {
        let report = self.run_into(Tail::copying_to(transcript.clone()), self.timeout, stop).await;
        transcript.end_line();
        report
    }

    async fn run_into(&self, tail: Tail, remaining: Duration, stop: &Stop) -> StepReport {
        let begun = Instant::now();
        let mut report = StepReport {
            service: self.service.clone(),
            step: self.role.name().to_owned(),
            ok: false,
            exit: None,
            duration_ms: 0,
            output: String::new(),
        };
        let mut running = self.data.as_deref().map(Running::begin);
        match self.spawn() {
            Ok((group, output)) => {
                running.iter_mut().zip(group.id()).for_each(|(running, pid)| running.started(pid));
                self.supervise(group, output, tail, remaining, stop, &mut report).await;
            }
            Err(cause) => {
                report.exit = (cause.kind() == io::ErrorKind::NotFound).then_some(NOT_FOUND_STATUS);
                report.output = cannot_start(&self.name(), &cause);
            }
        }
        report.duration_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        report
    }

    fn name(&self) -> String {
        self.argv.first().map(|program| program.to_string_lossy().into_owned()).unwrap_or_default()
    }

    fn spawn(&self) -> io::Result<(ProcessGroup, pipe::Receiver)> {
        let argv = agent_recipes::resolved(self.argv.as_slice());
        let Some((program, arguments)) = argv.split_first() else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the command is empty"));
        };
        let (reader, writer) = io::pipe()?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&self.cwd).stdin(Stdio::null());
        command.stdout(writer.try_clone()?).stderr(writer);
        if let Some(arg0) = &self.arg0 {
            command.arg0(arg0);
        }
        for secret in CREDENTIALS {
            command.env_remove(secret);
        }
        // Tests kill the agent, not its commands.
        command.env_remove("ECCFG_FAULT");
        command.envs(self.env.iter().map(|(key, value)| (key, value)));
        let group = ProcessGroup::spawn(&mut command)?;
        Ok((group, pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?))
    }

    async fn supervise(
        &self,
        mut group: ProcessGroup,
        output: pipe::Receiver,
        mut tail: Tail,
        remaining: Duration,
        stop: &Stop,
        report: &mut StepReport,
    ) {
        let ended = tokio::select! {
            exited = read_until_exit(&mut group, &output, &mut tail) => Ok(exited),
            () = tokio::time::sleep(remaining) => Err(format!("ended after its timeout of {:?}", self.timeout)),
            () = stop.expired() => Err("ended, because the agent stops".to_owned()),
        };
        match ended {
            Ok(Ok(status)) => {
                report.ok = status.success();
                report.exit = status.code();
                if !tail.drain(&output) {
                    discard_rest(output);
                }
                if let Some(signal) = std::os::unix::process::ExitStatusExt::signal(&status) {
                    tail.note(&format!("ended by signal {signal}"));
                }
            }
            Ok(Err(cause)) => tail.note(&format!("cannot wait for it: {cause}")),
            Err(why) => {
                group.terminate(TERM_GRACE).await;
                tail.drain(&output);
                tail.note(&why);
            }
        }
        report.output = tail.into_text();
    }
}

/// Why a program could not be started.
pub(super) fn cannot_start(program: &str, cause: &io::Error) -> String {
    let hint = match program.split_whitespace().collect::<Vec<_>>()[..] {
        _ if cause.kind() != io::ErrorKind::NotFound => String::new(),
        // The command line was written as one string.
        [first, second, ..] => format!("; each word is a string of its own: [\"{first}\", \"{second}\", …]"),
        _ => "; the program is not installed, or not on the agent's PATH".to_owned(),
    };
    format!("cannot start {program}: {cause}{hint}")
}

/// Why a command has failed, in one line. `None` if it has not.
pub(crate) fn why_failed(report: &StepReport) -> Option<String> {
    let status = report.exit.map(|exit| format!("exit status {exit}"));
    (!report.ok).then(|| reason_in(report).map(str::to_owned).or(status).unwrap_or_default())
}

/// Whether a line of a program's output or log looks like the reason for a failure.
pub(crate) fn is_complaint(line: &str) -> bool {
    const WORDS: [&str; 8] = ["error", "emerg", "alert", "fatal", "fail", "invalid", "unknown", "bad "];
    let line = line.to_ascii_lowercase();
    WORDS.iter().any(|word| line.contains(word))
}

/// The line of a failed command's output that says why. Many programs end with a summary such as "test failed".
fn reason_in(report: &StepReport) -> Option<&str> {
    // A command that was ended has the agent's remark at the end.
    let mut own_lines = report.output.lines().filter(|line| !line.starts_with(NOT_HELD));
    let found = own_lines.find(|line| is_complaint(line)).filter(|_| report.exit.is_some());
    // Such a line only announces the reason.
    let found = found.map(|line| own_lines.next().filter(|_| line.ends_with("errors:")).map_or(line, str::trim));
    found.or_else(|| report.output.lines().next_back())
}

/// Has what the command's descendants still write read and dropped, until the last of them has closed the pipe.
fn discard_rest(output: pipe::Receiver) {
    let started = output.into_blocking_fd().and_then(|pipe| {
        let mut cat = Command::new("cat");
        cat.stdin(pipe).stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/").process_group(0).spawn()
    });
    if let Err(error) = started {
        tracing::warn!(%error, "cannot start cat: a program that the command has left running dies when it prints");
    }
}

/// Reads the command's output until the command exits.
async fn read_until_exit(group: &mut ProcessGroup, output: &pipe::Receiver, tail: &mut Tail) -> io::Result<ExitStatus> {
    let mut open = true;
    loop {
        tokio::select! {
            status = group.wait() => return status,
            ready = output.readable(), if open => {
                ready?;
                open = tail.read(output);
                // Output without end must not keep the timeout, or other tasks, from their turn.
                tokio::task::yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use agent_machine::output::OUTPUT_LIMIT_BYTES;

    use super::*;

    fn shell(script: &str, timeout: Duration) -> CommandLine {
        CommandLine {
            service: "web".into(),
            role: Role::Check,
            argv: ["sh", "-c", script].map(OsString::from).to_vec(),
            arg0: None,
            env: vec![("EC_TEST".into(), "here".into())],
            cwd: "/".into(),
            timeout,
            data: None,
        }
    }

    const LONG: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn reason_is_the_first_error() {
        let failed = shell("false", LONG).run(&Stop::never()).await;
        for (output, exit, expected) in [
            (
                "nginx: [emerg] unknown directive \"x\" in a:1\nnginx: test failed",
                Some(1),
                "nginx: [emerg] unknown directive \"x\" in a:1",
            ),
            ("checking\nnot good", Some(1), "not good"),
            ("error: slow\nended after its timeout of 1s", None, "ended after its timeout of 1s"),
        ] {
            let report = StepReport { exit, output: output.to_owned(), ..failed.clone() };
            assert_eq!(reason_in(&report), Some(expected));
        }
    }

    #[tokio::test]
    async fn output_and_exit_status_are_reported() {
        let report = shell("echo $EC_TEST; echo broken >&2; exit 3", LONG).run(&Stop::never()).await;
        assert_eq!((report.ok, report.exit, report.output.as_str()), (false, Some(3), "here\nbroken"));
    }

    #[tokio::test]
    async fn long_output_keeps_its_end() {
        let report = shell("yes line | head -n 100000; echo last", LONG).run(&Stop::never()).await;
        assert!(
            report.ok && report.output.starts_with("[…]") && report.output.ends_with("\nlast"),
            "{}",
            report.output.len()
        );
        assert!(report.output.len() <= OUTPUT_LIMIT_BYTES + "[…]\n".len());
    }

    #[tokio::test]
    async fn timeout_kills_the_process_group() {
        // The shell ignores SIGTERM and its child holds the pipe; neither may block the agent.
        let report = shell("trap '' TERM; echo begun; sleep 1000 & wait; wait", Duration::from_secs(3))
            .run(&Stop::never())
            .await;
        assert!(!report.ok && report.output.starts_with("begun\n"), "{report:?}");
        assert!(report.output.contains("timeout"), "{report:?}");
    }

    #[tokio::test]
    async fn daemon_left_behind_does_not_block() {
        let report = shell("setsid sleep 30 & echo started", Duration::from_secs(25)).run(&Stop::never()).await;
        assert_eq!((report.ok, report.output.as_str()), (true, "started"));
    }

    #[tokio::test]
    async fn daemon_left_behind_may_print() {
        let dir = tempfile::tempdir().unwrap();
        let (go, done) = (dir.path().join("go"), dir.path().join("done"));
        let script = format!("(until test -e {go:?}; do sleep 0.01; done; yes | head -c 1000000 && touch {done:?}) &");
        assert!(shell(&script, LONG).run(&Stop::never()).await.ok);
        std::fs::write(go, "").unwrap();
        let begun = Instant::now();
        while !done.exists() {
            assert!(begun.elapsed() < LONG, "the program has died, or blocks");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn missing_program_fails_the_step() {
        let mut step = shell("", LONG);
        step.argv = vec!["/nonexistent/program".into()];
        let report = step.run(&Stop::never()).await;
        assert!(!report.ok && report.output.starts_with("cannot start /nonexistent/program:"), "{report:?}");
        step.argv = vec!["systemctl reload nginx".into()];
        let report = step.run(&Stop::never()).await;
        assert!(report.output.ends_with("a string of its own: [\"systemctl\", \"reload\", …]"), "{report:?}");
    }
}
