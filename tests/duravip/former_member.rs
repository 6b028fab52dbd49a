//! A member that is removed from the configuration.

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::prober::Prober;
use crate::duravip::{NONE, PATIENT, owned_by, unnecessary_moves, vips};

#[test]
#[ignore = "release tier"]
fn a_removed_member_hands_over_its_addresses() {
    let mut lab = Lab::new(4, &format!("{PATIENT}rebalance = \"manual\"\n{}", vips(6, 2)));
    lab.start_all_with(1);
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    let before = prober.wait_settled(&lab, "the start", |_| true);
    let victim = lab.names().into_iter().find(|name| *name != lab.leader()).unwrap();
    let theirs = owned_by(&before, &victim);
    lab.remove_member(&victim);
    eventually("its addresses elsewhere", || {
        let answering = prober.answering();
        theirs.iter().all(|address| answering[address].as_ref().is_some_and(|who| *who != victim)).then_some(())
    });
    // The protocol made it release them. Otherwise it would have kept them until its lease expired.
    assert_eq!(lab.lapses(&victim), 0, "{victim} received no more messages");
    lab.stop(&victim);
    let after = prober.wait_settled(&lab, "everything on three", |after| owned_by(after, &victim).is_empty());
    assert_eq!(unnecessary_moves(&before, &after, &victim), NONE);
}
