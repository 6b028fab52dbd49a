//! Thousands of addresses: tables that exceed a datagram, and work that must not delay heartbeats.

use std::net::IpAddr;

use lab::addresses::Lab;

use crate::duravip::prober::Prober;
use crate::duravip::{HASTY, NONE, PATIENT, owned_by, unnecessary_moves, v4_address, vips};

/// The maximum number of addresses.
const MAX_ADDRESSES: usize = 10_240;
/// The cost of an IPv6 address in the kernel grows with their number. The maximum number takes four times as
/// long, and was tested manually (docs/internals/performance.md).
const MAX_IPV6_ADDRESSES: usize = 4096;
/// Only every n-th address is probed; otherwise the test would mostly measure the probes.
const PROBE_STEP: usize = 320;

#[test]
#[ignore = "release tier"]
fn ten_thousand_routes_fail_over_without_lease_expiry() {
    fails_over(PATIENT, "route", MAX_ADDRESSES, v4_address);
}

#[test]
#[ignore = "release tier"]
fn ten_thousand_spread_addresses_fail_over_without_lease_expiry() {
    fails_over(PATIENT, "spread", MAX_ADDRESSES, v4_address);
}

#[test]
#[ignore = "release tier"]
fn thousands_of_ipv6_addresses_fail_over_without_lease_expiry() {
    // All have the same last 24 bits, as docs/daemons/addresses.md recommends: one multicast group to join.
    fails_over(PATIENT, "auto", MAX_IPV6_ADDRESSES, |number| IpAddr::from([0xFD77, 0, 0, 0, 1, number as u16, 1, 1]));
}

#[test]
#[ignore = "release tier, alone"]
fn ten_thousand_routes_keep_leases_of_300_ms() {
    fails_over(HASTY, "route", MAX_ADDRESSES, v4_address);
}

#[test]
#[ignore = "release tier, alone"]
fn ten_thousand_spread_addresses_keep_leases_of_300_ms() {
    fails_over(HASTY, "spread", MAX_ADDRESSES, v4_address);
}

#[test]
#[ignore = "release tier, alone"]
fn hundreds_of_addresses_keep_leases_of_300_ms() {
    fails_over(HASTY, "address", 600, v4_address);
}

/// Each change sends the configuration of all addresses to both followers, and a restart the whole table to one.
#[test]
#[ignore = "release tier, alone"]
fn whole_tables_keep_leases_of_300_ms() {
    let document = |count| format!("{HASTY}plumb = 'route'\nrebalance = 'manual'\n{}", vips(count, 0));
    let mut lab = Lab::new(3, &document(MAX_ADDRESSES - 2));
    lab.start_all();
    let leader = lab.leader();
    let term = lab.json(&leader, "members").unwrap()["term"].clone();
    for count in [MAX_ADDRESSES - 1, MAX_ADDRESSES] {
        lab.configure(&document(count));
        lab.wait_settled_with("the new address", |owners| owners.len() == count);
    }
    let follower = lab.names().into_iter().find(|name| *name != leader).unwrap();
    lab.kill(&follower);
    lab.start(&follower);
    lab.wait_settled();
    assert_eq!(lab.json(&leader, "members").unwrap()["term"], term);
    assert_eq!(["n1", "n2", "n3"].map(|name| lab.lapses(name)), [0; 3]);
}

fn fails_over(lease: &str, plumb: &str, many: usize, address: impl Fn(usize) -> IpAddr) {
    let settings = format!("{lease}plumb = \"{plumb}\"\nrebalance = \"manual\"\n");
    let vips: String = (0..many).map(|number| format!("[vip.\"{}\"]\n", address(number))).collect();
    let mut lab = Lab::new(3, &format!("{settings}{vips}"));
    let owners = lab.start_all_with(many / 3 - 1);
    assert_eq!(owners.len(), many);
    let prober = Prober::start(&lab, (0..many).step_by(PROBE_STEP).map(&address));
    prober.wait_settled(&lab, "the start", |_| true);
    let victim = lab.names().into_iter().find(|name| *name != lab.leader()).unwrap();
    let term = lab.json(&lab.leader(), "members").unwrap()["term"].clone();
    let survivors: Vec<String> = lab.names().into_iter().filter(|name| *name != victim).collect();
    lab.kill(&victim);
    let after = prober.wait_settled(&lab, "everything on two", |after| owned_by(after, &victim).is_empty());
    let moved = unnecessary_moves(&owners, &after, &victim);
    assert_eq!(moved, NONE);
    lab.start(&victim);
    lab.wait_settled();
    lab.rebalance_to(&victim, many / 3 - 1);
    prober.wait_settled(&lab, "many addresses", |_| true);
    let is_same_term = lab.json(&lab.leader(), "members").unwrap()["term"] == term;
    let lapsed: Vec<&String> = survivors.iter().filter(|name| lab.lapses(name) > 0).collect();
    assert!(is_same_term, "the work deposed the leader");
    assert!(lapsed.is_empty(), "the work expired the leases of {lapsed:?}");
}
