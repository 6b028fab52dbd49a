//! Addresses that are never blocked: those of nodes, of private networks, and of lists.

use lab::Need::{Root, Tool};
use lab::network::{in_own_network, ip, within};
use lab::{eventually, fails, needs, ok};
use nix::sys::signal::Signal;

use super::firewall::{Client, wait_for_rules};
use super::{Node, write, write_conf};

#[test]
fn private_networks_and_lists_are_protected() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", "[series.fail.alarm]\n[blocked]\nblock_private = true\n")]);
    let node = Node::start(top.path(), &conf, "n1");
    node.add("fail 10.99.0.2 5\n");
    node.wait_for_symptoms(&[("private-blocked", "")]);
    assert!(node.finding("private-blocked").unwrap().contains("10.99.0.2/32"));

    write(&conf, "default/cidr.toml", "[series.fail.alarm]\n[blocked]\nnever = ['cdn']\n");
    node.wait_for_symptoms(&[("never-list-missing", "cdn")]);
    node.add("fail 198.51.100.1 5\n");
    let blocks: Vec<serde_json::Value> = serde_json::from_str(&ok(&mut node.cidr(&["blocks", "--json"]))).unwrap();
    assert!(blocks.len() == 1 && blocks[0]["report_only"] == true, "{blocks:?}");

    write(&conf, "default/cidr/lists/cdn", "198.51.100.0/24\n!198.51.100.8/29\n198.51.100.10\n");
    node.wait_for_symptoms(&[]);
    for address in ["10.99.0.2", "fd00::1", "100.64.0.1", "198.51.100.1", "198.51.100.10", "198.51.100.9"] {
        node.add(&format!("fail {address} 5\n"));
    }
    node.wait_for_blocks(&["198.51.100.9/32"]);

    write(&conf, "default/cidr/lists/cdn", "");
    let refusal = fails(&mut node.cidr(&["test", "sshd", "/dev/null", "--conf", conf.to_str().unwrap()]));
    assert!(refusal.contains("cidr/lists/cdn, which is empty"), "{refusal}");
}

#[test]
#[ignore = "release tier"]
fn later_addresses_of_other_nodes_are_protected() {
    needs(&[Root, Tool("nft")]);
    in_own_network(|| {
        let top = tempfile::tempdir().unwrap();
        std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
        let alone = "[node.n1]\naddress = '198.18.0.1'\n";
        let both = format!("{alone}[node.n2]\naddress = '198.18.0.2'\nsubcluster = 'edge'\n[node.n3]\n");
        let settings = "[series.fail.alarm]\n[blocked]\nfirewall = true\nblock_private = true\n";
        let conf = write_conf(&top, &[("n1/cidr.toml", settings), ("global/cluster.toml", &both)]);
        let network = Client::new(9, "198.18.0.2");
        let mut node = Node::start(top.path(), &conf, "n1");
        assert_eq!(node.status()["unprotected_nodes"], serde_json::json!(["n2", "n3"]));
        let mut balancer = Node::new(top.path(), &conf, "n2");
        balancer.listen = Some("198.18.0.2:9000".into());
        within(&network.0, || balancer.spawn());
        node.add("fail 10.0.0.2 5\nfail 10.0.0.3 5\n");
        ok(&mut node.cidr(&["block", "203.0.113.0/30"]));
        node.wait_for_blocks(&["10.0.0.2/32", "10.0.0.3/32", "203.0.113.0/30"]);

        // Each address exempts only itself.
        for address in ["10.0.0.2/8", "203.0.113.1/24"] {
            ip(&format!("-n {} address add {address} dev eth0", network.0));
        }
        node.wait_for_blocks(&["10.0.0.3/32", "203.0.113.0/32", "203.0.113.2/31"]);
        wait_for_rules("the firewall follows", |rules| rules.contains("203.0.113.2") && !rules.contains("10.0.0.2"));
        assert_eq!(node.status()["unprotected_nodes"], serde_json::json!(["n3"]));

        // Gaps do not hide a network. With the two addresses above, these are 64.
        let spread: String = (1..=62).map(|n| format!("address add 192.0.2.{} dev eth0\n", 2 * n)).collect();
        assert_eq!(node.finding("addresses-exempted"), None);
        write(top.path(), "spread", &spread);
        ip(&format!("-n {} -batch {}/spread", network.0, top.path().display()));
        node.wait_for_symptoms(&[("addresses-exempted", "n2"), ("private-blocked", "")]);
        let message = node.finding("addresses-exempted").unwrap();
        assert!(message.starts_with("64 addresses from 10.0.0.2 to 203.0.113.1 "), "{message}");
        write(&conf, "n1/cidr.toml", &format!("{settings}never = ['192.0.2.0/24']\n"));
        node.wait_for_symptoms(&[("private-blocked", "")]);

        let many: String =
            (1..=1_100).map(|n| format!("address add 198.19.{}.{} dev eth0\n", n / 256, n % 256)).collect();
        write(top.path(), "many", &many);
        ip(&format!("-n {} -batch {}/many", network.0, top.path().display()));
        balancer.wait_for_symptoms(&[("addresses-unprotected", "")]);

        balancer.stop(Signal::SIGTERM);
        node.stop(Signal::SIGTERM);
        node.spawn();
        assert!(fails(&mut node.cidr(&["block", "10.0.0.2"])).contains("is protected"));
        ok(&mut node.cidr(&["block", "198.19.4.70"]));
        write(&conf, "global/cluster.toml", alone);
        eventually("a removed node protects nothing", || {
            node.cidr(&["block", "10.0.0.2"]).output().unwrap().status.success().then_some(())
        });
    });
}
