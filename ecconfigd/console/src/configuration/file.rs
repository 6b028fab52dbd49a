//! One file.

use axum::response::Response;
use cluster::client::escape_path;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::{At, api_address};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, file_address, lines, repo_address, source};
use crate::visit::Visit;

/// Lines on a page.
pub(super) const SHOWN: usize = 1_500;

/// The first line of the page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Start {
    #[serde(default)]
    pub(super) from: usize,
}

/// A file as git has it.
#[derive(Serialize)]
pub(super) struct Content {
    pub(super) path: String,
    pub(super) mode: String,
    pub(super) revision: Option<u64>,
    /// `None` if it is no text.
    pub(super) text: Option<String>,
    bytes: usize,
}

impl Content {
    pub(super) const LINK: &str = "120000";

    pub(super) async fn read(visit: &Visit, repo: &RepoName, path: &str, at: &At) -> Result<Self, ApiError> {
        let address = format!("files/{}{}", escape_path(path.as_bytes()), at.query());
        let answer = visit.get_raw(&api_address(repo, &address), "*/*").await?;
        let header = |name: &str| answer.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (mode, revision) = (header("x-mode").to_owned(), header("x-revision").parse().ok());
        let is_text = !answer.body.contains(&0);
        let text = if is_text { String::from_utf8(answer.body.to_vec()).ok() } else { None };
        Ok(Self { path: path.to_owned(), mode, revision, text, bytes: answer.body.len() })
    }
}

#[derive(Serialize)]
struct File {
    #[serde(flatten)]
    content: Content,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    at: At,
    #[serde(skip)]
    from: usize,
    #[serde(skip)]
    may_commit: bool,
}

pub(crate) async fn page(
    visit: Visit,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<At>,
    Query(Start { from }): Query<Start>,
) -> Result<Response, ApiError> {
    let content = Content::read(&visit, &repo, &path, &at).await?;
    let may_commit = at.revision.is_empty() && content.text.is_some() && visit.may(Action::Commit(&repo));
    Ok(visit.show(&File { content, repo, at, from, may_commit }))
}

impl Page for File {
    fn title(&self) -> String {
        self.content.path.clone()
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, _: &Visit) -> Markup {
        let (repo, path) = (self.repo.as_str(), self.content.path.as_str());
        let raw = api_address(&self.repo, &format!("files/{}{}", escape_path(path.as_bytes()), self.at.query()));
        html! {
            (breadcrumbs(repo, path, &self.at.query()))
            h1 { (path.rsplit('/').next().unwrap_or(path)) }
            p.actions {
                @if self.may_commit { a.button.primary href=(file_address(repo, "edit", path)) { "Edit" } " " }
                a.button href={ (repo_address(repo, "history")) "?path=" (escape_path(path.as_bytes())) } { "History" } " "
                @if self.content.text.is_some() {
                    a.button href={ (file_address(repo, "blame", path)) (self.at.query()) } { "Blame" } " "
                }
                a.button href=(raw) { "Raw" }
            }
            @match &self.content.text {
                None => { p.empty { "This file has " (self.content.bytes) " bytes that are no text." } }
                Some(target) if self.content.mode == Content::LINK => { p { "A link to " code { (target) } } }
                Some(text) if text.is_empty() => { p.empty { "This file is empty." } }
                Some(text) => { (self.text(text)) }
            }
        }
    }
}

impl File {
    fn text(&self, text: &str) -> Markup {
        let count = text.lines().count();
        let first = self.from.saturating_sub(1);
        html! {
            (source(&self.content.path, lines(text).skip(first).take(SHOWN)))
            @if first + SHOWN < count {
                p { a href={ "?from=" (first + SHOWN + 1) } { "Lines from " (first + SHOWN + 1) " to " (count) } }
            }
        }
    }
}
