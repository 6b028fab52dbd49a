//! Stops a rollout, and records what the cluster has to revert. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::released_texts::RevertReason;

use super::assessment::Halt;
use super::blame::{Case, Parts, ToRevert};
use super::staying::{Revisions, Staying};
use super::step::{Ranges, overlaps, set, set_reverts};
use super::{carried, corrections, stop_reasons, taken_along};
use crate::entry::{Op, Phase, RepoName, RevertRecord, RevertsRecord, Rollout, TargetRecord};
use crate::error::Result;
use crate::revisions::history::{open_changes, other_parts};
use crate::state::{State, View};

/// What the entry that stops a rollout has the cluster take back.
#[derive(Default)]
pub(super) struct Decided {
    taken_back: Revisions,
    /// Those of them against which nothing speaks.
    taken_along: Revisions,
}

/// All nodes get the target of before. A pause goes on, and so do the services that nothing takes back.
pub(super) fn stopped(
    state: &State,
    view: &View,
    name: &RepoName,
    rollout: &Rollout,
    why: &str,
    decided: &Decided,
) -> Result<Vec<Op>> {
    let mut record = carried::of(view, name);
    if let Phase::Paused { by } = &rollout.phase {
        record.paused_by = Some(by.clone());
    }
    Staying { state, view, subcluster: name }.stop(&mut record, rollout, &decided.taken_back)?;
    taken_along::remember(&mut record, decided.taken_along.clone());

    let repos = view.targets[name].record.repos.clone();
    let target = TargetRecord { serial: rollout.target.serial + 1, repos };
    let ended = Rollout { phase: Phase::Stopped { why: why.to_owned() }, ..rollout.clone() };
    let end = set(name, &view.rollouts[name], ended, Some(target));
    Ok([end].into_iter().chain(carried::set(view, name, record)).collect())
}

/// Stops the rollout of a subcluster, and those of others that bring what is to be reverted or corrected.
pub(super) fn stop(state: &State, view: &View, name: &RepoName, halt: &Halt) -> Result<Vec<Op>> {
    let Some(rollout) = view.rollouts.get(name).and_then(|record| record.running()) else { return Ok(Vec::new()) };
    let mut decided = Decided::default();
    let (reverts, corrected) = match (Case { state, view, subcluster: name, rollout }).blame(halt)? {
        ToRevert::All => (all_changes(state, view, rollout)?, Vec::new()),
        ToRevert::AllFor { blamed } => {
            let reverts = all_changes(state, view, rollout)?;
            let blamed = revisions_in(state, view, &some_changes(state, view, &blamed)?)?;
            decided.taken_along = &revisions_in(state, view, &reverts)? - &blamed;
            (reverts, Vec::new())
        }
        ToRevert::Only { blamed, corrected } => (some_changes(state, view, &blamed)?, corrected),
    };
    decided.taken_back = revisions_in(state, view, &reverts)?;
    decided.taken_back.extend(corrected.iter().map(|record| (record.repo.clone(), record.revision)));

    let mut ops = Vec::new();
    // First: if it is refused, the rollouts go on until the next decision, and none stops without its revert.
    if !reverts.is_empty() {
        let why = RevertReason::RolloutStopped { subcluster: name.as_str(), why: &halt.summary }.to_string();
        ops.push(set_reverts(view, owing(view.reverts.as_ref().clone(), &reverts, &why)));
    }
    ops.extend(stopped(state, view, name, rollout, &halt.whole, &decided)?);
    decided.taken_along.clear();
    for (other, record) in view.rollouts.iter().filter(|(other, _)| *other != name) {
        let Some(rollout) = record.running() else { continue };
        let mut lacking = corrected.clone();
        lacking.retain(|one| rollout.brings(&one.repo, one.revision) && !rollout.brings(&one.repo, one.by));
        if !lacking.is_empty() || reverts.iter().any(|ranges| overlaps(rollout, ranges)) {
            ops.extend(stopped(state, view, other, rollout, &format!("{name}: {}", halt.whole), &decided)?);
            let member = view.nodes.values().find(|node| node.subcluster == *other);
            ops.extend(corrections::record(view, member.map(|node| &node.name), lacking)?);
        }
    }
    ops.extend(stop_reasons::record(state, rollout, halt)?);
    ops.extend(corrections::record(view, halt.failed.first().map(|node| &node.name), corrected)?);
    Ok(ops)
}

/// Returns the users' revisions that these reverts take back.
fn revisions_in<'a>(state: &State, view: &View, reverts: impl IntoIterator<Item = &'a Ranges>) -> Result<Revisions> {
    let mut revisions = Revisions::new();
    for (repo, range) in reverts.into_iter().flatten() {
        revisions.extend(open_changes(state, view, repo, *range)?.iter().map(|one| (repo.clone(), one.revision)));
    }
    Ok(revisions)
}

/// Replaces a partial revert that cannot be committed by the revert of its whole rollout. Returns `None` if that is
/// what it is already.
pub(super) fn widen(state: &State, view: &View, revert: &RevertRecord) -> Result<Option<Vec<Op>>> {
    let RevertReason::RolloutStopped { subcluster, .. } = RevertReason::of(&revert.why) else {
        return Ok(None);
    };
    let Ok(name) = subcluster.parse::<RepoName>() else { return Ok(None) };
    let newest = view.rollouts.get(&name).and_then(|record| record.newest.as_ref());
    let Some(rollout) = newest.filter(|rollout| matches!(rollout.phase, Phase::Stopped { .. })) else {
        return Ok(None);
    };
    let whole = all_changes(state, view, rollout)?;
    let mut record = view.reverts.as_ref().clone();
    if whole.iter().all(|ranges| record.reverts.iter().any(|owed| is_within(ranges, &owed.ranges))) {
        return Ok(None);
    }
    let blamed = revisions_in(state, view, record.reverts.iter().map(|owed| &owed.ranges))?;
    let mut noted = carried::of(view, &name);
    taken_along::remember(&mut noted, &revisions_in(state, view, &whole)? - &blamed);

    record.reverts.retain(|owed| owed.why != revert.why);
    let widened = set_reverts(view, owing(record, &whole, &revert.why));
    Ok(Some([widened].into_iter().chain(carried::set(view, &name, noted)).collect()))
}

fn is_within(inner: &Ranges, outer: &Ranges) -> bool {
    inner.iter().all(|(repo, (after, upto))| outer.get(repo).is_some_and(|outer| outer.0 <= *after && *upto <= outer.1))
}

/// Adds reverts. They include the commits that wait for their confirmation.
fn owing(mut record: RevertsRecord, reverts: &[Ranges], why: &str) -> RevertsRecord {
    for ranges in reverts {
        let revert = RevertRecord { ranges: ranges.clone(), why: why.to_owned(), obstacle: None };
        record
            .confirmations
            .retain(|waiting| !waiting.revisions.iter().any(|(repo, revision)| revert.includes(repo, *revision)));
        record.reverts.push(revert);
    }
    record
}

/// Returns the reverts that take back all that a rollout brings.
fn all_changes(state: &State, view: &View, rollout: &Rollout) -> Result<Vec<Ranges>> {
    let mut ranges = Ranges::new();
    let mut changes = Vec::new();
    for repo in rollout.target.repos.keys() {
        let open = open_changes(state, view, repo, rollout.range(repo))?;
        if !open.is_empty() {
            ranges.insert(repo.clone(), rollout.range(repo));
            changes.extend(open);
        }
    }
    if ranges.is_empty() {
        return Ok(Vec::new());
    }
    let apart = include_other_parts(&mut ranges, other_parts(state, &changes)?);
    Ok([ranges].into_iter().chain(apart).collect())
}

/// Returns the reverts that take back these commits, newest first. Adjacent commits share one.
fn some_changes(state: &State, view: &View, commits: &[Parts]) -> Result<Vec<Ranges>> {
    let mut whole = Vec::new();
    let mut time_ms = BTreeMap::new();
    for commit in commits {
        let mut changes = Vec::new();
        for (repo, revision) in commit {
            changes.extend(open_changes(state, view, repo, (revision - 1, *revision))?);
        }
        let parts: Parts = commit.clone().into_iter().chain(other_parts(state, &changes)?).collect();
        time_ms.insert(parts.clone(), changes.iter().map(|change| change.time_ms).max());
        whole.push(parts);
    }
    whole.sort_by_key(|parts| time_ms[parts]);

    let mut reverts: Vec<Ranges> = Vec::new();
    for parts in whole {
        if !reverts.last().is_some_and(|ranges| follows(ranges, &parts)) {
            reverts.push(Ranges::new());
        }
        let ranges = reverts.last_mut().expect("one was just added");
        for (repo, revision) in parts {
            ranges.entry(repo).or_insert((revision - 1, revision)).1 = revision;
        }
    }
    reverts.reverse();
    Ok(reverts)
}

fn follows(ranges: &Ranges, parts: &Parts) -> bool {
    parts.iter().all(|(repo, revision)| ranges.get(repo).is_none_or(|(_, upto)| upto + 1 == *revision))
}

/// A commit to several repositories is reverted as a whole. Returns what needs a revert of its own: the revisions in
/// between are other people's.
fn include_other_parts(ranges: &mut Ranges, parts: BTreeSet<(RepoName, u64)>) -> Vec<Ranges> {
    let mut apart = Vec::new();
    for (repo, revision) in parts {
        match ranges.get_mut(&repo) {
            None => {
                ranges.insert(repo, (revision - 1, revision));
            }
            Some((_, upto)) if *upto + 1 == revision => *upto = revision,
            Some(_) => apart.push(BTreeMap::from([(repo, (revision - 1, revision))])),
        }
    }
    apart
}
