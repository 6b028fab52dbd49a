//! Finds out whether the servers are of an older release than this agent.
//!
//! Older servers may validate and plan a commit by other rules, so the [gatekeeper](crate::gatekeeper) admits no new target
//! of theirs. An upgrade restarts a server, so one question for each connection is enough, and no update waits for it.

use ec_daemon::client::ApiClient;
use ec_wire::symptoms::Symptom;
use ec_wire::version::{FIRST, NEWEST};
use ec_wire::{ClientError, ClusterInfo};

/// Servers of 0.6.0 do not know this code. They make a `program-warning` of it, whose remedy is to upgrade them.
const CODE: &str = "servers-outdated";

/// Why the node takes no new target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the servers are at cluster version {reached}, and this agent needs {NEWEST}; \
     this node keeps its files until the servers are upgraded"
)]
pub(crate) struct OlderServers {
    reached: u32,
}

impl OlderServers {
    /// Returns `None` if the server that answers has the cluster version of this agent, or a later one.
    pub(crate) async fn ask(client: &ApiClient) -> Result<Option<Self>, ClientError> {
        let cluster: ClusterInfo = client.get_json("/api/v1/cluster").await?;
        let reached = cluster.cluster_version.map_or(FIRST, |version| version.reached);
        Ok((reached < NEWEST).then_some(Self { reached }))
    }

    pub(crate) fn symptom(self) -> Symptom {
        Symptom::new(CODE, "", self.to_string())
    }
}
