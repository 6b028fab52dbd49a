//! Whether a reload has cut this node off from its servers, as one of a firewall, a resolver or the network
//! can.
//!
//! Only a new connection proves anything: packet filters let established ones live on. Before the reload the
//! agent finds out which servers accept one, and afterwards one of these has to. A node that reached none
//! before loses nothing, so an outage of the servers fails no update.
//!
//! What was reached before is on disk until the update ends. An operator may restart a machine because it was
//! cut off, and the agent must not take that state for the normal one then.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::api::{ServerUrl, StepReport};
use cluster::client::ApiClient;
use cluster::error::Chain;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::agent::services::Service;
use crate::agent::services::step::StepKind;
use crate::agent::stop::Stop;

/// For one attempt to connect. A dropped packet is sent again after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Between attempts that are refused at once.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Uplink {
    client: ApiClient,
    path: PathBuf,
}

/// The servers that were reached before an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reached {
    /// That of the update's target.
    serial: u64,
    servers: Vec<ServerUrl>,
}

impl Uplink {
    /// `client` knows the servers, `data` is the agent's data directory.
    pub(crate) fn new(client: ApiClient, data: &Path) -> Uplink {
        Uplink { client, path: data.join("reached.json") }
    }

    /// The servers that this node reaches before the reloads of an update, or has reached before the first
    /// attempt at it.
    pub(crate) async fn before(&self, serial: u64) -> Reached {
        let stored = std::fs::read(&self.path).ok().and_then(|text| serde_json::from_slice::<Reached>(&text).ok());
        if let Some(reached) = stored.filter(|reached| reached.serial == serial) {
            return reached;
        }
        let servers = reachable(&self.client.servers()).await;
        let reached = Reached { serial, servers };
        let text = serde_json::to_vec(&reached).expect("URLs are valid JSON");
        if let Err(error) = cluster::os::files::write_atomic(&self.path, &text, 0o600) {
            tracing::warn!(error = %Chain(&error), "after a restart the agent cannot tell that the update cut it off");
        }
        reached
    }

    /// The update has ended.
    pub(crate) fn forget(&self) {
        // An update with another serial does not read it.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Reached {
    /// Waits until one of the servers accepts a connection, within the service's timeout. `None` if none was
    /// reached before.
    pub(crate) async fn verify(&self, service: &Service, stop: &Stop) -> Option<StepReport> {
        if self.servers.is_empty() {
            return None;
        }
        let begun = Instant::now();
        let mut ok = false;
        while !ok && begun.elapsed() < service.timeout && !stop.has_expired() {
            ok = !reachable(&self.servers).await.is_empty();
            if !ok {
                tokio::time::sleep(PAUSE).await;
            }
        }
        let servers: Vec<&str> = self.servers.iter().map(ServerUrl::as_str).collect();
        let output = if ok { String::new() } else { format!("this node no longer reaches {}", servers.join(", ")) };
        Some(StepReport {
            service: service.name.clone(),
            step: StepKind::Verify.name().to_owned(),
            ok,
            exit: None,
            duration_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
            output,
        })
    }
}

/// The servers that accept a connection.
async fn reachable(servers: &[ServerUrl]) -> Vec<ServerUrl> {
    let mut attempts = JoinSet::new();
    for server in servers.iter().cloned() {
        attempts.spawn(async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(server.authority())).await;
            matches!(connected, Ok(Ok(_))).then_some(server)
        });
    }
    attempts.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::TcpListener;

    use cluster::client::Credentials;
    use cluster::identity::Ca;

    use super::*;

    fn url(listener: &TcpListener) -> ServerUrl {
        listener.local_addr().unwrap().to_string().parse().unwrap()
    }

    #[tokio::test]
    async fn only_servers_reached_before_count() {
        let service = Service { timeout: Duration::from_millis(300), ..Service::default() };
        let [up, down] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let both = [url(&up), url(&down)];
        drop(down);
        let reached = Reached { serial: 1, servers: reachable(&both).await };
        assert_eq!(reached.servers, both[..1]);
        assert!(reached.verify(&service, &Stop::never()).await.unwrap().ok);
        drop(up);
        let report = reached.verify(&service, &Stop::never()).await.unwrap();
        assert!(!report.ok);
        assert_eq!(report.output, format!("this node no longer reaches {}", both[0]));
        let none = Reached { serial: 2, servers: reachable(&both).await };
        assert!(none.verify(&service, &Stop::never()).await.is_none());
    }

    /// An operator may restart the machine because it was cut off.
    #[tokio::test]
    async fn restart_does_not_forget_what_was_reached() {
        let dir = tempfile::tempdir().unwrap();
        let up = TcpListener::bind("127.0.0.1:0").unwrap();
        let ca = Ca::create("test").unwrap();
        let client = ApiClient::new(vec![url(&up)], ca.certificate_pem(), Credentials::None).unwrap();
        let reached = Uplink::new(client.clone(), dir.path()).before(7).await;
        assert_eq!(reached.servers, [url(&up)]);
        drop(up);
        let uplink = Uplink::new(client, dir.path());
        assert_eq!(uplink.before(7).await, reached);
        assert!(uplink.before(8).await.servers.is_empty());
        uplink.forget();
        assert!(uplink.before(7).await.servers.is_empty());
    }
}
