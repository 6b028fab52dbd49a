//! A node's journals are deleted, or replaced by an older backup: managers detect it and still write every
//! line once.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use lab::eventually;
use lab::logs::{Client, Lab, check_exactly_once, text};

const CONF: &str = r#"
[log.mainlog]
subscribers = ["m1"]
[managers.m1]
logfile = "{out}/%{l}"
"#;

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

#[test]
fn managers_detect_restored_and_deleted_journals() {
    let mut lab = Lab::new(&["n1", "m1"], CONF);
    lab.start("n1");
    lab.start("m1");
    let mut one = Client::new(lab.socket("n1", "mainlog"), "one");
    let wait_for_lines = |lab: &Lab, lines: usize| {
        eventually(&format!("{lines} lines"), || (lab.lines("mainlog").len() >= lines).then_some(()));
    };
    one.send_until(300);
    wait_for_lines(&lab, 300);
    let drained = lab.run("m1", &["subscriber", "drain", "m1", "--timeout", "50s"]);
    assert!(drained.status.success(), "{}", text(&drained));
    lab.stop("n1");
    let (journals, backup) = (lab.path("n1/data/journal"), lab.path("backup"));
    copy(&journals, &backup);
    lab.start("n1");
    one.send_until(400);
    wait_for_lines(&lab, 400);

    // The backup has 300 records, and the manager has read 400. The node appends until it has more than that,
    // so that the record numbers alone do not reveal the restore.
    lab.stop("n1");
    lab.stop("m1");
    fs::remove_dir_all(&journals).unwrap();
    copy(&backup, &journals);
    lab.start("n1");
    Client::new(lab.socket("n1", "mainlog"), "two").send_until(500);
    lab.start("m1");
    wait_for_lines(&lab, 900);
    assert!(lab.log("m1").contains("an older copy was put here"), "{}", lab.log("m1"));

    lab.stop("n1");
    fs::remove_dir_all(&journals).unwrap();
    lab.start("n1");
    Client::new(lab.socket("n1", "mainlog"), "three").send_until(50);
    wait_for_lines(&lab, 950);
    assert!(lab.log("m1").contains("it was made in"), "{}", lab.log("m1"));
    let expected = [("one", 400), ("two", 500), ("three", 50)].map(|(id, lines)| (id.to_owned(), lines));
    check_exactly_once(&lab.lines("mainlog"), &BTreeMap::from(expected));
    // The checkpoint must be one of the new journal, not of the deleted one.
    let drained = lab.run("m1", &["subscriber", "drain", "m1", "--timeout", "50s"]);
    assert!(drained.status.success(), "{}", text(&drained));
}
