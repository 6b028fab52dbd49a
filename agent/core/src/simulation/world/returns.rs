//! A way back from an update that later ones have followed.

use ec_wire::{Timers, Unconfirmed};

use super::{CONFIRMATION, World};
use crate::GRACE;
use crate::simulation::history::{Flaw, REPO, number};

#[test]
fn later_update_stays_and_is_recorded() {
    let mut world = World::in_use();
    world.write(&[("c", Some(Flaw::FailsCheck))]);
    world.deliver(Timers::default(), 0).unwrap();
    let remaining_ms = Some(CONFIRMATION.as_secs() * 1000);
    let unconfirmed = vec![Unconfirmed { repo: REPO.into(), revision: 3, remaining_ms }];
    for commit in [&[("r", None)], &[("b", None)]] {
        world.write(commit);
        world.deliver(Timers { unconfirmed: unconfirmed.clone(), ..Timers::default() }, 0).unwrap();
    }

    world.pass(CONFIRMATION + GRACE);
    world.attempt(true, 0);
    world.check_state().unwrap();
    let accepted = world.agent.ledger.accepted();
    assert_eq!(["r", "b"].map(|name| world.machine.unit(name).loaded.unwrap().id), [1, 4]);
    assert_eq!(number(accepted.of("b")), 4);
    assert!(number(accepted.of("r")) < 3 && world.machine.tree < 3, "{accepted:?}");
}
