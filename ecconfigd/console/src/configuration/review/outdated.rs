//! The services that run other files than those which a preview starts from.

use std::collections::BTreeMap;

use ec_daemon::client::escape;
use ec_wire::changes::WORKING_COPY;
use ec_wire::node_specs::NodeSpecs;
use ec_wire::report::Partial;
use ec_wire::{NodeInfo, ServiceRevisions};
use ecconfigd_api::routes::ChangeEffect;

use crate::configuration::effect::listed;
use crate::visit::Visit;

/// Returns a note for each such service on the nodes that a change concerns, as far as the account may read their reports.
pub(super) async fn notes(visit: &Visit, effect: &ChangeEffect) -> Vec<String> {
    let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes?up_to_date=true").await.unwrap_or_default();
    let mut partial: BTreeMap<String, Partial> = BTreeMap::new();
    let mut nodes_by_note: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in &nodes {
        let Some(group) = effect.groups.iter().find(|group| group.nodes.contains(&node.name)) else { continue };
        if node.failure.is_some() && !partial.contains_key(&node.name) {
            let address = format!("/api/v1/repos/{}/nodes?runs=true", escape(&node.subcluster));
            partial.extend(visit.get::<NodeSpecs>(&address).await.map(|specs| specs.runs).unwrap_or_default());
        }
        for (service, runs) in &node.service_revisions {
            if runs.up_to_date == Some(false) && service != WORKING_COPY {
                let failed = failure_behind(service, node, partial.get(&node.name));
                let note = describe(service, runs, failed, &group.services);
                nodes_by_note.entry(note).or_default().push(node.name.clone());
            }
        }
    }
    nodes_by_note.iter().map(|(note, nodes)| format!("On {}, {note}", listed(nodes))).collect()
}

/// Returns the failed service that keeps a service back. That may be the service itself.
fn failure_behind<'a>(service: &'a str, node: &'a NodeInfo, partial: Option<&'a Partial>) -> Option<&'a str> {
    match partial.filter(|partial| !partial.held.is_empty()) {
        Some(partial) => {
            let held = partial.held.get(service)?;
            if held.failure.is_some() { Some(service) } else { held.behind.as_deref() }
        }
        // The node has refused the whole update.
        None => node.failure.as_ref()?.service.as_deref(),
    }
}

/// `changed` are the services that the previewed change affects.
fn describe(service: &str, runs: &ServiceRevisions, failed: Option<&str>, changed: &[String]) -> String {
    let revisions: Vec<String> = runs.revisions.iter().map(|(repo, number)| format!("r{number} of {repo}")).collect();
    let state = if revisions.is_empty() {
        format!("{service} is not installed yet.")
    } else {
        format!("{service} runs {}, and lacks later changes that are not shown here.", revisions.join(" and "))
    };
    match failed {
        None => state,
        Some(failed) if failed == service => format!("{state} It has failed."),
        Some(failed) if changed.iter().any(|name| name == failed) => {
            format!("{state} If this change corrects {failed}, {service} can follow.")
        }
        Some(failed) => format!("{state} It waits for {failed}."),
    }
}
