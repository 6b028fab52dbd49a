//! Changes by other programs: flushed nftables, recreated interfaces, new hardware addresses, and a log that
//! is not read.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;

use duravip::effects::fence::Fence;
use lab::addresses::{Lab, Owners};
use lab::eventually;
use lab::network::ip;

use crate::duravip::prober::Prober;
use crate::duravip::{PATIENT, SETTINGS, owned_by, vips};

fn all_have_some(after: &Owners) -> bool {
    ["n1", "n2", "n3"].iter().all(|name| !owned_by(after, name).is_empty())
}

#[test]
#[ignore = "release tier"]
fn external_changes_are_detected_and_repaired() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(4, 2)));
    lab.start_all();
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    let owners = prober.wait_settled(&lab, "the start", all_have_some);
    let elsewhere = |owners: &Owners, name: &str| {
        let theirs = owned_by(owners, name);
        eventually("its addresses elsewhere", || {
            let answering = prober.answering();
            theirs.iter().all(|address| answering[address].as_ref().is_some_and(|who| who != name)).then_some(())
        });
    };

    // Like `nft flush ruleset`. Without its fence, a node whose daemon and guard are dead would keep
    // answering.
    lab.on("n1", || Fence::open().unwrap().remove().unwrap());
    eventually("the fence", || {
        let history = lab.duravip("n1", "history");
        String::from_utf8_lossy(&history.stdout).contains("has been rebuilt").then_some(())
    });
    assert_eq!(lab.json("n1", "show").unwrap()["fence"], true);
    lab.kill_with_guard("n1");
    elsewhere(&owners, "n1");
    let held = lab.held();
    let silent = |address| held[address].len() == 2;
    assert!(
        owned_by(&owners, "n1").iter().all(silent),
        "the addresses must still be installed, or nothing is tested: {held:?}"
    );
    prober.assert_one_owner("a fence that had been flushed");
    lab.start("n1");
    let owners = prober.wait_settled(&lab, "the return", all_have_some);

    // The new interface has the same name and another index.
    lab.remove_interface("n2");
    elsewhere(&owners, "n2");
    lab.make_interface("n2");
    prober.wait_settled(&lab, "the new interface", all_have_some);

    // The kernel announces the node's own address, so that the other members find it; it does not announce
    // managed addresses.
    let setting =
        |name: &str| format!("netns exec {} sysctl -qw net.ipv4.conf.eth0.{name}", lab.machine("n3").namespace);
    ip(&setting("arp_notify=1"));
    ip(&format!("-n {} link set eth0 address 02:77:00:00:00:99", lab.machine("n3").namespace));
    let theirs = owned_by(&lab.wait_settled(), "n3");
    lab.run_command("n1", "announce view");
    eventually("the new hardware address", || {
        let (answering, announced) = (prober.answering(), prober.last_announcements());
        let new = format!("{:x?}", [2, 0x77, 0, 0, 0, 0x99]);
        let known = |address| answering[address].as_ref() == Some(&new) && announced.get(address) == Some(&new);
        theirs.iter().all(known).then_some(())
    });
}

#[test]
#[ignore = "release tier"]
fn a_blocked_log_does_not_delay_failover() {
    let mut lab = Lab::new(3, &format!("{PATIENT}{}", vips(4, 2)));
    let (_unread, log) = std::io::pipe().unwrap();
    lab.start_with_log("n1", log.try_clone().unwrap().into());
    lab.start("n2");
    lab.start("n3");
    lab.wait_settled_with("addresses on all three", all_have_some);
    // Open the pipe again: the daemon's own descriptor must stay blocking.
    let path = format!("/proc/self/fd/{}", log.as_raw_fd());
    let mut filler = File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(path).unwrap();
    let full = loop {
        if let Err(error) = filler.write(&[b'x'; 100]) {
            break error.kind();
        }
    };
    assert_eq!(full, ErrorKind::WouldBlock);
    // This makes n1 log a lot.
    lab.kill("n2");
    lab.wait_settled_with("everything on two", |after| owned_by(after, "n2").is_empty());
    lab.start("n2");
    lab.wait_settled_with("addresses on all three again", all_have_some);
    assert_eq!(lab.lapses("n1"), 0, "n1 waited for its log to be read");
}
