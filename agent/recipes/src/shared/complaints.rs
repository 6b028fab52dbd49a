//! What a daemon logs when it goes on without a part of its configuration.
//!
//! A complaint is only a warning of an update. The journal may no longer show whether the former files caused it too.

use std::time::Duration;

use agent_core::{Cause, Discrepancy};
use agent_machine::journal;

use super::discrepancy;

/// Returns the first line with each of these marks that the units of a pattern have logged since their reload.
pub(crate) fn since(reloaded: Option<Duration>, units: &str, marks: &[&str]) -> Vec<Discrepancy> {
    let Some(reloaded) = reloaded else { return Vec::new() };
    let logged = journal::complete(units, reloaded);
    let mut found = Vec::new();
    for mark in marks {
        let Some(line) = logged.lines().find(|line| line.contains(mark)) else { continue };
        let message = format!("a part of the configuration is not in force: {}", line.trim_end_matches('.'));
        let remedy = format!("correct what `journalctl -u '{units}'` reports");
        found.push(discrepancy(Cause::NotLoaded, (*mark).to_owned(), message, remedy));
    }
    found
}
