//! The newest commits, and on how many nodes each of them runs.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::{Head, LogEntry, NodeInfo, RepoInfo, RolloutStage, RolloutSummary};
use cluster_daemon::client::escape;
use ecconfigd_api::terms::AGENT;
use futures::future::join_all;
use maud::{Markup, html};
use serde::Serialize;

use crate::parts::{Tone, ago, authorship, badge, commit_link, subject};
use crate::visit::Visit;

/// Commits on the page, of all repositories together.
const COMMITS: usize = 6;

/// A commit, and how far it got.
#[derive(Serialize)]
pub(super) struct Arrival {
    repo: String,
    #[serde(flatten)]
    commit: LogEntry,
    #[serde(flatten)]
    count: Count,
    /// The cluster has taken it back, so a node at a later revision does not run it.
    reverted: bool,
}

#[derive(Default, Serialize)]
struct Count {
    healthy: usize,
    failed: usize,
    /// Nodes that have failed with another revision, and these revisions.
    blocked: usize,
    blocked_by: BTreeSet<String>,
    /// Nodes with an agent that the commit concerns.
    nodes: usize,
    /// True if the account may not see how they are doing.
    hidden: bool,
}

pub(super) async fn newest_commits(visit: &Visit, repos: &[RepoInfo], nodes: &[NodeInfo]) -> Vec<Arrival> {
    let logs = join_all(repos.iter().map(|repo| log(visit, &repo.name))).await;
    let all = repos.iter().zip(logs).flat_map(|(repo, log)| log.into_iter().map(|commit| (repo.name.clone(), commit)));
    let mut commits: Vec<(String, LogEntry)> = all.collect();
    commits.sort_by(|(_, one), (_, other)| other.time.cmp(&one.time));
    commits.truncate(COMMITS);
    join_all(commits.into_iter().map(|(repo, commit)| arrival(visit, repo, commit, nodes))).await
}

async fn log(visit: &Visit, repo: &str) -> Vec<LogEntry> {
    let path = format!("/api/v1/repos/{}/log?limit={COMMITS}&only_revisions=true", escape(repo));
    visit.get(&path).await.unwrap_or_default()
}

async fn arrival(visit: &Visit, repo: String, commit: LogEntry, nodes: &[NodeInfo]) -> Arrival {
    let revision = commit.revision.unwrap_or(u64::MAX);
    let path = format!("/api/v1/repos/{}/rollouts?after={}&upto={revision}", escape(&repo), revision.saturating_sub(1));
    let summaries: Vec<RolloutSummary> = visit.get(&path).await.unwrap_or_default();
    Arrival { count: count(&repo, revision, nodes), reverted: summaries.iter().any(is_reverted), repo, commit }
}

pub(crate) fn is_reverted(summary: &RolloutSummary) -> bool {
    summary.subclusters.iter().any(|stage| stage.state == RolloutStage::Reverted)
}

/// Such as `on 2 of 3, 1 failed`.
pub(crate) fn arrival_words(repo: &str, revision: u64, nodes: &[NodeInfo]) -> String {
    count(repo, revision, nodes).words()
}

fn count(repo: &str, revision: u64, nodes: &[NodeInfo]) -> Count {
    let includes = |heads: &BTreeMap<String, Head>| heads.get(repo).is_some_and(|head| head.revision >= revision);
    let mut count = Count::default();
    for node in nodes.iter().filter(|node| repo == "global" || node.subcluster == repo) {
        count.hidden |= node.hidden;
        let Some(report) = node.reports.iter().find(|report| report.program == AGENT) else { continue };
        count.nodes += 1;
        let failure = node.failure.as_ref().filter(|_| includes(&report.repos));
        match failure.map(|failure| failure.blocker_of(repo, revision)) {
            // What it runs is what has failed.
            Some(_) if node.runs == report.repos => count.failed += 1,
            _ if includes(&node.runs) => count.healthy += 1,
            Some(Some(blocker)) => {
                count.blocked += 1;
                count.blocked_by.insert(blocker.to_string());
            }
            Some(None) => count.failed += 1,
            None => {}
        }
    }
    count
}

pub(super) fn list(commits: &[Arrival]) -> Markup {
    html! {
        @if commits.is_empty() { p.empty { "The commits are hidden from your account, or cannot be read now." } }
        ul.commits {
            @for arrival in commits {
                li {
                    span { (arrival.repo) " " (commit_link(&arrival.repo, &arrival.commit)) }
                    span.subject { (subject(&arrival.commit.message)) }
                    span.quiet {
                        (authorship(&arrival.commit))
                        ", " (ago(&arrival.commit.time))
                    }
                    (arrival.progress())
                }
            }
        }
    }
}

impl Arrival {
    fn progress(&self) -> Markup {
        if self.reverted {
            return html! { span.progress { (badge(Tone::Bad, "reverted")) } };
        }
        html! {
            span.progress {
                @if self.count.nodes > 0 {
                    @let label = format!("Nodes with {}", subject(&self.commit.message));
                    meter min="0" max=(self.count.nodes) value=(self.count.healthy) aria-label=(label) {}
                }
                " " (self.count.words())
            }
        }
    }
}

impl Count {
    fn words(&self) -> String {
        let Count { healthy, failed, blocked, nodes, .. } = *self;
        let mut words = match nodes {
            _ if self.hidden => "hidden".to_owned(),
            0 => "no agents".to_owned(),
            1 if healthy == 1 => "on 1 of 1".to_owned(),
            _ if healthy == nodes => format!("on all {nodes}"),
            _ => format!("on {healthy} of {nodes}"),
        };
        if failed > 0 {
            words.push_str(&format!(", {failed} failed"));
        }
        if blocked > 0 {
            let blockers: Vec<&str> = self.blocked_by.iter().map(String::as_str).collect();
            words.push_str(&format!(", {blocked} blocked by {}", blockers.join(" and ")));
        }
        words
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// It has failed with the revision after the one that it runs, if it has tried a later one.
    fn node(subcluster: &str, runs: u64, tried: u64) -> NodeInfo {
        let heads = |revision: u64| json!({ "default": { "revision": revision, "commit": "" } });
        let report = json!({ "program": "agent", "serial": 1, "repos": heads(tried), "state": "applied" });
        let blamed = json!({ "repo": "default", "revision": runs + 1 });
        let failure = (runs < tried).then(|| json!({ "cause": "change", "blamed": blamed }));
        let node = json!({ "name": "n", "subcluster": subcluster, "reports": [report], "runs": heads(runs), "failure": failure });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn commit_has_arrived_where_its_revision_runs() {
        let nodes = [node("default", 5, 5), node("default", 3, 3), node("default", 3, 5), node("east", 4, 4)];
        let words = [3, 4, 5, 6].map(|revision| count("default", revision, &nodes).words());
        assert_eq!(words, ["on all 3", "on 1 of 3, 1 failed", "on 1 of 3, 1 blocked by r4 of default", "on 0 of 3"]);
        assert_eq!(count("global", 1, &[NodeInfo { hidden: true, ..NodeInfo::default() }]).words(), "hidden");
    }
}
