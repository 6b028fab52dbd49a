//! When each node gets a rollout. All of it blocks.

use std::collections::BTreeSet;

use config_documents::schema::rollout_policy::RolloutPolicy;
use config_plan::Constraint;
use ec_wire::changes::WORKING_COPY;

use super::observation::Observed;
use super::subcluster::Subcluster;
use super::{plan, proof};
use crate::entry::{Change, Heads, NodeName, Rollout, Subjects, oldest};
use crate::error::Result;
use crate::revisions::trees;

impl Subcluster<'_> {
    /// The members of DuraVIP agree on one document and on who they are, so their working copies are subjects together.
    /// Returns them.
    pub(super) fn add_members(&self, changes: &mut [Change], to: &Heads) -> Result<Subjects> {
        if changes.is_empty() {
            return Ok(Subjects::default());
        }
        let members = trees::changed_members(self.view, self.name, &self.stable, to)?;
        let own = self.nodes().into_iter().map(|node| &node.name).filter(|name| members.contains(*name));
        let together: Subjects = own.map(|node| (WORKING_COPY, node)).collect();
        // No plan shows who is a member. That is in `global`.
        let is_shown = changes.iter().any(|change| change.subjects.intersects(&together));
        for change in changes {
            let is_global = change.revisions.iter().any(|(repo, _)| repo.is_global());
            let is_cause = if is_shown { change.subjects.intersects(&together) } else { is_global };
            if is_cause {
                change.subjects.extend(together.iter());
            }
        }
        Ok(together)
    }

    /// Notes the nodes that have to go first, or together. Returns those that go last, because they only lose services.
    pub(super) fn note_constraints(&self, rollout: &mut Rollout) -> Result<BTreeSet<NodeName>> {
        let subjects = rollout.subjects();
        let constraints = self.constraints(rollout, &subjects)?;
        let mut staying = subjects.clone();
        staying.retain(|service, node| !constraints.leaving.contains(service, node));
        for (service, nodes) in constraints.migrating.by_service() {
            let has_follower = staying.iter().any(|(other, node)| other == service && !nodes.contains(node));
            if has_follower {
                rollout.required.extend(nodes.iter().cloned());
            }
        }
        for change in &rollout.changes {
            if !change.subjects.intersects(&constraints.passwords) {
                continue;
            }
            // Any other change of these nodes would reach them all at once.
            let nodes = change.subjects.nodes();
            let is_alone =
                rollout.changes.iter().all(|other| other == change || other.subjects.nodes().is_disjoint(&nodes));
            if is_alone && self.paths_of(&change.revisions)?.len() == 1 {
                rollout.together.extend(change.subjects.iter());
            }
        }

        // If all nodes only lose services, one of them tries that first.
        if staying.is_empty() {
            return Ok(BTreeSet::new());
        }
        let last = &subjects.nodes() - &staying.nodes();
        for change in &mut rollout.changes {
            change.hidden.extend(constraints.leaving.iter().filter(|(_, node)| last.contains(*node)));
        }
        Ok(last)
    }

    fn constraints(&self, rollout: &Rollout, subjects: &Subjects) -> Result<Constraints> {
        let nodes = self.nodes_of(subjects);
        if nodes.len() < 2 {
            return Ok(Constraints::default());
        }
        let pins = rollout.taken_stops().flat_map(|stop| stop.pins.iter()).map(|(_, _, pin)| pin);
        let from = oldest(pins.chain([&self.stable]));
        trees::read_change(self.view, self.name, &from, &rollout.to, |change| {
            let mut constraints = Constraints::default();
            for node in nodes {
                for (service, constraint) in change.constraints_on(&self.view.spec(node))? {
                    let found = match constraint {
                        Constraint::Migration => &mut constraints.migrating,
                        Constraint::Password => &mut constraints.passwords,
                        Constraint::Departure => &mut constraints.leaving,
                    };
                    if subjects.contains(&service, &node.name) {
                        found.insert(&service, &node.name);
                    }
                }
            }
            Ok(constraints)
        })
    }

    /// Gives a new rollout its rings.
    pub(super) fn form_rings(
        &self,
        rollout: &mut Rollout,
        policy: Option<&RolloutPolicy>,
        observed: &Observed,
        first: &BTreeSet<NodeName>,
        last: &BTreeSet<NodeName>,
    ) -> Result<()> {
        let traits = trees::traits(self.view, self.name, &self.stable)?;
        rollout.has_default_rings = policy.is_none();
        rollout.rings = plan::rings(policy, &traits, rollout, first, last);
        if self.counts_readers()? {
            let unplaced = &self.nodes_without_services(observed) - &rollout.subjects().nodes();
            let end = rollout.rings.len() - 1;
            plan::move_to(&mut rollout.rings, end, &unplaced);
        }
        let importance = self.importance()?;
        proof::fill_first_ring(rollout, observed, &importance);
        if policy.is_some() {
            return Ok(());
        }

        // The first of the default rings has no nodes of its own.
        rollout.borrowed = Subjects::default();
        let late = &(&rollout.excused.nodes() | &rollout.together.nodes()) | last;
        let mut candidates: Vec<NodeName> = rollout.rings.iter().skip(1).flat_map(|ring| ring.nodes.clone()).collect();
        candidates.retain(|node| observed.nodes.contains_key(node) && !late.contains(node));
        candidates.sort_by_key(|node| importance[node]);
        // An address needs a node that can take it, so its possible owners are split too.
        let owners: Vec<NodeName> =
            candidates.iter().filter(|node| importance[*node].may_own_address).cloned().collect();
        let early = &owners[..owners.len() / 2];
        candidates.sort_by_key(|node| !early.contains(node));
        plan::insert_half(rollout, &candidates);
        Ok(())
    }
}

/// The subjects of each [`Constraint`].
#[derive(Default)]
struct Constraints {
    migrating: Subjects,
    passwords: Subjects,
    leaving: Subjects,
}
