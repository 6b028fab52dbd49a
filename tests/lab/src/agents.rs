//! Many agents that report one commit, without working copies: each has a node's certificate, an open target
//! watch, and the two reports of an agent whose node has no services.
//!
//! `benches/arrival.rs` measures a thousand of them, and a test runs a few. Others only execute commands,
//! with the code of the real agent: `benches/commands.rs` and `tests/commands/`.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Call, ServerUrl};
use ec_daemon::control::Router;
use ec_daemon::delegation::{ApiUplink, Delegate};
use ec_daemon::enroll::enroll;
use ec_daemon::identity::{Identity, ReloadingIdentity};
use ec_wire::{
    ChangeRequest, CommitRequest, CommitResponse, Head, NodeReport, NodeTokenResponse, ReportState, Rollout,
    RolloutStage, RolloutState, Target,
};
use futures::StreamExt as _;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::{DEADLINE, assert_success};

/// Concurrent enrolments.
const ENROLLING: usize = 16;
/// Without a new log entry for so long, the servers have finished what the enrolments have caused.
const QUIET: Duration = Duration::from_secs(3);

/// With the ring for the others, these are four.
const RINGS: &str = "[[ring]]\npercent = 5\n[[ring]]\npercent = 20\n[[ring]]\npercent = 25\n";

/// The leader, and all servers in the order in which the first agent tries them.
pub struct Servers {
    pub leader: ApiClient,
    pub urls: Vec<ServerUrl>,
}

/// What one commit has caused.
#[derive(Debug)]
pub struct Arrival {
    /// From the commit to the last report.
    pub reported_within: Duration,
    /// The leader's log entries.
    pub entries: u64,
    /// From the last report to the end of `eccfg wait`.
    pub known_after: Duration,
}

impl Servers {
    /// Enrolls nodes and starts their agents. Returns when all are healthy and the servers are idle.
    pub async fn start_agents(&self, count: usize, dir: &Path) -> Agents {
        let clients = self.enroll_all(count, dir).await;
        let last_report = Arc::new(Mutex::new(Instant::now()));
        for (node, client) in clients {
            tokio::spawn(follow(node, client, last_report.clone()));
        }
        let revision = self.head().await.revision;
        let path = format!("/api/v1/repos/default/rollouts/{revision}");
        let begun = Instant::now();
        loop {
            let rollout: Rollout = self.leader.get_json(&path).await.unwrap();
            if rollout.state == RolloutState::Done && rollout.nodes.len() == count {
                break;
            }
            assert!(begun.elapsed() < 2 * DEADLINE, "{rollout:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.wait_idle().await;
        Agents { last_report }
    }

    async fn wait_idle(&self) {
        let (mut applied, mut since) = (0, Instant::now());
        while since.elapsed() < QUIET {
            let now = self.applied().await;
            if now != applied {
                (applied, since) = (now, Instant::now());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Commits a file to `default` and returns the revision.
    async fn commit(&self, path: &str, text: &str) -> u64 {
        let changes = vec![ChangeRequest::put(path, text.as_bytes().to_vec())];
        let request = CommitRequest { base: self.head().await.revision.into(), message: "arrival".into(), changes };
        let response: CommitResponse = self.leader.post_json("/api/v1/repos/default/commits", &request).await.unwrap();
        response.revision
    }

    /// Enrolls nodes, and returns their names and clients.
    pub async fn enroll_all(&self, count: usize, dir: &Path) -> Vec<(String, ApiClient)> {
        futures::stream::iter(0..count).map(|number| self.enroll(number, dir)).buffered(ENROLLING).collect().await
    }

    /// Enrolls a node, and returns its name and client.
    pub async fn enroll(&self, number: usize, dir: &Path) -> (String, ApiClient) {
        let node = format!("agent{number}");
        let mut urls = self.urls.clone();
        urls.rotate_left(number % self.urls.len());
        let begun = Instant::now();
        let identity = loop {
            match self.try_enroll(&urls, &node).await {
                Ok(identity) => break identity,
                // On a busy machine the leadership may move.
                Err(error) => assert!(begun.elapsed() < DEADLINE, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        };
        let dir = dir.join(&node);
        identity.store(&dir).unwrap();
        (node, ApiClient::as_node(urls, ReloadingIdentity::load(dir).unwrap()).unwrap())
    }

    async fn try_enroll(&self, urls: &[ServerUrl], node: &str) -> Result<Identity, Box<dyn std::error::Error>> {
        // Bound, because an attempt without an answer may have registered the name.
        let request = serde_json::json!({"node": node});
        let token: NodeTokenResponse = self.leader.post_json("/api/v1/node-tokens", &request).await?;
        Ok(enroll(urls.to_vec(), &token.token.parse()?, node).await?)
    }

    async fn head(&self) -> Head {
        self.leader.get_json("/api/v1/repos/default/head").await.unwrap()
    }

    /// The index of the last log entry that the leader has applied.
    async fn applied(&self) -> u64 {
        let metrics = self.leader.get_bytes("/metrics", 1 << 20).await.unwrap();
        let metrics = String::from_utf8(metrics.to_vec()).unwrap();
        let value = metrics.lines().find_map(|line| line.strip_prefix("ecconfigd_applied_index ")).unwrap();
        value.trim().parse().unwrap()
    }
}

/// Agents that report every target until the runtime ends.
pub struct Agents {
    /// When a server has acknowledged the newest report.
    last_report: Arc<Mutex<Instant>>,
}

impl Agents {
    /// Commits a file, and runs `eccfg wait` with its revision: `eccfg` gets the arguments.
    pub async fn report_commit(&self, servers: &Servers, eccfg: impl FnOnce(&[&str]) -> Command) -> Arrival {
        let applied = servers.applied().await;
        let begun = Instant::now();
        let revision = servers.commit("default/arrival.txt", "arrived").await;
        let mut wait = eccfg(&["wait", &revision.to_string()]);
        let output = tokio::task::spawn_blocking(move || wait.output().unwrap()).await.unwrap();
        let known = Instant::now();
        assert_success(&output);
        self.arrival(servers, applied, begun, known).await
    }

    /// Commits a file that reaches the nodes in four rings, and waits until all have it.
    pub async fn roll_out(&self, servers: &Servers) -> Arrival {
        servers.commit(".rollout.toml", RINGS).await;
        servers.wait_idle().await;
        let (applied, begun) = (servers.applied().await, Instant::now());
        let revision = servers.commit("default/arrival.txt", "arrived in rings").await;
        let path = format!("/api/v1/repos/default/rollouts/{revision}");
        // The rings are listed only while the rollout runs.
        let mut rings = 0;
        loop {
            let rollout: Rollout = servers.leader.get_json(&path).await.unwrap();
            let stage = &rollout.subclusters[0];
            rings = rings.max(stage.rings.len());
            if stage.state == RolloutStage::Done {
                assert_eq!(rings, 4, "{stage:?}");
                break;
            }
            assert!(begun.elapsed() < 2 * DEADLINE, "{rollout:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.arrival(servers, applied, begun, Instant::now()).await
    }

    async fn arrival(&self, servers: &Servers, applied: u64, begun: Instant, known: Instant) -> Arrival {
        let last_report = *self.last_report.lock().unwrap();
        // What the reports have caused belongs to their cost, also if it comes later.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Arrival {
            reported_within: last_report - begun,
            entries: servers.applied().await - applied,
            known_after: known.saturating_duration_since(last_report),
        }
    }
}

/// Reports every target as checked and healthy.
pub async fn follow(node: String, client: ApiClient, last_report: Arc<Mutex<Instant>>) {
    let mut targets = client.events(&format!("/api/v1/nodes/{node}/target?program=agent&pins=true"), Some("0".into()));
    loop {
        let target: Target = serde_json::from_str(&targets.next_event().await.unwrap().data).unwrap();
        for state in [ReportState::Checked, ReportState::Healthy] {
            let report = NodeReport {
                program: "agent".into(),
                serial: target.serial,
                repos: target.repos.clone(),
                state,
                detail: String::new(),
                steps: Vec::new(),
                search_path: None,
                version: ec_wire::version::of_program(),
                time: None,
            };
            send_report(&node, &client, &report).await;
        }
        *last_report.lock().unwrap() = Instant::now();
    }
}

/// Sends a report as an agent does: again while the servers are too busy for it.
pub async fn send_report(node: &str, client: &ApiClient, report: &NodeReport) {
    let key = format!("{node}-{}-{:?}", report.serial, report.state);
    loop {
        let call = Call::post(&format!("/api/v1/nodes/{node}/report")).json(report).unwrap();
        let sent = client.send(call.idempotency_key(&key)).await;
        if !sent.is_err_and(|error| error.status().is_none_or(|status| status == 429 || status >= 500)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Executes the commands of `router` as this node's agent, until the task is aborted.
pub fn execute_commands(node: &str, client: &ApiClient, router: Router) -> JoinHandle<()> {
    let uplink = ApiUplink::new(client.clone(), node);
    let delegate = Delegate::new("agent", router, uplink, CancellationToken::new());
    let mut events = client.events(&format!("/api/v1/nodes/{node}/target?program=agent&pins=true"), Some("0".into()));
    tokio::spawn(async move {
        loop {
            if let Ok(event) = events.next_event().await
                && event.event == "command"
            {
                delegate.receive(&event.data);
            }
        }
    })
}
