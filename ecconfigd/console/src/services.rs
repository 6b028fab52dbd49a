//! The services of all nodes, with their revisions and their health.

use std::collections::BTreeMap;

use axum::response::Response;
use cluster_api::changes::WORKING_COPY;
use cluster_api::{NodeHealth, NodeInfo, ServiceHealth, ServiceRevisions, ServiceState};
use cluster_daemon::client::escape;
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::ApiError;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::frame::{Page, Section};
use super::parts::{Tone, badge, choice, counted, node_link, search_field, state_badge, state_of, with_code};
use super::visit::Visit;

const STATES: [(&str, &str); 4] =
    [("", "all states"), ("failing", "failing"), ("healthy", "healthy"), ("unknown", "unknown")];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// A part of the name of a service, a node or a group.
    find: String,
    /// A state.
    show: String,
}

impl Filter {
    fn matches(&self, node: &NodeInfo, name: &String, service: &ServiceState) -> bool {
        let mut words = [name, &node.name].into_iter().chain(&node.groups);
        words.any(|word| word.contains(self.find.trim()))
            && (self.show.is_empty() || self.show == service.state.to_string())
    }
}

#[derive(Serialize)]
struct NodeServices {
    node: String,
    services: BTreeMap<String, ServiceState>,
    service_revisions: BTreeMap<String, ServiceRevisions>,
    #[serde(skip)]
    state: (Tone, String),
}

#[derive(Serialize)]
struct Services {
    /// Those with a problem first.
    nodes: Vec<NodeServices>,
    /// The number of nodes whose reports the account may not read.
    hidden: usize,
    #[serde(skip)]
    filter: Filter,
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let all: Vec<NodeInfo> = visit.get("/api/v1/nodes?up_to_date=true").await?;
    let mut nodes = Vec::new();
    for node in &all {
        let mut services = of_node(node);
        services.retain(|name, service| filter.matches(node, name, service));
        if !services.is_empty() {
            let service_revisions = node.service_revisions.clone();
            nodes.push(NodeServices { node: node.name.clone(), services, service_revisions, state: state_of(node) });
        }
    }
    nodes.sort_by_key(|node| (!node.services.values().any(ServiceState::needs_attention), node.state.0));
    Ok(visit.show(&Services { nodes, hidden: all.iter().filter(|node| node.hidden).count(), filter }))
}

pub(super) fn of_node(node: &NodeInfo) -> BTreeMap<String, ServiceState> {
    let mut services = node.services.clone();
    // A service that waits for its first installation has no state.
    for name in node.service_revisions.keys().filter(|name| *name != WORKING_COPY) {
        services.entry(name.clone()).or_default();
    }
    if let Some(why) = why_outdated(node) {
        for service in services.values_mut().filter(|service| service.state == ServiceHealth::Healthy) {
            service.state = ServiceHealth::Unknown;
            service.reason = Some(why.to_owned());
        }
    }
    services
}

/// Returns why the last probes of a node are no evidence that its services are healthy.
fn why_outdated(node: &NodeInfo) -> Option<&'static str> {
    if node.health == Some(NodeHealth::Silent) {
        return Some("the node is silent");
    }
    cluster_api::verdict::is_loading(&node.reports).then_some("the update is not verified yet")
}

fn tone(state: ServiceHealth) -> Tone {
    match state {
        ServiceHealth::Healthy => Tone::Good,
        ServiceHealth::Failing => Tone::Bad,
        ServiceHealth::Unknown => Tone::Plain,
    }
}

/// The services of one node.
pub(super) fn list(
    services: &BTreeMap<String, ServiceState>,
    revisions: &BTreeMap<String, ServiceRevisions>,
) -> Markup {
    html! {
        ul.services {
            @for (name, service) in services {
                li {
                    (name) " " (badge(tone(service.state), &service.state.to_string()))
                    @if let Some(runs) = revisions.get(name) { " " (show_revisions(runs)) }
                    @for step in &service.skipped { " " (badge(Tone::Warn, &format!("{step} skipped"))) }
                    @if let Some(reason) = &service.reason { " " span.reason { (with_code(reason)) } }
                }
            }
        }
    }
}

/// Whether a service is up to date, and the revisions that it runs.
fn show_revisions(runs: &ServiceRevisions) -> Markup {
    let mut words: Vec<String> = runs.revisions.iter().map(|(repo, revision)| format!("{repo} r{revision}")).collect();
    if words.is_empty() {
        words.push("never installed".to_owned());
    }
    let mark = match runs.up_to_date {
        Some(true) => badge(Tone::Good, "up to date"),
        Some(false) => badge(Tone::Warn, "not up to date"),
        None => html! {},
    };
    html! { (mark) " " span.quiet { (words.join(", ")) } }
}

impl Page for Services {
    fn title(&self) -> String {
        "Services".into()
    }

    fn section(&self) -> Section {
        Section::Services
    }

    fn main(&self, visit: &Visit) -> Markup {
        let Filter { find, show } = &self.filter;
        html! {
            h1 { "Services" }
            form.filter role="search" {
                (search_field("Service, node or group", find))
                (choice("show", "State", &STATES, show))
                button { "Filter" }
            }
            div #live data-live data-every="10" {
                @if self.hidden > 0 {
                    p.note { "The services of " (counted(self.hidden, "node")) " are hidden from your account." }
                }
                @if !self.nodes.is_empty() { (self.totals()) (self.table(visit)) }
                @else if !find.is_empty() || !show.is_empty() { p.empty { "No service matches." } }
                @else if self.hidden == 0 {
                    p { "No node reports a service." }
                    p.hint {
                        "For managed nodes, declare services in " code { "services.toml" } " in the configuration. "
                        "On other nodes, declare them in " code { "agent.toml" } "."
                    }
                }
            }
        }
    }
}

impl Services {
    /// For each service, the number of nodes in each state.
    fn totals(&self) -> Markup {
        let mut totals: BTreeMap<&str, BTreeMap<(Tone, String), usize>> = BTreeMap::new();
        for (name, service) in self.nodes.iter().flat_map(|node| &node.services) {
            *totals.entry(name).or_default().entry((tone(service.state), service.state.to_string())).or_default() += 1;
        }
        html! {
            ul.totals {
                @for (name, states) in &totals {
                    li {
                        a href={ "/services?find=" (escape(name)) } { b { (name) } }
                        @for ((tone, word), count) in states { " " (badge(*tone, &format!("{count} {word}"))) }
                    }
                }
            }
        }
    }

    fn table(&self, visit: &Visit) -> Markup {
        let (nodes, pager) = visit.paged("page", &self.nodes);
        html! {
            table.rows {
                thead { tr { th { "Node" } th { "State of the node" } th { "Services" } } }
                tbody {
                    @for node in nodes {
                        tr {
                            th scope="row" { (node_link(&node.node)) }
                            td { (state_badge(node.state.clone())) }
                            td.long { (list(&node.services, &node.service_revisions)) }
                        }
                    }
                }
            }
            (pager)
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn service_is_unknown_while_an_update_loads() {
        for (state, expected) in [("applied", ServiceHealth::Unknown), ("healthy", ServiceHealth::Healthy)] {
            let reports = json!([{ "program": ecconfigd_api::terms::AGENT, "serial": 1, "state": state }]);
            let mut node: NodeInfo =
                serde_json::from_value(json!({ "name": "n1", "subcluster": "default", "reports": reports })).unwrap();
            node.services.entry("app".to_owned()).or_default().state = ServiceHealth::Healthy;
            assert_eq!(of_node(&node)["app"].state, expected, "{state}");
        }
    }
}
