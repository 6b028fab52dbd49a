//! What became of each revision of a repository.

use axum::response::Response;
use ec_wire::{LogEntry, RolloutStage, RolloutSummary};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::stage_badge;
use crate::frame::{Page, Section};
use crate::overview::{arrival_words, is_reverted};
use crate::parts::{Tone, ago, authorship, badge, subject, with_code};
use crate::visit::Visit;

const COMMITS: usize = 25;

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Start {
    /// The newest revision on the page.
    upto: Option<u64>,
}

#[derive(Serialize)]
struct Entry {
    #[serde(flatten)]
    summary: RolloutSummary,
    commit: LogEntry,
}

#[derive(Serialize)]
struct History {
    repo: String,
    rollouts: Vec<Entry>,
    #[serde(skip)]
    is_newest: bool,
}

pub(crate) async fn page(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(Start { upto }): Query<Start>,
) -> Result<Response, ApiError> {
    let at = upto.map(|revision| format!("&revision={revision}")).unwrap_or_default();
    let log: Vec<LogEntry> =
        visit.get(&format!("/api/v1/repos/{repo}/log?limit={COMMITS}&only_revisions=true{at}")).await?;
    let newest = log.iter().filter_map(|commit| commit.revision).max().unwrap_or(0);
    let after = newest.saturating_sub(COMMITS as u64);
    let summaries: Vec<RolloutSummary> =
        visit.get(&format!("/api/v1/repos/{repo}/rollouts?after={after}&upto={newest}&counts=true")).await?;
    let mut rollouts = Vec::new();
    for summary in summaries {
        // The log of a limited account skips the revisions that it may not read.
        let Some(commit) = log.iter().find(|commit| commit.revision == Some(summary.revision)) else { continue };
        rollouts.push(Entry { summary, commit: commit.clone() });
    }
    Ok(visit.show(&History { repo: repo.to_string(), rollouts, is_newest: upto.is_none() }))
}

impl Page for History {
    fn title(&self) -> String {
        format!("Rollouts of {}", self.repo)
    }

    fn section(&self) -> Section {
        Section::Rollouts
    }

    fn main(&self, _: &Visit) -> Html {
        let oldest = self.rollouts.last().map_or(0, |entry| entry.summary.revision);
        html! {
            nav.path aria-label="Rollouts" { a href="/rollouts" { "rollouts" } " / " b { (self.repo) } }
            h1 { (self.title()) }
            div #live data-live {
                @if self.rollouts.is_empty() { p.empty { "The first commit to this repository begins its first rollout." } }
                @else {
                    table.rows {
                        thead { tr { th { "Revision" } th { "Commit" } th { "Outcome" } } }
                        tbody { @for entry in &self.rollouts { (self.row(entry)) } }
                    }
                }
                p.actions {
                    @if !self.is_newest { a.button href={ "/rollouts/" (self.repo) } { "Newest" } }
                    @if oldest > 1 { a.button rel="next" href={ "?upto=" (oldest - 1) } { "Older" } }
                }
            }
        }
    }
}

impl History {
    fn row(&self, Entry { summary, commit }: &Entry) -> Html {
        // In this list, "done" says only that the revision was sent.
        let stages = summary.subclusters.iter().filter(|stage| stage.state != RolloutStage::Done);
        html! {
            tr {
                th scope="row" { a href={ "/rollouts/" (self.repo) "/" (summary.revision) } { "r" (summary.revision) } }
                td { (subject(&commit.message)) div.reason { (authorship(commit)) ", " (ago(&commit.time)) } }
                td.long {
                    @for stage in stages {
                        div {
                            @if stage.subcluster != self.repo { (stage.subcluster) " " }
                            (stage_badge(stage))
                            @if let Some(reason) = &stage.reason { " " span.reason { (with_code(subject(reason))) } }
                        }
                    }
                    @if summary.unconfirmed { (badge(Tone::Busy, "unconfirmed")) " " }
                    @if !is_reverted(summary) { span.reason { (arrival_words(summary.counts.as_ref())) } }
                }
            }
        }
    }
}
