//! The effects on a real kernel. Each test runs in a network namespace of its own that contains both ends of
//! a veth pair.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use lab::network::{in_own_network, ip};

use super::address_manager::{AddressManager, Attachment, Mode};
use super::announce::{Sender, frames};
use super::events::Events;
use super::fence::Fence;
use super::interfaces::Interface;
use super::probe::{ClaimListener, probe};

const V4: &str = "10.1.1.1";
const V6: &str = "fd00:1::1";

/// Runs a test in a new network namespace with the veth pair `lan`–`far`.
fn with_veth_pair(test: impl FnOnce(&mut AddressManager) + Send) {
    in_own_network(|| {
        ip("link add name lan type veth peer name far");
        ip("link set lan up");
        ip("link set far up");
        ip("addr add 10.1.1.100/24 dev lan");
        let mut manager = AddressManager::open().unwrap();
        wait_for("the carrier", || manager.refresh_interfaces().unwrap()["lan"].up);
        test(&mut manager);
    });
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn attachment(address: &str, mode: Mode) -> (IpAddr, Attachment) {
    let address: IpAddr = address.parse().unwrap();
    let prefix_length = if address.is_ipv4() { 32 } else { 128 };
    (address, Attachment { interface: "lan".into(), prefix_length, mode, device: 0 })
}

fn interface(manager: &AddressManager, name: &str) -> Interface {
    manager.interfaces()[name].clone()
}

/// The addresses that are answered for, as seen from the other end.
fn answering(manager: &AddressManager) -> BTreeSet<IpAddr> {
    let addresses = [V4, V6].map(|address| address.parse().unwrap()).into();
    probe(&interface(manager, "far"), &addresses).unwrap().into_keys().collect()
}

#[test]
#[ignore = "system tier"]
fn addresses_are_installed_and_removed_in_every_mode() {
    with_veth_pair(|manager| {
        let before = manager.managed().unwrap().unwrap();
        assert!(before.is_empty(), "{before:?}");
        for mode in [Mode::Address, Mode::Spread, Mode::Route] {
            let requested = [attachment(V4, mode), attachment(V6, mode)];
            let installed: Vec<_> = manager.add(&requested).unwrap().into_iter().map(Result::unwrap).collect();
            assert_eq!(answering(manager).len(), 2, "{mode:?}");
            let again = manager.add(&requested).unwrap();
            assert!(again.iter().all(Result::is_ok), "added twice in mode {mode:?}: {again:?}");
            assert_eq!(manager.managed().unwrap().unwrap().len(), 2, "{mode:?}");
            let installed: Vec<_> = requested.iter().map(|(address, _)| *address).zip(installed).collect();
            manager.remove(&installed).unwrap();
            assert_eq!(answering(manager).len(), 0, "{mode:?}");
            manager.remove(&installed).unwrap();
        }
        // After a crash, addresses and a device remain. The node's own address is not managed.
        assert!(
            manager
                .add(&[attachment(V4, Mode::Spread), attachment(V6, Mode::Address)])
                .unwrap()
                .iter()
                .all(Result::is_ok)
        );
        let mut restarted = AddressManager::open().unwrap();
        assert_eq!(restarted.clear().unwrap(), 2);
        let left = restarted.refresh_interfaces().unwrap();
        assert!(left.keys().all(|name| !name.starts_with("ecvip")), "{left:?}");
        assert_eq!(left["lan"].own.iter().filter(|(own, _)| own.is_ipv4()).count(), 1);
        let own = restarted.add(&[attachment("10.1.1.100", Mode::Address)]).unwrap();
        assert!(own[0].is_err(), "the node's main address was taken for a managed one");
    });
}

#[test]
#[ignore = "release tier"]
fn addresses_answer_where_the_kernel_ignores_routes() {
    with_veth_pair(|manager| {
        let requested = [attachment(V4, Mode::Route), attachment(V6, Mode::Route)];
        let route = *manager.add(&requested).unwrap()[0].as_ref().unwrap();
        assert!(!manager.is_ignored(&route));
        std::fs::write("/proc/sys/net/ipv4/conf/lan/arp_ignore", "1").unwrap();
        assert_eq!(answering(manager).len(), 1, "nothing is tested unless the kernel ignores the route");
        manager.refresh_interfaces().unwrap();
        assert!(manager.is_ignored(&route));
        let address = manager.relocate(requested[0].0, &route, &requested[0].1).unwrap().unwrap();
        assert_eq!((answering(manager).len(), manager.is_ignored(&address)), (2, false));
        manager.remove(&[(requested[0].0, address)]).unwrap();
        for mode in [Mode::Route, Mode::Spread] {
            let installed = manager.add(&[attachment(V4, mode)]).unwrap().remove(0).unwrap();
            assert_eq!(answering(manager).len(), 2, "{mode:?}");
            manager.remove(&[(requested[0].0, installed)]).unwrap();
        }
    });
}

#[test]
#[ignore = "release tier"]
fn a_relocated_ipv6_address_always_accepts_packets() {
    with_veth_pair(|manager| {
        ip("link set lo up");
        let (address, mut target) = attachment(V6, Mode::Address);
        let mut installed = manager.add(&[(address, target.clone())]).unwrap().remove(0).unwrap();
        // Connecting looks the route up, and sends nothing.
        let has_route = || UdpSocket::bind("[::]:0").unwrap().connect((address, 7)).is_ok();
        wait_for("the first route", has_route);
        for interface in ["far", "lan"].repeat(500) {
            target.interface = interface.into();
            installed = manager.relocate(address, &installed, &target).unwrap().unwrap();
            assert!(has_route(), "no route after the move to {interface}");
        }
    });
}

#[test]
#[ignore = "release tier"]
fn addresses_of_other_programs_are_not_touched() {
    with_veth_pair(|manager| {
        // Added after the interfaces were listed, so this program does not know them.
        ip(&format!("addr add {V4}/32 dev lan"));
        ip(&format!("addr add {V6}/128 dev lan nodad"));
        for mode in [Mode::Address, Mode::Route] {
            let requested = [attachment(V4, mode), attachment(V6, mode), attachment("10.1.1.7", mode)];
            let results = manager.add(&requested).unwrap();
            assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, false, true], "{results:?}");
            // As after an error, when the state is unknown.
            manager.remove_managed(&requested.map(|(address, _)| address)).unwrap();
            assert!(manager.managed().unwrap().unwrap().is_empty(), "{mode:?}");
            assert_eq!(answering(manager).len(), 2, "{mode:?}: the other's addresses are gone");
        }
    });
}

#[test]
#[ignore = "release tier"]
fn a_busy_segment_does_not_block_the_listener() {
    with_veth_pair(|manager| {
        let mut listener = ClaimListener::open_for_arp(&interface(manager, "far")).unwrap();
        let lan = interface(manager, "lan");
        let frame = frames(lan.mac.unwrap(), V4.parse().unwrap(), None).remove(0);
        assert_eq!(Sender::default().send(lan.index, &vec![frame; 250]).unwrap(), 250);
        let mut heard = Vec::new();
        wait_for("all frames", || {
            let some = listener.claims().unwrap().len();
            heard.push(some);
            heard.iter().sum::<usize>() >= 200
        });
        assert!(heard.iter().all(|some| *some <= 128), "{heard:?} at once");
    });
}

#[test]
#[ignore = "system tier"]
fn a_fence_without_a_lease_drops_everything() {
    with_veth_pair(|manager| {
        let mut fence = Fence::open().unwrap();
        fence.create().unwrap();
        fence.create().unwrap();
        let both = BTreeSet::from([V4, V6].map(|address| address.parse().unwrap()));
        fence.protect(&both).unwrap();
        fence.attach("lan").unwrap();
        fence.attach("lan").unwrap();
        assert!(
            manager
                .add(&[attachment(V4, Mode::Address), attachment(V6, Mode::Address)])
                .unwrap()
                .iter()
                .all(Result::is_ok)
        );
        assert!(answering(manager).is_empty(), "closed from the start");
        let a = interface(manager, "lan");
        let mut listener = ClaimListener::open(&interface(manager, "far")).unwrap();
        let mut heard = |fence: &mut Fence, open: bool| {
            if open {
                fence.open_for(Duration::from_secs(60)).unwrap()
            } else {
                fence.close().unwrap()
            }
            let all: Vec<_> = both.iter().flat_map(|address| frames(a.mac.unwrap(), *address, None)).collect();
            Sender::default().send(a.index, &all).unwrap();
            let mut heard = 0;
            listener
                .listen(Instant::now() + Duration::from_millis(50), |claim| {
                    heard += u32::from(both.contains(&claim.address));
                    true
                })
                .unwrap();
            heard
        };
        assert_eq!(heard(&mut fence, false), 0, "announced through a closed fence");
        assert_eq!(heard(&mut fence, true), 3, "two ARP packets and an advertisement");
        assert_eq!(answering(manager), both);
        // A lease expires without any process.
        fence.open_for(Duration::from_millis(400)).unwrap();
        wait_for("the end of the lease", || answering(manager).is_empty());
        fence.open_for(Duration::from_secs(60)).unwrap();
        assert_eq!(answering(manager), both);
        let first = both.iter().take(1).copied().collect();
        fence.unprotect(&first).unwrap();
        fence.close().unwrap();
        assert_eq!(answering(manager), first, "only protected addresses are filtered");
        fence.remove().unwrap();
        assert_eq!(answering(manager), both);
        fence.remove().unwrap();
    });
}

#[test]
#[ignore = "release tier"]
fn changes_by_other_programs_are_reported() {
    with_veth_pair(|manager| {
        let mut events = Events::open().unwrap();
        assert!(
            manager
                .add(&[attachment(V4, Mode::Address), attachment(V6, Mode::Address)])
                .unwrap()
                .iter()
                .all(Result::is_ok)
        );
        assert!(manager.add(&[attachment("10.1.1.2", Mode::Route)]).unwrap().iter().all(Result::is_ok));
        let index = interface(manager, "lan").index;
        let mut removed = BTreeSet::new();
        ip(&format!("addr del {V4}/32 dev lan"));
        ip(&format!("addr del {V6}/128 dev lan"));
        ip("route del local 10.1.1.2 dev lan table local proto 236");
        wait_for("three removals", || {
            removed.extend(events.take().unwrap().removed);
            removed.len() == 3
        });
        assert!(removed.iter().all(|(_, at, _)| *at == index), "{removed:?}");
        // Routes vanish with the last address of the node itself, and only its removal is reported.
        assert!(manager.add(&[attachment("10.1.1.2", Mode::Route)]).unwrap().iter().all(Result::is_ok));
        ip("-4 addr flush dev lan");
        wait_for("the node's own address", || events.take().unwrap().own_address_removed);
        assert!(manager.managed().unwrap().unwrap().is_empty());
        ip("link set far down");
        wait_for("the lost carrier", || {
            events.take().unwrap().interfaces_changed && !manager.refresh_interfaces().unwrap()["lan"].up
        });
    });
}
