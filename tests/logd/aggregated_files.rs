//! Reading the files that managers write: lines that arrive after the compression of their file, and `logd
//! tail -f`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::{DEADLINE, eventually};

#[test]
fn late_lines_go_beside_the_compressed_file() {
    let conf = "[log.mainlog]\nsubscribers = [\"m1\"]\n[managers.m1]\nlogfile = \"{out}/%{l}\"\nmax_idle = \"1s\"\n";
    let mut lab = Lab::new(&["n1", "m1"], conf);
    fs::create_dir_all(lab.path("out")).unwrap();
    fs::write(lab.path("out/mainlog"), "old 1\nold 2\n").unwrap();
    assert!(Command::new("gzip").arg(lab.path("out/mainlog")).status().unwrap().success());
    lab.start("n1");
    // Before the manager starts, so that it commits all of them or none.
    Client::new(lab.socket("n1", "mainlog"), "late").send_until(40);
    lab.start("m1");
    eventually("the late file", || (lab.lines("mainlog.late").len() >= 40).then_some(()));
    // Like any other file, it is continued after a crash.
    lab.kill("m1");
    Client::resume(lab.socket("n1", "mainlog"), "late", 40).send_until(80);
    lab.start("m1");
    eventually("more lines in the late file", || (lab.lines("mainlog.late").len() >= 80).then_some(()));
    check_exactly_once(&lab.lines("mainlog.late"), &BTreeMap::from([("late".into(), 80)]));
    assert!(!lab.path("out/mainlog").exists(), "the compressed file must not get an uncompressed sibling");
    eventually("the lines are committed", || (lab.lag("n1", "m1") == 0).then_some(()));
    // The first 40 are counted again if the crash rolled them back.
    let late = lab.metric("m1", "logd_manager_late_lines_total").unwrap();
    assert!([40, 80].contains(&late), "{late}");
    let cat = text(&lab.run("m1", &["cat", "mainlog"]));
    let lines: Vec<String> = cat.lines().map(str::to_owned).collect();
    check_exactly_once(&lines, &BTreeMap::from([("old".into(), 2), ("late".into(), 80)]));
}

/// It follows existing and new files, and continues after a crash of the manager.
#[test]
fn tail_prints_lines_of_all_nodes_once() {
    let conf = "[log.mainlog]\nsubscribers = [\"m1\"]\n[managers.m1]\nlogfile = \"{out}/%{l}/%{n}\"\n";
    let mut lab = Lab::new(&["n1", "n2", "m1"], conf);
    for node in ["n1", "n2", "m1"] {
        lab.start(node);
    }
    let mut one = Client::new(lab.socket("n1", "mainlog"), "one");
    one.send_until(30);
    eventually("the first file", || (lab.lines("mainlog/n1").len() == 30).then_some(()));
    let mut tail = lab.command("m1").args(["tail", "-f", "-n", "5", "mainlog"]).stdout(Stdio::piped()).spawn().unwrap();
    let (lines, printed) = mpsc::channel();
    let output = BufReader::new(tail.stdout.take().unwrap());
    let reader = std::thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });
    let expect = |source: &str, from: u64, to: u64| {
        for number in from..=to {
            let line = printed.recv_timeout(DEADLINE).unwrap_or_else(|_| panic!("{source} {number} is missing"));
            assert_eq!(line, format!("{source} {number}"));
        }
    };
    expect("one", 26, 30);
    one.send_until(100);
    expect("one", 31, 100);
    // This node's file is created after `tail` has started.
    Client::new(lab.socket("n2", "mainlog"), "two").send_until(20);
    expect("two", 1, 20);
    lab.kill("m1");
    one.send_until(200);
    lab.start("m1");
    expect("one", 101, 200);
    assert!(printed.recv_timeout(Duration::from_millis(300)).is_err(), "no line may be printed twice");
    tail.kill().unwrap();
    tail.wait().unwrap();
    reader.join().unwrap();
}
