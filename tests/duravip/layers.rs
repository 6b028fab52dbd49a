//! Configuration layers: members that manage different, overlapping sets of addresses.

use lab::addresses::Lab;

use crate::duravip::prober::Prober;
use crate::duravip::{SETTINGS, owned_by, v4_address, vips};

#[test]
#[ignore = "release tier"]
fn partly_configured_addresses_are_owned_by_configured_members() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(2, 1)));
    let (some, one) = (v4_address(10), v4_address(11));
    for name in ["n1", "n2"] {
        lab.layer(name, &format!("[vip.\"{some}\"]\n"));
    }
    lab.layer("n3", &format!("[vip.\"{one}\"]\n"));
    lab.start_all();
    let placed = |owners: &lab::addresses::Owners| {
        owners.len() == 5 && owners[&one] == "n3" && ["n1", "n2"].contains(&owners[&some].as_str())
    };
    let prober = Prober::start(&lab, lab.wait_settled_with("all configured addresses", placed).keys().copied());

    // The leader changes between members that have an address and members that lack it.
    for _ in 0..3 {
        let leader = lab.leader();
        lab.stop(&leader);
        lab.start(&leader);
        prober.wait_settled(&lab, "another leader", placed);
        assert_ne!(lab.leader(), leader);
    }

    let explained = lab.json("n1", &format!("explain {one}")).unwrap();
    assert_eq!(explained["members"]["n1"], "its configuration does not have it", "{explained}");
    let owner = lab.wait_settled()[&some].clone();
    lab.kill(&owner);
    prober.wait_settled(&lab, "the other one of the two", |after| {
        after[&some] != owner && after[&some] != "n3" && owned_by(after, &owner).is_empty()
    });
}
