//! What a daemon logs when it goes on without a part of its configuration.
//!
//! A complaint is only a warning of an update. The journal may no longer show whether the former files caused it too.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_core::{Cause, Discrepancy};

use super::journal;

/// Returns the first line with each of these marks that the units of a pattern have logged since their reload.
pub(crate) fn since(reloaded: Option<Duration>, units: &str, marks: &[&str]) -> Vec<Discrepancy> {
    let Some(reloaded) = reloaded else { return Vec::new() };
    let logged = journal::complete(units, reloaded);
    let mut found = Vec::new();
    for mark in marks {
        let Some(line) = logged.lines().find(|line| line.contains(mark)) else { continue };
        found.push(Discrepancy {
            cause: Cause::NotLoaded,
            subject: (*mark).to_owned(),
            committed: String::new(),
            files: BTreeSet::new(),
            message: format!("a part of the configuration is not in force: {}", line.trim_end_matches('.')),
            remedy: format!("correct what `journalctl -u '{units}'` reports"),
        });
    }
    found
}
