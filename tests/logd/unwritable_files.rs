//! Aggregated files that a manager cannot create.

use std::collections::BTreeMap;
use std::fs;

use lab::eventually;
use lab::logs::{Client, Lab, check_exactly_once, text};

/// The manager says what is in the way, writes other files meanwhile, and continues without a restart.
#[test]
fn lines_wait_until_their_file_can_be_created() {
    let conf = |dir: &str| format!("[log.mainlog]\n[managers.m1]\nlogfile = \"{{out}}/{dir}/%{{n}}/%{{l}}\"\n");
    let mut lab = Lab::new(&["n1", "n2", "m1"], &conf("typo/logs"));
    // Files instead of directories, which stop root, too.
    fs::create_dir_all(lab.path("out/logs")).unwrap();
    let obstacles = [lab.path("out/typo"), lab.path("out/logs/n1")];
    obstacles.iter().for_each(|path| fs::write(path, "").unwrap());
    let notes =
        obstacles.each_ref().map(|path| format!("lines wait at their nodes: cannot write to {}:", path.display()));
    for node in ["n1", "n2"] {
        lab.start(node);
        // Several blocks.
        Client::new(lab.socket(node, "mainlog"), node).send_until(20_000);
    }
    lab.start("m1");
    let says = |lab: &Lab, note: &str| text(&lab.run("m1", &["logs"])).contains(note);
    let has_all = |lab: &Lab, node: &str| {
        let file = format!("logs/{node}/mainlog");
        eventually("every line", || (lab.lines(&file).len() >= 20_000).then_some(()));
        check_exactly_once(&lab.lines(&file), &BTreeMap::from([(node.into(), 20_000)]));
    };
    eventually("the note about the directory", || says(&lab, &notes[0]).then_some(()));

    lab.configure(&conf("logs"));
    has_all(&lab, "n2");
    eventually("only the note about n1", || (says(&lab, &notes[1]) && !says(&lab, &notes[0])).then_some(()));

    fs::remove_file(&obstacles[1]).unwrap();
    has_all(&lab, "n1");
    assert!(!says(&lab, "lines wait"));
    let log = lab.log("m1");
    for note in notes {
        let count = |before: &str| log.matches(&format!("{before} {note}")).count();
        assert_eq!([count("ERROR"), count("over:")], [1, 1], "{log}");
    }
}

#[test]
fn a_daemon_that_stops_calls_nothing_over() {
    let mut lab = Lab::new(&["m1"], "[log.mainlog]\n[managers.m1]\nlogfile = \"{out}/%{l}\"\n");
    fs::write(lab.path("out"), "").unwrap();
    lab.start("m1");
    Client::new(lab.socket("m1", "mainlog"), "one").send_until(1);
    eventually("the note", || lab.log("m1").contains("lines wait at their nodes").then_some(()));
    lab.stop("m1");
    assert!(!lab.log("m1").contains("over: "), "{}", lab.log("m1"));
}
