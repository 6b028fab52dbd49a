//! The revisions that the services of a node run, all in one value. [`NodeEvidence::runs_of`] decides them. All of it blocks.

use std::collections::BTreeMap;

use ec_wire::report::{HeldService, Partial, Report};
use jiff::Timestamp;

use crate::core::Core;
use crate::entry::{NodeName, RepoName};
use crate::error::Result;
use crate::verdict::evidence::{AGENT, Contacts, NodeEvidence};

impl Core {
    /// Returns what the nodes of a repository run, by node. Leaves out the nodes that run only the newest revisions, and
    /// those whose agents have not reported.
    pub fn runs_of_nodes(&self, repo: &RepoName) -> Result<BTreeMap<String, Partial>> {
        let view = self.view();
        let mut found = BTreeMap::new();
        for node in view.nodes.values().filter(|node| repo.is_global() || node.subcluster == *repo) {
            let Some(report) = self.report_of_agent(&node.name)? else { continue };
            let runs = runs_of_services(&node.name, &report);
            let mut newest: BTreeMap<String, ec_wire::Head> = BTreeMap::new();
            for (name, head) in view.target_heads(&node.subcluster) {
                newest.insert(name.to_string(), head.into());
            }
            if runs.revisions != newest || !runs.held.is_empty() {
                found.insert(node.name.to_string(), runs);
            }
        }
        Ok(found)
    }

    pub(crate) fn report_of_agent(&self, node: &NodeName) -> Result<Option<Report>> {
        let stored = self.replicated().state().report(node, AGENT)?;
        Ok(stored.and_then(|stored| Report::from_stored(&stored.json)))
    }
}

/// Returns the revisions of most services of a node, and the services that run others or have failed.
pub(crate) fn runs_of_services(node: &NodeName, report: &Report) -> Partial {
    // Whether the agent is heard makes no difference to what its node runs.
    let agent = NodeEvidence::new(node, std::slice::from_ref(report), &Contacts::default(), Timestamp::UNIX_EPOCH);
    let mut runs = Partial { revisions: agent.runs_of_others().clone(), ..Partial::default() };
    for name in report.partial.iter().flat_map(|partial| partial.held.keys()).chain(agent.pinned()) {
        let held = agent.held().and_then(|held| held.get(name).cloned());
        let service = HeldService { runs: agent.runs_of(name).clone(), ..held.unwrap_or_default() };
        if service.failure.is_some() || service.runs != runs.revisions {
            runs.held.insert(name.clone(), service);
        }
    }
    runs
}
