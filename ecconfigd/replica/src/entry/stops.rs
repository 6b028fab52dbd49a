//! The record of stops: the subjects of a subcluster that stay at earlier revisions than the rest.
//!
//! A subject is one service on one node, or a node's working copy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::model::{Head, Heads};
use super::names::{NodeName, RepoName};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StopsRecord {
    /// Grows with every change.
    pub version: u64,
    pub stops: Vec<Stop>,
}

/// Subjects that are pinned together, and go on together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// By node and service. A pin has only the repositories that it holds, and follows the node's target in the other one.
    pub pins: BTreeMap<NodeName, BTreeMap<String, Heads>>,
}

impl StopsRecord {
    /// Returns the revisions of a node's pinned services, while the others get `rest`. A pin never leads beyond those, and of
    /// two pins the older one counts.
    pub fn pins_on(&self, node: &NodeName, rest: &Heads) -> BTreeMap<String, Heads> {
        let mut pins = BTreeMap::new();
        for (service, held) in self.stops.iter().filter_map(|stop| stop.pins.get(node)).flatten() {
            for (repo, head) in pins.entry(service.clone()).or_insert_with(|| rest.clone()) {
                if let Some(older) = held.get(repo).filter(|pinned| pinned.revision < head.revision) {
                    *head = *older;
                }
            }
        }
        pins.retain(|_, pin| pin != rest);
        pins
    }

    /// Returns the revisions of a repository at which something is pinned.
    pub(crate) fn heads_in(&self, repo: &RepoName) -> impl Iterator<Item = Head> {
        let pins = self.stops.iter().flat_map(|stop| stop.pins.values()).flat_map(BTreeMap::values);
        pins.filter_map(move |pin| pin.get(repo).copied())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn heads(revisions: &[(&str, u64)]) -> Heads {
        let head = |revision| Head { revision, commit: repos::Oid::NULL };
        revisions.iter().map(|(repo, revision)| (repo.parse().unwrap(), head(*revision))).collect()
    }

    fn stop(service: &str, revisions: &[(&str, u64)]) -> Stop {
        Stop { pins: [("n1".parse().unwrap(), [(service.to_owned(), heads(revisions))].into())].into() }
    }

    #[test]
    fn pin_holds_only_its_repository_and_only_back() {
        let stops = vec![stop("web", &[("default", 3)]), stop("web", &[("default", 5)]), stop("db", &[("global", 9)])];
        let record = StopsRecord { version: 1, stops };
        let rest = heads(&[("default", 7), ("global", 8)]);
        let expected = [("web".to_owned(), heads(&[("default", 3), ("global", 8)]))].into();
        assert_eq!(record.pins_on(&"n1".parse().unwrap(), &rest), expected);
        assert_eq!(record.pins_on(&"n2".parse().unwrap(), &rest), BTreeMap::new());
    }
}
