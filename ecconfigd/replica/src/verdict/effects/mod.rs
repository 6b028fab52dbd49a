//! What single revisions do to the plans of nodes: which services they change, which one a failure is attributed to,
//! and which one no node uses.
//!
//! Comparing plans may render templates, and clients that follow a revision ask ten times a second. So the results are
//! remembered for as long as the nodes declare the same services. All of it blocks.

mod absence;
mod broken_services;
mod confirmations;
mod hand_edits;
mod services;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, Mutex};

use config_plan::Impact;
use ec_wire::changes::{ChangesRequest, CommitEffect, NodeChanges};
use ec_wire::spec::Declarations;
use ec_wire::sync::locked;
use ec_wire::{BlamedRevision, FailureCause, NodeFailure};
use repos::Oid;

pub use self::verdicts::{Follower, Judged, Scope, Stages};
use crate::entry::{Head, NodeName, NodeRecord, RepoName};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads, Ties};
use crate::state::{CompactHeads, REMEMBERED, State, View, compact};
use crate::verdict::evidence::NodeEvidence;

#[derive(Clone, Copy)]
pub struct Effects<'a> {
    pub(crate) state: &'a State,
    pub(crate) known: &'a KnownEffects,
}

impl Effects<'_> {
    /// Says which commits change which services of a node.
    pub fn node_changes(self, node: &NodeRecord, request: &ChangesRequest) -> Result<NodeChanges> {
        let compare = |before: &Heads, after: &Heads| self.changed_services(node, before, after);
        revisions::node_changes(self.state, &self.state.view(), node, request, compare)
    }

    pub(crate) fn commit_effects(
        self,
        node: &NodeRecord,
        from: &Heads,
        to: &Heads,
    ) -> Result<Option<Vec<CommitEffect>>> {
        let compare = |before: &Heads, after: &Heads| self.changed_services(node, before, after);
        revisions::commit_effects(self.state, &self.state.view(), from, to, compare)
    }

    pub(crate) fn changed_services(self, node: &NodeRecord, from: &Heads, to: &Heads) -> Result<BTreeSet<String>> {
        revisions::changed_services(self.state, &self.state.view(), node, from, to)
    }

    fn impacts(self, nodes: &[&NodeRecord], from: &Heads, to: &Heads) -> Result<Vec<Arc<Impact>>> {
        revisions::impacts(self.state, &self.state.view(), nodes, from, to)
    }

    /// Returns the commits that tie services of a node to a failed one.
    fn ties(self, node: &NodeRecord, agent: &NodeEvidence, failed: &str) -> Result<Ties> {
        let (Some(held), Some(tried)) = (agent.held(), agent.tried()) else { return Ok(Ties::default()) };
        let Some(to) = revisions::heads_of(node, tried) else { return Ok(Ties::default()) };
        // The commits begin after the oldest revisions that a held service runs.
        let mut from = to.clone();
        let mut runs = Vec::new();
        for (name, service) in held {
            let Some(heads) = revisions::heads_of(node, &service.runs) else { continue };
            runs.push((name.clone(), compact(&heads)));
            for (repo, head) in heads {
                if from.get(&repo).is_some_and(|oldest| head.revision < oldest.revision) {
                    from.insert(repo, head);
                }
            }
        }
        let key = (node.name.clone(), failed.to_owned(), runs, compact(&to));
        self.known.ties.get(&self.state.view(), key, || {
            let commits = self.commit_effects(node, &from, &to)?.unwrap_or_default();
            Ok(Ties::find(failed, held, tried, &commits))
        })
    }

    /// Attributes a node's failure to the first revision that the failed service does not run, that changes its plan,
    /// and that can be reverted. If the agent names no service, any service counts.
    pub fn blame(self, node: &NodeRecord, agent: &NodeEvidence, failure: NodeFailure) -> NodeFailure {
        // A report may name revisions that a restore has lost. The failure is true all the same.
        NodeFailure { blamed: self.blamed(node, agent, &failure).unwrap_or_default(), ..failure }
    }

    fn blamed(self, node: &NodeRecord, agent: &NodeEvidence, failure: &NodeFailure) -> Result<Option<BlamedRevision>> {
        let is_of_machine =
            matches!(failure.cause, FailureCause::DiskFull | FailureCause::DiskReadOnly | FailureCause::Other);
        if is_of_machine && failure.service.is_none() {
            return Ok(None);
        }
        Ok(self.suspects_of_update(node, agent, failure.service.as_deref())?.into_iter().next())
    }

    /// Returns the [suspects](Self::suspects) between what a service runs and what it has tried.
    fn suspects_of_update(
        self,
        node: &NodeRecord,
        agent: &NodeEvidence,
        service: Option<&str>,
    ) -> Result<Vec<BlamedRevision>> {
        let runs = service.map_or(agent.runs(), |service| agent.runs_of(service));
        let tried = service.map_or(agent.tried(), |service| agent.tried_for(service));
        let tried = tried.and_then(|tried| revisions::heads_of(node, tried));
        let Some((from, to)) = revisions::heads_of(node, runs).zip(tried) else { return Ok(Vec::new()) };
        self.suspects(node, service, &from, &to)
    }

    /// Returns the revisions that change a service of a node and have not been undone. The oldest that can be reverted comes first.
    fn suspects(
        self,
        node: &NodeRecord,
        service: Option<&str>,
        from: &Heads,
        to: &Heads,
    ) -> Result<Vec<BlamedRevision>> {
        let view = self.state.view();
        let newest = view.target_heads(&node.subcluster);
        let key = (node.name.clone(), service.map(str::to_owned), [compact(from), compact(to), compact(&newest)]);
        let find = || self.find_suspects(node, service, from, to);
        self.known.blamed.get(&view, key, find)
    }

    fn find_suspects(
        self,
        node: &NodeRecord,
        service: Option<&str>,
        from: &Heads,
        to: &Heads,
    ) -> Result<Vec<BlamedRevision>> {
        let mut effects = self.commit_effects(node, from, to)?.unwrap_or_default();
        effects.retain(|effect| service.map_or(!effect.services.is_empty(), |name| effect.services.contains(name)));
        let parts = effects.into_iter().flat_map(|effect| effect.parts).filter(|part| part.undone.is_none());
        let mut suspects: Vec<_> =
            parts.map(|part| BlamedRevision { repo: part.repo, revision: part.revision }).collect();
        for (position, suspect) in suspects.iter().enumerate() {
            let repo = suspect.repo.parse().map_err(Error::internal)?;
            // Where later commits have changed the same lines, those have to be reverted first.
            if revisions::can_revert(self.state, &self.state.view(), &repo, suspect.revision)? {
                suspects[..=position].rotate_right(1);
                break;
            }
        }
        Ok(suspects)
    }

    /// True if it is known that a revision changes the plan of no node, and no document.
    pub fn is_unused(self, repo: &RepoName, revision: u64) -> Result<bool> {
        let view = self.state.view();
        if revision == 0 {
            return Ok(false);
        }
        for subcluster in view.targets.keys().filter(|name| repo.is_global() || *name == repo) {
            let other = if repo.is_global() { subcluster.clone() } else { RepoName::global() };
            let head = view.head(&other).ok_or_else(|| Error::no_repo(&other))?;
            let with = |own| Heads::from([(other.clone(), head), (repo.clone(), own)]);
            let (from, to) = (with(self.head_at(repo, revision - 1)?), with(self.head_at(repo, revision)?));
            let key = (compact(&from), compact(&to));
            if self.known.used.get(&view, key, || revisions::is_used(&view, subcluster, &from, &to))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn head_at(self, repo: &RepoName, revision: u64) -> Result<Head> {
        if revision == 0 {
            return Ok(Head { revision, commit: Oid::NULL });
        }
        match self.state.revision(repo, revision)? {
            Some(record) => Ok(Head { revision, commit: record.commit }),
            None => Err(Error::NotFound { kind: "revision".into(), name: format!("r{revision} of {repo}") }),
        }
    }
}

/// A node, its failed service, and the revisions that it runs, that it has tried, and that are the newest.
type Failed = (NodeName, Option<String>, [CompactHeads; 3]);

/// A node, its failed service, the revisions that each held service runs, and those that the node has tried.
type Held = (NodeName, String, Vec<(String, CompactHeads)>, CompactHeads);

#[derive(Default)]
pub(crate) struct KnownEffects {
    blamed: Memo<Failed, Vec<BlamedRevision>>,
    ties: Memo<Held, Ties>,
    used: Memo<(CompactHeads, CompactHeads), bool>,
}

/// Results by what was compared.
struct Memo<K, T>(Mutex<Results<K, T>>);

struct Results<K, T> {
    /// The declarations that they were made with.
    services: Arc<BTreeMap<NodeName, Arc<Declarations>>>,
    known: HashMap<K, T>,
}

impl<K, T> Default for Memo<K, T> {
    fn default() -> Self {
        Self(Mutex::new(Results { services: Arc::default(), known: HashMap::new() }))
    }
}

impl<K: Eq + Hash, T: Clone> Memo<K, T> {
    /// Concurrent callers wait for the first: most of them want the same.
    fn get(&self, view: &View, key: K, compare: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut results = locked(&self.0);
        if !Arc::ptr_eq(&results.services, &view.declarations) || results.known.len() > REMEMBERED {
            *results = Results { services: Arc::clone(&view.declarations), known: HashMap::new() };
        }
        if let Some(known) = results.known.get(&key) {
            return Ok(known.clone());
        }
        let result = compare()?;
        results.known.insert(key, result.clone());
        Ok(result)
    }
}
