//! Network faults: broken links, partitions, and links that fail in one direction.

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::prober::Prober;
use crate::duravip::{SETTINGS, owned_by, vips};

#[test]
#[ignore = "system tier"]
fn an_isolated_member_stops_answering_until_healed() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(5, 2)));
    lab.start_all();
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    prober.wait_settled(&lab, "the start", |_| true);
    let without = |victim: &str| {
        eventually("the addresses elsewhere", || {
            let answering = prober.answering();
            answering.values().all(|who| who.as_ref().is_some_and(|who| who != victim)).then_some(())
        });
    };
    let healed = |lab: &Lab, victim: &str| {
        // The owners must make the last announcements, or hosts on the other side keep their outdated ARP
        // entries.
        prober.wait_settled_and_announced(lab, "addresses on all three", |after| !owned_by(after, victim).is_empty());
    };

    let victim = lab.leader();
    lab.set_link(&victim, false);
    without(&victim);
    lab.set_link(&victim, true);
    healed(&lab, &victim);

    // The members are isolated from each other while clients reach all of them: only a quorum may answer, and
    // there is none.
    lab.isolate(&["n1", "n2", "n3"], true);
    eventually("silence without a majority", || prober.answering().values().all(Option::is_none).then_some(()));
    lab.isolate(&["n1", "n2", "n3"], false);
    healed(&lab, "n1");

    // The leader's messages are lost while it still receives those of the others: it must not continue to
    // lead.
    let victim = lab.leader();
    lab.drop_outgoing(&victim, true);
    without(&victim);
    prober.assert_one_owner("one way");
    lab.drop_outgoing(&victim, false);
    healed(&lab, &victim);
}

#[test]
#[ignore = "release tier"]
fn a_witness_provides_the_quorum_for_two_members() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(3, 1)));
    lab.witness("n3");
    let taken = crate::duravip::v4_address(1);
    lab::network::ip(&format!("-n {} addr add {taken}/32 dev eth0", lab.outside()));
    for name in lab.names() {
        lab.start(&name);
    }
    let state = |lab: &Lab| {
        let shown = lab.json("n1", "show")?;
        let vip = shown["vips"].as_array()?.iter().find(|vip| vip["address"] == taken.to_string())?.clone();
        (vip["state"] == "conflict").then_some(vip)
    };
    let vip = eventually("the conflict", || state(&lab));
    assert!(vip["owner"].is_null(), "{vip}");
    lab::network::ip(&format!("-n {} addr del {taken}/32 dev eth0", lab.outside()));
    lab.run_command("n1", &format!("take {taken}"));
    let owners = lab.wait_settled();
    assert!(owned_by(&owners, "n3").is_empty(), "a witness owns nothing: {owners:?}");
    let prober = Prober::start(&lab, owners.keys().copied());
    prober.wait_settled(&lab, "the start", |_| true);
    lab.kill("n1");
    prober.wait_settled(&lab, "everything on n2", |after| owned_by(after, "n2").len() == after.len());
}
