//! Which services keep what a stopped rollout has brought.
//!
//! All nodes get the target of before. On a node that the rollout has reached, a changed service stays as it is, unless a
//! commit that is taken back has changed it there, or its other commits tie it to such a service. The working copy with
//! all its readers counts as one service.
//!
//! Invariant: the record only allows a service to stay. An agent that does not run the revisions does not get them.
//!
//! All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::Overlay;
use ec_wire::changes::WORKING_COPY;
use ec_wire::report::Report;

use super::carried;
use crate::entry::{
    CarriedRecord, NodeName, NodeRecord, Op, RepoName, Rollout, RolloutRecord, StayingRecord, TargetRecord,
};
use crate::error::Result;
use crate::revisions::changes::{self, Commit, is_partial};
use crate::revisions::history::{counts_at, open_changes};
use crate::revisions::trees::{self, Heads};
use crate::revisions::{revert, undoing};
use crate::state::{State, View};
use crate::verdict::evidence::AGENT;

/// Revisions with their repositories.
pub(super) type Revisions = BTreeSet<(RepoName, u64)>;

/// Names of services by node.
type Services = BTreeMap<NodeName, BTreeSet<String>>;

/// The nodes of one subcluster.
pub(super) struct Staying<'a> {
    pub(super) state: &'a State,
    pub(super) view: &'a View,
    pub(super) subcluster: &'a RepoName,
}

impl Staying<'_> {
    /// Records what stays when a rollout stops. `decided` are the revisions that the same entry takes back.
    pub(super) fn stop(&self, record: &mut CarriedRecord, rollout: &Rollout, decided: &Revisions) -> Result<()> {
        if !is_partial(self.state, self.view, self.subcluster, &rollout.from)? {
            return Ok(());
        }
        let nodes = self.reached_by(rollout)?;
        record.staying.retain(|node, _| !nodes.contains(node));
        self.narrow(record, decided)?;

        let reached = &rollout.target.repos;
        let taken_back = self.taken_back(reached, decided)?;
        for (node, services) in self.services(&nodes, reached, &taken_back)? {
            record.staying.insert(node, StayingRecord { reached: reached.clone(), services });
        }
        record.taken_back = self.all_taken_back(record, decided)?;
        Ok(())
    }

    /// Returns the operations with which further services go back, if more is taken back while no rollout runs.
    pub(super) fn revise(&self, rollouts: &RolloutRecord) -> Result<Option<Vec<Op>>> {
        let mut record = carried::of(self.view, self.subcluster);
        let decided = Revisions::new();
        if self.all_taken_back(&record, &decided)?.is_subset(&record.taken_back) {
            return Ok(None);
        }
        self.narrow(&mut record, &decided)?;
        record.taken_back = self.all_taken_back(&record, &decided)?;

        // The new serial tells agents to try the same revisions again.
        let usual = &self.view.targets[self.subcluster].record;
        let renewal = Op::SetRollout {
            subcluster: self.subcluster.clone(),
            expected: rollouts.version,
            record: Some(Box::new(RolloutRecord { version: rollouts.version + 1, newest: rollouts.newest.clone() })),
            target: Some(TargetRecord { serial: usual.serial + 1, repos: usual.repos.clone() }),
        };
        Ok(Some([renewal].into_iter().chain(carried::set(self.view, self.subcluster, record)).collect()))
    }

    /// Returns the nodes that may run the revisions of a rollout.
    fn reached_by(&self, rollout: &Rollout) -> Result<Vec<NodeName>> {
        let commits = changes::commits(self.state, self.view, &rollout.from, &rollout.target.repos)?;
        let has_revert = commits.iter().flatten().any(Commit::is_cancelled);
        let mut nodes = Vec::new();
        for node in self.view.nodes.values().filter(|node| node.subcluster == *self.subcluster) {
            let stored = self.state.report(&node.name, AGENT)?;
            let report = stored.and_then(|stored| Report::from_stored(&stored.json));
            let tried = report.and_then(|report| trees::heads_of(node, &report.progress.repos));
            // A node that was away may still run what that revert undoes. For it, the earlier decision stands.
            let has_missed_it = has_revert && tried.as_ref() != Some(&rollout.target.repos);
            if rollout.ring_of(&node.name) < rollout.active() && !has_missed_it {
                nodes.push(node.name.clone());
            }
        }
        Ok(nodes)
    }

    /// Removes the services that have to go back by now.
    fn narrow(&self, record: &mut CarriedRecord, decided: &Revisions) -> Result<()> {
        for (reached, nodes) in by_revisions(record) {
            let taken_back = self.taken_back(&reached, decided)?;
            if taken_back.is_subset(&record.taken_back) {
                continue;
            }
            let left = self.services(&nodes, &reached, &taken_back)?;
            for (node, staying) in record.staying.iter_mut().filter(|(node, _)| nodes.contains(node)) {
                staying.services.retain(|name| left.get(node).is_some_and(|left| left.contains(name)));
            }
        }
        record.staying.retain(|_, staying| !staying.services.is_empty());
        Ok(())
    }

    fn all_taken_back(&self, record: &CarriedRecord, decided: &Revisions) -> Result<Revisions> {
        let mut all = Revisions::new();
        for (reached, _) in by_revisions(record) {
            all.extend(self.taken_back(&reached, decided)?);
        }
        Ok(all)
    }

    /// Returns the revisions that count at `reached`, and that are reverted, corrected or undone since, or are going to be.
    fn taken_back(&self, reached: &Heads, decided: &Revisions) -> Result<Revisions> {
        let Self { state, view, .. } = *self;
        let mut taken_back = Revisions::new();
        for (repo, head) in reached {
            let after = self.usual().get(repo).map_or(0, |usual| usual.revision);
            let range = (after, head.revision);
            let mut open: BTreeSet<u64> =
                open_changes(state, view, repo, range)?.iter().map(|one| one.revision).collect();
            for (undone, _) in undoing::undone_later(state, view, repo, range)? {
                open.remove(&undone);
            }
            let is_own = |node: &NodeName| view.nodes.get(node).is_some_and(|node| node.subcluster == *self.subcluster);
            for correction in view.corrections.iter().filter(|(node, _)| is_own(node)).flat_map(|(_, all)| all) {
                if correction.repo == *repo && correction.by > head.revision {
                    open.remove(&correction.revision);
                }
            }
            open.retain(|revision| !decided.contains(&(repo.clone(), *revision)));
            open.retain(|revision| !view.reverts.reverts.iter().any(|owed| owed.includes(repo, *revision)));

            for revision in (after + 1..=head.revision).filter(|revision| !open.contains(revision)) {
                if counts_at(state, view, repo, revision, head.revision)? {
                    taken_back.insert((repo.clone(), revision));
                }
            }
        }
        Ok(taken_back)
    }

    /// Returns the services that may stay at `reached`. Nodes without any are missing.
    fn services(&self, nodes: &[NodeName], reached: &Heads, taken_back: &Revisions) -> Result<Services> {
        let Self { state, view, subcluster } = *self;
        let records = nodes.iter().filter_map(|node| view.nodes.get(node).map(AsRef::as_ref));
        let records: Vec<&NodeRecord> = records.filter(|record| record.subcluster == *subcluster).collect();
        let mut commits = changes::commits(state, view, self.usual(), reached)?.unwrap_or_default();
        commits.retain(|commit| !commit.is_cancelled());
        let is_taken_back = |commit: &Commit| commit.revisions().any(|revision| taken_back.contains(&revision));
        if commits.iter().all(is_taken_back) {
            return Ok(Services::new());
        }

        // What the commits that are taken back have changed, and what ties other services to that.
        let mut going_back = self.changed_by_revert(&records, reached, taken_back)?;
        let mut ties = Vec::new();
        for commit in &commits {
            let changed =
                changes::changed_with_working_copy(view, subcluster, &records, &commit.before, &commit.after)?;
            for (node, services) in changed.iter().filter(|_| is_taken_back(commit)) {
                going_back.entry(node.clone()).or_default().extend(services.iter().cloned());
            }
            ties.push(changed);
        }
        add_tied(&mut going_back, &ties);

        // The members of DuraVIP agree on one configuration.
        let members = trees::changed_members(view, subcluster, self.usual(), reached)?;
        if members.iter().any(|member| going_back.get(member).is_some_and(|back| back.contains(WORKING_COPY))) {
            for member in members {
                going_back.entry(member).or_default().insert(WORKING_COPY.to_owned());
            }
            add_tied(&mut going_back, &ties);
        }

        let mut staying = changes::changed_with_working_copy(view, subcluster, &records, self.usual(), reached)?;
        for (node, services) in &mut staying {
            services.retain(|name| going_back.get(node).is_none_or(|back| !back.contains(name)));
        }
        staying.retain(|_, services| !services.is_empty());
        Ok(staying)
    }

    /// Returns the services that the revert changes at `reached`. A later commit may have begun to use what it undoes.
    fn changed_by_revert(&self, nodes: &[&NodeRecord], reached: &Heads, taken_back: &Revisions) -> Result<Services> {
        let mut reverts = BTreeMap::new();
        for (repo, head) in reached {
            let mut records = Vec::new();
            for (_, revision) in taken_back.iter().filter(|(other, _)| other == repo) {
                records.extend(self.state.revision(repo, *revision)?);
            }
            if let Ok(change) = revert::reverted_on(self.state, self.view, repo, &records, *head)? {
                reverts.insert(repo.clone(), change);
            }
        }
        let (written, paths) = revert::in_memory(reverts.iter());
        let before = trees::files(self.view, self.subcluster, reached)?;
        let after =
            Overlay::new(trees::files(self.view, self.subcluster, reached)?, written, paths.iter().map(String::as_str));
        changes::on_nodes(self.view, nodes, &before, &after, &paths.iter().cloned().collect())
    }

    /// The revisions that all nodes have.
    fn usual(&self) -> &Heads {
        &self.view.targets[self.subcluster].record.repos
    }
}

/// Adds the services that a commit changes together with one of these, also through further commits.
fn add_tied(going_back: &mut Services, commits: &[Services]) {
    for (node, back) in going_back {
        let mut ties: Vec<&BTreeSet<String>> = commits.iter().filter_map(|changed| changed.get(node)).collect();
        while let Some(at) = ties.iter().position(|tied| !tied.is_disjoint(back)) {
            back.extend(ties.swap_remove(at).iter().cloned());
        }
    }
}

/// Groups the nodes by the revisions that have reached them.
fn by_revisions(record: &CarriedRecord) -> Vec<(Heads, Vec<NodeName>)> {
    let mut groups: Vec<(Heads, Vec<NodeName>)> = Vec::new();
    for (node, staying) in &record.staying {
        match groups.iter_mut().find(|(reached, _)| *reached == staying.reached) {
            Some((_, nodes)) => nodes.push(node.clone()),
            None => groups.push((staying.reached.clone(), vec![node.clone()])),
        }
    }
    groups
}
