//! The journal of a unit.

use std::time::Duration;

use super::program::{journal, journal_matching, run};

/// systemd's own lines about a failure are about five of these.
const LINES: usize = 15;

/// Returns the last lines that a unit has logged since an uptime, below a heading. Empty if there are none.
/// The caller masks secrets.
pub fn last_lines(unit: &str, since: Duration) -> String {
    let text = complete(unit, since);
    let lines: Vec<&str> = text.lines().filter(|line| !is_podman_routine(line)).collect();
    if lines.is_empty() {
        return String::new();
    }
    format!("the journal of {unit} ends with:\n  {}", lines[lines.len().saturating_sub(LINES)..].join("\n  "))
}

/// Returns what the processes of a unit have logged since an uptime, without systemd's lines about the unit.
pub fn own_lines(unit: &str, since: Duration) -> String {
    journal_matching(&format!("_SYSTEMD_UNIT={unit}"), since)
}

/// Returns what units have logged since an uptime, with the lines that journald had not read yet.
pub fn complete(units: &str, since: Duration) -> String {
    let _ = run(&["timeout", "3", "journalctl", "--sync"]);
    journal(units, since)
}

/// Podman logs so many lines for each start that they would displace the container's own.
fn is_podman_routine(line: &str) -> bool {
    let is_event = line.split(' ').nth(4).is_some_and(|word| word.starts_with("m=+"));
    let is_id = line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_event || is_id || (line.starts_with("conmon ") && line.contains("<nwarn>"))
}
