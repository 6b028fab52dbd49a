//! The servers pin services to revisions that the node has had, while commits go on.

use ec_wire::changes::WORKING_COPY;
use ec_wire::{ReportState, Timers, Unconfirmed};

use super::{CONFIRMATION, GRACE, REPO, STEPS, World};
use crate::simulation::history::{Flaw, SERVICES, heads, number};
use crate::simulation::promises::require;
use crate::simulation::{Checked, EVENTS, Promise};
use crate::{NodeRevisions, Pins};

impl World {
    /// Plays random events, among them pins and their ends.
    pub(in crate::simulation) fn play_pins(&mut self) -> Checked {
        for _ in 0..EVENTS {
            match self.random.usize(..6) {
                0 | 1 => self.pin(),
                2 => self.unpin(),
                _ => self.step()?,
            }
        }
        self.deliver(Timers::default(), 1)
    }

    fn pin(&mut self) {
        let Some(revision) = self.random.choice(self.stable.clone()) else { return };
        let count = self.random.usize(1..=2);
        for name in self.random.choose_multiple(SERVICES, count) {
            self.pins.insert(name, revision);
        }
    }

    fn unpin(&mut self) {
        if let Some(name) = self.random.choice(Vec::from_iter(self.pins.keys().copied())) {
            self.pins.remove(name);
        }
    }

    /// Returns the revision that a service has to get.
    pub(in crate::simulation) fn due(&self, service: &str) -> u64 {
        self.pins.get(service).copied().unwrap_or(self.history.head())
    }

    /// The working copy is pinned with its reader.
    pub(super) fn sent_pins(&self) -> Pins {
        let mut pins: Pins = self.pins.iter().map(|(name, revision)| ((*name).to_owned(), heads(*revision))).collect();
        pins.extend(self.pins.get("r").map(|revision| (WORKING_COPY.to_owned(), heads(*revision))));
        pins
    }

    pub(super) fn check_pins(&self, before: &NodeRevisions) -> Checked {
        for (name, pin) in &self.pins {
            let allowed = [*pin, number(before.of(name))].map(|revision| self.history.part(revision, name).planned());
            for (_, text) in self.machine.loads.iter().filter(|(loaded, _)| loaded == name) {
                let is_allowed = allowed.contains(text) || text.is_none_or(|text| text.id == 0);
                require(is_allowed || self.has_gone_back, Promise::Pinned, || format!("{name} has loaded {text:?}"))?;
            }
        }
        Ok(())
    }

    /// Returns the revisions that have written the files which `b` and `c` have loaded.
    fn loaded(&self) -> [u64; 2] {
        ["b", "c"].map(|name| self.machine.unit(name).loaded.unwrap().id)
    }

    fn state(&self) -> ReportState {
        self.report.as_ref().unwrap().state
    }
}

#[test]
fn pin_and_its_end_outlast_any_crash() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        world.write(&[("b", None)]);
        world.deliver(Timers::default(), 0).unwrap();
        world.write(&[("c", None)]);
        for (pin, expected) in [(Some(1), [1, 3]), (None, [2, 3])] {
            world.pins = pin.map(|revision| ("b", revision)).into_iter().collect();
            world.deliver_until(killed_at);
            world.deliver_until(usize::MAX);
            world.check_state().unwrap();
            assert_eq!((world.loaded(), world.state()), (expected, ReportState::Healthy), "{killed_at}");
        }
    }
}

#[test]
fn pin_of_a_failed_service_makes_the_node_healthy() {
    let mut world = World::in_use();
    world.write(&[("c", Some(Flaw::FailsVerify))]);
    // The second failure is that of a retry, which has the same revisions as the pinned target.
    for _ in 0..2 {
        world.pins.clear();
        world.agent.retry_failed();
        world.costly.clear();
        world.deliver(Timers::default(), 0).unwrap();
        assert_eq!(world.state(), ReportState::Failed);
        world.pins.insert("c", 1);
        world.deliver(Timers::default(), 0).unwrap();
        assert_eq!((world.loaded(), world.state()), ([1, 1], ReportState::Healthy));
    }
}

#[test]
fn new_node_starts_at_its_pin() {
    let mut world = World::new(1, None);
    world.write(&[("b", Some(Flaw::FailsCheck)), ("c", None)]);
    world.pins.insert("b", 1);
    world.deliver(Timers::default(), 0).unwrap();
    assert_eq!((world.loaded(), world.state()), ([1, 2], ReportState::Healthy));
}

#[test]
fn pin_stays_without_a_server() {
    let mut world = World::in_use();
    world.write(&[("b", None), ("c", None)]);
    world.pins.insert("b", 1);
    world.deliver(Timers::default(), 0).unwrap();
    world.restart();
    world.newest = None;
    world.attempt(false, 0);
    assert_eq!(world.loaded(), [1, 2]);
}

#[test]
fn end_of_a_pin_needs_clearance() {
    let mut world = World::new(1, None);
    world.write(&[("b", None), ("c", None)]);
    world.machine.unreviewed_from = Some(2);
    world.pins.insert("b", 1);
    world.deliver(Timers::default(), 0).unwrap();
    assert_eq!((world.loaded(), world.state()), ([1, 2], ReportState::Healthy));
    world.pins.clear();
    world.deliver_until(usize::MAX);
    assert_eq!((world.loaded(), world.state()), ([1, 2], ReportState::Refused));

    // The same pin again is the node's goal, although the report about the refusal has the same revisions.
    world.agent.expect_installation(false);
    world.pins.insert("b", 1);
    world.deliver_until(usize::MAX);
    assert_eq!(world.state(), ReportState::Healthy);
}

#[test]
fn node_that_goes_back_reports_its_pins() {
    let mut world = World::in_use();
    world.write(&[("b", None)]);
    world.pins.insert("b", 1);
    world.deliver(Timers::default(), 0).unwrap();
    world.write(&[("c", None)]);
    let remaining_ms = Some(CONFIRMATION.as_secs() * 1000);
    let unconfirmed = vec![Unconfirmed { repo: REPO.into(), revision: 3, remaining_ms }];
    world.deliver(Timers { unconfirmed, ..Timers::default() }, 0).unwrap();
    assert_eq!(world.loaded(), [1, 3]);

    world.pass(CONFIRMATION + GRACE);
    world.attempt(true, 0);
    assert_eq!((world.loaded(), world.state()), ([1, 1], ReportState::Failed));
    assert_eq!(world.report.as_ref().unwrap().pins, world.sent_pins());
}
