//! A node without the kernel's fence: the guard removes its addresses, and the kernel's address lifetimes are
//! the last resort.

use duravip::effects::netlink::{Batch, CREATE, REQUEST, Socket};
use lab::addresses::Lab;
use lab::{check_metrics, eventually};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::SockProtocol;

use crate::duravip::prober::Prober;
use crate::duravip::{owned_by, vips};

/// Creates a table with the fence's name that only its owner can change, so that this node cannot have a
/// fence. It exists as long as the returned connection.
fn block_fence(lab: &Lab, name: &str) -> Socket {
    // The socket stays in the namespace in which it was opened.
    lab.on(name, || {
        let mut socket = Socket::open(SockProtocol::NetlinkNetFilter, 0).unwrap();
        let mut batch = Batch::default();
        const SUBSYSTEM: u16 = 10 << 8;
        const OWNED: u32 = 2;
        batch.message(0x10, REQUEST, &[0, 0, 0, 10]);
        batch.message(SUBSYSTEM, REQUEST | CREATE, &[5, 0, 0, 0]).text(1, "eccluster-vip").number_be(2, OWNED);
        batch.message(0x11, REQUEST, &[0, 0, 0, 10]);
        socket.execute_all(batch).unwrap();
        socket
    })
}

#[test]
#[ignore = "release tier"]
fn without_a_fence_addresses_expire_with_their_lifetime() {
    // On a machine that stands still for longer, the guard removes the addresses too early.
    let settings = "dead_after = \"3500ms\"\nmature = \"500ms\"\nrebalance = \"manual\"\n";
    let mut lab = Lab::new(3, &format!("{settings}{}", vips(6, 3)));
    let _table = block_fence(&lab, "n1");
    lab.start_all_with(2);
    let shown = lab.json("n1", "show").unwrap();
    // The lease, rounded up to whole seconds.
    assert_eq!((&shown["fence"], &shown["lifetime_s"]), (&false.into(), &4.into()), "{shown}");
    let words = String::from_utf8(lab.duravip("n1", "show").stdout).unwrap();
    assert!(words.contains("no kernel fence") && words.contains("leave by themselves 4 s after"), "{words}");
    assert_eq!(lab.json("n2", "show").unwrap()["fence"], true);

    // They are renewed while the daemon runs: observe them over several lifetimes.
    let owners = lab.wait_settled();
    let theirs = owned_by(&owners, "n1");
    check_metrics(&String::from_utf8(lab.duravip("n2", "metrics").stdout).unwrap());
    let start = std::time::Instant::now();
    while start.elapsed() < std::time::Duration::from_secs(9) {
        let held = lab.held();
        assert!(theirs.iter().all(|address| held.get(address).is_some_and(|on| on.contains("n1"))), "{held:?}");
    }
    assert_eq!(lab.metric("n1", "duravip_lost_total"), 0, "an address expired before it was renewed");

    // A daemon that hangs: the guard removes its addresses before another member may acquire them.
    let prober = Prober::start(&lab, owners.keys().copied());
    prober.wait_settled(&lab, "the start", |_| true);
    lab.signal("n1", Signal::SIGSTOP);
    eventually("its addresses elsewhere", || {
        let answering = prober.answering();
        theirs.iter().all(|address| answering[address].as_ref().is_some_and(|who| who != "n1")).then_some(())
    });
    prober.assert_one_owner("a daemon that hangs without a fence");
    lab.signal("n1", Signal::SIGCONT);
    lab.wait_settled();
    let theirs = owned_by(&lab.rebalance_to("n1", 2), "n1");
    prober.wait_settled(&lab, "the return", |_| true);
    drop(prober);

    let guard = lab.guard("n1");
    kill(guard, Signal::SIGSTOP).unwrap();
    lab.signal("n1", Signal::SIGSTOP);
    eventually("the kernel takes them off", || {
        let held = lab.held();
        theirs.iter().all(|address| held.get(address).is_none_or(|on| !on.contains("n1"))).then_some(())
    });
    eventually("the others have them", || {
        let held = lab.held();
        theirs.iter().all(|address| held.get(address).is_some_and(|on| on.len() == 1)).then_some(())
    });
    kill(guard, Signal::SIGCONT).unwrap();
    lab.signal("n1", Signal::SIGCONT);
    lab.wait_settled();
}
