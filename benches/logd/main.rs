//! Lines of 200 bytes from a service on a node to a file on a manager: logd beside rsyslog, which uses RELP
//! and a disk-assisted queue.
//!
//!     cargo bench -p eccluster --bench logd [-- LINES | idle | files]
//!
//! `$RSYSLOGD` and `$RSYSLOG_MODULES` replace the installed rsyslog.
//!
//! Both receive the same lines over local sockets, as fast as they accept them. A run ends when the manager's
//! file has the last line. CPU is the user and system time of both processes. logd acknowledges after an
//! fsync at both ends. rsyslog runs as it is usually configured, and again with every queue file and output
//! synced. At the end either process of both is killed under load, and missing lines are counted.
//!
//! `idle` measures only the CPU time of a node that follows 400 files without new lines. `files` compares reading
//! 1,000 files with reading 9,000.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod idle;
mod logd;
mod loss;
mod many_files;
mod rsyslog;

use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

/// The length of a line with its line break.
const LINE_BYTES: u64 = 200;

/// A line without its line break: a number, and text like that of a web server's log.
fn line(number: u64) -> String {
    let length = LINE_BYTES as usize - 1;
    let status = [200, 200, 200, 304, 404][(number % 5) as usize];
    let mut line = format!(
        "{number:010} 10.{}.{}.{} GET /static/{:x}/asset.js HTTP/1.1 {status} {} \"Mozilla/5.0 (X11; Linux x86_64)\" rt=",
        number % 7,
        number % 251,
        number % 97,
        number.wrapping_mul(2_654_435_761) % 1_000_003,
        number % 9973,
    );
    while line.len() < length {
        line.push(char::from(b'a' + (number.wrapping_mul(line.len() as u64 + 31) % 26) as u8));
    }
    line.truncate(length);
    line
}

/// The CPU time of a process since its start.
fn cpu(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The fields are counted after the program's name, which may contain spaces.
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    // A tick is a hundredth of a second on all common Linux systems.
    Duration::from_millis((ticks(11) + ticks(12)) * 10)
}

/// The peak memory of a process.
fn peak_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0)
}

/// The size of all files in a directory and below.
fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => disk_bytes(&entry.path()),
        _ => entry.metadata().map_or(0, |found| found.len()),
    });
    sizes.sum()
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(600), "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn kill(child: &mut Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

/// The measurements of one run. Arrays have the node's value first, and then the manager's.
struct Outcome {
    name: String,
    lines: u64,
    took: Duration,
    cpu: [Duration; 2],
    peak_kib: [u64; 2],
    /// The time until a single line is in the manager's file.
    idle: Option<Duration>,
    note: String,
}

impl Outcome {
    fn print(&self) {
        let per_line = |cpu: Duration| cpu.as_secs_f64() * 1e6 / self.lines as f64;
        let rate = self.lines as f64 / self.took.as_secs_f64();
        println!(
            "{:<26} {:>9.0} lines/s   CPU per line {:>5.2} µs (node {:.2}, manager {:.2})   memory {} and {} MiB   {}{}",
            self.name,
            rate,
            per_line(self.cpu[0] + self.cpu[1]),
            per_line(self.cpu[0]),
            per_line(self.cpu[1]),
            self.peak_kib[0] / 1024,
            self.peak_kib[1] / 1024,
            self.idle.map(|idle| format!("idle line after {:.1} ms   ", idle.as_secs_f64() * 1e3)).unwrap_or_default(),
            self.note,
        );
    }
}

fn main() {
    if std::env::args().any(|argument| argument == "idle") {
        return idle();
    }
    if std::env::args().any(|argument| argument == "files") {
        return many_files::compare();
    }
    let lines = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(1_000_000);
    // They take turns, so that other load on the machine affects both.
    for _ in 0..2 {
        logd::run(lines).print();
        match rsyslog::Rsyslog::find() {
            Some(rsyslog) => {
                rsyslog.run(lines.min(500_000), false).print();
                rsyslog.run(5_000, true).print();
            }
            None => println!("rsyslog: not installed (RSYSLOGD, RSYSLOG_MODULES)"),
        }
    }
    for victim in loss::Victim::ALL {
        logd::loss(victim).print();
        if let Some(rsyslog) = rsyslog::Rsyslog::find() {
            rsyslog.loss(victim).print();
        }
    }
    idle();
}

fn idle() {
    logd::idle();
    if let Some(rsyslog) = rsyslog::Rsyslog::find() {
        rsyslog.idle();
    }
}
