//! Subscribers that no manager and no sink reads as.

use std::io::Write as _;

use lab::eventually;
use lab::logs::{Lab, text};

const CONF: &str = "[managers.m1]\nlogfile = \"{out}/%{l}\"\n[log.a]\nmax_backlog = \"1MiB\"\nat_limit = \"block\"\n";

/// A log that names its subscribers for the first time keeps `master`, and stops at `max_backlog`.
#[test]
#[ignore = "release tier"]
fn left_subscriber_is_said_with_its_end() {
    let mut lab = Lab::new(&["n1", "m1"], CONF);
    ["n1", "m1"].iter().for_each(|node| lab.start(node));
    let send = |lab: &Lab, lines: &str| {
        let mut sender = lab.spawn_send("n1", "a");
        sender.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        sender
    };
    assert!(send(&lab, "first\n").wait().unwrap().success());
    eventually("the first line", || (lab.lines("a") == ["first"]).then_some(()));
    let logs = |lab: &Lab| text(&lab.run("m1", &["logs", "--node", "n1"]));
    assert!(!logs(&lab).contains("no manager and no sink"), "{}", logs(&lab));

    lab.configure(&format!("{CONF}subscribers = [\"m1\"]\n"));
    let command = "logd subscriber remove master --log a";
    // It is said once a line waits for it.
    let mut lines = 1;
    eventually("the subscriber is said", || {
        assert!(send(&lab, "more\n").wait().unwrap().success());
        lines += 1;
        logs(&lab).contains(command).then_some(())
    });
    let mut sender = send(&lab, &format!("{}\n", "x".repeat(1000)).repeat(3000));
    eventually("the log stops", || logs(&lab).contains("its inputs wait").then_some(()));
    lab.wait_for_symptoms("n1", &[("log-blocked", "a")]);
    let removed = lab.run("m1", &command.split(' ').skip(1).collect::<Vec<_>>());
    assert!(removed.status.success(), "{}", text(&removed));
    let sent = eventually("the log goes on", || sender.try_wait().unwrap());
    assert!(sent.success());
    lab.wait_for_symptoms("n1", &[]);
    eventually("all lines", || (lab.lines("a").len() == lines + 3000).then_some(()));
    assert!(!logs(&lab).contains("no manager and no sink"), "{}", logs(&lab));
}
