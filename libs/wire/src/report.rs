//! A program's report with all that an agent says about its node.
//!
//! Agents send this type, and servers store it. Other programs send a [`NodeReport`] alone, which
//! [`Report::from_old_form`] reads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::actions::Update;
use crate::changes::is_later;
use crate::daemon_report::DaemonReport;
use crate::spec::Declarations;
use crate::uptime::Uptime;
use crate::{Head, NodeFailure, NodeReport, ServiceState};

/// Begins a line in the output of a successful step that is meant for the client which waits for the update.
pub const WARNING_MARK: &str = "warning: ";

/// Stands among the `skipped` steps of a service that already failed before an update, so that its `health` did not judge
/// that update.
pub const SKIPPED_HEALTH: &str = "health";

/// An agent's report about its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// How far the node is with its target, and the results of the commands.
    pub progress: NodeReport,
    /// The pins of that target, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: BTreeMap<String, BTreeMap<String, Head>>,
    /// The node's services.
    #[serde(default)]
    pub declarations: Declarations,
    /// The revisions that the services have accepted, by repository. A healthy report need not name them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<String, Head>,
    /// The health of the services, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, ServiceState>,
    /// The cause of a failure. Absent: the first command that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<NodeFailure>,
    /// The unconfirmed revisions that the node has rolled back by itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub went_back: Vec<RolledBack>,
    /// Present while the services do not all run the same revisions, or some have not recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<Partial>,
    /// The services that have not passed `health` since an update changed them, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub probations: BTreeMap<String, Probation>,
    /// What the last update has done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<Update>,
    /// What the running daemons have made of their configuration, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub daemons: BTreeMap<String, DaemonReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<Uptime>,
}

/// The changes of a service that its `health` has not confirmed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Probation {
    /// The revisions that the service ran before them, by repository.
    pub from: BTreeMap<String, Head>,
    /// The revisions of the last update that has changed it.
    pub to: BTreeMap<String, Head>,
    /// Why it fails, if it worked before and its time to warm up is over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Probation {
    /// Whether a revision has reached the service with these changes.
    pub fn covers(&self, repo: &str, revision: u64) -> bool {
        let number = |heads: &BTreeMap<String, Head>| heads.get(repo).map_or(0, |head| head.revision);
        number(&self.from) < revision && revision <= number(&self.to)
    }
}

/// What a node runs that has only a part of a target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Partial {
    /// The revisions of all other services, by repository.
    pub revisions: BTreeMap<String, Head>,
    /// The services that have failed, wait, or stay at later revisions, by name. `working copy` stands for what the daemons read.
    pub held: BTreeMap<String, HeldService>,
    /// The revisions of the pinned services, by name. A service that is also held runs what `held` says.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: BTreeMap<String, BTreeMap<String, Head>>,
}

impl Partial {
    /// Returns the revisions of a service, unless it is held.
    pub fn due(&self, service: &str) -> &BTreeMap<String, Head> {
        self.pins.get(service).unwrap_or(&self.revisions)
    }
}

/// A service that does not run the revisions of the others, or has not recovered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HeldService {
    /// The revisions that its files came from, by repository. Empty if it was never installed.
    pub runs: BTreeMap<String, Head>,
    /// The failed service that it waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<String>,
    /// The cause, if it has failed itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<NodeFailure>,
    /// The message of that failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl HeldService {
    /// Whether it has not failed, and stays at later revisions than `others` run.
    pub fn stays(&self, others: &BTreeMap<String, Head>) -> bool {
        self.failure.is_none() && self.behind.is_none() && is_later(&self.runs, others)
    }
}

/// A revision that a node has rolled back by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RolledBack {
    /// The repository.
    pub repo: String,
    /// The revision.
    pub revision: u64,
}

impl Report {
    /// Reads a stored report of either form. Returns `None` for a format of a later build.
    pub fn from_stored(json: &[u8]) -> Option<Self> {
        match serde_json::from_slice(json) {
            Ok(report) => Some(report),
            Err(_) => serde_json::from_slice(json).ok().map(Self::from_old_form),
        }
    }
}
