//! An operator's work by seed while the provider's API is down. The invariant: the address comes to rest on the member
//! to which the provider points, and no other member gets two full turns for one command.

use std::sync::Arc;

use super::chaos::{run_seeds, seeds};
use super::hooks::{hooks, required};
use super::world::{World, address, config, timing};
use crate::rules::{Rule, broken};
use crate::*;

/// Enough for a turn of each member.
const SETTLE_MS: u64 = 12_000;
/// Longer than `retry_after`.
const REST_MS: u64 = 35_000;

/// A cluster with a group of two addresses, and the configuration that its operator edits.
struct Cloud {
    world: World,
    config: Config,
    hook: HookSpec,
    counted_runs: usize,
}

impl Cloud {
    fn start(seed: u64, hook: HookSpec, log: bool) -> Self {
        let members = 3 + (seed % 2) as usize;
        let mut config =
            Config { hooks: hooks(hook.clone(), [vec![1, 2]]), ..config(1, members, 0, 2, timing(600, 60)) };
        config.spec.vips.get_mut(&address(2)).unwrap().placement = Placement::Follows(address(1));
        let mut world = World::new(seed, members, Arc::new(config.clone()));
        world.log = log.then(Vec::new);
        (0..members).for_each(|node| world.start(node));
        world.run_ms(6_000);
        world.provider.refused.extend(0..members);
        Self { counted_runs: world.provider.runs.len(), world, config, hook }
    }

    /// The host to which the provider points.
    fn home(&self) -> usize {
        self.world.provider.points_to[&address(1)]
    }

    fn other_member(&mut self) -> MemberId {
        let members = self.world.hosts.len();
        let other = (self.home() + self.world.range(1, members as u64) as usize) % members;
        self.world.hosts[other].id
    }

    fn command(&mut self, command: AdminCommand) {
        self.world.event(0, Event::AdminCommand(1, command));
    }

    fn roll_out(&mut self) {
        self.config.id.revision += 1;
        self.config.hooks = hooks(self.hook.clone(), [vec![1, 2]]);
        for node in 0..self.world.hosts.len() {
            self.world.configure(node, Arc::new(self.config.clone()));
            let pause_us = self.world.range(0, 200_000);
            self.world.run_us(pause_us);
        }
    }

    fn edit_command(&mut self) {
        self.hook.acquired = Some(vec![self.config.id.revision.to_string()]);
        self.roll_out();
    }

    fn rename_hook(&mut self) {
        self.hook.name = format!("hooks.{}", self.config.id.revision).into();
        self.roll_out();
    }

    fn prefer_other(&mut self) {
        self.config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Preferred(self.other_member());
        self.roll_out();
    }

    fn move_to_other(&mut self) {
        let other = self.other_member();
        self.command(AdminCommand::Move(address(1), other));
    }

    fn drain_home(&mut self) {
        self.command(AdminCommand::Drain(self.world.hosts[self.home()].id));
    }

    /// The attempts of each other member that has had a turn since the last call, once the addresses rest at home.
    fn attempts_until_rest(&mut self) -> Result<Vec<u32>, String> {
        let home = self.home();
        self.world.run_ms(SETTLE_MS);
        for last in [1, 2] {
            let owners = self.world.owners(address(last));
            if owners != [home] {
                return Err(format!("{} rests on {owners:?}, and the provider has {home} (from 0)", address(last)));
            }
            self.world.checker.undisturbed.insert(address(last), home);
        }
        self.world.run_ms(REST_MS);
        self.world.checker.undisturbed.clear();
        self.world.verdict()?;
        let mut attempts = vec![0; self.world.hosts.len()];
        for (_, node, run) in &self.world.provider.runs[self.counted_runs..] {
            attempts[*node] += u32::from(*node != home && run.event == HookEvent::Acquired);
        }
        self.counted_runs = self.world.provider.runs.len();
        attempts.retain(|count| *count > 0);
        Ok(attempts)
    }
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let released = seed.is_multiple_of(3).then(Vec::new);
    let mut cloud = Cloud::start(seed, HookSpec { before_release: None, released, ..required() }, log);
    let work = [Cloud::edit_command, Cloud::rename_hook, Cloud::prefer_other, Cloud::move_to_other, Cloud::drain_home];
    // A pinned or preferred member may interrupt the turn of another one, which then begins anew.
    let two_turns = 2 * cloud.hook.attempts;
    let result = (0..3).try_for_each(|_| {
        let choice = cloud.world.range(0, work.len() as u64) as usize;
        work[choice](&mut cloud);
        match cloud.attempts_until_rest() {
            Ok(attempts) if attempts.iter().all(|count| *count < two_turns) => Ok(()),
            outcome => Err(format!("after work {choice}: {outcome:?}")),
        }
    });
    (cloud.world, result)
}

#[test]
fn addresses_rest_where_the_provider_points() {
    run_seeds(0, 12, run);
}

#[test]
#[ignore = "release tier"]
fn further_outages_end_where_the_provider_points() {
    run_seeds(1_000, 1_000 + seeds(100), run);
}

fn plain_cloud() -> Cloud {
    Cloud::start(0, HookSpec { before_release: None, released: None, ..required() }, false)
}

#[test]
fn only_the_wanted_owners_get_a_turn() {
    let cases = [
        (Cloud::edit_command as fn(&mut Cloud), 0),
        (Cloud::rename_hook, 0),
        (Cloud::prefer_other, 1),
        (Cloud::move_to_other, 1),
        (Cloud::drain_home, 2),
    ];
    for (number, (work, turns)) in cases.into_iter().enumerate() {
        let attempts = vec![3; turns];
        let outcome = || {
            let mut cloud = plain_cloud();
            work(&mut cloud);
            cloud.attempts_until_rest()
        };
        assert_eq!(outcome(), Ok(attempts.clone()), "case {number}");
        assert_ne!(broken::with(Some(Rule::RestAtLastSuccess), outcome), Ok(attempts), "case {number}");
    }
}

#[test]
fn a_move_leaves_a_broken_hook() {
    let mut cloud = plain_cloud();
    let home = cloud.home();
    cloud.world.provider.refused = [home].into();
    cloud.edit_command();
    assert_eq!(cloud.attempts_until_rest(), Ok(Vec::new()));
    cloud.move_to_other();
    cloud.world.run_ms(3_000);
    assert_ne!(cloud.home(), home);
    assert_eq!(cloud.world.owners(address(2)), [cloud.home()]);
}

#[test]
fn a_failed_drain_finishes_after_the_outage() {
    for (is_repeated, wait_ms) in [(true, 3_000), (false, 2 * REST_MS)] {
        let mut cloud = plain_cloud();
        let home = cloud.home();
        cloud.drain_home();
        cloud.world.run_ms(SETTLE_MS);
        cloud.world.provider.refused.clear();
        if is_repeated {
            cloud.drain_home();
        }
        cloud.world.run_ms(wait_ms);
        assert_ne!(cloud.home(), home);
        assert_eq!(cloud.world.owners(address(2)), [cloud.home()]);
    }
}
