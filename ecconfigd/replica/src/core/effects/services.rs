//! Which revisions each service of a node runs, and whether newer ones would change it.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::ServiceRevisions;
use cluster_api::changes::WORKING_COPY;

use super::Effects;
use crate::applied::Agent;
use crate::entry::NodeRecord;
use crate::rollout;

impl Effects<'_> {
    /// Returns the revisions of each service and of the working copy, as far as they are known. It compares no plans, so
    /// `up_to_date` is absent.
    pub fn service_revisions(self, agent: &Agent) -> BTreeMap<String, ServiceRevisions> {
        let mut names: BTreeSet<String> = agent.services().into_keys().collect();
        names.extend(agent.held().into_iter().flat_map(BTreeMap::keys).cloned());
        names.insert(WORKING_COPY.to_owned());
        let mut services = BTreeMap::new();
        for name in names {
            let runs = agent.runs_of(&name);
            if runs.is_empty() && !is_held(agent, &name) {
                continue;
            }
            let revisions = runs.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
            services.insert(name, ServiceRevisions { revisions, up_to_date: None });
        }
        services
    }

    /// Whether the newest revisions give a service the plan that it runs. `None` if that is not known.
    pub fn is_up_to_date(self, node: &NodeRecord, agent: &Agent, service: &str) -> Option<bool> {
        let runs = agent.runs_of(service);
        if runs.is_empty() && is_held(agent, service) {
            // It was never installed.
            return Some(false);
        }
        let runs = rollout::heads_of(node, runs)?;
        let newest = self.state.view().target_heads(&node.subcluster);
        if runs == newest {
            return Some(true);
        }
        // A report may name revisions that a restore has lost.
        let changed = self.changed_services(node, &runs, &newest).ok()?;
        Some(!changed.contains(service))
    }
}

fn is_held(agent: &Agent, service: &str) -> bool {
    agent.held().is_some_and(|held| held.contains_key(service))
}
