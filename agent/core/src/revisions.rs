//! Which revisions each service of a node runs, or is going to run.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::changes::WORKING_COPY;
use ec_wire::report::{HeldService, Partial};
use ec_wire::{Head, Pins, Target};
use serde::{Deserialize, Serialize};

/// Revision and commit by repository.
pub type Heads = BTreeMap<String, Head>;

/// Revision numbers by repository.
pub type Revisions = BTreeMap<String, u64>;

/// The revisions that the files of a node come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRevisions")]
pub struct NodeRevisions {
    /// Those of all services that are neither pinned nor held. Empty on a new node.
    pub revisions: Heads,
    #[serde(skip_serializing_if = "Pins::is_empty")]
    pub pins: Pins,
    /// The services that do not run what is due for them, by name: they have failed, or wait.
    /// The working copy is among them as [`WORKING_COPY`].
    pub held: BTreeMap<String, HeldService>,
}

#[derive(Deserialize)]
struct StoredRevisions {
    revisions: Heads,
    #[serde(default)]
    pins: Pins,
    held: BTreeMap<String, HeldService>,
}

impl From<StoredRevisions> for NodeRevisions {
    /// Version 6 has listed a service that [stays](HeldService::stays) among the held ones. That is a pin.
    fn from(StoredRevisions { revisions, mut pins, mut held }: StoredRevisions) -> Self {
        let staying = held.extract_if(.., |_, service| service.stays(&revisions));
        pins.extend(staying.map(|(name, service)| (name, service.runs)));
        Self { revisions, pins, held }
    }
}

impl NodeRevisions {
    /// Lets all services run the same revisions.
    pub fn whole(revisions: Heads) -> Self {
        Self { revisions, ..Self::default() }
    }

    /// Whether each service runs what is due for it.
    pub fn is_whole(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether all services run the same revisions.
    pub(crate) fn is_uniform(&self) -> bool {
        self.is_whole() && self.pins.is_empty()
    }

    /// Whether the node has never accepted anything.
    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// Whether it is an interim on the way to its revisions: services wait for one that has not failed.
    pub fn is_interim(&self) -> bool {
        self.held.values().filter_map(|held| held.behind.as_ref()).any(|cause| !self.held.contains_key(cause))
    }

    /// Returns the revisions of a service. They are empty if it was never installed.
    pub fn of(&self, service: &str) -> &Heads {
        self.held.get(service).map_or(self.due(service), |held| &held.runs)
    }

    /// Returns the revisions that a service would have if it were not held.
    pub fn due(&self, service: &str) -> &Heads {
        self.pins.get(service).unwrap_or(&self.revisions)
    }

    /// Returns each service that does not run the revisions of the rest, with those that it runs.
    pub fn others(&self) -> BTreeMap<&String, &Heads> {
        self.pins.iter().chain(self.held.iter().map(|(name, held)| (name, &held.runs))).collect()
    }

    /// Returns the revisions of the working copy.
    pub fn tree(&self) -> &Heads {
        self.of(WORKING_COPY)
    }

    /// Returns each set of revisions that something runs, once.
    pub fn distinct(&self) -> Vec<&Heads> {
        let mut found: Vec<&Heads> = Vec::new();
        for heads in [&self.revisions].into_iter().chain(self.others().into_values()) {
            if !heads.is_empty() && !found.contains(&heads) {
                found.push(heads);
            }
        }
        found
    }

    /// Returns each pair of revisions that a service has before and after, once.
    pub fn moves_to<'a>(&'a self, other: &'a Self) -> Vec<(&'a Heads, &'a Heads)> {
        let names: BTreeSet<&String> = self.others().into_keys().chain(other.others().into_keys()).collect();
        let mut moves = vec![(&self.revisions, &other.revisions)];
        for name in names {
            let one = (self.of(name), other.of(name));
            if !moves.contains(&one) {
                moves.push(one);
            }
        }
        moves
    }

    /// Whether every service runs the same revisions on both sides.
    pub(crate) fn runs_like(&self, other: &Self) -> bool {
        self.moves_to(other).iter().all(|(before, after)| before == after)
    }

    /// Returns what a report says about revisions that are not uniform. Nothing has failed in an interim.
    pub fn partial(&self) -> Option<Partial> {
        let Self { revisions, pins, held } = self.clone();
        (!self.is_uniform() && !self.is_interim()).then_some(Partial { revisions, held, pins })
    }

    /// Returns the target that they belong to, whatever they hold.
    pub(crate) fn target(&self, serial: u64) -> Target {
        Target::new(serial, self.revisions.clone(), self.pins.clone())
    }
}

pub(crate) fn target_at(serial: u64, repos: &Heads) -> Target {
    Target::new(serial, repos.clone(), Pins::new())
}

/// Returns the revision of one repository, or 0.
pub(crate) fn revision_in(heads: &Heads, repo: &str) -> u64 {
    heads.get(repo).map_or(0, |head| head.revision)
}

#[cfg(test)]
pub(crate) fn heads(revision: u64) -> Heads {
    Heads::from([("default".to_owned(), Head { revision, commit: format!("c{revision}") })])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn service_that_stayed_is_read_as_pinned() {
        let waiting = HeldService { runs: heads(3), behind: Some("web".into()), ..HeldService::default() };
        let stored =
            serde_json::json!({ "revisions": heads(4), "held": { "db": { "runs": heads(6) }, "app": waiting } });
        let read: NodeRevisions = serde_json::from_value(stored).unwrap();
        assert_eq!(read.pins, [("db".to_owned(), heads(6))].into());
        assert_eq!(read.held, [("app".to_owned(), waiting)].into());
    }
}
