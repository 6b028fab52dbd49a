//! Root's quadlets: the files in `/etc/containers/systemd`, from which Podman's generator makes systemd units.
//!
//! The generator says what the files mean. systemd and Podman say what runs.
//!
//! Invariants: only `fetch` contacts a registry. No step deletes an image, a named volume or a network. A quadlet of which
//! the service installs no file is restarted only together with a unit that it requires.
//!
//! Non-goal: the quadlets of other users.

mod check;
mod definition;
mod fetch;
mod generator;
mod podman;
mod probe;
mod prove;
mod reload;
mod units;
mod unloaded;

use std::collections::BTreeSet;

use agent_core::{Discrepancy, RecipeProperties};
use agent_machine::error::Result;

pub use self::probe::CRASHED;
pub use self::unloaded::may_take_over_container;
use crate::recipe::Recipe;
use crate::step::Step;

pub(crate) struct Quadlets;

impl Recipe for Quadlets {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties { runs_containers: true, ..RecipeProperties::default() }
    }

    fn check(&self, step: &Step) -> Result {
        check::check(step)
    }

    fn fetch(&self, step: &Step) -> Result {
        fetch::fetch(step)
    }

    fn reload(&self, step: &Step) -> Result {
        reload::reload(step)
    }

    fn probe(&self, step: &Step) -> Result {
        probe::probe(step)
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        prove::prove(step)
    }

    fn unloaded(&self, planned: &[String], paths: &BTreeSet<String>) -> Option<BTreeSet<String>> {
        // Podman may not be installed yet. The steps report other errors before they stop a container.
        Some(unloaded::unloaded_by_containers(planned, paths).unwrap_or_default())
    }
}

/// Whether a file makes containers run. Such a quadlet cannot be disabled.
pub fn starts_containers(path: &str) -> bool {
    [".container", ".pod", ".kube"].iter().any(|ending| path.ends_with(ending))
}
