//! One manager for many nodes with many logs: it writes every line once, and its resource usage is measured.
//!
//! CI runs a small number of nodes. `EC_LOGD_NODES` and `EC_LOGD_LOGS` set larger numbers, and
//! `ECCLUSTER_BIN` an optimized build:
//!
//! ```sh
//! EC_LOGD_NODES=200 EC_LOGD_LOGS=10 ECCLUSTER_BIN=target/release/eccluster \
//!     cargo test --test main logd::many_nodes -- --nocapture
//! ```
//!
//! Every daemon watches its configuration with inotify: 200 of them need `fs.inotify.max_user_instances=512`.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lab::eventually;
use lab::logs::{Client, Lab, check_exactly_once};

/// Lines per log and round.
const LINES: u64 = 25;
/// The manager's limit of open files, smaller than the number of its files.
const MAX_OPEN: usize = 32;
const SENDERS: usize = 8;

struct ManyNodes {
    lab: Lab,
    /// Every node and log.
    sources: Vec<(String, String)>,
}

/// The resource usage of the manager's process.
struct Usage {
    /// Current and peak memory.
    memory: String,
    open_files: usize,
    /// CPU time since its start.
    cpu: Duration,
}

impl ManyNodes {
    /// Sends lines with the numbers after `from` up to `to` to every log, [`SENDERS`] logs at a time.
    fn send(&self, from: u64, to: u64) {
        let next = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..SENDERS {
                scope.spawn(|| {
                    while let Some((node, log)) = self.sources.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let socket = self.lab.socket(node, log);
                        Client::resume(socket, &format!("{node}-{log}"), from).send_until(to);
                    }
                });
            }
        });
    }

    /// Waits until every aggregated file has this many lines, and checks them.
    fn check(&self, lines: u64) {
        for (node, log) in &self.sources {
            let path = format!("{log}/{node}");
            eventually(&format!("{lines} lines in {path}"), || {
                (self.lab.lines(&path).len() as u64 >= lines).then_some(())
            });
            check_exactly_once(&self.lab.lines(&path), &BTreeMap::from([(format!("{node}-{log}"), lines)]));
        }
    }

    fn manager_usage(&self) -> Usage {
        let proc = format!("/proc/{}", self.lab.pid("m1"));
        let status = fs::read_to_string(format!("{proc}/status")).unwrap();
        let field =
            |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default().trim().to_owned();
        let memory = format!("{} (peak {})", field("VmRSS:"), field("VmHWM:"));
        let stat = fs::read_to_string(format!("{proc}/stat")).unwrap();
        // User and system time in hundredths of a second. The fields are counted after the program's name.
        let fields: Vec<&str> = stat.rsplit(") ").next().unwrap().split(' ').collect();
        let ticks: u64 = fields[11..=12].iter().map(|field| field.parse::<u64>().unwrap()).sum();
        let open_files = fs::read_dir(format!("{proc}/fd")).unwrap().count();
        Usage { memory, open_files, cpu: Duration::from_millis(ticks * 10) }
    }

    fn print_usage(&self, when: &str) {
        let Usage { memory, open_files, cpu } = self.manager_usage();
        eprintln!("{when}: the manager uses {memory}, {open_files} open files, {cpu:.2?} of CPU");
    }
}

#[test]
#[ignore = "release tier"]
fn many_nodes_with_many_logs_share_one_manager() {
    let (nodes, logs) = (lab::setting("EC_LOGD_NODES").unwrap_or(6), lab::setting("EC_LOGD_LOGS").unwrap_or(8));
    eprintln!("EC_LOGD_NODES={nodes} EC_LOGD_LOGS={logs}");
    let names: Vec<String> = (1..=nodes).map(|node| format!("n{node}")).collect();
    let logs: Vec<String> = (1..=logs).map(|log| format!("l{log}")).collect();
    let mut conf: String = logs.iter().map(|log| format!("[log.{log}]\nsubscribers = [\"m1\"]\n")).collect();
    conf.push_str(&format!("[managers.m1]\nlogfile = \"{{out}}/%{{l}}/%{{n}}\"\nmax_open = {MAX_OPEN}\n"));
    let all_nodes: Vec<&str> = names.iter().map(String::as_str).chain(["m1"]).collect();
    let mut lab = Lab::new(&all_nodes, &conf);
    let start = Instant::now();
    all_nodes.iter().for_each(|node| lab.spawn(node, &[]));
    all_nodes.iter().for_each(|node| lab.wait_ready(node));
    eprintln!("{} daemons respond after {:.1?}", all_nodes.len(), start.elapsed());
    let sources = names.iter().flat_map(|node| logs.iter().map(|log| (node.clone(), log.clone()))).collect();
    let mut many = ManyNodes { lab, sources };

    many.send(0, LINES);
    many.check(LINES);
    many.print_usage("after the first lines");

    // Without new lines the manager must be idle: polling would show as CPU time.
    let before = many.manager_usage();
    let start = Instant::now();
    eventually("three idle seconds", || (start.elapsed() > Duration::from_secs(3)).then_some(()));
    let after = many.manager_usage();
    let cpu_ms = (after.cpu - before.cpu).as_secs_f64() * 1e3 / 3.0;
    eprintln!("idle: {cpu_ms:.1} ms of CPU per second, {} open files", after.open_files);
    // One connection per node, the open files with their timestamps, and what every daemon with logs has
    // open.
    let max_files = nodes + 2 * MAX_OPEN + 60 + 8 * logs.len();
    assert!(after.open_files < max_files, "{} open files when idle", after.open_files);

    many.lab.kill("m1");
    many.send(LINES, 2 * LINES);
    many.lab.start("m1");
    let start = Instant::now();
    many.check(2 * LINES);
    eprintln!("the manager has read the backlog after {:.1?}", start.elapsed());
    many.print_usage("after the backlog");
    many.lab.stop("m1");
}
