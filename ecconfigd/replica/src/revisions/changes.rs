//! Which commit changes which services of a node.
//!
//! Partial updates and rollouts start from this list. All of it blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use config_documents::DocumentKind;
use config_plan::{Change, Impact, NodeSpec};
use ec_wire::Revert;
use ec_wire::changes::{ChangesRequest, CommitEffect, CommitPart, NodeChanges, UndoneSpan};
use repos::Oid;

use super::history::{is_by_cluster, reverted_by};
use super::trees::{self, Heads, heads_of};
use super::undoing::{self, has_all_paths};
use crate::entry::{Head, NodeName, NodeRecord, RepoName, RevisionRecord};
use crate::error::Result;
use crate::state::{State, View};

/// The most revisions of one repository that are listed.
const LISTED: u64 = 10_000;

/// Answers an agent's question. `compare` returns the services that differ between two targets.
pub(crate) fn node_changes(
    state: &State,
    view: &View,
    node: &NodeRecord,
    request: &ChangesRequest,
    compare: impl Fn(&Heads, &Heads) -> Result<BTreeSet<String>>,
) -> Result<NodeChanges> {
    let commits = match (heads_of(node, &request.from), heads_of(node, &request.to)) {
        (Some(from), Some(to)) => commit_effects(state, view, &from, &to, compare)?,
        _ => None,
    };
    Ok(NodeChanges { partial: true, commits })
}

/// Returns the services whose plans differ on a node between two targets.
pub(crate) fn changed_services(
    state: &State,
    view: &View,
    node: &NodeRecord,
    from: &Heads,
    to: &Heads,
) -> Result<BTreeSet<String>> {
    Ok(impacts(state, view, &[node], from, to)?.pop().map(|impact| impact.services.clone()).unwrap_or_default())
}

/// Returns what the step between two targets means for each of these nodes of one subcluster.
pub(crate) fn impacts(
    state: &State,
    view: &View,
    nodes: &[&NodeRecord],
    from: &Heads,
    to: &Heads,
) -> Result<Vec<Arc<Impact>>> {
    state.impacts.get(view, nodes, (from, to), |new| compare_plans(view, new, from, to))
}

/// The same, without remembering it, and without making others wait.
pub(crate) fn compare_plans(view: &View, nodes: &[&NodeRecord], from: &Heads, to: &Heads) -> Result<Vec<Impact>> {
    let Some(first) = nodes.first() else { return Ok(Vec::new()) };
    let mut impacts: Vec<Impact> = trees::read_change(view, &first.subcluster, from, to, |change| {
        nodes.iter().map(|node| change.impact_on(&view.spec(node))).collect()
    })?;
    // Where no node has a plan, nothing changes.
    impacts.resize_with(nodes.len(), Impact::default);
    Ok(impacts)
}

/// Lists the commits after `from` up to `to`, oldest first. `compare` returns the services that differ between two
/// targets. Returns `None` for revisions of another history, and for too many.
pub(crate) fn commit_effects(
    state: &State,
    view: &View,
    from: &Heads,
    to: &Heads,
    compare: impl Fn(&Heads, &Heads) -> Result<BTreeSet<String>>,
) -> Result<Option<Vec<CommitEffect>>> {
    let Some(commits) = commits(state, view, from, to)? else { return Ok(None) };
    let mut effects = Vec::new();
    for commit in commits {
        effects.push(CommitEffect { services: compare(&commit.before, &commit.after)?, parts: commit.parts });
    }
    Ok(Some(effects))
}

/// A commit as a step between two targets.
pub(crate) struct Commit {
    pub(crate) parts: Vec<CommitPart>,
    pub(crate) before: Heads,
    pub(crate) after: Heads,
}

impl Commit {
    pub(crate) fn revisions(&self) -> impl Iterator<Item = (RepoName, u64)> {
        let moved = self.after.iter().filter(|(repo, head)| self.before.get(*repo) != Some(*head));
        moved.map(|(repo, head)| (repo.clone(), head.revision))
    }
}

/// Like [`commit_effects`], without comparing any plan.
pub(crate) fn commits(state: &State, view: &View, from: &Heads, to: &Heads) -> Result<Option<Vec<Commit>>> {
    let mut queues = Vec::new();
    let mut undone = BTreeMap::new();
    for (repo, last) in to {
        let Some(first) = from.get(repo) else { return Ok(None) };
        if !is_known(state, repo, *first)? || !is_known(state, repo, *last)? {
            return Ok(None);
        }
        if last.revision.saturating_sub(first.revision) > LISTED {
            return Ok(None);
        }
        if first.revision < last.revision {
            let records = state.revisions(repo, first.revision + 1, last.revision)?;
            undone.insert(repo.clone(), undone_spans(state, view, &records)?);
            queues.push(VecDeque::from(records));
        }
    }

    let mut commits = Vec::new();
    let mut before = from.clone();
    while let Some(records) = next_commit(state, &mut queues)? {
        let mut after = before.clone();
        let mut parts = Vec::new();
        for RevisionRecord { repo, revision, commit, .. } in records {
            parts.push(CommitPart { repo: repo.to_string(), revision, undone: undone[&repo].get(&revision).copied() });
            after.insert(repo, Head { revision, commit });
        }
        commits.push(Commit { parts, before, after: after.clone() });
        before = after;
    }
    Ok(Some(commits))
}

/// Whether this history has a revision with that commit.
pub(crate) fn is_known(state: &State, repo: &RepoName, head: Head) -> Result<bool> {
    let commit = match state.revision(repo, head.revision)? {
        Some(record) => record.commit,
        None if head.revision == 0 => Oid::NULL,
        None => return Ok(false),
    };
    Ok(commit == head.commit)
}

/// Takes the revisions of the oldest commit from the fronts of the repositories' queues.
fn next_commit(state: &State, queues: &mut [VecDeque<RevisionRecord>]) -> Result<Option<Vec<RevisionRecord>>> {
    let mut fronts: Vec<&RevisionRecord> = queues.iter().filter_map(VecDeque::front).collect();
    fronts.sort_by_key(|record| record.time_ms);
    let Some(oldest) = fronts.first() else { return Ok(None) };
    let mut chosen = BTreeSet::from([oldest.repo.clone()]);
    let parts = state.parts(&oldest.repo, oldest.revision)?;
    for other in &fronts[1..] {
        match parts.get(&other.repo) {
            Some(part) if part.revision == other.revision => drop(chosen.insert(other.repo.clone())),
            // The clocks of leaders differ. What precedes the other part comes first.
            Some(part) if part.revision > other.revision => chosen = BTreeSet::from([other.repo.clone()]),
            _ => {}
        }
    }
    let is_chosen = |queue: &&mut VecDeque<RevisionRecord>| queue.front().is_some_and(|one| chosen.contains(&one.repo));
    Ok(Some(queues.iter_mut().filter(is_chosen).filter_map(VecDeque::pop_front).collect()))
}

/// Finds the reverts that undo only revisions among these, and returns the span of each revision involved.
pub(crate) fn undone_spans(
    state: &State,
    view: &View,
    records: &[RevisionRecord],
) -> Result<BTreeMap<u64, UndoneSpan>> {
    let mut spans = BTreeMap::new();
    let floor = records.first().map_or(0, |record| record.revision - 1);
    for revert in records {
        let mut undone: Vec<&RevisionRecord> = Vec::new();
        if is_by_cluster(view, revert) {
            let Some(range) = reverted_by(revert).filter(|range| range.after >= floor) else { continue };
            undone.extend(records.iter().filter(|one| range.contains(one.revision) && !is_by_cluster(view, one)));
            undone.retain(|one| !spans.contains_key(&one.revision));
        } else if Revert::is_claimed_by(&revert.message) {
            let floor = floor.max(revert.revision.saturating_sub(undoing::SEARCHED));
            let found = undoing::undone_by(state, view, revert, floor)?;
            undone.extend(records.iter().filter(|one| found.contains(&one.revision)));
            // The revert of a revert is a change again, and a rollback of some paths leaves the others.
            if undone.iter().any(|one| spans.contains_key(&one.revision) || !has_all_paths(revert, one)) {
                continue;
            }
        }
        let Some(first) = undone.first() else { continue };
        let span = UndoneSpan { first: first.revision, revert: revert.revision };
        spans.extend(undone.into_iter().chain([revert]).map(|one| (one.revision, span)));
    }
    Ok(spans)
}

/// Whether a service or a daemon on some node uses what differs between two targets, or may do so. It ends
/// at the first one. Blocks.
pub(crate) fn is_used(view: &View, name: &RepoName, from: &Heads, to: &Heads) -> Result<bool> {
    let changed = trees::changed_paths(view, from, to)?;
    if changed.is_empty() || changed.iter().any(|path| is_for_the_cluster(path)) {
        return Ok(true);
    }
    let (before, after) = (trees::files(view, name, from)?, trees::files(view, name, to)?);
    let Ok(change) = Change::new(&before, &after, &changed) else { return Ok(true) };
    for (_, spec) in candidates(view, name) {
        if !change.diff(&spec).is_ok_and(|diff| diff.changed_services().is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The nodes of a subcluster that can be affected, with the services whose names their agents report.
pub(crate) fn candidates<'v>(view: &'v View, name: &RepoName) -> Vec<(&'v NodeName, NodeSpec)> {
    let mut found = Vec::new();
    for record in view.nodes.values().filter(|record| record.subcluster == *name) {
        let mut spec = view.spec(record);
        if spec.declarations.systems.is_none() {
            spec = spec.with_only(spec.declarations.named().cloned().collect());
        }
        if !spec.declarations.is_empty() {
            found.push((&record.name, spec));
        }
    }
    found
}

/// Whether servers or daemons read this path of a working copy: a document, a list of cidr, or a file such as
/// `.rollout.toml`.
fn is_for_the_cluster(path: &str) -> bool {
    let name = path.split_once('/').map_or(path, |(_, name)| name);
    DocumentKind::of_file_name(name).is_some() || name.starts_with("cidr/") || name.starts_with('.')
}
