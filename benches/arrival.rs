//! A thousand agents report one commit to three ecconfigd.
//!
//!     cargo bench -p eccluster --bench arrival [-- AGENTS]
//!
//! Prints what the reports cost the leader, in processor time and log entries, and how long after the last one
//! `eccfg wait` knows that all nodes are healthy. Then the same for a commit that reaches the nodes in four rings.
//! The agents are those of `tests/lab/src/agents.rs`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Duration;

use lab::agents::Servers;
use lab::voters::Ecconfigd;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

fn main() {
    // Each agent has two connections.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let count = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(1_000);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run(count));
}

async fn run(count: usize) {
    let cluster = Ecconfigd::start().await;
    let leader = cluster.leader().await;
    let servers = Servers { leader: cluster.client(leader), urls: cluster.urls() };
    let dir = tempfile::tempdir().unwrap();
    let agents = servers.start_agents(count, dir.path()).await;

    let cpu = cpu_time(cluster.pid(leader));
    let arrival = agents.report_commit(&servers, |args| cluster.eccfg(leader, args)).await;
    let cpu = cpu_time(cluster.pid(leader)) - cpu;
    assert_eq!(cluster.leader().await, leader, "the leader has changed");
    println!("{count} agents reported within    {:>8.2} s", arrival.reported_within.as_secs_f64());
    println!("processor time of the leader    {:>8.2} s", cpu.as_secs_f64());
    println!("log entries                     {:>8}", arrival.entries);
    println!("`eccfg wait` ended after that   {:>8.2} s", arrival.known_after.as_secs_f64());

    let cpu = cpu_time(cluster.pid(leader));
    let rings = agents.roll_out(&servers).await;
    let cpu = cpu_time(cluster.pid(leader)) - cpu;
    println!("in four rings, reported within  {:>8.2} s", rings.reported_within.as_secs_f64());
    println!("processor time of the leader    {:>8.2} s", cpu.as_secs_f64());
    println!("log entries                     {:>8}", rings.entries);
}

/// The processor time of a process and its threads so far.
fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    // USER_HZ is 100 on every architecture that Linux has today.
    Duration::from_millis(ticks * 10)
}
