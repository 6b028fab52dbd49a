//! The memory of a server and its agent over many small commits, what grows on their disks, and what the server writes
//! when it is idle.
//!
//!     cargo bench -p eccluster --bench ageing [-- COMMITS [IDLE_SECONDS]]
//!
//! The defaults are 100,000 commits and 600 seconds. The agent updates all the time, and the commits wait for it after
//! each hundred. The goals are less than 250 MB for the server, and an agent that is no larger at the end than after the
//! first tenth.
//!
//! The data is in `TMPDIR`, which has to be on a disk. `ECCLUSTER_BIN` names another binary, for a comparison.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ec_wire::ReportState;
use lab::{Agent, Server, eventually, ok, process_figure, voters};

/// The commits change this many files in turn, so that only the history grows.
const FILES: u64 = 100;
const ROWS: u64 = 10;
/// Longer than a server takes to write its checkpoint, and to return free memory to the system.
const REST: Duration = Duration::from_secs(12);
const SECONDS_PER_DAY: f64 = 86_400.0;

fn main() {
    let numbers: Vec<u64> = std::env::args().skip(1).filter_map(|argument| argument.parse().ok()).collect();
    let commits = numbers.first().copied().unwrap_or(100_000);
    let idle = Duration::from_secs(numbers.get(1).copied().unwrap_or(600));

    let server = Server::start_in(tempfile::tempdir().unwrap());
    let installed = server.dir.path().join("installed");
    let service = format!(
        "[[service]]\nname = \"app\"\ninstall = [{{ from = \"app\", to = \"{}\" }}]\ndebounce = \"0s\"\n",
        installed.display()
    );
    let mut agent = Agent::new(&server, &service);
    agent.spawn();

    println!("Resident memory in MB. In parentheses is the part that is no mapped file.");
    println!("{:>8} {:>16} {:>16}", "commits", "server", "agent");
    let client = server.client();
    let mut revision = server.head("default").revision;
    for number in 1..=commits {
        let name = format!("f{}.conf", number % FILES);
        let content = format!("value = {number}\n");
        let path = format!("default/app/{name}");
        revision = server.runtime.block_on(voters::commit(&client, revision, &path, content.as_bytes())).unwrap();
        if number.is_multiple_of(FILES) {
            eventually("the file is installed", || {
                std::fs::read_to_string(installed.join(&name)).ok().filter(|found| *found == content)
            });
        }
        if number.is_multiple_of(commits.div_ceil(ROWS)) || number == commits {
            server.report("n1", revision, &[ReportState::Healthy]);
            println!("{number:>8} {:>16} {:>16}", memory(server.pid()), memory(agent.pid()));
        }
    }
    println!("{:>8} {:>16.1} {:>16.1}", "peak", status_mb(server.pid(), "VmHWM"), status_mb(agent.pid(), "VmHWM"));

    std::thread::sleep(REST);
    for name in ["repos", "state.redb", "snapshot", "audit", "raft"] {
        println!("the server's {name}: {:.1} MB", disk_mb(&server.data().join(name)));
    }
    println!("the agent's working copy and state: {:.1} MB", disk_mb(agent.dir()));

    let before = process_figure(server.pid(), "io", "write_bytes");
    std::thread::sleep(idle);
    let written_mb = (process_figure(server.pid(), "io", "write_bytes") - before) as f64 / 1e6;
    println!("the idle server writes {:.1} MB a day", written_mb * SECONDS_PER_DAY / idle.as_secs_f64());
}

fn memory(pid: u32) -> String {
    format!("{:.1} ({:.1})", status_mb(pid, "VmRSS"), status_mb(pid, "RssAnon"))
}

fn status_mb(pid: u32, key: &str) -> f64 {
    (process_figure(pid, "status", key) << 10) as f64 / 1e6
}

/// 0 for a path that does not exist.
fn disk_mb(path: &Path) -> f64 {
    if !path.exists() {
        return 0.0;
    }
    let output = ok(Command::new("du").args(["--summarize", "--block-size=1"]).arg(path));
    output.split_whitespace().next().unwrap().parse::<f64>().unwrap() / 1e6
}
