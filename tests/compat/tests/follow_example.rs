//! Runs the example daemon: configures, reconfigures, queries and stops it.

use std::fs::File;
use std::io::{PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cluster::control::{Client, ControlError};
use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

const EXAMPLE: &str = env!("CARGO_BIN_EXE_example-follow");

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(dir: &Path) -> Running {
    start_with_log(dir, Stdio::null())
}

fn start_with_log(dir: &Path, log: Stdio) -> Running {
    let child = Command::new(EXAMPLE)
        .args(["--node", "n1", "--conf"])
        .arg(dir.join("conf"))
        .arg("--data")
        .arg(dir.join("data"))
        .arg("--identity")
        .arg(dir.join("no-identity"))
        .env("ECCLUSTER_RUN", dir.join("run"))
        .stderr(log)
        .spawn()
        .unwrap();
    Running(child)
}

async fn call(dir: &Path, command: &str, args: Value) -> Result<Value, ControlError> {
    let path = dir.join("run/greeter.sock");
    Client::connect_at("greeter", &path).await?.call(command, args, |_| {}).await
}

/// Repeats a command until it returns the expected greeting: signals and file changes have no
/// acknowledgement.
async fn greets(dir: &Path, expected: &str) {
    let began = Instant::now();
    loop {
        let answer = call(dir, "greet", json!({"name": "Ada"})).await;
        if answer.as_ref().is_ok_and(|answer| answer == expected) {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "{answer:?} instead of {expected:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A full pipe: a write to it blocks as long as the reader exists and does not read.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, writer) = std::io::pipe().unwrap();
    // A separate open file description, so that the daemon's own stays blocking.
    let path = format!("/proc/self/fd/{}", writer.as_raw_fd());
    let mut filler = File::options().write(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path).unwrap();
    for size in [4096, 1] {
        while filler.write(&vec![b'x'; size]).is_ok() {}
    }
    (reader, writer)
}

#[tokio::test]
async fn daemon_works_while_its_log_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let document = dir.join("conf/default/greeter.toml");
    std::fs::create_dir_all(document.parent().unwrap()).unwrap();
    std::fs::write(&document, "greeting = \"Hello\"\n").unwrap();
    let (mut reader, writer) = full_pipe();
    let mut running = start_with_log(dir, writer.into());
    greets(dir, "Hello, Ada!").await;
    kill(Pid::from_raw(running.0.id() as i32), Signal::SIGTERM).unwrap();
    let began = Instant::now();
    let status = loop {
        if let Some(status) = running.0.try_wait().unwrap() {
            break status;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "it blocks on its log");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert!(status.success(), "{status}");

    // With a reader, the log has the lines from the start to the end.
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert_eq!(log.trim_start_matches('x'), "", "a line was written although the pipe was full");
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut running = start_with_log(dir, writer.into());
    greets(dir, "Hello, Ada!").await;
    kill(Pid::from_raw(running.0.id() as i32), Signal::SIGTERM).unwrap();
    assert!(running.0.wait().unwrap().success());
    reader.read_to_string(&mut log).unwrap();
    assert!(log.trim_start_matches('x').lines().count() > 1, "{log}");
}

#[tokio::test]
async fn example_applies_configurations_and_stops_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let document = dir.join("conf/default/greeter.toml");
    std::fs::create_dir_all(document.parent().unwrap()).unwrap();
    std::fs::write(&document, "greeting = \"Hello\"\n").unwrap();
    let mut running = start(dir);
    greets(dir, "Hello, Ada!").await;

    // A refused configuration leaves the previous one in use. The next valid one shows that the refused one
    // was processed.
    std::fs::write(&document, "greetng = \"Oops\"\n").unwrap();
    kill(Pid::from_raw(running.0.id() as i32), Signal::SIGHUP).unwrap();
    greets(dir, "Hello, Ada!").await;
    std::fs::write(&document, "greeting = \"Servus\"\n").unwrap();
    greets(dir, "Servus, Ada!").await;
    let metrics = call(dir, "metrics", Value::Null).await.unwrap();
    assert!(metrics.as_str().unwrap().contains("greeter_greetings_total"));

    // A second process with the same data directory fails with the pid of the first.
    let second = Command::new(EXAMPLE)
        .args(["--node", "n1", "--conf", "/nonexistent", "--data"])
        .arg(dir.join("data"))
        .arg("--identity")
        .arg(dir.join("no-identity"))
        .env("ECCLUSTER_RUN", dir.join("run"))
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(!second.status.success() && error.contains(&format!("pid {}", running.0.id())), "{error}");

    // After a restart with an invalid configuration it uses the cached one.
    kill(Pid::from_raw(running.0.id() as i32), Signal::SIGTERM).unwrap();
    assert!(running.0.wait().unwrap().success());
    assert!(matches!(call(dir, "greet", Value::Null).await, Err(ControlError::NotRunning { .. })));
    std::fs::write(&document, "greeting = \"\"\n").unwrap();
    let _running = start(dir);
    greets(dir, "Servus, Ada!").await;
}
