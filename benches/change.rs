//! The time from a commit to the new file on a node, alone and with a thousand idle watchers; the memory per
//! watcher; and the time of a restart.
//!
//!     cargo bench -p eccluster --bench change [-- COMMITS [WATCHERS]]
//!
//! The parts are those of a real cluster: the release binary, TLS, a working copy of 10,000 files, and an
//! agent beside the server. The same run also measures write + fdatasync on the same disk, which is a lower
//! bound for a durable commit: the ratio says more than the milliseconds.
//!
//! Every watcher needs a file descriptor here and one in the server, so `ulimit -Hn` must be above 10,200.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Incoming};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Head, ReportState};
use lab::{Agent, Server, eventually};
use tokio::task::JoinSet;

const COMMITS: &str = "/api/v1/repos/default/commits";
const FILES: usize = 10_000;
const DIRECTORIES: usize = 100;
/// The number of commits before the restart that is measured.
const RESTART_COMMITS: usize = 5_000;
/// The number of idle watchers for the server's total memory, whose goal is 200 MB.
const IDLE_WATCHERS: usize = 10_000;
/// Watchers that connect concurrently.
const CONNECT_BATCH: usize = 250;

fn main() {
    let numbers: Vec<usize> = std::env::args().skip(1).filter_map(|argument| argument.parse().ok()).collect();
    let commits = numbers.first().copied().unwrap_or(300);
    let watchers = numbers.get(1).copied().unwrap_or(1_000);

    raise_file_limit();
    let mut server = Server::start();
    raise_connection_limit(&mut server);
    fill(&server);
    let mut agent = Agent::new(&server, "");
    agent.spawn();
    server.report("n1", server.head("default").revision, &[ReportState::Healthy]);

    let fsync = time_fdatasync(server.dir.path(), commits);
    print("write + fdatasync of 4 KiB, for comparison", &fsync);
    let alone = time_changes(&server, &agent, commits);
    print("commit → file exchanged, 1 agent", &alone);

    let before = rss_bytes(server.pid());
    let mut streams = JoinSet::new();
    watch(&server, watchers, &mut streams);
    let after = rss_bytes(server.pid());
    println!(
        "{watchers} idle watchers: {:.1} KiB each of the server's memory",
        (after.saturating_sub(before)) as f64 / 1024.0 / watchers as f64
    );
    let with_watchers = time_changes(&server, &agent, commits);
    print(&format!("commit → file exchanged, {watchers} watchers connected"), &with_watchers);
    agent.kill();
    watch(&server, IDLE_WATCHERS.saturating_sub(watchers), &mut streams);
    let total = rss_bytes(server.pid()) as f64 / 1e6;
    println!("{} idle watchers: the server uses {total:.0} MB in total", streams.len());
    drop(streams);

    commit_concurrently(&server, RESTART_COMMITS);
    server.terminate();
    let start = Instant::now();
    server.run();
    println!("restart to ready after SIGTERM, {} commits: {:.0} ms", RESTART_COMMITS, ms(start.elapsed()));
    commit_concurrently(&server, 100);
    server.kill();
    let start = Instant::now();
    server.run();
    println!("restart to ready after kill -9: {:.0} ms", ms(start.elapsed()));
}

/// Raises the soft limit of open files to the hard limit. The server inherits it.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
}

/// Raises the server's limit of connections per address: all watchers connect from the same one.
fn raise_connection_limit(server: &mut Server) {
    server.terminate();
    let config = server.data().join("ecconfigd.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    assert!(!text.lines().any(|line| line.trim() == "[limits]"), "{text}");
    std::fs::write(&config, format!("{text}\n[limits]\nconnections_per_address = 16384\n")).unwrap();
    server.run();
}

/// Commits the files of the working copy at once.
fn fill(server: &Server) {
    let file = |number: usize| {
        let path = format!("default/d{:02}/f{number:05}.conf", number % DIRECTORIES);
        ChangeRequest::put(path, format!("number = {number}\n").into_bytes())
    };
    let request = CommitRequest {
        base: server.head("default").revision.into(),
        message: "Fill the tree".into(),
        changes: (0..FILES).map(file).collect(),
    };
    server.runtime.block_on(post(server.client(), request));
}

/// Measures sequential commits, each until the agent's working copy has the new content.
fn time_changes(server: &Server, agent: &Agent, count: usize) -> Vec<Duration> {
    let client = server.client();
    let mut base = server.head("default").revision;
    let mut times = Vec::new();
    for number in 0..count {
        let path = format!("default/d{:02}/f{:05}.conf", number % DIRECTORIES, number % DIRECTORIES);
        let text = format!("changed = \"{number} at {base}\"\n");
        let request = CommitRequest {
            base: base.into(),
            message: format!("Change {number}"),
            changes: vec![ChangeRequest::put(&*path, text.clone().into_bytes())],
        };
        let start = Instant::now();
        let file = agent.wc.join(&path);
        let commit = server.runtime.spawn(post(client.clone(), request));
        while std::fs::read_to_string(&file).ok().as_deref() != Some(&text) {
            assert!(start.elapsed() < lab::DEADLINE, "the file was not updated\n{}", agent.log());
            std::thread::sleep(Duration::from_micros(200));
        }
        times.push(start.elapsed());
        base = server.runtime.block_on(commit).unwrap().revision;
        // The agent must be idle before the next change.
        server.report("n1", base, &[ReportState::Healthy]);
    }
    times
}

async fn post(client: ApiClient, request: CommitRequest) -> CommitResponse {
    client.post_json(COMMITS, &request).await.unwrap()
}

/// Connects watchers of a path that never changes. Each has its own connection. They run in this process, so
/// that they do not count as the server's memory.
fn watch(server: &Server, count: usize, tasks: &mut JoinSet<()>) {
    let client = server.client();
    for connected_before in (0..count).step_by(CONNECT_BATCH) {
        let batch = CONNECT_BATCH.min(count - connected_before);
        let (connected, mut ready) = tokio::sync::mpsc::channel(batch);
        for _ in 0..batch {
            let mut events = client.events("/api/v1/repos/default/watch?path=never/**", None);
            let connected = connected.clone();
            let follow = async move {
                loop {
                    if matches!(events.next().await, Ok(Incoming::Connected)) {
                        let _ = connected.send(()).await;
                    }
                }
            };
            tasks.spawn_on(follow, server.runtime.handle());
        }
        server.runtime.block_on(async {
            for _ in 0..batch {
                tokio::time::timeout(lab::DEADLINE, ready.recv()).await.expect("every watcher connects").unwrap();
            }
        });
    }
}

/// Commits from several clients, and prints the rate.
fn commit_concurrently(server: &Server, count: usize) {
    const CLIENTS: usize = 16;
    let client = server.client();
    let base = server.head("default").revision;
    let start = Instant::now();
    let tasks: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let client = client.clone();
            server.runtime.spawn(async move {
                for round in 0..count / CLIENTS + 1 {
                    let content = format!("number = {round}\n").into_bytes();
                    // Every client has its own file, so that the server can merge its changes into the head
                    // even though their base is old.
                    let request = CommitRequest {
                        base: base.into(),
                        message: format!("Client {number}, {round}"),
                        changes: vec![ChangeRequest::put(format!("default/lane{number}.conf"), content)],
                    };
                    if client.post_json::<_, CommitResponse>(COMMITS, &request).await.is_err() {
                        let head: Head = client.get_json("/api/v1/repos/default/head").await.unwrap();
                        let request = CommitRequest { base: head.revision.into(), ..request };
                        post(client.clone(), request).await;
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        server.runtime.block_on(task).unwrap();
    }
    println!("{count} commits from {CLIENTS} clients: {:.0}/s", count as f64 / start.elapsed().as_secs_f64());
}

/// Measures overwriting and syncing 4 KiB on the server's disk.
fn time_fdatasync(dir: &Path, count: usize) -> Vec<Duration> {
    let mut file = std::fs::File::create(dir.join("raw")).unwrap();
    let block = [7u8; 4096];
    file.write_all(&vec![0; block.len() * count]).unwrap();
    file.sync_all().unwrap();
    (0..count)
        .map(|number| {
            let start = Instant::now();
            file.write_all_at(&block, (number * block.len()) as u64).unwrap();
            file.sync_data().unwrap();
            start.elapsed()
        })
        .collect()
}

/// The resident memory of a process, once two readings are equal: the allocator returns memory in steps.
fn rss_bytes(pid: u32) -> u64 {
    let mut last = 0;
    eventually("the memory usage is stable", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        let now = line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024;
        (std::mem::replace(&mut last, now) == now).then_some(now)
    })
}

fn print(what: &str, times: &[Duration]) {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let quantile = |q: f64| ms(sorted[((sorted.len() - 1) as f64 * q) as usize]);
    println!(
        "{what}: p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms ({} times)",
        quantile(0.5),
        quantile(0.99),
        quantile(1.0),
        sorted.len()
    );
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
