//! Runs of the commands that services declare: what clients ask the servers for, and what the servers ask agents for.
//!
//! The answers are [`CommandEvent`](crate::CommandEvent)s. Each part is a text of whole lines. A node ends with `ok`
//! if the command has succeeded.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::text::shell_word;

/// The command that runs on one node at a time.
pub const RESTART: &str = "restart";
/// The most output that a node sends for one run.
pub const OUTPUT_LIMIT_BYTES: usize = 1 << 20;
/// The code of the answer of a node that does not have the service.
pub const NO_SERVICE: &str = "no-service";

/// Begins the line under which a run is recorded. No command of a program begins like that.
const LINE_START: &str = "run ";

/// A command of a service, as some nodes have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OfferedCommand {
    /// The service.
    pub service: String,
    /// The command's name.
    pub command: String,
    /// The pattern of each value, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub arguments: BTreeMap<String, String>,
    /// Whether the caller may run it on these nodes.
    pub allowed: bool,
    /// The nodes.
    pub nodes: Vec<String>,
}

/// Asks for a command of a service to be run. It goes to the nodes that all of `nodes`, `group` and `subcluster` select,
/// as far as they are given, and that have the service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RunRequest {
    /// The service.
    pub service: String,
    /// The command's name.
    pub command: String,
    /// Its values, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, String>,
    /// The nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The nodes of this group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The nodes of this subcluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcluster: Option<String>,
    /// All nodes. Required if nothing else selects nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// For `restart`: also start a stopped service, and load edits by hand. It needs `control`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// For `restart`: the service has to run for ten seconds, because other nodes follow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold: bool,
    /// Only check the request, and return the nodes that it would go to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// A run that the servers have accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RunStarted {
    /// The id by which its output is read. Absent for a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The selected nodes that have the service, sorted by name.
    pub nodes: Vec<String>,
}

/// What a server asks an agent to run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOrder {
    pub service: String,
    pub command: String,
    pub values: BTreeMap<String, String>,
    pub force: bool,
    pub hold: bool,
    pub caller: RunCaller,
}

/// What the account behind a run may do. A node may have accepted another plan than the servers know of, so it decides
/// again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCaller {
    pub name: String,
    /// The groups of the account.
    pub groups: BTreeSet<String>,
    /// Whether it has `control` over all files.
    pub controls_all: bool,
    /// Otherwise, the declaring files over which it has `control`, by the subcluster of the node. Paths are those of a
    /// working copy.
    pub controls: BTreeMap<String, BTreeSet<String>>,
}

impl RunRequest {
    /// Returns the line under which the run is recorded, such as `run postfix hold id=4AA11F`.
    pub fn line(&self) -> String {
        let mut words = vec![self.service.clone(), self.command.clone()];
        words.extend(self.values.iter().map(|(name, value)| format!("{name}={value}")));
        if self.force {
            words.push("--force".to_owned());
        }
        let quoted: Vec<_> = words.iter().map(|word| shell_word(word)).collect();
        format!("{LINE_START}{}", quoted.join(" "))
    }
}

impl RunCaller {
    /// Whether the account may run a command on a node of this subcluster. `sources` are the files that declare the command,
    /// and `allow` the groups that it names.
    pub fn may_run(&self, subcluster: &str, sources: &[String], allow: &[String]) -> bool {
        allow.iter().any(|group| self.groups.contains(group)) || self.may_force(subcluster, sources)
    }

    /// Whether the account may force a restart. That overrules an administrator, so it needs `control`.
    pub fn may_force(&self, subcluster: &str, sources: &[String]) -> bool {
        if self.controls_all {
            return true;
        }
        let Some(controlled) = self.controls.get(subcluster) else { return false };
        !sources.is_empty() && sources.iter().all(|source| controlled.contains(source))
    }
}

/// Whether a recorded command line is that of a run.
pub fn is_run(line: &str) -> bool {
    line.starts_with(LINE_START)
}
