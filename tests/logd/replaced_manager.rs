//! A manager loses its disk. It says from when on it has all lines, until it gets a copy of its twin's files.

use std::collections::BTreeMap;
use std::process::Command;

use lab::logs::{Client, Lab, check_exactly_once};
use lab::{eventually, ok};

const CONF: &str = r#"
[log.mainlog]
subscribers = ["m1", "m2"]
[managers.m1]
logfile = "{out}/m1/%{l}/%{n}"
[managers.m2]
logfile = "{out}/m2/%{l}/%{n}"
"#;

#[test]
fn a_replaced_manager_names_its_gap_until_copied() {
    let mut lab = Lab::new(&["n1", "m1", "m2"], CONF);
    ["n1", "m1", "m2"].into_iter().for_each(|node| lab.start(node));
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    let mut deliver = |lab: &Lab, last| {
        client.send_until(last);
        eventually("both have all lines", || (lab.lag("n1", "m1") + lab.lag("n1", "m2") == 0).then_some(()));
    };
    let has_note = |lab: &Lab, args: &[&str]| {
        String::from_utf8_lossy(&lab.run("m2", args).stderr).contains("has all lines of mainlog only since 2")
    };
    let shell = |lab: &Lab, line: &str| ok(Command::new("sh").args(["-ec", line]).current_dir(lab.path("")));
    deliver(&lab, 10);
    assert!(!has_note(&lab, &["cat", "mainlog"]));

    lab.stop("m2");
    shell(&lab, "rm -r m2/data out/m2");
    lab.start("m2");
    deliver(&lab, 20);
    assert!(has_note(&lab, &["cat", "mainlog"]));
    assert!(!has_note(&lab, &["cat", "mainlog", "--since", "2099-01-01"]));

    // The steps of the manual.
    ["m2", "m1"].into_iter().for_each(|node| lab.stop(node));
    shell(
        &lab,
        "rm -r m2/data/manager out/m2; cp -a m1/data/manager m2/data; cp -a out/m1 out/m2; rm -rf out/m2/.logd",
    );
    ["m1", "m2"].into_iter().for_each(|node| lab.start(node));
    deliver(&lab, 30);
    assert!(!has_note(&lab, &["cat", "mainlog"]));
    check_exactly_once(&lab.lines("m2/mainlog/n1"), &BTreeMap::from([("one".to_owned(), 30)]));
}
