//! A server whose disk is full: it becomes read-only and transfers its leadership.

use std::time::{Duration, Instant};

use ec_wire::{ClusterInfo, Head};
use lab::eventually;
use lab::servers::Lab;

use crate::cluster::commits::{commit, commit_content, wait_for_head};

/// Far longer than a server waits with a checkpoint after a commit.
const CHECKPOINT_DUE: Duration = Duration::from_secs(20);

/// Random hexadecimal digits, 16 for each number: they hardly compress to less than half.
fn random_hex(mut seed: u64, numbers: usize) -> String {
    let digits = std::iter::repeat_with(|| {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        format!("{seed:016x}")
    });
    digits.take(numbers).collect()
}

/// Three voters, of which `n3` has a small disk.
fn cluster() -> Lab {
    let mut lab = Lab::cluster(2);
    let token = lab.join_token();
    lab.add("n3");
    lab.mount_small_disk("n3", 320);
    lab.join_with("n3", &token, &[]);
    lab.start("n3");
    lab.wait_ready("n3");
    lab.wait_voters(3);
    lab
}

/// Another program fills the disk, and has freed it before the server asks why its write failed.
#[test]
#[ignore = "release tier"]
fn a_briefly_full_disk_ends_no_server() {
    let mut lab = cluster();
    let (log, others) = (|lab: &Lab| lab.machine("n3").log(), ["n1", "n2"]);
    let fill_until_a_checkpoint_fails = |attempt: u64| {
        // The refs of a commit are written seconds later, also by a server that is read-only then.
        wait_for_head(&lab, "n3", &commit(&lab, &others, &format!("before {attempt}")));
        lab.fill_disk("n3");
        let begun = Instant::now();
        let failed = eventually("a checkpoint", || {
            let failed = log(&lab).contains("a checkpoint failed");
            (failed || begun.elapsed() > CHECKPOINT_DUE).then_some(failed)
        });
        lab.free_disk("n3");
        failed
    };
    assert!((1..=10).any(fill_until_a_checkpoint_fails), "in most attempts the disk is full before the checkpoint");
    let head = commit(&lab, &others, "after");
    eventually("n3 has the commit", || {
        assert!(lab.is_running("n3"), "it must recover without a restart");
        (lab.head_at("n3", "default").ok()? == head).then_some(())
    });
    let log = log(&lab);
    // Rarely an entry comes before the checkpoint.
    let is_failure = |line: &&str| line.contains("a checkpoint failed") || line.contains("this node stops");
    let failure = log.lines().find(is_failure).unwrap();
    assert!(failure.contains("No space left on device"), "{failure}");
}

#[test]
#[ignore = "system tier"]
fn a_full_disk_makes_a_server_a_read_only_follower() {
    let mut lab = cluster();
    lab.eccfg_ok(&["subcluster", "override", "default", "n3"]);
    eventually("the leadership moves", || (lab.leader() == "n3").then_some(()));

    lab.fill_disk("n3");
    let others = ["n1", "n2"];
    eventually("the leadership moves away", || (lab.cluster_info().ok()?.leader? != "n3").then_some(()));
    let term = lab.cluster_info().unwrap().term;
    // Commits continue. The pin must not move the leadership back, which would begin a new term.
    let heads: Vec<Head> = (0..30).map(|number| commit(&lab, &others, &format!("while full {number}"))).collect();
    let cluster_info = |names: &[&str]| {
        lab.with_client(names, |client| async move { client.get_json::<ClusterInfo>("/api/v1/cluster").await.unwrap() })
    };
    let info = cluster_info(&others);
    assert_eq!((info.term, info.leader.as_deref() == Some("n3")), (term, false));
    let read_only = cluster_info(&["n3"]).read_only;
    assert!(read_only.is_some_and(|why| why.contains("the disk is full")));
    assert!(!lab.is_ready("n3") && lab.is_running("n3"));
    let list = String::from_utf8(lab.eccfg_command(&others, &["node", "list"]).output().unwrap().stdout).unwrap();
    let line = |name: &str| list.lines().find(|line| line.starts_with(name)).unwrap();
    assert!(line("n3").contains("read-only: the disk is full") && list.contains("leads"), "{list}");

    lab.free_disk("n3");
    lab.wait_ready("n3");
    wait_for_head(&lab, "n3", &heads[29]);
    eventually("the leadership returns", || (lab.leader() == "n3").then_some(()));

    // With a reserve of only 1 MiB, a write fails before the periodic check finds the disk full.
    lab.eccfg_ok(&["subcluster", "resume", "default", "n3"]);
    lab.terminate("n3");
    let path = lab.machine("n3").data().join("ecconfigd.toml");
    let settings = std::fs::read_to_string(&path).unwrap() + "\n[limits]\nmin_free_bytes = \"1MiB\"\n";
    std::fs::write(&path, settings).unwrap();
    lab.start("n3");
    lab.wait_ready("n3");
    let fill_until_a_write_fails = |attempt: u64| {
        lab.fill_disk_except("n3", 2 << 20);
        let content = random_hex(attempt, 1 << 19).into_bytes();
        let head = commit_content(&lab, &others, &format!("more than the free space, {attempt}"), content);
        eventually("n3 finds its disk full", || (!lab.is_ready("n3")).then_some(()));
        if lab.machine("n3").log().contains("a write failed") {
            return Some(head);
        }
        // The periodic check came between two chunks of the content: a matter of milliseconds.
        lab.free_disk("n3");
        lab.wait_ready("n3");
        None
    };
    let head = (1..=10).find_map(fill_until_a_write_fails).expect("a write fails before the check in most attempts");
    // Unless a pack was too large, what the failed write leaves may be enough to open the core anew.
    let before = eventually("n3 serves reads", || lab.head_at("n3", "default").ok());
    assert!(before.revision < head.revision && !lab.is_ready("n3") && lab.is_running("n3"));
    let log = lab.machine("n3").log();
    assert!(!log.contains("cannot restart yet"), "it must not try without the space that it needs: {log}");
    assert!(!log.contains("AppendEntries"), "heartbeats must not fill the disk with errors: {log}");
    lab.free_disk("n3");
    lab.wait_ready("n3");
    wait_for_head(&lab, "n3", &head);
    assert!(lab.is_running("n3"), "it must recover without a restart");
}
