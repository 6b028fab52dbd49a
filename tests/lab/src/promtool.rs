//! `promtool check metrics`, from Debian's package `prometheus`.

use std::io::Write as _;
use std::process::{Command, Stdio};

/// Checks what a program sends to Prometheus: its syntax, and the rules for names and help texts.
pub fn check_metrics(text: &str) {
    tiers::needs(&[tiers::Need::Tool("promtool")]);
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    assert!(text.lines().any(|line| line.starts_with("process_open_fds ")), "{text}");
    promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let findings = [output.stdout, output.stderr].concat();
    assert!(output.status.success() && findings.is_empty(), "{}\n{text}", String::from_utf8_lossy(&findings));
}
