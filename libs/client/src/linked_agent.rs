//! The agent's code in this binary, as the command line calls it. The binary passes it in, so neither crate imports the other.
//!
//! [`crate::local_agent`] reaches the running agent, which is another process.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use config_documents::Files;
use ec_daemon::http_server::MetricsOptions;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::proxy::ProxySetting;
use repos::worktree::WorktreeError;

use crate::adoption::{Found, Search};

/// The agent's entry points.
#[derive(Clone, Copy, Debug)]
pub struct LinkedAgent {
    /// Runs the agent until the shutdown is triggered.
    pub run: fn(Options, Shutdown) -> Running,
    /// Compares directories of this machine with what the node gets from a tree. Blocks.
    pub search: fn(&dyn Files, &Search) -> Outcome<Found>,
    /// Deletes and writes the files in the working copy with this root. Blocks.
    pub write: fn(&Path, &Found) -> Outcome<()>,
}

type Running = Pin<Box<dyn Future<Output = Result<(), RunError>>>>;
type Outcome<T> = Result<T, Box<dyn Error>>;

/// What the agent is started with. `boot.toml` or a default stands in for what is absent here.
#[derive(Clone, Debug)]
pub struct Options {
    /// Must be the name in the certificate.
    pub node: Option<String>,
    /// In the order to try.
    pub servers: Vec<String>,
    pub proxy: Option<ProxySetting>,
    /// The working copy's root.
    pub wc: PathBuf,
    /// The directory of `boot.toml` and `agent.toml`.
    pub config: PathBuf,
    /// The directory of the agent's durable state; by default below `/var/lib/eccluster`.
    pub data: Option<PathBuf>,
    /// The directory of the node's key, certificate and CA.
    pub identity: PathBuf,
    pub metrics: MetricsOptions,
}

/// Why the agent cannot start, or had to stop.
#[derive(Debug)]
pub enum RunError {
    /// The command line has its own messages and hints for these.
    Worktree(WorktreeError),
    Other(Box<dyn Error + Send + Sync>),
}
