//! The parts of the operating system that services need, each behind its own tools: packages, accounts, directories,
//! the links that enable units, and the firewall's tables. All of it blocks.
//!
//! Invariants: every function is idempotent, and none deletes a user, a home or a directory.
//!
//! Non-goals: knowing which service needs what, or what the agent has done before. `update/managed/` knows that.

pub(super) mod accounts;
pub(super) mod directories;
pub(super) mod enabled;
pub(super) mod firewall;
pub(super) mod firewall_reload;
pub(super) mod packages;
pub(super) mod tmpfiles;

use std::path::Path;

use cluster_api::error::Chain;
use cluster_api::sync::blocking;

use super::recipe_steps::StepError;

/// Why the machine does not have what a service needs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("another program uses the package manager")]
    Busy,
    /// A source of packages does not answer. Its address may be wrong, or its mirror may be down.
    #[error("{0}")]
    Unreachable(String),
    /// No fault of a commit, such as a broken package that is in the way.
    #[error("{0}")]
    Temporary(String),
    /// With the output of the tool that has failed, if one has.
    #[error("{why}")]
    Refused { why: String, output: String },
}

impl Obstacle {
    pub(super) fn refused(why: impl Into<String>) -> Self {
        Self::Refused { why: why.into(), output: String::new() }
    }
}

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
