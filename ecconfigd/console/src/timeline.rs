//! What has happened: findings, also those that have ended, beside the commits.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_daemon::local_time::rfc3339_local;
use ec_daemon::typed_time::Moment;
use ec_wire::Level;
use ec_wire::timeline::{Timeline, TimelineCommit, TimelineEntry, TimelineFinding};
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::failure::notice;
use super::frame::{Page, Section};
use super::parts::{Tone, badge, instant, node_link, repo_address, with_code};
use super::visit::Visit;

const DEFAULT_SINCE: &str = "24h";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// As a person types a time.
    since: String,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Happenings {
    timeline: Timeline,
    #[serde(skip)]
    since: String,
    /// Why there is no timeline.
    #[serde(skip)]
    problem: Option<ApiError>,
}

pub(super) async fn page(visit: Visit, Query(wanted): Query<Wanted>) -> Result<Response, ApiError> {
    let since = if wanted.since.trim().is_empty() { DEFAULT_SINCE.to_owned() } else { wanted.since };
    let page = match read(&visit, &since).await {
        Ok(timeline) => Happenings { timeline, since, problem: None },
        Err(error) if visit.wants_json() => return Err(error),
        // Most often a time that cannot be read. A person gets the form back.
        Err(error) => Happenings { timeline: Timeline::default(), since, problem: Some(error) },
    };
    Ok(visit.show(&page))
}

async fn read(visit: &Visit, since: &str) -> Result<Timeline, ApiError> {
    let since = since.parse::<Moment>().map_err(|error| ApiError::new(Code::Invalid, format!("this is {error}")))?;
    visit.get(&format!("/api/v1/timeline?since={}", escape(&rfc3339_local(since.us)))).await
}

impl Page for Happenings {
    fn title(&self) -> String {
        "Timeline".into()
    }

    fn section(&self) -> Section {
        Section::Timeline
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Timeline" }
            form.filter role="search" {
                span.field {
                    label for="since" { "Since" }
                    input #since name="since" value=(self.since) size="18" autocapitalize="none" spellcheck="false";
                }
                button { "Show" }
            }
            @if let Some(problem) = &self.problem { (notice(problem)) } @else { (self.list(visit)) }
            p.hint { "Type a time such as " code { "tuesday" } ", " code { "2026-12-18 21:40" } " or " code { "7d" } ". Without a zone, it is in that of the server." }
        }
    }
}

impl Happenings {
    fn list(&self, visit: &Visit) -> Html {
        let (entries, pager) = visit.paged("page", &self.timeline.entries);
        html! {
            @if let Some(time) = &self.timeline.complete_since {
                p.note { "The servers no longer have the findings that ended before " (instant(time)) "." }
            }
            @if entries.is_empty() { p.empty { "There was no finding and no commit since then." } } @else {
                table.rows {
                    thead { tr { th { "When" } th { "What" } th { "Where" } th { "Ended" } } }
                    tbody { @for entry in entries { (row(entry)) } }
                }
                (pager)
            }
            @if let Some(time) = &self.timeline.more_since {
                p { a.button href={ "/timeline?since=" (escape(time)) } { "Continue at " (instant(time)) } }
            }
        }
    }
}

fn row(entry: &TimelineEntry) -> Html {
    match entry {
        TimelineEntry::Finding(finding) => finding_row(finding),
        TimelineEntry::Commit(commit) => commit_row(commit),
    }
}

fn finding_row(TimelineFinding { finding, until }: &TimelineFinding) -> Html {
    let tone = if finding.level == Level::Bad { Tone::Bad } else { Tone::Warn };
    html! {
        tr {
            td { (instant(&finding.since)) }
            td { (badge(tone, &finding.code)) " " (with_code(&finding.title)) " " span.reason { (with_code(&finding.message)) } }
            td data-label="Where" {
                @if let Some(node) = &finding.node { (node_link(node)) } @else { "cluster" }
                @if !finding.subject.is_empty() { " " span.reason { (finding.subject) } }
            }
            td data-label="Ended" { @if let Some(until) = until { (instant(until)) } @else { b { "not yet" } } }
        }
    }
}

fn commit_row(TimelineCommit { time, repo, revision, pushed_by, title }: &TimelineCommit) -> Html {
    html! {
        tr {
            td { (instant(time)) }
            td {
                a href=(repo_address(repo, &format!("commit/{revision}"))) { "r" (revision) " " (title) }
                " " span.reason { "by " (pushed_by) }
            }
            td data-label="Where" { (repo) }
            td {}
        }
    }
}
