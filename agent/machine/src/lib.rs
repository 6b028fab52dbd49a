//! The parts of the operating system that services need, each behind its own tools: packages, accounts, directories,
//! the links that enable units, and the firewall's tables. All of it blocks.
//!
//! Invariants: every function is idempotent, and none deletes a user, a home or a directory.
//!
//! Non-goals: knowing which service needs what, or what the agent has done before. The core knows that.

pub(super) mod accounts;
pub(super) mod directories;
pub(super) mod enabled;
pub(super) mod firewall;
pub(super) mod firewall_reload;
pub(super) mod firewall_restart;
pub(super) mod former_units;
pub(super) mod packages;
pub(super) mod tmpfiles;

use std::path::Path;

pub(crate) use agent_core::work::prerequisites::Obstacle;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;

use super::recipe_steps::StepError;

impl From<StepError> for Obstacle {
    fn from(error: StepError) -> Self {
        Self::refused(Chain(&error).to_string())
    }
}

/// Runs work of this module beside the agent's loop.
pub(super) async fn perform<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Obstacle> + Send + 'static,
) -> Result<T, Obstacle> {
    blocking(work).await.map_err(|error| Obstacle::Temporary(error.to_string()))?
}

/// Whether a program is on the `PATH`.
pub(super) fn has_program(name: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|directory| directory.join(name).is_file())
}

/// Whether systemd is the service manager (`sd_booted(3)`).
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}
