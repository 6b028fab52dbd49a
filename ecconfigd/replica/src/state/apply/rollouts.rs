//! Rollouts and confirmations, and the targets of the nodes.
//!
//! A commit does not move the targets of a subcluster. Only [`Op::SetRollouts`] and [`Op::SkipRings`] do.
//!
//! Invariant: the serial of a node's target only grows, and grows whenever that target changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Applying;
use crate::entry::{
    Announcement, Deadline, Head, Heads, IdempotencyKey, NodeName, Op, Outcome, Pins, Replacement, RepoName, Revisions,
    RolloutsRecord, TargetRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;
use crate::watch::TargetEvent;

pub(super) const CHANGED: &str = "it has changed meanwhile";

impl Applying<'_, '_> {
    /// Whether an operation was decided on older records. The whole decision is refused then.
    pub(super) fn expects_older(&self, op: &Op) -> Result<bool, StateError> {
        match op {
            Op::SetRollouts { subcluster, expected, .. } => {
                Ok(self.view.rollouts.get(subcluster).is_none_or(|known| known.version != *expected))
            }
            _ => self.expects_older_reverts(op),
        }
    }

    pub(super) fn set_rollouts(
        &mut self,
        subcluster: &RepoName,
        expected: u64,
        record: &RolloutsRecord,
        stable: &Heads,
    ) -> Result<Outcome, StateError> {
        let Some(known) = self.view.targets.get(subcluster).cloned() else { return Ok(Outcome::NotFound) };
        let before = Arc::clone(&self.view.rollouts[subcluster]);
        if self.is_outdated || before.version != expected {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        let mut after = record.clone();
        let target = TargetRecord { serial: number(&known.record, &before, stable, &mut after), repos: stable.clone() };
        if target != known.record {
            self.set_target(subcluster, target)?;
        }
        self.put_rollouts(subcluster, after)?;
        Ok(Outcome::Done)
    }

    pub(super) fn skip_rings(&mut self, subcluster: &RepoName, from: &Heads, to: &Heads) -> Outcome {
        let Some(known) = self.view.targets.get(subcluster) else { return Outcome::NotFound };
        let stable = self.skipped.get(subcluster).unwrap_or(&known.record.repos);
        if stable == from && self.view.target_heads(subcluster) == *to {
            self.skipped.insert(subcluster.clone(), to.clone());
        }
        Outcome::Done
    }

    pub(super) fn put_rollouts(&mut self, subcluster: &RepoName, mut record: RolloutsRecord) -> Result<(), StateError> {
        record.version = self.index;
        self.table.put_record(&keys::rollouts(subcluster), &record)?;
        self.view.set_rollouts(subcluster, record);
        self.notify_targets(subcluster);
        Ok(())
    }

    /// Forgets the rollouts of a subcluster that is deleted.
    pub(super) fn end_rollouts(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        Arc::make_mut(&mut self.view.rollouts).remove(subcluster);
        Arc::make_mut(&mut self.view.ahead).remove(subcluster);
        if self.view.version < versions::PINS {
            return self.end_old_rollouts(subcluster);
        }
        for prefix in [keys::replacements(subcluster), keys::committers(subcluster)] {
            for key in self.table.keys(&prefix)? {
                self.table.remove(&key)?;
            }
        }
        self.table.remove(&keys::rollouts(subcluster))?;
        Ok(())
    }

    pub(super) fn put_replacement(
        &mut self,
        subcluster: &RepoName,
        record: &Replacement,
    ) -> Result<Outcome, StateError> {
        if self.is_outdated || !self.view.targets.contains_key(subcluster) {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(&keys::replacement(subcluster, &record.repo, record.revision), record)?;
        Ok(Outcome::Done)
    }

    /// Records what rollouts have to know about a commit: which revisions are its parts, and whose permissions it had.
    pub(super) fn note_commit(&mut self, answer: &BTreeMap<RepoName, (Head, bool)>) -> Result<(), StateError> {
        if self.view.version < versions::PARTIAL_UPDATES && !self.has_old_rollouts()? {
            return Ok(());
        }
        let moved = answer.iter().filter(|(_, (_, moved))| *moved);
        let parts: BTreeMap<RepoName, Head> = moved.map(|(repo, (head, _))| (repo.clone(), *head)).collect();
        for (repo, head) in &parts {
            if parts.len() > 1 {
                self.table.put_record(&keys::parts(repo, head.revision), &parts)?;
            }
            if self.view.version >= versions::PINS
                && let Some(committer) = self.origin
            {
                self.table.put_record(&keys::committer(repo, head.revision), committer)?;
            }
        }
        Ok(())
    }

    /// Stores the announcement of a commit, or withdraws it.
    pub(super) fn announce(&mut self, announcement: &Announcement, is_withdrawn: bool) -> Result<Outcome, StateError> {
        let mut all = self.view.announcements.as_ref().clone();
        all.retain(|known| !known.is_for(&announcement.user, &announcement.key));
        all.retain(|known| known.expires_clock_ms > self.view.clock_ms);
        if !is_withdrawn {
            all.push(announcement.clone());
        }
        self.table.put_record(keys::ANNOUNCEMENTS, &all)?;
        self.view.announcements = Arc::new(all);
        Ok(Outcome::Done)
    }

    /// Has each subcluster that gets a commit await its confirmation, if its request has announced that it needs one.
    pub(super) fn begin_confirmation(
        &mut self,
        key: &IdempotencyKey,
        answer: &BTreeMap<RepoName, (Head, bool)>,
    ) -> Result<(), StateError> {
        if self.view.version < versions::PINS {
            return self.begin_old_confirmation(key, answer);
        }
        let Some(announcement) = self.view.announcement(&key.user, &key.key).cloned() else { return Ok(()) };
        self.announce(&announcement, true)?;
        let moved = answer.iter().filter(|(_, (_, moved))| *moved);
        let revisions: Revisions = moved.map(|(repo, (head, _))| (repo.clone(), head.revision)).collect();
        for name in self.view.targets.clone().keys() {
            if revisions.iter().any(|(repo, _)| repo == name || repo.is_global()) {
                let mut record = self.view.rollouts[name].as_ref().clone();
                record.unconfirmed.push(announcement.committed(revisions.clone(), Deadline::NotBegun));
                self.put_rollouts(name, record)?;
            }
        }
        Ok(())
    }

    /// Updates the targets with a changed repository: once per entry, however many of a target's repositories
    /// changed, because readers never see a state within an entry.
    pub(super) fn update_targets(&mut self) -> Result<(), StateError> {
        if self.moved.is_empty() {
            return Ok(());
        }
        let global = RepoName::global();
        // `global` is part of every target.
        let all = self.moved.contains(&global);
        let affected: Vec<RepoName> =
            self.view.targets.keys().filter(|name| all || self.moved.contains(*name)).cloned().collect();
        for name in affected {
            if self.view.version < versions::PINS {
                self.update_old_target(&name)?;
            } else if let Some(repos) = self.stable_without_rollout(&name) {
                self.move_target(&name, repos)?;
            } else {
                self.update_frozen(&name)?;
            }
        }
        Ok(())
    }

    /// Returns the revisions that this entry makes stable by itself. The first ones of a subcluster have nothing to return to.
    fn stable_without_rollout(&mut self, name: &RepoName) -> Option<Heads> {
        let stable = &self.view.targets[name].record.repos;
        if !stable.contains_key(name) || !stable.contains_key(&RepoName::global()) {
            return Some(self.view.target_heads(name));
        }
        let may_skip = self.view.rollouts[name].is_quiet() && self.view.frozen(name).is_empty();
        if may_skip { self.skipped.remove(name) } else { None }
    }

    pub(super) fn move_target(&mut self, name: &RepoName, repos: Heads) -> Result<(), StateError> {
        let serial = self.view.targets[name].record.serial + 1;
        self.set_target(name, TargetRecord { serial, repos })
    }

    /// Gives the targets of a subcluster new serials if a repository was frozen or thawed.
    fn update_frozen(&mut self, name: &RepoName) -> Result<(), StateError> {
        let known = Arc::clone(&self.view.targets[name]);
        if known.frozen == self.view.frozen(name) {
            return Ok(());
        }
        let mut record = self.view.rollouts[name].as_ref().clone();
        let serial = newest_serial(&known.record, &record) + 1;
        if let Some(rollout) = &mut record.running {
            rollout.serial = serial + 1;
            // While they are frozen, the nodes cannot finish.
            rollout.ring_clock_ms = self.view.clock_ms;
        }
        self.set_target(name, TargetRecord { serial, repos: known.record.repos.clone() })?;
        self.put_rollouts(name, record)
    }

    pub(super) fn set_target(&mut self, name: &RepoName, record: TargetRecord) -> Result<(), StateError> {
        self.table.put_record(&keys::target(name), &record)?;
        let event = TargetEvent::new(record, self.view.frozen(name));
        Arc::make_mut(&mut self.view.targets).insert(name.clone(), event);
        if !self.view.rollouts.contains_key(name) {
            self.view.set_rollouts(name, RolloutsRecord::default());
        }
        self.notify_targets(name);
        Ok(())
    }

    fn notify_targets(&mut self, name: &RepoName) {
        if let Some(targets) = self.view.targets_of(name) {
            self.effects.targets.insert(name.clone(), targets);
        }
    }
}

/// All that decides the targets of the nodes that a rollout has reached, or those of the others.
#[derive(PartialEq)]
struct Content<'a> {
    heads: &'a Heads,
    /// Each with the nodes that do not have them yet.
    pins: Vec<(&'a Pins, Option<&'a BTreeSet<NodeName>>)>,
}

impl<'a> Content<'a> {
    fn new(heads: &'a Heads, record: &'a RolloutsRecord, is_reached: bool) -> Self {
        let mut pins = Vec::new();
        for stop in record.stops_in_force(is_reached).filter(|stop| !stop.pins.is_empty()) {
            let later = stop.returning.as_ref().map(|returning| &returning.later);
            pins.push((&stop.pins, later.filter(|nodes| !nodes.is_empty())));
        }
        Self { heads, pins }
    }

    fn ahead(record: &'a RolloutsRecord) -> Option<Self> {
        Some(Self::new(&record.running.as_ref()?.to, record, true))
    }
}

/// Gives the running rollout its serial, and returns that of the stable target. A target that stays keeps its serial, so that
/// its nodes have nothing to do.
fn number(known: &TargetRecord, before: &RolloutsRecord, stable: &Heads, after: &mut RolloutsRecord) -> u64 {
    let newest = newest_serial(known, before);
    let usual = Content::new(stable, after, false);
    let was_ahead = Content::ahead(before);
    let keeps_ahead = was_ahead == Content::ahead(after);
    let serial = if keeps_ahead || was_ahead.is_none() {
        let is_same = usual == Content::new(&known.repos, before, false) && before.inherited == after.inherited;
        if is_same { known.serial } else { newest + 1 }
    } else if was_ahead == Some(usual) {
        newest
    } else {
        newest + 1
    };
    if let Some(rollout) = &mut after.running {
        rollout.serial = if keeps_ahead && serial < newest { newest } else { serial.max(newest) + 1 };
    }
    serial
}

fn newest_serial(stable: &TargetRecord, record: &RolloutsRecord) -> u64 {
    record.running.as_ref().map_or(0, |rollout| rollout.serial).max(stable.serial)
}
