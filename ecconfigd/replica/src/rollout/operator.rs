//! What operators do with rollouts: pause, resume, promote, skip holds, abort, retry.
//!
//! Each function returns no operations if there is nothing that it applies to. All of them block.

use std::collections::BTreeMap;

use ec_wire::RetryRequest;

use super::confirm;
use super::subcluster::{Subcluster, revision_in};
use crate::entry::{Cause, Op, RepoName, Revisions, Rollout, Stop};
use crate::error::{Error, Result};
use crate::revisions::history::{open_changes, other_parts};
use crate::state::{State, View};

/// The revisions that an abort pins, by repository.
pub type Aborted = BTreeMap<RepoName, Vec<u64>>;

/// Whether a command for a repository means these revisions of a subcluster.
fn concerns(repo: &RepoName, subcluster: &RepoName, revisions: &Revisions) -> bool {
    subcluster == repo || revisions.iter().any(|(changed, _)| changed == repo)
}

/// Changes the running rollouts of a repository. A command that changes nothing still has its operation, so that it succeeds.
fn change_running(state: &State, view: &View, repo: &RepoName, change: impl Fn(&mut Rollout)) -> Vec<Op> {
    let mut ops = Vec::new();
    for mut subcluster in Subcluster::all(state, view, view.clock_now_ms()) {
        let name = subcluster.name;
        if let Some(rollout) = subcluster.record.running.as_mut().filter(|one| concerns(repo, name, &one.revisions())) {
            change(rollout);
            ops.extend(subcluster.into_ops());
        }
    }
    ops
}

/// No further ring begins.
pub(crate) fn pause(state: &State, view: &View, repo: &RepoName, by: &str) -> Vec<Op> {
    change_running(state, view, repo, |rollout| rollout.paused_by = Some(by.to_owned()))
}

pub(crate) fn resume(state: &State, view: &View, repo: &RepoName) -> Vec<Op> {
    change_running(state, view, repo, |rollout| {
        // The ring's time may have run out during the pause.
        if rollout.paused_by.take().is_some() {
            rollout.ring_clock_ms = view.clock_now_ms();
        }
    })
}

/// Goes on to the next ring at once, whatever the nodes of the present one report.
pub(crate) fn promote(state: &State, view: &View, repo: &RepoName) -> Vec<Op> {
    change_running(state, view, repo, |rollout| {
        let newest = rollout.newest();
        rollout.rings[newest].is_promoted = true;
    })
}

/// Ends the holds of the rollouts that bring a revision. Each ring still has to become healthy.
pub(crate) fn skip_holds(state: &State, view: &View, repo: &RepoName, revision: u64) -> Vec<Op> {
    change_running(state, view, repo, |rollout| {
        if rollout.revisions().contains(&(repo.clone(), revision)) {
            rollout.rings.iter_mut().for_each(|ring| ring.hold_ms = 0);
        }
    })
}

/// Has the next rollout take the stops of a repository along that a request selects. Also returns their revisions.
pub(crate) fn retry(state: &State, view: &View, repo: &RepoName, request: &RetryRequest) -> (Vec<Op>, Revisions) {
    let mut ops = Vec::new();
    let mut revisions = Revisions::new();
    for mut subcluster in Subcluster::all(state, view, view.clock_now_ms()) {
        let mut is_meant = false;
        for stop in &mut subcluster.record.stops {
            if concerns(repo, subcluster.name, &stop.revisions) && selects(request, stop) {
                stop.is_retried = true;
                is_meant = true;
                revisions.extend(stop.revisions.iter().cloned());
            }
        }
        if is_meant {
            ops.extend(subcluster.into_ops());
        }
    }
    (ops, revisions)
}

fn selects(RetryRequest { service, node }: &RetryRequest, stop: &Stop) -> bool {
    let is_pinned = |service: &String| stop.pins.iter().any(|(pinned, ..)| pinned == service);
    let has_failed = |node: &String| stop.failures.iter().any(|failure| failure.node.as_str() == node);
    service.as_ref().is_none_or(is_pinned) && node.as_ref().is_none_or(has_failed)
}

/// Pins a revision that waits for its confirmation or has not passed all rings. Without a revision, that is what the running
/// rollout brings, or else the user's own unconfirmed commit.
pub(crate) fn abort(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: Option<u64>,
    by: &str,
) -> Result<(Vec<Op>, Aborted)> {
    let named = match revision {
        Some(revision) => whole_commit(state, view, repo, revision)?,
        None => meant(view, repo, by)?,
    };
    let mut ops = Vec::new();
    let mut pinned = Revisions::new();
    for mut subcluster in Subcluster::all(state, view, view.clock_now_ms()) {
        // Each subcluster judges `global` for itself.
        if revision.is_none() && !subcluster.follows(repo) {
            continue;
        }
        let before: Revisions = subcluster.record.stops.iter().flat_map(|stop| stop.revisions.clone()).collect();
        subcluster.abort(&named, &Cause::Aborted { by: by.to_owned() })?;
        if subcluster.has_changed() {
            let after = subcluster.record.stops.iter().flat_map(|stop| &stop.revisions);
            pinned.extend(after.filter(|one| named.contains(*one) || !before.contains(*one)).cloned());
            ops.extend(subcluster.into_ops());
        }
    }
    let mut aborted = Aborted::new();
    for (repo, revision) in pinned {
        aborted.entry(repo).or_default().push(revision);
    }
    Ok((ops, aborted))
}

/// Returns a revision of a person, with the other parts of its commit.
fn whole_commit(state: &State, view: &View, repo: &RepoName, revision: u64) -> Result<Revisions> {
    let records = open_changes(state, view, repo, (revision.saturating_sub(1), revision))?;
    let mut parts = other_parts(state, &records)?;
    parts.extend(records.into_iter().map(|record| (record.repo, record.revision)));
    Ok(parts)
}

fn meant(view: &View, repo: &RepoName, user: &str) -> Result<Revisions> {
    let mut running = Revisions::new();
    for (name, record) in view.rollouts.iter().filter(|(name, _)| repo.is_global() || *name == repo) {
        let changes = record.running.iter().flat_map(|rollout| &rollout.changes);
        let effective = changes.filter(|change| !change.subjects.is_empty() && concerns(repo, name, &change.revisions));
        running.extend(effective.flat_map(|change| change.revisions.iter().cloned()));
    }
    let Some((_, newest)) = running.last() else {
        return Ok(confirm::meant(view, user, |other| other == repo)?
            .map(|own| own.revisions.clone())
            .unwrap_or_default());
    };
    if let Ok(Some(own)) = confirm::meant(view, user, |other| other == repo)
        && own.revisions.is_disjoint(&running)
    {
        let both = format!("r{newest} is in its rings, and {} waits for a confirmation", confirm::describe(own));
        return Err(Error::NotPossible(format!("{both}; name the revision")));
    }
    Ok(running)
}

impl Subcluster<'_> {
    /// Pins those of some revisions that are not final here.
    fn abort(&mut self, named: &Revisions, cause: &Cause) -> Result<()> {
        let running = self.record.running.as_ref().map(Rollout::revisions).unwrap_or_default();
        let furthest = self.record.running.as_ref().map_or(&self.stable, |rollout| &rollout.to);
        let mut open = named.clone();
        open.retain(|one @ (repo, revision)| {
            let is_pinned = self.record.withholds(&Revisions::from([one.clone()]));
            self.follows(repo) && (running.contains(one) || is_pinned || *revision > revision_in(furthest, repo))
        });
        while let Some(at) = self.record.unconfirmed.iter().position(|confirmation| {
            !confirmation.revisions.is_disjoint(named) && !self.record.withholds(&confirmation.revisions)
        }) {
            self.fall_back(at, cause.clone())?;
        }
        if open.is_empty() {
            return Ok(());
        }
        self.refuse_giving_back(&open)?;
        self.pin_revisions(Stop::new(cause.clone(), open))
    }
}
