//! A manager's archive that is missing or has moved, and searches that say what they lack.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::{eventually, fails, ok};

const CONF: &str = "[log.mail]\n[managers.m1]\nlogfile = \"{out}/%{l}/%{n}\"\n";

/// A node and its manager, which has ten lines.
fn lab_with_lines() -> (Lab, Client) {
    let mut lab = Lab::new(&["n1", "m1"], CONF);
    lab.start("n1");
    lab.start("m1");
    let mut client = Client::new(lab.socket("n1", "mail"), "one");
    client.send_until(10);
    wait_until_delivered(&lab);
    (lab, client)
}

fn wait_until_delivered(lab: &Lab) {
    eventually("the manager has all lines", || (lab.lag("n1", "master") == 0).then_some(()));
}

fn wait_for_note(lab: &Lab, expected: &str) {
    eventually(expected, || text(&lab.run("m1", &["grep", "one", "mail"])).contains(expected).then_some(()));
}

/// Leaves what a mount point looks like without its file system.
fn unmount(lab: &mut Lab) {
    lab.stop("m1");
    fs::rename(lab.path("out"), lab.path("away")).unwrap();
    fs::create_dir(lab.path("out")).unwrap();
    lab.start("m1");
    lab.wait_for_symptoms("m1", &[("log-archive-missing", "")]);
}

#[test]
fn missing_archive_is_awaited() {
    let (mut lab, mut client) = lab_with_lines();
    unmount(&mut lab);
    client.send_until(20);
    wait_for_note(&lab, "lacks the files that this manager has written");
    assert_eq!(lab.lag("n1", "master"), 10);

    // This fails unless the mount point is still empty.
    fs::rename(lab.path("away"), lab.path("out")).unwrap();
    wait_until_delivered(&lab);
    lab.wait_for_symptoms("m1", &[]);
    check_exactly_once(&lab.lines("mail/n1"), &BTreeMap::from([("one".to_owned(), 20)]));
}

#[test]
fn accepted_loss_begins_a_new_archive() {
    let (mut lab, mut client) = lab_with_lines();
    assert!(fails(lab.command("m1").arg("accept-loss")).contains("is not missing"));
    unmount(&mut lab);
    client.send_until(11);
    ok(lab.command("m1").arg("accept-loss"));
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1"), ["one 11"]);
    wait_for_note(&lab, "has all lines of mail only since 2");
}

#[test]
fn deleting_files_by_hand_stops_nothing() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("m1");
    fs::remove_dir_all(lab.path("out/mail")).unwrap();
    lab.start("m1");
    client.send_until(11);
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1"), ["one 11"]);
    assert_eq!(text(&lab.run("m1", &["cat", "mail"])).trim(), "one 11");
    assert!(!text(&lab.run("m1", &["logs"])).contains("aggregated files:"));
}

/// The copy lacks the whole file, as if the operator had deleted that.
#[test]
fn older_copy_of_the_archive_is_a_gap() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("m1");
    ok(Command::new("cp").arg("-a").arg(lab.path("out")).arg(lab.path("copy")));
    fs::remove_dir_all(lab.path("copy/mail")).unwrap();
    lab.start("m1");
    client.send_until(20);
    wait_until_delivered(&lab);
    lab.stop("m1");
    fs::remove_dir_all(lab.path("out")).unwrap();
    fs::rename(lab.path("copy"), lab.path("out")).unwrap();
    lab.start("m1");
    lab.wait_for_symptoms("m1", &[("log-loses-lines", "")]);
    wait_for_note(&lab, "has all lines of mail only since 2");
}

#[test]
fn shortened_file_is_a_gap() {
    let (lab, mut client) = lab_with_lines();
    fs::OpenOptions::new().write(true).open(lab.path("out/mail/n1")).unwrap().set_len(9).unwrap();
    client.send_until(11);
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1"), ["one 1", "one", "one 11"]);
    lab.wait_for_symptoms("m1", &[("log-loses-lines", "")]);
    wait_for_note(&lab, "has all lines of mail only since 2");
}

#[test]
fn moved_and_linked_directory_is_searched() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("m1");
    fs::rename(lab.path("out/mail"), lab.path("moved")).unwrap();
    std::os::unix::fs::symlink(lab.path("moved"), lab.path("out/mail")).unwrap();
    lab.start("m1");
    client.send_until(20);
    wait_until_delivered(&lab);
    let found: Vec<String> = ok(lab.command("m1").args(["cat", "mail"])).lines().map(str::to_owned).collect();
    check_exactly_once(&found, &BTreeMap::from([("one".to_owned(), 20)]));
    fs::remove_dir_all(lab.path("moved")).unwrap();
    wait_for_note(&lab, "out/mail is missing");
}

#[test]
fn journal_that_ended_delivered_is_no_loss() {
    let (mut lab, _) = lab_with_lines();
    lab.stop("n1");
    lab.stop("m1");
    fs::remove_dir_all(lab.path("n1/data")).unwrap();
    lab.start("n1");
    lab.start("m1");
    Client::new(lab.socket("n1", "mail"), "two").send_until(1);
    wait_until_delivered(&lab);
    assert!(!text(&lab.run("m1", &["logs"])).contains("lost or replaced"));
    wait_for_note(&lab, "has all lines of mail only since 2");
}

/// The journal has gone on after an orderly end.
#[test]
fn lost_journal_of_a_node_is_a_gap() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("n1");
    lab.start("n1");
    client.send_until(11);
    lab.wait_committed("m1", 11);
    lab.stop("m1");
    client.send_until(20);
    lab.stop("n1");
    fs::remove_dir_all(lab.path("n1/data/journal")).unwrap();
    lab.start("n1");
    lab.start("m1");
    lab.wait_for_symptoms("m1", &[("log-loses-lines", "")]);
    assert!(text(&lab.run("m1", &["logs"])).contains("lost or replaced"));
    wait_for_note(&lab, "has all lines of mail only since 2");
}

#[test]
fn emptied_segment_is_a_gap() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("m1");
    client.send_until(20);
    lab.stop("n1");
    fs::write(lab.path("n1/data/journal/mail/0000000000000001.seg"), "").unwrap();
    lab.start("n1");
    lab.start("m1");
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "mail")]);
    wait_for_note(&lab, "has all lines of mail only since 2");
}

#[test]
fn emptied_older_segment_is_a_finding_counted_once() {
    let (mut lab, mut client) = lab_with_lines();
    lab.stop("m1");
    client.send_until(20);
    // Each start begins a segment.
    lab.stop("n1");
    lab.start("n1");
    client.send_until(21);
    fs::write(lab.path("n1/data/journal/mail/0000000000000001.seg"), "").unwrap();
    // The manager cannot open its file, and has to read the block again.
    fs::remove_dir_all(lab.path("out/mail")).unwrap();
    std::os::unix::fs::symlink(lab.path("moved"), lab.path("out/mail")).unwrap();
    lab.start("m1");
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "mail")]);
    eventually("a failed attempt", || lab.log("m1").contains("cannot write to").then_some(()));
    fs::create_dir(lab.path("moved")).unwrap();
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1"), ["one 21"]);
    assert_eq!(lab.metric("m1", "logd_manager_missing_records_total"), Some(10));
}

#[test]
fn lines_after_a_deletion_begin_a_new_file() {
    let (lab, mut client) = lab_with_lines();
    fs::remove_file(lab.path("out/mail/n1")).unwrap();
    client.send_until(11);
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1"), ["one 11"]);
}

#[test]
fn searches_name_a_damaged_state() {
    let (mut lab, _) = lab_with_lines();
    lab.stop("m1");
    ok(Command::new("find").arg(lab.path("m1/data/manager")).args("-type f -exec truncate -s0 {} +".split(' ')));
    lab.spawn("m1", &[]);
    wait_for_note(&lab, "manager is not a journal");
}

#[test]
fn searches_cover_a_former_logfile() {
    let (mut lab, mut client) = lab_with_lines();
    lab.configure(&CONF.replace("{out}", "{dir}/new"));
    eventually("the new archive", || lab.path("new").exists().then_some(()));
    client.send_until(20);
    wait_until_delivered(&lab);
    assert_eq!(lab.lines("mail/n1").len(), 10);
    let found: Vec<String> = ok(lab.command("m1").args(["cat", "mail"])).lines().map(str::to_owned).collect();
    check_exactly_once(&found, &BTreeMap::from([("one".to_owned(), 20)]));
}

#[test]
fn searches_name_unreachable_nodes() {
    let (mut lab, _) = lab_with_lines();
    lab.stop("n1");
    wait_for_note(&lab, "the manager cannot reach n1");
    assert_eq!(text(&lab.run("m1", &["cat", "mail", "--node", "m1"])), "");
    lab.start("n1");
    eventually("the note ends", || lab.run("m1", &["cat", "mail"]).stderr.is_empty().then_some(()));
}

#[test]
fn data_of_another_node_is_refused() {
    let (mut lab, _) = lab_with_lines();
    lab.stop("n1");
    lab.stop("m1");
    fs::remove_dir_all(lab.path("m1/data")).unwrap();
    fs::rename(lab.path("n1/data"), lab.path("m1/data")).unwrap();
    lab.spawn("m1", &[]);
    assert!(!eventually("the daemon exits", || lab.exited("m1")).success());
    assert!(lab.log("m1").contains("has the data of the node n1, not of m1; to take over"));

    // Former releases name no node.
    fs::remove_file(lab.path("m1/data/node")).unwrap();
    lab.start("m1");
    assert_eq!(fs::read_to_string(lab.path("m1/data/node")).unwrap(), "m1\n");
}
