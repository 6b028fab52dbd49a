//! No pin gives back the access that a commit has taken away in `logins`, unless that removal itself has failed, or has missed
//! its confirmation. A stop spares such subjects, and they go on without it. All of it blocks.

use std::collections::BTreeSet;

use config_documents::schema::logins::{Right, has_lists};

use super::changes::take_tied;
use super::subcluster::Subcluster;
use crate::entry::{Cause, Change, Heads, NodeName, Revisions, Rollout, Stop, Subjects, names_of, oldest};
use crate::error::{Error, Result};
use crate::revisions::trees;

/// A right that a person loses on a subject.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    service: String,
    node: NodeName,
    person: String,
    right: Right,
}

impl Subcluster<'_> {
    /// Returns the subjects that a new rollout takes access away from, as compared with what they run. The stops are not
    /// settled yet.
    pub(super) fn revocations(&self, rollout: &Rollout) -> Result<Subjects> {
        let mut candidates = rollout.subjects();
        for stop in &self.record.stops {
            candidates.extend(stop.pins.subjects().iter());
        }
        let mut revoking = Subjects::default();
        for (service, nodes) in self.with_lists(candidates).by_service() {
            let pins: Vec<Heads> = self.record.stops.iter().filter_map(|stop| stop.pins.oldest_of(service)).collect();
            let from = oldest(pins.iter().chain([&self.stable]));
            let subjects = nodes.iter().map(|node| (service, node)).collect();
            revoking.extend(
                self.losses(&subjects, &from, &rollout.to)?.iter().map(|loss| (loss.service.as_str(), &loss.node)),
            );
        }
        Ok(revoking)
    }

    /// The fallback of an unconfirmed commit also pins the commits that are tied to it. Takes the subjects out of such a stop whose
    /// pins have a right that one of those has taken away, and returns them.
    pub(super) fn spare_tied_removals(&self, stop: &mut Stop) -> Result<Subjects> {
        let lists = self.with_lists(stop.pins.subjects());
        let mut spared = Subjects::default();
        if lists.is_empty() {
            return Ok(spared);
        }
        let heads = self.heads();
        let from = oldest(stop.pins.iter().map(|(_, _, pin)| pin).chain([&heads]));
        let given_back = self.losses(&lists, &from, &heads)?;
        let mut commits = self.commits_of_people(&from, &heads)?;
        commits.retain(|(revisions, _)| !revisions.is_disjoint(&stop.revisions));
        for (revisions, commit) in &commits {
            let is_unconfirmed = self.record.unconfirmed.iter().any(|other| revisions.is_subset(&other.revisions));
            if is_unconfirmed || revisions.is_subset(&stop.suspects) {
                continue;
            }
            for loss in self.losses(&lists, &commit.before, &commit.after)?.intersection(&given_back) {
                stop.revoking.extend(revisions - &stop.suspects);
                spared.insert(&loss.service, &loss.node);
            }
        }
        if spared.is_empty() {
            return Ok(spared);
        }

        stop.pins.retain(|service, node| !spared.contains(service, node));
        let pinned = stop.pins.subjects();
        for (revisions, commit) in &commits {
            let changed = self.subjects_between(&self.nodes(), &commit.before, &commit.after)?;
            if !revisions.is_disjoint(&stop.suspects) {
                stop.is_live_in_logins |= changed.intersects(&spared);
            } else if !changed.intersects(&pinned) {
                stop.revisions = &stop.revisions - revisions;
            }
        }
        Ok(spared)
    }

    /// An abort of these revisions must not give access back. That takes a revert, which the gate checks.
    pub(super) fn refuse_giving_back(&self, revisions: &Revisions) -> Result<()> {
        let Some(rollout) = &self.record.running else { return Ok(()) };
        let tied = take_tied(&mut rollout.changes.clone(), &Subjects::default(), revisions);
        let Some(change) = tied.iter().rfind(|change| change.subjects.intersects(&rollout.revoking)) else {
            return Ok(());
        };
        Err(Error::NotPossible(format!(
            "{} takes access to the machines away, which an abort would give back; abort another revision by its number, \
             or revert this one, which stops it as quickly",
            names_of(change.revisions.iter().map(|(repo, revision)| (repo, revision)))
        )))
    }

    /// Keeps the subjects that install lists of people.
    fn with_lists(&self, mut subjects: Subjects) -> Subjects {
        subjects.retain(|service, node| {
            let mut declared = self.view.declarations.get(node).into_iter().flat_map(|all| &all.services);
            declared.any(|known| known.name == service && has_lists(known))
        });
        subjects
    }

    /// Returns what people lose on some subjects between two targets.
    fn losses(&self, subjects: &Subjects, from: &Heads, to: &Heads) -> Result<BTreeSet<Loss>> {
        trees::read_change(self.view, self.name, from, to, |change| {
            let mut losses = BTreeSet::new();
            for (service, node) in subjects.iter() {
                let Some(record) = self.view.nodes.get(node) else { continue };
                for (person, right) in change.lost_rights(&self.view.spec(record), service)? {
                    losses.insert(Loss { service: service.to_owned(), node: node.clone(), person, right });
                }
            }
            Ok(losses)
        })
    }
}

/// Returns those of a rollout's `revoking` subjects that a new stop spares. That is none if their service has failed itself, or
/// if a person's decision is the cause.
pub(super) fn spared_by(cause: &Cause, revoking: &Subjects, failed: &Subjects) -> Subjects {
    let mut spared = revoking.clone();
    match cause {
        Cause::Silence { .. } => {}
        Cause::Failed { .. } | Cause::Unproven { .. } => {
            spared.retain(|service, _| failed.by_service().all(|(other, _)| other != service));
        }
        _ => return Subjects::default(),
    }
    spared
}

/// Returns the subjects of a new rollout that an earlier stop spares. A removal joins the stop if its service is pinned already,
/// or if a person has aborted it before any node had it.
pub(super) fn spared_by_earlier(stop: &Stop, rollout: &Rollout) -> Subjects {
    let mut stopped = stop.pins.subjects();
    for change in &rollout.changes {
        if stop.cause.needs_decision() && !change.revisions.is_disjoint(&stop.suspects) {
            stopped.extend(change.subjects.iter());
        }
    }
    let mut spared = rollout.revoking.clone();
    spared.retain(|service, node| !stopped.contains(service, node));
    spared
}

/// Notes which commits of a stop go on in part.
pub(super) fn note_spared(stop: &mut Stop, spared: &[Change]) {
    let revisions = spared.iter().flat_map(|change| &change.revisions);
    stop.revoking.extend(revisions.filter(|revision| stop.revisions.contains(*revision)).cloned());
}
