//! Takes an accepted update back without the servers' help: from its kept journal, and from objects that are here.
//!
//! There are three causes. After the deadline of an unconfirmed commit, no leader is heard. A service
//! fails during the hold of its ring. Or the target with its pin is rejected, as for another commit in it.
//!
//! Only the services that the update has changed go back. The working copy goes back as a whole, if the update is its
//! newest or has changed what services or daemons read there. After a failure during a hold, only the failed service and its
//! ties go back, if the servers have said what those are.

use config_documents::schema::logins::has_lists;
use ec_wire::FailureCause;
use ec_wire::changes::WORKING_COPY;
use ec_wire::report::HeldService;
use serde::{Deserialize, Serialize};

use crate::refusal::blame;
use crate::revisions::revision_in;
use crate::ties::Split;
use crate::work::files::Compared;
use crate::{Entry, Failure, Goal, Heads, NodeRevisions, Pins, Services};

/// What a node says of a return that has restored its files.
const WENT_BACK: &str = "this node went back by itself";

/// An entry that is being taken back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Return {
    pub(crate) entry: Entry,
    pub(crate) failure: Failure,
    /// The accepted revisions when it began.
    pub(crate) left: Heads,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub(crate) left_pins: Pins,
    pub(crate) moves_tree: bool,
    /// The target that is not tried again. Without one, the node waits for the cluster's decision.
    pub(crate) rejects: Option<Goal>,
    /// The plan afterwards. Without it, the record can only say that all services have gone back, or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partial: Option<NodeRevisions>,
    /// Present if the update is taken back only in part: its services that stay. It keeps its entry for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spared: Option<Vec<String>>,
    /// Its files have not been compared yet. Afterwards, an installation that has begun is its own.
    #[serde(default)]
    pub(crate) is_new: bool,
    /// Some of the files from before the update are lost. Once its installation has ended, no comparison finds that again.
    #[serde(default)]
    pub(crate) lacks_files: bool,
}

impl Return {
    /// `has_survey`: the servers have said what ties the services. `plan` is the accepted one.
    pub(crate) fn new(
        entry: Entry,
        accepted: &NodeRevisions,
        plan: &Services,
        failure: Failure,
        rejects: Option<Goal>,
        has_survey: bool,
    ) -> Self {
        let before = entry.before();
        let is_newest = entry.after().runs_like(accepted);
        let moves_tree = if is_newest {
            // The update may have led to lower revisions, as after a restore.
            has_same_repos(before.tree(), accepted.tree())
        } else {
            entry.needs_tree && is_earlier(before.tree(), accepted.tree())
        };
        let is_partial = has_survey || entry.partial.is_some() || !accepted.is_uniform();
        let partial = if !is_partial {
            None
        } else if moves_tree && is_newest {
            Some(before)
        } else if moves_tree {
            Some(without_update_and_tree(accepted, &entry, plan))
        } else {
            Some(without_update(accepted, &entry))
        };
        Self {
            entry,
            failure,
            left: accepted.revisions.clone(),
            left_pins: accepted.pins.clone(),
            moves_tree,
            rejects,
            partial,
            spared: None,
            is_new: true,
            lacks_files: false,
        }
    }

    /// Returns the return to what is left of an update without a failed service.
    pub(crate) fn of_part(
        mut entry: Entry,
        accepted: &NodeRevisions,
        rest: &Split,
        failure: Failure,
        goal: Goal,
    ) -> Self {
        let rest = rest.revisions.clone();
        let stays = |name: &String| rest.of(name) == accepted.of(name);
        let mut spared: Vec<String> = entry.services.extract_if(.., |name| stays(name)).collect();
        // An earlier failure has taken these out of the entry, but its journal still has their files.
        spared.extend(accepted.held.keys().filter(|name| stays(name)).cloned());
        Self {
            entry,
            failure,
            left: accepted.revisions.clone(),
            left_pins: accepted.pins.clone(),
            moves_tree: rest.tree() != accepted.tree(),
            rejects: Some(goal),
            partial: Some(rest),
            spared: Some(spared),
            is_new: true,
            lacks_files: false,
        }
    }

    /// Returns the revisions that the record has afterwards.
    pub(crate) fn revisions(&self) -> NodeRevisions {
        match &self.partial {
            Some(revisions) => revisions.clone(),
            None if self.moves_tree => self.entry.before(),
            None => NodeRevisions::whole(self.left.clone()),
        }
    }

    /// Says what it has achieved.
    pub(crate) fn outcome(&self) -> &'static str {
        if self.lacks_files { "this node could not restore its installed files" } else { WENT_BACK }
    }

    /// Takes the result of a comparison of its files.
    pub(crate) fn note_compared(&mut self, compared: &Compared) {
        self.is_new = false;
        self.lacks_files |= compared.problem.is_some() || !compared.lost_originals.is_empty();
        let outcome = self.outcome();
        for (name, held) in self.partial.iter_mut().flat_map(|partial| &mut partial.held) {
            if self.entry.services.contains(name) && held.failure == Some(blame(name, FailureCause::WentBack)) {
                outcome.clone_into(&mut held.reason);
            }
        }
    }

    /// Whether the record still names the revisions that the services have left.
    pub(crate) fn is_unrecorded(&self) -> bool {
        self.partial.is_none() && !self.moves_tree
    }
}

/// Returns what is left of an accepted update without the services that a goal pins. `None` unless those are a part of it.
pub(crate) fn without_pinned(entry: &Entry, accepted: &NodeRevisions, goal: &Goal) -> Option<Split> {
    let returning = Entry { services: entry.pinned_back(goal), ..entry.clone() };
    if returning.services.is_empty() || returning.services.len() == entry.services.len() {
        return None;
    }
    let mut revisions = without_update(accepted, &returning);
    if entry.needs_tree && goal.pins.contains_key(WORKING_COPY) {
        let behind = returning.services.first().cloned();
        let tree = HeldService { runs: entry.before().tree().clone(), behind, ..HeldService::default() };
        revisions.held.insert(WORKING_COPY.to_owned(), tree);
    }
    Some(Split { revisions, has_gain: false, held_commits: Vec::new() })
}

/// Returns the accepted plan without an update that later ones have followed, and in which a service has failed. The services that
/// those have changed stay. So do the lists of people, because the failure of another service gives no access back. The working
/// copy and its readers go back only if the failed service is one of them.
pub(crate) fn without_earlier(entry: &Entry, failed: &str, accepted: &NodeRevisions, plan: &Services) -> Split {
    let has_people = |name: &str| plan.get(name).is_some_and(|service| has_lists(&service.declaration));
    let reads_tree = |name: &str| plan.get(name).is_some_and(|service| !service.paths.is_empty());
    let goes_along = |name: &String| entry.worked.contains(name) && !has_people(name) && !reads_tree(name);
    let mut returning = entry.clone();
    returning.services.retain(|name| name == failed || goes_along(name));
    let revisions = if reads_tree(failed) && is_earlier(entry.before().tree(), accepted.tree()) {
        without_update_and_tree(accepted, &returning, plan)
    } else {
        without_update(accepted, &returning)
    };
    Split { revisions, has_gain: false, held_commits: Vec::new() }
}

/// False for a first installation.
fn has_same_repos(heads: &Heads, other: &Heads) -> bool {
    !heads.is_empty() && heads.keys().all(|repo| other.contains_key(repo))
}

fn is_earlier(heads: &Heads, other: &Heads) -> bool {
    !heads.is_empty() && heads.iter().all(|(repo, head)| head.revision <= revision_in(other, repo))
}

/// Returns the accepted plan without an update that later ones have followed. Their services keep what they have got, except
/// those that read the working copy.
fn without_update_and_tree(accepted: &NodeRevisions, entry: &Entry, plan: &Services) -> NodeRevisions {
    let mut revisions = without_update(accepted, entry);
    let former = entry.before().tree().clone();
    let cause = entry.services.first().map_or(WORKING_COPY, String::as_str);
    let readers = plan.services().iter().filter(|service| !service.paths.is_empty());
    for name in readers.map(|reader| reader.name.as_str()).chain([WORKING_COPY]) {
        // A service that was never installed reads nothing.
        if revisions.of(name).is_empty() {
            continue;
        }
        let waiting = HeldService { behind: Some(cause.to_owned()), ..HeldService::default() };
        let held = if name == cause { went_back(name, Heads::new()) } else { waiting };
        revisions.held.entry(name.to_owned()).or_insert(held).runs.clone_from(&former);
    }
    revisions
}

/// Returns the accepted plan, with the services of an entry at their former revisions.
fn without_update(accepted: &NodeRevisions, entry: &Entry) -> NodeRevisions {
    let before = entry.before();
    let mut revisions = accepted.clone();
    for name in &entry.services {
        revisions.held.insert(name.clone(), went_back(name, before.of(name).clone()));
    }
    revisions
}

fn went_back(name: &str, runs: Heads) -> HeldService {
    HeldService { runs, behind: None, failure: Some(blame(name, FailureCause::WentBack)), reason: WENT_BACK.to_owned() }
}
