//! Without `--listen`, a node is reached at its address in `cluster.toml`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use lab::eventually;
use nix::sys::signal::Signal;

use super::{Node, SETTINGS, write, write_conf};

/// Runs a test in a network of its own, whose loopback interface has these addresses.
fn in_own_network(addresses: &[&str], test: impl FnOnce() + Send) {
    lab::network::in_own_network(|| {
        addresses.iter().for_each(|address| lab::network::ip(&format!("address add {address} dev lo")));
        test();
    });
}

/// The response to a request without TLS.
fn plain_response(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    Some(response)
}

#[test]
#[ignore = "release tier"]
fn live_counts_add_up_without_listen_options() {
    in_own_network(&["198.18.7.1/32", "198.18.7.2/32", "198.18.7.3/32"], || {
        let top = tempfile::tempdir().unwrap();
        std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
        let nodes = |first: &str| format!("[node.n1]\naddress = \"{first}\"\n[node.n2]\naddress = \"198.18.7.2\"\n");
        let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS), ("global/cluster.toml", &nodes("198.18.7.1"))]);
        let mut first = Node::new(top.path(), &conf, "n1");
        first.listen = None;
        first.spawn();
        assert_eq!(first.http_addresses(), ["127.0.0.1:9000"]);
        // The loopback address of this network is in use.
        let mut second = Node::new(top.path(), &conf, "n2");
        second.listen = Some("198.18.7.2:9000".into());
        second.spawn();
        first.add("spam 10.0.0.1 3\n");
        second.add("spam 10.0.0.1 4\n");
        let wait_for_sum = |node: &Node| {
            eventually(&format!("{} has the counts of both nodes", node.name), || {
                let count = node.cidr(&["count", "10.0.0.1", "in", "spam"]).output().unwrap();
                (count.status.success() && count.stdout == b"7\n").then_some(())
            });
        };
        wait_for_sum(&first);
        wait_for_sum(&second);
        assert!(plain_response("127.0.0.1:9000").unwrap().ends_with("ok\n"));
        assert_eq!(plain_response("198.18.7.1:9000").as_deref(), Some(""), "only TLS leaves the machine");

        // The address belongs to the configuration.
        write(&conf, "global/cluster.toml", &nodes("198.18.7.3"));
        eventually("the node listens on its new address", || plain_response("198.18.7.3:9000").map(drop));
        wait_for_sum(&second);
        eventually("the former address is closed", || plain_response("198.18.7.1:9000").is_none().then_some(()));
        first.stop(Signal::SIGTERM);
        second.stop(Signal::SIGTERM);
    });
}
