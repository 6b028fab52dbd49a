//! The files of OpenSSH's server, with `sshd -t`.

use std::path::Path;

use agent_machine::program::attempt;

use super::flaw::{Flaw, says_nothing};
use crate::shared::sshd;
use crate::shared::sshd::config::MAIN;

/// sshd says this last of all while it does not run, because systemd then removes the directory.
const NOT_RUNNING: &str = "Missing privilege separation directory";

pub(super) fn check(file: &Path) -> Vec<Flaw> {
    let Some(mut flaws) = test(Path::new(MAIN)) else { return Vec::new() };
    if file == Path::new(MAIN) || says_nothing(file) {
        return flaws;
    }
    if sshd::reads(file) {
        // sshd ends at the first file with an error. Only the lines of a part can be judged without the rest.
        flaws.extend(test(file).into_iter().flatten().filter(|flaw| flaw.line.is_some()));
    } else {
        flaws.push(Flaw::warning(file, format!("no Include of {MAIN} matches this name, so sshd ignores the file")));
    }
    flaws
}

/// Returns `None` on a machine without sshd.
fn test(file: &Path) -> Option<Vec<Flaw>> {
    let output = attempt(&["sshd", "-t", "-f", &file.to_string_lossy()]).ok()?;
    let is_accepted = output.is_success || output.stderr.contains(NOT_RUNNING);
    let mut flaws: Vec<Flaw> = output.stderr.lines().filter_map(|line| complaint(line, is_accepted)).collect();
    if !is_accepted && !flaws.iter().any(Flaw::is_error) {
        flaws.push(Flaw::error(file, output.stderr.lines().next_back().unwrap_or("sshd refuses it")));
    }
    Some(flaws)
}

/// Reads `FILE line NUMBER: MESSAGE`. Some messages have a colon after the file.
fn complaint(line: &str, is_accepted: bool) -> Option<Flaw> {
    let (file, rest) = line.split_once(" line ")?;
    let (number, message) = rest.split_once(": ")?;
    let file = Path::new(file.trim_end_matches(':'));
    let is_advice =
        is_accepted || message.starts_with("Deprecated option") || message.starts_with("Unsupported option");
    let flaw = if is_advice { Flaw::warning(file, message) } else { Flaw::error(file, message) };
    Some(flaw.in_line(number.parse().ok()?))
}
