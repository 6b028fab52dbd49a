//! An operator changes checks and the `health` of services by seed, often wrongly. Each change reaches the members at
//! different times. Between the changes, members restart and are drained.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::chaos::{run_seeds, seeds};
use super::world::{World, address, config, timing};
use crate::rules::{Rule, broken};
use crate::*;

const HOSTS: usize = 3;
const NAMES: [&str; 3] = ["web", "disk", "mail"];
const EVERYWHERE: u8 = 0b111;

/// A check or a `health`, as the bits of the hosts on which it passes.
type Command = u8;

#[derive(Default)]
struct Node {
    /// It survives restarts.
    record: CheckRecord<Command>,
    /// Its services are down, so all checks fail.
    is_broken: bool,
}

struct Site {
    world: World,
    config: Config,
    commands: BTreeMap<String, Command>,
    nodes: [Node; HOSTS],
}

impl Site {
    /// The first address has the check `web`, and prefers the first host.
    fn start(seed: u64, log: bool) -> Self {
        let mut config = config(1, HOSTS, 0, 3, timing(200, 25));
        let first = config.spec.vips.get_mut(&address(1)).unwrap();
        first.checks.insert("web".into());
        first.placement = Placement::Preferred(MemberId(1));
        let mut world = World::new(seed, HOSTS, Arc::new(config.clone()));
        world.log = log.then(Vec::new);
        let commands = NAMES.map(|name| (name.to_owned(), EVERYWHERE)).into();
        let mut site = Self { world, config, commands, nodes: Default::default() };
        for node in 0..HOSTS {
            site.world.start(node);
            site.deliver(node);
        }
        site.settle();
        site
    }

    fn deliver(&mut self, node: usize) {
        let mut versions = BTreeMap::new();
        for name in self.config.used_checks() {
            let definition = self.commands[&name];
            let rank = self.config.ranking_checks.get(&name).copied();
            let id = CheckId::of(&[definition, rank.is_some().into()]);
            versions.insert(name, CheckVersion { id, rank, definition });
        }
        self.nodes[node].record.configure(self.world.hosts[node].id, &self.config, versions);
        self.report(node, |_| None);
        // A changed `health` comes from the agent, without a configuration.
        if *self.world.hosts[node].config != self.config {
            self.world.hosts[node].config = Arc::new(self.config.clone());
            self.world.event(node, Event::Config(Arc::new(self.config.clone())));
        }
    }

    fn report(&mut self, node: usize, state: impl Fn(Command) -> Option<bool>) {
        let record = &self.nodes[node].record;
        for (name, version) in record.deciding() {
            let result = record.result(name, version.id, state(version.definition)).unwrap();
            self.world.event(node, Event::Checked(name.clone(), result));
        }
    }

    /// Runs the checks of a host, which also asks one member for its vouchers.
    fn run_checks(&mut self, node: usize) {
        let vouchers = self.nodes[self.world.range(0, HOSTS as u64) as usize].record.vouchers();
        let bit = if self.nodes[node].is_broken { 0 } else { 1 << node };
        let record = &mut self.nodes[node].record;
        let mut passing = BTreeSet::new();
        for (name, version) in record.clone().configured().filter(|(_, version)| version.definition & bit != 0) {
            record.pass(name, version.id);
            passing.insert(name.clone());
        }
        let core = self.world.hosts[node].core.as_ref().unwrap();
        let servable = core.servable();
        record.vouch(&passing, |address| servable.contains(&address));
        record.learn(&vouchers);
        self.report(node, |command| Some(command & bit != 0));
    }

    fn settle(&mut self) {
        for turn in 0..20 * HOSTS {
            self.run_checks(turn % HOSTS);
            self.world.run_ms(30);
        }
    }

    fn served(&self) -> Vec<IpAddr> {
        self.config.spec.vips.keys().copied().filter(|vip| !self.world.owners(*vip).is_empty()).collect()
    }

    fn roll_out(&mut self) -> Result<(), String> {
        let served = self.served();
        if *self.world.hosts[0].config != self.config {
            self.config.id.revision += 1;
        }
        let first = self.world.range(0, HOSTS as u64) as usize;
        for turn in 0..70 {
            if turn % 8 == 0 && turn / 8 < HOSTS {
                self.deliver((first + turn / 8) % HOSTS);
            }
            let node = self.world.range(0, HOSTS as u64) as usize;
            self.run_checks(node);
            self.world.run_ms(20);
            self.world.never_dark(&served)?;
        }
        self.world.verdict()
    }

    fn toggle(&mut self, last: u8, name: &str) {
        let checks = &mut self.config.spec.vips.entry(address(last)).or_default().checks;
        if !checks.remove(name) {
            checks.insert(name.into());
        }
    }

    fn edit(&mut self) {
        let name = NAMES[self.world.range(0, 3) as usize];
        let last = self.world.range(1, 5) as u8;
        let command = if self.world.percent(40) { 0 } else { self.world.range(1, 8) as u8 };
        match self.world.range(0, 5) {
            0 | 1 => self.toggle(last, name),
            2 | 3 => drop(self.commands.insert(name.into(), command)),
            _ if self.config.ranking_checks.remove(name).is_some() => {}
            _ => drop(self.config.ranking_checks.insert(name.into(), CheckRank::Soft(1))),
        }
    }

    fn restart(&mut self, node: usize) {
        self.world.crash(node);
        self.world.start(node);
        self.deliver(node);
        self.report(node, |_| Some(false));
    }

    fn disturb(&mut self) {
        let node = self.world.range(0, HOSTS as u64) as usize;
        match self.world.range(0, 8) {
            0 | 1 => self.restart(node),
            2 => self.world.event(node, Event::AdminCommand(1, AdminCommand::Drain(MemberId(3)))),
            3 => self.world.event(node, Event::AdminCommand(1, AdminCommand::Undrain(MemberId(3)))),
            _ => return,
        }
        self.settle();
    }
}

fn run(seed: u64, log: bool) -> (World, Result<(), String>) {
    let mut site = Site::start(seed, log);
    let result = (0..10).try_for_each(|_| {
        site.disturb();
        (0..site.world.range(1, 4)).for_each(|_| site.edit());
        site.roll_out()
    });
    (site.world, result)
}

#[test]
fn changed_checks_darken_no_address() {
    run_seeds(0, seeds(16), run);
    let found = broken::with(Some(Rule::IgnoreUntilPassed), || (0..16).find_map(|seed| run(seed, false).1.err()));
    assert!(found.unwrap().contains("has made an address dark"));
}

#[test]
#[ignore = "release tier"]
fn further_changed_checks_darken_no_address() {
    run_seeds(1_000, 1_000 + seeds(500), run);
}

#[test]
fn former_version_decides_across_restarts() {
    let mut site = Site::start(1, false);
    site.commands.insert("web".into(), 0);
    site.roll_out().unwrap();
    (0..HOSTS).for_each(|node| site.restart(node));
    site.nodes[0].is_broken = true;
    site.nodes[1].is_broken = true;
    site.settle();
    assert_eq!(site.world.owners(address(1)), [2]);
}

#[test]
fn a_pass_on_one_member_counts_on_all() {
    let mut site = Site::start(1, false);
    site.commands.insert("web".into(), 0b010);
    site.roll_out().unwrap();
    assert_eq!(site.world.owners(address(1)), [1]);
    site.nodes[1].is_broken = true;
    (0..HOSTS).for_each(|node| site.restart(node));
    site.settle();
    assert_eq!(site.served(), [address(2), address(3)]);
}

#[test]
fn only_a_new_address_waits_for_its_check() {
    let mut site = Site::start(1, false);
    site.commands.extend([("disk".into(), 0), ("mail".into(), 0)]);
    // The second change renames the check.
    for names in [&["disk"][..], &["disk", "mail"]] {
        for name in names {
            site.toggle(1, name);
            site.toggle(4, name);
        }
        site.roll_out().unwrap();
        site.settle();
        assert_eq!(site.served(), [1, 2, 3].map(address));
    }
    site.commands.insert("mail".into(), EVERYWHERE);
    site.roll_out().unwrap();
    assert_eq!(site.served(), [1, 2, 3, 4].map(address));
}

#[test]
fn renamed_check_still_excludes_broken_members() {
    let mut site = Site::start(1, false);
    site.nodes[0].is_broken = true;
    site.nodes[1].is_broken = true;
    site.settle();
    site.commands.insert("mail".into(), 0);
    site.toggle(1, "web");
    site.toggle(1, "mail");
    site.config.id.revision += 1;
    // The first host is ahead of the table, and the second one is then behind it.
    for node in [0, 2, 1] {
        site.deliver(node);
        site.world.run_ms(500);
        assert_eq!(site.world.owners(address(1)), [2]);
        site.run_checks(node);
    }
    site.settle();
    assert_eq!(site.world.owners(address(1)), [2]);
}

#[test]
fn check_renamed_for_one_address_still_excludes() {
    let mut site = Site::start(1, false);
    site.toggle(2, "web");
    site.roll_out().unwrap();
    site.nodes[0].is_broken = true;
    site.nodes[1].is_broken = true;
    site.settle();
    site.commands.insert("mail".into(), 0);
    // The second address follows the first one to the mistyped check.
    site.config.spec.vips.get_mut(&address(2)).unwrap().placement = Placement::Preferred(MemberId(1));
    for last in [1, 2] {
        site.toggle(last, "web");
        site.toggle(last, "mail");
        site.roll_out().unwrap();
        site.settle();
        assert_eq!([1, 2].map(|last| site.world.owners(address(last))), [[2], [2]]);
    }
}

#[test]
fn making_a_check_soft_rescues_its_address() {
    let mut site = Site::start(1, false);
    for node in &mut site.nodes {
        node.is_broken = true;
    }
    site.settle();
    assert_eq!(site.served(), [2, 3].map(address));
    site.config.ranking_checks.insert("web".into(), CheckRank::Soft(1));
    site.roll_out().unwrap();
    site.settle();
    assert_eq!(site.served(), [1, 2, 3].map(address));
}
