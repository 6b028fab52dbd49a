//! The units that ran before a maintenance, whether or not a service declares them.
//!
//! Invariant: a unit stays on record until it is inactive, so a command that is repeated cannot hide what its first run
//! has broken. The client excuses the units that failed before the machine's turn.
//!
//! Non-goal: units that have ended without a failure. Many run only on demand.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ec_wire::maintenance::FailingServices;

use super::files::{read_record, write_record};
use super::{Obstacle, has_systemd};
use crate::systemctl;

/// Selects each loaded service, socket and mount.
const WATCHED: &[&str] = &["--all", "--type=service,socket,mount"];

/// `former-units.json` in the agent's data directory.
#[derive(Clone)]
pub struct FormerUnits(PathBuf);

impl FormerUnits {
    pub fn new(data: &Path) -> Self {
        Self(data.join("former-units.json"))
    }

    /// Records the active units, before a command or a reboot.
    pub fn note(&self) -> Result<(), Obstacle> {
        if !has_systemd() {
            return Ok(());
        }
        let known: BTreeSet<String> = read_record(&self.0);
        let mut units = systemctl::active_states(WATCHED)?;
        units.retain(|name, state| state == "active" || (state != "inactive" && known.contains(name)));
        write_record(&self.0, &Vec::from_iter(units.keys()))
    }

    /// Returns those that have failed or have yet to start, under names that no service can have.
    pub fn failing(&self) -> Result<FailingServices, Obstacle> {
        let known: BTreeSet<String> = read_record(&self.0);
        let mut failing = FailingServices::new();
        if known.is_empty() {
            return Ok(failing);
        }
        // After a boot, a unit is inactive while its start waits for other units.
        let jobs = systemctl::run(&["list-jobs", "--full", "--no-legend"])?.stdout;
        for (name, state) in systemctl::active_states(WATCHED)?.iter().filter(|(name, _)| known.contains(*name)) {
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
