//! One commit: what it changed, and what became of it on the nodes.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::{CommitDetail, NodeHealth, NodeInfo, Rollout, RolloutStage};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::routes::ChangeEffect;
use ecconfigd_api::terms::{AGENT, RepoName};
use maud::{Html, html};
use serde::Serialize;

use super::effect::{Tab, tabbed};
use super::{api_address, rollback};
use crate::frame::{Page, Section};
use crate::parts::{
    ago, authorship, breadcrumbs, commit_name, heard, results, revealed, state_badge, state_in, subject, with_code,
};
use crate::rollouts::{confirmation, stage_badge};
use crate::visit::Visit;

/// Nodes that are named. Those with a problem come first, and the overview has the others.
const SHOWN: usize = 100;

#[derive(Serialize)]
struct Commit {
    #[serde(flatten)]
    detail: CommitDetail,
    #[serde(skip_serializing_if = "Option::is_none")]
    effect: Option<ChangeEffect>,
    /// Absent for a commit that was never the newest, so that no node has it as its target.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<Rollout>,
    /// How long the services of each node took to check and take over the files, in milliseconds. Only for
    /// the revision that the node has now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    durations_ms: Vec<(String, i64)>,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    may_commit: bool,
    #[serde(skip)]
    is_newest: bool,
    /// Whether the account may not see what became of it.
    #[serde(skip)]
    is_hidden: bool,
}

pub(crate) async fn page(
    visit: Visit,
    Path((repo, revision)): Path<(RepoName, String)>,
    Query(tab): Query<Tab>,
) -> Result<Response, ApiError> {
    let mut detail: CommitDetail = visit.get(&api_address(&repo, &format!("commits/{}", escape(&revision)))).await?;
    // A deleted file may have been renamed.
    if !visit.wants_json() && detail.diff.changes.iter().any(|change| change.new.is_none()) {
        detail.diff = visit.get(&api_address(&repo, &format!("diff?renames=true&to={}", detail.commit.commit))).await?;
    }
    let effect = tab.read(&visit, &repo, &detail.diff).await?;
    let (rollout, is_hidden) = match detail.commit.revision {
        Some(revision) => match visit.get(&api_address(&repo, &format!("rollouts/{revision}"))).await {
            Ok(rollout) => (Some(rollout), false),
            Err(error) => (None, error.code() == Code::Forbidden),
        },
        None => (None, false),
    };
    let durations_ms = match detail.commit.revision {
        Some(revision) => durations(&repo, revision, visit.get("/api/v1/nodes").await?),
        None => Vec::new(),
    };
    let head: ec_wire::Head = visit.get(&api_address(&repo, "head")).await?;
    let is_newest = detail.commit.commit == head.commit;
    let may_commit = visit.may(Action::Commit(&repo));
    Ok(visit.show(&Commit { detail, effect, rollout, durations_ms, repo, may_commit, is_newest, is_hidden }))
}

/// The slowest nodes first.
fn durations(repo: &RepoName, revision: u64, nodes: Vec<NodeInfo>) -> Vec<(String, i64)> {
    let duration = |node: NodeInfo| {
        let report = node.reports.iter().find(|report| report.program == AGENT)?;
        report.repos.get(repo.as_str()).filter(|head| head.revision == revision)?;
        let ms: u64 = report.steps.iter().filter(|step| step.is_command()).map(|step| step.duration_ms).sum();
        Some((node.name, i64::try_from(ms).ok().filter(|ms| *ms > 0)?))
    };
    let mut durations: Vec<_> = nodes.into_iter().filter_map(duration).collect();
    durations.sort_by_key(|(_, ms)| std::cmp::Reverse(*ms));
    durations.truncate(SHOWN);
    durations
}

impl Page for Commit {
    fn title(&self) -> String {
        format!("{} {}", self.repo, commit_name(&self.detail.commit))
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let commit = &self.detail.commit;
        let body = commit.message.trim().strip_prefix(subject(&commit.message)).unwrap_or_default().trim();
        let mut changes = self.detail.diff.changes.iter();
        let may_revert = changes.all(|change| visit.may(Action::WritePath(&self.repo, change.path.as_bytes())));
        html! {
            (breadcrumbs(self.repo.as_str(), "", ""))
            h1 { span.quiet { (commit_name(commit)) } " " (revealed(subject(&commit.message))) }
            p.quiet {
                (authorship(commit)) ", " (ago(&commit.time))
                ", " code { (commit.commit.chars().take(10).collect::<String>()) }
            }
            @if !body.is_empty() { pre.message tabindex="0" { (body) } }
            p.actions {
                a.button href={ "/configuration/" (self.repo.as_str()) @if !self.is_newest { "?revision=" (commit_name(commit)) } } { "Browse files" }
                @if self.may_commit && may_revert && self.detail.diff.from.is_some() {
                    a.button href=(rollback::revert_address(&self.repo, &commit.commit)) { "Revert this commit…" }
                }
                @if let Some(revision) = commit.revision.filter(|_| self.may_commit && !self.is_newest) {
                    a.button href=(rollback::address(&self.repo, revision, "")) { "Roll back to this…" }
                }
            }
            div #live data-live {
                @if let Some(rollout) = &self.rollout {
                    (confirmation(visit, rollout))
                    (nodes(rollout))
                }
                @if self.is_hidden { p.empty { "What became of it on the nodes is hidden from your account." } }
                @if !self.durations_ms.is_empty() { (show_durations(&self.durations_ms)) }
            }
            h2 { "Changes" }
            @if commit.revision.is_some() && commit.parents != self.detail.diff.from.as_slice() {
                p.quiet { "This revision has brought several commits. These are the changes of all of them." }
            }
            (tabbed(&self.repo, &self.detail.diff, self.effect.as_ref(), "?"))
        }
    }
}

fn show_durations(durations_ms: &[(String, i64)]) -> Html {
    html! {
        details {
            summary { "Time to check and reload" }
            dl.facts { @for (node, ms) in durations_ms { dt { (node) } dd { (ms) " ms" } } }
        }
    }
}

fn nodes(rollout: &Rollout) -> Html {
    let healthy = rollout.nodes.values().filter(|node| node.state.has_accepted()).count();
    let mut others: Vec<_> = rollout
        .nodes
        .iter()
        .filter(|(_, node)| node.state != NodeHealth::Healthy || !node.warnings.is_empty())
        .collect();
    others.sort_by_key(|(_, node)| node.state.is_pending());
    // `nodes` has only the rings that have begun.
    let stages: Vec<_> = rollout.subclusters.iter().filter(|stage| stage.state != RolloutStage::Done).collect();
    let to_come =
        stages.iter().flat_map(|stage| &stage.rings).filter(|ring| !ring.reached).flat_map(|ring| &ring.nodes);
    let all = rollout.nodes.len() + to_come.filter(|name| !rollout.nodes.contains_key(*name)).count();
    let is_reverted = stages.iter().any(|stage| matches!(stage.state, RolloutStage::Reverted | RolloutStage::Replaced));
    others.retain(|(_, node)| !is_reverted || node.failure.is_some());
    html! {
        section aria-labelledby="nodes" {
            h2 #nodes { "On the nodes" }
            @for stage in &stages {
                p {
                    a href={ "/rollouts/" (escape(&rollout.repo)) "/" (rollout.revision) } { "Rollout in " (stage.subcluster) }
                    " " (stage_badge(stage))
                    @if let Some(reason) = &stage.reason { " " (with_code(reason)) }
                }
            }
            @if all == 0 && stages.is_empty() { p.empty { "No node with an agent follows this repository." } }
            @if all > 0 && !is_reverted {
                p.progress {
                    meter min="0" max=(all) value=(healthy) aria-label="Nodes that run it" {}
                    " " (healthy) " of " (all) " run it"
                }
            }
            (results(rollout))
            @if let Some(note) = rollout.unused_note() { p.hint { "Note: " (with_code(&note)) "." } }
            ul.plain {
                @for (name, node) in others.iter().take(SHOWN) {
                    li {
                        a href={ "/nodes/" (escape(name)) } { (name) } " " (state_badge(state_in(rollout, node)))
                        @if let Some(reason) = &node.reason { " " (with_code(reason)) }
                        @for warning in &node.warnings { " " span.quiet { (with_code(warning)) } }
                        @if node.state == NodeHealth::Silent { " heard " (heard(node.heard)) }
                    }
                }
            }
            @if others.len() > SHOWN { p.quiet { "and " (others.len() - SHOWN) " more" } }
        }
    }
}
