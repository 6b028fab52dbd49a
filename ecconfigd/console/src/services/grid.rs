//! The grid of nodes and services, with one mark in each cell.
//!
//! Many nodes with the same marks share a row, so that the few that differ stand out among hundreds.

use std::collections::BTreeMap;

use ec_daemon::client::escape;
use maud::{Html, html};

use super::mark::{Mark, Marked};
use crate::parts::{Tone, counted, node_link, state_badge, without_backticks};
use crate::visit::Visit;

/// Up to this number, each node has a row of its own.
const FEW_NODES: usize = 24;
/// Fewer nodes with the same marks keep their own rows.
const SHARED_FROM: usize = 4;
/// With more services, their names stand upright.
const FEW_SERVICES: usize = 8;

/// A node with the marks of its services.
pub(super) struct MarkedNode {
    pub(super) name: String,
    pub(super) state: (Tone, String),
    pub(super) marks: BTreeMap<String, Marked>,
    pub(super) has_edits: bool,
}

/// What the nodes of a shared row have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Look<'a> {
    state: &'a (Tone, String),
    has_edits: bool,
    marks: Vec<(&'a str, Mark)>,
}

pub(super) fn grid(visit: &Visit, nodes: &[MarkedNode]) -> Html {
    let services = columns(nodes);
    let rows = rows(nodes);
    let (rows, pager) = visit.paged("page", &rows);
    html! {
        (legend(nodes))
        div.scroll #grid tabindex="0" role="region" aria-label="Services of the nodes" {
            table.grid.many[services.len() > FEW_SERVICES] {
                thead {
                    tr {
                        th { "Node" }
                        @for service in &services { th.service { a href={ "?find=" (escape(service)) } { (service) } } }
                        th { "What is wrong" }
                    }
                }
                tbody { @for nodes in rows { (row(nodes, &services)) } }
            }
        }
        (pager)
    }
}

/// The services by name. Of many, a screen shows only the first ones, so those with a problem come first.
fn columns(nodes: &[MarkedNode]) -> Vec<&str> {
    let mut worst: BTreeMap<&str, Tone> = BTreeMap::new();
    for (service, marked) in nodes.iter().flat_map(|node| &node.marks) {
        let tone = worst.entry(service).or_insert(Tone::Plain);
        *tone = marked.mark.tone().min(*tone);
    }
    let mut services: Vec<&str> = worst.keys().copied().collect();
    if services.len() > FEW_SERVICES {
        services.sort_by_key(|service| !matches!(worst[service], Tone::Bad | Tone::Warn));
    }
    services
}

/// The worst first.
fn rows(nodes: &[MarkedNode]) -> Vec<Vec<&MarkedNode>> {
    let mut alike: BTreeMap<Look<'_>, Vec<&MarkedNode>> = BTreeMap::new();
    for node in nodes {
        alike.entry(node.look()).or_default().push(node);
    }
    let mut rows = Vec::new();
    for group in alike.into_values() {
        if nodes.len() > FEW_NODES && group.len() >= SHARED_FROM {
            rows.push(group);
        } else {
            rows.extend(group.into_iter().map(|node| vec![node]));
        }
    }
    rows.sort_by_key(|row| (row[0].tone(), row[0].name.clone()));
    rows
}

/// Each mark that occurs, with its meaning and its number.
fn legend(nodes: &[MarkedNode]) -> Html {
    let mut counts: BTreeMap<Mark, usize> = BTreeMap::new();
    for marked in nodes.iter().flat_map(|node| node.marks.values()) {
        *counts.entry(marked.mark).or_default() += 1;
    }
    html! {
        ul.legend {
            @for (mark, count) in counts {
                li {
                    span.mark.(mark.tone().class()) aria-hidden="true" { (mark.symbol()) }
                    a href={ "?show=" (escape(mark.word())) } { (mark.word()) ": " (count) }
                }
            }
        }
    }
}

fn row(nodes: &[&MarkedNode], services: &[&str]) -> Html {
    let first = nodes[0];
    html! {
        tr {
            th scope="row" {
                @if nodes.len() == 1 { (node_link(&first.name)) } @else {
                    details data-key=(first.name) {
                        summary { (first.name) " and " (counted(nodes.len() - 1, "other")) }
                        p { @for node in nodes { (node_link(&node.name)) " " } }
                    }
                }
            }
            @for service in services { td { @if let Some(marked) = first.marks.get(*service) { (cell(service, marked)) } } }
            td.why { (first.trouble()) }
        }
    }
}

fn cell(service: &str, Marked { mark, reason }: &Marked) -> Html {
    let reason = reason.as_deref().map(|reason| format!(": {}", without_backticks(reason))).unwrap_or_default();
    html! {
        span.mark.(mark.tone().class()) role="img" aria-label=(mark.word()) title={ (service) ", " (mark.word()) (reason) } {
            (mark.symbol())
        }
    }
}

impl MarkedNode {
    fn look(&self) -> Look<'_> {
        let marks = self.marks.iter().map(|(service, marked)| (service.as_str(), marked.mark)).collect();
        Look { state: &self.state, has_edits: self.has_edits, marks }
    }

    fn tone(&self) -> Tone {
        let edits = self.has_edits.then_some(Tone::Warn);
        self.marks.values().map(|marked| marked.mark.tone()).chain(edits).fold(self.state.0, Tone::min)
    }

    /// The worst service with its reason, or else the state of the node. The node's page has the rest.
    fn trouble(&self) -> Html {
        let worst = self.marks.iter().min_by_key(|(_, marked)| marked.mark);
        html! {
            @if let Some((service, Marked { mark, reason })) = worst.filter(|(_, marked)| marked.mark < Mark::Unknown) {
                b { (service) ":" } " " (without_backticks(reason.as_deref().unwrap_or(mark.word())))
            } @else if self.state.0 != Tone::Good {
                (state_badge(self.state.clone()))
            } @else if self.has_edits {
                a href={ "/nodes/" (escape(&self.name)) "/edits" } { "edited by hand" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> MarkedNode {
        let mark = if number == 250 { Mark::Failing } else { Mark::Healthy };
        let service = if number < 3 { "postgresql" } else { "nginx" };
        let marks = [(service.to_owned(), Marked { mark, reason: None })].into();
        MarkedNode { name: format!("n{number:03}"), state: (Tone::Good, "healthy".into()), marks, has_edits: false }
    }

    #[test]
    fn hundreds_of_alike_nodes_share_a_row() {
        let nodes: Vec<MarkedNode> = (0..300).map(node).collect();
        let shown: Vec<(&str, usize)> = rows(&nodes).iter().map(|row| (row[0].name.as_str(), row.len())).collect();
        assert_eq!(shown, [("n250", 1), ("n000", 1), ("n001", 1), ("n002", 1), ("n003", 296)]);
        assert_eq!(rows(&nodes[..FEW_NODES]).len(), FEW_NODES);
    }
}
