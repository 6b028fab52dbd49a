//! The core against a machine in memory, under seeded random events.
//!
//! Teams commit good and bad changes and revert them ([`history`]), and the servers pin services. The node gets them one by one or in batches, and its
//! agent is killed before or after any step, also by a reboot ([`world`]). The [`machine`] has files, packages, releases, a user, units
//! and set-up commands. The [`promises`] are checked after every event. To see that this notices, each is also broken on purpose, in
//! what the core is told.
//!
//! The simulation of the crate `ec-agent` has the real effects and the real servers. It checks the promises about those.
//!
//! `ECCLUSTER_SEED=N` plays one seed.
#![allow(clippy::unwrap_used)]

mod driver;
mod history;
mod machine;
mod promises;
mod world;

use world::World;

/// What always holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    /// A service is loaded once for each change of its plan, and never with older files on the way to newer ones.
    LoadedOnce,
    /// The commit that removes the last file of a service decides whether it may lose that file.
    LastFile,
    /// An update installs no file without its service's `check`.
    Checked,
    /// After a crash, the next start completes the list or undoes it.
    Completed,
    /// The machine has what the accepted plan gives it, and its services have loaded that.
    Plan,
    /// What the machine had before a service comes back when that service has left.
    Revert,
    /// A service that fails holds back only what is tied to it.
    Alone,
    /// An unrelated commit repeats neither a plan that has failed after its reload, nor a check that has hung.
    NotRepeated,
    /// The report names the revisions that each service runs, and is healthy only at the target.
    Shown,
    /// A node that hears no leader takes an unconfirmed commit back.
    WayBack,
    /// A node whose probes fail during a hold takes the change back.
    Canary,
    /// So does any node on which a service fails its `health` after an update.
    Probation,
    /// A new release is migrated once, and none that a rollback or a revert brings back.
    Migrated,
    /// A pinned service loads nothing but the files of its pin, and its earlier ones if those fail.
    Pinned,
}

/// A promise that was broken, and how.
type Checked = Result<(), (Promise, String)>;

const SEEDS: u64 = 1000;
const QUICK_SEEDS: u64 = 300;
const EVENTS: usize = 12;

fn play(seed: u64, broken: Option<Promise>) -> Result<(), (Promise, String)> {
    let mut world = World::new(seed, broken);
    let played =
        (0..EVENTS).try_for_each(|_| world.step()).and_then(|()| world.play_pins()).and_then(|()| world.finish());
    played.map_err(|(promise, how)| (promise, format!("{how}\n{}", world.story.join("\n"))))
}

fn keep_promises(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("ECCLUSTER_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        if let Err((promise, how)) = play(seed, None) {
            panic!("seed {seed} breaks {promise:?}: {how}");
        }
    }
}

#[test]
fn promises_hold() {
    keep_promises(0..QUICK_SEEDS);
}

/// One of two replaced packages comes back, and later the other one.
#[test]
fn restored_package_stays() {
    assert_eq!(play(22_500, None), Ok(()));
}

#[test]
#[ignore = "release tier"]
fn promises_hold_for_many_seeds() {
    keep_promises(QUICK_SEEDS..30 * SEEDS);
}

#[test]
fn every_broken_promise_is_noticed() {
    use Promise::{
        Alone, Canary, Checked, Completed, LastFile, LoadedOnce, Migrated, NotRepeated, Pinned, Plan, Probation,
        Revert, Shown, WayBack,
    };
    let of_services = [LoadedOnce, LastFile, Checked, Completed, Plan, Revert, Alone, NotRepeated];
    for promise in of_services.into_iter().chain([Shown, WayBack, Canary, Probation, Migrated, Pinned]) {
        let is_noticed = |seed| play(seed, Some(promise)).is_err_and(|(noticed, _)| noticed == promise);
        assert!((0..SEEDS).any(is_noticed), "{promise:?}");
    }
}
