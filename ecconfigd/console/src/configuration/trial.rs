//! A trial run from the console: nodes check a change that is not committed, as with `eccfg try`.

use std::collections::BTreeMap;

use ec_daemon::client::escape;
use ec_daemon::delegation::trial;
use ec_wire::{CommandInfo, CommitRequest, RepoChanges, TrialRequest};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};

use super::effect::listed;
use crate::parts::{Tone, badge, counted, end_of};
use crate::visit::Visit;

/// A little longer than the nodes may take.
const WAIT_S: u64 = 65;
/// Bounds of the page. The page of the command has all answers.
const ANSWERS: usize = 20;
const OUTPUT_CHARS: usize = 4_000;

/// Tries a change on one node, or on all if `node` is empty.
pub(super) async fn run(
    visit: &Visit,
    repo: &RepoName,
    commit: CommitRequest,
    node: &str,
) -> Result<CommandInfo, ApiError> {
    let repos = [(repo.to_string(), RepoChanges { base: commit.base, changes: commit.changes })].into();
    let nodes = if node.is_empty() { Vec::new() } else { vec![node.to_owned()] };
    let request = TrialRequest { repos, nodes, label: None, timeout: None };
    let sent: CommandInfo = visit.post("/api/v1/trials", &request).await?;
    visit.get_and_wait(&format!("/api/v1/commands/{}", escape(&sent.id)), WAIT_S).await
}

pub(super) fn verdict(info: &CommandInfo) -> (Tone, String) {
    let (tone, outcome, nodes) = match (info.failed.is_empty(), info.waiting.is_empty()) {
        (true, true) => (Tone::Good, "passed", &info.nodes),
        (true, false) => (Tone::Warn, "has not finished", &info.waiting),
        (false, _) => (Tone::Bad, "failed", &info.failed),
    };
    let asked = counted(info.nodes.len(), "node");
    (tone, format!("The trial {outcome} on {} of {asked}. Nothing was committed.", nodes.len()))
}

/// Nodes with the same answer are shown together, the failures first.
pub(super) fn answers(info: &CommandInfo) -> Html {
    let mut alike: BTreeMap<(bool, String), Vec<String>> = BTreeMap::new();
    for (node, answer) in info.answers.iter().filter(|(node, _)| !info.waiting.contains(node)) {
        let lines: Vec<String> = answer.events(node).iter().flat_map(trial::lines).collect();
        let prefix = format!("{node}: ");
        let lines: Vec<&str> = lines.iter().map(|line| line.trim_prefix(prefix.as_str())).collect();
        alike.entry((answer.error.is_none(), lines.join("\n"))).or_default().push(node.clone());
    }
    html! {
        h2 { "Trial run" }
        @for ((has_passed, output), nodes) in alike.iter().take(ANSWERS) {
            p { @if *has_passed { (badge(Tone::Good, "passed")) } @else { (badge(Tone::Bad, "failed")) } " " (listed(nodes)) }
            pre.message { (end_of(output, OUTPUT_CHARS)) }
        }
        @if !info.waiting.is_empty() { p { (badge(Tone::Warn, "no answer")) " " (listed(&info.waiting)) } }
        p { a href={ "/commands/" (escape(&info.id)) } target="_blank" { "All answers of this trial" } }
    }
}
