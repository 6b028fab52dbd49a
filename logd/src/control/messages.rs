//! Arguments and results of the commands on the control socket. Their JSON form is used by commands of other
//! versions.

use std::collections::BTreeSet;
use std::path::PathBuf;

pub use ec_wire::daemons::logd::NodeLogs;
use serde::{Deserialize, Serialize};

pub use crate::read::known::Files;
pub use crate::subscriptions::programs::{Records, RecordsArgs};

/// The name of this program for control sockets, reports and data directories.
pub const PROGRAM: &str = "logd";

/// The nodes to query; by default this one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LogsArgs {
    /// Every node of the cluster.
    #[serde(default)]
    pub all: bool,
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// The records that a subscriber no longer needs: those below `next`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AcknowledgeArgs {
    pub log: String,
    pub subscriber: String,
    pub next: u64,
}

/// The logs that a node takes lines for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Inputs {
    /// `None` until the daemon has applied a configuration.
    pub logs: Option<Vec<String>>,
}

/// The directories of aggregated files that a manager has given up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub lost: BTreeSet<PathBuf>,
}

/// The files that fit a manager's `logfile` and are not recorded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FormerFilesAnswer {
    /// The number of files that this command has recorded.
    pub adopted: usize,
    /// The number of the others, and the first of them.
    pub unrecorded: usize,
    pub files: Vec<FormerFile>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FormerFile {
    pub path: PathBuf,
    /// Its name has a node and a log that the manager knows.
    pub known: bool,
    /// The operator has decided to keep it.
    pub kept: bool,
}

/// A change of a subscriber.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SubscriberArgs {
    /// `add` or `remove`.
    pub action: String,
    pub subscriber: String,
    /// All if empty.
    #[serde(default)]
    pub logs: Vec<String>,
    /// All if empty.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// For `add`: skip the records that exist.
    #[serde(default)]
    pub at_end: bool,
}

/// A file of `check-mount` that another node should check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProbeArgs {
    pub node: String,
    /// The same on both nodes.
    pub path: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProbeResult {
    /// Another process holds the file's lock.
    pub held: bool,
    /// The first bytes of the file.
    pub content: Vec<u8>,
}
