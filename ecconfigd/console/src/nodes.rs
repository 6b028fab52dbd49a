//! All nodes in a table.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::pools::{self, FoldedNodes};
use ec_wire::{NodeHealth, NodeInfo, revision_ranges};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::frame::{Page, Section};
use super::parts::{choice, counted, heard, search_field, state_badge, state_of, without_backticks};
use super::visit::Visit;

/// Which nodes to show.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Filter {
    /// A part of the name, of a label or of a group.
    #[serde(default)]
    find: String,
    /// A state, or `edited`.
    #[serde(default)]
    show: String,
    /// The node after which the page begins.
    #[serde(default)]
    after: String,
}

impl Filter {
    fn matches(&self, node: &NodeInfo) -> bool {
        let words = || [&node.name, &node.subcluster].into_iter().chain(&node.labels).chain(&node.groups);
        let is_found = self.find.is_empty() || words().any(|word| word.contains(self.find.trim()));
        is_found
            && match self.show.as_str() {
                "" => true,
                "edited" => !node.edited.is_empty(),
                "degraded" => node.degraded,
                state => state_of(node).1 == state,
            }
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Nodes {
    nodes: Vec<NodeInfo>,
    #[serde(skip)]
    filter: Filter,
    #[serde(skip)]
    all: usize,
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let mut nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
    let all = nodes.len();
    nodes.retain(|node| filter.matches(node) && node.name > filter.after);
    Ok(visit.show(&Nodes { nodes, filter, all }))
}

/// The choices of the filter: value and text.
const STATES: [(&str, &str); 9] = [
    ("", "all states"),
    ("healthy", "healthy"),
    ("degraded", "degraded"),
    ("pending", "pending"),
    ("failed", "failed"),
    ("silent", "silent"),
    ("manual", "updated by hand"),
    ("unknown", "unknown"),
    ("edited", "with edits"),
];

impl Page for Nodes {
    fn title(&self) -> String {
        "Nodes".into()
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Nodes" }
            form.filter role="search" {
                (search_field("Name, label or group", &self.filter.find))
                (choice("show", "State", &STATES, &self.filter.show))
                button { "Filter" }
                @if visit.may(Action::ManageNodes) { a.button href="/examination" { "Disks, certificates, clocks" } }
            }
            // That a node is silent causes no event.
            div #live data-live data-every="10" {
                @if self.nodes.len() < self.all { p.quiet { (self.nodes.len()) " of " (counted(self.all, "node")) } }
                @if self.nodes.is_empty() { p.empty { "No node matches." } } @else { (self.table(visit)) }
                @if self.all == 1 { p.hint { code.command { "eccfg node token" } " prints the command that adds another machine." } }
            }
        }
    }
}

impl Nodes {
    fn table(&self, visit: &Visit) -> Html {
        // A filter asks for single nodes.
        let is_filtered = !self.filter.find.is_empty() || !self.filter.show.is_empty();
        let folded = FoldedNodes::of(&self.nodes, |_| is_filtered);
        let (nodes, pager) = visit.paged("page", &folded.single);
        // Little markup for each: a page has hundreds.
        html! {
            table.rows.nodes {
                thead { tr { th { "Node" } th { "State" } th { "Runs" } th { "Heard" } th { "Subcluster" } } }
                tbody {
                    @for (pool, members) in &folded.pools { (pool_row(pool, members)) }
                    @for node in nodes { (row(node)) }
                }
            }
            (pager)
        }
    }
}

fn pool_row(pool: &str, members: &[&NodeInfo]) -> Html {
    html! {
        tr {
            th scope="row" { a href={ "/nodes?find=" (escape(pool)) "-" } { (pool) "-*" } }
            td { (pools::summary(members)) }
            td {}
            td {}
            td { @if let Some(member) = members.first() { (member.subcluster) ", pool" } }
        }
    }
}

fn row(node: &NodeInfo) -> Html {
    let runs = revision_ranges(node).remove(&node.subcluster).map(|range| range.into_inner());
    let target =
        node.target.as_ref().and_then(|target| target.unpinned().get(&node.subcluster)).map(|head| head.revision);
    let reason = node.reason.as_deref().filter(|_| !node.health.is_some_and(NodeHealth::has_accepted));
    html! {
        tr {
            th scope="row" { a href={ "/nodes/" (escape(&node.name)) } { (node.name) } }
            td {
                (state_badge(state_of(node)))
                @if let Some(reason) = reason { " " span.reason { (first_line(reason)) } }
                @for (name, service) in node.services.iter().filter(|(_, service)| service.needs_attention()).take(1) {
                    " " span.reason { (first_line(&format!("{name} is {service}"))) }
                }
                @if !node.edited.is_empty() { " " span.reason { (counted(node.edited.len(), "file")) " edited by hand" } }
            }
            td {
                @if let Some((oldest, newest)) = runs {
                    @if oldest != newest { "r" (oldest) " to " }
                    "r" (newest)
                    @if let Some(target) = target.filter(|target| *target != oldest || *target != newest) { ", target r" (target) }
                }
            }
            td data-label="Heard" { @if node.health.is_some() { (heard(node.heard)) } }
            td { (node.subcluster) @if let Some(role) = node.role { ", " (role) } }
        }
    }
}

fn first_line(text: &str) -> String {
    const CHARS: usize = 80;
    let line = without_backticks(text.lines().next().unwrap_or_default());
    if line.chars().count() > CHARS { line.chars().take(CHARS).chain(['…']).collect() } else { line }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn filter_finds_names_labels_and_states() {
        let node = serde_json::json!({
            "name": "web1", "subcluster": "east", "labels": ["rack-a"], "groups": ["relays"], "health": "failed",
            "edited": ["default/a"],
        });
        let node: NodeInfo = serde_json::from_value(node).unwrap();
        let matches = |find: &str, show: &str| {
            Filter { find: find.into(), show: show.into(), ..Filter::default() }.matches(&node)
        };
        for (find, show) in [("", ""), ("web", "failed"), ("rack", ""), (" relays ", "edited"), ("east", "")] {
            assert!(matches(find, show), "{find} {show}");
        }
        assert!(!matches("db", "") && !matches("web", "healthy"));
    }
}
