//! Members that authenticate each other with their nodes' certificates instead of a shared key.

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::prober::Prober;
use crate::duravip::{SETTINGS, owned_by, vips};

#[test]
#[ignore = "release tier"]
fn members_reject_certificates_of_another_cluster() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(4, 2)));
    lab.issue_identities(&["n1", "n2", "n3"]);
    lab.start_all();
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    prober.wait_settled(&lab, "the start", |after| lab.names().iter().all(|name| !owned_by(after, name).is_empty()));

    // A crash and a restart: the new incarnation derives new keys.
    let victim = lab.leader();
    lab.kill(&victim);
    prober.wait_settled(&lab, "without its leader", |after| owned_by(after, &victim).is_empty());
    lab.start(&victim);
    prober.wait_settled(&lab, "with all three", |after| !owned_by(after, &victim).is_empty());

    // The same name with a certificate of another cluster is rejected.
    let victim = lab.names().into_iter().find(|name| *name != lab.leader()).unwrap();
    lab.stop(&victim);
    lab.issue_identities(&[&victim]);
    lab.start(&victim);
    eventually("the rejected member's log message", || lab.log(&victim).contains("no key with").then_some(()));
    eventually("the rest serve everything", || {
        let answering = prober.answering();
        answering.values().all(|who| who.as_ref().is_some_and(|who| *who != victim)).then_some(())
    });
    assert!(lab.held().values().all(|on| !on.contains(&victim)), "the rejected member has addresses");
    prober.assert_one_owner("a foreign certificate");
}
