//! The removal of a package and its revert, with a crash at each of their steps.

use ec_wire::{ReportState, Timers};

use super::{STEPS, World};
use crate::claims::Thing;
use crate::simulation::history::{Flaw, Part, Text};

impl World {
    pub(super) fn in_use() -> Self {
        let mut world = Self::new(1, None);
        world.deliver(Timers::default(), 0).unwrap();
        world
    }

    fn commit_removal(&mut self, removes_spam: bool, flaw: Option<Flaw>) {
        let file = Some(Text { id: self.history.head() + 1, flaw });
        self.record(&[("c", Part { removes_spam, file, ..self.newest_part("c") })], None);
    }

    /// Kills the agent on its way to the newest revision.
    pub(super) fn deliver_until(&mut self, killed_at: usize) {
        self.send_target(Timers::default());
        self.run(false, Some(killed_at));
        self.restart();
    }

    /// Returns whether `spam` is installed, and whether its unit runs, after the node has reached the newest revision.
    fn spam(&mut self) -> (bool, bool) {
        self.deliver_until(usize::MAX);
        self.check_state().unwrap();
        (self.machine.packages.contains("spam"), self.machine.unit("spam").is_running)
    }
}

#[test]
fn removal_and_revert_outlast_any_crash() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        world.commit_removal(true, None);
        world.deliver_until(killed_at);
        assert_eq!(world.spam(), (false, false), "{killed_at}");

        world.undo(world.history.head());
        world.deliver_until(killed_at);
        assert_eq!(world.spam(), (true, true), "{killed_at}");
        assert!(world.machine.copies.is_empty(), "{killed_at}");
    }
}

#[test]
fn interrupted_removal_is_reverted() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        world.commit_removal(true, None);
        world.deliver_until(killed_at);
        world.undo(world.history.head());
        assert_eq!(world.spam(), (true, true), "{killed_at}");
    }
}

#[test]
fn only_a_passed_check_lets_a_package_go() {
    for (flaw, removals) in [(Flaw::FailsCheck, 0), (Flaw::FailsVerify, 1)] {
        let mut world = World::in_use();
        world.commit_removal(true, Some(flaw));
        assert_eq!(world.spam(), (true, true));
        assert_eq!(world.machine.removed.len(), removals);
    }
}

#[test]
fn package_of_a_failed_revert_leaves_after_another_failure() {
    let mut world = World::in_use();
    world.commit_removal(true, None);
    assert_eq!(world.spam(), (false, false));
    let file = Some(Text { id: world.history.head() + 1, flaw: Some(Flaw::FailsCheck) });
    world.record(&[("c", Part { removes_spam: false, file, ..world.newest_part("c") })], Some(1));
    assert!(world.spam().0);
    world.commit_removal(true, Some(Flaw::FailsCheck));
    assert!(world.spam().0);
    world.commit_removal(true, None);
    assert_eq!(world.spam(), (false, false));
}

#[test]
fn package_of_an_interrupted_pin_leaves_after_a_failure() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        world.commit_removal(true, None);
        assert_eq!(world.spam(), (false, false));
        world.pins.insert("c", 1);
        world.deliver_until(killed_at);
        world.pins.clear();
        world.commit_removal(false, Some(Flaw::FailsCheck));
        world.spam();
        world.commit_removal(true, None);
        assert_eq!(world.spam(), (false, false), "{killed_at}");
    }
}

#[test]
fn returned_package_that_is_needed_blocks_no_update() {
    let mut world = World::in_use();
    world.commit_removal(true, None);
    assert_eq!(world.spam(), (false, false));
    let file = Some(Text { id: world.history.head() + 1, flaw: Some(Flaw::FailsVerify) });
    world.record(&[("c", Part { removes_spam: false, file, ..world.newest_part("c") })], Some(1));
    assert!(world.spam().0);

    world.machine.needed = Some("spam");
    world.commit_removal(true, None);
    assert!(world.spam().0);
    let report = world.report.clone().unwrap();
    assert_eq!(report.state, ReportState::Healthy);
    assert_eq!(report.detail, "c: spam stays installed, although `removes` names it: another package needs spam");

    world.machine.needed = None;
    world.commit_removal(true, None);
    assert_eq!(world.spam(), (false, false));
}

#[test]
fn new_removal_of_a_needed_package_is_refused() {
    let mut world = World::in_use();
    world.machine.needed = Some("spam");
    world.commit_removal(true, None);
    assert_eq!(world.spam(), (true, true));
    assert_eq!(world.report.unwrap().detail, "the prerequisites of c are not met: another package needs spam");
}

#[test]
fn deleted_entry_brings_no_package_back() {
    let mut world = World::in_use();
    for removes_spam in [true, false] {
        world.commit_removal(removes_spam, None);
        assert_eq!(world.spam(), (false, false));
    }
    assert!(world.machine.copies.is_empty());
}

#[test]
fn revert_installs_only_what_the_agent_removed() {
    let mut world = World::in_use();
    world.machine.packages.remove("spam");
    world.machine.units.remove("spam");
    world.commit_removal(true, None);
    world.deliver_until(usize::MAX);
    world.undo(world.history.head());
    world.deliver_until(usize::MAX);
    assert!(world.agent.ledger.accepted().is_whole() && !world.machine.packages.contains("spam"));
}

#[test]
fn clean_up_keeps_an_unfinished_installation() {
    let mut with_replacement = 0;
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        let file = Some(Text { id: 2, flaw: None });
        world.record(&[("d", Part { is_declared: true, file, ..world.newest_part("d") })], None);
        world.deliver_until(killed_at);
        let footprint = world.agent.ledger.footprint.clone();
        if footprint.installation.is_none() {
            continue;
        }
        world.machine.is_beyond_repair = true;
        world.deliver_until(usize::MAX);
        assert_eq!(world.agent.ledger.footprint.installation, footprint.installation, "{killed_at}");
        with_replacement += usize::from(footprint.claims.has(&Thing::ReplacedPackage("old".into())));
    }
    assert!(with_replacement > 0);
}
