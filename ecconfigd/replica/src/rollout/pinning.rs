//! How subjects are pinned, how their nodes roll back, and how pins and rollouts end. All of it blocks.

use std::collections::BTreeSet;

use ec_wire::NodeHealth;

use super::changes::{split_off, take_tied};
use super::observation::Observed;
use super::revocations::{note_spared, spared_by};
use super::subcluster::{Subcluster, revision_in};
use crate::entry::{
    Cause, Change, Confirmation, Deadline, Heads, NodeName, Pins, Replacement, Returning, Revisions, Stop, Subjects,
};
use crate::error::Result;
use crate::revisions::corrections::correction_of;
use crate::revisions::undoing::not_undone;
use crate::verdict::health_with_target;

/// How long the nodes that roll back hold up the others, and the next rollout.
const RETURN_MS: u64 = 60_000;

/// Where the subjects that are tied to a failed one are pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    AllNodes,
    FailedNodes,
}

impl Subcluster<'_> {
    /// Adds a stop for revisions that have not failed on any node.
    pub(super) fn pin_revisions(&mut self, stop: Stop) -> Result<()> {
        self.pin(stop, &Subjects::default(), Extent::AllNodes)
    }

    /// Adds a stop, with all changes of the running rollout that are tied to it or to the `failed` subjects. The rest of that
    /// rollout goes on.
    pub(super) fn pin(&mut self, mut stop: Stop, failed: &Subjects, extent: Extent) -> Result<()> {
        let tied_removals = self.spare_tied_removals(&mut stop)?;
        let mut touched = stop.pins.subjects().nodes();
        let mut first = failed.nodes();
        let mut is_at_once = stop.cause.needs_decision();
        if let Some(rollout) = &mut self.record.running {
            let mut seed = stop.pins.subjects();
            seed.extend(failed.iter());
            let going_on = split_off(&mut rollout.changes, &tied_removals);
            let spared = split_off(&mut rollout.changes, &spared_by(&stop.cause, &rollout.revoking, failed));
            let tied = match extent {
                Extent::AllNodes => take_tied(&mut rollout.changes, &seed, &stop.revisions),
                Extent::FailedNodes => take_tied_on_nodes(&mut rollout.changes, &seed),
            };
            for change in tied.iter().filter(|change| change.subjects.intersects(failed)) {
                stop.suspects.extend(change.stop.as_ref().map_or(&change.revisions, |taken| &taken.suspects).clone());
            }
            let subjects: Subjects = tied.iter().flat_map(|change| change.subjects.iter()).collect();
            touched.extend(subjects.nodes().into_iter().filter(|node| rollout.has_reached(node)));
            is_at_once |= rollout.together.intersects(&subjects);
            hold(&mut stop, &tied, &self.stable, &rollout.known);
            if let Cause::Silence { nodes } = &stop.cause {
                // They must not stop the rest of the rollout as well.
                rollout.was_silent.extend(nodes.iter().cloned());
            }
            note_spared(&mut stop, &spared);
            let is_all_spared = subjects.is_empty() && !spared.is_empty();
            rollout.changes.extend(spared.into_iter().chain(going_on));
            if is_all_spared {
                return Ok(());
            }
            // They may not have the change yet, and must not get it now.
            first.extend(rollout.excused.nodes());
        }
        if extent == Extent::FailedNodes {
            stop.spread.clone_from(&stop.revisions);
        }
        stop.reached.extend(touched.iter().cloned());
        stop.returning = returning(touched, &first, is_at_once, self.clock_ms);
        self.add_stop(stop);
        self.go_on()
    }

    /// Adds a stop, and merges it with those that share a subject or a revision with it.
    pub(super) fn add_stop(&mut self, mut stop: Stop) {
        let overlaps = |stop: &Stop, other: &Stop| {
            stop.pins.subjects().intersects(&other.pins.subjects()) || !stop.revisions.is_disjoint(&other.revisions)
        };
        while let Some(at) = self.record.stops.iter().position(|other| overlaps(&stop, other)) {
            stop = merged(self.record.stops.remove(at), stop);
        }
        self.reset_confirmations(&stop);
        self.record.stops.push(stop);
    }

    /// The time of the commits that a stop withholds begins anew when they are retried.
    pub(super) fn reset_confirmations(&mut self, stop: &Stop) {
        for confirmation in &mut self.record.unconfirmed {
            if stop.withholds(&confirmation.revisions) {
                confirmation.deadline = Deadline::NotBegun;
                confirmation.was_withheld = true;
            }
        }
    }

    /// Ends the running rollout if it has no subject left, or else leaves out the nodes to come that have none.
    fn go_on(&mut self) -> Result<()> {
        let Some(rollout) = &mut self.record.running else { return self.end_equal_pins() };
        let affected = rollout.subjects().nodes();
        if affected.is_empty() {
            return self.finish();
        }
        let mut to_come = rollout.rings.split_off(rollout.newest() + 1);
        to_come.retain_mut(|ring| {
            ring.nodes.retain(|node| affected.contains(node));
            !ring.nodes.is_empty()
        });
        rollout.rings.extend(to_come);
        // Its nodes get another target.
        rollout.ring_clock_ms = self.clock_ms;
        Ok(())
    }

    /// Makes the revisions of the running rollout the stable ones.
    pub(super) fn finish(&mut self) -> Result<()> {
        let Some(rollout) = self.record.running.take() else { return Ok(()) };
        self.stable.clone_from(&rollout.to);
        for stop in rollout.taken_stops() {
            self.note_replacements(stop)?;
        }
        self.end_equal_pins()?;
        for confirmation in std::mem::take(&mut self.record.unconfirmed) {
            if !self.is_over(&confirmation)? {
                self.record.unconfirmed.push(confirmation);
            }
        }
        Ok(())
    }

    /// Whether the nodes have got the revert of an unconfirmed commit.
    fn is_over(&self, confirmation: &Confirmation) -> Result<bool> {
        let subjects = confirmation.fallback.pins.subjects();
        let is_pinned = self.record.stops.iter().any(|stop| stop.pins.subjects().intersects(&subjects));
        Ok(self.stable == self.heads() && !is_pinned && self.is_undone(&confirmation.revisions)?)
    }

    pub(super) fn is_undone(&self, revisions: &Revisions) -> Result<bool> {
        let standing = not_undone(self.state, self.view, revisions)?;
        Ok(!standing.iter().any(|(repo, _)| self.follows(repo)))
    }

    /// Ends the pins at which the plans equal the stable ones, and the stops without any other. The nodes that have joined get
    /// pins of their own. No rollout may be running.
    pub(super) fn end_equal_pins(&mut self) -> Result<()> {
        let known = self.known_nodes();
        for mut stop in std::mem::take(&mut self.record.stops) {
            let held_back = self.held_back(&stop, &self.stable)?;
            let mut pins = Pins::default();
            for node in &held_back.nodes() {
                for (service, pin) in stop.pins.on(node).filter(|(service, _)| held_back.contains(service, node)) {
                    pins.hold(service, node, &pin);
                }
            }
            pins.known.clone_from(&known);
            stop.pins = pins;
            let is_live = stop.is_live_in_logins && !self.is_undone(&stop.suspects)?;
            if stop.pins.is_empty() && self.includes(&self.stable, &stop.revisions) && !is_live {
                self.note_replacements(&stop)?;
            } else {
                self.record.stops.push(stop);
            }
        }
        Ok(())
    }

    /// Returns the nodes whose plans the servers can compare, because their agents have named their services.
    pub(super) fn known_nodes(&self) -> BTreeSet<NodeName> {
        let names = self.nodes().into_iter().map(|node| &node.name);
        names.filter(|name| self.view.declarations.contains_key(*name)).cloned().collect()
    }

    /// Returns the nodes whose agents name no service. Their programs may read any file of the working copy.
    pub(super) fn nodes_without_services(&self, observed: &Observed) -> BTreeSet<NodeName> {
        let names = self.nodes().into_iter().map(|node| &node.name);
        let with_agent: BTreeSet<NodeName> = names.filter(|name| observed.nodes.contains_key(*name)).cloned().collect();
        &with_agent - &self.known_nodes()
    }

    /// Records which suspects of an ended stop the nodes get only in a corrected form.
    fn note_replacements(&mut self, stop: &Stop) -> Result<()> {
        for (repo, revision) in &stop.suspects {
            let later = (revision + 1..=revision_in(&self.stable, repo)).rev();
            if let Some(by) = correction_of(self.state, self.view, repo, *revision, later)? {
                let reason = stop.reason();
                self.replacements.push(Replacement { repo: repo.clone(), revision: *revision, by, reason });
            }
        }
        Ok(())
    }

    /// Gives the second half of a stop's nodes their pins when the first half has rolled back.
    pub(super) fn follow_returns(&mut self, observed: &Observed) {
        let Some(targets) = self.view.targets_of(self.name) else { return };
        let is_busy = |node: &NodeName| {
            let Some(seen) = observed.nodes.get(node) else { return false };
            let (health, _) = health_with_target(&seen.evidence, Some(&targets.of(node).api()));
            health == NodeHealth::Pending && !seen.evidence.is_previous_release()
        };
        for stop in &mut self.record.stops {
            let Some(Returning { now, later, since_clock_ms }) = &stop.returning else { continue };
            if self.clock_ms.saturating_sub(*since_clock_ms) >= RETURN_MS || !now.iter().any(is_busy) {
                stop.returning = returning(later.clone(), &BTreeSet::new(), true, self.clock_ms);
            }
        }
    }
}

/// Adds changes to a stop. Their subjects stay at the `stable` revisions, or at the pins that they had.
pub(super) fn hold(stop: &mut Stop, changes: &[Change], stable: &Heads, known: &BTreeSet<NodeName>) {
    let mut pin = stable.clone();
    pin.retain(|repo, _| changes.iter().flat_map(|change| &change.revisions).any(|(changed, _)| changed == repo));
    let mut pins = Pins::default();
    pins.known.clone_from(known);
    for change in changes {
        for (service, node) in change.subjects.iter() {
            pins.hold(service, node, &pin);
        }
        if let Some(taken) = &change.stop {
            stop.pins.merge(&taken.pins);
            stop.reached.extend(taken.reached.iter().cloned());
            stop.spread.extend(taken.spread.iter().cloned());
            stop.revoking.extend(taken.revoking.iter().cloned());
        }
        stop.revisions.extend(change.revisions.iter().cloned());
    }
    stop.pins.merge(&pins);
}

/// Like [`take_tied`], for each node of the subjects alone. The changes stay for all other nodes.
fn take_tied_on_nodes(changes: &mut [Change], subjects: &Subjects) -> Vec<Change> {
    let mut tied = Vec::new();
    for node in subjects.nodes() {
        let mut own = changes.to_vec();
        for change in &mut own {
            change.retain(|_, other| *other == node);
        }
        tied.extend(take_tied(&mut own, subjects, &BTreeSet::new()));
    }
    for change in changes {
        change.subjects.retain(|service, node| !tied.iter().any(|other| other.subjects.contains(service, node)));
    }
    tied
}

/// Half of the nodes that work keep the change until the others have rolled back.
fn returning(
    mut now: BTreeSet<NodeName>,
    first: &BTreeSet<NodeName>,
    is_at_once: bool,
    since_clock_ms: u64,
) -> Option<Returning> {
    if now.is_empty() {
        return None;
    }
    let working = &now - first;
    let waiting = if is_at_once { 0 } else { working.len() / 2 };
    let later: BTreeSet<NodeName> = working.into_iter().take(waiting).collect();
    now.retain(|node| !later.contains(node));
    Some(Returning { now, later, since_clock_ms })
}

/// The cause that needs a decision stays, or else the newer one.
fn merged(older: Stop, newer: Stop) -> Stop {
    let keeps_older = older.cause.needs_decision() && !newer.cause.needs_decision();
    let spread = &(&older.spread - &newer.revisions) | &newer.spread;
    let (mut kept, other) = if keeps_older { (older, newer) } else { (newer, older) };
    kept.pins.merge(&other.pins);
    kept.revisions.extend(other.revisions);
    kept.suspects.extend(other.suspects);
    kept.reached.extend(other.reached);
    kept.revoking.extend(other.revoking);
    kept.is_live_in_logins |= other.is_live_in_logins;
    kept.spread = spread;
    kept.is_retried = false;
    // No node that has its pins may lose them, so all roll back now.
    let mut both = kept.returning.take().into_iter().chain(other.returning);
    kept.returning = both.next().map(|mut all| {
        all.now.extend(both.flat_map(|second| second.now.into_iter().chain(second.later)));
        all.now.append(&mut all.later);
        all
    });
    kept
}
