//! Subjects: what a commit changes, what a ring tests, and what a stop pins.
//!
//! A subject is one service on one node, or a node's [working copy](ec_wire::changes::WORKING_COPY).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::names::NodeName;

/// By service, which is much shorter than a list of pairs. No service has an empty set of nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Subjects(BTreeMap<String, BTreeSet<NodeName>>);

impl Subjects {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, service: &str, node: &NodeName) -> bool {
        self.0.get(service).is_some_and(|nodes| nodes.contains(node))
    }

    pub fn intersects(&self, other: &Subjects) -> bool {
        self.0.iter().any(|(service, own)| other.0.get(service).is_some_and(|nodes| !nodes.is_disjoint(own)))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &NodeName)> {
        self.by_service().flat_map(|(service, nodes)| nodes.iter().map(move |node| (service, node)))
    }

    pub fn by_service(&self) -> impl Iterator<Item = (&str, &BTreeSet<NodeName>)> {
        self.0.iter().map(|(service, nodes)| (service.as_str(), nodes))
    }

    pub fn nodes(&self) -> BTreeSet<NodeName> {
        self.0.values().flatten().cloned().collect()
    }

    /// Returns the services of one node.
    pub fn on<'a>(&'a self, node: &'a NodeName) -> impl Iterator<Item = &'a str> {
        self.by_service().filter(move |(_, nodes)| nodes.contains(node)).map(|(service, _)| service)
    }

    pub fn insert(&mut self, service: &str, node: &NodeName) {
        self.0.entry(service.to_owned()).or_default().insert(node.clone());
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&str, &NodeName) -> bool) {
        self.0.retain(|service, nodes| {
            nodes.retain(|node| keeps(service, node));
            !nodes.is_empty()
        });
    }
}

impl<'a> Extend<(&'a str, &'a NodeName)> for Subjects {
    fn extend<T: IntoIterator<Item = (&'a str, &'a NodeName)>>(&mut self, subjects: T) {
        for (service, node) in subjects {
            self.insert(service, node);
        }
    }
}

impl<'a> FromIterator<(&'a str, &'a NodeName)> for Subjects {
    fn from_iter<T: IntoIterator<Item = (&'a str, &'a NodeName)>>(subjects: T) -> Self {
        let mut all = Self::default();
        all.extend(subjects);
        all
    }
}
