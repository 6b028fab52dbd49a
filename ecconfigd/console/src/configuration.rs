//! The repositories: files, history, and the editor.

mod blame;
mod change;
mod clone;
mod commit;
mod conflict;
mod draft;
mod edit;
mod editors;
mod effect;
mod file;
mod history;
mod line_ends;
mod review;
mod rollback;
mod search;
mod tree;
mod trial;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use axum::routing::get;
use ec_daemon::client::escape;
use ec_wire::{Head, LogEntry, RepoInfo};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use futures::future::join_all;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::Console;
use super::frame::{Page, Section};
use super::parts::{Tone, ago, authorship, badge, commit_link, file_address, subject};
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
        .route("/configuration/{repo}/clone", get(clone::page))
        .route("/configuration/{repo}/compare", get(history::compare))
        .route("/configuration/{repo}/commit/{revision}", get(commit::page))
        .route("/configuration/{repo}/rollback", get(rollback::page).post(rollback::submit))
        .route("/configuration/{repo}/change", get(change::page))
        .route("/configuration/{repo}/delete/{*path}", get(change::delete))
        .route("/configuration/{repo}/rename/{*path}", get(change::rename))
}

/// Which revision to look at.
#[derive(Debug, Default, Clone, Deserialize)]
pub(super) struct At {
    #[serde(default)]
    revision: String,
}

impl At {
    fn number(revision: u64) -> Self {
        Self { revision: revision.to_string() }
    }

    /// The query with further parameters.
    fn with(&self, parameters: &str) -> String {
        if self.revision.is_empty() { format!("?{parameters}") } else { format!("{}&{parameters}", self.query()) }
    }

    /// For the API and for links that stay at the revision.
    fn query(&self) -> String {
        if self.revision.is_empty() { String::new() } else { format!("?revision={}", escape(&self.revision)) }
    }
}

/// The address of a repository in the API.
fn api_address(repo: &RepoName, rest: &str) -> String {
    format!("/api/v1/repos/{repo}/{rest}")
}

/// The newest revision.
async fn head_of(visit: &Visit, repo: &RepoName) -> Result<u64, ApiError> {
    Ok(visit.get::<Head>(&api_address(repo, "head")).await?.revision)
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

    fn main(&self, _: &Visit) -> Html {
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
fn tabs(visit: &Visit, repo: &RepoName, current: &str) -> Html {
    let mut all = vec![("Files", ""), ("History", "/history"), ("Compare", "/compare")];
    if visit.may(Action::Read(repo)) {
        all.push(("Clone", "/clone"));
    }
    if visit.may(Action::Commit(repo)) {
        all.push(("Your change", "/change"));
    }
    html! {
        nav.tabs aria-label="Repository" {
            @for (name, address) in all {
                a href={ "/configuration/" (repo.as_str()) (address) } aria-current=[(name == current).then_some("page")] { (name) }
            }
        }
        (drafts_notice(visit, repo))
    }
}

/// Names the account and the repository whose drafts the script may use. The script says here how many there are.
fn drafts_notice(visit: &Visit, repo: &RepoName) -> Html {
    html! { p #drafts data-account=(visit.caller.name()) data-repo=(repo.as_str()) hidden {} }
}

/// Links to the previews of renaming and deleting a file or directory.
fn rename_and_delete(repo: &str, path: &str) -> Html {
    html! {
        a.button href=(file_address(repo, "rename", path)) { "Rename…" }
        a.button href=(file_address(repo, "delete", path)) { "Delete…" }
    }
}
