//! An operator's edits by seed, in a healthy cluster: checks, weights, names, followers, hooks, leases and members. Each
//! edit reaches the members at different times, and new checks take a while.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::chaos::{run_seeds, seeds};
use super::hooks::{hooks, required};
use super::invariants::Owners;
use super::world::{World, address, config, timing};
use crate::rules::{Rule, broken};
use crate::*;

const HOSTS: usize = 5;
/// The addresses up to this one have a preferred member.
const PREFERRED: u8 = 3;
const HARD: [&str; 2] = ["hard-a", "hard-b"];
const SOFT: [&str; 3] = ["soft-a", "soft-b", "soft-c"];

/// A cluster, and the configuration that its operator edits.
struct Site {
    world: World,
    config: Config,
    /// A plain directory has no revisions.
    has_revisions: bool,
}

fn id(node: usize) -> MemberId {
    MemberId(node as u64 + 1)
}

impl Site {
    fn start(seed: u64, members: usize, log: bool) -> Self {
        let mut first = config(1, members, 0, 5, timing(200, 25));
        first.id.revision = seed % 2;
        for last in 1..=PREFERRED {
            first.spec.vips.get_mut(&address(last)).unwrap().placement = Placement::Preferred(MemberId(last.into()));
        }
        first.ranking_checks = SOFT.map(|name| (name.to_owned(), CheckRank::Soft(5))).into();
        let mut world = World::new(seed, HOSTS, Arc::new(first.clone()));
        world.log = log.then(Vec::new);
        world.slowest_check_us = 400_000;
        (0..members).for_each(|node| world.start(node));
        world.run_ms(3_000);
        Self { world, has_revisions: first.id.revision > 0, config: first }
    }

    /// Lets some checks fail: on all hosts alike, or on some.
    fn break_services(&mut self) {
        let everywhere = self.world.random();
        for node in 0..HOSTS {
            let choice = if everywhere.is_multiple_of(3) { self.world.random() } else { everywhere };
            let fails = |(bit, _): &(usize, &&str)| choice >> (8 + bit) & 1 == 1;
            let mut names: Vec<&str> = SOFT.iter().enumerate().filter(fails).map(|(_, name)| *name).collect();
            names.extend(self.world.percent(15).then_some(HARD[1]));
            self.world.fail_checks(node, &names.join(" "));
        }
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.world.range(0, among.len() as u64) as usize]
    }

    fn edit(&mut self) {
        let vip = address(self.world.range(1, 6) as u8);
        let node = self.world.range(0, HOSTS as u64) as usize;
        let number = self.world.range(1, 20) as u32;
        match self.world.range(0, 11) {
            0..=3 => {
                let check = self.pick(&[&HARD[..], &SOFT[..]].concat()).to_owned();
                let checks = &mut self.config.spec.vips.get_mut(&vip).unwrap().checks;
                if !checks.remove(&check) {
                    checks.insert(check);
                }
            }
            4 => SOFT.iter().for_each(|name| {
                let weight = self.world.range(1, 20) as u32;
                self.config.ranking_checks.insert((*name).to_owned(), CheckRank::Soft(weight));
            }),
            5 => {
                if let Some(member) = self.config.spec.members.get_mut(&id(node)) {
                    member.weight = number;
                }
            }
            6 => self.config.spec.vips.get_mut(&vip).unwrap().name = Some(format!("name-{number}")),
            7 => {
                let follower = VipSpec { placement: Placement::Follows(vip), ..VipSpec::default() };
                self.config.spec.vips.entry(address(10 + number as u8)).or_insert(follower);
            }
            8 => {
                let hook = HookSpec { acquired: Some(vec![number.to_string()]), released: None, ..required() };
                self.config.hooks = hooks(hook, (1..=number.min(5) as u8).map(|last| vec![last]));
            }
            9 => {
                let (lease, heartbeat) = self.pick(&[(200, 25), (300, 40), (600, 60)]);
                self.config.timing = timing(lease, heartbeat);
            }
            _ => self.add_or_remove(node),
        }
    }

    fn add_or_remove(&mut self, node: usize) {
        let members = &mut self.config.spec.members;
        if members.len() == 1 || members.remove(&id(node)).is_none() {
            let spec = MemberSpec { name: id(node).to_string(), weight: 1, labels: BTreeSet::new(), witness: false };
            members.entry(id(node)).or_insert(spec);
        }
    }

    fn owners(&self) -> Owners {
        self.world.sole_owners(self.config.spec.vips.keys().copied()).unwrap()
    }

    fn command(&mut self, command: AdminCommand) {
        self.world.event(0, Event::AdminCommand(1, command));
        self.world.run_ms(100);
    }

    /// The sum of the soft checks that fail for a unit on a host; `None` if the host may not own it.
    fn failed_weight(&self, node: usize, primary: IpAddr) -> Option<u32> {
        self.config.spec.members.get(&id(node))?;
        let failing = self.config.spec.vips[&primary].checks.intersection(&self.world.hosts[node].failing);
        let weight = |check| match self.config.ranking_checks.get(check)? {
            CheckRank::Soft(weight) => Some(*weight),
            CheckRank::Owner => None,
        };
        failing.map(weight).sum()
    }

    /// The addresses whose owners are preferred, and as good as any member by the edited configuration.
    fn entitled(&self) -> Owners {
        let mut entitled = Owners::new();
        for (vip, spec) in &self.config.spec.vips {
            let primary = if let Placement::Follows(primary) = spec.placement { primary } else { *vip };
            let [owner] = self.world.owners(*vip)[..] else { continue };
            let least = (0..HOSTS).filter_map(|node| self.failed_weight(node, primary)).min();
            let is_preferred = self.config.spec.vips[&primary].placement == Placement::Preferred(id(owner));
            if is_preferred && least.is_some() && self.failed_weight(owner, primary) == least {
                entitled.insert(*vip, owner);
            }
        }
        entitled
    }

    fn roll_out(&mut self) {
        self.roll_out_keeping(self.entitled());
    }

    /// Hands the configuration to one host after the other, as its daemon would read it. These owners must not release
    /// their addresses.
    fn roll_out_keeping(&mut self, owners: Owners) {
        self.config.id.commit[0] += 1;
        self.config.id.revision += u64::from(self.has_revisions);
        self.world.checker.undisturbed = owners;
        let first = self.world.range(0, HOSTS as u64) as usize;
        for node in (0..HOSTS).map(|turn| (first + turn) % HOSTS) {
            if self.config.spec.members.contains_key(&id(node)) {
                self.world.configure(node, Arc::new(self.config.clone()));
                self.start_if_stopped(node);
            } else {
                let successors = Some(self.config.spec.members.keys().copied().collect());
                let mut last = Config { id: self.config.id, successors, ..(*self.world.hosts[node].config).clone() };
                // The hash of a plain directory includes a node that it does not name.
                last.id.commit[1] += if self.has_revisions { 0 } else { 1 + node as u8 };
                self.world.configure(node, Arc::new(last));
            }
            let pause_us = self.world.range(0, 300_000);
            self.world.run_us(pause_us);
        }
        self.world.run_ms(3_000);
        self.world.checker.undisturbed.clear();
        // The machines of former members are switched off.
        for node in (0..HOSTS).filter(|node| !self.config.spec.members.contains_key(&id(*node))) {
            self.world.crash(node);
        }
    }

    fn start_if_stopped(&mut self, node: usize) {
        if self.world.hosts[node].core.is_none() {
            self.world.start(node);
            let failing = Vec::from_iter(self.world.hosts[node].failing.iter().cloned());
            self.world.fail_checks(node, &failing.join(" "));
        }
    }

    /// Checks the invariants, and that the edit has taken effect.
    fn verdict(&mut self) -> Result<(), String> {
        let members: Vec<usize> = (0..HOSTS).filter(|node| self.world.hosts[*node].core.is_some()).collect();
        self.world.run_ms(500);
        self.world.verdict()?;
        for (vip, spec) in &self.config.spec.vips {
            let primary = if let Placement::Follows(primary) = spec.placement { primary } else { *vip };
            let least = members.iter().filter_map(|node| self.failed_weight(*node, primary)).min();
            let owners = self.world.owners(*vip);
            if owners.first().map(|owner| self.failed_weight(*owner, primary)) != least.map(Some) {
                return Err(format!("{vip} is on {owners:?} (from 0), and the best member has {least:?}"));
            }
        }
        Ok(())
    }
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let mut site = Site::start(seed, 1 + (seed / 2 % 4) as usize, log);
    site.break_services();
    let result = (0..12).try_for_each(|_| {
        site.edit();
        site.roll_out();
        site.verdict()
    });
    (site.world, result)
}

#[test]
fn edits_never_disturb_the_best_owner() {
    run_seeds(0, 16, run);
}

#[test]
#[ignore = "release tier"]
fn further_edits_never_disturb_the_best_owner() {
    run_seeds(1_000, 1_000 + seeds(150), run);
}

#[test]
#[ignore = "release tier"]
fn seeds_detect_needless_releases() {
    let rules = [
        Rule::KeepUntilTested,
        Rule::ResultsFollowConfig,
        Rule::CompareLikeWithLike,
        Rule::FollowersWaitForOwner,
        Rule::ServeWhileRenamed,
    ];
    for rule in rules {
        let is_needless = |why: &String| why.contains("stays the best owner");
        let found = broken::with(Some(rule), || (0..100).find_map(|seed| run(seed, false).1.err().filter(is_needless)));
        println!("{rule:?}: {found:?}");
        assert!(found.is_some(), "{rule:?}");
    }
}

#[test]
fn scaled_soft_weights_move_nothing() {
    let outcome = || {
        let mut site = Site::start(1, 3, false);
        site.config.spec.vips.values_mut().for_each(|vip| vip.checks = [SOFT[0].into()].into());
        (0..HOSTS).for_each(|node| site.world.fail_checks(node, SOFT[0]));
        site.roll_out();
        site.config.ranking_checks.insert(SOFT[0].into(), CheckRank::Soft(50));
        site.roll_out();
        site.verdict()
    };
    assert_eq!(outcome(), Ok(()));
    assert!(broken::with(Some(Rule::CompareLikeWithLike), outcome).is_err());
}

#[test]
fn soft_failure_moves_despite_other_revisions() {
    let mut site = Site::start(1, 3, false);
    site.config.spec.vips.values_mut().for_each(|vip| vip.checks = [SOFT[0].into()].into());
    site.roll_out();
    site.config.id.revision += 1;
    site.world.configure(0, Arc::new(site.config.clone()));
    site.world.fail_checks(0, SOFT[0]);
    site.world.run_ms(100);
    assert!(matches!(site.world.owners(address(1))[..], [1 | 2]));
}

/// Adds addresses one by one, some of them with a new check. No other address may move.
fn run_additions(seed: u64, log: bool) -> (World, Result<(), String>) {
    let mut site = Site::start(seed, 3 + (seed / 2 % 3) as usize, log);
    let result = (20..26).try_for_each(|last| {
        let owners = site.owners();
        let checks = site.world.percent(50).then(|| format!("check-{last}")).into_iter().collect();
        site.config.spec.vips.insert(address(last), VipSpec { checks, ..VipSpec::default() });
        site.world.checker.changed.clear();
        site.roll_out_keeping(owners);
        match site.world.checker.changed.len() {
            1 => site.verdict(),
            _ => Err(format!("more than one acquisition: {:?}", site.world.checker.changed)),
        }
    });
    (site.world, result)
}

#[test]
fn new_addresses_move_no_others() {
    run_seeds(0, 12, run_additions);
    let is_detected = || (0..12).any(|seed| run_additions(seed, false).1.is_err());
    assert!(broken::with(Some(Rule::PlaceNewAddressesOnce), is_detected));
}

#[test]
fn a_late_member_takes_only_the_new_address() {
    let mut site = Site::start(1, 3, false);
    let owners = site.owners();
    let least_loaded = (0..3).min_by_key(|node| site.world.hosts[*node].on.len()).unwrap();
    site.config.spec.vips.insert(address(20), VipSpec::default());
    site.config.id.revision += 1;
    site.world.checker.undisturbed = owners.clone();
    for node in (0..3).filter(|node| *node != least_loaded) {
        site.world.configure(node, Arc::new(site.config.clone()));
    }
    site.world.run_ms(4_000);
    assert_eq!(site.world.owners(address(20)).len(), 1, "the wait has a limit");
    site.roll_out_keeping(owners);
    assert_eq!((site.verdict(), site.world.owners(address(20))), (Ok(()), vec![least_loaded]));
}

#[test]
fn a_new_primary_joins_its_followers() {
    for seed in 0..6 {
        let mut site = Site::start(seed, 3, false);
        site.config.spec.rebalance = Rebalance::Manual;
        let owners = site.owners();
        site.config.spec.vips.insert(address(20), VipSpec::default());
        site.config.spec.vips.get_mut(&address(4)).unwrap().placement = Placement::Follows(address(20));
        site.roll_out_keeping(owners.clone());
        assert_eq!((site.verdict(), site.world.owners(address(20))), (Ok(()), vec![owners[&address(4)]]));
    }
}

/// Adds members that start much later, at once or one by one.
fn run_growth(seed: u64, log: bool) -> (World, Result<(), String>) {
    let (before, after) = [(1, 2), (2, 4)][(seed / 2 % 2) as usize];
    let mut site = Site::start(seed, before, log);
    site.config.spec.rebalance = Rebalance::Manual;
    let owners = site.owners();
    (before..after).for_each(|node| site.add_or_remove(node));
    site.config.id.commit[0] += 1;
    site.config.id.revision += u64::from(site.has_revisions);
    site.world.checker.undisturbed = owners.clone();
    (0..before).for_each(|node| site.world.configure(node, Arc::new(site.config.clone())));
    site.world.run_ms(3_000);
    site.roll_out_keeping(owners);
    let voters = site.world.hosts[0].core.as_ref().unwrap().voters();
    let result = if voters.len() == after { site.verdict() } else { Err(format!("the voters are {voters:?}")) };
    (site.world, result)
}

#[test]
fn new_members_may_start_late() {
    run_seeds(0, 30, run_growth);
    assert!(broken::with(Some(Rule::AwaitNewMajority), || run_growth(2, false).1.is_err()));
}

/// A voter that has restarted is a majority with the two new members.
#[test]
fn two_of_five_do_not_serve_alone() {
    let mut site = Site::start(1, 3, false);
    site.world.crash(2);
    site.world.run_ms(3_000);
    assert_eq!(site.world.owners(address(1)), [0]);
    (3..5).for_each(|node| site.add_or_remove(node));
    site.config.id.commit[0] += 1;
    site.config.id.revision += 1;
    (0..5).for_each(|node| site.world.configure(node, Arc::new(site.config.clone())));
    site.world.run_ms(3_000);
    for old in 0..2 {
        site.world.net.cut.extend((2..5).flat_map(|new| [(old, new), (new, old)]));
    }
    (2..5).for_each(|node| site.world.start(node));
    site.world.run_ms(5_000);
    assert_eq!(site.world.verdict(), Ok(()));
    assert!(site.world.owners(address(1)).iter().all(|owner| *owner >= 2));
}

/// Two new members that cannot reach the first one elect a leader of their own.
#[test]
fn an_outnumbered_member_does_not_serve_alone() {
    let mut site = Site::start(1, 1, false);
    assert_eq!(site.world.owners(address(1)), [0]);
    (1..3).for_each(|node| site.add_or_remove(node));
    site.config.id.commit[0] += 1;
    site.config.id.revision += u64::from(site.has_revisions);
    site.world.configure(0, Arc::new(site.config.clone()));
    site.world.run_ms(3_000);
    assert!(site.world.owners(address(1)).is_empty());
}

#[test]
fn a_pin_waits_for_a_mature_member() {
    let mut site = Site::start(1, 3, false);
    let restart = |site: &mut Site| {
        site.world.kill(2, true);
        site.world.run_ms(1_500);
        site.world.start(2);
        site.world.run_ms(600);
    };
    restart(&mut site);
    site.command(AdminCommand::Move(address(1), id(2)));
    assert_eq!(site.world.owners(address(1)), [2], "an operator need not wait");
    site.world.run_ms(3_000);
    restart(&mut site);
    assert_eq!(site.world.owners(address(1)), [0]);
    site.world.run_ms(3_000);
    assert_eq!(site.world.owners(address(1)), [2]);
}

#[test]
fn pins_and_drains_end_with_their_member() {
    let mut site = Site::start(1, 3, false);
    site.command(AdminCommand::Move(address(1), id(2)));
    site.command(AdminCommand::Move(address(4), id(1)));
    site.command(AdminCommand::Drain(id(2)));
    for _ in 0..2 {
        site.add_or_remove(2);
        site.roll_out();
    }
    let admin = &site.world.hosts[0].core.as_ref().unwrap().table().header.admin;
    assert_eq!(*admin, AdminState { pins: [(address(4), id(1))].into(), ..AdminState::default() });
    assert_eq!((site.world.owners(address(1)), site.world.owners(address(3))), (vec![0], vec![2]));
}

#[test]
fn a_check_without_result_only_delays_moves() {
    let mut site = Site::start(1, 3, false);
    let vip = site.config.spec.vips.get_mut(&address(1)).unwrap();
    vip.checks.insert(SOFT[0].into());
    vip.placement = Placement::Preferred(id(1));
    site.config.id.revision += 1;
    for node in 0..3 {
        site.world.event(node, Event::Config(Arc::new(site.config.clone())));
    }
    site.world.run_ms(3_000);
    assert_eq!(site.world.owners(address(1)), [0]);
    site.world.run_ms(60_000);
    assert_eq!(site.world.owners(address(1)), [1]);
}

#[test]
fn followers_stay_while_their_owner_is_unreported() {
    let mut site = Site::start(1, 5, false);
    let leader = site.world.hosts[0].core.as_ref().unwrap().leadership().unwrap().leader.0 as usize - 1;
    let owner = if leader == 2 { 1 } else { 2 };
    let follower = VipSpec { placement: Placement::Follows(address(owner as u8 + 1)), ..VipSpec::default() };
    site.config.spec.vips.insert(address(20), follower);
    site.roll_out();
    site.world.checker.undisturbed = [(address(20), owner)].into();
    site.world.net.narrow.extend((0..HOSTS).map(|other| (owner, other)));
    site.world.kill(leader, true);
    site.world.run_ms(150);
    site.world.net.narrow.clear();
    site.world.run_ms(500);
    assert_eq!((site.world.verdict(), site.world.owners(address(20))), (Ok(()), vec![owner]));
}

#[test]
fn any_member_may_remain_alone() {
    for (seed, last) in [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2)] {
        let mut site = Site::start(seed, 3, false);
        site.config.spec.members.retain(|member, _| *member == id(last));
        site.roll_out();
        assert_eq!(site.verdict(), Ok(()), "n{}", last + 1);
    }
}

/// Cuts the leader off this long after all members have got a longer lease.
fn cut_while_leases_grow(delay_us: u64) -> Result<(), String> {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 3, timing(80, 10))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(500);
    let leader = world.hosts[0].core.as_ref().unwrap().leadership().unwrap().leader.0 as usize - 1;
    (0..3).for_each(|node| world.configure(node, Arc::new(config(2, 3, 0, 3, timing(600, 60)))));
    world.run_us(delay_us);
    world.net.cut.extend((0..3).flat_map(|other| [(leader, other), (other, leader)]));
    world.run_ms(1_000);
    world.verdict()
}

#[test]
fn longer_lease_extends_no_former_promise() {
    let outcome = || (0..500).step_by(20).try_for_each(cut_while_leases_grow);
    assert_eq!(outcome(), Ok(()));
    assert!(broken::with(Some(Rule::LeadWithinPromise), outcome).unwrap_err().contains("two owners"));
}
