//! Thresholds over all nodes.

use lab::{eventually, ok};
use nix::sys::signal::Signal;

use super::{Node, write, write_conf};

#[test]
fn events_of_all_nodes_add_up_across_restarts() {
    let top = tempfile::tempdir().unwrap();
    std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
    let settings = "[series.all.alarm]\nacross = \"subcluster\"\n[series.own.alarm]\n";
    let conf = write_conf(&top, &[("default/cidr.toml", settings)]);
    let mut nodes: Vec<Node> = ["n1", "n2", "n3"].iter().map(|name| Node::start(top.path(), &conf, name)).collect();
    let publish_addresses = |nodes: &[Node]| {
        let node = |node: &Node| {
            format!("[node.{}]\naddress = \"127.0.0.1\"\nports = {{ cidr = {} }}\n", node.name, node.port())
        };
        write(&conf, "global/cluster.toml", &nodes.iter().map(node).collect::<String>());
    };
    publish_addresses(&nodes);
    for (node, amount) in nodes.iter().zip([2, 1, 1]) {
        node.add(&format!("own 198.51.100.1 4\nall 198.51.100.2 {amount}\nall 198.51.100.3 2\n"));
    }
    nodes.iter().for_each(|node| node.wait_for_blocks(&["198.51.100.3/32"]));
    let shown = ok(&mut nodes[1].cidr(&["blocks"]));
    assert!(shown.contains("all: 6 within 10m, on n1 n2 n3, until 2"), "{shown}");

    // Without n1, the others go on, and say what they lack.
    nodes[0].stop(Signal::SIGTERM);
    nodes[1].add("all 198.51.100.4 3\n");
    nodes[2].add("all 198.51.100.4 2\n");
    nodes[1].wait_for_blocks(&["198.51.100.3/32", "198.51.100.4/32"]);
    eventually("n1 is missed", || nodes[1].finding("node-silent").filter(|message| message.contains("of n1")));

    // It sends its four events again, and they count once.
    nodes[0].spawn();
    publish_addresses(&nodes);
    nodes[0].add("all 198.51.100.5 4\n");
    nodes[1].add("all 198.51.100.5 1\n");
    let mut blocked = vec!["198.51.100.3/32", "198.51.100.4/32", "198.51.100.5/32"];
    nodes.iter().for_each(|node| node.wait_for_blocks(&blocked));
    nodes[2].add("all 198.51.100.2 1\n");
    blocked.insert(0, "198.51.100.2/32");
    nodes.iter().for_each(|node| node.wait_for_blocks(&blocked));
    eventually("n1 is heard", || nodes[1].finding("node-silent").is_none().then_some(()));
}
