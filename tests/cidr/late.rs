//! Late events and new series, as users see them.

use lab::{fails, ok};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Node, SETTINGS, write_conf};

fn now() -> i64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs() as i64
}

/// The counted and refused events, and the first reason.
fn post(node: &Node, body: &str) -> (u64, u64, String) {
    let (status, response) = node.http("POST", "/events", "application/x-ndjson", body);
    assert_eq!(status, 200, "{response}");
    let response: Value = serde_json::from_str(&response).unwrap();
    let number = |key: &str| response[key].as_u64().unwrap();
    (number("counted"), number("refused"), response["why"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn history_does_not_disturb_live_counts() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS)]);
    let mut node = Node::start(top.path(), &conf, "n1");
    let event =
        |series: &str, time: i64| format!("{{\"series\":\"{series}\",\"address\":\"192.0.2.1\",\"time\":{time}}}\n");
    for round in 0..2 {
        let past: String = (0..200).map(|n| event("old", now() - 600 - 200 * round - n)).collect();
        assert_eq!(post(&node, &past).0, 200);
        assert_eq!(post(&node, "{\"series\":\"live\",\"address\":\"192.0.2.1\"}\n").0, 1);
    }
    node.wait_for_sum("old", 400);
    node.wait_for_sum("live", 2);

    let milliseconds = (now() - 7_200) * 1_000;
    let body = json!([
        { "series": "js", "address": "192.0.2.5", "time": milliseconds },
        { "series": "js", "address": "192.0.2.5", "amount": 3.0, "host": { "name": "mx1" }, "time": now() as f64 + 0.25 },
        { "series": "js", "address": "192.0.2.5", "time": now() + 86_400 },
        { "series": "js", "address": "192.0.2.5", "time": 12 },
        { "series": "js", "address": "192.0.2.5", "amount": 1.5 },
    ]);
    let (counted, refused, why) = post(&node, &body.to_string());
    assert!((counted, refused) == (2, 3) && why.starts_with("event 3: time is 86"), "{counted} {refused} {why}");
    let pretty = "{\n  \"series\": \"js\",\n  \"address\": \"192.0.2.5\"\n}\n";
    assert_eq!(post(&node, pretty), (1, 0, String::new()));
    node.wait_for_sum("js", 5);
    assert!(node.query("show count for 192.0.2.5 in js last 1h").ends_with(" 4\n"));
    node.stop(Signal::SIGTERM);
}

#[test]
fn first_page_of_the_manual_works_without_configuration() {
    let top = tempfile::tempdir().unwrap();
    let conf = top.path().join("conf");
    std::fs::create_dir_all(&conf).unwrap();
    let node = Node::start(top.path(), &conf, "n1");
    node.add("# a comment\nspam 10.79.18.1 3\nspam 2001:db8::1\n");
    assert_eq!(ok(&mut node.cidr(&["count", "10.79.18.0/24", "in", "spam", "last", "30m"])), "3\n");
    assert_eq!(ok(&mut node.cidr(&["count", "all in spam"])), "4\n");
    // The window of a minute has hardly begun.
    assert_eq!(
        node.query("show count for 10.0.0.0/8 in spam since 2h cidrsize 24 order by count limit 10"),
        "10.79.18.0/24      :         3\n"
    );
    let output = node.cidr(&["count", "10.79.18.0/24", "in", "spma"]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(2) && error.contains("did you mean \"spam\"?"), "{error}");
    let error = fails(&mut node.cidr(&["query", "show count for 10.0.0.0/8 in"]));
    assert!(error.contains("expected: spam"), "{error}");
}
