//! How the services of a node are doing, and why a node has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::remedies::revert_command;
use crate::text::shell_word;

/// What the agent has found out about a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ServiceHealth {
    /// Its `health` passes and its units run, as far as it has these.
    Healthy,
    Failing,
    /// Nothing was measured.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ServiceHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Failing => "failing",
            Self::Unknown => "unknown",
        })
    }
}

/// The reason of a service whose first probes have not decided its state yet.
pub const NOT_PROBED: &str = "it was not probed yet";
/// The reason of a service that has nothing to probe.
pub const NOTHING_TO_PROBE: &str = "it has neither `health` nor a unit";
const INSTALLED: &str = "installed";

/// A service of `agent.toml` on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServiceState {
    pub state: ServiceHealth,
    /// Why it is not healthy, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Its systemd unit. Of several, the first that does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// True if it fails because that unit does not run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unit_down: bool,
    /// The steps that its last update has skipped, because a unit was stopped, disabled or masked: `reload`, `verify`.
    /// Empty again once the service is healthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
}

impl ServiceState {
    /// Whether an operator should know: it fails, or has not loaded its files.
    pub fn needs_attention(&self) -> bool {
        self.state == ServiceHealth::Failing || !self.skipped.is_empty()
    }
}

/// Returns the state of a service as text shows it: healthy, failing, installed or unknown.
pub fn service_word(service: &ServiceState) -> String {
    let has_nothing_to_probe = service.reason.as_deref() == Some(NOTHING_TO_PROBE);
    match service.state {
        ServiceHealth::Unknown if has_nothing_to_probe && service.skipped.is_empty() => INSTALLED.to_owned(),
        state => state.to_string(),
    }
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = service_word(self);
        f.write_str(&word)?;
        if word == INSTALLED {
            return Ok(());
        }
        if let Some(reason) = &self.reason {
            write!(f, ": {reason}")?;
        }
        if !self.skipped.is_empty() {
            write!(f, "; skipped {}", self.skipped.join(" and "))?;
        }
        Ok(())
    }
}

/// The kind of a node's failure. It decides the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// A service has refused the change, or its files cannot be made or installed.
    Change,
    /// Edits by hand are in the way.
    Edits,
    /// A service has also failed with its former files, and has not passed `verify` since.
    RollbackFailed,
    /// The node has taken an accepted update back by itself.
    WentBack,
    /// The servers have forgotten the node's last target, and the node waits for a new epoch.
    ServersWentBack,
    /// A managed node waits until an account with `control` accepts files.
    Unreviewed,
    /// A command of the service was not found.
    MissingProgram,
    /// A file or directory has the attribute `immutable` or `append only`.
    ImmutableFile,
    DiskFull,
    DiskReadOnly,
    /// Only the node's `reason` says it.
    #[serde(other)]
    Other,
}

/// Why a node has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeFailure {
    pub cause: FailureCause,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The immutable file, or a path on the disk that cannot be written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The first revision that the node does not run and that changes the plan of the service. Absent if there is none,
    /// as on a new node or after a change of `agent.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blamed: Option<BlamedRevision>,
}

/// The revision that a failure is attributed to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[display("r{revision} of {repo}")]
pub struct BlamedRevision {
    pub repo: String,
    pub revision: u64,
}

impl From<FailureCause> for NodeFailure {
    fn from(cause: FailureCause) -> Self {
        Self { cause, service: None, path: None, blamed: None }
    }
}

impl NodeFailure {
    /// The blamed revision, if it is another one than this.
    pub fn blocker_of(&self, repo: &str, revision: u64) -> Option<&BlamedRevision> {
        self.blamed.as_ref().filter(|blamed| blamed.repo != repo || blamed.revision != revision)
    }

    /// What to do about it, with commands between backticks.
    pub fn remedy(&self, node: &str) -> String {
        let retry = format!("`eccfg node retry {node}`");
        let service = self.service.as_deref().unwrap_or("the service");
        // A backtick from the node would end the command, and begin one of its own.
        let path = self.path.as_deref().filter(|path| path.starts_with('/') && !path.contains('`')).map(shell_word);
        let disk = path.as_ref().map_or_else(|| "the disk".to_owned(), |path| format!("the disk of {path}"));
        match (self.cause, &self.blamed) {
            (FailureCause::Change, Some(blamed)) => {
                let revert = revert_command(blamed);
                format!("fix {blamed}, or undo it with {revert}; if the cause is on {node}, remove it and run {retry}")
            }
            (FailureCause::Change | FailureCause::Other, _) => format!("remove the cause, then run {retry}"),
            (FailureCause::Edits, _) => match self.service.as_deref().map(shell_word) {
                // Without the service, the commands would also take the edits of others.
                Some(service) => format!(
                    "`eccfg node diff {node} {service}` shows the differences; to keep the version of {node}, run \
                     `eccfg adopt {service} --node {node}`; to save and replace it, run \
                     `eccfg node discard {node} {service}`"
                ),
                None => format!(
                    "to keep the edits, run `eccfg adopt SERVICE` or `eccfg commit` on {node}; to save and drop them, run \
                     `eccfg node discard {node}`"
                ),
            },
            (FailureCause::RollbackFailed, _) => format!("repair {service} on {node}, then run {retry}"),
            (FailureCause::WentBack, _) => "`eccfg rollout` shows whether the change is pinned".into(),
            (FailureCause::ServersWentBack, _) => {
                "`eccfg doctor` names the commits that the servers lack; then run `eccfg cluster new-epoch`".into()
            }
            (FailureCause::Unreviewed, _) => format!("read the files, then run `eccfg service accept {node}`"),
            (FailureCause::MissingProgram, _) => {
                format!("install the missing program of {service} on {node}, or correct its path, then run {retry}")
            }
            (FailureCause::ImmutableFile, _) => {
                format!("run `chattr -ia {}` on {node}, then {retry}", path.as_deref().unwrap_or("FILE"))
            }
            (FailureCause::DiskFull, _) => format!("free space on {disk} on {node}, then run {retry}"),
            (FailureCause::DiskReadOnly, _) => format!("make {disk} on {node} writable, then run {retry}"),
        }
    }
}
