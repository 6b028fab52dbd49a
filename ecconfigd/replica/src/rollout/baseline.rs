//! Which services are probed before a rollout begins, so that it is not blamed for an outage that no report names yet.
//!
//! Invariant: these probes end before any node gets the change, so the change cannot have caused their failure.

use std::collections::{BTreeMap, BTreeSet};

use super::assessment::Observation;
use super::outages::Outages;
use super::witnesses::changed_on;
use crate::entry::{NodeName, Rollout, WitnessRecord};

/// The services to probe, and the nodes to ask.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProbeRequest {
    pub(crate) nodes: BTreeSet<NodeName>,
    pub(crate) services: BTreeSet<String>,
}

/// How far the probes before a subcluster's next rollout are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Baseline {
    Probing,
    Probed { services: BTreeSet<String>, failed: Outages },
}

impl ProbeRequest {
    /// Selects the changed services that count as healthy. The nodes of the first ring probe theirs without a request.
    pub(super) fn new(planned: &Rollout, witnesses: &WitnessRecord, nodes: &BTreeMap<NodeName, Observation>) -> Self {
        let mut request = Self::default();
        for (node, seen) in nodes.iter().filter(|(node, seen)| planned.ring_of(node) > 0 && !seen.is_disconnected) {
            for service in &changed_on(witnesses, node) & &seen.passing {
                request.nodes.insert(node.clone());
                request.services.insert(service);
            }
        }
        request
    }

    /// Returns the failed probes, or `None` if the nodes have to be asked. A newer commit may have changed further services.
    pub(super) fn answer(&self, baseline: Option<&Baseline>) -> Option<Outages> {
        match baseline {
            Some(Baseline::Probed { services, failed }) if self.services.is_subset(services) => Some(failed.clone()),
            _ => self.nodes.is_empty().then(Outages::new),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn further_service_needs_new_probes() {
        let node: NodeName = "b".parse().unwrap();
        let failed = Outages::from([(node.clone(), "web".to_owned())]);
        let mut request = ProbeRequest { nodes: [node].into(), services: ["web".to_owned()].into() };
        let baseline = Baseline::Probed { services: request.services.clone(), failed: failed.clone() };
        assert_eq!(request.answer(None), None);
        assert_eq!(request.answer(Some(&baseline)), Some(failed));

        request.services.insert("mail".into());
        assert_eq!(request.answer(Some(&baseline)), None);
        assert_eq!(ProbeRequest::default().answer(None), Some(Outages::new()));
    }
}
