//! SIGKILL at any instant: reported commits are durable, and unfinished work does no harm.
//!
//! The test runs itself as a child process that commits, syncs and repacks as fast as it can, and reports
//! each commit once it is installed. The parent kills the child at varying moments and verifies the store.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::Stdio;

use repos::{Draft, Oid, RepackOptions, Store};

use crate::core::support::{git, new_commit, put};

const CHILD: &str = "REPOS_TEST_CRASH_CHILD";
const TIP: &str = "REPOS_TEST_CRASH_TIP";

/// The child process of `kill_loses_no_reported_commit`.
#[test]
#[ignore = "child process"]
fn child() {
    let (path, tip) = (std::env::var(CHILD).unwrap(), std::env::var(TIP).unwrap());
    let store = Store::open(Path::new(&path)).unwrap();
    let mut tip: Option<Oid> = tip.parse().ok();
    for n in 0..i64::MAX {
        let mut draft = Draft::new(&store).unwrap();
        let base = tip.map_or(Oid::EMPTY_TREE, |tip| draft.tree_of(tip).unwrap());
        let tree = draft.apply(base, &[put(&format!("d{}/f", n % 4), format!("{tip:?} {n}\n").repeat(20))]).unwrap();
        let commit = draft.commit(&new_commit(tree, tip.as_slice(), n)).unwrap();
        store.install_pack(&draft.into_pack().unwrap().unwrap()).unwrap();
        // Directly to the pipe, because the test harness captures `println!`.
        use std::io::Write;
        writeln!(std::io::stderr(), "installed {commit}").unwrap();
        tip = Some(commit);
        if n % 5 == 4 {
            store.sync().unwrap();
            store.repack(&RepackOptions { min_packs: 3, factor: 2 }, tip.as_slice()).unwrap();
        }
    }
}

#[test]
fn kill_loses_no_reported_commit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("r.git");
    Store::init(&path).unwrap();
    let mut tip: Option<Oid> = None;
    for round in 0..15u64 {
        let mut child = tiers::child("core::crash::child")
            .env(CHILD, &path)
            .env(TIP, tip.map_or_else(String::new, |tip| tip.to_string()))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut reports = BufReader::new(child.stderr.take().unwrap());
        // Killed a little after a number of commits, so that the kill hits different steps of the next ones.
        let wanted = 1 + round * 7 % 23;
        let mut seen = 0;
        let mut line = String::new();
        while seen < wanted && reports.read_line(&mut line).unwrap() > 0 {
            if let Some(id) = line.trim_end().strip_prefix("installed ") {
                tip = Some(id.parse().unwrap());
                seen += 1;
            }
            line.clear();
        }
        assert_eq!(seen, wanted, "the child failed by itself");
        std::thread::sleep(std::time::Duration::from_micros(round * 397 % 3000));
        child.kill().unwrap();
        child.wait().unwrap();
        let mut rest = String::new();
        reports.read_to_string(&mut rest).unwrap();
        if let Some(id) = rest.lines().rev().find_map(|line| line.strip_prefix("installed ")?.parse().ok()) {
            tip = Some(id);
        }
        let store = Store::open(&path).unwrap();
        assert_eq!(store.verify(tip.as_slice()).unwrap(), [], "round {round}");
        let left = std::fs::read_dir(path.join("quarantine"))
            .unwrap()
            .filter(|entry| entry.as_ref().unwrap().path().is_dir())
            .count();
        assert_eq!(left, 0, "round {round}: staging directories are left");
    }
    git(&path, &["fsck", "--full", "--no-dangling"]);
}
