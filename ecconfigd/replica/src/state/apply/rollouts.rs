//! Rollouts and confirmations, and the targets of the nodes.
//!
//! A subcluster without a record of rollouts has one target, which follows the heads of its repositories. With one, only
//! [`Op::SetRollouts`] moves its targets.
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
            // The first record belongs to a commit, and does not decide about others.
            Op::SetRollouts { expected: 0, .. } => Ok(false),
            Op::SetRollouts { subcluster, expected, record, stable } => {
                let is_other = self.view.rollouts.get(subcluster).is_none_or(|known| known.version != *expected);
                // A commit in between may have brought a policy.
                Ok(is_other || (record.is_none() && *stable != self.view.target_heads(subcluster)))
            }
            _ => self.expects_older_reverts(op),
        }
    }

    pub(super) fn set_rollouts(
        &mut self,
        subcluster: &RepoName,
        expected: u64,
        record: Option<&RolloutsRecord>,
        stable: &Heads,
    ) -> Result<Outcome, StateError> {
        let Some(known) = self.view.targets.get(subcluster).cloned() else { return Ok(Outcome::NotFound) };
        let before = self.view.rollouts.get(subcluster).cloned().unwrap_or_default();
        if self.is_outdated || before.version != expected {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        let mut after = record.cloned().unwrap_or_default();
        if expected == 0 {
            // The change that has brought the policy is the last one that goes to all nodes at once.
            self.new_policies.insert(subcluster.clone());
            self.put_rollouts(subcluster, after)?;
            return Ok(Outcome::Done);
        }
        let target = TargetRecord { serial: number(&known.record, &before, stable, &mut after), repos: stable.clone() };
        if target != known.record {
            self.set_target(subcluster, target)?;
        }
        match record {
            Some(_) => self.put_rollouts(subcluster, after)?,
            None => self.remove_rollouts(subcluster)?,
        }
        Ok(Outcome::Done)
    }

    pub(super) fn put_rollouts(&mut self, subcluster: &RepoName, mut record: RolloutsRecord) -> Result<(), StateError> {
        record.version = self.index;
        self.table.put_record(&keys::rollouts(subcluster), &record)?;
        self.view.set_rollouts(subcluster, record);
        self.notify_targets(subcluster);
        Ok(())
    }

    fn remove_rollouts(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        self.table.remove(&keys::rollouts(subcluster))?;
        Arc::make_mut(&mut self.view.rollouts).remove(subcluster);
        Arc::make_mut(&mut self.view.ahead).remove(subcluster);
        self.notify_targets(subcluster);
        Ok(())
    }

    /// Forgets the rollouts of a subcluster that is deleted.
    pub(super) fn end_rollouts(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        if self.view.version < versions::PINS {
            return self.end_old_rollouts(subcluster);
        }
        for prefix in [keys::replacements(subcluster), keys::committers(subcluster)] {
            for key in self.table.keys(&prefix)? {
                self.table.remove(&key)?;
            }
        }
        self.remove_rollouts(subcluster)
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
                let mut record = self.view.rollouts.get(name).map(|known| known.as_ref().clone()).unwrap_or_default();
                record.unconfirmed.push(announcement.committed(revisions.clone(), Deadline::NotBegun));
                self.new_policies.remove(name);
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
            let is_new = self.new_policies.contains(&name);
            if !is_new && self.view.rollouts.contains_key(&name) {
                self.update_frozen(&name)?;
            } else if !is_new
                && self.view.version < versions::PINS
                && let Some(record) = self.old_rollout(&name)?
            {
                self.update_old_frozen(&name, record)?;
            } else {
                let serial = self.view.targets.get(&name).map_or(0, |target| target.record.serial) + 1;
                let repos = self.view.target_heads(&name);
                self.set_target(&name, TargetRecord { serial, repos })?;
            }
        }
        Ok(())
    }

    /// Gives the targets of a subcluster with rollouts new serials if a repository was frozen or thawed.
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
