//! Other members connect to the `ports` of addresses, behind real firewalls.

use std::net::TcpListener;
use std::os::fd::AsRawFd as _;

use lab::addresses::Lab;
use lab::{eventually, ok};
use nix::sys::socket::{Shutdown, shutdown};

use crate::duravip::no_harm::WWW;
use crate::duravip::{PATIENT, SETTINGS, shell, vips, wait_for_state, wait_for_symptom, wait_for_text};

pub const FIREWALL: &str =
    "nft 'table inet wall { chain input { type filter hook input priority 0; tcp dport 80 drop; }; }'";

/// Accepts connections at port 80 of a node, until it is dropped.
pub struct Service(TcpListener);

impl Service {
    pub fn start(lab: &Lab, name: &str) -> Self {
        let listener = lab.on(name, || TcpListener::bind("0.0.0.0:80").unwrap());
        let accepting = listener.try_clone().unwrap();
        std::thread::spawn(move || while accepting.accept().is_ok() {});
        Self(listener)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = shutdown(self.0.as_raw_fd(), Shutdown::Both);
    }
}

#[test]
#[ignore = "release tier"]
fn blocked_node_loses_the_address_until_rebalance() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{WWW}ports = [80]\n"));
    lab.witness("n3");
    let _services = ["n1", "n2"].map(|name| Service::start(&lab, name));
    ok(&mut shell(&lab.machine("n1").namespace, FIREWALL));
    lab.start("n2");
    lab.start("n3");
    wait_for_state(&lab, "n2", "safe");
    lab.start("n1");
    assert!(wait_for_symptom(&lab, "address-blocked").ends_with("port 80 of 10.77.1.1"));
    wait_for_state(&lab, "n2", "safe");

    lab.stop("n1");
    lab.start("n1");
    wait_for_text(&lab, "n2", "explain www", "no other member got through to port 80");
    assert_eq!(lab.duravip("n2", "drain n2").status.code(), Some(1));
    wait_for_state(&lab, "n2", "safe");
    lab.run_command("n2", "undrain n2");

    ok(&mut shell(&lab.machine("n1").namespace, "nft delete table inet wall"));
    lab.run_command("n2", "rebalance");
    wait_for_state(&lab, "n1", "safe");

    // A mistyped port moves nothing.
    lab.configure(&format!("{SETTINGS}{WWW}ports = [80, 88]\n"));
    wait_for_symptom(&lab, "address-unreachable");
    wait_for_state(&lab, "n1", "unreachable");
    let said = String::from_utf8(lab.duravip("n2", "move www to n2").stderr).unwrap();
    assert!(said.contains("has moved to n2, but is not served there"), "{said}");
}

#[test]
#[ignore = "release tier"]
fn node_returns_with_its_stopped_service() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{WWW}ports = [80]\n"));
    lab.witness("n3");
    let [first, _second] = ["n1", "n2"].map(|name| Service::start(&lab, name));
    lab.start("n2");
    lab.start("n3");
    wait_for_state(&lab, "n2", "safe");
    lab.start("n1");
    wait_for_state(&lab, "n1", "safe");

    drop(first);
    assert!(wait_for_symptom(&lab, "address-blocked").ends_with("(no service accepts connections there)"));
    wait_for_state(&lab, "n2", "safe");
    lab.stop("n1");
    lab.start("n1");
    wait_for_text(&lab, "n2", "explain www", "no other member got through to port 80");
    let _first = Service::start(&lab, "n1");
    wait_for_state(&lab, "n1", "safe");
}

#[test]
#[ignore = "release tier"]
fn thousands_leave_a_blocked_node() {
    let addresses = vips(2000, 0).replace("]\n", "]\npreference = 'n1'\nports = [80]\n");
    let mut lab = Lab::new(3, &format!("{PATIENT}{addresses}"));
    lab.witness("n3");
    let _services = ["n1", "n2"].map(|name| Service::start(&lab, name));
    lab.start("n2");
    lab.start("n3");
    wait_until_all_safe(&lab, "n2");
    lab.start("n1");
    wait_until_all_safe(&lab, "n1");
    ok(&mut shell(&lab.machine("n1").namespace, FIREWALL));
    assert!(wait_for_symptom(&lab, "address-blocked").ends_with("and 1996 more"));
    wait_until_all_safe(&lab, "n2");
}

fn wait_until_all_safe(lab: &Lab, owner: &str) {
    eventually(&format!("all are safe on {owner}"), || {
        let shown = lab.json(owner, "show")?;
        let vips = shown["vips"].as_array().filter(|vips| !vips.is_empty())?;
        vips.iter().all(|vip| vip["owner"] == owner && vip["state"] == "safe").then_some(())
    });
}
