//! Runs the programs of a service and of systemd.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use super::processes::time_at;
use crate::error::{Error, Result, fail};

pub struct Output {
    pub is_success: bool,
    pub stdout: String,
    pub stderr: String,
}

/// Adds lines to the step's report.
pub fn print(text: &str) {
    if !text.trim().is_empty() {
        let _ = writeln!(io::stderr(), "{}", text.trim_end());
    }
}

/// Runs a program, which may fail.
pub fn attempt(argv: &[&str]) -> Result<Output> {
    collect(argv, command(argv))
}

/// Runs a program. If it fails, its messages are the error.
pub fn run(argv: &[&str]) -> Result<Output> {
    succeeded(argv, attempt(argv)?)
}

/// The same with this standard input.
pub fn run_with_input(argv: &[&str], input: &str) -> Result<Output> {
    let cannot_write = |error| Error::file("write to", &std::env::temp_dir(), error);
    let mut file = tempfile::tempfile().map_err(cannot_write)?;
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).map_err(cannot_write)?;
    let mut command = command(argv);
    command.stdin(file);
    succeeded(argv, collect(argv, command)?)
}

/// Runs a program that prints its messages only to a terminal, and returns them.
pub fn run_on_terminal(argv: &[&str]) -> Result<String> {
    let Ok(terminal) = nix::pty::openpty(None, None) else { return Ok(run(argv)?.stderr) };
    let cannot_start = |source: io::Error| Error::Start { program: argv[0].to_owned(), source };
    let mut child = command(argv).stderr(terminal.slave).spawn().map_err(cannot_start)?;
    let mut messages = Vec::new();
    // A terminal ends with an error.
    let _ = std::fs::File::from(terminal.master).read_to_end(&mut messages);
    let messages = String::from_utf8_lossy(&messages).replace('\r', "");
    if child.wait().map_err(cannot_start)?.success() { Ok(messages) } else { failed(argv, &messages) }
}

/// What the units that match a pattern have logged since an uptime.
pub fn journal(units: &str, since: Duration) -> String {
    journal_matching(&format!("--unit={units}"), since)
}

/// The same for any argument with which `journalctl` selects lines.
pub(super) fn journal_matching(selection: &str, since: Duration) -> String {
    let since = time_at(since).duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = format!("--since=@{:.3}", since.as_secs_f64());
    let found = run(&["journalctl", "--quiet", "--output=cat", "--lines=1000", selection, &since]);
    found.map(|output| output.stdout).unwrap_or_default()
}

/// Prints why a daemon has given up. Its other lines stay on the machine, because they name its clients.
pub fn print_fatal_messages(units: &str, since: Duration) {
    let is_fatal = |line: &&str| ["fatal:", "Fatal:", "fatal error:", "[ALERT]"].iter().any(|mark| line.contains(mark));
    journal(units, since).lines().filter(is_fatal).take(3).for_each(print);
}

fn command(argv: &[&str]) -> Command {
    let mut command = Command::new(argv[0]);
    command.args(&argv[1..]).stdin(Stdio::null()).current_dir("/").env("LC_ALL", "C");
    command
}

fn collect(argv: &[&str], mut command: Command) -> Result<Output> {
    let output = command.output().map_err(|source| Error::Start { program: argv[0].to_owned(), source })?;
    Ok(Output {
        is_success: output.status.success(),
        stdout: String::from_utf8_lossy_owned(output.stdout),
        stderr: String::from_utf8_lossy_owned(output.stderr),
    })
}

fn succeeded(argv: &[&str], output: Output) -> Result<Output> {
    match (output.is_success, output.stderr.is_empty()) {
        (true, _) => Ok(output),
        (false, true) => failed(argv, &output.stdout),
        (false, false) => failed(argv, &output.stderr),
    }
}

fn failed<T>(argv: &[&str], messages: &str) -> Result<T> {
    match messages.trim() {
        "" => fail(format!("`{}` has failed without a message", argv.join(" "))),
        messages => fail(messages),
    }
}
