//! `safe` means that a client gets an answer. An owner that does not reach its clients loses the address to a
//! node that does, and everything else has a state and a reason.

use std::fs;
use std::process::{Child, Command, Stdio};

use duravip::effects::address_manager::AddressManager;
use duravip::effects::announce::{Sender, frames};
use duravip::effects::fence::Fence;
use lab::addresses::Lab;
use lab::eventually;
use lab::network::{ip, within};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::duravip::client::Client;
use crate::duravip::{PATIENT, SETTINGS, owned_by, vips};

const V4: &str = "10.78.1.1";
const V6: &str = "fd78::1:1";

fn vip(lab: &Lab, name: &str, address: &str) -> Option<Value> {
    let shown = lab.json(name, "show")?;
    shown["vips"].as_array()?.iter().find(|vip| vip["address"] == address).cloned()
}

#[track_caller]
fn wait_for_state(lab: &Lab, address: &str, state: &str) {
    eventually(&format!("{address} is {state}"), || (vip(lab, "n1", address)?["state"] == state).then_some(()));
}

/// Has the switch drop the answers that the hosts at these ports give to an address.
fn inspect_arp(lab: &Lab, address: &str, ports: &[&str]) {
    within(&lab.switch(), || {
        let mut inspection = Fence::open().unwrap();
        inspection.create().unwrap();
        inspection.protect(&[address.parse().unwrap()].into()).unwrap();
        ports.iter().for_each(|port| inspection.attach(port).unwrap());
    });
}

#[test]
#[ignore = "release tier"]
fn addresses_go_where_clients_get_an_answer() {
    let segment = |interface: &str| {
        format!(
            "[topology.\"10.78.0.0/16\"]\ninterface = \"{interface}\"\n[topology.\"fd78::/64\"]\ninterface = \"{interface}\"\n"
        )
    };
    let addresses = format!("[vip.\"{V4}\"]\npreference = \"n1\"\n[vip.\"{V6}\"]\nfollow = \"{V4}\"\n");
    let mut lab = Lab::new(3, "");
    lab.add_segment();
    lab.configure(&format!("{PATIENT}\n{}{addresses}", segment("eth1")));
    lab.start_all();
    lab.wait_settled_with("everything on n1", |owners| owned_by(owners, "n1").len() == 2);

    // A switch port that forwards nothing, although the link is up, as with a spanning tree. No host has ever
    // sent anything on this segment, so the nodes have to find each other there.
    let port = |state: &str| ip(&format!("-n {} link set q11 {state}", lab.switch()));
    port("nomaster");
    lab.wait_settled_with("everything elsewhere", |owners| owned_by(owners, "n1").is_empty());
    let clients = Client::start(&lab, &[V4, V6]);
    clients.wait_for_answers("the addresses elsewhere");
    let explained = lab.json("n1", &format!("explain {V4}")).unwrap();
    assert!(explained["members"]["n1"].as_str().unwrap().contains("no host answers"), "{explained}");
    let history = String::from_utf8(lab.duravip("n1", "history").stdout).unwrap();
    assert!(history.contains("no host answers on eth1"), "{history}");
    for name in lab.names() {
        eventually("the reason in every node's history", || {
            let history = String::from_utf8(lab.duravip(&name, "history").stdout).unwrap();
            history.lines().any(|line| line.contains("from n1 to") && line.contains("no host answers")).then_some(())
        });
    }

    // The link itself goes down and comes back, and the port still forwards nothing: no reason to return.
    clients.reset();
    port("down");
    eventually("the lost link", || {
        let explained = lab.json("n1", &format!("explain {V4}"))?;
        explained["members"]["n1"].as_str()?.contains("missing or down").then_some(())
    });
    port("up");
    eventually("the link", || {
        let explained = lab.json("n1", &format!("explain {V4}"))?;
        explained["members"]["n1"].as_str()?.contains("no host answers").then_some(())
    });
    clients.assert_nothing_lost("a link behind which nothing answers");
    port("master br1");
    lab.wait_settled_with("everything on n1 again", |owners| owned_by(owners, "n1").len() == 2);
    clients.wait_for_answers("the addresses on n1");
    port("nomaster");
    lab.wait_settled_with("everything elsewhere again", |owners| owned_by(owners, "n1").is_empty());
    clients.wait_for_answers("clients that had n1 in their cache");

    // Without an address in the network no reply finds its way, wherever the addresses are.
    for machine in &lab.machines {
        ip(&format!("-n {} addr flush dev eth1 scope global", machine.namespace));
    }
    wait_for_state(&lab, V4, "unreachable");
    ip(&format!("-n {} addr add 10.78.0.12/16 dev eth1", lab.machine("n2").namespace));
    ip(&format!("-n {} addr add fd78::12/64 dev eth1 nodad", lab.machine("n2").namespace));
    lab.wait_settled_with("everything on n2", |owners| owned_by(owners, "n2").len() == 2);
    wait_for_state(&lab, V4, "safe");
    clients.wait_for_answers("the addresses on n2");

    // A switch with ARP inspection: it carries n2's own address, and nothing from the virtual one.
    inspect_arp(&lab, V4, &["q1", "q11", "q13"]);
    wait_for_state(&lab, V4, "unreachable");
    let explained = lab.json("n2", &format!("explain {V4}")).unwrap();
    assert!(explained["members"]["n2"].as_str().unwrap().contains("port security"), "{explained}");
    within(&lab.switch(), || Fence::open().unwrap().remove().unwrap());
    wait_for_state(&lab, V4, "safe");
}

/// The machine of a dead owner still has the address, and ignores questions from it.
#[test]
#[ignore = "release tier"]
fn a_dead_owner_makes_no_address_unreachable() {
    let address = "10.77.1.1";
    let mut lab = Lab::new(3, &format!("{SETTINGS}[vip.\"{address}\"]\npreference = \"n1\"\n"));
    lab.start_all();
    lab.wait_settled_with("the address on n1", |owners| owned_by(owners, "n1").len() == 1);
    lab.kill_with_guard("n1");
    let wait_for = |state: &str| {
        eventually(&format!("the address is {state} on another node"), || {
            vip(&lab, "n2", address).filter(|vip| vip["state"] == state && vip["owner"] != "n1")
        })
    };
    // That the owner's questions are answered shows only after they were not.
    let other = if wait_for("safe")["owner"] == "n2" { "p3" } else { "p2" };
    inspect_arp(&lab, address, &["outside", "p1", other]);
    wait_for("unreachable");
    within(&lab.switch(), || Fence::open().unwrap().remove().unwrap());
    wait_for("safe");
}

/// All nodes lose the same gateway, one after the other. None of them can do better than the owners.
#[test]
#[ignore = "release tier"]
fn a_gateway_outage_moves_no_address() {
    let addresses = ["10.78.1.1", "10.78.1.2", "10.78.1.3"];
    let vips: String = addresses.iter().map(|address| format!("[vip.\"{address}\"]\n")).collect();
    let mut lab = Lab::new(3, "");
    lab.add_segment();
    let segment = "[topology.\"10.78.0.0/16\"]\ninterface = \"eth1\"\nreach = [\"10.78.0.1\"]\n";
    lab.configure(&format!("{PATIENT}\n{segment}{vips}"));
    lab.start_all();
    let before = lab.wait_settled();
    let installed = || lab.names().iter().map(|name| lab.metric(name, "duravip_acquired_total")).sum::<u64>();
    let installed_before = installed();

    ip(&format!("-n {} link set q1 down", lab.switch()));
    addresses.iter().for_each(|address| wait_for_state(&lab, address, "unreachable"));
    ip(&format!("-n {} link set q1 up", lab.switch()));
    for address in addresses {
        eventually("every node is a candidate again", || {
            let explained = lab.json("n1", &format!("explain {address}"))?;
            explained["members"].as_object()?.values().all(|verdict| verdict == "candidate").then_some(())
        });
    }
    assert_eq!(lab.wait_settled(), before);
    assert_eq!(installed(), installed_before, "addresses moved, and returned");
}

/// A keepalived on n1 that owns an address.
struct Keepalived(Child);

impl Keepalived {
    fn start(lab: &Lab, address: &str) -> Keepalived {
        let path = |name: &str| lab.file("n1", name);
        lab::needs(&[lab::Need::Tool("keepalived")]);
        let instance = format!(
            "vrrp_instance V {{\n interface eth0\n virtual_router_id 51\n priority 100\n virtual_ipaddress {{\n {address}\n }}\n}}\n"
        );
        fs::write(path("keepalived.conf"), instance).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &lab.machine("n1").namespace]);
        command.args(["/usr/sbin/keepalived", "--dont-fork", "--vrrp", "--use-file"]);
        command.arg(path("keepalived.conf")).arg("--pid").arg(path("pid")).arg("--vrrp_pid").arg(path("vrrp"));
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Keepalived(child)
    }

    fn stop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Lets the host outside the cluster use an address that has an owner.
fn take_from_outside(lab: &Lab, address: &str) {
    ip(&format!("-n {} addr add {address}/32 dev eth0", lab.outside()));
    let address = address.parse().unwrap();
    within(&lab.outside(), || {
        let manager = AddressManager::open().unwrap();
        let eth0 = &manager.interfaces()["eth0"];
        Sender::default().send(eth0.index, &frames(eth0.mac.unwrap(), address, None)).unwrap();
    });
}

#[test]
#[ignore = "release tier"]
fn states_explain_conflicts_majorities_and_configurations() {
    let (taken, free) = ("10.77.1.1", "10.77.1.2");
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(2, 0)));
    let mut keepalived = Keepalived::start(&lab, taken);
    eventually("keepalived has the address", || lab.held().get(&taken.parse().unwrap()).map(drop));
    lab.names().iter().for_each(|name| lab.start(name));
    wait_for_state(&lab, taken, "conflict");
    for name in lab.names() {
        let words = String::from_utf8(lab.duravip(&name, &format!("explain {taken}")).stdout).unwrap();
        assert!(words.contains("02:77:00:00:00:0b (n1)") && words.contains("duravip take"), "{name}: {words}");
        eventually("the conflict in every node's history", || {
            let history = String::from_utf8(lab.duravip(&name, "history").stdout).unwrap();
            history.contains(&format!("conflict: {taken}")).then_some(())
        });
    }
    keepalived.stop();
    let owners = lab.wait_settled_with("an owner after the conflict", |owners| owners.len() == 2);
    wait_for_state(&lab, taken, "safe");

    take_from_outside(&lab, taken);
    wait_for_state(&lab, taken, "conflict");
    for name in lab.names() {
        let words = String::from_utf8(lab.duravip(&name, "show").stdout).unwrap();
        assert!(words.contains(&format!("{taken} is in use by 02:77:00:00:00:01, too")), "{name}: {words}");
    }
    assert_eq!(lab.wait_settled(), owners, "an address in use stays where it is");
    ip(&format!("-n {} addr del {taken}/32 dev eth0", lab.outside()));

    // A configuration that only one machine has.
    let before = lab.conf();
    let other = lab.file("n3", "conf");
    assert!(Command::new("cp").arg("-r").arg(&before).arg(&other).status().unwrap().success());
    fs::write(
        other.join("default/duravip.toml"),
        fs::read_to_string(before.join("default/duravip.toml")).unwrap() + "[vip.\"10.77.1.9\"]\n",
    )
    .unwrap();
    lab.stop("n3");
    lab.start("n3");
    let explained = eventually("an explanation on n3", || {
        lab.json("n3", "explain 10.77.1.9")
            .filter(|explained| explained["why"].as_str().is_some_and(|why| why.contains("most members do not have")))
    });
    assert!(explained["owner"].is_null(), "{explained}");
    eventually("a warning everywhere", || {
        let shown = lab.json("n1", "show")?;
        shown["warnings"].to_string().contains("the members have different configurations").then_some(())
    });

    wait_for_state(&lab, taken, "safe");
    let document = before.join("default/duravip.toml");
    fs::write(&document, fs::read_to_string(&document).unwrap() + "[vip.\n").unwrap();
    eventually("a warning of the mistake in the configuration", || {
        let shown = lab.json("n1", "show")?;
        shown["warnings"].to_string().contains("is refused: default/duravip.toml:").then_some(())
    });

    // Without a majority no machine has an address.
    lab.kill("n2");
    lab.kill("n3");
    let shown = eventually("the missing members", || {
        let shown = lab.json("n1", "show")?;
        (shown["missing"].as_array()?.len() == 2 && shown["leader"].is_null()).then_some(shown)
    });
    for vip in shown["vips"].as_array().unwrap() {
        assert!(vip["owner"].is_null() && vip["state"] == "unknown" && vip["last_owner"].is_string(), "{vip}");
    }
    let explained = lab.json("n1", &format!("explain {free}")).unwrap();
    assert!(explained["why"].as_str().unwrap().contains("n2 and n3 missing"), "{explained}");
    let words = String::from_utf8(lab.duravip("n1", "show").stdout).unwrap();
    assert!(words.contains("nothing received from n2 on UDP 4803"), "{words}");
}
