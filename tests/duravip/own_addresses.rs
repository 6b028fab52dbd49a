//! What belongs to the node stays: its own addresses, and the virtual ones while their configuration changes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use duravip::effects::announce::{ARP, Arp, Sender};
use duravip::sys::packet_socket;
use lab::addresses::Lab;
use lab::eventually;
use lab::network::{ip, within};
use nix::sys::socket::{MsgFlags, recv};

use crate::duravip::client::Client;
use crate::duravip::{PATIENT, SETTINGS, owned_by};

const V4: &str = "10.78.1.1";
const V6: &str = "fd78::1:1";

/// Both addresses on `interface`, with n1 preferred.
fn configuration(settings: &str, interface: &str, prefixes: [u8; 2]) -> String {
    format!(
        "{PATIENT}{settings}\n[topology.\"10.78.0.0/16\"]\ninterface = \"{interface}\"\nprefix_length = {}\n\
         [topology.\"fd78::/64\"]\ninterface = \"{interface}\"\nprefix_length = {}\n\
         [vip.\"{V4}\"]\npreference = \"n1\"\n[vip.\"{V6}\"]\nfollow = \"{V4}\"\n",
        prefixes[0], prefixes[1]
    )
}

/// Replaces the configuration, and waits until `count` addresses have been installed anew on n1.
fn reload(lab: &mut Lab, duravip: &str, count: usize) {
    let relocated = |lab: &Lab| {
        let history = lab.duravip("n1", "history -n 1000").stdout;
        String::from_utf8_lossy(&history).lines().filter(|line| line.contains(" relocate ")).count()
    };
    let before = relocated(lab);
    lab.configure(duravip);
    eventually("the addresses in their new form", || (relocated(lab) == before + count).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn own_addresses_survive_network_restarts_and_moves() {
    let mut lab = Lab::new(3, "");
    lab.add_segment();
    let node = lab.machine("n1").namespace.clone();
    // What the first release may have left: the kernel removes the node's own address with it.
    ip(&format!("-n {node} -4 addr flush dev eth1"));
    ip(&format!("-n {node} addr add {V4}/16 dev eth1 metric 236236"));
    ip(&format!("-n {node} addr add 10.78.0.11/16 dev eth1"));
    lab.configure(&configuration("", "eth1", [16, 64]));
    lab.start_all();
    let own = Client::start(&lab, &["10.78.0.11", "fd78::11"]);
    let clients = Client::start(&lab, &[V4, V6]);
    own.wait_for_answers("the node, after leftovers were removed");

    // The virtual addresses are there first, as after `ifdown` and `ifup`, `netplan apply`, or a late DHCP
    // lease.
    for address in ["10.78.0.11/16", "fd78::11/64"] {
        ip(&format!("-n {node} addr del {address} dev eth1"));
    }
    clients.wait_for_answers("replies without an own address");
    ip(&format!("-n {node} addr add 10.78.0.11/16 dev eth1"));
    ip(&format!("-n {node} addr add fd78::11/64 dev eth1 nodad"));
    own.wait_for_answers("the node, after a restart of its network");
    let route = std::process::Command::new("ip").args(["-n", &node, "route", "get", "10.78.0.1"]).output().unwrap();
    let route = String::from_utf8_lossy(&route.stdout).into_owned();
    assert!(route.contains("src 10.78.0.11"), "the node speaks from another address: {route}");
    // As routes they vanish with the last own address of the interface, and the kernel does not notify of it.
    reload(&mut lab, &configuration("plumb = \"route\"", "eth1", [16, 64]), 1);
    ip(&format!("-n {node} -4 addr flush dev eth1"));
    ip(&format!("-n {node} addr add 10.78.0.11/16 dev eth1"));
    clients.wait_for_answers("the virtual addresses, after their routes were gone");
    // The periodic comparison finds them, too, and does not know the reason.
    let history = String::from_utf8_lossy(&lab.duravip("n1", "history -n 1000").stdout).into_owned();
    let lost = history.lines().rfind(|line| line.contains(" lost ")).expect("the history has the loss");
    assert!(lost.ends_with("removed with the node's own address"), "{lost}");
    own.reset();
    lab.run_command("n1", &format!("move {V4} to n2"));
    lab.wait_settled_with("everything on n2", |owners| owned_by(owners, "n2").len() == 2);
    own.assert_nothing_lost("the node, after its virtual addresses moved");
    clients.wait_for_answers("the virtual addresses on n2");
}

#[test]
#[ignore = "release tier"]
fn a_reload_relocates_addresses_without_a_gap() {
    let mut lab = Lab::new(3, "");
    lab.add_segment();
    let steps = [
        ("", "eth1", [32, 128], 0),
        ("", "eth1", [16, 64], 2),
        // The announcements on the other interface have to reach the client, so that is on the same segment.
        ("plumb = \"route\"", "eth1", [16, 64], 1),
        ("plumb = \"address\"", "eth1", [16, 64], 1),
        ("plumb = \"spread\"", "eth1", [32, 128], 2),
        ("plumb = \"address\"", "eth2", [32, 128], 2),
    ];
    let switch = lab.switch();
    for (machine, number) in lab.machines.iter().zip(11..) {
        let namespace = &machine.namespace;
        ip(&format!("-n {namespace} link add eth2 type veth peer name r{number} netns {switch}"));
        ip(&format!("-n {switch} link set r{number} master br1 up"));
        ip(&format!("-n {namespace} link set eth2 up"));
        ip(&format!("-n {namespace} addr add 10.78.0.{}/16 dev eth2", number + 20));
        ip(&format!("-n {namespace} addr add fd78::{}/64 dev eth2 nodad", number + 20));
    }
    lab.configure(&configuration(steps[0].0, steps[0].1, steps[0].2));
    lab.start_all();
    let clients = Client::start(&lab, &[V4, V6]);
    for (settings, interface, prefixes, count) in &steps[1..] {
        clients.reset();
        reload(&mut lab, &configuration(settings, interface, *prefixes), *count);
        clients.assert_nothing_lost(&format!("{settings} on {interface} with {prefixes:?}"));
    }
    let owners = lab.wait_settled();
    assert_eq!(owned_by(&owners, "n1").len(), 2, "{owners:?}");
}

/// All hosts that answer an ARP request for an address, as seen from outside.
fn answering(lab: &Lab, target: Ipv4Addr) -> BTreeSet<[u8; 6]> {
    within(&lab.outside(), || {
        let index = duravip::effects::address_manager::AddressManager::open().unwrap().interfaces()["eth0"].index;
        let socket = packet_socket(index, ARP).unwrap();
        let (sender_mac, sender) = ([2, 0x77, 0, 0, 0, 1], Ipv4Addr::new(10, 77, 0, 1));
        let request = Arp { reply: false, sender_mac, sender, target_mac: [0; 6], target }.frame([0xFF; 6]);
        Sender::default().send(index, &[request]).unwrap();
        let (mut answers, end) = (BTreeSet::new(), Instant::now() + Duration::from_millis(200));
        let mut frame = [0; 2048];
        while Instant::now() < end {
            match recv(socket.as_raw_fd(), &mut frame, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => {
                    let answer = Arp::read(&frame[..length]).filter(|answer| answer.reply && answer.sender == target);
                    answers.extend(answer.map(|answer| answer.sender_mac));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        answers
    })
}

#[test]
#[ignore = "release tier"]
fn the_fence_covers_a_second_interface() {
    let address = Ipv4Addr::new(10, 77, 1, 1);
    let mut lab = Lab::new(3, &format!("{SETTINGS}[vip.\"{address}\"]\npreference = \"n1\"\n"));
    for (machine, number) in lab.machines.iter().zip(11..) {
        lab.add_interface(&machine.namespace, number, "br0", &format!("10.77.0.{}/16", number + 20));
    }
    lab.start_all();
    let second = [2, 0x78, 0, 0, 0, 11];
    eventually("both interfaces of the owner", || answering(&lab, address).contains(&second).then_some(()));
    // Nothing is left that could remove the address.
    lab.kill_with_guard("n1");
    let theirs = BTreeSet::from([lab.machine("n1").mac, second]);
    eventually("the next owner alone", || {
        let answers = answering(&lab, address);
        (!answers.is_empty() && answers.is_disjoint(&theirs)).then_some(())
    });
    assert!(lab.held()[&address.into()].contains("n1"), "nothing is tested unless n1 still has it");
}
