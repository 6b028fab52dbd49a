//! The services of all nodes, with their revisions and their health.

mod grid;
mod mark;

use std::collections::BTreeMap;

use axum::response::Response;
use ec_wire::{NodeInfo, ServiceRevisions, ServiceState};
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use self::grid::{MarkedNode, grid};
use self::mark::{Mark, Marked, marks, states};
use super::frame::{Page, Section};
use super::parts::{badge, choice, counted, search_field, state_of, with_code};
use super::visit::Visit;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// A part of the name of a service, a node or a group.
    find: String,
    /// The word of a mark. For programs, the state of a probe.
    show: String,
}

impl Filter {
    fn finds(&self, node: &NodeInfo, service: &String) -> bool {
        let mut words = [service, &node.name].into_iter().chain(&node.groups);
        words.any(|word| word.contains(self.find.trim()))
    }

    fn shows(&self, word: &str) -> bool {
        self.show.is_empty() || self.show == word
    }
}

#[derive(Serialize)]
struct NodeServices {
    node: String,
    services: BTreeMap<String, ServiceState>,
    service_revisions: BTreeMap<String, ServiceRevisions>,
}

#[derive(Serialize)]
struct Services {
    /// For programs, those with a problem first.
    nodes: Vec<NodeServices>,
    /// The number of nodes whose reports the account may not read.
    hidden: usize,
    #[serde(skip)]
    marked: Vec<MarkedNode>,
    #[serde(skip)]
    filter: Filter,
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let mut all: Vec<NodeInfo> = visit.get("/api/v1/nodes?verdicts=true").await?;
    all.sort_by_cached_key(|node| (!node.services.values().any(ServiceState::needs_attention), state_of(node).0));
    let nodes = all.iter().filter_map(|node| listed(node, &filter)).collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    let marked = all.iter().filter_map(|node| marked(node, &filter)).collect();
    Ok(visit.show(&Services { nodes, hidden: all.iter().filter(|node| node.hidden).count(), marked, filter }))
}

fn listed(node: &NodeInfo, filter: &Filter) -> Option<NodeServices> {
    let mut services = states(node);
    services.retain(|name, service| filter.finds(node, name) && filter.shows(&service.state.to_string()));
    let service_revisions = node.service_revisions.clone();
    (!services.is_empty()).then(|| NodeServices { node: node.name.clone(), services, service_revisions })
}

/// A node with one wanted mark keeps its other marks, because an empty cell means that the node lacks the service.
fn marked(node: &NodeInfo, filter: &Filter) -> Option<MarkedNode> {
    let mut marks = marks(node);
    marks.retain(|name, _| filter.finds(node, name));
    let is_wanted = marks.values().any(|marked| filter.shows(marked.mark.word()));
    let has_edits = !node.edited.is_empty();
    is_wanted.then(|| MarkedNode { name: node.name.clone(), state: state_of(node), marks, has_edits })
}

/// The services of one node, if it has any.
pub(super) fn of_node(node: &NodeInfo) -> Html {
    let marks = marks(node);
    html! {
        @if !marks.is_empty() {
            h2 { "Services" }
            table.rows {
                thead { tr { th { "Service" } th { "State" } th { "Runs" } } }
                tbody {
                    @for (name, Marked { mark, reason }) in &marks {
                        tr {
                            th scope="row" { (name) }
                            td.long {
                                (badge(mark.tone(), mark.word()))
                                @if let Some(reason) = reason { " " span.reason { (with_code(reason)) } }
                            }
                            td.quiet { @if let Some(runs) = node.service_revisions.get(name) { (revisions(runs)) } }
                        }
                    }
                }
            }
        }
    }
}

fn revisions(runs: &ServiceRevisions) -> String {
    let words: Vec<String> = runs.revisions.iter().map(|(repo, revision)| format!("{repo}\u{a0}r{revision}")).collect();
    if words.is_empty() { "never installed".to_owned() } else { words.join(", ") }
}

impl Page for Services {
    fn title(&self) -> String {
        "Services".into()
    }

    fn section(&self) -> Section {
        Section::Services
    }

    fn main(&self, visit: &Visit) -> Html {
        let Filter { find, show } = &self.filter;
        let mut choices = vec![("", "all states")];
        choices.extend(Mark::ALL.map(|mark| (mark.word(), mark.word())));
        html! {
            h1 { "Services" }
            form.filter role="search" {
                (search_field("Service, node or group", find))
                (choice("show", "State", &choices, show))
                button { "Filter" }
            }
            div #live data-live data-every="10" {
                @if self.hidden > 0 {
                    p.note { "The services of " (counted(self.hidden, "node")) " are hidden from your account." }
                }
                @if !self.marked.is_empty() { (grid(visit, &self.marked)) }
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
