//! The agent on this machine, over its control socket: woken after the working copy was moved by hand, asked
//! for its last report when no server answers, and for the repository's version of installed files.
//!
//! The first two are best effort: an agent that does not run, or does not answer within [`TIMEOUT`], is no
//! error.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use ec_daemon::control::{self, ControlError};
use ec_wire::report::HeldService;
use ec_wire::{NodeReport, ServiceState, Target};
use serde::{Deserialize, Serialize};

/// The agent answers from memory, so one that takes longer is stuck.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The name of the agent's control socket.
const PROGRAM: &str = "agent";

pub use ec_wire::NOT_PROBED;
/// The reason of a service that does not start before the repository has its files.
pub const NO_FILES: &str = "the agent has installed no file for it";

/// What a running agent reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AgentStatus {
    pub node: String,
    /// The newest target that the agent knows.
    pub target: Option<Target>,
    pub report: Option<NodeReport>,
    /// Why the agent could not finish the last update. It is tried again.
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
    /// The services by name.
    #[serde(default)]
    pub health: BTreeMap<String, ServiceState>,
    /// The services that do not run the revisions of the others.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub held: BTreeMap<String, HeldService>,
    /// Why `agent.toml` or `boot.toml` is not used as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_error: Option<String>,
    /// The agent's working copy, while the node waits for a new epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_copy: Option<PathBuf>,
    /// The root of the agent's working copy, with links resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_copy: Option<PathBuf>,
}

/// What became of installed files that were edited by hand.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RevertedFiles {
    pub reverted: Vec<String>,
    /// Those that are still as they were edited.
    pub left: Vec<String>,
    /// The machine's own files that the present target leaves alone. A later one may replace them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given_up: Vec<String>,
    /// The other files that a first installation has waited for. None of the machine's own is lost through them.
    /// They are also in `left` or `given_up` if that installation has not succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<String>,
}

/// Restores installed files, or all below directories. Returns when their services have loaded them, which
/// may take as long as an update.
pub async fn revert(paths: Vec<String>) -> Result<RevertedFiles, ControlError> {
    let answer = control::call(PROGRAM, "revert", serde_json::json!({ "paths": paths })).await?;
    let why = |error: serde_json::Error| ControlError::Protocol {
        path: control::socket_path(PROGRAM),
        why: error.to_string(),
    };
    serde_json::from_value(answer).map_err(why)
}

/// The installed files that were edited or deleted by hand; none if no agent runs.
pub async fn edited() -> Vec<String> {
    let answer = control::call(PROGRAM, "edited", ()).await.ok();
    answer.and_then(|paths| serde_json::from_value(paths).ok()).unwrap_or_default()
}

/// The services that wait for files of the machine; none if no agent runs.
pub async fn waiting() -> Vec<String> {
    let answer = control::call(PROGRAM, "waiting", ()).await.ok();
    answer.and_then(|names| serde_json::from_value(names).ok()).unwrap_or_default()
}

/// What the agent has installed below these directories; `None` if no agent says so.
pub async fn known(directories: &[&str]) -> Option<serde_json::Value> {
    control::call(PROGRAM, "known", serde_json::json!({ "paths": directories })).await.ok()
}

/// Those of these files, each given with its SHA-256, that contain no value of a secret; `None` if no agent says so.
pub async fn without_secrets(files: &BTreeMap<String, String>) -> Option<BTreeSet<String>> {
    let answer = control::call(PROGRAM, "without-secrets", serde_json::json!({ "files": files })).await.ok()?;
    serde_json::from_value(answer).ok()
}

/// Tells the agent that the edits of these installed files are being committed, or that they were not after all.
pub async fn mark_adopted(paths: &[String], adopted: bool) {
    if let Err(error) =
        control::call(PROGRAM, "adopted", serde_json::json!({ "paths": paths, "adopted": adopted })).await
    {
        tracing::debug!(%error, "the agent does not know of the adopted edits");
    }
}

/// Makes the agent check the working copy now instead of at its next poll, so that services reload after a
/// `pull` by hand.
pub async fn wake() {
    match tokio::time::timeout(TIMEOUT, control::call(PROGRAM, "update", ())).await {
        Ok(Ok(_)) => tracing::debug!("woke the agent"),
        Ok(Err(error)) => tracing::debug!(%error, "no agent to wake"),
        Err(_) => tracing::debug!("the agent does not answer"),
    }
}

/// The status of this machine's agent, if that is the agent of `node`.
pub async fn status_of(node: &str) -> Option<AgentStatus> {
    let answer = tokio::time::timeout(TIMEOUT, control::call(PROGRAM, "status", ())).await.ok()?.ok()?;
    let status: AgentStatus = serde_json::from_value(answer).ok()?;
    (status.node == node).then_some(status)
}
