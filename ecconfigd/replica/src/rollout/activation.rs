//! Keeps a revert from activating a change that lacks `control`.
//!
//! The Committer judges such a change against the reverts that may follow, but of many revisions it cannot try every
//! combination. Here the combination is known. The commits behind a revert are replayed without all that the cluster has
//! reverted since, and each is judged as it would have been if the reverted revisions had never been committed.
//!
//! Invariants:
//! * A change that fails this test is reverted first, after the later commits that are in the way of that.
//! * A commit with `control` answers for what it activates itself. That is no reason to revert anything.
//! * Undoing a change without `control` needs the permission too, if a later commit has made a service depend on that
//!   change. Its author may have planted the earlier value. Such a revert waits for an operator.
//!
//! [`verdict`](super::verdict) has a coarser test, with which it only chooses between a partial and a whole revert.
//!
//! All of it blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::{Duration, Instant};

use config_documents::{Mounted, Overlay};
use config_plan::Comparison;
use config_plan::control::Verdict;
use config_plan::control::by_effect::{self, Effect};
use ec_wire::text::printable;
use repos::{Draft, Oid, Reader};

use super::step::{Ranges, is_tried, set_reverts};
use crate::entry::{Head, Op, RepoName, RevertRecord, RevisionRecord, VettingRecord};
use crate::error::{Error, Result};
use crate::revisions::changes::{self, Commit};
use crate::revisions::history::{counts_at, is_by_cluster, open_changes, other_parts, reverted_by, reverted_ranges};
use crate::revisions::revert::{MAX_FILE_BYTES, reverted_on, tree_at, undo};
use crate::revisions::trees::{self, Heads};
use crate::revisions::undoing::share_a_path;
use crate::state::{State, View};
use crate::tree_files::{TreeFiles, in_working_copy};

/// For judging one commit. It is far more than the Committer allows by default, because a doubt costs a commit here.
const RENDER_TIME: Duration = Duration::from_secs(60);

/// Whether a revert can be committed now.
pub(super) enum Way {
    Clear,
    /// This operation has another commit reverted first.
    After(Op),
    /// It would activate a change that cannot be reverted.
    Blocked(String),
}

pub(super) fn way_of(state: &State, view: &View, revert: &RevertRecord) -> Result<Way> {
    if let Some(needed) = first_needed(state, view, &revert.ranges)? {
        return Ok(Way::Blocked(format!("a later commit depends on {needed}")));
    }
    let Some(mut activated) = first_activated(state, view, &revert.ranges)? else { return Ok(Way::Clear) };
    let reason = activated.to_string();
    // The revert that comes first may activate a further change.
    let mut seen = Vec::new();
    while let Some(ranges) = first_to_revert(state, view, &activated.change)? {
        let has_failed = view.reverts.reverts.iter().any(|owed| owed.ranges == ranges && is_tried(view, owed));
        if has_failed || seen.contains(&ranges) {
            break;
        }
        match first_activated(state, view, &ranges)? {
            Some(further) => activated = further,
            None => return Ok(Way::After(owe_first(view, ranges, &reason))),
        }
        seen.push(ranges);
    }
    Ok(Way::Blocked(format!("that would activate {reason}")))
}

/// Whether the cluster's commit with this message is a revert that would activate a change.
pub(crate) fn activates(state: &State, view: &View, message: &str) -> Result<bool> {
    let ranges = reverted_ranges(message);
    Ok(first_needed(state, view, &ranges)?.is_some() || first_activated(state, view, &ranges)?.is_some())
}

/// A change without `control` that needs it after a revert.
struct Activated {
    change: RevisionRecord,
    effect: Effect,
}

impl std::fmt::Display for Activated {
    /// Names no file, because readers of the history may not be allowed to see it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let RevisionRecord { repo, revision, .. } = &self.change;
        let service = printable(&self.effect.service);
        let node = &self.effect.node;
        write!(f, "r{revision} of {repo}, which lacks the permission control for the service {service} on {node}")
    }
}

fn first_activated(state: &State, view: &View, ranges: &Ranges) -> Result<Option<Activated>> {
    let mut reverted = Vec::new();
    for (repo, range) in ranges {
        reverted.extend(open_changes(state, view, repo, *range)?);
    }
    let Some(since_ms) = reverted.iter().map(|record| record.time_ms).min() else { return Ok(None) };
    for subcluster in reached(view, ranges) {
        let mut from = Heads::new();
        for (repo, head) in view.target_heads(subcluster) {
            let after = ranges.get(&repo).map_or(u64::MAX, |(after, _)| *after);
            let start = head_before(state, &repo, head, after, since_ms)?;
            from.insert(repo, start);
        }
        let mut replay = Replay::new(state, view, subcluster, &from, ranges)?;
        if let Some(activated) = replay.first_activated(from)? {
            return Ok(Some(activated));
        }
    }
    Ok(None)
}

/// Finds a reverted change without `control` on which a service has come to depend.
fn first_needed(state: &State, view: &View, ranges: &Ranges) -> Result<Option<Activated>> {
    for subcluster in reached(view, ranges) {
        let newest = view.target_heads(subcluster);
        if let Some(needed) = Replay::new(state, view, subcluster, &newest, ranges)?.first_needed(&newest)? {
            return Ok(Some(needed));
        }
    }
    Ok(None)
}

/// The subclusters whose files a revert changes.
fn reached<'a>(view: &'a View, ranges: &'a Ranges) -> impl Iterator<Item = &'a RepoName> {
    let reaches_all = ranges.contains_key(&RepoName::global());
    view.targets.keys().filter(move |name| reaches_all || ranges.contains_key(*name))
}

/// Returns the newest revision that is at most `revision` and older than `time_ms`, or else the oldest on record.
fn head_before(state: &State, repo: &RepoName, newest: Head, revision: u64, time_ms: u64) -> Result<Head> {
    let mut head = newest;
    for number in (1..=newest.revision).rev() {
        let Some(record) = state.revision(repo, number)? else { break };
        head = Head { revision: number, commit: record.commit };
        if number <= revision && record.time_ms < time_ms {
            break;
        }
    }
    Ok(head)
}

/// Returns the commit to revert on the way to reverting a change: itself, or a later one that has changed the same lines.
fn first_to_revert(state: &State, view: &View, change: &RevisionRecord) -> Result<Option<Ranges>> {
    // The facts of a node.
    if is_by_cluster(view, change) {
        return Ok(None);
    }
    let repo = &change.repo;
    let newest = view.head(repo).ok_or_else(|| Error::no_repo(repo))?;
    let mut first = change.clone();
    for later in open_changes(state, view, repo, (change.revision, u64::MAX))? {
        let head = Head { revision: later.revision, commit: later.commit };
        if share_a_path(&first, &later)
            && !is_revertible_on(state, view, &first, head)?
            && !is_revertible_on(state, view, &first, newest)?
        {
            first = later;
        }
    }
    if !is_revertible_on(state, view, &first, newest)? {
        return Ok(None);
    }
    let mut parts = other_parts(state, slice::from_ref(&first))?;
    parts.insert((first.repo, first.revision));
    Ok(Some(parts.into_iter().map(|(repo, revision)| (repo, (revision - 1, revision))).collect()))
}

fn is_revertible_on(state: &State, view: &View, record: &RevisionRecord, head: Head) -> Result<bool> {
    let reverted = reverted_on(state, view, &record.repo, slice::from_ref(record), head)?;
    Ok(reverted.is_ok_and(|change| !change.changes.is_empty()))
}

fn owe_first(view: &View, ranges: Ranges, reason: &str) -> Op {
    let mut record = view.reverts.as_ref().clone();
    let revert = match record.reverts.iter().position(|owed| owed.ranges == ranges) {
        Some(at) => record.reverts.remove(at),
        None => RevertRecord { ranges, why: format!("Another revert would activate {reason}."), obstacle: None },
    };
    record
        .confirmations
        .retain(|waiting| !waiting.revisions.iter().any(|(repo, revision)| revert.includes(repo, *revision)));
    record.reverts.insert(0, revert);
    set_reverts(view, record)
}

/// The history of a subcluster as it would be without the reverted revisions.
struct Replay<'a> {
    state: &'a State,
    view: &'a View,
    subcluster: &'a RepoName,
    repos: BTreeMap<RepoName, ReplayedRepo>,
}

struct ReplayedRepo {
    draft: Draft,
    /// For each reverted revision, the revision of its revert. The revert in question has `u64::MAX`.
    reverted_by: BTreeMap<u64, u64>,
}

/// A tree for each of a subcluster's two repositories.
type Trees = BTreeMap<RepoName, Oid>;

/// What has been committed since the last trees that could be replayed. That is one commit, unless reverts conflict.
#[derive(Default)]
struct Step {
    /// The oldest revision with a change that lacks `control`.
    suspect: Option<RevisionRecord>,
    /// Paths as in a working copy, by whether their author had `control`.
    controlled: BTreeSet<String>,
    lacking: BTreeSet<String>,
    /// The nodes that have committed their facts. A node is root on its own machine anyway.
    own_nodes: BTreeSet<String>,
    /// Whether an account is among the authors without `control`.
    has_account: bool,
}

impl<'a> Replay<'a> {
    fn new(state: &'a State, view: &'a View, subcluster: &'a RepoName, from: &Heads, ranges: &Ranges) -> Result<Self> {
        let mut repos = BTreeMap::new();
        for repo in [subcluster, &RepoName::global()] {
            let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
            let mut reverted_by = earlier_reverts(state, view, repo, revision_in(from, repo))?;
            if let Some(range) = ranges.get(repo) {
                let changes = open_changes(state, view, repo, *range)?;
                reverted_by.extend(changes.iter().map(|change| (change.revision, u64::MAX)));
            }
            let draft = Draft::new(&known.store).map_err(Error::internal)?;
            repos.insert(repo.clone(), ReplayedRepo { draft, reverted_by });
        }
        Ok(Self { state, view, subcluster, repos })
    }

    fn first_activated(&mut self, from: Heads) -> Result<Option<Activated>> {
        let newest = self.view.target_heads(self.subcluster);
        // The usual case, which needs no merge.
        let mut whole = Step::default();
        self.add_to(&mut whole, &from, &newest)?;
        if whole.suspect.is_none() {
            return Ok(None);
        }

        let commits = changes::commits(self.state, self.view, &from, &newest)?;
        let mut before = match self.replayed(&from)? {
            Some(trees) => trees,
            None => self.committed(&from)?,
        };
        // Too many commits are judged as one.
        let commits = commits.unwrap_or_else(|| vec![Commit { parts: Vec::new(), before: from, after: newest }]);
        let mut step = Step::default();
        for commit in commits {
            self.add_to(&mut step, &commit.before, &commit.after)?;
            let Some(after) = self.replayed(&commit.after)? else { continue };
            if let Some(change) = step.suspect.take()
                && let Some(effect) = self.effect(&step, &before, &after, &commit.after)?
            {
                return Ok(Some(Activated { change, effect }));
            }
            before = after;
            step = Step::default();
        }
        Ok(None)
    }

    /// Compares the reverted trees with those in which the changes without `control` stay. The replay begins at `newest`.
    fn first_needed(mut self, newest: &Heads) -> Result<Option<Activated>> {
        let mut step = Step::default();
        let mut lacking = Vec::new();
        for (repo, replayed) in &self.repos {
            for revision in replayed.reverted_by.keys() {
                let Some(record) = self.state.revision(repo, *revision)? else { continue };
                let vetting = self.state.vetting(repo, record.commit)?.unwrap_or_default();
                let paths = trees::paths_of(self.state, self.view, &record)?;
                if paths.iter().any(|path| lacks_control(&vetting, path)) {
                    lacking.push(record.clone());
                }
                step.add(self.view, &record, &vetting, paths);
            }
        }
        let Some(change) = lacking.iter().min_by_key(|record| record.time_ms).cloned() else { return Ok(None) };
        // Without a later commit, the revert leads back to trees that the nodes have had.
        if !self.keeps_commit_after(change.time_ms, newest)? {
            return Ok(None);
        }
        let Some(after) = self.replayed(newest)? else { return Ok(None) };

        for record in &lacking {
            if let Some(replayed) = self.repos.get_mut(&record.repo) {
                replayed.reverted_by.remove(&record.revision);
            }
        }
        // After a conflict, a path counts if one of its authors lacks `control`.
        let before = match self.replayed(newest)? {
            Some(trees) => trees,
            None => self.committed(newest)?,
        };
        Ok(self.effect(&step, &before, &after, newest)?.map(|effect| Activated { change, effect }))
    }

    /// Whether an account's commit from this time on outlasts the revert.
    fn keeps_commit_after(&self, time_ms: u64, newest: &Heads) -> Result<bool> {
        for (repo, head) in newest {
            let start = head_before(self.state, repo, *head, u64::MAX, time_ms)?;
            let later = open_changes(self.state, self.view, repo, (start.revision, u64::MAX))?;
            if later.iter().any(|record| !self.repos[repo].reverted_by.contains_key(&record.revision)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds the revisions between two heads that are not reverted.
    fn add_to(&self, step: &mut Step, from: &Heads, to: &Heads) -> Result<()> {
        for (repo, head) in to.iter().filter(|(repo, head)| from[*repo].revision < head.revision) {
            let mut records = self.state.revisions(repo, from[repo].revision + 1, head.revision)?;
            records.retain(|record| !self.repos[repo].reverted_by.contains_key(&record.revision));
            for record in records {
                let vetting = self.state.vetting(repo, record.commit)?.unwrap_or_default();
                step.add(self.view, &record, &vetting, trees::paths_of(self.state, self.view, &record)?);
            }
        }
        Ok(())
    }

    fn committed(&self, heads: &Heads) -> Result<Trees> {
        let mut trees = Trees::new();
        for (repo, replayed) in &self.repos {
            trees.insert(repo.clone(), tree_at(self.state, &replayed.draft, repo, revision_in(heads, repo))?);
        }
        Ok(trees)
    }

    /// Returns the trees at these heads without the revisions that are reverted later. `None` if that conflicts.
    fn replayed(&mut self, heads: &Heads) -> Result<Option<Trees>> {
        let mut trees = self.committed(heads)?;
        for (repo, ReplayedRepo { draft, reverted_by }) in &mut self.repos {
            let head = revision_in(heads, repo);
            for (revision, _) in reverted_by.range(..=head).rev().filter(|(_, by)| **by > head) {
                let with = tree_at(self.state, draft, repo, *revision)?;
                let without = tree_at(self.state, draft, repo, revision - 1)?;
                let Ok(tree) = undo(draft, repo, trees[repo], (with, without))? else { return Ok(None) };
                trees.insert(repo.clone(), tree);
            }
        }
        Ok(Some(trees))
    }

    /// Applies the rules by effect to a step between two trees. `heads` are those at its end.
    fn effect(&self, step: &Step, before: &Trees, after: &Trees, heads: &Heads) -> Result<Option<Effect>> {
        // The revert of a rename moves a change to another path, so the trees say what has changed.
        let mut changed = BTreeSet::new();
        for (repo, replayed) in &self.repos {
            let changes = replayed.draft.changes(Some(before[repo]), after[repo]).map_err(Error::internal)?;
            changed.extend(changes.iter().map(|change| in_working_copy(repo, &change.path)));
        }
        changed.retain(|path| step.lacking.contains(path) || !step.controlled.contains(path));

        // A node that has joined since has no plan in these trees.
        let then = trees::cluster_at(self.view, heads)?;
        let now = trees::cluster_at(self.view, &self.view.target_heads(self.subcluster))?;
        let mut nodes = self.view.specs(self.subcluster);
        nodes.retain(|node| then.nodes.contains_key(node.name.as_str()) || !now.nodes.contains_key(node.name.as_str()));
        nodes.retain(|node| step.has_account || !step.own_nodes.contains(node.name.as_str()));

        let without = Overlay::new(self.files(after), self.files(before), changed.iter().map(String::as_str));
        let comparison = Comparison {
            subcluster: self.subcluster.as_str(),
            nodes: &nodes,
            before: &without,
            after: &self.files(after),
            changed: &changed,
        };
        match by_effect::judge(&by_effect::RULES, comparison, Instant::now() + RENDER_TIME).map_err(Error::internal)? {
            Verdict::Free => Ok(None),
            Verdict::NeedsControl(effect) => Ok(Some(effect)),
        }
    }

    fn files(&self, trees: &Trees) -> Mounted<TreeFiles<&Reader>, TreeFiles<&Reader>> {
        let of = |repo: &RepoName| TreeFiles::new(&*self.repos[repo].draft, trees[repo]).with_limit(MAX_FILE_BYTES);
        Mounted { subcluster: of(self.subcluster), global: of(&RepoName::global()) }
    }
}

impl Step {
    fn add(&mut self, view: &View, record: &RevisionRecord, vetting: &VettingRecord, paths: Vec<String>) {
        for path in paths {
            if !lacks_control(vetting, &path) {
                self.controlled.insert(in_working_copy(&record.repo, &path));
                continue;
            }
            if is_by_cluster(view, record) {
                self.own_nodes.insert(VettingRecord::layer_of(&record.repo, &path).to_owned());
            } else {
                self.has_account = true;
            }
            self.lacking.insert(in_working_copy(&record.repo, &path));
            self.suspect.get_or_insert_with(|| record.clone());
        }
    }
}

/// Whether the author of a commit has changed this path without `control`.
pub(super) fn lacks_control(vetting: &VettingRecord, path: &str) -> bool {
    !vetting.services.is_empty() && !vetting.controlled.contains(path)
}

/// An empty repository has no head.
fn revision_in(heads: &Heads, repo: &RepoName) -> u64 {
    heads.get(repo).map_or(0, |head| head.revision)
}

/// Returns the revisions that the cluster has reverted after `start`, each with the revision of its revert.
fn earlier_reverts(state: &State, view: &View, repo: &RepoName, start: u64) -> Result<BTreeMap<u64, u64>> {
    let newest = view.head(repo).map_or(0, |head| head.revision);
    let mut reverted = BTreeMap::new();
    if start >= newest {
        return Ok(reverted);
    }
    for revert in state.revisions(repo, start + 1, newest)?.iter().filter(|record| is_by_cluster(view, record)) {
        let Some(range) = reverted_by(revert) else { continue };
        for revision in range.after + 1..=range.upto {
            if counts_at(state, view, repo, revision, revert.revision - 1)? {
                reverted.insert(revision, revert.revision);
            }
        }
    }
    Ok(reverted)
}
