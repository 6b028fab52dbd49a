//! A server loses its store. It says from when on it has all counts, until it gets a copy of its twin's.

use std::process::Command;

use lab::{eventually, ok};
use nix::sys::signal::Signal;

use super::{Node, SETTINGS, write, write_conf};

#[test]
fn a_replaced_server_names_its_gap_until_copied() {
    let top = tempfile::tempdir().unwrap();
    std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
    let settings = format!("[servers]\nnodes = [\"n1\", \"n2\"]\n{SETTINGS}");
    let conf = write_conf(&top, &[("default/cidr.toml", &settings), ("global/cluster.toml", "[node.n1]\n[node.n2]\n")]);
    let [mut twin, mut server] = ["n1", "n2"].map(|name| Node::start(top.path(), &conf, name));
    let count_one = |twin: &Node, server: &Node, sum| {
        let nodes = format!("[node.n1]\n[node.n2]\naddress = \"127.0.0.1\"\nports = {{ cidr = {} }}\n", server.port());
        write(&conf, "global/cluster.toml", &nodes);
        twin.add("spam 10.0.0.1 1\n");
        eventually("the count arrives", || (server.sum("spam") >= Some(sum)).then_some(()));
    };
    let has_note = |node: &Node| {
        let output = node.cidr(&["query", "show count for all in spam"]).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("has all counts only since 2")
    };
    // The second delivery proves that the first was acknowledged.
    (1..=2).for_each(|sum| count_one(&twin, &server, sum));
    assert!(!has_note(&server));
    let [from, to] = [&twin, &server].map(|node| node.status()["store"].as_str().unwrap().to_owned());

    server.stop(Signal::SIGTERM);
    std::fs::remove_dir_all(&to).unwrap();
    server.spawn();
    count_one(&twin, &server, 1);
    assert!(has_note(&server) && !has_note(&twin));

    // The steps of the manual.
    server.stop(Signal::SIGTERM);
    twin.wait_for_sum("spam", 3);
    twin.stop(Signal::SIGTERM);
    std::fs::remove_dir_all(&to).unwrap();
    ok(Command::new("cp").args(["-a", &from, &to]));
    twin.spawn();
    server.spawn();
    count_one(&twin, &server, 4);
    assert_eq!((server.sum("spam"), has_note(&server)), (Some(4), false));
}
