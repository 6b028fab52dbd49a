//! Daemons that die, hang, and return.

use lab::addresses::Lab;
use lab::eventually;
use nix::sys::signal::Signal;

use crate::duravip::prober::Prober;
use crate::duravip::{NONE, SETTINGS, owned_by, unnecessary_moves, vips};

#[test]
#[ignore = "system tier"]
fn only_a_failed_owners_addresses_move() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}rebalance = \"manual\"\n{}", vips(6, 3)));
    let owners = lab.start_all_with(2);
    let prober = Prober::start(&lab, owners.keys().copied());
    let mut owners = prober.wait_settled(&lab, "the start", |_| true);

    // kill -9, the first time of the leader: the guard removes the addresses, and the other members share
    // them.
    for victim in [lab.leader(), lab.names().into_iter().find(|name| *name != lab.leader()).unwrap()] {
        assert!(!owned_by(&owners, &victim).is_empty(), "{victim} owns no address: {owners:?}");
        lab.kill(&victim);
        let after = prober.wait_settled(&lab, "kill -9", |after| owned_by(after, &victim).is_empty());
        assert_eq!(unnecessary_moves(&owners, &after, &victim), NONE, "only the addresses of {victim} may move");
        lab.start(&victim);
        lab.wait_settled();
        lab.rebalance_to(&victim, 1);
        owners = prober.wait_settled(&lab, "the return", |_| true);
    }

    // The guard of a hanging daemon does not notify the other members: they wait for the lease to expire.
    let victim = lab.leader();
    lab.signal(&victim, Signal::SIGSTOP);
    eventually("the addresses of the frozen leader elsewhere", || {
        let answering = prober.answering();
        let elsewhere = answering.values().all(|who| who.as_ref().is_some_and(|who| *who != victim));
        elsewhere.then_some(())
    });
    prober.assert_one_owner("SIGSTOP");
    lab.signal(&victim, Signal::SIGCONT);
    prober.wait_settled(&lab, "recovery after SIGCONT", |_| true);

    // Daemon and guard die together: the addresses stay installed, and the kernel's fence blocks them.
    let owners = lab.rebalance_to(&victim, 1);
    let theirs = owned_by(&owners, &victim);
    lab.kill_with_guard(&victim);
    eventually("the addresses of the dead machine elsewhere", || {
        let answering = prober.answering();
        theirs.iter().all(|address| answering[address].as_ref().is_some_and(|who| *who != victim)).then_some(())
    });
    let held = lab.held();
    let both = theirs.iter().filter(|address| held[*address].len() == 2).count();
    assert_eq!(both, theirs.len(), "the addresses must still be installed, or nothing is tested: {held:?}");
    prober.assert_one_owner("kill -9 of daemon and guard");
    // The next process removes the leftovers, and keeps them blocked until then.
    lab.add_leftovers(&victim);
    lab.start(&victim);
    prober.wait_settled(&lab, "the return without a guard", |_| true);
}
