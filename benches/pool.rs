//! Machines arrive in a pool of three ecconfigd, and vanish: first 30, then 300.
//!
//!     cargo bench -p eccluster --bench pool [-- MACHINES…]
//!
//! Prints how long it takes until all are ready, and until all are removed, and what that costs the leader. Fails if a
//! node or an entry of a former member is left. The agents are those of `tests/lab/src/agents.rs`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::path::Path;
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, ServerUrl};
use ec_daemon::identity::ReloadingIdentity;
use ec_wire::pools::{PoolTokenRequest, PoolTokenResponse};
use ec_wire::{Head, NodeInfo};
use eccfg::pool::Application;
use lab::voters::Ecconfigd;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;

const REMOVE_AFTER: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn main() {
    // Each agent has two connections.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let given: Vec<usize> = std::env::args().skip(1).filter_map(|argument| argument.parse().ok()).collect();
    let counts = if given.is_empty() { vec![30, 300] } else { given };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let cluster = Ecconfigd::start().await;
        for count in counts {
            come_and_go(&cluster, count).await;
        }
    });
}

async fn come_and_go(cluster: &Ecconfigd, count: usize) {
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let token = create_token(&client, count).await;
    let dir = tempfile::tempdir().unwrap();

    let cost = Cost::begin(cluster, leader).await;
    let mut machines = JoinSet::new();
    for number in 0..count {
        let mut urls = cluster.urls();
        urls.rotate_left(number % 3);
        let token = token.clone();
        let identity = dir.path().join(number.to_string());
        machines.spawn(async move { run_machine(&token, urls, &identity).await });
    }
    await_entries(&client, |text| text.matches("pool = ").count() == count && !text.contains("ready = false")).await;
    cost.print(&format!("{count} machines are ready after")).await;

    let cost = Cost::begin(cluster, leader).await;
    machines.shutdown().await;
    await_entries(&client, |text| !text.contains("pool = ")).await;
    cost.print(&format!("with {} s of silence, gone after", REMOVE_AFTER.as_secs())).await;

    let nodes: Vec<NodeInfo> = client.get_json("/api/v1/nodes").await.unwrap();
    assert_eq!(nodes.len(), 3, "{nodes:?}");
    assert_eq!(cluster.leader().await, leader, "the leader has changed");
}

async fn create_token(client: &ApiClient, count: usize) -> String {
    let request = PoolTokenRequest {
        networks: vec!["127.0.0.0/8".to_owned()],
        max_members: Some(count.try_into().unwrap()),
        remove_after: Some(format!("{}s", REMOVE_AFTER.as_secs())),
        ..PoolTokenRequest::default()
    };
    let answer: PoolTokenResponse = client.post_json("/api/v1/pools/web/tokens", &request).await.unwrap();
    answer.token
}

/// Enrols, and then reports each target as healthy.
async fn run_machine(token: &str, urls: Vec<ServerUrl>, dir: &Path) {
    let application = Application::new(token.parse().unwrap(), None).unwrap();
    let answer = loop {
        match application.send(&urls).await {
            Ok(answer) => break answer,
            Err(error) => assert!(error.is_temporary(), "{error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let identity = application.into_identity(&answer).unwrap();
    identity.store(dir).unwrap();
    let client = ApiClient::as_node(urls, ReloadingIdentity::load(dir.to_owned()).unwrap()).unwrap();
    lab::agents::follow(identity.node().to_owned(), client, std::sync::Arc::new(Instant::now().into())).await;
}

/// Waits until the text of `cluster.toml` meets a condition.
async fn await_entries(client: &ApiClient, condition: impl Fn(&str) -> bool) {
    let begun = Instant::now();
    loop {
        let bytes = client.get_bytes("/api/v1/repos/global/files/cluster.toml", 1 << 24).await.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        if !text.is_empty() && condition(&text) {
            return;
        }
        assert!(begun.elapsed() < TIMEOUT, "{text}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The leader's counters at the beginning of a measurement.
struct Cost {
    client: ApiClient,
    pid: u32,
    begun: Instant,
    cpu: Duration,
    revision: u64,
}

impl Cost {
    async fn begin(cluster: &Ecconfigd, leader: usize) -> Self {
        let client = cluster.client(leader);
        let pid = cluster.pid(leader);
        let revision = revision_of_global(&client).await;
        Self { client, pid, begun: Instant::now(), cpu: cpu_time(pid), revision }
    }

    async fn print(self, title: &str) {
        let commits = revision_of_global(&self.client).await - self.revision;
        println!("{title:<34}{:>8.2} s", self.begun.elapsed().as_secs_f64());
        println!("  processor time of the leader    {:>8.2} s", (cpu_time(self.pid) - self.cpu).as_secs_f64());
        println!("  commits to global               {commits:>8}");
    }
}

async fn revision_of_global(client: &ApiClient) -> u64 {
    client.get_json::<Head>("/api/v1/repos/global/head").await.unwrap().revision
}

/// The processor time of a process and its threads so far.
fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    // USER_HZ is 100 on every architecture that Linux has today.
    Duration::from_millis(ticks * 10)
}
