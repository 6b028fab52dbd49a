//! The units that ran before a maintenance, whether or not a service declares them.
//!
//! Invariant: a unit stays on record until it is inactive, so a command that is repeated cannot hide what its first run
//! has broken. The client excuses the units that failed before the machine's turn.
//!
//! Non-goal: units that have ended without a failure. Many run only on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ec_wire::maintenance::FailingServices;

use super::firewall::{read_record, write_record};
use super::{Obstacle, has_systemd};
use crate::recipe_steps::run_program;

/// `former-units.json` in the agent's data directory.
#[derive(Clone)]
pub(crate) struct FormerUnits(PathBuf);

impl FormerUnits {
    pub(crate) fn new(data: &Path) -> Self {
        Self(data.join("former-units.json"))
    }

    /// Records the active units, before a command or a reboot.
    pub(crate) fn note(&self) -> Result<(), Obstacle> {
        if !has_systemd() {
            return Ok(());
        }
        let known: BTreeSet<String> = read_record(&self.0);
        let mut units = active_states()?;
        units.retain(|name, state| state == "active" || (state != "inactive" && known.contains(name)));
        write_record(&self.0, &Vec::from_iter(units.keys()))
    }

    /// Returns those that have failed or have yet to start, under names that no service can have.
    pub(crate) fn failing(&self) -> Result<FailingServices, Obstacle> {
        let known: BTreeSet<String> = read_record(&self.0);
        let mut failing = FailingServices::new();
        if known.is_empty() {
            return Ok(failing);
        }
        // After a boot, a unit is inactive while its start waits for other units.
        let jobs = run_program(&["systemctl", "list-jobs", "--full", "--no-legend"])?.stdout;
        for (name, state) in active_states()?.iter().filter(|(name, _)| known.contains(*name)) {
            let why = if state == "failed" {
                format!("it ran before the maintenance; see `systemctl status {name}`")
            } else if state == "activating" || jobs.split_whitespace().any(|word| word == name) {
                "it ran before the maintenance, and has not finished starting".to_owned()
            } else {
                continue;
            };
            failing.insert(format!("the unit {name}"), why);
        }
        Ok(failing)
    }
}

/// Returns the `ActiveState` of each loaded service, socket and mount.
fn active_states() -> Result<BTreeMap<String, String>, Obstacle> {
    let list = ["systemctl", "list-units", "--all", "--type=service,socket,mount", "--full", "--plain", "--no-legend"];
    let mut states = BTreeMap::new();
    for line in run_program(&list)?.stdout.lines() {
        if let [name, _, state, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            states.insert(name.to_owned(), state.to_owned());
        }
    }
    Ok(states)
}
