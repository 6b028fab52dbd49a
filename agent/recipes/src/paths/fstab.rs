//! `/etc/fstab`, with `findmnt --verify`. Only a line that cannot be parsed is an error: a device may be attached later.

use std::path::Path;

use agent_machine::program::attempt;

use super::flaw::Flaw;

/// Warnings that repeat another one, or that follow from any change of the file.
const NOISE: [&str; 2] = ["cannot detect on-disk filesystem type", "your fstab has been modified"];

pub(super) fn check(file: &Path) -> Vec<Flaw> {
    let Ok(output) = attempt(&["findmnt", "--verify", "--tab-file", &file.to_string_lossy()]) else {
        return Vec::new();
    };
    let mut flaws: Vec<Flaw> = output.stderr.lines().filter_map(|line| parse_error(file, line)).collect();
    // Each mount point is followed by its messages.
    let mut target = "";
    for line in output.stdout.lines() {
        match line.trim_start().strip_prefix("[E] ").or(line.trim_start().strip_prefix("[W] ")) {
            Some(message) if NOISE.iter().any(|noise| message.starts_with(noise)) => {}
            Some(message) => flaws.push(Flaw::warning(file, format!("{target}: {message}"))),
            None if line.starts_with(' ') => {}
            None => target = line,
        }
    }
    flaws
}

fn parse_error(file: &Path, line: &str) -> Option<Flaw> {
    let (_, rest) = line.split_once("parse error at line ")?;
    let number = rest.split(' ').next()?.parse().ok()?;
    Some(Flaw::error(file, "mount cannot parse this line, and ignores it").in_line(number))
}
