//! Full disks of nodes and managers.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::{Tmpfs, eventually};

/// Both continue without a restart once there is free space.
#[test]
#[ignore = "system tier"]
fn full_disks_lose_and_repeat_no_line() {
    let conf = r#"
        [log.mainlog]
        [managers.m1]
        logfile = "{out}/%{l}"
    "#;
    let mut lab = Lab::new(&["n1", "m1"], conf);
    let _node_disk = Tmpfs::mount(&lab.path("n1/data"), 6 << 20);
    let _manager_disk = Tmpfs::mount(&lab.path("out"), 6 << 20);
    let fill = |path: PathBuf| {
        let _ = fs::write(&path, vec![b'x'; 16 << 20]);
        path
    };
    lab.start("n1");
    lab.start("m1");
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    client.send_until(1_000);

    // The node's disk: the service waits for its acknowledgements.
    let filler = fill(lab.path("n1/data/filler"));
    let socket = lab.socket("n1", "mainlog");
    let sender = std::thread::spawn(move || {
        let mut client = Client::resume(socket, "one", 1_000);
        client.send_until(20_000);
    });
    let logs = |lab: &Lab| text(&lab.run("n1", &["logs"]));
    eventually("the node reports its full disk", || logs(&lab).contains("the disk is full").then_some(()));
    // Managers can still read what may have filled it.
    lab.kill("n1");
    lab.start("n1");
    lab.wait_for_symptoms("n1", &[("log-disk-full", "mainlog")]);
    eventually("the same after a restart", || logs(&lab).contains("the disk is full").then_some(()));
    fs::remove_file(filler).unwrap();
    sender.join().unwrap();
    eventually("the first lines", || (lab.lines("mainlog").len() >= 20_000).then_some(()));

    // The manager's disk: the node keeps the lines.
    let filler = fill(lab.path("out/filler"));
    let mut client = Client::resume(lab.socket("n1", "mainlog"), "one", 20_000);
    client.send_until(40_000);
    let says = |command: &str, what: &str| text(&lab.run("m1", &[command])).contains(what);
    let is_full = || says("metrics", "logd_manager_disk_full{} 1") && says("logs", "m1: the disk is full: nodes keep");
    eventually("the manager reports its full disk", || is_full().then_some(()));
    lab.wait_for_symptoms("m1", &[("log-disk-full", "")]);
    fs::remove_file(filler).unwrap();
    eventually("every line", || (lab.lines("mainlog").len() >= 40_000).then_some(()));
    ["n1", "m1"].iter().for_each(|node| lab.wait_for_symptoms(node, &[]));
    check_exactly_once(&lab.lines("mainlog"), &BTreeMap::from([("one".into(), 40_000)]));
}
