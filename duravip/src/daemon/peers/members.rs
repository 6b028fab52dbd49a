//! The members of another subcluster, as their leader knows them.
//!
//! A witness from another subcluster reads `cluster.toml` at the revision of its own one, whose rollout may reach it
//! hours before the members or after them. That cannot make a second majority: whose votes count is in the replicated
//! table, and a file is used only before the first one. But it could cost the only one. Without the name and endpoint
//! of a new member, the witness would neither hear nor answer it, and of two members the new one would be alone as soon
//! as the other fails. So the witness asks, and what the leader uses counts more than its own file.
//!
//! Non-goals: forgetting former members, which stay reachable, as after a change of the file; and knowing the new ones
//! after a restart, before a member has answered.

use std::collections::BTreeMap;
use std::time::Duration;

use config_documents::schema::values::HostPort;
use duravip_core::MemberId;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::StatusQuery;
use crate::daemon::status::control::ControlService;

/// Until then a new member lacks this vote. An answer is one datagram.
const INTERVAL: Duration = Duration::from_secs(1);

/// The endpoints of members by name.
pub type Endpoints = BTreeMap<String, HostPort>;

/// Asks for the members' endpoints again and again.
pub async fn follow(service: ControlService, known: watch::Sender<Endpoints>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        if let Some(Some(endpoints)) = stop.run_until_cancelled(ask(&service)).await {
            known.send_if_modified(|known| std::mem::replace(known, endpoints.clone()) != endpoints);
        }
    }
}

/// Asks the leader. A new member may lead that this node does not hear yet: then another one knows it.
async fn ask(service: &ControlService) -> Option<Endpoints> {
    let leader = service.leader().await;
    let others: Vec<MemberId> = service.config.borrow().peers.keys().copied().collect();
    let asked = leader.filter(|leader| others.contains(leader)).map_or(others, |leader| vec![leader]);
    for member in asked {
        if let Some(answer) = service.query::<Value>(member, &StatusQuery::Endpoints).await {
            return Some(read(&answer));
        }
    }
    None
}

fn read(answer: &Value) -> Endpoints {
    let endpoint = |(name, endpoint): (&String, &Value)| Some((name.clone(), endpoint.as_str()?.parse().ok()?));
    answer.as_object().into_iter().flatten().filter_map(endpoint).collect()
}

impl NodeConfig {
    /// The other members with their endpoints: the answer to [`StatusQuery::Endpoints`].
    pub fn endpoints(&self) -> Value {
        let endpoint = |(member, endpoint): (&MemberId, &HostPort)| {
            Some((self.names.get(member)?.clone(), Value::from(endpoint.to_string())))
        };
        Value::Object(self.peers.iter().filter_map(endpoint).collect())
    }

    /// The same configuration with what the leader knows about the members.
    pub fn with_members(mut self, members: &Endpoints) -> Self {
        for (name, endpoint) in members {
            let member = MemberId::from_name(name);
            if member != self.me {
                self.names.insert(member, name.clone());
                self.peers.insert(member, endpoint.clone());
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::daemon::node_config::tests::node_config_for;

    #[test]
    fn endpoints_of_the_leader_replace_those_of_the_file() {
        // The members are 10.0.0.1, n2.example:9 and 10.0.0.3.
        let answer = node_config_for("n1", "").unwrap().endpoints();
        assert_eq!(answer, json!({ "n2": "n2.example:9", "n3": "10.0.0.3:4803" }));
        let known = read(&json!({ "n1": "10.0.0.9:1", "n3": "10.0.0.8:1", "n4": "10.0.0.4:1", "n5": "nowhere" }));
        let config = node_config_for("n3", "").unwrap().with_members(&known);
        assert_eq!(config.endpoints(), json!({ "n1": "10.0.0.9:1", "n2": "n2.example:9", "n4": "10.0.0.4:1" }));
    }
}
