//! Real agents and the real rollout logic under seeded random events, against a naive model of what should be on each
//! node.
//!
//! The agents have their working copies, installers and commands; only the network and the clock are simulated
//! ([`node`]). Half of the nodes are managed. Several users commit, change declarations, groups and a secret, revert,
//! confirm, abort, retry, edit and adopt, while commands fail, agents crash, connections are lost, servers lag, and the cluster is
//! restored ([`world`]). The promises are checked after every event ([`model`], [`services`], [`rings`], [`restores`]). To see that
//! this notices, each is also broken on purpose, where the agent or the leader gets its input.
//!
//! `ECCLUSTER_SEED=N` plays one seed, and prints its events.
#![allow(clippy::unwrap_used)]

mod model;
mod node;
mod restores;
mod rings;
mod services;
mod world;

use world::{World, has_server_faults};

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
    AffectedNode,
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
    /// A service that fails holds back only what is tied to it.
    Alone,
    /// The revert of something else lets no refused change through.
    History,
    /// A plan that has failed after its reload is not loaded again by an unrelated commit.
    Once,
    /// A failure pins no commit that leaves the failed service alone.
    Blame,
    /// A service whose probes fail during a hold stops the rollout.
    Canary,
    /// The report names the revisions that each service runs.
    Shown,
    /// A value leaves a node when no file and no way back has it.
    Secret,
    /// After a restore, a node leaves the lost revisions unless its target fails.
    Restore,
    /// A node saves each value that a restore has lost, for root only.
    Rescue,
    /// A saved value leaves when the servers have a value for its secret.
    Leftover,
    /// A node does not go back because its server is behind.
    Forward,
    /// A service goes back only if a commit that has changed it is taken back.
    Stay,
    /// No node gets a further change between a pause and its end.
    Pause,
    /// Each commit that reaches several nodes is tried in the first ring.
    OwnAffectedNode,
    /// A node that never had a change is no evidence against it.
    Bystander,
    /// A failure during a hold takes only the failed service and its ties back.
    Spared,
    /// A ring without a hold waits for the probes of its changed services.
    Probed,
    /// A rollback of `global` keeps the entries of newer nodes.
    Entries,
    /// A commit that waits behind a failure on every node is not confirmed.
    Confirmed,
    /// One orderly reboot within the ring's timeout, an edit by hand and a correction pin nothing.
    Good,
    /// A change that takes a canary down does not pass the first ring.
    Deadly,
}

/// A promise that was broken, and how.
type Violation = (Promise, String);

const EVENTS: usize = 50;
/// A fault of the servers takes several attempts of agents. With fewer events, such a seed takes as long as the others.
const EVENTS_WITH_SERVER_FAULTS: usize = 35;

fn play(seed: u64) -> Result<(), (Violation, Vec<String>)> {
    let mut world = World::new(seed, 3, None);
    let events = if has_server_faults(seed) { EVENTS_WITH_SERVER_FAULTS } else { EVENTS };
    let played = (0..events).try_for_each(|_| world.step()).and_then(|()| world.finish());
    played.map_err(|violation| (violation, world.story))
}

fn keep_promises(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("ECCLUSTER_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        if let Err(((promise, how), story)) = play(seed) {
            panic!("seed {seed} breaks {promise:?}: {how}\n{}", story.join("\n"));
        }
    }
}

#[test]
fn promises_hold() {
    keep_promises(0..4);
    // The failing file was committed while its service had a misspelt directory.
    keep_promises(21..22);
}

#[test]
fn return_past_later_updates_installs_the_recorded_revisions() {
    keep_promises(58..59);
}

#[test]
fn second_failure_in_a_hold_spares_the_held_service() {
    keep_promises(163..164);
}

#[test]
fn commit_that_a_revert_uncovers_gets_an_affected_node() {
    keep_promises(175..176);
}

#[test]
fn lost_ring_borrows_no_node_that_cannot_testify() {
    keep_promises(87..88);
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds_0() {
    keep_promises(4..56);
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds_1() {
    keep_promises(56..104);
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds_2() {
    keep_promises(104..152);
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds_3() {
    keep_promises(152..200);
}

#[test]
fn every_broken_promise_is_noticed() {
    use Promise::{Adopt, Alone, Blame, Canary, History, Hold, Meant, Mode, Once, Reload, Revert, Secret, Shown};
    use Promise::{AffectedNode, Forward, Leftover, Rescue, Restore, Stop, WayBack};
    let of_services = [Alone, History, Once, Blame, Canary, Shown, Secret, Restore, Rescue, Leftover, Forward];
    are_noticed([Revert, WayBack, Reload, AffectedNode, Hold, Stop, Meant, Adopt, Mode].into_iter().chain(of_services));
}

#[test]
fn every_broken_promise_of_rings_is_noticed() {
    use Promise::{Bystander, Confirmed, Entries, OwnAffectedNode, Pause, Probed, Spared, Stay};
    are_noticed([Stay, Pause, OwnAffectedNode, Bystander, Spared, Probed, Entries, Confirmed]);
}

fn are_noticed(promises: impl IntoIterator<Item = Promise>) {
    let mut missed = Vec::new();
    for promise in promises {
        assert_eq!(World::rely_on(promise, None), Ok(()), "{promise:?}");
        let noticed = World::rely_on(promise, Some(promise)).map_err(|(noticed, _)| noticed);
        if noticed != Err(promise) {
            missed.push((promise, noticed));
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn pin_moves_only_its_service() {
    // The second node is managed.
    for seed in [0, 6] {
        assert_eq!(World::follow_a_pin(seed), Ok(()), "{seed}");
    }
}

#[test]
fn pinned_commit_is_not_confirmed() {
    assert_eq!(World::confirm_what_is_pinned(), Ok(()));
}

#[test]
fn pin_without_a_plan_is_refused() {
    assert_eq!(World::miss_a_pin(), Ok(()));
}

#[test]
fn staying_service_goes_back_with_its_own_revert() {
    assert_eq!(World::revert_what_stays(), Ok(()));
}

#[test]
fn refused_rollback_spares_the_staying_service() {
    assert_eq!(World::refuse_beside_what_stays(), Ok(()));
}

#[test]
fn lost_affected_node_is_replaced_although_its_ring_answers() {
    assert_eq!(World::lose_the_only_affected_node(), Ok(()));
}

#[test]
fn failure_of_a_staying_service_stops_the_next_rollout() {
    assert_eq!(World::break_what_stays(), Ok(()));
}

#[test]
fn canary_never_returns_to_reverted_files() {
    assert_eq!(World::fail_after_a_missed_stop(), Ok(()));
}

#[test]
fn change_that_no_node_can_test_goes_on() {
    assert_eq!(World::lose_all_nodes(), Ok(()));
}

fn keep_good_commits(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut world = World::with_rings(seed);
        if let Err((promise, how)) = world.disturb_good_commits() {
            panic!("seed {seed} breaks {promise:?}: {how}\n{}", world.story.join("\n"));
        }
    }
}

#[test]
fn reboots_and_edits_pin_no_good_commit() {
    keep_good_commits(0..3);
}

#[test]
#[ignore = "release tier"]
fn good_commits_stay_for_many_seeds() {
    keep_good_commits(3..60);
}

#[test]
fn change_that_takes_the_canary_down_is_pinned() {
    use world::Downfall::{CrashesAndReturns, NeverReturns, RebootsTwice, Vanishes};
    for downfall in [Vanishes, CrashesAndReturns, NeverReturns, RebootsTwice] {
        assert_eq!(World::with_rings(0).take_the_canary_down(downfall), Ok(()), "{downfall:?}");
    }
}

#[test]
fn queued_correction_joins_only_once() {
    assert_eq!(World::with_rings(0).correct_twice(), Ok(()));
}

#[test]
fn list_that_silences_the_canary_is_pinned() {
    assert_eq!(World::with_rings(0).block_the_servers(), Ok(()));
}
