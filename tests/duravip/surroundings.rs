//! Faults around the daemon: full disks, names that are resolved late, links that carry only short frames,
//! wrong keys and clocks. Each harms at most its own node, and the others name it.

use std::fs::{self, File};
use std::io::Write as _;
use std::mem::DropGuard;
use std::path::{Path, PathBuf};
use std::process::Command;

use duravip::daemon::store::Store;
use lab::addresses::Lab;
use lab::eventually;
use lab::network::ip;

use crate::duravip::client::Client;
use crate::duravip::{SETTINGS, owned_by, vips};

const V4: &str = "10.77.1.1";
const V6: &str = "fd77::1:1";

/// The warnings that a node shows.
fn warnings(lab: &Lab, name: &str) -> String {
    let shown = lab.json(name, "show").unwrap_or_default();
    shown["warnings"].as_array().into_iter().flatten().filter_map(|text| text.as_str()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn wait_for_warning(lab: &Lab, name: &str, text: &str) {
    eventually(&format!("{name} warns of {text:?}"), || warnings(lab, name).contains(text).then_some(()));
}

/// A small file system on a directory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: PathBuf) -> SmallDisk {
        fs::create_dir_all(&dir).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=512k", "tmpfs"]).arg(&dir).status();
        assert!(mounted.unwrap().success());
        SmallDisk(dir)
    }

    fn fill(&self) {
        let mut file = File::create(self.0.join("flood")).unwrap();
        while file.write_all(&[1; 512]).is_ok() {}
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "system tier"]
fn full_disks_end_no_daemon_and_no_service() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(2, 1)));
    let disks: Vec<SmallDisk> = lab.names().iter().map(|name| SmallDisk::mount(lab.file(name, "data"))).collect();
    lab.start_all();
    disks.iter().for_each(SmallDisk::fill);
    let clients = Client::start(&lab, &[V4, V6]);
    wait_for_warning(&lab, "n1", "is full");
    // The others have to vote.
    let leader = lab.leader();
    lab.kill(&leader);
    lab.wait_settled_with("everything on the others", |owners| owned_by(owners, &leader).is_empty());
    clients.wait_for_answers("the addresses on the others");
    lab.start(&leader);
    lab.wait_settled_with("a start on a full disk", |owners| !owned_by(owners, &leader).is_empty());
}

#[test]
#[ignore = "release tier"]
fn late_names_are_waited_for_and_remembered() {
    let mut lab = Lab::new(3, "");
    lab.by_name = true;
    lab.configure(&format!("{SETTINGS}{}", vips(1, 1)));
    // `ip netns exec` puts this file in place of /etc/hosts.
    let hosts: Vec<PathBuf> =
        lab.machines.iter().map(|machine| Path::new("/etc/netns").join(&machine.namespace).join("hosts")).collect();
    let _remove = DropGuard::new(&hosts, |hosts| {
        hosts.iter().for_each(|hosts| drop(fs::remove_dir_all(hosts.parent().unwrap())));
    });
    // n2 has its own name for the loopback interface, as installers of Debian and Ubuntu enter it.
    let resolve = |names: &str| {
        for (number, hosts) in hosts.iter().enumerate() {
            let names = if number == 1 { names.replace("10.77.0.12", "127.0.1.1") } else { names.to_owned() };
            fs::write(hosts, names).unwrap();
        }
    };
    hosts.iter().for_each(|hosts| fs::create_dir_all(hosts.parent().unwrap()).unwrap());
    resolve("");
    lab.names().iter().for_each(|name| lab.start(name));
    eventually("a daemon that says what it waits for", || {
        let shown = lab.duravip("n1", "show");
        let words = String::from_utf8_lossy(&shown.stderr).into_owned();
        words.contains("waiting until this node's own name is resolved").then_some(())
    });
    let names = "10.77.0.11 n1.lab.test\n10.77.0.12 n2.lab.test\n10.77.0.13 n3.lab.test\n";
    resolve(names);
    lab.wait_settled();
    // After a power failure the name server may be one of the addresses that wait for it.
    eventually("the names on disk", || {
        let known = |name: &String| {
            fs::read_to_string(lab.file(name, "data/endpoints")).is_ok_and(|all| all.matches("lab.test").count() == 3)
        };
        lab.names().iter().all(known).then_some(())
    });
    lab.names().iter().for_each(|name| lab.kill(name));
    resolve("");
    lab.start_all();
    // A DHCP server gives n1 another address. The members look their names up every minute, and with each new
    // configuration.
    let node = lab.machine("n1").namespace.clone();
    ip(&format!("-n {node} addr del 10.77.0.11/16 dev eth0"));
    ip(&format!("-n {node} addr add 10.77.0.31/16 dev eth0"));
    resolve(&names.replace("10.77.0.11", "10.77.0.31"));
    lab.configure(&format!("{SETTINGS}{}", vips(2, 1)));
    lab.wait_settled_with("the new address on all members, with n1", |owners| owners.len() == 3);
}

#[test]
#[ignore = "release tier"]
fn a_narrow_link_and_a_wrong_key_harm_one_member() {
    let mut lab = Lab::new(4, &format!("{SETTINGS}{}", vips(400, 0)));
    // The way to n3 carries 1200 bytes, as with a VPN in between.
    ip(&format!("-n {} link set p3 mtu 1200", lab.switch()));
    fs::write(lab.file("n4", "key"), "6b".repeat(32)).unwrap();
    for name in ["n1", "n2", "n3", "n4"] {
        lab.start(name);
    }
    eventually("owners for all addresses", || {
        let owners = lab.owners("n1")?;
        let shares = |name: &str| owners.values().flatten().filter(|owner| *owner == name).count();
        (owners.values().all(Option::is_some) && ["n1", "n2", "n3"].iter().all(|name| shares(name) > 0)).then_some(())
    });
    let leader = lab.leader();
    wait_for_warning(&lab, &leader, "n4: ");
    wait_for_warning(&lab, &leader, "datagrams with a wrong key");
    let alone = lab.json("n4", "show").unwrap();
    assert!(alone["leader"].is_null() && alone["missing"] == serde_json::json!(["n1", "n2", "n3"]), "{alone}");
    let unknown = |vip: &serde_json::Value| vip["state"] == "unknown" && vip["owner"].is_null();
    let vips = alone["vips"].as_array().unwrap();
    assert!(vips.len() == 400 && vips.iter().all(unknown), "it shows what is in its configuration: {vips:?}");
    eventually("the history of n4", || {
        let history = lab.duravip("n4", "history").stdout;
        String::from_utf8_lossy(&history).contains("with a wrong key").then_some(())
    });

    // n4 gets the right key, and its clock was an hour ahead before it is installed anew.
    lab.kill("n4");
    fs::remove_file(lab.file("n4", "key")).unwrap();
    let store = Store::in_dir(&lab.file("n4", "data"));
    let mut state = store.load().unwrap().unwrap();
    state.incarnation.0 += 3_600_000;
    store.save(&state).unwrap();
    lab.start("n4");
    let has_some = |lab: &Lab| {
        eventually("addresses on n4", || {
            let owners = lab.owners("n1")?;
            owners.values().flatten().any(|owner| owner == "n4").then_some(())
        })
    };
    has_some(&lab);
    lab.kill("n4");
    fs::remove_dir_all(lab.file("n4", "data")).unwrap();
    lab.start("n4");
    eventually("n4 is a member again", || {
        let shown = lab.json("n4", "members")?;
        (!shown["leader"].is_null()).then_some(())
    });
    has_some(&lab);
}

/// Only n3 can serve an address, and on the way to it no datagram passes that is much longer than a
/// heartbeat.
#[test]
#[ignore = "release tier"]
fn the_only_candidate_keeps_its_address_without_long_datagrams() {
    let only = "10.78.1.1";
    let segment = "[topology.\"10.78.0.0/16\"]\ninterface = \"eth1\"\n";
    let mut lab = Lab::new(3, &format!("{SETTINGS}{segment}[vip.\"{only}\"]\n{}", vips(3, 0)));
    let switch = lab.switch();
    ip(&format!("-n {switch} link add br1 type bridge forward_delay 0 mcast_snooping 0"));
    ip(&format!("-n {switch} link set br1 up"));
    for (namespace, number) in [(lab.machine("n3").namespace.clone(), 13), (lab.outside(), 1)] {
        lab.add_interface(&namespace, number, "br1", &format!("10.78.0.{number}/16"));
    }
    lab.start_all();
    let clients = Client::start(&lab, &[only]);
    clients.wait_for_answers("the address on n3");
    // Frames that are longer are dropped without a word, in both directions.
    ip(&format!("-n {switch} link set p3 mtu 230"));

    // Every member has to follow this change before n3 gets its share.
    lab.configure(&format!("{SETTINGS}{segment}[vip.\"{only}\"]\n{}", vips(60, 0)));
    lab.wait_settled_with("shares for all", |owners| {
        owners.len() == 61 && lab.names().iter().all(|name| owned_by(owners, name).len() >= 20)
    });
    clients.wait_for_answers("the address on n3");
}

#[test]
#[ignore = "release tier"]
fn an_old_kernel_and_a_missing_privilege_are_bridged() {
    let mut lab =
        Lab::new(3, &format!("{SETTINGS}[vip.\"{V4}\"]\npreference = \"n1\"\n[vip.\"{V6}\"]\nfollow = \"{V4}\"\n"));
    lab.wrap("n1", "env ECCLUSTER_AS_LINUX_4_18=1");
    lab.wrap("n2", "setpriv --bounding-set -net_raw --inh-caps -all");
    lab.start_all();
    assert!(warnings(&lab, "n1").contains("filters no outgoing packets"), "{}", warnings(&lab, "n1"));
    assert!(warnings(&lab, "n2").contains("may not announce"), "{}", warnings(&lab, "n2"));
    let clients = Client::start(&lab, &[V4, V6]);
    clients.wait_for_answers("the addresses on n1");
    // Neither the guard nor the next process takes its addresses for the node's own.
    lab.kill("n1");
    let owners = lab.wait_settled_with("everything on n3", |owners| owned_by(owners, "n3").len() == 2);
    clients.wait_for_answers("a client with the old owner in its cache");
    assert!(!lab.held().values().any(|on| on.contains("n1")), "{owners:?}, {:?}", lab.held());
    lab.start("n1");
    lab.wait_settled_with("everything on n1 again", |owners| owned_by(owners, "n1").len() == 2);
}
