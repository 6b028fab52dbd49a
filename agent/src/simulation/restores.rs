//! The promises about a restore of the cluster: nodes go back, and keep exactly the values that the servers have lost.
//!
//! The simulated leader stores no values, so the [`Vault`] says which ones it would have.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;

use ec_wire::HeldSecret;
use ecconfigd_replica::in_process::Leader;

use super::model::{at, is_lost, require, tree, version_in};
use super::node::{Node, value_of};
use super::{Promise, Violation};
use crate::rescue::{Inquiry, Question};

/// Where the values of the only secret should be.
pub(super) struct Vault {
    /// The versions that the servers have, each with the epoch in which it was set.
    pub(super) stored: BTreeMap<String, u64>,
    /// By node.
    owed: BTreeMap<String, Owed>,
}

/// What a node must have rescued.
#[derive(Default)]
struct Owed {
    /// That of the last target which has reached the node.
    epoch: u64,
    versions: BTreeSet<String>,
}

/// Answers an agent's question which values are lost.
pub(super) struct Answers<'a> {
    /// `None` while the connection is lost.
    pub(super) leader: Option<&'a Leader>,
    pub(super) vault: &'a Vault,
    pub(super) broken: Option<Promise>,
}

/// Checks a connected node that has tried its target.
pub(super) fn check_restored(leader: &Leader, node: &Node) -> Result<(), Violation> {
    let accepted = node.record().accepted();
    let has_reason = node.record().rejected.is_some() || !node.way_back().went_back().is_empty();
    let runs_lost = accepted.distinct().into_iter().any(|heads| is_lost(leader, heads));
    require(has_reason || !runs_lost, Promise::Restore, || format!("{} still runs {accepted:?}", node.name))
}

impl Vault {
    pub(super) fn new(first_version: String) -> Self {
        Self { stored: BTreeMap::from([(first_version, 0)]), owed: BTreeMap::new() }
    }

    /// Notes that a node gets its target. Call it before the node acts on that.
    pub(super) fn note_target(&mut self, leader: &Leader, node: &Node) {
        let mut owed = self.owed.remove(&node.name).unwrap_or_default();
        if owed.epoch != leader.view().epoch() {
            owed.epoch = leader.view().epoch();
            owed.versions.extend(node.versions_in("secrets"));
        }
        owed.versions.retain(|version| self.lacks(leader, &node.name, version));
        self.owed.insert(node.name.clone(), owed);
    }

    /// Checks what a node has below `rescued` after an attempt.
    pub(super) fn check(&self, leader: &Leader, node: &Node) -> Result<(), Violation> {
        let name = &node.name;
        for version in self.owed.get(name).into_iter().flat_map(|owed| &owed.versions) {
            let path = node.dir.join(format!("data/rescued/pw@{version}"));
            let is_saved = std::fs::read_to_string(&path).is_ok_and(|value| value == value_of(version));
            require(is_saved, Promise::Rescue, || format!("{name} has not saved {version}"))?;
            let mode = path.metadata().unwrap().permissions().mode() & 0o777;
            require(mode == 0o600, Promise::Rescue, || format!("{name} has saved {version} with the mode {mode:o}"))?;
        }
        // Without an answer of the servers, a node saves all values.
        for version in node.versions_in("rescued").into_iter().filter(|_| node.is_connected) {
            require(self.lacks(leader, name, &version), Promise::Leftover, || format!("{name} keeps {version}"))?;
        }
        Ok(())
    }

    /// Whether the servers have lost a version, and have given the node no value since the restore.
    fn lacks(&self, leader: &Leader, node: &str, version: &str) -> bool {
        if self.stored.contains_key(version) {
            return false;
        }
        let target = leader.target(&node.parse().unwrap()).unwrap().target;
        let files = tree(leader, 0, at(&target.repos)[0]);
        self.stored[version_in(&files)] < leader.view().epoch()
    }
}

impl Inquiry for Answers<'_> {
    async fn lost(&self, question: Question<'_>) -> Option<Vec<HeldSecret>> {
        let leader = self.leader?;
        let mut lost = question.held.to_vec();
        match self.broken {
            Some(Promise::Rescue) => lost.clear(),
            Some(Promise::Leftover) => {}
            _ => lost.retain(|secret| self.vault.lacks(leader, question.node, &secret.version)),
        }
        Some(lost)
    }
}
