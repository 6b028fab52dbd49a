//! Which revisions take earlier ones back, judged by their trees.
//!
//! A revision undoes earlier ones if every file that it changes returns to a state that it had, as after `rollback`, or
//! becomes what the inverse of one revision makes of it, as after `revert --commit`.
//! A push or a merge may bring a revert among other commits. That commit is then judged in the same way.
//!
//! A revision that undoes a revert brings a change back. It is no revert, so it gets all checks, holds and migrations.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::Revert;
use repos::{Change, Draft, MergeMode, Oid, Reader, RepoPath};

use super::history::{is_by_cluster, reverted_after, reverted_by};
use crate::cluster_toml::{self, EntriesChange};
use crate::entry::{Head, RepoName, RevisionRecord, Revisions};
use crate::error::{Error, Result};
use crate::merge::{Sides, resolve_variables};
use crate::state::{State, View};

/// How many revisions a revert may reach back.
pub(crate) const SEARCHED: u64 = 1000;
/// The newest revisions of a range among which reverts are listed.
const LISTED: u64 = 10_000;
/// Commits of one revision that are judged.
const PARTS: usize = 64;

/// The revisions after `after` up to `upto` that call themselves reverts, and are. Blocks.
pub(crate) fn reverts(state: &State, view: &View, repo: &RepoName, (after, upto): (u64, u64)) -> Result<Vec<Revert>> {
    let first = after.max(upto.saturating_sub(LISTED)).max(1).saturating_add(1);
    if first > upto {
        return Ok(Vec::new());
    }
    let records = state.revisions(repo, first - 1, upto).map_err(Error::internal)?;
    let mut found = Vec::new();
    for (before, record) in records.iter().zip(records.iter().skip(1)) {
        let after = if is_by_cluster(view, record) {
            reverted_after(record)
        } else if Revert::is_claimed_by(&record.message) {
            let undone = undone_by(state, view, record, record.revision.saturating_sub(SEARCHED))?;
            if is_revert_of(state, view, repo, &undone)? { Some(undone[0] - 1) } else { None }
        } else {
            None
        };
        let (commit, replaced) = (record.commit.to_string(), before.commit.to_string());
        found.extend(after.map(|after| Revert { revision: record.revision, after, commit, replaced }));
        if after.is_none() {
            for (revert, undone) in reverting_parts(state, view, record)? {
                found.extend(is_revert_of(state, view, repo, &undone)?.then_some(revert));
            }
        }
    }
    Ok(found)
}

/// Whether a commit that undoes these revisions, oldest first, is a revert. Blocks.
pub(crate) fn is_revert_of(state: &State, view: &View, repo: &RepoName, undone: &[u64]) -> Result<bool> {
    let Some(&oldest) = undone.first() else { return Ok(false) };
    for revision in undone {
        let Some(record) = state.revision(repo, *revision)? else { continue };
        let brings_back = if is_by_cluster(view, &record) {
            reverted_by(&record).is_some_and(|range| range.after + 1 < oldest)
        } else if Revert::is_claimed_by(&record.message) {
            let earlier = undone_by(state, view, &record, revision.saturating_sub(SEARCHED))?;
            earlier.first().is_some_and(|first| *first < oldest) && is_revert_of(state, view, repo, &earlier)?
        } else {
            false
        };
        if brings_back {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the revisions of a range that users undo after the revision `known`, wholly or in part, each with a sentence. Blocks.
pub(crate) fn undone_later(
    state: &State,
    view: &View,
    repo: &RepoName,
    (after, upto): (u64, u64),
    known: u64,
) -> Result<Vec<(u64, String)>> {
    let mut found = Vec::new();
    let newest = view.head(repo).map_or(0, |head| head.revision);
    let known = known.max(upto);
    if after >= upto || newest <= known {
        return Ok(found);
    }
    let brought = state.revisions(repo, after + 1, upto)?;
    let waiting = state.revisions(repo, known + 1, newest)?;
    for record in waiting.iter().filter(|record| !is_by_cluster(view, record)) {
        if !brought.iter().any(|earlier| share_a_path(earlier, record)) {
            continue;
        }
        // Every deletion returns a file to a state that it once had.
        let mut undone = if Revert::is_claimed_by(&record.message) {
            undone_by(state, view, record, record.revision.saturating_sub(SEARCHED))?
        } else {
            undone_among(state, view, record, (after, upto))?
        };
        undone.extend(reverting_parts(state, view, record)?.into_iter().flat_map(|(_, undone)| undone));
        undone.retain(|revision| after < *revision && *revision <= upto);
        found.extend(undone.into_iter().map(|revision| (revision, describe(record, revision))));
    }
    Ok(found)
}

/// Returns those of some revisions that no person has undone. Blocks.
pub(crate) fn not_undone(state: &State, view: &View, revisions: &Revisions) -> Result<Revisions> {
    let mut standing = Revisions::new();
    for (repo, revision) in revisions {
        if why_undone(state, view, repo, *revision)?.is_none() {
            standing.insert((repo.clone(), *revision));
        }
    }
    Ok(standing)
}

/// Names the user's revert that has undone all of a revision, unless that revert was undone in turn. Blocks.
pub(crate) fn why_undone(state: &State, view: &View, repo: &RepoName, revision: u64) -> Result<Option<String>> {
    let newest = view.head(repo).map_or(0, |head| head.revision).min(revision.saturating_add(SEARCHED));
    if revision == 0 || newest <= revision {
        return Ok(None);
    }
    let records = state.revisions(repo, revision, newest)?;
    let Some((asked, later)) = records.split_first() else { return Ok(None) };
    // Newest first, so that it is known of each revert whether it still counts.
    let mut cancelled = BTreeSet::new();
    for record in later.iter().rev() {
        if cancelled.contains(&record.revision) || !share_a_path(asked, record) {
            continue;
        }
        if is_by_cluster(view, record) {
            cancelled.extend(reverted_by(record).into_iter().flat_map(|range| range.after + 1..=range.upto));
            continue;
        }
        let mut undone = Vec::new();
        if Revert::is_claimed_by(&record.message) {
            undone = undone_by(state, view, record, record.revision.saturating_sub(SEARCHED))?;
        }
        undone.extend(reverting_parts(state, view, record)?.into_iter().flat_map(|(_, undone)| undone));
        if undone.contains(&revision) && has_all_paths(record, asked) {
            return Ok(Some(describe(record, revision)));
        }
        cancelled.extend(undone);
    }
    Ok(None)
}

fn describe(revert: &RevisionRecord, undone: u64) -> String {
    format!("r{} by {} reverts r{undone} of {}", revert.revision, revert.author, revert.repo)
}

/// The revisions after `floor` that a revision undoes, oldest first; none if it is no revert. Blocks.
pub(crate) fn undone_by(state: &State, view: &View, record: &RevisionRecord, floor: u64) -> Result<Vec<u64>> {
    undone_among(state, view, record, (floor, u64::MAX))
}

/// The same, without looking for the inverse of a revision after `upto`.
fn undone_among(state: &State, view: &View, record: &RevisionRecord, (floor, upto): (u64, u64)) -> Result<Vec<u64>> {
    let earlier = state.revisions(&record.repo, floor.max(1), record.revision - 1).map_err(Error::internal)?;
    let known = view.repos.get(&record.repo).ok_or_else(|| Error::no_repo(&record.repo))?;
    let mut draft = Draft::new(&known.store).map_err(Error::internal)?;
    let Some(previous) = earlier.last() else { return Ok(Vec::new()) };
    search(&mut draft, (previous.commit, record.commit), &earlier, upto).map_err(Error::internal)
}

/// Whether the next revision of a repository, which only a draft has, would be a revert. Blocks.
pub(crate) fn would_undo(state: &State, view: &View, draft: &mut Draft, repo: &RepoName, next: Head) -> Result<bool> {
    if next.revision <= 1 {
        return Ok(false);
    }
    let earlier = state.revisions(repo, next.revision.saturating_sub(SEARCHED).max(1), next.revision - 1)?;
    let Some(previous) = earlier.last() else { return Ok(false) };
    let undone = search(draft, (previous.commit, next.commit), &earlier, u64::MAX).map_err(Error::internal)?;
    is_revert_of(state, view, repo, &undone)
}

/// The reverts among the commits of a revision that has several, each with the revisions that it undoes. Blocks.
fn reverting_parts(state: &State, view: &View, record: &RevisionRecord) -> Result<Vec<(Revert, Vec<u64>)>> {
    let RevisionRecord { repo, revision, .. } = record;
    let Some(previous) = state.revision(repo, revision - 1)? else { return Ok(Vec::new()) };
    let store = &view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?.store;
    let claims =
        store.reader().and_then(|reader| claims(&reader, previous.commit, record.commit)).map_err(Error::internal)?;
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    let earlier = state.revisions(repo, revision.saturating_sub(SEARCHED).max(1), revision - 1)?;
    let (mut draft, mut found) = (Draft::new(store).map_err(Error::internal)?, Vec::new());
    for (parent, commit) in claims.into_iter().take(PARTS) {
        let undone = search(&mut draft, (parent, commit), &earlier, u64::MAX).map_err(Error::internal)?;
        if let Some(after) = undone.first().map(|oldest| oldest - 1) {
            let (commit, replaced) = (commit.to_string(), parent.to_string());
            found.push((Revert { revision: *revision, after, commit, replaced }, undone));
        }
    }
    Ok(found)
}

/// The commits after `from` up to `to` that call themselves reverts, each after its parent. None if `to` is the only commit.
fn claims(reader: &Reader, from: Oid, to: Oid) -> Result<Vec<(Oid, Oid)>, repos::Error> {
    let mut claims = Vec::new();
    if reader.commit(to)?.parents != [from] {
        for id in reader.ancestors(to, &[from])? {
            let commit = reader.commit(id)?;
            claims.extend(
                commit.parents.first().filter(|_| Revert::is_claimed_by(&commit.message)).map(|parent| (*parent, id)),
            );
        }
    }
    Ok(claims)
}

/// The revisions that the step from one commit to another undoes. The inverse of a revision costs a merge, and is tried only
/// up to `upto`.
fn search(
    draft: &mut Draft,
    (from, to): (Oid, Oid),
    earlier: &[RevisionRecord],
    upto: u64,
) -> Result<Vec<u64>, repos::Error> {
    let Some(RevisionRecord { repo, .. }) = earlier.first() else { return Ok(Vec::new()) };
    let replaced = draft.tree_of(from)?;
    let result = draft.tree_of(to)?;
    let changes = draft.changes(Some(replaced), result)?;
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let paths: BTreeSet<String> =
        changes.iter().map(|change| String::from_utf8_lossy(change.path.as_bytes()).into_owned()).collect();
    // A rollback keeps some entries of `cluster.toml`, so that file is also compared by its entries.
    let has_entries = repo.is_global() && paths.contains(cluster_toml::FILE);
    let entries = if has_entries { Some(EntriesChange::between(draft, replaced, result)?) } else { None };
    let other_changes = || changes.iter().filter(|change| change.path.as_str() != Some(cluster_toml::FILE));
    let mut steps = Vec::new();
    for (before, candidate) in earlier.iter().zip(&earlier[1..]).rev() {
        if !candidate.paths_truncated && !candidate.paths.iter().any(|path| paths.contains(path)) {
            continue;
        }
        let without = draft.tree_of(before.commit)?;
        let with = draft.tree_of(candidate.commit)?;
        steps.insert(0, Step { record: candidate, without, with });
        if has_results(draft, without, &BTreeMap::new(), &changes)? {
            return Ok(steps.iter().map(|step| step.record.revision).collect());
        }
        if candidate.revision <= upto {
            // Conflicts in files that the revision leaves alone do not matter.
            let inverse = draft.merge(Some(with), replaced, without, &MergeMode::Ours)?;
            let sides = Sides { base: Some(with), newest: replaced, changed: without };
            let resolved = resolve_variables(draft, repo, sides, &inverse.conflicts)?;
            if let Some(inverse) = inverse.tree
                && has_results(draft, inverse, &resolved, &changes)?
            {
                return Ok(vec![candidate.revision]);
            }
        }
        if let Some(entries) = &entries
            && has_results(draft, without, &BTreeMap::new(), other_changes())?
            && entries.returns_to(draft, without)?
        {
            return without_kept(draft, &steps, &paths, entries);
        }
    }
    Ok(Vec::new())
}

/// A revision with the trees before and after it.
struct Step<'a> {
    record: &'a RevisionRecord,
    without: Oid,
    with: Oid,
}

/// The revisions that a rollback of these paths undoes: all but those that changed only entries which it keeps.
fn without_kept(
    reader: &Reader,
    steps: &[Step<'_>],
    paths: &BTreeSet<String>,
    entries: &EntriesChange,
) -> Result<Vec<u64>, repos::Error> {
    let mut undone = Vec::new();
    for Step { record, without, with } in steps {
        let has_other_path = record.paths.iter().any(|path| path != cluster_toml::FILE && paths.contains(path));
        if record.paths_truncated
            || has_other_path
            || entries.overlaps(&EntriesChange::between(reader, *without, *with)?)
        {
            undone.push(record.revision);
        }
    }
    Ok(undone)
}

/// Whether a tree has at each changed path what the change has put there. The blobs in `resolved` replace the tree's.
fn has_results<'a>(
    draft: &Draft,
    tree: Oid,
    resolved: &BTreeMap<RepoPath, Oid>,
    changes: impl IntoIterator<Item = &'a Change>,
) -> Result<bool, repos::Error> {
    for change in changes {
        let file = draft.entry(tree, &change.path)?.filter(|entry| entry.mode.is_blob());
        let blob = resolved.get(&change.path).copied();
        if file.map(|entry| (entry.mode, blob.unwrap_or(entry.id))) != change.new {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A rollback of some paths leaves the others.
pub(crate) fn has_all_paths(revert: &RevisionRecord, undone: &RevisionRecord) -> bool {
    let paths: BTreeSet<&String> = revert.paths.iter().collect();
    undone.paths.iter().all(|path| paths.contains(path))
}

pub(crate) fn share_a_path(one: &RevisionRecord, other: &RevisionRecord) -> bool {
    let paths: BTreeSet<&String> = other.paths.iter().collect();
    one.paths_truncated || other.paths_truncated || one.paths.iter().any(|path| paths.contains(path))
}
