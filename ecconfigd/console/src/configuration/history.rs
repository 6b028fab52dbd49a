//! The history of a repository or file, and the difference between two revisions.

use std::collections::BTreeMap;

use axum::response::Response;
use cluster::api::{Diff, LogEntry};
use cluster::client::escape;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::{api_address, rollback, tabs};
use crate::frame::{Page, Section};
use crate::parts::{ago, authorship, bars, breadcrumbs, commit_link, patch, repo_address, subject};
use crate::visit::Visit;

/// Commits on a page.
const SHOWN: usize = 50;

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Which {
    #[serde(default)]
    path: String,
    #[serde(default)]
    skip: usize,
}

#[derive(Serialize)]
#[serde(transparent)]
struct History {
    commits: Vec<LogEntry>,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    which: Which,
    #[serde(skip)]
    may_commit: bool,
}

pub(crate) async fn page(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(which): Query<Which>,
) -> Result<Response, ApiError> {
    let query = format!("log?limit={SHOWN}&skip={}&path={}", which.skip, escape(&which.path));
    let commits = visit.get(&api_address(&repo, &query)).await?;
    let may_commit = visit.may(Action::Commit(&repo));
    Ok(visit.show(&History { commits, repo, which, may_commit }))
}

impl Page for History {
    fn title(&self) -> String {
        if self.which.path.is_empty() {
            format!("History of {}", self.repo)
        } else {
            format!("History of {}", self.which.path)
        }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Markup {
        let repo = self.repo.as_str();
        html! {
            (breadcrumbs(repo, &self.which.path, ""))
            h1 { (self.title()) }
            (tabs(repo, "History"))
            @if self.commits.is_empty() { p.empty { "No commits." } } @else { (bars("Commits on this page by day", &self.by_day())) }
            ul.commits { @for (index, commit) in self.commits.iter().enumerate() { (self.commit(visit, index, commit)) } }
            @if self.commits.len() == SHOWN {
                p { a href={ "?path=" (escape(&self.which.path)) "&skip=" (self.which.skip + SHOWN) } { "Older commits" } }
            }
        }
    }
}

impl History {
    /// Each day with its commits, the oldest first.
    fn by_day(&self) -> Vec<(String, i64)> {
        let mut days: BTreeMap<&str, i64> = BTreeMap::new();
        for commit in &self.commits {
            *days.entry(commit.time.split('T').next().unwrap_or_default()).or_default() += 1;
        }
        days.into_iter().map(|(day, commits)| (day.to_owned(), commits)).collect()
    }

    fn commit(&self, visit: &Visit, index: usize, commit: &LogEntry) -> Markup {
        let repo = self.repo.as_str();
        let is_newest = index == 0 && self.which.skip == 0 && self.which.path.is_empty();
        html! {
            li {
                span { (commit_link(repo, commit)) }
                span.subject { (subject(&commit.message)) }
                span.quiet { (authorship(commit)) ", " (ago(&commit.time)) }
                span.actions {
                    @if let (Some(revision), false) = (commit.revision, is_newest) {
                        a href={ (repo_address(repo, "compare")) "?from=" (revision) } { "Compare" }
                        @if self.may_commit { " " (rollback::button(visit, &self.repo, revision, &self.which.path, "Roll back to this")) }
                    }
                }
            }
        }
    }
}

/// What to compare; empty: the newest revision.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Between {
    #[serde(default)]
    from: String,
    #[serde(default)]
    to: String,
}

#[derive(Serialize)]
struct Comparison {
    #[serde(flatten)]
    diff: Diff,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    between: Between,
}

pub(crate) async fn compare(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(between): Query<Between>,
) -> Result<Response, ApiError> {
    let given = [("from", between.from.trim()), ("to", between.to.trim())];
    let given = given.iter().filter(|(_, revision)| !revision.is_empty());
    let query: Vec<String> = given.map(|(name, revision)| format!("{name}={}", escape(revision))).collect();
    let diff = visit.get(&api_address(&repo, &format!("diff?{}", query.join("&")))).await?;
    Ok(visit.show(&Comparison { diff, repo, between }))
}

impl Page for Comparison {
    fn title(&self) -> String {
        format!("Compare revisions of {}", self.repo)
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, _: &Visit) -> Markup {
        html! {
            (breadcrumbs(self.repo.as_str(), "", ""))
            h1 { (self.title()) }
            (tabs(self.repo.as_str(), "Compare"))
            form.filter {
                span.field {
                    label for="from" { "From revision" }
                    input #from name="from" value=(self.between.from) placeholder="the one before" size="12";
                }
                span.field {
                    label for="to" { "to" }
                    input #to name="to" value=(self.between.to) placeholder="the newest" size="12";
                }
                button { "Compare" }
            }
            (patch(&self.diff.patch, self.diff.truncated))
        }
    }
}
