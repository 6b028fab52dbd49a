//! A check as it is stored, so that its former version can still run after a restart.

use std::path::PathBuf;

use config_documents::schema::duravip::{Check, Probe};
use config_documents::schema::values::HostPort;
use duravip_core::{CheckId, CheckVersion};
use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use crate::daemon::node_config::rank;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    #[serde(with = "StoredCheck")]
    pub(super) check: Check,
    /// For a check that asks the agent: the version of the service's `health`, once the agent has named one.
    pub(super) health: Option<String>,
}

impl Definition {
    /// The pace of a check and its weight do not decide whether it can pass, so they make no other version.
    pub(super) fn into_version(self) -> CheckVersion<Self> {
        let mut essence = self.clone();
        essence.check.interval = HumanDuration::default();
        essence.check.rise = 0;
        essence.check.fall = 0;
        essence.check.soft_weight = essence.check.soft_weight.map(|_| 0);
        let content = serde_json::to_vec(&essence).expect("its paths come from a document in UTF-8");
        CheckVersion { id: CheckId::of(&content), rank: rank(&self.check), definition: self }
    }
}

/// The service about which a check asks the agent.
pub(super) fn service_of(check: &Check) -> Option<&String> {
    if let Probe::Service(service) = &check.probe { Some(service) } else { None }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Check")]
struct StoredCheck {
    #[serde(with = "StoredProbe")]
    probe: Probe,
    interval: HumanDuration,
    timeout: HumanDuration,
    rise: u32,
    fall: u32,
    soft_weight: Option<u32>,
    owner_grace: Option<HumanDuration>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Probe", rename_all = "lowercase")]
enum StoredProbe {
    Tcp(HostPort),
    Exec(Vec<String>),
    Http(String, Option<PathBuf>),
    Service(String),
}
