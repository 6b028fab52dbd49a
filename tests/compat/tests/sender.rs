//! A program that uses `cidr-client`, `programs/send.rs`, against the real daemon.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const SEND: &str = env!("CARGO_BIN_EXE_example-send");

struct Daemon(Child);

impl Daemon {
    fn terminate(mut self) {
        kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a daemon of node n1 that follows `dir/conf` and keeps everything else below `dir`, too.
fn start(command: &mut Command, dir: &Path) -> Daemon {
    command.args(["--node", "n1", "--conf"]).arg(dir.join("conf")).arg("--data").arg(dir.join("data"));
    command.arg("--identity").arg(dir.join("no-identity")).env("ECCLUSTER_RUN", dir.join("run"));
    Daemon(command.stdin(Stdio::null()).spawn().unwrap())
}

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

/// Polls until `condition` gives the expected value; the deadline only ends a hopeless wait.
#[track_caller]
fn eventually<T: PartialEq + std::fmt::Debug>(expected: &T, mut condition: impl FnMut() -> T) {
    let begun = Instant::now();
    loop {
        let now = condition();
        if now == *expected {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{now:?} instead of {expected:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Only `tests/run` names `eccluster` to the tests of this crate, so a plain `cargo test` has to skip this one.
#[test]
#[ignore = "system tier"]
fn sender_counts_over_socket_and_datagrams() {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("conf/default/cidr.toml"), "[as_logger]\nseries_include_default = \"all\"\n");
    // The sender needs the port before the daemon names it. The daemon listens there for TCP, too.
    let address = lab::reserve_port([127, 0, 0, 1]);
    let mut daemon = Command::new(lab::binary());
    let daemon = start(daemon.args(["cidr", "run", "--listen", &address.to_string()]), dir.path());
    let send = |arguments: &[&str], lines: &str| {
        let mut child = Command::new(SEND)
            .args(arguments)
            .env("ECCLUSTER_RUN", dir.path().join("run"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // Before the daemon listens, the sender fails without reading.
        drop(child.stdin.take().unwrap().write_all(lines.as_bytes()));
        let output = child.wait_with_output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    let count = || {
        let output = Command::new(lab::binary())
            .args(["cidr", "count", "10.0.0.0/8", "in", "spam"])
            .env("ECCLUSTER_RUN", dir.path().join("run"))
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap().trim().parse::<i64>().ok()
    };
    eventually(&Some("2 0 counted 2\n".to_owned()), || send(&[], "spam 10.0.0.1 3\nspam 10.0.0.2 4\n"));
    eventually(&Some(7), count);
    send(&[&format!("udp:{address}")], "spam 10.0.0.1 100\n").unwrap();
    eventually(&Some(107), count);
    daemon.terminate();
}
