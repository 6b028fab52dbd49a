//! The history of a repository or file, and the difference between two revisions.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::{Diff, LogEntry};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::routes::ChangeEffect;
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::effect::{Tab, tabbed};
use super::{api_address, rollback, tabs};
use crate::frame::{Page, Section};
use crate::parts::{ago, authorship, breadcrumbs, commit_link, repo_address, revealed, subject};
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
    let action =
        if which.path.is_empty() { Action::Commit(&repo) } else { Action::WritePath(&repo, which.path.as_bytes()) };
    let may_commit = visit.may(action);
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

    fn main(&self, visit: &Visit) -> Html {
        let repo = self.repo.as_str();
        html! {
            (breadcrumbs(repo, &self.which.path, ""))
            h1 { (self.title()) }
            (tabs(visit, &self.repo, "History"))
            @if self.commits.is_empty() { p.empty { "No commits." } }
            @for commits in self.commits.chunk_by(|one, next| day_of(one) == day_of(next)) {
                h2 { "Commits on " (day_of(&commits[0])) " (UTC)" }
                ul.commits { @for commit in commits { (self.commit(commit)) } }
            }
            @if self.commits.len() == SHOWN {
                p { a href={ "?path=" (escape(&self.which.path)) "&skip=" (self.which.skip + SHOWN) } { "Older commits" } }
            }
        }
    }
}

fn day_of(commit: &LogEntry) -> &str {
    commit.time.split('T').next().unwrap_or_default()
}

impl History {
    fn commit(&self, commit: &LogEntry) -> Html {
        let repo = self.repo.as_str();
        let is_newest = self.commits.first() == Some(commit) && self.which.skip == 0;
        html! {
            li {
                span { (commit_link(repo, commit)) }
                span.subject { (revealed(subject(&commit.message))) }
                span.quiet { (authorship(commit)) ", " (ago(&commit.time)) }
                span.actions {
                    @if let (Some(revision), false) = (commit.revision, is_newest) {
                        a href={ (repo_address(repo, "compare")) "?from=" (revision) "&path=" (escape(&self.which.path)) } { "Compare" }
                        @if self.may_commit { " " a href=(rollback::address(&self.repo, revision, &self.which.path)) { "Roll back to this…" } }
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
    /// Only this file or directory.
    #[serde(default)]
    path: String,
}

#[derive(Serialize)]
struct Comparison {
    #[serde(flatten)]
    diff: Diff,
    #[serde(skip_serializing_if = "Option::is_none")]
    effect: Option<ChangeEffect>,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    between: Between,
}

pub(crate) async fn compare(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(between): Query<Between>,
    Query(tab): Query<Tab>,
) -> Result<Response, ApiError> {
    let query = format!("diff{}renames={}", between.query(), !visit.wants_json());
    let diff: Diff = visit.get(&api_address(&repo, &query)).await?;
    let effect = tab.read(&visit, &repo, &diff).await?;
    Ok(visit.show(&Comparison { diff, effect, repo, between }))
}

impl Between {
    /// The beginning of a query, for a further parameter to follow.
    fn query(&self) -> String {
        let mut query = "?".to_owned();
        for (name, value) in [("from", self.from.trim()), ("to", self.to.trim()), ("path", self.path.as_str())] {
            if !value.is_empty() {
                query.push_str(&format!("{name}={}&", escape(value)));
            }
        }
        query
    }
}

impl Page for Comparison {
    fn title(&self) -> String {
        format!("Compare revisions of {}", self.repo)
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            (breadcrumbs(self.repo.as_str(), "", ""))
            h1 { (self.title()) }
            (tabs(visit, &self.repo, "Compare"))
            form.filter {
                span.field {
                    label for="from" { "From revision" }
                    input #from name="from" value=(self.between.from) placeholder="the one before" size="12";
                }
                span.field {
                    label for="to" { "to" }
                    input #to name="to" value=(self.between.to) placeholder="the newest" size="12";
                }
                span.field {
                    label for="path" { "Path" }
                    input #path name="path" value=(self.between.path) placeholder="all files";
                }
                button { "Compare" }
            }
            (tabbed(&self.repo, &self.diff, self.effect.as_ref(), &self.between.query()))
        }
    }
}
