//! Runs `systemctl`. Arguments are given without the program.
//!
//! The blocking functions have no timeout, because a recipe's step has its own. The others serve the agent's loop.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use ec_daemon::os::program_error::{ProgramError, succeeded};
use ec_wire::actions::Verb;

use crate::error::Result;
use crate::has_systemd;
use crate::program::{self, Output, print};

pub const PROGRAM: &str = "systemctl";
/// systemd answers from memory, in some milliseconds. During a boot or a `daemon-reload` it can take many seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// systemd kills a unit that has not stopped after 90 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(100);

/// If it fails, its messages are the error.
pub fn run(arguments: &[&str]) -> Result<Output> {
    program::run(&[&[PROGRAM], arguments].concat())
}

/// A failure is no error.
pub fn attempt(arguments: &[&str]) -> Result<Output> {
    program::attempt(&[&[PROGRAM], arguments].concat())
}

/// Like [`run`], with times printed in UTC.
pub fn run_in_utc(arguments: &[&str]) -> Result<Output> {
    program::run(&[&["env", "TZ=UTC", PROGRAM], arguments].concat())
}

/// Applies a verb with its options to units, and notes that in the step's report. Does nothing without units.
pub fn act(verb: &[&str], units: &[String]) -> Result {
    if units.is_empty() {
        return Ok(());
    }
    let units: Vec<&str> = units.iter().map(String::as_str).collect();
    run(&[verb, &["--"], &units].concat())?;
    if let Some(done) = verb.first().copied().and_then(Verb::of_systemctl) {
        print(&done.marked());
    }
    Ok(())
}

/// Makes systemd read the files of all units again.
pub fn daemon_reload() -> Result {
    run(&["daemon-reload"]).map(drop)
}

/// False also if systemd does not answer.
pub fn is_active(unit: &str) -> bool {
    run(&["is-active", unit]).is_ok()
}

/// Returns the value of one property of a unit.
pub fn property(unit: &str, name: &str) -> Result<String> {
    Ok(run(&["show", "--value", &format!("--property={name}"), "--", unit])?.stdout.trim().to_owned())
}

/// Returns the `ActiveState` of each unit that these options of `list-units` select.
pub fn active_states(options: &[&str]) -> Result<BTreeMap<String, String>> {
    let mut states = BTreeMap::new();
    for line in run(&[&["list-units"], options, &["--full", "--plain", "--no-legend"]].concat())?.stdout.lines() {
        if let [name, _, state, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            states.insert(name.to_owned(), state.to_owned());
        }
    }
    Ok(states)
}

/// Returns the release of systemd, if it is installed.
pub fn version() -> Option<u32> {
    attempt(&["--version"]).ok()?.stdout.split_whitespace().nth(1)?.parse().ok()
}

/// Returns a command that the caller runs like those of a service.
pub fn command_line(arguments: &[&str], units: &[String]) -> Vec<String> {
    let words = [&[PROGRAM], arguments].concat();
    words.into_iter().map(str::to_owned).chain(units.iter().cloned()).collect()
}

/// Returns whether the request has succeeded, and logs a failure. Does nothing on a machine without systemd.
pub async fn change(arguments: &[&str]) -> bool {
    if !has_systemd() {
        return false;
    }
    let result = request(arguments).await;
    result.inspect_err(|error| tracing::warn!(%error, "systemctl {} has failed", arguments.join(" "))).is_ok()
}

/// Returns its output.
pub async fn request(arguments: &[&str]) -> std::result::Result<String, ProgramError> {
    let argv = command_line(&[&["--no-ask-password"], arguments].concat(), &[]);
    let output = output_within(&argv, REQUEST_TIMEOUT).await.map_err(ProgramError::Io)?;
    succeeded(&output)?;
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

/// The output of a whole command line, which may begin with `sudo`. Its status is ignored, because `is-system-running`
/// fails for most states. `None` if there is no output.
pub(crate) async fn answer(argv: &[String]) -> Option<String> {
    let output = output_within(argv, ANSWER_TIMEOUT).await.ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned()).filter(|text| !text.is_empty())
}

async fn output_within(argv: &[String], timeout: Duration) -> io::Result<std::process::Output> {
    let mut command = tokio::process::Command::new(&argv[0]);
    command.args(&argv[1..]).stdin(Stdio::null()).kill_on_drop(true);
    tokio::time::timeout(timeout, command.output()).await?
}
