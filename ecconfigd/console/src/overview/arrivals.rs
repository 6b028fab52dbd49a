//! The newest commits, and on how many nodes each of them runs.

use ec_daemon::client::escape;
use ec_wire::{LogEntry, NodeCounts, RepoInfo, RolloutStage, RolloutSummary};
use futures::future::join_all;
use maud::{Html, html};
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
    counts: NodeCounts,
    /// True if the account may not see how the nodes are doing.
    hidden: bool,
    /// It was reverted or replaced, so a node at a later revision does not run it.
    reverted: bool,
    /// It has failed, and a later commit has corrected it.
    replaced: bool,
}

pub(super) async fn newest_commits(visit: &Visit) -> Vec<Arrival> {
    // A server that is out of service has no repositories to show, and says why among its states.
    let repos: Vec<RepoInfo> = visit.get("/api/v1/repos").await.unwrap_or_default();
    let logs = join_all(repos.iter().map(|repo| log(visit, &repo.name))).await;
    let all = repos.iter().zip(logs).flat_map(|(repo, log)| log.into_iter().map(|commit| (repo.name.clone(), commit)));
    let mut commits: Vec<(String, LogEntry)> = all.collect();
    commits.sort_by(|(_, one), (_, other)| other.time.cmp(&one.time));
    commits.truncate(COMMITS);

    let summaries = join_all(repos.iter().map(|repo| summaries_of(visit, &repo.name, &commits))).await;
    let mut arrivals = Vec::new();
    for (repo, commit) in commits {
        let of_repo = repos.iter().position(|known| known.name == repo).map(|index| &summaries[index]);
        let summary = of_repo.and_then(|all| all.iter().find(|summary| Some(summary.revision) == commit.revision));
        arrivals.push(Arrival::new(repo, commit, summary));
    }
    arrivals
}

async fn log(visit: &Visit, repo: &str) -> Vec<LogEntry> {
    let path = format!("/api/v1/repos/{}/log?limit={COMMITS}&only_revisions=true", escape(repo));
    visit.get(&path).await.unwrap_or_default()
}

/// Asks once for all of these commits that a repository has, because each answer reads the reports of all nodes.
async fn summaries_of(visit: &Visit, repo: &str, commits: &[(String, LogEntry)]) -> Vec<RolloutSummary> {
    let mut revisions: Vec<u64> = Vec::new();
    for (name, commit) in commits {
        if name == repo {
            revisions.extend(commit.revision);
        }
    }
    let Some(oldest) = revisions.iter().copied().min() else { return Vec::new() };
    let newest = revisions.iter().copied().max().unwrap_or(oldest);
    let after = oldest.saturating_sub(1);
    let path = format!("/api/v1/repos/{}/rollouts?after={after}&upto={newest}&counts=true", escape(repo));
    visit.get(&path).await.unwrap_or_default()
}

pub(crate) fn is_reverted(summary: &RolloutSummary) -> bool {
    summary.subclusters.iter().any(|stage| matches!(stage.state, RolloutStage::Reverted | RolloutStage::Replaced))
}

/// Such as `on 2 of 3, 1 failed`.
pub(crate) fn arrival_words(counts: Option<&NodeCounts>) -> String {
    let Some(counts) = counts else { return "hidden".to_owned() };
    let NodeCounts { healthy, failed, pinned, blocked, nodes, .. } = *counts;
    let mut words = match nodes {
        0 => "no agents".to_owned(),
        1 if healthy == 1 => "on 1 of 1".to_owned(),
        _ if healthy == nodes => format!("on all {nodes}"),
        _ => format!("on {healthy} of {nodes}"),
    };
    if failed > 0 {
        words.push_str(&format!(", {failed} failed"));
    }
    if pinned > 0 {
        words.push_str(&format!(", {pinned} pinned"));
    }
    if blocked > 0 {
        words.push_str(&format!(", {blocked} blocked by {}", counts.blocked_by.join(" and ")));
    }
    words
}

pub(super) fn list(commits: &[Arrival]) -> Html {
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
    fn new(repo: String, commit: LogEntry, summary: Option<&RolloutSummary>) -> Self {
        let counts = summary.and_then(|summary| summary.counts.clone());
        let hidden = counts.is_none();
        let reverted = summary.is_some_and(is_reverted);
        let replaced =
            summary.is_some_and(|summary| summary.subclusters.iter().any(|stage| stage.corrected_by.is_some()));
        Self { repo, commit, counts: counts.unwrap_or_default(), hidden, reverted, replaced }
    }

    fn progress(&self) -> Html {
        if self.reverted {
            let word = if self.replaced { "replaced" } else { "reverted" };
            return html! { span.progress { (badge(Tone::Bad, word)) } };
        }
        let words = arrival_words((!self.hidden).then_some(&self.counts));
        html! {
            span.progress {
                @if self.counts.nodes > 0 {
                    @let label = format!("Nodes with {}", subject(&self.commit.message));
                    meter min="0" max=(self.counts.nodes) value=(self.counts.healthy) aria-label=(label) {}
                }
                " " (words)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_put_into_words() {
        let all = NodeCounts { nodes: 3, healthy: 3, ..NodeCounts::default() };
        assert_eq!(arrival_words(Some(&all)), "on all 3");
        let some = NodeCounts {
            nodes: 5,
            pinned: 1,
            healthy: 1,
            failed: 1,
            blocked: 2,
            blocked_by: vec!["r4 of default".into()],
        };
        assert_eq!(arrival_words(Some(&some)), "on 1 of 5, 1 failed, 1 pinned, 2 blocked by r4 of default");
        assert_eq!(arrival_words(None), "hidden");
    }
}
