//! What the first ring has to prove, and the nodes that it borrows for that.
//!
//! A canary that has its own version of a file, or that is updated by hand, is healthy whatever the change is. So the first ring
//! needs a node for each service of each commit. It gets a further one when its own turn out to be unable to try the change.

use std::collections::{BTreeMap, BTreeSet};

use super::excuses::{Condition, condition};
use super::observation::{Observations, Observed, Standing};
use super::plan::move_to;
use super::subcluster::Subcluster;
use crate::entry::{NodeKind, NodeName, Rollout, Subjects};
use crate::error::Result;
use crate::revisions::trees;

pub(super) type Importance = BTreeMap<NodeName, Roles>;

/// What depends on a node. The least important node is borrowed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Roles {
    is_in_pool: bool,
    pub(super) may_own_address: bool,
    is_server: bool,
}

/// One commit's change of one service, which nodes of later rings are going to load.
pub(super) struct Duty {
    pub(super) service: String,
    /// Those that count, and can test it.
    nodes: Vec<NodeName>,
}

impl Duty {
    pub(super) fn in_first_ring<'a>(&'a self, rollout: &'a Rollout) -> impl Iterator<Item = &'a NodeName> {
        self.nodes.iter().filter(|node| rollout.ring_of(node) == 0)
    }

    pub(super) fn subjects(&self) -> Subjects {
        self.nodes.iter().map(|node| (self.service.as_str(), node)).collect()
    }

    fn borrowable<'a>(&'a self, rollout: &'a Rollout) -> impl Iterator<Item = &'a NodeName> {
        self.nodes.iter().filter(|node| rollout.ring_of(node) > 0 && rollout.together.on(node).next().is_none())
    }
}

/// Returns those with the fewest nodes first, whose nodes may serve the others too.
pub(super) fn duties(rollout: &Rollout, observed: &Observed) -> Vec<Duty> {
    let mut duties = Vec::new();
    for change in &rollout.changes {
        for (service, nodes) in change.subjects.by_service() {
            let can_test = |node: &&NodeName| {
                observed.nodes.contains_key(*node)
                    && !rollout.excused.contains(service, node)
                    && !change.hidden.contains(service, node)
            };
            let mut testers = vec![nodes.iter().filter(can_test).cloned().collect::<Vec<_>>()];
            for hidden in change.hidden_by_layer.iter().filter(|hidden| !hidden.is_empty()) {
                let seeing = testers[0].iter().filter(|node| !hidden.contains(service, node));
                testers.push(seeing.cloned().collect());
            }
            duties.extend(testers.into_iter().map(|nodes| Duty { service: service.to_owned(), nodes }));
        }
    }
    duties.retain(|duty| {
        let is_at_stake = duty.nodes.iter().any(|node| rollout.ring_of(node) > 0);
        let can_be_met = duty.in_first_ring(rollout).chain(duty.borrowable(rollout)).next().is_some();
        is_at_stake && can_be_met
    });
    duties.sort_by_key(|duty| duty.nodes.len());
    duties
}

/// Gives the first ring of a new rollout a node for each duty, and leaves out the rings without nodes.
pub(super) fn fill_first_ring(rollout: &mut Rollout, observed: &Observed, importance: &Importance) {
    // A ring that is left out makes another one the first.
    loop {
        for duty in duties(rollout, observed) {
            if duty.in_first_ring(rollout).next().is_none() {
                borrow(rollout, &duty, importance, |_| true);
            }
        }
        let count = rollout.rings.len();
        rollout.rings.retain(|ring| !ring.nodes.is_empty());
        if rollout.rings.len() == count {
            return;
        }
    }
}

/// Gives the first ring a node that works for each duty that its own nodes cannot meet. Returns whether it has got any.
pub(super) fn replace_unable(
    rollout: &mut Rollout,
    observed: &Observed,
    nodes: &Observations,
    importance: impl FnOnce() -> Result<Importance>,
) -> Result<bool> {
    let is_unmet = |duty: &Duty| {
        let is_unable = |node| nodes.get(node).is_none_or(|seen| seen.standing(&duty.service) == Standing::Unable);
        duty.in_first_ring(rollout).all(is_unable)
    };
    let unmet: Vec<Duty> = duties(rollout, observed).into_iter().filter(is_unmet).collect();
    if unmet.is_empty() {
        return Ok(false);
    }
    let importance = importance()?;
    let before = rollout.rings[0].nodes.clone();
    for duty in &unmet {
        if duty.in_first_ring(rollout).all(|node| before.contains(node)) {
            borrow(rollout, duty, &importance, |node| {
                condition(&observed.nodes[node], &duty.service) == Condition::Works
            });
        }
    }
    let has_borrowed = rollout.rings[0].nodes != before;
    if has_borrowed {
        rollout.rings.retain(|ring| !ring.nodes.is_empty());
    }
    Ok(has_borrowed)
}

fn borrow(rollout: &mut Rollout, duty: &Duty, importance: &Importance, is_fit: impl Fn(&NodeName) -> bool) {
    let fit = duty.borrowable(rollout).filter(|node| is_fit(node));
    let Some(node) = fit.min_by_key(|node| (rollout.ring_of(node), importance.get(*node))).cloned() else { return };
    rollout.borrowed.insert(&duty.service, &node);
    move_to(&mut rollout.rings, 0, &BTreeSet::from([node]));
}

impl Subcluster<'_> {
    /// Blocks.
    pub(super) fn importance(&self) -> Result<Importance> {
        let cluster = trees::cluster_at(self.view, &self.stable)?;
        let mut importance = Importance::new();
        for node in self.nodes() {
            let may_own_address =
                cluster.nodes.get(node.name.as_str()).is_some_and(|entry| entry.duravip && !entry.witness);
            let is_in_pool = self.view.pool_members.contains_key(&node.name);
            importance.insert(
                node.name.clone(),
                Roles { is_in_pool, may_own_address, is_server: node.kind == NodeKind::Server },
            );
        }
        Ok(importance)
    }
}
