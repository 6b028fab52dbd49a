//! The events of `eccfg doctor`: the state of every member, and the result of verifying its objects.

use serde::{Deserialize, Serialize};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// No problem.
    Ok,
    /// A possible problem.
    Warn,
    /// Something does not work, or will soon fail.
    Bad,
}

/// An event of a check of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DoctorLine {
    /// The progress of a server that verifies its objects.
    Progress {
        /// The server.
        node: String,
        /// The repository that is being verified.
        repo: String,
        /// The number of objects verified so far.
        objects: u64,
        /// Their total size.
        bytes: u64,
    },
    /// The result of one check.
    Finding {
        /// The node that was checked.
        node: String,
        /// The name of the check.
        check: String,
        /// The severity.
        level: Level,
        /// The result as text.
        #[serde(rename = "words")]
        message: String,
    },
    /// The check is complete.
    End {
        /// The number of findings with level `bad`.
        bad: u32,
        /// The number of findings with level `warn`.
        warned: u32,
    },
}

/// The state of a server as it reports it to another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkup {
    pub version: String,
    pub wall_ms: u64,
    /// The leader that the server knows.
    pub leader: Option<String>,
    /// The last log index that was applied.
    pub applied: u64,
    /// Why the server is not ready; `None` when it is.
    pub not_ready: Option<String>,
    /// Why the server has stopped serving and rebuilds itself.
    pub out: Option<String>,
    /// Why the server cannot determine which replica is correct.
    pub disputed: Option<String>,
    /// The free disk space, if known.
    pub free_bytes: Option<u64>,
    /// The free disk space below which the server is read-only.
    pub reserve_bytes: u64,
}

/// An event of a server that checks itself for another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum CheckupEvent {
    Checkup(Checkup),
    /// The progress of verifying its objects.
    Progress {
        /// The repository that is being verified.
        repo: String,
        /// The number of objects verified so far.
        objects: u64,
        /// Their total size.
        bytes: u64,
    },
    /// All objects were verified.
    Objects {
        objects: u64,
        /// Their total size.
        bytes: u64,
        /// Descriptions of the first damaged objects.
        problems: Vec<String>,
    },
    /// The server could not be reached, or could not read its data.
    Failed {
        why: String,
    },
}
