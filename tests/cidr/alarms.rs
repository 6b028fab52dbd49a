//! Alarms put addresses on a list that all nodes share.

use lab::{eventually, fails, ok};
use nix::sys::signal::Signal;

use super::{Node, SETTINGS, write, write_conf};

#[test]
fn blocks_survive_a_restart() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", &format!("{SETTINGS}[series.fail.alarm]\ncount = 3\n"))]);
    let mut node = Node::start(top.path(), &conf, "n1");
    node.add("fail 198.18.2.1 3\n");
    // Written after the state from which the list is restored.
    let file = node.home.join("run/cidr-blocked");
    eventually("the block is published", || {
        std::fs::read_to_string(&file).ok().filter(|list| list.contains("198.18.2.1/32"))
    });
    node.stop(Signal::SIGTERM);
    node.spawn();
    eventually("the block is restored", || {
        ok(&mut node.cidr(&["lookup", "198.18.2.1"])).contains("blocked").then_some(())
    });
}

#[test]
fn alarm_on_one_node_blocks_on_all() {
    let top = tempfile::tempdir().unwrap();
    std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
    let settings =
        format!("{SETTINGS}[series.fail.alarm]\ncount = 3\nprefix = 24\n[blocked]\nnever = [\"198.51.100.0/24\"]\n");
    let names = ["n1", "n2"];
    let without_addresses: String = names.iter().map(|name| format!("[node.{name}]\n")).collect();
    let conf = write_conf(&top, &[("default/cidr.toml", &settings), ("global/cluster.toml", &without_addresses)]);
    let nodes: Vec<Node> = names.iter().map(|name| Node::start(top.path(), &conf, name)).collect();
    let address =
        |node: &Node| format!("[node.{}]\naddress = \"127.0.0.1\"\nports = {{ cidr = {} }}\n", node.name, node.port());
    write(&conf, "global/cluster.toml", &nodes.iter().map(address).collect::<String>());
    for node in &nodes {
        eventually("the nodes reach each other", || {
            let count = ok(&mut node.cidr(&["count", "10.0.0.1", "in", "fail", "--json"]));
            let count: serde_json::Value = serde_json::from_str(&count).unwrap();
            names.iter().all(|name| count["nodes"].get(name).is_some()).then_some(())
        });
    }

    // Users other than root cannot have addresses blocked.
    nodes[0].http("POST", "/events", "text/plain", "fail 203.0.113.7 9\n");
    nodes[0].add("fail 198.51.100.7 9\nfail 198.18.2.1 2\nfail 198.18.2.9\nspam 203.0.113.9 9\n");
    for node in &nodes {
        let found = eventually("the block is shared", || {
            Some(ok(&mut node.cidr(&["lookup", "198.18.2.77"]))).filter(|found| found.contains("blocked"))
        });
        assert!(found.contains("198.18.2.0/24        fail: 3 within 10m"), "{found}");
        let listed = node.get("/lists/blocked").1;
        assert_eq!(listed.lines().filter(|line| !line.starts_with('#')).count(), 1, "{listed}");
        assert_eq!(std::fs::read_to_string(node.home.join("run/cidr-blocked")).unwrap(), listed);
    }
    assert_eq!(ok(&mut nodes[1].cidr(&["unblock", "198.18.2.1"])), "198.18.2.0/24\n");
    eventually("the block is removed", || {
        ok(&mut nodes[0].cidr(&["lookup", "198.18.2.77"])).ends_with("-\n").then_some(())
    });
    assert!(fails(&mut nodes[0].cidr(&["unblock", "198.18.2.1"])).contains("no alarm blocks"));
}

#[test]
fn blocks_by_hand_show_reason_node_and_end() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", "[blocked]\nnever = [\"192.0.2.0/24\"]\n")]);
    let node = Node::start(top.path(), &conf, "n1");
    let reason = "<html> 10.0.0.1; # \"ticket\" 7";
    let made = ok(&mut node.cidr(&["block", "198.51.100.7", "--for", "2h", "--reason", reason, "--json"]));
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    let described = format!("by hand: {reason}, on n1, until {}\n", made["until"].as_str().unwrap());
    for shown in [ok(&mut node.cidr(&["lookup", "198.51.100.7"])), ok(&mut node.cidr(&["blocks"]))] {
        assert!(shown.ends_with(&described), "{shown}");
    }
    assert!(node.get("/lists/blocked").1.ends_with(&described) && node.get("/blocks").1.contains("\"by_hand\":true"));
    assert!(node.get("/lists/lookup?address=10.0.0.1").1.contains("\"found\":[]"), "a reason is only text");
    for (arguments, error) in [
        (&["192.0.2.7"][..], "is protected"),
        (&["128.0.0.0/1"], "at most a /8"),
        (&["198.51.100.8", "--for", "0s"], "between a second and a year"),
        (&["198.51.100.8", "--reason", "a\n0.0.0.0/0"], "one line"),
    ] {
        let said = fails(&mut node.cidr(&[&["block"], arguments].concat()));
        assert!(said.contains(error), "{said}");
    }
    ok(&mut node.cidr(&["block", "198.51.100.0/24"]));
    let said = fails(&mut node.cidr(&["unblock", "198.51.100.7"]));
    assert!(said.contains("removed 198.51.100.7/32, but 198.51.100.0/24 was blocked by hand"), "{said}");
    ok(&mut node.cidr(&["unblock", "198.51.100.0/24"]));
    assert_eq!(node.blocked(), [""; 0]);
}

#[test]
fn nested_block_outlasts_the_one_around_it() {
    let top = tempfile::tempdir().unwrap();
    let node = Node::start(top.path(), &write_conf(&top, &[("default/cidr.toml", SETTINGS)]), "n1");
    ok(&mut node.cidr(&["block", "198.51.100.7"]));
    ok(&mut node.cidr(&["block", "198.51.100.0/24", "--for", "2s"]));
    eventually("the network is free", || {
        ok(&mut node.cidr(&["lookup", "198.51.100.8"])).ends_with("-\n").then_some(())
    });
    assert_eq!(node.blocked(), ["198.51.100.7/32"]);
}

#[test]
fn full_list_makes_room_and_says_so() {
    let top = tempfile::tempdir().unwrap();
    let settings = "[series.short.alarm]\n[series.long.alarm]\nblock_for = \"1d\"\n[blocked]\nmax_blocks = 2\n";
    let node = Node::start(top.path(), &write_conf(&top, &[("default/cidr.toml", settings)]), "n1");
    node.add("long 198.51.100.1 5\nshort 198.51.100.2 5\n");
    assert_eq!(node.finding("blocks-full"), None);
    node.add("short 198.51.100.3 5\n");
    node.wait_for_blocks(&["198.51.100.1/32", "198.51.100.3/32"]);
    assert!(node.finding("blocks-full").unwrap().contains("1 blocks ended early"));
    let metrics = node.get("/metrics").1;
    for line in ["cidr_blocks 2", "cidr_blocks_displaced_total 1", "cidr_alarms_total{series=\"short\"} 2"] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
}

#[test]
fn virtual_addresses_and_reported_offenders_stay_free() {
    let top = tempfile::tempdir().unwrap();
    let settings = "[series.fail.alarm]\nprefix = 24\n[series.new.alarm]\nreport_only = true\n";
    let files = [("default/cidr.toml", settings), ("relays/duravip.toml", "[vip.\"198.51.100.25\"]\n")];
    let node = Node::start(top.path(), &write_conf(&top, &files), "n1");
    node.add("new 203.0.113.9 5\nfail 198.51.100.25 5\nfail 198.51.100.26 5\n");
    node.wait_for_blocks(&["198.51.100.26/32"]);
    let shown = ok(&mut node.cidr(&["blocks"]));
    assert!(shown.contains("203.0.113.9/32       only reported: new: 5 within 10m"), "{shown}");
}
