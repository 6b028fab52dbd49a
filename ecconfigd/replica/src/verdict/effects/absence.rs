//! Whether a deployment, or a wait with `--allow-absent`, can do without its silent nodes.
//!
//! A node is absent if it was silent before it could get any of the changes. Its silence is then no evidence against
//! them. It is none for them either, so other nodes have to prove each changed service.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::NodeHealth;

use super::{Effects, Judged, Scope};
use crate::entry::{NodeName, RepoName, RevisionRecord};
use crate::error::Result;
use crate::verdict::{Outcome, Subject};

impl Effects<'_> {
    /// Returns the nodes that a wait for a revision can do without, and a line for each service that they leave unproven.
    pub fn absence(
        self,
        all: &[Judged<'_>],
        (repo, revision): (&RepoName, u64),
        scope: Scope,
    ) -> Result<(BTreeSet<NodeName>, Vec<String>)> {
        let mut absent = BTreeSet::new();
        for judged in all.iter().filter(|judged| judged.health() == NodeHealth::Silent) {
            // For the whole node, each revision that it has not accepted may have silenced it.
            let runs = judged.follower.evidence.runs().get(repo.as_str()).filter(|_| scope == Scope::WholeNodes);
            let first = runs.map_or(revision, |head| revision.min(head.revision + 1));
            if self.is_absent(judged, &self.state.revisions(repo, first, revision)?) {
                absent.insert(judged.follower.node.name.clone());
            }
        }
        let unproven = match self.state.revision(repo, revision)?.filter(|_| !absent.is_empty()) {
            Some(change) => self.unproven_services(all, &change, revision)?,
            None => Vec::new(),
        };
        Ok((absent, unproven))
    }

    /// `changes` are those that have yet to be proven, oldest first.
    pub fn is_absent(self, judged: &Judged<'_>, changes: &[RevisionRecord]) -> bool {
        if judged.health() != NodeHealth::Silent {
            return false;
        }
        let Some(change) = changes.first() else { return true };
        // In a ring, an agent installs nothing before the servers have stored its report.
        let tried = judged.follower.evidence.tried().and_then(|tried| tried.get(change.repo.as_str()));
        tried.is_none_or(|head| head.revision < change.revision)
    }

    /// Returns a line for each service that has changed from `first_change` to `revision`, and that the silent nodes leave
    /// without enough evidence.
    pub fn unproven_services(
        self,
        all: &[Judged<'_>],
        first_change: &RevisionRecord,
        revision: u64,
    ) -> Result<Vec<String>> {
        // The working copy has changed, even if no service has.
        if all.iter().all(|judged| judged.health() != NodeHealth::Healthy) {
            return Ok(vec!["no node has proven the change".to_owned()]);
        }
        let repo = &first_change.repo;
        let before = self.head_at(repo, first_change.revision - 1)?;
        let after = self.head_at(repo, revision)?;
        let mut changed_on: BTreeMap<String, Vec<&Judged<'_>>> = BTreeMap::new();
        for judged in all {
            let node = &judged.follower.node;
            let mut to = self.state.view().target_heads(&node.subcluster);
            let mut from = to.clone();
            to.insert(repo.clone(), after);
            from.insert(repo.clone(), before);
            for service in self.changed_services(node, &from, &to)? {
                changed_on.entry(service).or_default().push(judged);
            }
        }
        Ok(changed_on.iter().filter_map(|(service, changed)| lack_of_evidence(service, changed, all)).collect())
    }
}

/// `changed` are those of all nodes on which the service changes.
fn lack_of_evidence(service: &str, changed: &[&Judged<'_>], all: &[Judged<'_>]) -> Option<String> {
    let mut nodes = 0;
    let mut silent = 0;
    for judged in all {
        let is_changed = changed.iter().any(|other| other.follower.node.name == judged.follower.node.name);
        if is_changed || judged.follower.evidence.services().contains_key(service) {
            nodes += 1;
            silent += usize::from(judged.health() == NodeHealth::Silent);
        }
    }
    if silent == 0 {
        return None;
    }
    let proves = |judged: &&Judged<'_>| {
        judged.health() == NodeHealth::Healthy
            && judged.verdict.get(&Subject::named(service)) != Some(&Outcome::WasDown)
    };
    if !changed.iter().any(proves) {
        return Some(format!("no node has proven the change of {service}"));
    }
    (2 * silent > nodes).then(|| format!("{silent} of the {nodes} nodes with {service} are silent"))
}
