//! Required hooks and checks that rank: random faults by seed, and single stories.

use std::sync::Arc;
use std::time::Duration;

use super::chaos::{Configs, Fault, check, run_seeds, seeds};
use super::world::{World, address, config, timing};
use crate::HookEvent::{Acquired, BeforeRelease, Released};
use crate::rules::{Rule, broken};
use crate::*;

const TIMEOUT_MS: u64 = 800;
const RETRY_AFTER_MS: u64 = 30_000;

pub(super) fn required() -> HookSpec {
    HookSpec {
        name: "hook".into(),
        acquired: Some(Vec::new()),
        before_release: Some(Vec::new()),
        released: Some(Vec::new()),
        batch: false,
        required: true,
        timeout: Duration::from_millis(TIMEOUT_MS),
        attempts: 3,
        backoff: Duration::from_millis(50),
    }
}

/// The hooks of these groups of addresses.
pub(super) fn hooks(hook: HookSpec, groups: impl IntoIterator<Item = Vec<u8>>) -> Arc<HookConfig> {
    let (longest_timeout, hook) = (hook.timeout, Arc::new(hook));
    let binding = |group: Vec<u8>| {
        let addresses: Vec<_> = group.into_iter().map(address).collect();
        let subject =
            Subject { address: addresses[0], name: None, interface: "eth0".into(), prefix_length: 32, addresses };
        Binding { hook: hook.clone(), subject: Arc::new(subject) }
    };
    let bindings = groups.into_iter().map(binding).collect();
    Arc::new(HookConfig { bindings, longest_timeout, retry_after: Duration::from_millis(RETRY_AFTER_MS) })
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let members = [3, 3, 5, 4, 2][(seed % 5) as usize];
    let before_release = seed.is_multiple_of(2).then(Vec::new);
    let hook = HookSpec { batch: seed.is_multiple_of(7), before_release, ..required() };
    let hooks = hooks(hook, (1..=8).map(|last| vec![last]));
    let first = Arc::new(Config { hooks, ..config(1, members, 0, 6, timing(200, 25)) });
    let mut configs = Configs { newest: first.clone(), members };
    let mut world = World::new(seed, members, first.clone());
    world.log = log.then(Vec::new);
    (0..members).for_each(|node| world.start(node));
    world.run_ms(1_000 + seed % 3 * 1_000);
    world.provider.failure_percent = [0, 20, 60][world.range(0, 3) as usize];
    for _ in 0..world.range(2, 9) {
        world.random_fault(3_000_000, &mut configs);
    }
    world.run_ms(4_000);
    // Members that were removed return: others accept no report of a late hook from them.
    let mut last = configs.revision();
    last.spec.members.clone_from(&first.spec.members);
    world.heal(&Arc::new(last));
    world.provider.failure_percent = 0;
    // Members that have flapped get their addresses back late, so wait for a time without any hook.
    for _ in 0..20 {
        let before = world.provider.runs.len();
        world.run_ms(3_000);
        if world.provider.runs.len() == before {
            break;
        }
    }
    let result = check(&mut world, "at the end").and_then(|()| world.provider_follows_owners());
    (world, result)
}

#[test]
fn the_provider_ends_up_at_the_owner() {
    run_seeds(0, 24, run);
}

#[test]
#[ignore = "release tier"]
fn further_seeds_end_up_at_the_owner() {
    run_seeds(1_000, 1_000 + seeds(1_000), run);
}

#[test]
#[ignore = "release tier"]
fn seeds_detect_broken_rules() {
    for rule in [Rule::RecordTenures, Rule::ReportLateHooks] {
        assert!(broken::with(Some(rule), || (0..100).any(|seed| run(seed, false).1.is_err())), "{rule:?}");
    }
}

/// A settled cluster with a group of two addresses on n1, which prefers them.
fn settled(members: usize, change: impl FnOnce(&mut Config)) -> World {
    let mut config = Config { hooks: hooks(required(), [vec![1, 2]]), ..config(1, members, 0, 2, timing(200, 25)) };
    config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Preferred(MemberId(1));
    config.spec.vips.get_mut(&address(2)).unwrap().placement = Placement::Follows(address(1));
    change(&mut config);
    let mut world = World::steady(members, Arc::new(config));
    (0..members).for_each(|node| world.start(node));
    world.run_ms(4_000);
    assert_eq!(world.owners(address(1)), [0]);
    world.provider.runs.clear();
    world
}

impl World {
    fn hook_events(&self) -> Vec<(usize, HookEvent)> {
        self.provider.runs.iter().map(|(_, node, run)| (*node, run.event)).collect()
    }

    fn move_to(&mut self, node: u64) {
        self.event(0, Event::AdminCommand(1, AdminCommand::Move(address(1), MemberId(node + 1))));
    }

    fn first_problem(&self) -> Option<Problem> {
        self.explain_first().problem
    }

    fn explain_first(&self) -> Explanation {
        let mut cores = self.hosts.iter().filter_map(|host| host.core.as_ref());
        cores.find_map(|core| core.explain(self.local_of(core.id()), address(1))).unwrap()
    }

    fn cut_off_first(&mut self) {
        self.inject(Fault::Cut(vec![(0, 1), (1, 0), (0, 2), (2, 0)]));
    }
}

#[test]
fn planned_moves_run_each_hook_once_in_order() {
    let is_in_order = |begin: fn(&mut World)| {
        let mut world = settled(3, |_| {});
        begin(&mut world);
        world.run_ms(100);
        assert_eq!(world.owners(address(2)), [0], "it stays while before_release runs");
        world.run_ms(400);
        let problem = world.first_problem();
        world.run_ms(3_000);
        let runs = &world.provider.runs;
        world.hook_events() == [(0, BeforeRelease), (0, Released), (1, Acquired)]
            && runs.windows(2).all(|pair| pair[1].0 - pair[0].0 >= TIMEOUT_MS * 1000 / 4)
            && runs.iter().all(|(.., run)| run.addresses.len() == 2)
            && (problem, world.first_problem()) == (Some(Problem::Pending), None)
    };
    assert!(is_in_order(|world| world.move_to(1)));
    assert!(is_in_order(|world| world.event(0, Event::Leave)));
    assert!(!broken::with(Some(Rule::WaitForHooks), || is_in_order(|world| world.move_to(1))));
}

#[test]
fn an_unreachable_address_shows_its_pending_hooks() {
    let slow = HookSpec { timeout: Duration::from_secs(8), before_release: None, released: None, ..required() };
    let mut world = settled(3, |config| config.hooks = hooks(slow, [vec![1, 2]]));
    for node in 0..3 {
        world.event(node, Event::Impaired((1..=2).map(|last| (address(last), Impairment::NoRoute)).collect()));
    }
    world.run_ms(5_000);
    assert_eq!(world.first_problem(), Some(Problem::Unreachable));
    let target = (world.owners(address(1))[0] + 1) % 3;
    world.move_to(target as u64);
    let mut problems = Vec::new();
    for _ in 0..500 {
        world.run_ms(20);
        problems.extend(world.first_problem().filter(|_| world.owners(address(1)) == [target]));
    }
    problems.dedup();
    assert!(problems.ends_with(&[Problem::Pending, Problem::Unreachable]), "{problems:?}");
}

#[test]
fn an_isolated_owners_slow_call_does_not_win() {
    let outcome = || {
        let slow = HookSpec { timeout: Duration::from_secs(4), ..required() };
        let mut world = settled(3, |config| Arc::make_mut(&mut config.hooks).longest_timeout = slow.timeout);
        world.configure(0, Arc::new(Config { hooks: hooks(slow, [vec![1, 2]]), ..(*world.hosts[0].config).clone() }));
        world.cut_off_first();
        world.run_ms(6_000);
        world.provider_follows_owners()
    };
    assert_eq!(outcome(), Ok(()));
    assert!(broken::with(Some(Rule::RepeatAfterTimeout), outcome).is_err());
}

#[test]
fn before_release_never_extends_a_lease() {
    let slow = HookSpec { timeout: Duration::from_secs(8), ..required() };
    let mut world = settled(3, |config| config.hooks = hooks(slow, [vec![1, 2]]));
    world.move_to(1);
    world.run_ms(50);
    world.cut_off_first();
    world.run_ms(400);
    assert!(world.hosts[0].on.is_empty());
    assert_eq!((world.owners(address(1)), world.verdict()), (vec![1], Ok(())));
}

#[test]
fn a_failing_hook_passes_the_address_on() {
    let mut world = settled(3, |_| {});
    world.provider.refused.insert(1);
    world.move_to(1);
    world.run_ms(10_000);
    assert_eq!(world.hook_events().iter().filter(|run| **run == (1, Acquired)).count(), 3);
    assert_eq!((world.owners(address(1)), world.provider_follows_owners()), (vec![0], Ok(())));
    world.provider.refused.clear();
    world.run_ms(RETRY_AFTER_MS);
    assert_eq!((world.owners(address(1)), world.provider_follows_owners()), (vec![1], Ok(())));
}

#[test]
fn failing_everywhere_returns_to_the_last_success() {
    let mut world = settled(3, |_| {});
    world.move_to(2);
    world.run_ms(2_000);
    world.provider.refused.extend(0..3);
    world.move_to(1);
    world.run_ms(10_000);
    for _ in 0..10 {
        world.run_ms(1_000);
        assert_eq!((world.owners(address(1)), world.first_problem()), (vec![2], Some(Problem::Failing)));
    }
    world.provider.refused.clear();
    world.run_ms(4_000);
    assert_eq!((world.owners(address(1)), world.first_problem()), (vec![0], None), "n1 is preferred, and had no turn");
    world.move_to(1);
    world.run_ms(2_000);
    assert_eq!(world.owners(address(1)), [1], "an operator need not wait");
}

/// n3 has the addresses, and the provider's API goes down. Its `released` fails, too.
fn provider_down() -> World {
    let mut world = settled(3, |config| config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Elected);
    world.move_to(2);
    world.run_ms(2_000);
    world.event(0, Event::AdminCommand(2, AdminCommand::Unpin(address(1))));
    world.provider.refused.extend(0..3);
    world
}

fn restart(world: &mut World, node: usize) {
    world.event(node, Event::Leave);
    world.run_ms(5_000);
    assert!(world.hosts[node].core.is_none());
    world.start(node);
}

#[test]
fn outage_rests_at_last_success_across_restarts() {
    let turns_of_others = || {
        let mut world = provider_down();
        restart(&mut world, 2);
        world.run_ms(10_000);
        assert_eq!(world.owners(address(1)), [2]);
        world.provider.runs.clear();
        restart(&mut world, 0);
        world.run_ms(3 * RETRY_AFTER_MS);
        let turns = world.hook_events().iter().filter(|(node, _)| *node != 2).count();
        world.provider.refused.clear();
        world.run_ms(3_000);
        assert_eq!((world.first_problem(), world.provider_follows_owners()), (None, Ok(())));
        turns
    };
    assert_eq!(turns_of_others(), 0);
    assert!(broken::with(Some(Rule::RestAtLastSuccess), turns_of_others) > 0);
}

#[test]
fn others_get_turns_while_last_owner_is_gone() {
    let mut world = settled(3, |config| config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Elected);
    for owner in [1, 2] {
        world.move_to(owner);
        world.run_ms(2_000);
    }
    world.event(0, Event::AdminCommand(2, AdminCommand::Unpin(address(1))));
    world.provider.refused.extend(0..3);
    world.event(2, Event::Leave);
    world.run_ms(3 * RETRY_AFTER_MS);
    // The hook stays broken on the former owner.
    world.provider.refused.remove(&0);
    world.run_ms(3 * RETRY_AFTER_MS);
    assert_eq!(world.owners(address(1)), [0]);
}

#[test]
fn rebalance_tries_others_during_an_outage() {
    let mut world = provider_down();
    restart(&mut world, 2);
    world.run_ms(2 * RETRY_AFTER_MS);
    world.provider.refused.remove(&1);
    world.event(0, Event::AdminCommand(3, AdminCommand::Rebalance));
    world.run_ms(15_000);
    assert_eq!((world.owners(address(1)), world.first_problem()), (vec![1], None));
}

#[test]
fn hooks_of_a_reload_run_for_held_addresses() {
    let mut world = settled(3, |config| config.hooks = Arc::default());
    let without = world.hosts[0].config.clone();
    world.configure(0, Arc::new(Config { hooks: hooks(required(), [vec![1, 2]]), ..(*without).clone() }));
    world.run_ms(2_000);
    world.configure(0, without);
    world.run_ms(2_000);
    assert_eq!(world.hook_events(), [(0, Acquired)]);
    world.move_to(1);
    world.run_ms(2_000);
    assert_eq!(world.hook_events(), [(0, Acquired), (0, Released)]);
}

#[test]
fn numbers_grow_while_two_members_take_turns() {
    let mut world = settled(2, |config| config.spec.no_quorum = NoQuorum::Probe);
    let steps = [vec![Fault::Crash(0)], vec![Fault::Crash(1), Fault::Start(0)], vec![Fault::Start(1)]];
    for faults in steps {
        faults.into_iter().for_each(|fault| world.inject(fault));
        for _ in 0..100 {
            (0..2).for_each(|node| world.event(node, Event::NetworkAlive));
            world.run_ms(50);
        }
        assert_eq!(world.owners(address(1)), [world.provider.points_to[&address(1)]]);
    }
    assert_eq!(world.verdict(), Ok(()));
}

#[test]
fn soft_checks_rank_by_weight_and_never_exclude() {
    let mut world = settled(3, |config| {
        config.ranking_checks = [("light".into(), CheckRank::Soft(1)), ("heavy".into(), CheckRank::Soft(5))].into();
        config.spec.vips.get_mut(&address(1)).unwrap().checks = config.ranking_checks.keys().cloned().collect();
    });
    let cases = [(["light", "light", ""], 2), (["heavy", "light", "heavy light"], 1), (["heavy"; 3], 0), ([""; 3], 0)];
    for (failing, owner) in cases {
        for (node, names) in failing.iter().enumerate() {
            world.fail_checks(node, names);
        }
        world.run_ms(3_000);
        assert_eq!((world.owners(address(1)), world.first_problem()), (vec![owner], None), "{failing:?}");
    }
}

#[test]
fn commands_judge_a_group_as_the_assignment_does() {
    let mut world = settled(3, |config| {
        for (last, name, weight) in [(1, "light", 5), (2, "heavy", 10)] {
            config.ranking_checks.insert(name.into(), CheckRank::Soft(weight));
            config.spec.vips.get_mut(&address(last)).unwrap().checks.insert(name.into());
        }
    });
    for (node, names) in ["heavy light", "heavy", "heavy light"].iter().enumerate() {
        world.fail_checks(node, names);
    }
    world.run_ms(3_000);
    assert_eq!(world.owners(address(1)), [1], "the weights of all addresses add up");
    world.fail_checks(2, "light");
    for node in [1, 2] {
        world.run_ms(3_000);
        world.move_to(node);
    }
    world.run_ms(100);
    assert!(
        matches!(&world.answers[..], [(_, AdminReply::Refused(why)), (_, AdminReply::Done(_))] if why.contains("heavy"))
    );
    assert_eq!(world.explain_first().decided_by.get(&MemberId(2)), Some(&address(2)));
}

#[test]
fn an_address_is_pending_until_its_check_passes() {
    let mut world = settled(3, |config| {
        config.ranking_checks.insert("db".into(), CheckRank::Owner);
        config.spec.vips.get_mut(&address(1)).unwrap().checks.insert("db".into());
    });
    assert_eq!(world.first_problem(), Some(Problem::Pending));
    world.event(0, Event::CheckProven("db".into(), true));
    world.run_ms(100);
    assert_eq!(world.first_problem(), None);
}
