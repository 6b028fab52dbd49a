//! The pages of the console for 300 nodes, 10,000 files and 5,000 commits: how long each takes, and its size.
//! Those about addresses, logs and counters ask real daemons, in a cluster of `eccluster up`.
//!
//!     cargo bench -p eccluster --bench console
#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Call, Credentials};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse};
use lab::agents::Servers;
use lab::voters::{Ecconfigd, commit, head};

const NODES: usize = 300;
const DIRECTORIES: usize = 100;
const FILES: usize = 100;
const COMMITS: usize = 5_000;
const ROUNDS: usize = 15;
/// Longer than pages share an answer.
const SHARED: Duration = Duration::from_secs(5);

const PAGES: [&str; 23] = [
    "/",
    "/nodes",
    "/nodes/agent7",
    "/configuration",
    "/configuration/default",
    "/configuration/default/tree/default/site7",
    "/configuration/default?find=site7/file7",
    "/configuration/default/file/default/site7/file7.toml",
    "/configuration/default/edit/default/site7/file7.toml",
    "/configuration/default/history",
    "/configuration/default/history?path=default/site7/file7.toml",
    "/configuration/default/commit/4000",
    "/configuration/default/commit/4000?view=rendered",
    "/configuration/default/rollback?revert=4000",
    "/configuration/default/change",
    "/rollouts",
    "/rollouts/default",
    "/services",
    "/secrets",
    "/commands",
    "/accounts",
    "/examination",
    "/audit",
];

/// Requests of the web service of `up`, which are the lines of its log and the events of its series.
const VISITS: usize = 1_000;

const DAEMON_PAGES: [&str; 7] = [
    "/addresses",
    "/addresses/10.0.0.100",
    "/logs",
    "/logs/web",
    "/logs/web?find=GET&around=3",
    "/counters",
    "/blocks",
];

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run());
}

async fn run() {
    println!("{:<62} {:>8} {:>8} {:>8}", "page", "median", "slowest", "size");
    with_daemons().await;
    let cluster = Ecconfigd::start().await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    fill(&client).await;
    let dir = tempfile::tempdir().unwrap();
    let servers = Servers { leader: client.clone(), urls: cluster.urls() };
    let _agents = servers.start_agents(NODES, dir.path()).await;
    measure(&client, &PAGES, Duration::ZERO).await;
}

async fn with_daemons() {
    let up = lab::up::Cluster::start();
    (0..VISITS).for_each(|_| up.visit_web("/", 200));
    measure(&client_of(&up), &DAEMON_PAGES, SHARED).await;
}

fn client_of(up: &lab::up::Cluster) -> ApiClient {
    let server = up.printed("console  ").trim_end_matches('/').parse().unwrap();
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    let password = read(up.printed("user  ").rsplit(' ').next().unwrap()).trim_end().to_owned().into();
    let credentials = Credentials::Basic { username: "admin".into(), password };
    ApiClient::new(vec![server], &read(&up.printed("certificate  ")), credentials).unwrap()
}

/// Reads all pages in turn. Each turn begins after a pause, because pages share what nodes have answered lately.
async fn measure(client: &ApiClient, pages: &[&str], pause: Duration) {
    let mut measured: Vec<(Vec<Duration>, usize)> = vec![(Vec::new(), 0); pages.len()];
    for _ in 0..ROUNDS {
        for (page, (times, bytes)) in pages.iter().zip(&mut measured) {
            let begun = Instant::now();
            let call = Call::get(page).header("accept", "text/html");
            *bytes = client.send(call).await.unwrap().bytes(1 << 24).await.unwrap().len();
            times.push(begun.elapsed());
        }
        tokio::time::sleep(pause).await;
    }
    for (page, (times, bytes)) in pages.iter().zip(&mut measured) {
        times.sort_unstable();
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        let (median, slowest) = (ms(times[ROUNDS / 2]), ms(times[ROUNDS - 1]));
        println!("{page:<62} {median:>5.1} ms {slowest:>5.1} ms {:>5} KB", *bytes / 1000);
    }
}

/// Makes the files, a directory with each commit, and then the history.
async fn fill(client: &ApiClient) {
    let mut base = head(client).await.unwrap().revision;
    for directory in 0..DIRECTORIES {
        let put = |file| {
            let path = format!("default/site{directory}/file{file}.toml");
            ChangeRequest::put(&path, format!("site = {directory}\nfile = {file}\n").into_bytes())
        };
        let changes = (0..FILES).map(put).collect();
        let request = CommitRequest { base: base.into(), message: format!("Add site {directory}"), changes };
        let response: CommitResponse = client.post_json("/api/v1/repos/default/commits", &request).await.unwrap();
        base = response.revision;
    }
    for number in DIRECTORIES..COMMITS {
        let (directory, file) = (number % DIRECTORIES, number / DIRECTORIES);
        let path = format!("default/site{directory}/file{file}.toml");
        base =
            commit(client, base, &path, format!("site = {directory}\nnumber = {number}\n").as_bytes()).await.unwrap();
    }
}
