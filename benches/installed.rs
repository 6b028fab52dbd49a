//! What an update costs an agent that has installed many files.
//!
//!     cargo bench -p eccluster --bench installed [-- FILES]
//!
//! `ECCLUSTER_BIN` names another binary, for a comparison.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::{Duration, Instant};

use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, ReportState};
use lab::{Agent, Server};

const PER_DIRECTORY: usize = 100;
const PER_COMMIT: usize = 5_000;
const ROUNDS: u32 = 10;
/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

fn main() {
    let files = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(100_000);
    let server = Server::start();
    let to = server.dir.path().join("installed");
    let service = format!(
        "[[service]]\nname = \"app\"\ninstall = [{{ from = \"app\", to = \"{}\" }}]\ndebounce = \"0s\"\n",
        to.display()
    );
    let mut agent = Agent::new(&server, &service);
    agent.spawn();
    let path = |number: usize| format!("default/app/d{}/f{number}.conf", number / PER_DIRECTORY);
    for first in (0..files).step_by(PER_COMMIT) {
        update(&server, (first..files.min(first + PER_COMMIT)).map(path), "first");
    }
    println!("{files} installed files");
    for (what, path) in [("an unrelated commit", "default/other".to_owned()), ("one changed file", path(0))] {
        update(&server, [path.clone()], "warm");
        let (before, start) = (processor_time(agent.pid()), Instant::now());
        for round in 0..ROUNDS {
            update(&server, [path.clone()], &round.to_string());
        }
        let (used, took) = ((processor_time(agent.pid()) - before) / ROUNDS, start.elapsed() / ROUNDS);
        println!("{what}: {used:.2?} of the agent's processor time, healthy after {took:.0?}");
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    for (what, field) in [("now", "VmRSS:"), ("at most", "VmHWM:")] {
        println!(
            "the agent's memory {what}: {}",
            status.lines().find_map(|line| line.strip_prefix(field)).unwrap().trim()
        );
    }
}

/// Commits files, and waits until the agent has installed them.
fn update(server: &Server, paths: impl IntoIterator<Item = String>, text: &str) {
    let put = |path: String| ChangeRequest::put(path.clone(), format!("{path}: {text}\n").into_bytes());
    let request = CommitRequest {
        base: server.head("default").revision.into(),
        message: text.into(),
        changes: paths.into_iter().map(put).collect(),
    };
    let answer: CommitResponse =
        server.runtime.block_on(server.client().post_json("/api/v1/repos/default/commits", &request)).unwrap();
    server.report("n1", answer.revision, &[ReportState::Healthy]);
}

fn processor_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let after_name = stat.rsplit_once(") ").unwrap().1;
    // `utime` and `stime`.
    TICK * after_name.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u32>().unwrap()).sum::<u32>()
}
