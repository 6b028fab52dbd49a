//! Commit latency and failover of three voters beside etcd, on slow disks and far lines. Both have their defaults.
//!
//! As root: `cargo bench -p eccluster --bench hardware`. `CELL=0` to `CELL=5` selects one row, and `ETCD` names
//! the program.
//!
//! Latency is that of a client at the leader's site. Failover lasts from killing the leader to the first commit of
//! clients that begin an attempt every 100 ms.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ec_daemon::client::ApiClient;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use lab::servers::Lab;
use lab::{Line, network, setting, voters};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

/// The milliseconds of a sync and of a round trip.
const CELLS: [(u64, u64); 6] = [(0, 0), (10, 0), (100, 0), (300, 0), (0, 80), (0, 400)];
const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const FAILOVERS: usize = 5;
const COMMITS_BETWEEN: usize = 9;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// For a cluster to come to rest after a restart.
const REST: Duration = Duration::from_secs(8);

/// The client of one server.
enum Client {
    Ecconfigd(ApiClient),
    Etcd(Ipv4Addr),
}

impl Client {
    async fn commit(&self) -> bool {
        static FILES: AtomicU64 = AtomicU64::new(0);
        let path = format!("default/{}", FILES.fetch_add(1, Ordering::Relaxed));
        match self {
            Client::Ecconfigd(client) => voters::commit(client, 1, &path, b"x").await.is_ok(),
            Client::Etcd(address) => ask_etcd(*address, "kv/put", r#"{"key":"eA==","value":"eA=="}"#).await.is_some(),
        }
    }

    async fn leads(&self, name: &str) -> bool {
        match self {
            Client::Ecconfigd(client) => {
                client.get_json::<Value>("/api/v1/cluster").await.is_ok_and(|cluster| cluster["leader"] == name)
            }
            Client::Etcd(address) => {
                let status = ask_etcd(*address, "maintenance/status", "{}").await;
                status.is_some_and(|status| status["leader"] == status["header"]["member_id"])
            }
        }
    }
}

async fn ask_etcd(address: Ipv4Addr, path: &str, body: &str) -> Option<Value> {
    let mut stream = tokio::net::TcpStream::connect((address, 2379)).await.ok()?;
    let request = format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    serde_json::from_str(response.strip_prefix("HTTP/1.0 200")?.split_once("\r\n\r\n")?.1).ok()
}

fn start_etcd(lab: &mut Lab, name: &str) {
    let url = |name: &str, port: u16| format!("http://{}:{port}", lab.machine(name).address);
    let all = NAMES.map(|name| format!("{name}={}", url(name, 2380))).join(",");
    let mut args = vec![format!("--name={name}"), format!("--initial-cluster={all}")];
    let urls =
        [("listen-client", 2379), ("advertise-client", 2379), ("listen-peer", 2380), ("initial-advertise-peer", 2380)];
    args.extend(urls.map(|(option, port)| format!("--{option}-urls={}", url(name, port))));
    lab.start_other(name, &setting::<PathBuf>("ETCD").unwrap_or_else(|| "etcd".into()), &args);
}

async fn first_commit(clients: &[&Client]) -> Duration {
    let (begun, mut attempts) = (Instant::now(), FuturesUnordered::new());
    for client in clients.iter().cycle() {
        attempts.push(client.commit());
        let next = tokio::time::Instant::now() + ATTEMPT_INTERVAL;
        if timeout(ATTEMPT_INTERVAL, attempts.by_ref().any(std::future::ready)).await == Ok(true) {
            break;
        }
        tokio::time::sleep_until(next).await;
    }
    begun.elapsed()
}

async fn leader(clients: &[Client; 3]) -> usize {
    let mut number = 0;
    while !clients[number].leads(NAMES[number]).await {
        number = (number + 1) % NAMES.len();
        sleep(ATTEMPT_INTERVAL).await;
    }
    number
}

#[tokio::main(flavor = "current_thread")]
async fn measure(mut lab: Lab, clients: [Client; 3], start: fn(&mut Lab, &str), (sync, trip): (u64, u64)) -> String {
    network::enter(&lab.clients());
    let (mut latencies, mut failovers) = (Vec::new(), Vec::new());
    for _ in 0..FAILOVERS {
        for client in &clients {
            first_commit(&[client]).await;
        }
        for machine in &lab.machines {
            machine.disk().set(Duration::from_millis(sync));
            machine.wire().set(Line { round_trip: Duration::from_millis(trip), bits_per_s: None });
        }
        sleep(REST).await;
        let leader = leader(&clients).await;
        for _ in 0..COMMITS_BETWEEN {
            let begun = Instant::now();
            while !clients[leader].commit().await {}
            latencies.push(begun.elapsed());
        }
        lab.kill(NAMES[leader]);
        failovers.push(first_commit(&[1, 2].map(|next| &clients[(leader + next) % 3])).await);
        lab.machine(NAMES[leader]).disk().set(Duration::ZERO);
        start(&mut lab, NAMES[leader]);
    }
    format!("commit {}, failover {}", summary(latencies), summary(failovers))
}

fn summary(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    format!("{} ms (at most {})", times[times.len() / 2].as_millis(), times[times.len() - 1].as_millis())
}

fn main() {
    for cell in setting::<usize>("CELL").map_or(&CELLS[..], |only| &CELLS[only..=only]) {
        let row = format!("sync {} ms, round trip {} ms", cell.0, cell.1);
        let lab = Lab::adjustable().with_voters(3);
        let clients = NAMES.map(|name| Client::Ecconfigd(lab.with_client(&[name], std::future::ready)));
        println!("{row}: ecconfigd: {}", measure(lab, clients, Lab::start, *cell));

        let mut lab = Lab::adjustable();
        NAMES.iter().for_each(|name| lab.add(name));
        NAMES.iter().for_each(|name| start_etcd(&mut lab, name));
        let clients = NAMES.map(|name| Client::Etcd(lab.machine(name).address));
        println!("{row}: etcd: {}", measure(lab, clients, start_etcd, *cell));
    }
}
