//! What an earlier release had not finished when the servers were upgraded.
//!
//! Applying the raise cannot compare plans. So the leader's first step pins each node where it is, and no node changes by the
//! upgrade.

use std::collections::BTreeMap;

use ec_wire::changes::WORKING_COPY;

use super::changes::take_tied;
use super::observation::Observed;
use super::pinning::hold;
use super::subcluster::{Subcluster, revision_in};
use crate::entry::{Cause, Head, Heads, Lead, NodeName, Revisions, Stop, Subjects};
use crate::error::Result;

impl Subcluster<'_> {
    /// Blocks.
    pub(super) fn pin_inherited(&mut self, observed: &Observed) -> Result<()> {
        let leads = self.record.inherited.take().unwrap_or_default();
        let heads = self.heads();
        let known = self.known_nodes();
        for at in 0..self.record.unconfirmed.len() {
            let revisions = self.record.unconfirmed[at].revisions.clone();
            let before = self.heads_before(&revisions)?;
            let tied = take_tied(&mut self.changes(&before, &heads)?, &Subjects::default(), &revisions);
            hold(&mut self.record.unconfirmed[at].fallback, &tied, &before, &known);
        }

        let mut changes = self.changes(&self.stable, &heads)?;
        self.add_members(&mut changes, &heads)?;
        let readers = self.nodes_without_services(observed);
        for change in &mut changes {
            change.subjects.extend(readers.iter().map(|node| (WORKING_COPY, node)));
        }
        let revisions: Revisions = changes.iter().flat_map(|change| change.revisions.clone()).collect();
        let mut spread = revisions.clone();
        spread.retain(|(repo, revision)| leads.values().any(|lead| revision_in(&lead.heads, repo) >= *revision));
        let mut stop = Stop { spread, ..Stop::new(Cause::Upgrade, revisions) };
        hold(&mut stop, &changes, &self.stable, &known);
        self.pin_leads(&mut stop, &leads, &heads)?;
        self.stable = heads;
        self.record.stops.push(stop);
        self.end_equal_pins()
    }

    /// Moves the pins of the subjects that a rollout has reached to the revisions of that rollout.
    fn pin_leads(&self, stop: &mut Stop, leads: &BTreeMap<NodeName, Lead>, heads: &Heads) -> Result<()> {
        for node in self.nodes() {
            let Some(lead) = leads.get(&node.name) else { continue };
            let is_ahead = |service: &str| lead.services.as_ref().is_none_or(|services| services.contains(service));
            stop.pins.retain(|service, other| *other != node.name || !is_ahead(service));
            for (service, _) in self.subjects_between(&[node], &lead.heads, heads)?.iter() {
                if is_ahead(service) {
                    stop.pins.hold(service, &node.name, &lead.heads);
                }
            }
        }
        Ok(())
    }

    /// Returns the stable revisions, or those before a commit if that is among them.
    fn heads_before(&self, revisions: &Revisions) -> Result<Heads> {
        let mut before = self.stable.clone();
        for (repo, revision) in revisions {
            if let Some(head) = before.get_mut(repo).filter(|head| head.revision >= *revision)
                && let Some(record) = self.state.revision(repo, revision - 1)?
            {
                *head = Head { revision: record.revision, commit: record.commit };
            }
        }
        Ok(before)
    }
}
