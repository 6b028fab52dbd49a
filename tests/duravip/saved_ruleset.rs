//! Operators save their firewall with `nft list ruleset`, and the fence is part of that.

use lab::addresses::Lab;
use lab::network::ip;
use lab::{Need, eventually, needs, ok};

use crate::duravip::{SETTINGS, is_pinged, shell, vips, wait_for_text};

#[test]
#[ignore = "release tier"]
fn a_saved_ruleset_loads_and_blocks_nothing() {
    needs(&[Need::Tool("nft")]);
    let mut lab = Lab::new(1, &format!("{SETTINGS}{}", vips(1, 1)));
    lab.start_all();
    let (node, file) = (lab.machine("n1").namespace.clone(), lab.file("n1", "nftables.conf").display().to_string());
    let load = || ok(&mut shell(&node, &format!("nft -f {file}")));
    ok(&mut shell(&node, &format!("(echo flush ruleset; nft list ruleset) > {file}")));

    // A running daemon replaces the copy with a fence that closes.
    load();
    wait_for_text(&lab, "n1", "history", "has been rebuilt");
    lab.wait_settled();
    lab.kill_with_guard("n1");
    let addresses = ["10.77.1.1", "fd77::1:1"];
    eventually("a closed fence", || addresses.iter().all(|address| !is_pinged(&lab, address)).then_some(()));

    load();
    ok(&mut shell(&node, "nft flush set netdev eccluster-vip lease"));
    ip(&format!("-n {} neigh flush all", lab.outside()));
    eventually("answers", || addresses.iter().all(|address| is_pinged(&lab, address)).then_some(()));
}
