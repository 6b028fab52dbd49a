//! How a rollout begins: which stops it takes along, and which commits join the others. All of it blocks.

use std::collections::BTreeSet;

use config_documents::schema::rollout_policy::RolloutPolicy;
use ec_wire::NodeHealth;
use ec_wire::changes::WORKING_COPY;

use super::changes::{split_off, take_tied};
use super::excuses::{self, Outages};
use super::observation::Observed;
use super::pinning::hold;
use super::revocations::{note_spared, spared_by_earlier};
use super::step::MayKeep;
use super::subcluster::Subcluster;
use crate::entry::{Cause, Change, Heads, NodeName, Rollout, Stop, oldest};
use crate::error::Result;

impl Subcluster<'_> {
    /// Begins the rollout of the newest revisions, in the place of the running one if there is one. Without a subject it ends
    /// at once.
    pub(super) fn begin(
        &mut self,
        policy: Option<&RolloutPolicy>,
        observed: &Observed,
        failed_probes: &Outages,
        may_keep: MayKeep<'_>,
    ) -> Result<()> {
        let replaced = self.record.running.take();
        for stop in replaced.iter().flat_map(Rollout::taken_stops) {
            self.record.stops.push(Stop { is_retried: true, ..stop.clone() });
        }
        let to = self.heads();
        let mut rollout = Rollout {
            changes: self.changes(&self.stable, &to)?,
            active: 1,
            is_restart: replaced.is_some(),
            compared: to.clone(),
            known: self.known_nodes(),
            begun_clock_ms: self.clock_ms,
            ring_clock_ms: self.clock_ms,
            to,
            ..Rollout::default()
        };
        rollout.together = self.add_members(&mut rollout.changes, &rollout.to)?;
        rollout.revoking = self.revocations(&rollout)?;
        self.settle_stops(&mut rollout, may_keep)?;
        for confirmation in &mut self.record.unconfirmed {
            let fallback = &mut confirmation.fallback;
            let tied = take_tied(&mut rollout.changes.clone(), &fallback.pins.subjects(), &fallback.revisions);
            hold(fallback, &tied, &self.stable, &rollout.known);
        }
        if rollout.subjects().is_empty() {
            self.record.running = Some(rollout);
            return self.finish();
        }

        let last = self.note_constraints(&mut rollout)?;
        excuses::note(&mut rollout, self.view, observed, failed_probes, replaced.as_ref());
        let mut first = rollout.required.clone();
        first.extend(replaced.iter().flat_map(|earlier| earlier.rings[0].nodes.iter().cloned()));
        self.form_rings(&mut rollout, policy, observed, &first, &last)?;
        self.record.running = Some(rollout);
        Ok(())
    }

    /// Whether the rollout that has just begun has to wait, because the servers do not know yet which of its nodes are there.
    pub(super) fn is_too_early(&self, observed: &Observed) -> bool {
        let Some(rollout) = self.record.running.as_ref().filter(|_| observed.is_early) else { return false };
        let is_unknown =
            |node: &NodeName| observed.nodes.get(node).is_some_and(|seen| seen.health() == NodeHealth::Unknown);
        rollout.subjects().nodes().iter().any(is_unknown)
    }

    /// Takes stops into the rollout, and moves the changes that are tied to any other into that stop.
    fn settle_stops(&mut self, rollout: &mut Rollout, may_keep: MayKeep<'_>) -> Result<()> {
        let mut kept = Vec::new();
        let mut taken = Vec::new();
        for stop in std::mem::take(&mut self.record.stops) {
            if stop.is_retried || self.is_corrected(&stop, &rollout.changes, may_keep)? {
                taken.push(stop);
            } else {
                kept.push(stop);
            }
        }
        for stop in taken {
            self.reset_confirmations(&stop);
            let subjects = self.held_back(&stop, &rollout.to)?;
            // Where the newest plan equals the pinned one, nothing changes.
            let pinned = stop.pins.subjects();
            for change in &mut rollout.changes {
                change
                    .subjects
                    .retain(|service, node| !pinned.contains(service, node) || subjects.contains(service, node));
            }
            if !stop.is_retried {
                rollout.required.extend(stop.failures.iter().map(|failure| failure.node.clone()));
            }
            let revisions = stop.revisions.clone();
            let stop = Some(Stop { is_retried: false, ..stop });
            rollout.changes.push(Change { revisions, subjects, stop, ..Change::default() });
        }
        for mut stop in kept {
            // The revert has not ended it, so a person has to.
            if let Cause::Reverted { .. } = stop.cause {
                stop.cause = Cause::Aborted { by: "a revert".to_owned() };
            }
            self.pin_gained(&mut stop, &rollout.to)?;
            self.tie_other_repository(&stop, rollout)?;
            let spared = spared_by_earlier(&stop, rollout);
            let spared = split_off(&mut rollout.changes, &spared);
            let tied = take_tied(&mut rollout.changes, &stop.pins.subjects(), &stop.revisions);
            stop.suspects.extend(tied.iter().flat_map(|change| &change.stop).flat_map(|other| other.suspects.clone()));
            hold(&mut stop, &tied, &self.stable, &rollout.known);
            note_spared(&mut stop, &spared);
            rollout.changes.extend(spared);
            self.add_stop(stop);
        }
        let affected: BTreeSet<NodeName> = rollout.subjects().nodes();
        rollout.required.retain(|node| affected.contains(node));
        Ok(())
    }

    /// A node that is about to gain a pinned service gets its oldest pin, like one that joins.
    fn pin_gained(&self, stop: &mut Stop, to: &Heads) -> Result<()> {
        if stop.is_local() {
            return Ok(());
        }
        for (service, node) in self.subjects_between(&self.nodes(), &self.stable, to)?.iter() {
            let mut declared = self.view.declarations.get(node).into_iter().flat_map(|all| &all.services);
            if service != WORKING_COPY
                && declared.all(|known| known.name != service)
                && let Some(pin) = stop.pins.oldest_of(service)
            {
                stop.pins.hold(service, node, &pin);
            }
        }
        Ok(())
    }

    /// A pin follows the repository that it does not hold. A commit there may change the pinned plan, and not the newest one.
    fn tie_other_repository(&self, stop: &Stop, rollout: &mut Rollout) -> Result<()> {
        for (pin, pinned) in self.by_pin(stop) {
            let (before, after) = (oldest([&self.stable, &pin]), oldest([&rollout.to, &pin]));
            let mut changed = self.subjects_between(&self.nodes_of(&pinned), &before, &after)?;
            changed.retain(|service, node| pinned.contains(service, node));
            for change in &mut rollout.changes {
                if change.revisions.iter().any(|(repo, _)| !pin.contains_key(repo) && self.follows(repo)) {
                    change.subjects.extend(changed.iter());
                }
            }
        }
        Ok(())
    }

    /// Whether a commit changes a subject of a stop, and its author could have made the stop's commits too.
    fn is_corrected(&self, stop: &Stop, changes: &[Change], may_keep: MayKeep<'_>) -> Result<bool> {
        let pinned = stop.pins.subjects();
        let is_newer =
            |change: &&Change| change.subjects.intersects(&pinned) && change.revisions.is_disjoint(&stop.revisions);
        let newer: Vec<_> = changes.iter().filter(is_newer).flat_map(|change| &change.revisions).collect();
        if newer.is_empty() || (stop.cause.needs_decision() && !self.is_undone(&stop.suspects)?) {
            return Ok(false);
        }
        for (repo, revision) in newer {
            if self.state.committer(repo, *revision)?.is_none_or(|committer| may_keep(committer, &stop.revisions)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
