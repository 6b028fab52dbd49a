//! The hooks and firewalls of `examples/`, on real kernels: planned moves, the daemons' ports, and the source of mail.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use lab::addresses::Lab;
use lab::network::{ip, within};
use lab::{DEADLINE, Need, eventually, needs, ok};

use crate::duravip::{PATIENT, shell, wait_for_state};

const RELAY_FIREWALL: &str = "mail-relay/relays/nftables/nftables.conf.j2";
const SHOP_FIREWALL: &str = "web-shop/default/nftables/nftables.conf.j2";
/// The TCP ports of ecconfigd, logd, duravip and cidr.
const OWN_PORTS: [u16; 4] = [2027, 4802, 4803, 9000];
/// A mail server beyond the outside host, which is the nodes' gateway.
const RECEIVER: &str = "198.51.100.1";
const OLD: &str = "10.77.1.26";
const NEW: &str = "10.77.1.25";

#[test]
#[ignore = "release tier"]
fn idle_session_delays_a_drain_only_briefly() {
    let document = example("mail-relay/relays/duravip.toml");
    let hooks = &document[document.find("\n[hook]").unwrap()..];
    let mut lab = Lab::new(3, &format!("{PATIENT}[vip.'{OLD}']\npreference = 'n1'\n{hooks}"));
    lab.witness("n3");
    lab.names().iter().for_each(|name| load_firewall(&lab, name, RELAY_FIREWALL));
    let [_first, second] = ["n1", "n2"].map(|name| lab.on(name, || TcpListener::bind("0.0.0.0:25").unwrap()));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let connect = || within(&lab.outside(), || TcpStream::connect((OLD, 25)).unwrap());
    let mut idle = connect();

    let begun = Instant::now();
    lab.run_command("n1", "drain n1");
    wait_for_state(&lab, "n2", "safe");
    let client = connect();
    // The hook waits for three seconds. The rest is for a busy test machine.
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    assert_eq!(second.accept().unwrap().1, client.local_addr().unwrap());
    idle.set_read_timeout(Some(DEADLINE)).unwrap();
    assert_eq!(idle.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
#[ignore = "release tier"]
fn firewalls_admit_only_nodes_to_all_daemons() {
    for firewall in [RELAY_FIREWALL, SHOP_FIREWALL] {
        let lab = Lab::new(2, PATIENT);
        load_firewall(&lab, "n1", firewall);
        for port in OWN_PORTS {
            let listener = lab.on("n1", || TcpListener::bind(("10.77.0.11", port)).unwrap());
            let connects = |timeout| TcpStream::connect_timeout(&listener.local_addr().unwrap(), timeout).is_ok();
            assert!(lab.on("n2", || connects(DEADLINE)), "{firewall} drops port {port}");
            assert!(!within(&lab.outside(), || connects(Duration::from_millis(300))), "{firewall} opens port {port}");
        }
    }
}

#[test]
#[ignore = "release tier"]
fn only_the_owner_sends_from_the_address() {
    let (lab, receiver) = start_senders(&[OLD]);
    for (owner, sources) in [("n1", [OLD, "10.77.0.12"]), ("n2", ["10.77.0.11", OLD])] {
        move_to(&lab, OLD, owner);
        assert_eq!(["n1", "n2"].map(|name| source_of(&lab, name, &receiver)), sources);
    }
}

#[test]
#[ignore = "release tier"]
fn source_addresses_do_not_disturb_each_other() {
    let (lab, receiver) = start_senders(&[OLD, NEW]);
    move_to(&lab, NEW, "n2");
    move_to(&lab, OLD, "n1");
    for (address, owner, sources) in [
        (NEW, "n1", [OLD, "10.77.0.12"]),
        (NEW, "n2", [OLD, NEW]),
        (OLD, "n2", ["10.77.0.11", NEW]),
        (NEW, "n1", [NEW, OLD]),
    ] {
        move_to(&lab, address, owner);
        assert_eq!(["n1", "n2"].map(|name| source_of(&lab, name, &receiver)), sources, "{address} to {owner}");
    }

    // A program that binds an address sends from it, although the node prefers another one.
    move_to(&lab, OLD, "n1");
    let connect = format!("import socket; socket.create_connection(('{RECEIVER}', 25), 60, ('{OLD}', 0))");
    ok(&mut shell(&lab.machine("n1").namespace, &format!("python3 -c \"{connect}\"")));
    assert_eq!(receiver.accept().unwrap().1.ip().to_string(), OLD);
}

fn example(path: &str) -> String {
    fs::read_to_string(tiers::checkout().join("examples").join(path)).unwrap()
}

/// Loads an example's template, with the lab's nodes and the open port 25.
fn load_firewall(lab: &Lab, name: &str, template: &str) {
    needs(&[Need::Tool("nft")]);
    let rules = example(template)
        .replace(r#"{{ nodes | map(attribute="address") | join(", ") }}"#, "10.77.0.11, 10.77.0.12, 10.77.0.13")
        .replace(r#"{{ open_ports | join(", ") }}"#, "25");
    let file = lab.file(name, "nftables.conf");
    fs::write(&file, rules).unwrap();
    ok(shell(&lab.machine(name).namespace, "nft -f \"$0\"").arg(file));
}

/// Starts members whose addresses have the example's hook. Also returns the receiver of their mail.
fn start_senders(addresses: &[&str]) -> (Lab, TcpListener) {
    needs(&[Need::Tool("python3"), Need::Tool("flock")]);
    let mut lab = Lab::new(3, PATIENT);
    let hook = lab.file("n1", "hook");
    fs::write(&hook, example("mail-source/relays/mail-source/hook").replace("/run/", "$ECCLUSTER_RUN/")).unwrap();
    let command = format!("['sh', '{}']", hook.display());
    let mut document =
        format!("{PATIENT}[hooks.source]\nacquired = {command}\nreleased = {command}\nrequired = true\n");
    for address in addresses {
        document += &format!("[vip.'{address}']\nhooks = ['source']\n");
    }
    lab.configure(&document);
    for name in lab.names() {
        ip(&format!("-n {} route add default via 10.77.0.1", lab.machine(&name).namespace));
        lab.start(&name);
    }
    ip(&format!("-n {} address add {RECEIVER}/32 dev eth0", lab.outside()));
    let receiver = within(&lab.outside(), || TcpListener::bind((RECEIVER, 25)).unwrap());
    (lab, receiver)
}

/// Moves an address as soon as the node is a candidate. The command waits for the hooks of both nodes.
fn move_to(lab: &Lab, address: &str, name: &str) {
    eventually("the move", || lab.json(name, &format!("move {address} to {name}")));
    eventually("the address is safe", || {
        let shown = lab.json(name, "show")?;
        let vip = shown["vips"].as_array()?.iter().find(|vip| vip["address"] == address)?;
        (vip["owner"] == name && vip["state"] == "safe" && vip["here"] == true).then_some(())
    });
}

fn source_of(lab: &Lab, name: &str, receiver: &TcpListener) -> String {
    let _sender = lab.on(name, || TcpStream::connect_timeout(&receiver.local_addr().unwrap(), DEADLINE).unwrap());
    receiver.accept().unwrap().1.ip().to_string()
}
