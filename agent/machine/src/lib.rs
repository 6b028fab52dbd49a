//! The parts of the operating system that services need, each behind its own tools: systemd, packages, accounts,
//! directories and processes. A function that is not `async` blocks.
//!
//! Invariants: every function is idempotent, and none deletes a user, a home or a directory. No other crate of the agent
//! names `systemctl` as a program.
//!
//! Non-goals: knowing which service needs what, or what the agent has done before. The core knows that.

pub mod accounts;
pub mod directories;
pub mod enabled;
pub mod error;
pub mod files;
pub mod former_units;
pub mod journal;
pub mod mask;
pub mod output;
pub mod packaged;
pub mod packages;
pub mod processes;
pub mod program;
pub mod sockets;
pub mod systemctl;
pub mod systemd;
pub mod tmpfiles;
pub mod transcript;
pub mod unit;

use std::path::Path;

pub use agent_core::work::prerequisites::Obstacle;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;

use crate::error::Error;

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self::refused(Chain(&error).to_string())
    }
}

/// Runs work of this crate beside the agent's loop.
pub async fn perform<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Obstacle> + Send + 'static,
) -> Result<T, Obstacle> {
    blocking(work).await.map_err(|error| Obstacle::Temporary(error.to_string()))?
}

/// Whether a program is on the `PATH`.
pub fn has_program(name: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|directory| directory.join(name).is_file())
}

/// Whether systemd is the service manager (`sd_booted(3)`).
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}
