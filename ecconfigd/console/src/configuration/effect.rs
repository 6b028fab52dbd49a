//! The second tab of a difference: what changes on each group of nodes, after layers and templates.

use std::collections::BTreeSet;

use ec_wire::{Diff, NodeInfo};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::routes::{ChangeEffect, EffectGroup};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::Deserialize;

use super::api_address;
use crate::parts::{counted, names, patch, patch_among, repo_address};
use crate::visit::Visit;

/// Groups on a page. A template with a node's name in a changed line makes a group of each node.
const GROUPS: usize = 20;

pub(super) const SOURCE_TAB: &str = "Changed files";
pub(super) const RENDERED_TAB: &str = "Rendered for nodes";

/// Which tab of a difference is open.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Tab {
    #[serde(default)]
    view: String,
}

impl Tab {
    /// The effect of a difference, if its tab is open.
    pub(super) async fn read(
        &self,
        visit: &Visit,
        repo: &RepoName,
        diff: &Diff,
    ) -> Result<Option<ChangeEffect>, ApiError> {
        if self.view != "rendered" {
            return Ok(None);
        }
        match visit.get::<ChangeEffect>(&api_address(repo, &format!("effect?{}", between(diff)))).await {
            Err(error) if error.code() == Code::Forbidden => Ok(Some(unknown(followers(visit, repo).await))),
            other => other.map(Some),
        }
    }
}

/// The nodes that get a repository. Empty if they cannot be listed: a user's text must be shown even then.
pub(super) async fn followers(visit: &Visit, repo: &RepoName) -> Vec<String> {
    let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await.unwrap_or_default();
    let follows = |node: &NodeInfo| node.role.is_some() && (repo.is_global() || node.subcluster == repo.as_str());
    nodes.into_iter().filter(follows).map(|node| node.name).collect()
}

/// The effect on nodes that were not compared.
pub(super) fn unknown(nodes: Vec<String>) -> ChangeEffect {
    ChangeEffect { groups: Vec::new(), unknown: nodes }
}

/// A committed difference with both tabs. `query` begins the address of each.
pub(super) fn tabbed(repo: &RepoName, diff: &Diff, effect: Option<&ChangeEffect>, query: &str) -> Html {
    let single = repo_address(repo.as_str(), &format!("compare?{}", between(diff)));
    html! {
        nav.tabs #difference aria-label="Difference" {
            a href={ (query) "view=files#difference" } aria-current=[effect.is_none().then_some("page")] { (SOURCE_TAB) }
            a href={ (query) "view=rendered#difference" } aria-current=[effect.map(|_| "page")] { (RENDERED_TAB) }
        }
        @match effect {
            None => { (patch(&diff.patch, diff.truncated, Some(single.as_str()))) }
            Some(effect) => { p.quiet { "Both revisions are rendered for the nodes and services of today." } (groups(effect)) }
        }
    }
}

fn between(diff: &Diff) -> String {
    let from = diff.from.as_ref().map(|from| format!("from={from}&")).unwrap_or_default();
    format!("{from}to={}", diff.to)
}

/// Which services change on which nodes, in a sentence or two.
pub(super) fn summary(effect: &ChangeEffect) -> String {
    let mut sentences = Vec::new();
    if !effect.groups.is_empty() {
        let services = listed(effect.groups.iter().flat_map(|group| &group.services));
        let nodes = listed(effect.groups.iter().flat_map(|group| &group.nodes));
        sentences.push(format!("It changes {services} on {nodes}."));
    }
    if !effect.unknown.is_empty() {
        sentences.push(format!("It may change services on {}.", listed(&effect.unknown)));
    }
    if sentences.is_empty() { "It changes no service on any node.".into() } else { sentences.join(" ") }
}

pub(super) fn groups(effect: &ChangeEffect) -> Html {
    let (shown, rest) = effect.groups.split_at(effect.groups.len().min(GROUPS));
    let further: Vec<String> = rest.iter().flat_map(|group| group.nodes.clone()).collect();
    html! {
        @if shown.is_empty() && effect.unknown.is_empty() { p.empty { "No service on any node gets different files." } }
        @for one in shown { (group(one, shown.len())) }
        @if !further.is_empty() {
            h2 { (counted(rest.len(), "more group")) }
            p { (further.join(", ")) }
            p.hint { code.command { "eccfg diff --rendered --node NAME" } " shows the difference for one node." }
        }
        @if !effect.unknown.is_empty() {
            p.note {
                "The difference is not shown for " (listed(&effect.unknown)) ". "
                "Your account may not read all files that their templates can use, or the server could not render them."
            }
        }
    }
}

fn group(group: &EffectGroup, count: usize) -> Html {
    html! {
        h2 { (listed(&group.services)) " on " (listed(&group.nodes)) }
        @if let [first, _, ..] = group.nodes.as_slice() {
            details.quiet {
                summary { "The same lines change on " (counted(group.nodes.len(), "node")) ". The lines around them are those of " (first) "." }
                p { (group.nodes.join(", ")) }
            }
        }
        @for note in &group.notes { p.note { "Not known: " (note) "." } }
        @for problem in &group.problems { p.problem { (problem) } }
        @if group.patch.is_empty() && !group.truncated && group.problems.is_empty() {
            p.quiet { "No installed file differs. The service reads a changed file from the working copy, or its declaration changes." }
        }
        (patch_among(&group.patch, group.truncated, count))
    }
}

pub(super) fn listed<'a>(all: impl IntoIterator<Item = &'a String>) -> String {
    let distinct: BTreeSet<&str> = all.into_iter().map(String::as_str).collect();
    names(&Vec::from_iter(distinct))
}
