//! Real agents and the real rollout logic under seeded random events, against a naive model of what should be on each
//! node.
//!
//! The agents have their working copies, installers and commands; only the network and the clock are simulated
//! ([`node`]). Several users commit, revert, confirm, abort, edit and adopt, while commands fail, agents crash and
//! connections are lost ([`world`]). The promises are checked after every event ([`model`]). To see that this notices,
//! each is also broken on purpose, where the agent or the leader gets its input.
//!
//! `ECCLUSTER_SEED=N` plays one seed, and prints its events.
#![allow(clippy::unwrap_used)]

mod model;
mod node;
mod world;

use world::World;

/// What always holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    /// A node has the files of the revisions that it has accepted, and in the end those of the newest.
    Plan,
    /// A revert brings back what the machine had, and no edit blocks it or is lost.
    Revert,
    /// A node that hears no leader takes an unconfirmed commit back.
    WayBack,
    /// A service has loaded its plan.
    Reload,
    /// A ring passes only after a node whose plan has changed has accepted it.
    Witness,
    /// A service that fails during a hold stops the rollout.
    Hold,
    /// A reverted revision reaches no further node.
    Stop,
    /// `confirm` and `abort` act on the commit that their user means.
    Meant,
    /// `adopt` commits only what was done by hand.
    Adopt,
    /// No file becomes readable for more users.
    Mode,
}

/// A promise that was broken, and how.
type Violation = (Promise, String);

const EVENTS: usize = 50;

/// Plays a seed. `broken` is the promise that is broken on purpose.
fn play(seed: u64, broken: Option<Promise>) -> Result<(), (Violation, Vec<String>)> {
    let mut world = World::new(seed, broken);
    let played = (0..EVENTS).try_for_each(|_| world.step()).and_then(|()| world.finish());
    played.map_err(|violation| (violation, world.story))
}

fn keep_promises(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("ECCLUSTER_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        if let Err(((promise, how), story)) = play(seed, None) {
            panic!("seed {seed} breaks {promise:?}: {how}\n{}", story.join("\n"));
        }
    }
}

#[test]
fn promises_hold() {
    keep_promises(0..8);
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds() {
    keep_promises(8..200);
}

#[test]
#[ignore = "system tier"]
fn every_broken_promise_is_noticed() {
    use Promise::{Adopt, Hold, Meant, Mode, Reload, Revert, Stop, WayBack, Witness};
    for promise in [Revert, WayBack, Reload, Witness, Hold, Stop, Meant, Adopt, Mode] {
        let is_noticed = |seed: &u64| play(*seed, Some(promise)).is_err_and(|((noticed, _), _)| noticed == promise);
        // Only these seeds have rings, and a canary that proves nothing by itself.
        let seed = (3..400).step_by(4).find(is_noticed);
        assert!(seed.is_some(), "{promise:?}");
        eprintln!("seed {seed:?} notices {promise:?}");
    }
}
