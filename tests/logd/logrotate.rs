//! The real logrotate, while the daemon runs and while it is stopped.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lab::Need::{Root, Tool};
use lab::logs::{Lab, check_exactly_once, text};
use lab::{eventually, needs};

const LOGROTATE: &str = "/usr/sbin/logrotate";

/// Each log with the pattern of its input and its options for logrotate.
const LOGS: [(&str, &str, &str); 7] = [
    ("create", "app.log", "create"),
    ("compress", "app.log", "compress"),
    ("copies", "app.log", "copytruncate"),
    ("dated", "*.log", "copytruncate\ndateext\ndateformat -%Y%m%d-%s\nextension .log"),
    ("archived", "*.log", "copytruncate\ncompress\ndateext\ndateformat -%Y%m%d-%s\nextension .log"),
    ("moved", "app.log", "olddir old\ncreateolddir 755 root root"),
    ("small", "app.log*", "copytruncate\ncompress\ndelaycompress"),
];

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

#[test]
#[ignore = "system tier"]
fn logrotate_loses_and_repeats_no_line() {
    needs(&[Root, Tool(LOGROTATE)]);
    let logs = LOGS.map(|(name, pattern, _)| format!("[log.{name}]\ninput = \"file:{{dir}}/{name}/{pattern}\"\n"));
    let mut lab = Lab::new(&["n1"], &format!("{}[managers.n1]\nlogfile = \"{{out}}/%{{l}}\"\n", logs.concat()));
    let mut settings = String::new();
    for (name, _, options) in LOGS {
        fs::create_dir(lab.path(name)).unwrap();
        let log = lab.path(name).join("app.log");
        settings.push_str(&format!("{} {{\nrotate 20\nmissingok\n{options}\n}}\n", log.display()));
    }
    fs::write(lab.path("logrotate.conf"), settings).unwrap();
    let mut rotated = SystemTime::now();
    let mut rotate = |lab: &Lab| {
        // Dated names have the second in which logrotate made them, by a clock that may be some milliseconds behind.
        let is_later = || seconds(SystemTime::now() - Duration::from_millis(50)) > seconds(rotated);
        eventually("a new second", || is_later().then_some(()));
        let mut command = Command::new(LOGROTATE);
        command.arg("--force").arg("--state").arg(lab.path("state")).arg(lab.path("logrotate.conf"));
        let output = command.output().unwrap();
        rotated = SystemTime::now();
        assert!(output.status.success(), "{}", text(&output));
    };
    let mut written = 0;
    let mut write = |lab: &Lab| {
        written += 50;
        for (name, _, _) in LOGS {
            let lines: String = (written - 49..=written).map(|number| format!("{name} {number}\n")).collect();
            let log = OpenOptions::new().append(true).create(true).open(lab.path(name).join("app.log"));
            log.unwrap().write_all(lines.as_bytes()).unwrap();
        }
        written
    };
    let wait_for = |lab: &Lab, lines: u64| {
        for (name, _, _) in LOGS {
            eventually(&format!("{lines} lines of {name}"), || (lab.lines(name).len() as u64 >= lines).then_some(()));
        }
    };
    lab.start("n1");
    for _ in 0..2 {
        let lines = write(&lab);
        wait_for(&lab, lines);
        rotate(&lab);
        write(&lab);
        lab.stop("n1");
        write(&lab);
        rotate(&lab);
        write(&lab);
        lab.start("n1");
    }
    let lines = write(&lab);
    wait_for(&lab, lines);
    for (name, _, _) in LOGS {
        let mut found = lab.lines(name);
        found.sort_by_key(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap());
        check_exactly_once(&found, &BTreeMap::from([(name.into(), lines)]));
    }
    let logs = text(&lab.run("n1", &["logs"]));
    assert!(!logs.contains("may be missing"), "{logs}");
}
