//! Two managers with subscribers of their own that write into one directory, as on a SAN.

use std::collections::BTreeMap;
use std::fs;

use lab::eventually;
use lab::logs::{Client, Lab, check_exactly_once, text};

fn conf(logfile: &str, east_west: bool) -> String {
    let mut conf = String::from("[log.a]\nsubscribers = [\"m1\", \"m2\"]\n");
    for (manager, other) in [("m1", "n2"), ("m2", "n1")] {
        conf.push_str(&format!("[managers.{manager}]\nlogfile = \"{{out}}/{logfile}\"\nmax_idle = \"1s\"\n"));
        if east_west {
            conf.push_str(&format!("[managers.{manager}.node.{other}]\npull = false\n"));
        }
    }
    conf
}

#[test]
fn second_manager_waits_and_names_the_first() {
    let mut lab = Lab::new(&["n1", "n2", "m1", "m2"], &conf("%Y/%{l}.%{n}", false));
    ["n1", "m1"].iter().for_each(|node| lab.start(node));
    let year = text(&std::process::Command::new("date").arg("+%Y").output().unwrap());
    let file = |name: &str| format!("{}/a.{name}", year.trim());
    let mut client = Client::new(lab.socket("n1", "a"), "one");
    client.send_until(300);
    eventually("the first manager's file", || (lab.lines(&file("n1")).len() == 300).then_some(()));
    lab.start("m2");
    let is_said = |lab: &Lab, node: &str| text(&lab.run(node, &["logs"])).contains("belong to the manager m1");
    eventually("the second one says why it waits", || is_said(&lab, "m2").then_some(()));
    client.send_until(400);
    // A crash of the first manager does not give its files away.
    lab.kill("m1");
    client.send_until(700);
    assert!(is_said(&lab, "m2"));
    lab.start("m1");
    eventually("all lines", || (lab.lines(&file("n1")).len() >= 700).then_some(()));
    check_exactly_once(&lab.lines(&file("n1")), &BTreeMap::from([("one".into(), 700)]));
    assert_eq!(lab.log("m2").matches("belong to the manager m1").count(), 1, "{}", lab.log("m2"));

    // With the manager's name in the path, each has all lines.
    lab.configure(&conf("%{m}/%{l}.%{n}", false));
    eventually("the second manager's own file", || (lab.lines("m2/a.n1").len() == 700).then_some(()));
    check_exactly_once(&lab.lines("m2/a.n1"), &BTreeMap::from([("one".into(), 700)]));
    eventually("it is over", || (!is_said(&lab, "m2")).then_some(()));
    client.send_until(750);
    eventually("the first manager's own file", || (lab.lines("m1/a.n1").len() == 50).then_some(()));
}

/// Momentum's example: east managers for east nodes, west managers for west nodes.
#[test]
fn managers_of_different_nodes_share_a_directory() {
    let mut lab = Lab::new(&["n1", "n2", "m1", "m2"], &conf("%{l}.%{n}", true));
    ["n1", "n2", "m1", "m2"].iter().for_each(|node| lab.start(node));
    for node in ["n1", "n2"] {
        Client::new(lab.socket(node, "a"), node).send_until(200);
    }
    for node in ["n1", "n2"] {
        eventually("its lines", || (lab.lines(&format!("a.{node}")).len() == 200).then_some(()));
        check_exactly_once(&lab.lines(&format!("a.{node}")), &BTreeMap::from([(node.into(), 200)]));
    }
    let owners: Vec<String> = ["a.n1", "a.n2"]
        .map(|name| fs::read_link(lab.path("out/.logd").join(name)).unwrap().display().to_string())
        .into();
    assert_eq!(owners, ["m1/n1", "m2/n2"]);
}

/// Managers that only the `logd.toml` of their own subcluster names, and that write into one directory.
#[test]
fn managers_of_subclusters_keep_their_files() {
    let conf = |manager: &str| {
        format!("[log.a]\n[managers.{manager}]\nlogfile = \"{{out}}/%{{l}}.%{{n}}\"\nmax_idle = \"1s\"\n")
    };
    let mut lab = Lab::new(&["e1", "east", "w1", "west"], "");
    lab.split(&[("east", &["e1", "east"], &conf("east")), ("west", &["w1", "west"], &conf("west"))]);
    // A manager that may not read a node does not own its files, even if it was the first.
    for node in ["e1", "west", "w1", "east"] {
        lab.start(node);
    }
    for node in ["e1", "w1"] {
        Client::new(lab.socket(node, "a"), node).send_until(100);
        eventually("its lines", || (lab.lines(&format!("a.{node}")).len() == 100).then_some(()));
    }
    let owner = |lab: &Lab, name: &str| fs::read_link(lab.path("out/.logd").join(name)).unwrap().display().to_string();
    assert_eq!((owner(&lab, "a.e1"), owner(&lab, "a.w1")), ("east/e1".into(), "west/w1".into()));
    assert!(!text(&lab.run("west", &["logs"])).contains("belong to"));

    // One file for all nodes: it has one manager, also while that one restarts.
    let shared = |manager: &str| conf(manager).replace("%{l}.%{n}", "%{l}");
    for node in ["east", "west", "w1"] {
        lab.stop(node);
    }
    lab.split(&[("east", &["e1", "east"], &shared("east")), ("west", &["w1", "west"], &shared("west"))]);
    lab.start("east");
    Client::resume(lab.socket("e1", "a"), "e1", 100).send_until(200);
    eventually("its lines", || (lab.lines("a").len() == 100).then_some(()));
    lab.kill("east");
    lab.start("w1");
    lab.start("west");
    let waits = || text(&lab.run("west", &["logs"])).contains("belong to the manager east").then_some(());
    eventually("the other manager waits", waits);
    assert_eq!(owner(&lab, "a"), "east");
}
