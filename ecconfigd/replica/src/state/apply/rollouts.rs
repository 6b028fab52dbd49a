//! Rollouts, reverts and confirmations, and the targets of the nodes.
//!
//! A subcluster without rollouts has one target, which follows the heads of its repositories. With them, it has
//! two while one runs, and only [`Op::SetRollout`] moves them.
//!
//! Invariant: the serial of each node's target only grows. So whatever changes a subcluster's targets takes the
//! next serial after both.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Applying, check_invariant};
use crate::entry::{
    AffectedNodesRecord, CarriedRecord, Head, IdempotencyKey, Op, Outcome, RepoName, RevertsRecord, RolloutRecord,
    Stop, StopsRecord, TargetRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;
use crate::watch::TargetEvent;

const CHANGED: &str = "it has changed meanwhile";

impl Applying<'_, '_> {
    /// Whether an operation was decided on older records. The whole decision is refused then: a ring without
    /// the time for its confirmation would never end.
    pub(super) fn expects_older(&self, op: &Op) -> bool {
        match op {
            // The first record belongs to a commit, and does not decide about others.
            Op::SetRollout { expected: 0, .. } => false,
            Op::SetRollout { subcluster, expected, .. } => {
                self.view.rollouts.get(subcluster).is_none_or(|record| record.version != *expected)
            }
            Op::SetReverts { expected, .. } => self.view.reverts.version != *expected,
            Op::SetCarried { subcluster, expected, .. } => {
                self.view.carried.get(subcluster).map_or(0, |record| record.version) != *expected
            }
            Op::SetStops { subcluster, expected, .. } => {
                self.view.stops.get(subcluster).map_or(0, |record| record.version) != *expected
            }
            _ => false,
        }
    }

    pub(super) fn set_rollout(
        &mut self,
        subcluster: &RepoName,
        expected: u64,
        record: Option<&RolloutRecord>,
        target: Option<&TargetRecord>,
    ) -> Result<Outcome, StateError> {
        let Some(known) = self.view.targets.get(subcluster).cloned() else { return Ok(Outcome::NotFound) };
        let version = self.view.rollouts.get(subcluster).map_or(0, |record| record.version);
        if self.is_outdated || version != expected {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        // A commit in between may have brought a policy.
        if record.is_none() && target.is_none_or(|target| target.repos != self.view.target_heads(subcluster)) {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        if let Some(target) = target {
            check_invariant(target.serial > known.record.serial, || format!("the serial of {subcluster} only grows"));
            self.set_target(subcluster, target.clone())?;
        }
        match record {
            Some(record) => {
                if expected == 0 {
                    // The change that has brought the policy is the last one that goes to all nodes at once.
                    self.new_policies.insert(subcluster.clone());
                }
                self.alert_of_stop(subcluster, record)?;
                self.put_rollout(subcluster, record.clone())?;
            }
            None => self.remove_rollout(subcluster)?,
        }
        self.notify_targets(subcluster);
        Ok(Outcome::Done)
    }

    pub(super) fn put_rollout(&mut self, subcluster: &RepoName, record: RolloutRecord) -> Result<(), StateError> {
        self.table.put_record(&keys::rollout(subcluster), &record)?;
        self.view.set_rollout(subcluster, record);
        Ok(())
    }

    fn remove_rollout(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        self.table.remove(&keys::rollout(subcluster))?;
        Arc::make_mut(&mut self.view.rollouts).remove(subcluster);
        Arc::make_mut(&mut self.view.ahead).remove(subcluster);
        // Every write is hashed, so an entry of a released server must cause no further one.
        if Arc::make_mut(&mut self.view.affected_nodes).remove(subcluster).is_some() {
            self.table.remove(&keys::affected_nodes(subcluster))?;
        }
        if Arc::make_mut(&mut self.view.carried).remove(subcluster).is_some() {
            self.table.remove(&keys::carried(subcluster))?;
        }
        Ok(())
    }

    pub(super) fn set_carried(&mut self, subcluster: &RepoName, record: &CarriedRecord) -> Result<Outcome, StateError> {
        if self.is_outdated || !self.view.rollouts.contains_key(subcluster) {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(&keys::carried(subcluster), record)?;
        Arc::make_mut(&mut self.view.carried).insert(subcluster.clone(), Arc::new(record.clone()));
        Ok(Outcome::Done)
    }

    pub(super) fn set_affected_nodes(
        &mut self,
        subcluster: &RepoName,
        record: &AffectedNodesRecord,
    ) -> Result<Outcome, StateError> {
        if self.is_outdated || !self.view.rollouts.contains_key(subcluster) {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(&keys::affected_nodes(subcluster), record)?;
        Arc::make_mut(&mut self.view.affected_nodes).insert(subcluster.clone(), Arc::new(record.clone()));
        Ok(Outcome::Done)
    }

    pub(super) fn set_stops(
        &mut self,
        subcluster: &RepoName,
        expected: u64,
        stops: &[Stop],
    ) -> Result<Outcome, StateError> {
        if !self.view.targets.contains_key(subcluster) {
            return Ok(Outcome::NotFound);
        }
        if self.is_outdated {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        let record = StopsRecord { version: expected + 1, stops: stops.to_vec() };
        self.table.put_record(&keys::stops(subcluster), &record)?;
        Arc::make_mut(&mut self.view.stops).insert(subcluster.clone(), Arc::new(record));
        self.renumber(subcluster, None)?;
        Ok(Outcome::Done)
    }

    /// Forgets the rollouts and stops of a subcluster that is deleted, and what is to be reverted there.
    pub(super) fn end_rollouts(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        self.remove_rollout(subcluster)?;
        // Every write is hashed, so an entry of a released server must cause no further one.
        if Arc::make_mut(&mut self.view.stops).remove(subcluster).is_some() {
            self.table.remove(&keys::stops(subcluster))?;
        }
        if self.view.version >= versions::PARTIAL_UPDATES {
            self.table.remove(&keys::together(subcluster))?;
        }
        let mut record = self.view.reverts.as_ref().clone();
        for revert in &mut record.reverts {
            revert.ranges.remove(subcluster);
        }
        record.reverts.retain(|revert| !revert.ranges.is_empty());
        record.confirmations.retain(|confirmation| !confirmation.revisions.contains_key(subcluster));
        if record == *self.view.reverts {
            return Ok(());
        }
        record.version += 1;
        self.put_reverts(record)
    }

    pub(super) fn set_reverts(&mut self, expected: u64, record: &RevertsRecord) -> Result<Outcome, StateError> {
        if self.is_outdated || self.view.reverts.version != expected {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.put_reverts(record.clone())?;
        Ok(Outcome::Done)
    }

    pub(super) fn put_reverts(&mut self, record: RevertsRecord) -> Result<(), StateError> {
        self.table.put_record(keys::REVERTS, &record)?;
        self.view.reverts = Arc::new(record);
        // Agents get the timers of their targets.
        for name in self.view.targets.clone().keys() {
            self.notify_targets(name);
        }
        Ok(())
    }

    /// Marks the existing subclusters, whose users may rely on the order of commits. A new cluster creates its first
    /// subcluster in the entry that raises its version.
    pub(super) fn keep_services_together(&mut self) -> Result<(), StateError> {
        for (name, repo) in self.view.repos.clone().iter().filter(|(name, _)| !name.is_global()) {
            if repo.record.created_time_ms != self.proposal.time_ms {
                self.table.put_record(&keys::together(name), &true)?;
            }
        }
        Ok(())
    }

    /// Records which revisions are parts of one commit: a rollout that stops has to revert all of them, and a partial
    /// update takes all or none.
    pub(super) fn put_parts(&mut self, answer: &BTreeMap<RepoName, (Head, bool)>) -> Result<(), StateError> {
        if self.view.rollouts.is_empty() && self.view.version < versions::PARTIAL_UPDATES {
            return Ok(());
        }
        let moved = answer.iter().filter(|(_, (_, moved))| *moved);
        let parts: BTreeMap<RepoName, Head> = moved.map(|(repo, (head, _))| (repo.clone(), *head)).collect();
        if parts.len() > 1 {
            for (repo, head) in &parts {
                self.table.put_record(&keys::parts(repo, head.revision), &parts)?;
            }
        }
        Ok(())
    }

    /// Starts the time for the confirmation of a commit, if its request has announced that it needs one.
    pub(super) fn begin_confirmation(
        &mut self,
        key: &IdempotencyKey,
        answer: &BTreeMap<RepoName, (Head, bool)>,
    ) -> Result<(), StateError> {
        if self.view.reverts.confirmations.is_empty() {
            return Ok(());
        }
        let mut record = self.view.reverts.as_ref().clone();
        let announced = record.confirmations.iter_mut().find(|confirmation| {
            (&confirmation.user, &confirmation.key) == (&key.user, &key.key) && confirmation.revisions.is_empty()
        });
        let Some(confirmation) = announced else { return Ok(()) };
        let moved = answer.iter().filter(|(_, (_, moved))| *moved);
        confirmation.revisions = moved.map(|(repo, (head, _))| (repo.clone(), head.revision)).collect();
        confirmation.deadline_clock_ms = Some(self.view.clock_ms.saturating_add(confirmation.within_ms));
        record.version += 1;
        self.put_reverts(record)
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
            if self.view.rollouts.contains_key(&name) && !self.new_policies.contains(&name) {
                self.update_frozen(&name)?;
                continue;
            }
            let serial = self.view.targets.get(&name).map_or(0, |target| target.record.serial) + 1;
            let repos = self.view.target_heads(&name);
            self.set_target(&name, TargetRecord { serial, repos })?;
        }
        Ok(())
    }

    /// Notifies the nodes of a subcluster with rollouts that a repository was frozen or thawed.
    fn update_frozen(&mut self, name: &RepoName) -> Result<(), StateError> {
        if self.view.targets[name].frozen == self.view.frozen(name) {
            return Ok(());
        }
        // While they are frozen, the nodes cannot finish.
        self.renumber(name, Some(self.view.clock_ms))
    }

    /// Gives the targets of a subcluster new serials with the same revisions. `ring_clock_ms` begins a ring's time anew.
    fn renumber(&mut self, name: &RepoName, ring_clock_ms: Option<u64>) -> Result<(), StateError> {
        let known = self.view.targets[name].record.clone();
        let Some(mut record) = self.view.rollouts.get(name).map(|record| record.as_ref().clone()) else {
            return self.set_target(name, TargetRecord { serial: known.serial + 1, ..known });
        };
        let running = record.newest.as_mut().filter(|rollout| rollout.is_running());
        let newest = running.as_ref().map_or(0, |rollout| rollout.target.serial).max(known.serial);
        if let Some(rollout) = running {
            rollout.target.serial = newest + 2;
            rollout.ring_clock_ms = ring_clock_ms.unwrap_or(rollout.ring_clock_ms);
        }
        // A leader that decides at the same time must not use the same serials.
        record.version += 1;
        self.set_target(name, TargetRecord { serial: newest + 1, ..known })?;
        self.put_rollout(name, record)?;
        self.notify_targets(name);
        Ok(())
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
