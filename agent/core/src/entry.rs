//! One accepted update that may still be taken back, and its deadlines.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use ec_wire::changes::is_later;
use ec_wire::report::HeldService;
use ec_wire::{StepReport, Timers, Unconfirmed};
use serde::{Deserialize, Serialize};

use crate::ties::Split;
use crate::{Failure, Goal, Heads, NodeRevisions, Now, Probations, Progress};

/// An update that may be taken back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Also that of its journal.
    pub number: u64,
    /// False if it concerns no installed file. Released agents do not record that, and a missing journal may be a lost one.
    #[serde(default = "may_have_journal")]
    pub(crate) has_journal: bool,
    pub from: Heads,
    pub to: Heads,
    /// Both plans, unless all services have `from` and `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partial: Option<Sides>,
    /// Those that it affects or removes.
    pub(crate) services: Vec<String>,
    /// Those of them that it stops.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stopped: Vec<String>,
    /// Those of them whose earlier files are from a rollout that has stopped. The node has missed the target of that stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reverted: Vec<String>,
    /// Those of them that were not failing before. Also the working services that had the rollout's change already: the
    /// update need not change them, but its ring judges them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) worked: Vec<String>,
    /// The other services that were not failing and come after one of `services`, each with that service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) dependants: BTreeMap<String, String>,
    /// Those of `services` that have passed `verify`. Absent in the entries of released agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verified: Option<Vec<String>>,
    /// It changes what services or daemons read in the working copy, so that has to go back, too.
    pub(crate) needs_tree: bool,
    pub(crate) unconfirmed: Vec<Deadline>,
    pub(crate) in_rings: bool,
    /// False until the services have accepted it.
    pub(crate) is_accepted: bool,
    /// What ties its services, if they can fail one by one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ties: Option<Box<Progress>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sides {
    pub(crate) before: NodeRevisions,
    pub(crate) after: NodeRevisions,
}

/// When the cluster pins a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    pub(crate) repo: String,
    pub(crate) revision: u64,
    /// `None` while the timer is paused.
    #[serde(skip)]
    pub(crate) at: Option<Instant>,
    /// The same for the next agent: what was left, and the wall clock then.
    pub(crate) left: Option<(Duration, SystemTime)>,
}

impl Deadline {
    pub(crate) fn set(&mut self, remaining_ms: Option<u64>, received: Instant, now: Now) {
        let at = remaining_ms.and_then(|ms| received.checked_add(Duration::from_millis(ms)));
        // Further targets must not delay a deadline that has passed.
        let has_passed = remaining_ms == Some(0) && self.at.is_some_and(|at| at <= received);
        if self.at != at && !has_passed {
            self.at = at;
            self.left = at.map(|at| (at.saturating_duration_since(now.instant), now.wall));
        }
    }
}

impl Entry {
    /// Returns the plan before the update.
    pub fn before(&self) -> NodeRevisions {
        self.partial.as_ref().map_or_else(|| NodeRevisions::whole(self.from.clone()), |plans| plans.before.clone())
    }

    pub(crate) fn after(&self) -> NodeRevisions {
        self.partial.as_ref().map_or_else(|| NodeRevisions::whole(self.to.clone()), |plans| plans.after.clone())
    }

    /// Whether a goal has taken a service elsewhere than the update has.
    pub(crate) fn is_pinned_away(&self, service: &str, goal: &Goal) -> bool {
        self.after().due(service) != goal.of(service)
    }

    /// Returns those of its services that the pins of a goal take back.
    pub(crate) fn pinned_back(&self, goal: &Goal) -> Vec<String> {
        let is_back = |name: &&String| goal.pins.contains_key(*name) && self.is_pinned_away(name, goal);
        self.services.iter().filter(is_back).cloned().collect()
    }

    /// Whether the cluster may still take it back.
    pub(crate) fn is_provisional(&self, goal: &Goal, timers: &Timers) -> bool {
        let is_listed = self.unconfirmed.iter().any(|one| timer(timers, &one.repo, one.revision).is_some());
        // The rest of a rollout goes on after a pin.
        let is_wanted = self.services.is_empty() || self.services.iter().any(|name| !self.is_pinned_away(name, goal));
        is_listed || (self.in_rings && timers.in_rings && self.to == goal.repos && is_wanted)
    }

    /// Whether the node may still take it back, because the `health` of a service has not passed since.
    pub(crate) fn is_on_probation(&self, probations: &Probations) -> bool {
        self.worked.iter().any(|name| probations.contains_key(name))
    }

    /// Returns the services that it has moved forward, and that have failed their probation, each with the reason. One that a pin
    /// has moved back must not return to what the cluster has stopped.
    pub(crate) fn failed_probations(&self, probations: &Probations) -> BTreeMap<String, String> {
        let before = self.before();
        let after = self.after();
        let mut failed = BTreeMap::new();
        for (name, failure) in probations {
            if let Some(reason) = failure
                && is_later(after.of(name), before.of(name))
            {
                failed.insert(name.clone(), reason.clone());
            }
        }
        failed
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.unconfirmed.iter().filter_map(|deadline| deadline.at).min()
    }

    /// Returns the changed service that is to blame for probes which have begun to fail, and their reason.
    pub(crate) fn broken_service(&self, failing: &BTreeMap<String, String>) -> Option<(&String, String)> {
        for service in &self.worked {
            if let Some(reason) = failing.get(service) {
                return Some((service, reason.clone()));
            }
        }
        for (dependant, service) in &self.dependants {
            if let Some(reason) = failing.get(dependant) {
                return Some((service, format!("{dependant}, which comes after it, fails: {reason}")));
            }
        }
        None
    }

    /// Returns the services that its ring judges, although it has not changed them.
    pub(crate) fn inherited(&self) -> impl Iterator<Item = &String> {
        self.worked.iter().filter(|name| !self.services.contains(name))
    }

    /// Returns what is left of the accepted update without a failed service and its ties. `None` if all of it has to go back.
    pub(crate) fn without(&self, failure: &Failure, accepted: &NodeRevisions) -> Option<Split> {
        let cause = failure.cause();
        let failed = cause.service.clone().filter(|_| self.after().runs_like(accepted))?;
        if !self.inherited().any(|name| *name == failed) {
            let rest = self.ties.as_ref()?.without(failure, accepted);
            let goes_back = |name: &String| rest.as_ref().is_none_or(|rest| rest.revisions.held.contains_key(name));
            if !self.reverted.iter().any(goes_back) {
                return rest;
            }
        }
        // The files to return to are not here. They come with the target of the stopped rollout.
        let runs = accepted.of(&failed).clone();
        let mut revisions = accepted.clone();
        revisions
            .held
            .insert(failed, HeldService { runs, behind: None, failure: Some(cause), reason: failure.message.clone() });
        Some(Split { revisions, has_gain: false, held_commits: Vec::new() })
    }

    /// Takes the services and commits out that have been rolled back. Idempotent.
    pub(crate) fn narrow(&mut self, rest: &Split) {
        let is_held = |name: &String| rest.revisions.held.contains_key(name);
        self.partial = Some(Sides { before: self.before(), after: rest.revisions.clone() });
        self.services.retain(|name| !is_held(name));
        self.worked.retain(|name| !is_held(name));
        self.dependants.retain(|_, cause| !is_held(cause));
        self.verified.iter_mut().for_each(|verified| verified.retain(|name| !is_held(name)));
        // The deadline of a commit that stays out must not take back others.
        let parts: Vec<_> = rest.held_commits.iter().flat_map(|commit| &commit.parts).collect();
        self.unconfirmed.retain(|one| parts.iter().all(|part| part.repo != one.repo || part.revision != one.revision));
    }

    pub(crate) fn shares_service(&self, other: &Self) -> bool {
        self.services.iter().any(|service| other.services.contains(service))
    }
}

fn may_have_journal() -> bool {
    true
}

/// Whether the cluster has yet to pin a revision whose time is over.
pub fn is_owed(revision: &Unconfirmed) -> bool {
    revision.remaining_ms == Some(0)
}

pub(crate) fn timer<'a>(timers: &'a Timers, repo: &str, revision: u64) -> Option<&'a Unconfirmed> {
    timers.unconfirmed.iter().find(|one| one.repo == repo && one.revision == revision)
}

/// Returns the services that have passed `verify` in these steps.
pub(crate) fn verified_by(steps: &[StepReport]) -> Vec<String> {
    steps.iter().filter(|step| step.step == "verify" && step.ok).map(|step| step.service.clone()).collect()
}
