//! A node and a manager with logd.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::idle::{create_files, measure};
use super::loss::{self, Loss, Victim};
use super::{LINE_BYTES, Outcome, cpu, disk_bytes, kill, line, peak_kib, wait_for};

/// Concurrent services.
const CLIENTS: u64 = 4;
/// The number of lines that a service sends before it waits for an acknowledgement.
const WINDOW: u64 = 20_000;
/// The node and the manager, with their addresses.
const NODES: [(&str, &str); 2] = [("n1", "127.88.0.1"), ("m1", "127.88.0.2")];

fn start(dir: &Path, node: &str, address: &str) -> Child {
    std::fs::create_dir_all(dir.join(node)).unwrap();
    let log = std::fs::File::create(dir.join(node).join("log")).unwrap();
    Command::new(lab::binary())
        .env("ECCLUSTER_RUN", dir.join(node).join("run"))
        .args(["logd", "run", "--identity", "/nonexistent", "--node", node, "--conf"])
        .arg(dir.join("conf"))
        .arg("--data")
        .arg(dir.join(node).join("data"))
        .arg("--cluster-key")
        .arg(dir.join("key"))
        .args(["--listen", &format!("{address}:4802")])
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap()
}

/// Sends a service's share of the lines, and waits for their acknowledgement.
fn send(socket: &Path, client: u64, lines: u64) {
    let mut stream = UnixStream::connect(socket).unwrap();
    writeln!(stream, "ECLOG 1 bench-{client}").unwrap();
    let mut responses = BufReader::new(stream.try_clone().unwrap());
    let (mut sent, mut acknowledged) = (0, 0);
    let mut out = Vec::new();
    while acknowledged < lines {
        out.clear();
        while sent < lines && sent < acknowledged + WINDOW {
            sent += 1;
            out.extend_from_slice(format!("{sent} {}\n", line(sent * CLIENTS + client)).as_bytes());
        }
        stream.write_all(&out).unwrap();
        let mut response = String::new();
        responses.read_line(&mut response).unwrap();
        acknowledged = response.trim_end().strip_prefix("ack ").unwrap().parse().unwrap();
    }
}

/// Writes the configuration. The subscriber `never` does not read, so that the journal keeps all records and
/// its size can be measured. `more` is added to `logd.toml`.
fn configure(dir: &Path, more: &str) {
    std::fs::create_dir_all(dir.join("conf/global")).unwrap();
    std::fs::create_dir_all(dir.join("conf/default")).unwrap();
    std::fs::write(dir.join("key"), "5a".repeat(32)).unwrap();
    let cluster = NODES.map(|(node, address)| format!("[node.{node}]\naddress = \"{address}\"\n")).concat();
    std::fs::write(dir.join("conf/global/cluster.toml"), cluster).unwrap();
    let conf = format!(
        "[log.mainlog]\nsubscribers = [\"m1\", \"never\"]\n[managers.m1]\nlogfile = \"{}/out/%{{l}}.%{{n}}\"\n{more}",
        dir.display()
    );
    std::fs::write(dir.join("conf/default/logd.toml"), conf).unwrap();
}

/// Starts the node and the manager. Returns them with the socket that accepts lines, and the manager's file.
fn start_both(dir: &Path, more: &str) -> ([Child; 2], PathBuf, PathBuf) {
    configure(dir, more);
    let children = NODES.map(|(node, address)| start(dir, node, address));
    let socket = dir.join("n1/run/log/mainlog");
    wait_for("the node's socket", || socket.exists());
    (children, socket, dir.join("out/mainlog.n1"))
}

/// Kills and restarts one process while a service sends lines, which it resends until they are acknowledged.
pub fn loss(victim: Victim) -> Loss {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (mut children, socket, file) = start_both(dir, "");
    let start_time = Instant::now();
    let sender = std::thread::spawn(move || {
        let mut acknowledged = 0;
        while start_time.elapsed() < loss::SENDING {
            // The next connection continues after the last acknowledgement. The node drops repeated lines by
            // their number.
            if send_until_end(&socket, &mut acknowledged, start_time).is_err() {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        acknowledged
    });
    wait_for("the time of the kill", || start_time.elapsed() >= loss::KILL_AFTER);
    let index = victim.index();
    kill(&mut children[index]);
    children[index] = start(dir, NODES[index].0, NODES[index].1);
    let accepted = sender.join().unwrap();
    let loss = Loss::count("logd, fsync at both ends", victim, accepted, &file);
    children.iter_mut().for_each(kill);
    loss
}

/// Sends lines over one connection until the end of [`loss::SENDING`]. Sequence numbers begin with 1, so line
/// `n` has the number `n + 1`.
fn send_until_end(socket: &Path, acknowledged: &mut u64, start: Instant) -> std::io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "ECLOG 1 loss")?;
    let mut responses = BufReader::new(stream.try_clone()?);
    let mut sent = *acknowledged;
    while start.elapsed() < loss::SENDING {
        let mut out = Vec::new();
        while sent < *acknowledged + WINDOW {
            sent += 1;
            out.extend_from_slice(format!("{sent} {}\n", line(sent - 1)).as_bytes());
        }
        stream.write_all(&out)?;
        let mut response = String::new();
        if responses.read_line(&mut response)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        *acknowledged = response.trim_end().strip_prefix("ack ").unwrap().parse().unwrap();
    }
    Ok(())
}

/// The node's CPU time while it follows quiet files.
pub fn idle() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let files = create_files(dir);
    let log = format!("[log.files]\ninput = \"file:{files}\"\nsubscribers = [\"m1\"]\n");
    let (mut children, ..) = start_both(dir, &log);
    measure("logd", children[0].id(), &dir.join("out/files.n1"));
    children.iter_mut().for_each(kill);
}

pub fn run(lines: u64) -> Outcome {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (mut children, socket, file) = start_both(dir, "");
    let length = || std::fs::metadata(&file).map_or(0, |found| found.len());

    // The first line establishes all connections.
    send(&socket, 99, 1);
    wait_for("the first line", || length() >= LINE_BYTES);
    let before = [0, 1].map(|index| cpu(children[index].id()));
    let start = Instant::now();
    let share = lines / CLIENTS;
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let socket = &socket;
            scope.spawn(move || send(socket, client, share));
        }
    });
    wait_for("every line", || length() >= (share * CLIENTS + 1) * LINE_BYTES);
    let took = start.elapsed();
    let cpu = [0, 1].map(|index| cpu(children[index].id()) - before[index]);
    let payload = share * CLIENTS * LINE_BYTES;
    let journal = disk_bytes(&dir.join("n1/data/journal")) as f64 / payload as f64;

    // Single lines with pauses: the latency without load.
    let mut idle: Vec<Duration> = (0..15)
        .map(|number| {
            std::thread::sleep(Duration::from_millis(400));
            let (target, start) = (length() + LINE_BYTES, Instant::now());
            send(&socket, 100 + number, 1);
            while length() < target {
                std::thread::sleep(Duration::from_micros(100));
            }
            start.elapsed()
        })
        .collect();
    idle.sort_unstable();
    let peak_kib = [0, 1].map(|index| peak_kib(children[index].id()));
    children.iter_mut().for_each(kill);
    Outcome {
        name: "logd, fsync at both ends".into(),
        lines: share * CLIENTS,
        took,
        cpu,
        peak_kib,
        idle: Some(idle[idle.len() / 2]),
        note: format!("journal {journal:.2} times the payload"),
    }
}
