//! SIGKILL of commands at every fault point of an update: the working copy is the whole old or the whole new
//! tree, and the next command completes the rest.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use lab::ok;
use repos::worktree::fault::POINTS;

use crate::eccfg::session::{Server, Session};

const FILES: usize = 12;

/// The files of both repositories that have the version as their content.
fn version_files() -> impl Iterator<Item = String> {
    (0..FILES).map(|number| format!("default/d{}/f{number}", number % 3)).chain(["global/version".to_owned()])
}

fn write_version(wc: &Path, version: usize) {
    for path in version_files() {
        let file = wc.join(path);
        std::fs::create_dir_all(file.parent().expect("a parent")).expect("directories");
        std::fs::write(file, format!("{version}\n")).expect("a file");
    }
}

/// The version of the tree. It must be the same in all files.
#[track_caller]
fn read_version(wc: &Path, point: &str) -> usize {
    let read = |path: String| {
        std::fs::read_to_string(wc.join(&path)).unwrap_or_else(|error| panic!("{point}: {path}: {error}"))
    };
    let mut versions: Vec<String> = version_files().map(read).collect();
    versions.dedup();
    assert_eq!(versions.len(), 1, "{point}: a mixture of versions: {versions:?}");
    versions[0].trim().parse().expect("a version")
}

/// Runs a command that must succeed, before or after a death at `point`. Returns its standard output.
#[track_caller]
fn succeeds(mut command: Command, point: &str) -> String {
    let output = command.output().expect("eccfg runs");
    assert!(output.status.success(), "{point}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Runs a command that kills itself at `point`. Returns false if it succeeded without passing the point.
#[track_caller]
fn dies_at(mut command: Command, point: &str) -> bool {
    let output = command.env("ECCFG_FAULT", point).output().expect("eccfg runs");
    let killed = output.status.signal() == Some(9);
    assert!(killed || output.status.success(), "{point}: {}", String::from_utf8_lossy(&output.stderr));
    killed
}

#[test]
#[ignore = "system tier"]
fn killed_pull_leaves_one_whole_tree() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let (a, b) = (session.dir().join("a"), session.dir().join("b"));
    write_version(&a, 0);
    std::fs::write(a.join("default/shared"), "one\ntwo\nthree\nfour\nfive\n").expect("a file");
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "0"]));
    session.checkout("b");
    std::fs::write(b.join("default/shared"), "one\ntwo\nthree\nfour\nmine\n").expect("a file");
    std::fs::write(b.join("default/untracked"), "mine\n").expect("a file");

    let mut deaths = Vec::new();
    for (old, point) in POINTS.iter().enumerate() {
        let new = old + 1;
        write_version(&a, new);
        succeeds(session.command(&["commit", "--wc", "a", "-m", point]), point);
        if dies_at(session.command(&["pull", "--wc", "b"]), point) {
            deaths.push(*point);
        }
        let version = read_version(&b, point);
        assert!(version == old || version == new, "{point}: version {version} between {old} and {new}");
        succeeds(session.command(&["pull", "--wc", "b"]), point);
        assert_eq!(read_version(&b, point), new, "{point}");
        // Local edits survive both.
        assert_eq!(
            std::fs::read_to_string(b.join("default/shared")).expect("a file"),
            "one\ntwo\nthree\nfour\nmine\n",
            "{point}"
        );
        assert_eq!(std::fs::read_to_string(b.join("default/untracked")).expect("a file"), "mine\n", "{point}");
        let status = succeeds(session.command(&["status", "--local", "--wc", "b"]), point);
        let edits: Vec<&str> = status.lines().filter(|line| line.as_bytes().get(1..3) == Some(b"  ")).collect();
        assert_eq!(edits, ["M  default/shared", "?  default/untracked"], "{point}: {status}");
    }
    // A pull does not pass every point, but without these the test has shown nothing.
    for point in [
        "stage.patched",
        "stage.journal-ready",
        "exchange.before",
        "exchange.after",
        "settle.scanned",
        "settle.journal-cleared",
    ] {
        assert!(deaths.contains(&point), "no pull died at {point}: {deaths:?}");
    }
}

#[test]
fn killed_commit_is_committed_once() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let a = session.dir().join("a");
    write_version(&a, 0);
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "0"]));

    let mut deaths = 0;
    let first = head(&session);
    for (before, point) in POINTS.iter().enumerate() {
        write_version(&a, before + 1);
        deaths += usize::from(dies_at(session.command(&["commit", "--wc", "a", "-m", point]), point));
        assert_eq!(read_version(&a, point), before + 1, "{point}: local edits stay");
        // Whether the first command died before or after the server committed, there is one new revision.
        succeeds(session.command(&["commit", "--wc", "a", "-m", "again"]), point);
        assert_eq!(head(&session), first + 1 + before as u64, "{point}: committed once");
        let status = succeeds(session.command(&["status", "--wc", "a"]), point);
        assert!(
            status.contains("up to date") && !status.contains("behind") && !status.contains("M  "),
            "{point}: {status}"
        );
    }
    assert!(deaths > 0, "no commit died, so the test has shown nothing");
}

#[test]
#[ignore = "release tier"]
fn killed_bootstrap_can_be_completed() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    write_version(&session.dir().join("a"), 7);
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "7"]));
    let mut deaths = 0;
    for point in POINTS {
        let args = ["bootstrap", "--clustername", "default", "--wc", point];
        let killed = dies_at(session.command(&args), point);
        deaths += usize::from(killed);
        let wc = session.dir().join(point);
        // Until the first exchange bootstrap has to be repeated. From then on it is a working copy, which
        // pull repairs.
        if killed && !wc.join("global/version").exists() {
            succeeds(session.command(&args), point);
        } else {
            succeeds(session.command(&["pull", "--wc", point]), point);
        }
        assert_eq!(read_version(&wc, point), 7, "{point}");
        let status = succeeds(session.command(&["status", "--wc", point]), point);
        assert!(status.contains("up to date") && !status.contains("?  "), "{point}: {status}");
    }
    assert!(deaths > 0, "no bootstrap died, so the test has shown nothing");
}

/// The newest revision of `default`.
fn head(session: &Session<'_>) -> u64 {
    let log = ok(&mut session.command(&["--json", "log", "-n", "1"]));
    let entries: Vec<ec_wire::LogEntry> = serde_json::from_str(&log).expect("JSON");
    entries[0].revision.expect("the head has a revision")
}
