//! The repositories: files, history, and the editor.

mod blame;
mod commit;
mod edit;
mod editors;
mod file;
mod history;
mod rollback;
mod tree;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};
use cluster::api::{LogEntry, RepoInfo};
use cluster::client::escape;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use futures::future::join_all;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::Console;
use super::frame::{Page, Section};
use super::parts::{Tone, ago, authorship, badge, commit_link, subject};
use super::visit::Visit;
pub(super) use editors::Editors;

pub(super) fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/configuration", get(page))
        .route("/configuration/{repo}", get(tree::root))
        .route("/configuration/{repo}/tree/{*path}", get(tree::page))
        .route("/configuration/{repo}/blame/{*path}", get(blame::page))
        .route("/configuration/{repo}/file/{*path}", get(file::page))
        .route("/configuration/{repo}/edit/{*path}", get(edit::page))
        .route("/configuration/{repo}/edit", get(edit::new_file).post(edit::submit))
        .route("/configuration/{repo}/history", get(history::page))
        .route("/configuration/{repo}/compare", get(history::compare))
        .route("/configuration/{repo}/commit/{revision}", get(commit::page))
        .route("/configuration/{repo}/rollback", post(rollback::submit))
}

/// Which revision to look at.
#[derive(Debug, Default, Clone, Deserialize)]
pub(super) struct At {
    #[serde(default)]
    revision: String,
}

impl At {
    /// For the API and for links that stay at the revision.
    fn query(&self) -> String {
        if self.revision.is_empty() { String::new() } else { format!("?revision={}", escape(&self.revision)) }
    }
}

/// The address of a repository in the API.
fn api_address(repo: &RepoName, rest: &str) -> String {
    format!("/api/v1/repos/{repo}/{rest}")
}

#[derive(Serialize)]
#[serde(transparent)]
struct Repositories {
    repos: Vec<Repository>,
}

#[derive(Serialize)]
struct Repository {
    #[serde(flatten)]
    info: RepoInfo,
    /// The newest commit.
    newest: Option<LogEntry>,
}

async fn page(visit: Visit) -> Result<Response, ApiError> {
    let repos: Vec<RepoInfo> = visit.get("/api/v1/repos").await?;
    let newest = join_all(repos.iter().map(|repo| newest_commit(&visit, &repo.name))).await;
    let repos = repos.into_iter().zip(newest).map(|(info, newest)| Repository { info, newest }).collect();
    Ok(visit.show(&Repositories { repos }))
}

async fn newest_commit(visit: &Visit, repo: &str) -> Option<LogEntry> {
    visit.get::<Vec<LogEntry>>(&format!("/api/v1/repos/{}/log?limit=1", escape(repo))).await.ok()?.pop()
}

impl Page for Repositories {
    fn title(&self) -> String {
        "Configuration".into()
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, _: &Visit) -> Markup {
        html! {
            h1 { "Configuration" }
            p.quiet { "Each subcluster has a repository of its own. The files of " b { "global" } " apply to all nodes." }
            ul.commits #live data-live {
                @for Repository { info, newest } in &self.repos {
                    li {
                        span {
                            a href={ "/configuration/" (escape(&info.name)) } { b { (info.name) } }
                            @if info.frozen { " " (badge(Tone::Bad, "in conflict")) }
                        }
                        @match newest {
                            Some(commit) => {
                                span.subject { (commit_link(&info.name, commit)) " " (subject(&commit.message)) }
                                span.quiet {
                                    (authorship(commit)) ", " (ago(&commit.time))
                                }
                            }
                            None => { span.quiet { "empty" } }
                        }
                    }
                }
            }
        }
    }
}

/// The pages about one repository.
fn tabs(repo: &str, current: &str) -> Markup {
    let repo = escape(repo);
    let all = [("Files", String::new()), ("History", "/history".to_owned()), ("Compare", "/compare".to_owned())];
    html! {
        nav.tabs aria-label="Repository" {
            @for (name, address) in &all {
                a href={ "/configuration/" (repo) (address) } aria-current=[(*name == current).then_some("page")] { (name) }
            }
        }
    }
}
