//! What the machine should have, said as simply as possible, and the checks against it.

use std::collections::BTreeSet;

use ec_wire::ReportState;

use super::history::{Flaw, Part, SERVICES, Text, number};
use super::machine::{OWN_FILE, Unit};
use super::world::World;
use super::{Checked, Promise};
use crate::NodeRevisions;
use crate::claims::{Release, Thing};

pub(super) fn require(holds: bool, promise: Promise, how: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err((promise, how())) }
}

impl World {
    /// Checks the machine against the accepted revisions, after an attempt has ended.
    pub(super) fn check_state(&self) -> Checked {
        let ledger = &self.agent.ledger;
        let machine = &self.machine;
        let accepted = ledger.accepted();
        let how = || format!("{accepted:?}\n{machine:?}\n{:?}", ledger.footprint);
        require(machine.unchecked.is_empty(), Promise::Checked, how)?;
        require(ledger.is_between_updates() && machine.journal.is_none(), Promise::Completed, how)?;

        for name in SERVICES {
            let unit = machine.unit(name);
            let file = machine.file(name, &self.history);
            let how = || format!("{name}: {}", how());
            if let Some(text) = self.part_in(&accepted, name).planned() {
                require(file == Some(text), Promise::Completed, how)?;
                require(unit == Unit { is_running: true, is_enabled: true, loaded: file }, Promise::Plan, how)?;
            } else if name == "a" {
                require(
                    unit == Unit { is_running: true, is_enabled: true, loaded: Some(OWN_FILE) },
                    Promise::Revert,
                    how,
                )?;
            } else {
                require(unit == Unit::default() && (file.is_none() || name == "r"), Promise::Revert, how)?;
            }
        }
        let b = self.part_in(&accepted, "b");
        require(b.planned().is_none() || machine.role == Some(b.role), Promise::Plan, how)?;

        let d = self.part_in(&accepted, "d");
        self.check_removal("junk", d.is_declared, false)?;
        self.check_removal("spam", self.part_in(&accepted, "c").removes_spam, self.history.has_forgotten_spam())?;
        let old = machine.unit("old");
        require(!machine.unit("extra").is_enabled && machine.is_member == d.is_declared, Promise::Plan, how)?;
        if d.planned().is_some() {
            require(machine.packages.contains("d") && !old.is_running && !old.is_enabled, Promise::Plan, how)
        } else {
            let is_back = machine.packages.contains("old") && old.is_running && old.is_enabled;
            require(is_back || ledger.way_back.may_restart("d"), Promise::Revert, how)
        }
    }

    fn check_removal(&self, package: &str, is_named: bool, may_stay_away: bool) -> Checked {
        let footprint = &self.agent.ledger.footprint;
        let how = || format!("{package}: {:?}\n{:?}\n{footprint:?}", self.agent.ledger.accepted(), self.machine);
        let is_installed = self.machine.packages.contains(package);
        let unit = self.machine.unit(package);
        if is_named {
            // A revert that fails leaves the package that it has brought back.
            let is_restored = footprint
                .claims
                .get(&Thing::RemovedPackage(package.into()))
                .is_some_and(|claim| claim.fate() == Some(Release::Restore));
            return require((!is_installed && !unit.is_running) || is_restored, Promise::Plan, how);
        }
        let is_back = is_installed && unit.is_running && unit.is_enabled;
        require((is_back || may_stay_away) && !self.machine.copies.contains(package), Promise::Revert, how)
    }

    /// Checks what has happened on the way from `before` to the newest revision.
    pub(super) fn check_update(&mut self, before: &NodeRevisions, has_crashed: bool) -> Checked {
        let accepted = self.agent.ledger.accepted();
        self.check_report(&accepted)?;
        for name in SERVICES {
            self.check_last_file(name, before, &accepted)?;
            self.check_repetition(name, has_crashed)?;
            self.check_loads(name, before, &accepted, has_crashed)?;
            self.check_alone(name, before, &accepted)?;
        }
        self.check_migrations(before, &accepted, has_crashed)?;
        self.machine.migrations.clear();
        self.machine.loads.clear();
        self.machine.checks.clear();
        self.has_gone_back = false;
        self.machine.removed.clear();
        Ok(())
    }

    fn part_in(&self, revisions: &NodeRevisions, service: &str) -> Part {
        self.history.part(number(revisions.of(service)), service)
    }

    fn check_report(&self, accepted: &NodeRevisions) -> Checked {
        let report = self.report.as_ref().unwrap();
        let is_at_target =
            accepted.is_whole() && SERVICES.iter().all(|name| number(accepted.of(name)) == self.due(name));
        let is_healthy = report.state == ReportState::Healthy;
        let shown = accepted.partial().filter(|_| self.broken != Some(Promise::Shown));
        let shown = match shown {
            Some(partial) => NodeRevisions { held: partial.held, ..NodeRevisions::whole(partial.revisions) },
            None => NodeRevisions::whole(if is_healthy { report.repos.clone() } else { report.runs.clone() }),
        };
        // The servers know the pins of the target that the report is about.
        let shown = NodeRevisions { pins: accepted.pins.clone(), ..shown };
        let is_right = SERVICES.iter().all(|name| self.part_in(&shown, name) == self.part_in(accepted, name));
        // An interim of a repository that keeps its services together is no part of reports.
        let is_right = is_right || accepted.is_interim();
        let is_final = is_healthy || matches!(report.state, ReportState::Failed | ReportState::Refused);
        require(is_final && is_healthy == is_at_target && is_right, Promise::Shown, || {
            format!("{report:?}\n{accepted:?}")
        })
    }

    fn check_last_file(&self, name: &str, before: &NodeRevisions, accepted: &NodeRevisions) -> Checked {
        let head = self.due(name);
        let target = self.history.part(head, name);
        if self.part_in(before, name).planned().is_none() || !target.is_declared || target.file.is_some() {
            return Ok(());
        }
        let is_mistake = self.history.mistakes(name).contains(&head);
        let has_lost = self.part_in(accepted, name).file.is_none();
        let is_refused = accepted.held.get(name).is_some_and(|held| held.reason.contains("without any file"));
        let is_right = if is_mistake { !has_lost } else { !is_refused };
        require(is_right, Promise::LastFile, || format!("{name}: is a mistake: {is_mistake}, {accepted:?}"))
    }

    fn check_loads(&self, name: &str, before: &NodeRevisions, accepted: &NodeRevisions, has_crashed: bool) -> Checked {
        let loads: Vec<Option<Text>> =
            self.machine.loads.iter().filter(|(one, _)| one == name).map(|(_, text)| *text).collect();
        let how = || format!("{name} has loaded {loads:?} on the way from {before:?} to {accepted:?}");
        let former = self.part_in(before, name);
        let present = self.part_in(accepted, name);
        if former == self.history.part(self.due(name), name) {
            // A package that a failed revert has brought back leaves again. Its removal may break the service, as its first
            // one might have. So that service is loaded and verified, with the file that it has.
            let has_removed = self.machine.removed.iter().any(|package| remover_of(package) == name);
            let is_once = loads.iter().all(|text| *text == present.file) && (loads.len() == 1 || has_crashed);
            return require(
                loads.is_empty() || self.has_gone_back || (has_removed && is_once),
                Promise::LoadedOnce,
                how,
            );
        }
        if present == former || present.planned().is_none() {
            return Ok(());
        }
        let is_straight = loads.iter().all(|text| *text == present.file);
        require(is_straight && (has_crashed || loads.len() == 1 || self.has_gone_back), Promise::LoadedOnce, how)
    }

    fn check_migrations(&self, before: &NodeRevisions, accepted: &NodeRevisions, has_crashed: bool) -> Checked {
        let migrations = &self.machine.migrations;
        let how = || format!("{migrations:?} were migrated on the way from {before:?} to {accepted:?}");
        let running = |revisions| Some(self.part_in(revisions, "b")).filter(|part| part.planned().is_some());
        let former = running(before).map(|part| part.release);
        let is_new = |release: &u64| {
            former != Some(*release) && !self.history.restores_release(number(before.of("b")), self.due("b"), *release)
        };
        require(migrations.iter().all(is_new), Promise::Migrated, how)?;
        let Some(present) = running(accepted).map(|part| part.release).filter(is_new) else { return Ok(()) };
        let count = migrations.iter().filter(|release| **release == present).count();
        require(count == 1 || (count > 1 && has_crashed), Promise::Migrated, how)
    }

    /// A service may stay behind only if it has a flaw, or is tied to one that stays behind.
    fn check_alone(&self, name: &str, before: &NodeRevisions, accepted: &NodeRevisions) -> Checked {
        let head = self.history.head();
        let has_flaw = |name: &&str| {
            let target = self.history.part(self.due(name), name);
            let is_emptied = target.is_declared && target.file.is_none();
            is_emptied || target.planned().is_some_and(|text| text.flaw.is_some() || self.unhealthy.contains(&text))
        };
        let mut held: BTreeSet<&str> = SERVICES.into_iter().filter(has_flaw).collect();
        for _ in SERVICES {
            held.extend(held.contains("b").then_some("c"));
            held.extend(held.contains("a").then_some("d"));
            for revision in 1..=head {
                let mut waiting = self.history.changed(revision - 1, revision);
                waiting.retain(|name| (number(before.of(name)) < revision) != (self.due(name) < revision));
                if waiting.iter().any(|name| held.contains(name)) {
                    held.extend(waiting);
                }
            }
        }
        let has_arrived =
            self.history.changed(number(accepted.of(name)), self.due(name)).iter().all(|other| *other != name);
        require(has_arrived || held.contains(name), Promise::Alone, || format!("{name} stays behind: {accepted:?}"))
    }

    fn check_repetition(&mut self, name: &str, has_crashed: bool) -> Checked {
        let part = self.history.part(self.due(name), name);
        self.costly.retain(|(other, known)| other != name || *known == part);
        let Some(text) = part.planned() else { return Ok(()) };
        let commands = match text.flaw {
            Some(Flaw::FailsVerify) => &self.machine.loads,
            Some(Flaw::HangsCheck) => &self.machine.checks,
            _ => return Ok(()),
        };
        // A change of the service in its `after` may be the correction.
        if !commands.contains(&(name.to_owned(), Some(text))) || has_crashed || ["c", "d"].contains(&name) {
            return Ok(());
        }
        let cost = (name.to_owned(), part);
        require(!self.costly.contains(&cost), Promise::NotRepeated, || format!("{name} has tried {text:?} again"))?;
        self.costly.push(cost);
        Ok(())
    }
}

fn remover_of(package: &str) -> &'static str {
    if package == "spam" { "c" } else { "d" }
}
