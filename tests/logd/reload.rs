//! Changes of `logd.toml` while lines arrive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lab::eventually;
use lab::logs::{Client, Lab, check_exactly_once, text};

#[test]
fn configuration_changes_lose_and_repeat_no_line() {
    let conf = |log_settings: &str, subscribers: &str, path: &str| {
        format!(
            "[log.mainlog]\nsubscribers = [{subscribers}]\n{log_settings}\n[managers.m1]\nlogfile = \"{{out}}/{path}\"\nmax_idle = \"1s\"\n"
        )
    };
    let mut lab = Lab::new(&["n1", "m1"], &conf("", "\"master\"", "a"));
    lab.start("n1");
    lab.start("m1");
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    client.send_until(2_000);
    eventually("the first file", || (lab.lines("a").len() == 2_000).then_some(()));
    let stop = Arc::new(AtomicBool::new(false));
    let sender = client.send_in_background(50, &stop);
    // The manager gets a subscriber of its own and another file; then a second log is added.
    lab.configure(&conf("mode = \"fast\"\nmax_backlog = \"64MiB\"", "\"master\", \"m1\"", "b"));
    eventually("the second file", || lab.path("out/b").exists().then_some(()));
    lab.configure(&conf("[log.other]\nsubscribers = [\"m1\"]", "\"m1\"", "%{l}"));
    eventually("the third file", || lab.path("out/mainlog").exists().then_some(()));
    stop.store(true, Ordering::Relaxed);
    let last = sender.join().unwrap();
    Client::new(lab.socket("n1", "other"), "two").send_until(10);
    eventually("the second log", || (lab.lines("other").len() == 10).then_some(()));
    let all = || [lab.lines("a"), lab.lines("b"), lab.lines("mainlog")].concat();
    eventually("every line", || (all().len() as u64 >= last).then_some(()));
    check_exactly_once(&all(), &BTreeMap::from([("one".into(), last)]));

    // A refused configuration is a note for as long as it is there.
    let is_noted =
        |lab: &Lab| text(&lab.run("n1", &["logs"])).contains("the configuration is refused: default/logd.toml:");
    lab.configure("[log.mainlog]\nmax_line = \"1B\"\n");
    eventually("the note", || is_noted(&lab).then_some(()));
    lab.configure(&conf("", "\"m1\"", "%{l}"));
    eventually("its end", || (!is_noted(&lab)).then_some(()));
}
