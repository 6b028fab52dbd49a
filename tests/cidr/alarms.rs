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
