//! The commands of `logd`: `send`, `cat`, `grep`, `tail`, `logs`, `metrics` and `subscriber`.

use std::io::Write as _;

use lab::logs::{Lab, text};
use lab::{check_metrics, eventually};

const CONF: &str = r#"
[log.mainlog]
subscribers = ["master", "m1"]
text = "{dir}/%{n}.text"
[managers.m1]
logfile = "{out}/m1/%{l}/%{s}.%{n}"
max_idle = "1s"
"#;

#[test]
fn sent_lines_are_stored_and_read_back() {
    play_commands(|_| {});
}

#[test]
#[ignore = "release tier"]
fn metrics_pass_promtool() {
    play_commands(check_metrics);
}

fn play_commands(inspect_metrics: fn(&str)) {
    let mut lab = Lab::new(&["n1", "m1"], CONF);
    // `logd send` waits for the daemon.
    let mut sender = lab.spawn_send("n1", "mainlog");
    sender.stdin.take().unwrap().write_all(b"first\nsecond\n\nwithout an end").unwrap();
    lab.start("m1");
    lab.start("n1");
    let sent = eventually("the sender exits", || sender.try_wait().unwrap());
    assert!(sent.success());
    let lines = ["first", "second", "", "without an end"];
    eventually("the manager's file", || (lab.lines("m1/mainlog/default.n1") == lines).then_some(()));
    lab.wait_committed("m1", 4);
    let copy = std::fs::read_to_string(lab.path("n1.text")).unwrap();
    assert_eq!(copy.lines().collect::<Vec<_>>(), lines);

    for (args, expected) in [
        (&["cat", "mainlog"][..], "first\nsecond\n\nwithout an end\n"),
        (&["cat", "mainlog", "--node", "m1"], ""),
        (&["cat", "mainlog", "--until", "yesterday"], ""),
        (&["cat", "mainlog", "--since", "1 hour ago", "--node", "n1"], "first\nsecond\n\nwithout an end\n"),
        (&["cat", "mainlog", "--since", "-1h", "--until", "30m"], ""),
        (&["grep", "-i", "^FIR", "mainlog"], "first\n"),
        (&["grep", "-C1", "second", "mainlog"], "first\nsecond\n\n"),
        (&["grep", "-c", "t", "mainlog"], "2\n"),
        (&["tail", "-n", "1", "mainlog"], "without an end\n"),
        (&["tail", "-2", "mainlog"], "\nwithout an end\n"),
    ] {
        let output = lab.run("m1", args);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{args:?}: {}", text(&output));
        assert!(output.status.success(), "{args:?}");
    }
    let no_match = lab.run("m1", &["grep", "nowhere", "mainlog"]);
    assert_eq!((no_match.status.code(), text(&no_match)), (Some(1), String::new()));
    let unknown = lab.run("m1", &["cat", "mianlog"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown).contains("there is no log mianlog\nhint: did you mean mainlog?"), "{}", text(&unknown));
    let unknown = lab.run("m1", &["cat", "mainlog", "--node", "m2"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown).contains("there is no node m2\nhint: did you mean m1?"), "{}", text(&unknown));
    let unknown = lab.run("n1", &["send", "mianlog"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown).contains("did you mean mainlog?"), "{}", text(&unknown));
    let named = text(&lab.run("m1", &["cat", "-H", "mainlog"]));
    assert!(named.starts_with(&format!("{}/m1/mainlog/default.n1: first\n", lab.path("out").display())), "{named}");
    // Without a login, whatever this machine's user has.
    let mut cat = lab::eccluster(&lab.path("n1"));
    let not_a_manager = cat.args(["logd", "cat", "mainlog"]).output().unwrap();
    assert_eq!(not_a_manager.status.code(), Some(1));
    assert!(text(&not_a_manager).contains("n1 is not a manager, but m1\n"), "{}", text(&not_a_manager));

    let logs = lab.run("m1", &["logs", "--all", "--json"]);
    assert!(logs.status.success(), "{}", text(&logs));
    let logs: serde_json::Value = serde_json::from_slice(&logs.stdout).unwrap();
    let n1 = logs.as_array().unwrap().iter().find(|node| node["node"] == "n1").unwrap();
    let subscribers: Vec<&str> =
        n1["logs"][0]["subscribers"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect();
    assert_eq!(subscribers, ["m1", "master"]);
    assert_eq!(n1["logs"][0]["subscribers"][1]["records"], 4, "no manager reads as master: {n1}");
    let metrics = text(&lab.run("m1", &["metrics"]));
    assert!(metrics.contains("logd_manager_lines_total 4\n"), "{metrics}");
    inspect_metrics(&metrics);

    let drained = lab.run("m1", &["subscriber", "drain", "m1", "--timeout", "50s"]);
    assert!(drained.status.success(), "{}", text(&drained));
    let refused = lab.run("m1", &["subscriber", "remove", "m1"]);
    assert_eq!(refused.status.code(), Some(1), "logd.toml names it: {}", text(&refused));
    let added = lab.run("m1", &["subscriber", "add", "late", "--at-end", "--node", "n1"]);
    assert!(text(&added).contains("n1: 1 logs changed"), "{}", text(&added));
    let removed = lab.run("m1", &["subscriber", "remove", "late"]);
    assert!(text(&removed).contains("n1: 1 logs changed"), "{}", text(&removed));
    lab.stop("n1");
    lab.stop("m1");
}
