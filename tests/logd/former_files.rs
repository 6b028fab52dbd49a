//! Which of the files that a manager finds it records, by itself or when the operator agrees.

use std::fs;

use lab::logs::{Client, Lab};
use lab::{eventually, fails, ok};

use super::followed_files::append;

const CONF: &str = "[log.mail-in]\n[managers.n1]\nlogfile = \"{out}/%{n}/%{l}-%Y%m%d\"\nretention = \"30d\"\n";
const OWN: &str = "n1/mail-in-20200913.gz";
const FINDING: (&str, &str) = ("log-files-unrecorded", "");

fn create(lab: &Lab, name: &str) {
    let path = lab.path("out").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "").unwrap();
}

/// A manager that has written a line, has never made a survey, and finds these files.
fn upgraded(files: &[&str]) -> Lab {
    let mut lab = Lab::new(&["n1"], CONF);
    lab.start("n1");
    Client::new(lab.socket("n1", "mail-in"), "one").send_until(1);
    lab.wait_committed("n1", 1);
    lab.stop("n1");
    fs::remove_file(lab.path("n1/data/manager/survey.json")).unwrap();
    files.iter().for_each(|name| create(&lab, name));
    lab.start("n1");
    lab
}

fn former_files(lab: &Lab, options: &[&str]) -> String {
    let printed = ok(lab.command("n1").current_dir(lab.path("out")).arg("former-files").args(options));
    printed.replace(&format!("{}/", lab.path("out").display()), "")
}

#[test]
fn upgrade_records_files_with_known_names() {
    let lab = upgraded(&[OWN]);
    eventually("the survey ends", || lab.path("n1/data/manager/survey.json").exists().then_some(()));
    assert_eq!(former_files(&lab, &[]), "Files left alone: 0\n");
}

#[test]
fn unknown_name_leaves_all_to_the_operator() {
    let lab = upgraded(&[OWN, "gone/mail-in-20200913", "n1/mail-in-20200913.bak"]);
    lab.wait_for_symptoms("n1", &[FINDING]);
    let copy = "unknown  n1/mail-in-20200913.bak\n";
    let unknown = format!("unknown  gone/mail-in-20200913\n{copy}");
    assert_eq!(former_files(&lab, &[]), format!("Files left alone: 3\n{unknown}known    {OWN}\n"));
    assert_eq!(former_files(&lab, &["--adopt"]), format!("Files adopted: 1\nFiles left alone: 2\n{unknown}"));
    lab.wait_for_symptoms("n1", &[]);
    assert_eq!(former_files(&lab, &["--adopt", "gone"]), format!("Files adopted: 1\nFiles left alone: 1\n{copy}"));
    assert!(fails(lab.command("n1").args(["former-files", "--adopt", "typo"])).contains("no unrecorded file"));
}

#[test]
fn new_manager_adopts_no_other_systems_files() {
    let mut lab = Lab::new(&["n1"], CONF);
    create(&lab, OWN);
    lab.start("n1");
    lab.wait_for_symptoms("n1", &[FINDING]);
    assert_eq!(former_files(&lab, &["--adopt"]), format!("Files adopted: 0\nFiles left alone: 1\nunknown  {OWN}\n"));
    lab.wait_for_symptoms("n1", &[]);
}

#[test]
fn kept_files_are_not_adopted() {
    let lab = upgraded(&[OWN, "gone/mail-in-20200913"]);
    lab.wait_for_symptoms("n1", &[FINDING]);
    assert!(former_files(&lab, &["--keep"]).ends_with(&format!("kept     {OWN}\n")));
    lab.wait_for_symptoms("n1", &[]);
    assert!(former_files(&lab, &["--adopt"]).starts_with("Files adopted: 0\n"));
}

const FOLLOWING: &str = "[log.a]\ninput = \"file:{dir}/in\"\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";

#[test]
fn file_of_another_program_is_not_written() {
    let mut lab = Lab::new(&["n1"], FOLLOWING);
    create(&lab, "a");
    for step in 1..=2 {
        append(&lab.path("out/a"), &format!("foreign {step}\n"));
        append(&lab.path("in"), &format!("own {step}\n"));
        lab.start("n1");
        lab.wait_committed("n1", 1);
        assert_eq!(ok(lab.command("n1").args(["grep", "own", "a"])).lines().count(), step);
        wait_for_note(&lab, "another program has begun");
        lab.stop("n1");
    }
    assert_eq!(lab.lines("a"), ["foreign 1", "foreign 2"]);
    assert_eq!(lab.lines("a.late"), ["own 1", "own 2"]);
}

#[test]
fn text_appended_to_own_file_is_kept() {
    let mut lab = Lab::new(&["n1"], FOLLOWING);
    lab.start("n1");
    for step in 1..=2 {
        append(&lab.path("in"), &format!("own {step}\n"));
        lab.wait_committed("n1", step);
        append(&lab.path("out/a"), &format!("foreign {step}\n"));
    }
    lab.stop("n1");
    append(&lab.path("in"), "own 3\n");
    lab.start("n1");
    lab.wait_committed("n1", 1);
    assert_eq!(lab.lines("a"), ["own 1", "foreign 1", "own 2", "own 3"]);
    assert_eq!(lab.lines(".a.cut"), ["foreign 2"]);
}

#[test]
fn tail_stays_until_it_is_saved() {
    let mut lab = Lab::new(&["n1"], FOLLOWING);
    lab.start("n1");
    append(&lab.path("in"), "own\n");
    lab.wait_committed("n1", 1);
    lab.stop("n1");
    append(&lab.path("out/a"), "foreign\n");
    fs::create_dir(lab.path("out/.a.cut")).unwrap();
    lab.start("n1");
    wait_for_note(&lab, "cannot save uncommitted text");
    assert_eq!(lab.lines("a"), ["own", "foreign"]);
    fs::remove_dir(lab.path("out/.a.cut")).unwrap();
    eventually("the truncation", || (lab.lines("a") == ["own"]).then_some(()));
    assert_eq!(lab.lines(".a.cut"), ["foreign"]);
}

fn wait_for_note(lab: &Lab, note: &str) {
    eventually(note, || lab::logs::text(&lab.run("n1", &["logs"])).contains(note).then_some(()));
}
