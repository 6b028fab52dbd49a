//! The directory of the store: how counts follow a new one, and what happens while its file system is not
//! mounted.

use std::path::Path;
use std::process::Command;

use lab::{binary, eventually, fails, ok};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{Node, SETTINGS, write, write_conf};

fn settings(base_dir: &Path) -> String {
    SETTINGS.replace("[as_logger]\n", &format!("[as_logger]\nbase_dir = \"{}\"\n", base_dir.display()))
}

#[test]
fn counts_follow_a_new_directory() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS)]);
    let mut node = Node::new(top.path(), &conf, "n1");
    // An upgrade replaces the program while the daemon runs.
    let program = top.path().join("eccluster");
    std::fs::copy(binary(), &program).unwrap();
    node.program = Some(program.clone());
    node.spawn();
    std::fs::remove_file(program).unwrap();
    node.program = None;
    node.add("spam 10.0.0.1 5\n");
    node.wait_for_sum("spam", 5);
    let store = |node: &Node| {
        let status: Value = serde_json::from_str(&ok(&mut node.cidr(&["status"]))).unwrap();
        status["store"].as_str().map(str::to_owned)
    };
    let san = top.path().join("san/%{n}");
    write(&conf, "default/cidr.toml", &settings(&san));
    eventually("the store moves", || store(&node).filter(|dir| dir.ends_with("san/n1")));
    node.add("spam 10.0.0.1 6\n");
    node.wait_for_sum("spam", 11);
    // Another directory that has counts of its own is refused, and the one in use remains.
    let other = top.path().join("other");
    std::fs::create_dir_all(other.join("condensed")).unwrap();
    std::fs::write(other.join("spam.20080423T120000"), "x").unwrap();
    write(&conf, "default/cidr.toml", &settings(&other));
    eventually("the directory is refused", || node.log().contains("both have counts").then_some(()));
    assert_eq!(node.sum("spam"), Some(11));
    // The data directory is the default again, also after a restart.
    write(&conf, "default/cidr.toml", SETTINGS);
    node.stop(Signal::SIGTERM);
    node.spawn();
    node.wait_for_sum("spam", 11);
    assert!(store(&node).unwrap().ends_with("data/windows"));
    node.stop(Signal::SIGTERM);
}

#[test]
#[ignore = "system tier"]
fn daemon_that_starts_on_a_full_disk_blocks() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", &format!("{SETTINGS}[series.spam]\nalarm.count = 5\n"))]);
    let disk = lab::Tmpfs::mount(&top.path().join("n1/data"), 16 << 20);
    let mut node = Node::start(top.path(), &conf, "n1");
    node.stop(Signal::SIGTERM);
    disk.fill();
    node.spawn();
    node.add("spam 203.0.113.7 5\n");
    node.wait_for_blocks(&["203.0.113.7/32"]);
    disk.free();
    let stored = || node.query("show count for 203.0.113.7 in spam");
    eventually("the counts are stored", || stored().trim().ends_with(" 5").then_some(()));
}

#[test]
#[ignore = "release tier"]
fn query_names_windows_that_a_full_store_refuses() {
    let top = tempfile::tempdir().unwrap();
    let disk = lab::Tmpfs::mount(&top.path().join("san"), 16 << 20);
    let conf = write_conf(&top, &[("default/cidr.toml", &settings(&top.path().join("san/counts")))]);
    let node = Node::start(top.path(), &conf, "n1");
    node.add("spam 10.0.0.1 5\n");
    node.wait_for_sum("spam", 5);
    let notes = || node.cidr(&["query", "show count for 10.0.0.1 in spam"]).output().unwrap().stderr;
    let has_note = || String::from_utf8_lossy(&notes()).contains("counts may be missing: those of n1 wait: the disk");
    disk.fill();
    node.add("spam 10.0.0.1 6\n");
    eventually("the query has a note", || has_note().then_some(()));
    disk.free();
    node.wait_for_sum("spam", 11);
    eventually("the note ends", || (!has_note()).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn unmounted_store_is_awaited_not_replaced() {
    let top = tempfile::tempdir().unwrap();
    let (san, elsewhere) = (top.path().join("san"), top.path().join("elsewhere"));
    let conf = write_conf(&top, &[("default/cidr.toml", &settings(&san.join("counts/%{n}")))]);
    let mut node = Node::start(top.path(), &conf, "n1");
    node.add("spam 10.0.0.1 5\n");
    node.wait_for_sum("spam", 5);
    node.stop(Signal::SIGTERM);
    // What a mount point looks like without its file system.
    std::fs::rename(&san, &elsewhere).unwrap();
    std::fs::create_dir(&san).unwrap();
    node.spawn();
    let error = fails(&mut node.cidr(&["query", "show count for 10.0.0.1 in spam"]));
    assert!(error.contains("n1 has no counts, but this node has stored some there; mount its file system"), "{error}");
    node.add("spam 10.0.0.1 6\n");
    assert_eq!(ok(&mut node.cidr(&["count", "10.0.0.1 in spam"])), "11\n", "live counts go on");
    assert_eq!(std::fs::read_dir(&san).unwrap().count(), 0);
    std::fs::remove_dir(&san).unwrap();
    std::fs::rename(&elsewhere, &san).unwrap();
    node.wait_for_sum("spam", 11);

    // The way out if the counts are lost for good.
    node.stop(Signal::SIGTERM);
    std::fs::remove_dir_all(san.join("counts")).unwrap();
    node.spawn();
    let error = fails(&mut node.cidr(&["query", "show available"]));
    let command = error.split_once("instead: ").unwrap().1.lines().next().unwrap();
    let command = command.replace("cidr repair", &format!("{} cidr repair", binary()));
    ok(Command::new("sh").args(["-c", &command]));
    node.add("spam 10.0.0.1 7\n");
    node.wait_for_sum("spam", 7);
    node.stop(Signal::SIGTERM);
}
