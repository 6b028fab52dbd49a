//! The entries about rollouts, reverts and confirmations up to cluster version 6, and the conversion of their records.
//!
//! This is frozen: every write is hashed, in its order. No reader follows a cluster of such a version, so the records are not in
//! the view.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::outbound::AlertEvent;
use ec_wire::released_texts::StoppedRollout;

use super::rollouts::CHANGED;
use super::{Applying, check_invariant};
use crate::entry::before_pins::{
    AffectedNodesRecord, CarriedRecord, CorrectionRecord, Phase, RevertsRecord, Rollout, RolloutRecord,
};
use crate::entry::{
    AlertRecord, Announcement, Deadline, Head, IdempotencyKey, Lead, NodeName, Op, Outcome, Replacement, RepoName,
    ReportRecord, Revisions, RolloutsRecord, TargetRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;
use crate::state::load::repo_name;

/// The name under which the reasons of stopped rollouts stood among a node's reports.
const STOP_REASONS: &str = "+stops";

/// The time for the confirmation of a commit whose revert was owed, if a person aborts it and then retries it.
const RETRY_WITHIN_MS: u64 = 600_000;

impl Applying<'_, '_> {
    /// Whether an operation was decided on older records.
    pub(super) fn expects_older_reverts(&self, op: &Op) -> Result<bool, StateError> {
        Ok(match op {
            // The first record belongs to a commit, and does not decide about others.
            Op::SetRollout { expected: 0, .. } => false,
            Op::SetRollout { subcluster, expected, .. } => {
                self.old_rollout(subcluster)?.is_none_or(|record| record.version != *expected)
            }
            Op::SetReverts { expected, .. } => self.reverts()?.version != *expected,
            Op::SetCarried { subcluster, expected, .. } => {
                self.carried(subcluster)?.map_or(0, |record| record.version) != *expected
            }
            _ => false,
        })
    }

    pub(super) fn old_rollout(&self, subcluster: &RepoName) -> Result<Option<RolloutRecord>, StateError> {
        self.table.get(&keys::old_rollout(subcluster))
    }

    pub(super) fn has_old_rollouts(&self) -> Result<bool, StateError> {
        Ok(!self.table.keys(keys::OLD_ROLLOUTS)?.is_empty())
    }

    /// Without a record of rollouts, the target follows the heads.
    pub(super) fn update_old_target(&mut self, name: &RepoName) -> Result<(), StateError> {
        match self.old_rollout(name)? {
            Some(record) if !self.new_policies.contains(name) => self.update_old_frozen(name, record),
            _ => self.move_target(name, self.view.target_heads(name)),
        }
    }

    fn carried(&self, subcluster: &RepoName) -> Result<Option<CarriedRecord>, StateError> {
        self.table.get(&keys::carried(subcluster))
    }

    fn reverts(&self) -> Result<RevertsRecord, StateError> {
        Ok(self.table.get(keys::REVERTS)?.unwrap_or_default())
    }

    /// An old leader's entry may follow the raise.
    fn is_late(&self) -> bool {
        self.is_outdated || self.view.version >= versions::PINS
    }

    pub(super) fn set_old_rollout(
        &mut self,
        subcluster: &RepoName,
        expected: u64,
        record: Option<&RolloutRecord>,
        target: Option<&TargetRecord>,
    ) -> Result<Outcome, StateError> {
        let Some(known) = self.view.targets.get(subcluster).cloned() else { return Ok(Outcome::NotFound) };
        let version = self.old_rollout(subcluster)?.map_or(0, |record| record.version);
        if self.is_late() || version != expected {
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
                    self.new_policies.insert(subcluster.clone());
                }
                self.alert_of_stop(subcluster, record)?;
                self.table.put_record(&keys::old_rollout(subcluster), record)?;
            }
            None => self.remove_old_rollout(subcluster)?,
        }
        Ok(Outcome::Done)
    }

    fn remove_old_rollout(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        self.table.remove(&keys::old_rollout(subcluster))?;
        for key in [keys::affected_nodes(subcluster), keys::carried(subcluster)] {
            // The attempt to remove a missing record is hashed too.
            if self.table.contains(&key)? {
                self.table.remove(&key)?;
            }
        }
        Ok(())
    }

    /// Raises the alert of a rollout that the new record stops.
    fn alert_of_stop(&mut self, subcluster: &RepoName, record: &RolloutRecord) -> Result<(), StateError> {
        let Some(rollout) = &record.newest else { return Ok(()) };
        let Phase::Stopped { why } = &rollout.phase else { return Ok(()) };
        let before = self.old_rollout(subcluster)?.and_then(|record| record.newest);
        let was_stopped = |before: Rollout| {
            before.target.serial == rollout.target.serial && matches!(before.phase, Phase::Stopped { .. })
        };
        let is_harmless = rollout.phase.is_joined() && self.view.version >= versions::VERDICTS;
        if is_harmless || before.is_some_and(was_stopped) {
            return Ok(());
        }
        let bringing = rollout.target.repos.iter().filter(|(repo, head)| rollout.brings(repo, head.revision));
        let revisions = bringing.map(|(repo, head)| (repo.as_str(), head.revision)).collect();
        let event = AlertEvent::RolloutStopped.as_str();
        let alert = AlertRecord {
            key: format!("{event}/{subcluster}/{}", rollout.target.serial),
            event: event.to_owned(),
            subject: subcluster.to_string(),
            message: StoppedRollout { revisions, subcluster: subcluster.as_str(), why }.to_string(),
            time_ms: self.proposal.time_ms,
            is_delivered: false,
        };
        self.table.put_record(&keys::alert(&alert.key), &alert)
    }

    pub(super) fn set_carried(&mut self, subcluster: &RepoName, record: &CarriedRecord) -> Result<Outcome, StateError> {
        if self.is_late() || self.old_rollout(subcluster)?.is_none() {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(&keys::carried(subcluster), record)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_affected_nodes(
        &mut self,
        subcluster: &RepoName,
        record: &AffectedNodesRecord,
    ) -> Result<Outcome, StateError> {
        if self.is_late() || self.old_rollout(subcluster)?.is_none() {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(&keys::affected_nodes(subcluster), record)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_reverts(&mut self, expected: u64, record: &RevertsRecord) -> Result<Outcome, StateError> {
        if self.is_late() || self.reverts()?.version != expected {
            return Ok(Outcome::Refused(CHANGED.into()));
        }
        self.table.put_record(keys::REVERTS, record)?;
        Ok(Outcome::Done)
    }

    /// Forgets the rollouts of a subcluster that is deleted, and what is to be reverted there.
    pub(super) fn end_old_rollouts(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        self.remove_old_rollout(subcluster)?;
        if self.view.version >= versions::PARTIAL_UPDATES {
            self.table.remove(&keys::together(subcluster))?;
        }
        let before = self.reverts()?;
        let mut record = before.clone();
        for revert in &mut record.reverts {
            revert.ranges.remove(subcluster);
        }
        record.reverts.retain(|revert| !revert.ranges.is_empty());
        record.confirmations.retain(|confirmation| !confirmation.revisions.contains_key(subcluster));
        if record == before {
            return Ok(());
        }
        record.version += 1;
        self.table.put_record(keys::REVERTS, &record)
    }

    /// Marks the existing subclusters, whose services were updated together. A new cluster creates its first subcluster in the
    /// entry that raises its version.
    pub(super) fn keep_services_together(&mut self) -> Result<(), StateError> {
        for (name, repo) in self.view.repos.clone().iter().filter(|(name, _)| !name.is_global()) {
            if repo.record.created_time_ms != self.proposal.time_ms {
                self.table.put_record(&keys::together(name), &true)?;
            }
        }
        Ok(())
    }

    /// Starts the time for the confirmation of a commit, if its request has announced that it needs one.
    pub(super) fn begin_old_confirmation(
        &mut self,
        key: &IdempotencyKey,
        answer: &BTreeMap<RepoName, (Head, bool)>,
    ) -> Result<(), StateError> {
        let mut record = self.reverts()?;
        let announced = record.confirmations.iter_mut().find(|confirmation| {
            (&confirmation.user, &confirmation.key) == (&key.user, &key.key) && confirmation.revisions.is_empty()
        });
        let Some(confirmation) = announced else { return Ok(()) };
        let moved = answer.iter().filter(|(_, (_, moved))| *moved);
        confirmation.revisions = moved.map(|(repo, (head, _))| (repo.clone(), head.revision)).collect();
        confirmation.deadline_clock_ms = Some(self.view.clock_ms.saturating_add(confirmation.within_ms));
        record.version += 1;
        self.table.put_record(keys::REVERTS, &record)
    }

    /// Gives the targets of a subcluster new serials if a repository was frozen or thawed.
    fn update_old_frozen(&mut self, name: &RepoName, mut record: RolloutRecord) -> Result<(), StateError> {
        if self.view.targets[name].frozen == self.view.frozen(name) {
            return Ok(());
        }
        let known = self.view.targets[name].record.clone();
        let running = record.newest.as_mut().filter(|rollout| rollout.is_running());
        let newest = running.as_ref().map_or(0, |rollout| rollout.target.serial).max(known.serial);
        if let Some(rollout) = running {
            rollout.target.serial = newest + 2;
            rollout.ring_clock_ms = self.view.clock_ms;
        }
        record.version += 1;
        self.set_target(name, TargetRecord { serial: newest + 1, ..known })?;
        self.table.put_record(&keys::old_rollout(name), &record)
    }

    pub(super) fn pause_old_rollouts(&mut self, epoch: u64) -> Result<(), StateError> {
        for name in self.old_subclusters()? {
            let Some(mut record) = self.old_rollout(&name)? else { continue };
            record.begin_epoch(epoch, self.view.clock_ms);
            self.table.put_record(&keys::old_rollout(&name), &record)?;
        }
        Ok(())
    }

    pub(super) fn pause_reverts(&mut self) -> Result<(), StateError> {
        let mut reverts = self.reverts()?;
        reverts.pause();
        self.table.put_record(keys::REVERTS, &reverts)
    }

    /// The subclusters with rollouts, in the order of their names.
    fn old_subclusters(&self) -> Result<BTreeSet<RepoName>, StateError> {
        self.table.keys(keys::OLD_ROLLOUTS)?.iter().map(|key| repo_name(key, keys::OLD_ROLLOUTS)).collect()
    }

    // ── the raise to version 7 ──

    /// Converts the records. The target of a subcluster becomes its stable revisions.
    pub(super) fn convert_to_pins(&mut self) -> Result<(), StateError> {
        let reverts = self.reverts()?;
        for name in self.view.targets.clone().keys() {
            self.convert_subcluster(name, &reverts)?;
            self.remove_old_rollout(name)?;
            self.table.remove(&keys::together(name))?;
        }
        self.table.remove(keys::REVERTS)?;
        for node in self.view.nodes.clone().values() {
            let key = keys::report(&node.name, CorrectionRecord::NAME);
            let stored = self.table.get::<ReportRecord>(&key)?.map(|report| report.json).unwrap_or_default();
            let corrections: Vec<CorrectionRecord> = serde_json::from_slice(&stored).unwrap_or_default();
            for CorrectionRecord { repo, revision, by, why } in corrections {
                self.put_replacement(&node.subcluster, &Replacement { repo, revision, by, reason: why })?;
            }
            self.table.remove(&key)?;
            self.table.remove(&keys::report(&node.name, STOP_REASONS))?;
        }
        Ok(())
    }

    fn convert_subcluster(&mut self, name: &RepoName, reverts: &RevertsRecord) -> Result<(), StateError> {
        let old = self.old_rollout(name)?;
        let stable = self.view.targets[name].record.clone();
        let mut record = RolloutsRecord::default();
        for (announcement, revisions) in undecided(reverts, &stable) {
            if revisions.iter().any(|(repo, _)| repo == name || repo.is_global()) {
                record.unconfirmed.push(announcement.committed(revisions, Deadline::Paused));
            }
        }
        if old.is_none() && record.unconfirmed.is_empty() {
            return Ok(());
        }
        let running = old.as_ref().and_then(RolloutRecord::running);
        if !record.unconfirmed.is_empty() || stable.repos != self.view.target_heads(name) {
            record.inherited = Some(self.leads(name, running)?);
        }
        // The serial of each node's target has to grow.
        if let Some(rollout) = running {
            self.set_target(name, TargetRecord { serial: rollout.target.serial, ..stable })?;
        }
        self.put_rollouts(name, record)
    }

    /// Returns the nodes of a subcluster that are beyond its target.
    fn leads(&self, name: &RepoName, running: Option<&Rollout>) -> Result<BTreeMap<NodeName, Lead>, StateError> {
        let mut leads = BTreeMap::new();
        let carried = self.carried(name)?.filter(|carried| carried.epoch == self.view.epoch());
        for (node, staying) in carried.unwrap_or_default().staying {
            leads.insert(node, Lead { heads: staying.reached, services: Some(staying.services) });
        }
        let Some(rollout) = running else { return Ok(leads) };
        for node in self.view.nodes.values().filter(|node| node.subcluster == *name) {
            if rollout.ring_of(&node.name) < rollout.active as usize {
                leads.insert(node.name.clone(), Lead { heads: rollout.target.repos.clone(), services: None });
            }
        }
        Ok(leads)
    }
}

/// Returns the commits that wait for a confirmation, and those that the nodes run although their revert is owed. A person keeps
/// either kind, or aborts it.
fn undecided(reverts: &RevertsRecord, stable: &TargetRecord) -> Vec<(Announcement, Revisions)> {
    let announcement = |user: &str, author: &str, within_ms| Announcement {
        user: user.to_owned(),
        key: String::new(),
        author: author.to_owned(),
        within_ms,
        expires_clock_ms: 0,
    };
    let mut found = Vec::new();
    for owed in &reverts.reverts {
        let revisions: Revisions = owed.ranges.iter().map(|(repo, (_, upto))| (repo.clone(), *upto)).collect();
        let is_stable =
            |(repo, revision): &(RepoName, u64)| stable.repos.get(repo).is_some_and(|head| head.revision >= *revision);
        if revisions.iter().any(is_stable) {
            found.push((announcement("its author", "its author", RETRY_WITHIN_MS), revisions));
        }
    }
    for waiting in &reverts.confirmations {
        let revisions = waiting.revisions.clone().into_iter().collect();
        found.push((announcement(&waiting.user, &waiting.author, waiting.within_ms), revisions));
    }
    found
}
