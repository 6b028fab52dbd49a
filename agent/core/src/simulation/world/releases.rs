//! Releases, their migrations and a path of `creates`, with a crash at each of their steps.

use ec_wire::ReportState;

use super::{STEPS, World};
use crate::simulation::history::{Flaw, Part, Text};
use crate::simulation::machine::Key;

impl World {
    /// Returns the number of the new release.
    fn commit_release(&mut self, flaw: Option<Flaw>) -> u64 {
        let release = self.history.head() + 1;
        let file = Some(Text { id: release, flaw });
        self.record(&[("b", Part { release, file, ..self.newest_part("b") })], None);
        release
    }

    /// Returns the migrations that have run on the way to the newest revision, with one crash.
    fn migrate(&mut self, killed_at: usize) -> Vec<u64> {
        self.deliver_until(killed_at);
        self.deliver_until(usize::MAX);
        self.check_state().unwrap();
        std::mem::take(&mut self.machine.migrations)
    }

    fn commit_key(&mut self) {
        self.record(&[("c", Part { has_key: true, ..self.newest_part("c") })], None);
    }

    fn is_healthy(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.state == ReportState::Healthy)
    }
}

#[test]
fn only_a_crash_during_a_migration_repeats_it() {
    let mut repetitions = 0;
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        let release = world.commit_release(None);
        let migrations = world.migrate(killed_at);
        assert!(migrations == [release] || migrations == [release, release], "{killed_at}: {migrations:?}");
        repetitions += migrations.len() - 1;
    }
    assert_eq!(repetitions, 1);
}

#[test]
fn no_crash_lets_a_revert_migrate() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        let release = world.commit_release(None);
        assert_eq!(world.migrate(usize::MAX), [release]);
        world.undo(release);
        assert_eq!(world.migrate(killed_at), [0; 0], "{killed_at}");
        assert!(world.is_healthy(), "{killed_at}");

        // The redo is no revert.
        world.record(&[("b", world.history.part(release, "b"))], None);
        assert_eq!(world.migrate(usize::MAX), [release], "{killed_at}");
    }
}

#[test]
fn no_crash_lets_a_rollback_migrate() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        let release = world.commit_release(Some(Flaw::FailsVerify));
        assert!(world.migrate(killed_at).iter().all(|migrated| *migrated == release), "{killed_at}");
        let detail = &world.report.as_ref().unwrap().detail;
        assert!(detail.contains("`migrate` of b has run, and its effects stay"), "{killed_at}: {detail}");
    }
}

#[test]
fn release_behind_a_missed_revert_is_migrated() {
    let mut world = World::in_use();
    let bad = world.commit_release(None);
    world.migrate(usize::MAX);
    world.undo(bad);
    let good = world.commit_release(None);
    assert_eq!(world.migrate(usize::MAX), [good]);
}

#[test]
fn half_a_key_outlasts_any_crash_as_unfinished() {
    for killed_at in 0..2 * STEPS {
        let mut world = World::in_use();
        world.machine.breaks_off = true;
        world.commit_key();
        world.migrate(killed_at);
        world.machine.breaks_off = false;
        world.migrate(usize::MAX);
        assert!(!world.is_healthy(), "{killed_at}");

        world.machine.key = None;
        world.migrate(usize::MAX);
        assert!(world.is_healthy() && world.machine.key == Some(Key::Whole), "{killed_at}");
    }
}
