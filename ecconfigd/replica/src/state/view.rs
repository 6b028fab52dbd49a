//! The view: an immutable snapshot of the replicated state for readers.
//!
//! It is replaced atomically after a batch of entries is applied and committed, so a reader that holds it
//! sees all repositories, refs and targets at the same log index. Applying changes a copy, which shares the
//! unchanged parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ec_wire::report::{Report, RolledBack};
use ec_wire::spec::{Declarations, NodeSpec};
use repos::{RefMap, Store};

use crate::entry::{
    AGENT, Announcement, AuthorityRecord, BackupRecord, Head, KeyRecord, MemberRecord, NodeName, NodeRecord,
    PoolMemberRecord, PoolRecord, RebuildRecord, RefusedRecord, RepoName, RepoRecord, ReportRecord, RestoreRecord,
    Rollout, RolloutsRecord, TargetRecord,
};
use crate::environment::Environment;
use crate::raft::{LogId, StoredMembership};
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::watch::{SubclusterTargets, TargetEvent};

/// A repository at the view's log index.
#[derive(Clone)]
pub struct RepoView {
    pub record: Arc<RepoRecord>,
    pub refs: Arc<RefMap>,
    /// The objects. Unlike the rest it is no snapshot: later entries add objects.
    pub store: Store,
}

impl RepoView {
    /// The commits and other objects that refs point to, each once.
    pub(crate) fn tips(&self) -> Vec<repos::Oid> {
        let tips: std::collections::BTreeSet<repos::Oid> = self.refs.values().copied().collect();
        tips.into_iter().collect()
    }
}

/// The frequently read part of the state, at one log index. [`super::State`] reads the rest from the
/// database.
#[derive(Clone)]
pub struct View {
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last membership of the Raft group.
    pub membership: StoredMembership,
    /// The running hash of all writes.
    pub hash: [u8; 32],
    /// The cluster clock at `at`.
    pub clock_ms: u64,
    /// When the view was created, by this node's monotonic clock. Not replicated: it lets the cluster clock
    /// advance between entries.
    pub at: Duration,
    pub(super) environment: Arc<dyn Environment>,
    /// The cluster's name; empty before it is initialized.
    pub cluster: String,
    /// Incremented by every change of an account or token.
    pub accounts: u64,
    /// The cluster version.
    pub version: u32,
    /// The node that the leadership is pinned to.
    pub pin: Option<NodeName>,
    /// The CA and its rotation; `None` before the first rotation.
    pub authority: Option<Arc<AuthorityRecord>>,
    /// The latest keys of each node, oldest first.
    pub keys: Arc<BTreeMap<NodeName, Arc<[KeyRecord]>>>,
    /// Of machines that were removed or replaced, oldest first.
    pub refused: Arc<Vec<RefusedRecord>>,
    /// The scheduled backups.
    pub backup: Arc<BackupRecord>,
    /// The servers that make them.
    pub backup_servers: Arc<BTreeSet<NodeName>>,
    /// The restores from backups, in order.
    pub restores: Arc<Vec<RestoreRecord>>,
    /// The newest rebuild of each server that had one.
    pub rebuilds: Arc<BTreeMap<NodeName, RebuildRecord>>,
    pub repos: Arc<BTreeMap<RepoName, RepoView>>,
    pub nodes: Arc<BTreeMap<NodeName, Arc<NodeRecord>>>,
    pub pools: Arc<BTreeMap<String, Arc<PoolRecord>>>,
    pub pool_members: Arc<BTreeMap<NodeName, Arc<PoolMemberRecord>>>,
    /// The services that the agents report. Nodes without any are missing.
    pub declarations: Arc<BTreeMap<NodeName, Arc<Declarations>>>,
    /// The unconfirmed revisions that nodes have rolled back by themselves.
    pub went_back: Arc<BTreeMap<NodeName, Vec<RolledBack>>>,
    /// The files that were edited by hand, for the nodes that have any.
    pub edited: Arc<BTreeMap<NodeName, Vec<String>>>,
    /// The desired members of the Raft group.
    pub members: Arc<BTreeMap<NodeName, Arc<MemberRecord>>>,
    /// The stable revisions by subcluster: the target of the nodes that no running rollout has reached, without their pins.
    pub targets: Arc<BTreeMap<RepoName, Arc<TargetEvent>>>,
    /// Subclusters whose nodes get new revisions in rollouts.
    pub rollouts: Arc<BTreeMap<RepoName, Arc<RolloutsRecord>>>,
    /// The targets of the rings that a running rollout has reached, without their pins.
    pub ahead: Arc<BTreeMap<RepoName, Arc<TargetEvent>>>,
    /// The requests whose commits will need a confirmation.
    pub announcements: Arc<Vec<Announcement>>,
}

/// The clock by which the cluster clock advances between entries.
pub(super) fn instant(environment: &dyn Environment) -> Duration {
    #[cfg(test)]
    if mutants::is_on(Mutant::WallClock) {
        return Duration::from_millis(environment.wall_ms());
    }
    environment.monotonic()
}

/// Replaces what a node has, without a copy of the map if that is the same.
fn replace<T: Clone + PartialEq>(all: &mut Arc<BTreeMap<NodeName, T>>, node: &NodeName, value: Option<T>) {
    if all.get(node) == value.as_ref() {
        return;
    }
    let all = Arc::make_mut(all);
    match value {
        Some(value) => all.insert(node.clone(), value),
        None => all.remove(node),
    };
}

impl View {
    pub(super) fn empty(environment: Arc<dyn Environment>) -> View {
        View {
            applied: None,
            membership: StoredMembership::default(),
            hash: [0; 32],
            clock_ms: 0,
            at: instant(&*environment),
            environment,
            cluster: String::new(),
            accounts: 0,
            version: ec_wire::version::FIRST,
            pin: None,
            authority: None,
            keys: Arc::default(),
            refused: Arc::default(),
            backup: Arc::default(),
            backup_servers: Arc::default(),
            restores: Arc::default(),
            rebuilds: Arc::default(),
            repos: Arc::default(),
            nodes: Arc::default(),
            pools: Arc::default(),
            pool_members: Arc::default(),
            declarations: Arc::default(),
            went_back: Arc::default(),
            edited: Arc::default(),
            members: Arc::default(),
            targets: Arc::default(),
            rollouts: Arc::default(),
            ahead: Arc::default(),
            announcements: Arc::default(),
        }
    }

    /// Takes over what an agent reports about its node's services.
    pub(super) fn note_report(&mut self, report: &ReportRecord) {
        if report.program == AGENT {
            self.set_plan(&report.node, Report::from_stored(&report.json));
        }
    }

    /// Forgets what a node has reported.
    pub(super) fn forget_reports(&mut self, node: &NodeName) {
        self.set_plan(node, None);
    }

    fn set_plan(&mut self, node: &NodeName, report: Option<Report>) {
        let edited = report.as_ref().map(|report| report.progress.edited_files());
        replace(&mut self.edited, node, edited.filter(|all| !all.is_empty()));
        let (mut declarations, went_back) =
            report.map(|report| (report.declarations, report.went_back)).unwrap_or_default();
        config_plan::complete_bare_directories(&mut declarations);
        replace(&mut self.declarations, node, Some(Arc::new(declarations)).filter(|all| !all.is_empty()));
        replace(&mut self.went_back, node, Some(went_back).filter(|all| !all.is_empty()));
    }

    /// The running rollout of a subcluster. It may be paused.
    pub fn rollout(&self, subcluster: &RepoName) -> Option<&Rollout> {
        self.rollouts.get(subcluster)?.running.as_ref()
    }

    /// Returns the revisions of a repository that wait for a confirmation, once for each subcluster.
    pub(crate) fn unconfirmed_revisions<'a>(&'a self, repo: &'a RepoName) -> impl Iterator<Item = u64> {
        let waiting = self.rollouts.values().flat_map(|record| record.waiting());
        waiting
            .flat_map(|confirmation| &confirmation.revisions)
            .filter(move |(own, _)| own == repo)
            .map(|(_, revision)| *revision)
    }

    pub(crate) fn announcement(&self, user: &str, key: &str) -> Option<&Announcement> {
        self.announcements.iter().find(|known| known.is_for(user, key))
    }

    /// Returns the revisions of a repository that nodes of a subcluster may run or return to.
    pub(crate) fn live_heads(&self, subcluster: &RepoName, repo: &RepoName) -> BTreeMap<u64, Head> {
        let stable = self.targets.get(subcluster).and_then(|target| target.record.repos.get(repo).copied());
        let others = self.rollouts.get(subcluster).into_iter().flat_map(|record| record.heads_in(repo));
        others.chain(stable).map(|head| (head.revision, head)).collect()
    }

    /// What the plan of a node depends on beside the tree.
    pub fn spec(&self, node: &NodeRecord) -> NodeSpec {
        let declarations = self.declarations.get(&node.name).cloned().unwrap_or_default();
        NodeSpec::new(node.name.as_str(), node.subcluster.as_str(), declarations)
    }

    /// The nodes that get a repository. A node's report counts for its own subcluster and `global` only.
    pub fn specs(&self, repo: &RepoName) -> Vec<NodeSpec> {
        let nodes = self.nodes.values().filter(|node| repo.is_global() || node.subcluster == *repo);
        nodes.map(|node| self.spec(node)).collect()
    }

    pub fn pool_of(&self, node: &NodeName) -> Option<&Arc<PoolRecord>> {
        self.pools.get(&self.pool_members.get(node)?.pool)
    }

    pub fn members_of_pool<'a>(&'a self, pool: &'a str) -> impl Iterator<Item = &'a Arc<PoolMemberRecord>> {
        self.pool_members.values().filter(move |member| member.pool == pool)
    }

    /// Whether this is the name of a present or former member of a pool.
    pub fn is_named_by_pool(&self, node: &NodeName) -> bool {
        self.pools.values().any(|pool| pool.has_named(node.as_str()))
    }

    pub fn clock_now_ms(&self) -> u64 {
        let since = instant(&*self.environment).saturating_sub(self.at);
        self.clock_ms.saturating_add(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    pub fn head(&self, repo: &RepoName) -> Option<Head> {
        self.repos.get(repo).map(|repo| repo.record.head)
    }

    /// The frozen repositories of a subcluster's target: its own, `global`, both or none.
    pub fn frozen(&self, subcluster: &RepoName) -> Vec<RepoName> {
        let frozen = |name: &&RepoName| self.repos.get(*name).is_some_and(|repo| repo.record.frozen);
        [subcluster, &RepoName::global()].into_iter().filter(frozen).cloned().collect()
    }

    /// The newest revisions of a subcluster's repository and of `global`.
    pub fn target_heads(&self, subcluster: &RepoName) -> BTreeMap<RepoName, Head> {
        let head = |repo: &RepoName| self.head(repo).filter(|head| head.revision > 0).map(|head| (repo.clone(), head));
        [subcluster, &RepoName::global()].into_iter().filter_map(head).collect()
    }

    pub fn targets_of(&self, subcluster: &RepoName) -> Option<SubclusterTargets> {
        let usual = self.targets.get(subcluster)?.clone();
        Some(SubclusterTargets {
            usual,
            ahead: self.ahead.get(subcluster).cloned(),
            record: self.rollouts.get(subcluster)?.clone(),
        })
    }

    /// Takes over a subcluster's rollouts, with the target of the rings that a running one has reached.
    pub(super) fn set_rollouts(&mut self, subcluster: &RepoName, record: RolloutsRecord) {
        let ahead = record.running.as_ref().map(|rollout| {
            let target = TargetRecord { serial: rollout.serial, repos: rollout.to.clone() };
            TargetEvent::new(target, self.frozen(subcluster))
        });
        match ahead {
            Some(ahead) => drop(Arc::make_mut(&mut self.ahead).insert(subcluster.clone(), ahead)),
            None => drop(Arc::make_mut(&mut self.ahead).remove(subcluster)),
        }
        Arc::make_mut(&mut self.rollouts).insert(subcluster.clone(), Arc::new(record));
    }

    /// The Raft id of a node in the current membership.
    pub fn raft_id(&self, node: &NodeName) -> Option<u64> {
        self.membership.membership().nodes().find(|(_, member)| member.name == node.as_str()).map(|(id, _)| *id)
    }

    /// The epoch that began with the last restore from a backup; 0 without any.
    pub fn epoch(&self) -> u64 {
        self.restores.last().map_or(0, |restore| restore.epoch)
    }

    /// The index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }
}
