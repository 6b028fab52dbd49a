//! Three ecconfigd beside three etcd on the same machine: commits compared with puts.
//!
//!     cargo bench -p eccluster --bench cluster [-- PART…]      latency throughput watchers failover catchup backup
//!
//! A put has a value of 1 KB, and a commit one file of 1 KB: blob, trees, commit, ref, gate and a quorum's
//! fsync, over TLS with a password. There are two clusters of etcd: a plain one, and a secured one with TLS and a
//! login. All three clusters sync to the same file system. They take turns in short blocks, so that other load on
//! the machine affects all of them: the ratios say more than the milliseconds. A ratio is the figure of ecconfigd
//! divided by that of the etcd before it.
//!
//! `etcd` has to be on the `PATH`. Use 3.5.16, from Debian 13's package `etcd-server`. On Debian 12,
//! unpack that package with `dpkg -x`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod backup;
mod etcd;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Incoming};
use etcd::{Endpoint, Etcd};
use lab::voters::{Ecconfigd, commit, head};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The size of values and files.
const BYTES: usize = 1024;
/// Concurrent writers, where there are several.
const CLIENTS: usize = 32;
/// After this time, a client that looks for a new leader tries the next server.
const FAILOVER_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);
/// Between two failovers, so that each begins with an idle cluster.
const FAILOVER_PAUSE: Duration = Duration::from_secs(2);

/// One value for each cluster of etcd.
#[derive(Default)]
struct Etcds<T> {
    plain: T,
    secured: T,
}

fn main() {
    let parts: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let selected = |part: &str| parts.is_empty() || parts.iter().any(|one| one == part);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let mut etcds = Etcds { plain: Etcd::start_plain().await, secured: Etcd::start_secured().await };
        let mut ecconfigd = Ecconfigd::start().await;
        if selected("latency") {
            latency(&etcds, &ecconfigd).await;
        }
        if selected("throughput") {
            throughput(&etcds, &ecconfigd).await;
        }
        if selected("watchers") {
            for count in [100, 1_000] {
                watchers(&etcds, &ecconfigd, count).await;
            }
        }
        if selected("failover") {
            failover(&mut etcds, &mut ecconfigd).await;
        }
        if selected("backup") {
            backup::measure(&ecconfigd).await;
        }
        if selected("catchup") {
            catchup(&mut ecconfigd, None).await;
            println!("the same with the member that catches up on its own core, and all others on another one:");
            ecconfigd.pin_all(0);
            catchup(&mut ecconfigd, Some(1)).await;
        }
    });
}

fn quantile(times: &mut [Duration], q: f64) -> Duration {
    times.sort_unstable();
    times[((times.len() - 1) as f64 * q).round() as usize]
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Prints one row of the comparison.
fn print_row(what: &str, unit: &str, decimals: usize, etcds: Etcds<f64>, ecconfigd: f64) {
    let figure = |value: f64| format!("{value:>8.decimals$} {unit}");
    println!(
        "{what:<42} ecconfigd {}   plain etcd {}  ratio {:.2}   etcd with TLS and login {}  ratio {:.2}",
        figure(ecconfigd),
        figure(etcds.plain),
        ecconfigd / etcds.plain,
        figure(etcds.secured),
        ecconfigd / etcds.secured
    );
}

fn print_quantile(what: &str, q: f64, etcds: &mut Etcds<Vec<Duration>>, ecconfigd: &mut [Duration]) {
    let plain = ms(quantile(&mut etcds.plain, q));
    let secured = ms(quantile(&mut etcds.secured, q));
    print_row(what, "ms", 2, Etcds { plain, secured }, ms(quantile(ecconfigd, q)));
}

/// Content that differs for each number.
fn content(number: usize) -> Vec<u8> {
    let mut content = format!("number {number}\n").into_bytes();
    content.resize(BYTES, b'.');
    content
}

/// The latency of one writer that waits for each write.
async fn latency(etcds: &Etcds<Etcd>, ecconfigd: &Ecconfigd) {
    const BLOCKS: usize = 10;
    const WRITES: usize = 100;
    let mut plain = etcds.plain.leader_endpoint().await.connect().await.unwrap();
    let mut secured = etcds.secured.leader_endpoint().await.connect().await.unwrap();
    let client = ecconfigd.client(ecconfigd.leader().await);
    let mut base = head(&client).await.unwrap().revision;
    let mut puts = Etcds::<Vec<Duration>>::default();
    let mut commits = Vec::new();
    for block in 0..=BLOCKS {
        let numbers = block * WRITES..(block + 1) * WRITES;
        puts.plain.extend(time_puts(&mut plain, "bench/key", numbers.clone(), &mut []).await);
        puts.secured.extend(time_puts(&mut secured, "bench/key", numbers.clone(), &mut []).await);
        for number in numbers {
            let value = content(number);
            let start = Instant::now();
            base = commit(&client, base, "default/bench.txt", &value).await.unwrap();
            commits.push(start.elapsed());
        }
        if block == 0 {
            // The first block warms up caches and connections.
            puts = Etcds::default();
            commits.clear();
        }
    }
    for (name, q) in [("p50", 0.5), ("p99", 0.99)] {
        print_quantile(&format!("sequential commit, {name}"), q, &mut puts, &mut commits);
    }
}

/// Puts the content of each number. Returns the times until a put is acknowledged and all `watches` are notified.
async fn time_puts(
    client: &mut etcd::Client,
    key: &str,
    numbers: Range<usize>,
    watches: &mut [mpsc::Receiver<()>],
) -> Vec<Duration> {
    let mut times = Vec::new();
    for number in numbers {
        let value = content(number);
        let start = Instant::now();
        client.put(key, &value).await.unwrap();
        wait_for_all(watches).await;
        times.push(start.elapsed());
    }
    times
}

/// The throughput of concurrent writers, a second of each system in turn.
async fn throughput(etcds: &Etcds<Etcd>, ecconfigd: &Ecconfigd) {
    const ROUNDS: usize = 6;
    let plain = connect_many(&etcds.plain.leader_endpoint().await, CLIENTS).await;
    let secured = connect_many(&etcds.secured.leader_endpoint().await, CLIENTS).await;
    let leader = ecconfigd.leader().await;
    let clients: Vec<ApiClient> = (0..CLIENTS).map(|_| ecconfigd.client(leader)).collect();
    let mut puts = Etcds::<usize>::default();
    let mut commits = 0;
    for round in 0..=ROUNDS {
        puts.plain += puts_in_a_second(&plain).await;
        puts.secured += puts_in_a_second(&secured).await;
        commits += commits_in_a_second(&clients, round).await;
        if round == 0 {
            // The first round warms up caches and connections.
            puts = Etcds::default();
            commits = 0;
        }
    }
    let rate = |writes: usize| writes as f64 / ROUNDS as f64;
    let put_rates = Etcds { plain: rate(puts.plain), secured: rate(puts.secured) };
    print_row(&format!("commits per second, {CLIENTS} clients"), "/s", 0, put_rates, rate(commits));
}

async fn connect_many(endpoint: &Endpoint, count: usize) -> Vec<etcd::Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(endpoint.connect().await.unwrap());
    }
    clients
}

async fn puts_in_a_second(clients: &[etcd::Client]) -> usize {
    let mut tasks = JoinSet::new();
    for (number, client) in clients.iter().enumerate() {
        let mut client = client.clone();
        tasks.spawn(async move {
            let (start, mut puts) = (Instant::now(), 0_usize);
            while start.elapsed() < Duration::from_secs(1) {
                client.put(&format!("bench/{number}"), &content(puts)).await.unwrap();
                puts += 1;
            }
            puts
        });
    }
    tasks.join_all().await.into_iter().sum()
}

async fn commits_in_a_second(clients: &[ApiClient], round: usize) -> usize {
    let mut tasks = JoinSet::new();
    for (number, client) in clients.iter().enumerate() {
        let client = client.clone();
        tasks.spawn(async move {
            let mut base = head(&client).await.unwrap().revision;
            let (start, mut commits) = (Instant::now(), 0_usize);
            while start.elapsed() < Duration::from_secs(1) {
                let content = content(round * 1_000_000 + commits);
                base = commit(&client, base, &format!("default/c{number}.txt"), &content).await.unwrap();
                commits += 1;
            }
            commits
        });
    }
    tasks.join_all().await.into_iter().sum()
}

/// The time from a request until the last of many watchers is notified. Every watcher has its own connection,
/// and sends on a channel for each notification.
async fn watchers(etcds: &Etcds<Etcd>, ecconfigd: &Ecconfigd, count: usize) {
    const BLOCKS: usize = 10;
    const WRITES: usize = 10;
    const KEY: &str = "bench/watched";
    let plain_leader = etcds.plain.leader_endpoint().await;
    let secured_leader = etcds.secured.leader_endpoint().await;
    let leader = ecconfigd.leader().await;
    let mut plain_watches = Vec::new();
    let mut secured_watches = Vec::new();
    let mut watches = Vec::new();
    let mut tasks = JoinSet::new();
    for _ in 0..count {
        plain_watches.push(plain_leader.connect().await.unwrap().watch(KEY).await);
        secured_watches.push(secured_leader.connect().await.unwrap().watch(KEY).await);
        let (notify, notifications) = mpsc::channel(16);
        tasks.spawn(watch(ecconfigd.client(leader), notify));
        watches.push(notifications);
    }
    // The first notification confirms the watch.
    wait_for_all(&mut plain_watches).await;
    wait_for_all(&mut secured_watches).await;
    wait_for_all(&mut watches).await;
    let mut plain = plain_leader.connect().await.unwrap();
    let mut secured = secured_leader.connect().await.unwrap();
    let client = ecconfigd.client(leader);
    let mut base = head(&client).await.unwrap().revision;
    let mut puts = Etcds::<Vec<Duration>>::default();
    let mut commits = Vec::new();
    for block in 0..=BLOCKS {
        let numbers = block * WRITES..(block + 1) * WRITES;
        puts.plain.extend(time_puts(&mut plain, KEY, numbers.clone(), &mut plain_watches).await);
        puts.secured.extend(time_puts(&mut secured, KEY, numbers, &mut secured_watches).await);
        for _ in 0..WRITES {
            let value = content(usize::try_from(base).unwrap());
            let start = Instant::now();
            base = commit(&client, base, "default/watched.txt", &value).await.unwrap();
            wait_for_all(&mut watches).await;
            commits.push(start.elapsed());
        }
        if block == 0 {
            puts = Etcds::default();
            commits.clear();
        }
    }
    print_quantile(&format!("last of {count} watchers notified, p50"), 0.5, &mut puts, &mut commits);
}

/// Waits until every watch has sent a notification.
async fn wait_for_all(watches: &mut [mpsc::Receiver<()>]) {
    for watch in watches {
        watch.recv().await.expect("the watch is connected");
    }
}

async fn watch(client: ApiClient, notify: mpsc::Sender<()>) {
    let mut events = client.events("/api/v1/repos/default/watch?path=default/watched.txt", None);
    while let Ok(incoming) = events.next().await {
        if matches!(incoming, Incoming::Connected | Incoming::Event(_)) && notify.send(()).await.is_err() {
            return;
        }
    }
}

/// The time from `kill -9` of the leader until another server acknowledges a write.
async fn failover(etcds: &mut Etcds<Etcd>, ecconfigd: &mut Ecconfigd) {
    const ROUNDS: usize = 7;
    let mut etcd_times = Etcds::<Vec<Duration>>::default();
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        etcd_times.plain.push(etcd_failover(&mut etcds.plain, round).await);
        etcd_times.secured.push(etcd_failover(&mut etcds.secured, round).await);

        let leader = ecconfigd.leader().await;
        let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
        let clients: Vec<ApiClient> = others.iter().map(|number| ecconfigd.client(*number)).collect();
        let base = head(&clients[0]).await.unwrap().revision;
        let start = Instant::now();
        ecconfigd.kill(leader);
        let mut next_clients = clients.iter().cycle();
        loop {
            let client = next_clients.next().expect("endless");
            let value = content(round + usize::try_from(base).unwrap());
            let attempt = commit(client, base, "default/failover.txt", &value);
            if matches!(tokio::time::timeout(FAILOVER_ATTEMPT_TIMEOUT, attempt).await, Ok(Ok(_))) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        times.push(start.elapsed());
        ecconfigd.run(leader);
        ecconfigd.wait_ready(leader).await;
        tokio::time::sleep(FAILOVER_PAUSE).await;
    }
    for (name, q) in [("p50", 0.5), ("worst", 1.0)] {
        print_quantile(&format!("without a leader after kill -9, {name}"), q, &mut etcd_times, &mut times);
    }
}

/// Kills etcd's leader and restarts it. Returns the time from the kill until another member acknowledged a put.
async fn etcd_failover(etcd: &mut Etcd, round: usize) -> Duration {
    let mut followers = etcd.endpoints().await;
    // A login is a log entry, which resets the election timers of the followers.
    tokio::time::sleep(FAILOVER_PAUSE).await;
    let leader = etcd.leader().await;
    followers.remove(leader);
    let start = Instant::now();
    etcd.kill(leader);
    for follower in followers.iter().cycle() {
        let attempt = async {
            let mut client = follower.connect().await?;
            client.put("bench/failover", &content(round)).await
        };
        if matches!(tokio::time::timeout(FAILOVER_ATTEMPT_TIMEOUT, attempt).await, Ok(Ok(()))) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let time = start.elapsed();
    etcd.run(leader);
    tokio::time::sleep(FAILOVER_PAUSE).await;
    time
}

/// Latencies of the leader's commits while another server catches up.
#[derive(Default)]
struct CatchupTimes {
    /// With all servers.
    before: Vec<Duration>,
    /// Without the other server.
    without: Vec<Duration>,
    /// While it catches up, in total and in the two phases.
    during: Vec<Duration>,
    starting: Vec<Duration>,
    receiving: Vec<Duration>,
    /// For each commit while it catches up: its latency, when it began, and when the server first responded.
    /// The times are counted from the start of the server.
    slowest: Vec<(Duration, Duration, Duration)>,
    /// How long the server needed in each round.
    catchups: Vec<Duration>,
}

/// A server catches up on 10,000 commits, in several rounds, because only few commits of the leader fall into
/// one. On shared cores the server also takes CPU time from the leader; on a core of its own (`core`), the
/// rest is the cost of sending.
async fn catchup(ecconfigd: &mut Ecconfigd, core: Option<usize>) {
    const COMMITS: usize = 10_000;
    const ROUNDS: usize = 6;
    let mut times = CatchupTimes::default();
    for _ in 0..ROUNDS {
        let leader = ecconfigd.leader().await;
        let behind = (leader + 1) % 3;
        let client = ecconfigd.client(leader);
        times.before.extend(commit_for(&client, Duration::from_secs(1), || false).await);
        ecconfigd.kill(behind);
        commit_many(ecconfigd, leader, COMMITS).await;
        times.without.extend(commit_for(&client, Duration::from_secs(1), || false).await);
        let target = head(&client).await.unwrap().revision;
        let start = Instant::now();
        ecconfigd.run_on(behind, core);
        let (reached, follower) = (Arc::new(AtomicBool::new(false)), ecconfigd.client(behind));
        let flag = reached.clone();
        let waiting = tokio::spawn(async move {
            let mut first_response = None;
            loop {
                match head(&follower).await {
                    Ok(head) if head.revision >= target => break,
                    Ok(_) => first_response = first_response.or_else(|| Some(start.elapsed())),
                    // A refusal is a response, too.
                    Err(error) if error.api().is_some() => {
                        first_response = first_response.or_else(|| Some(start.elapsed()));
                    }
                    Err(_) => {}
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            flag.store(true, Ordering::Relaxed);
            (first_response.unwrap_or_else(|| start.elapsed()), start.elapsed())
        });
        let latencies = commit_for(&client, Duration::from_secs(60), || reached.load(Ordering::Relaxed)).await;
        let (first_response, caught_up) = waiting.await.unwrap();
        times.catchups.push(caught_up);
        // The commits are sequential, so their latencies add up to the time at which each began.
        let mut began = Duration::ZERO;
        for latency in &latencies {
            let phase = if began < first_response { &mut times.starting } else { &mut times.receiving };
            phase.push(*latency);
            times.slowest.push((*latency, began, first_response));
            began += *latency;
        }
        times.during.extend(latencies);
        ecconfigd.wait_ready(behind).await;
        if core.is_some() {
            ecconfigd.pin_all(0);
        }
    }
    print_catchup(COMMITS, times);
}

fn print_catchup(commits: usize, mut times: CatchupTimes) {
    let mut catchup_s = |q| quantile(&mut times.catchups, q).as_secs_f64();
    println!(
        "a server that missed {commits} commits has them after {:.1} s, at worst {:.1} s",
        catchup_s(0.5),
        catchup_s(1.0)
    );
    let phases = [
        ("all servers run", &mut times.before),
        ("it is down", &mut times.without),
        ("it catches up", &mut times.during),
        ("… it starts", &mut times.starting),
        ("… it receives", &mut times.receiving),
    ];
    for (name, latencies) in phases.into_iter().filter(|(_, latencies)| !latencies.is_empty()) {
        let count = latencies.len();
        println!(
            "commits of the leader while {name:<15} {count:>6}   p50 {:>6.2} ms   p90 {:>6.2} ms   p99 {:>6.2} ms",
            ms(quantile(latencies, 0.5)),
            ms(quantile(latencies, 0.9)),
            ms(quantile(latencies, 0.99))
        );
    }
    times.slowest.sort_unstable();
    let slowest = times.slowest.iter().rev().take(12);
    let slowest: Vec<_> = slowest
        .map(|(latency, began, first_response)| {
            format!("{:.0} at {:.0} (first response at {:.0})", ms(*latency), ms(*began), ms(*first_response))
        })
        .collect();
    println!("the slowest while it catches up, in ms after its start: {}", slowest.join(", "));
    let ratio = ms(quantile(&mut times.during, 0.99)) / ms(quantile(&mut times.before, 0.99));
    println!("p99 while it catches up: {ratio:.1} times the one before");
}

/// Creates this many commits with concurrent clients.
async fn commit_many(ecconfigd: &Ecconfigd, leader: usize, commits: usize) {
    let mut tasks = JoinSet::new();
    for number in 0..CLIENTS {
        let client = ecconfigd.client(leader);
        tasks.spawn(async move {
            let mut base = head(&client).await.unwrap().revision;
            for round in 0..commits / CLIENTS {
                let path = format!("default/c{number}.txt");
                let content = content(round + usize::try_from(base).unwrap());
                base = commit_with_retries(&client, base, &path, &content).await;
            }
        });
    }
    tasks.join_all().await;
}

/// Commits until it succeeds: on a busy machine the leadership may move.
async fn commit_with_retries(client: &ApiClient, base: u64, path: &str, content: &[u8]) -> u64 {
    loop {
        if let Ok(revision) = commit(client, base, path, content).await {
            return revision;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Commits sequentially for some time or until `stop`, and returns the latencies.
async fn commit_for(client: &ApiClient, time: Duration, stop: impl Fn() -> bool) -> Vec<Duration> {
    let mut base = head(client).await.unwrap().revision;
    let (start, mut latencies) = (Instant::now(), Vec::new());
    while start.elapsed() < time && !stop() {
        let commit_start = Instant::now();
        let content = content(usize::try_from(base).unwrap());
        base = commit_with_retries(client, base, "default/bench.txt", &content).await;
        latencies.push(commit_start.elapsed());
    }
    latencies
}
