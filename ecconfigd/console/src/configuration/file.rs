//! One file.

use axum::response::Response;
use ec_daemon::client::{escape, escape_path};
use ec_wire::LogEntry;
use ec_wire::units::HumanSize;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::{At, api_address, drafts_notice, rename_and_delete};
use crate::frame::{Page, Section};
use crate::parts::{
    Excerpt, Syntax, ago, authorship, breadcrumbs, commit_link, counted, file_address, lines, repo_address, revealed,
    subject,
};
use crate::visit::Visit;

/// The editor sends its whole text with each check, and a browser's text area is slow with more.
const EDITED_BYTES: usize = 1 << 20;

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
    #[serde(skip)]
    is_binary: bool,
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
        Ok(Self { path: path.to_owned(), mode, revision, text, bytes: answer.body.len(), is_binary: !is_text })
    }

    /// The text for the editor.
    pub(super) fn into_editable(self) -> Result<String, ApiError> {
        match self.obstacle() {
            None => Ok(self.text.unwrap_or_default()),
            Some(reason) => Err(ApiError::new(Code::NotPossible, format!("{} {reason}.", self.path))
                .hint("Change it in a working copy, and commit it with `eccfg commit` or git.")),
        }
    }

    /// Why the editor cannot open the file, as the rest of a sentence about it.
    fn obstacle(&self) -> Option<String> {
        match &self.text {
            None if self.is_binary => Some("is binary".into()),
            None => Some("is not encoded in UTF-8, so the console cannot show or edit it".into()),
            Some(_) if self.mode == Self::LINK => Some("is a symbolic link".into()),
            Some(_) if self.bytes > EDITED_BYTES => {
                Some(format!("is too large to edit here: the editor takes up to {}", size_words(EDITED_BYTES as u64)))
            }
            Some(_) => None,
        }
    }
}

#[derive(Serialize)]
struct File {
    #[serde(flatten)]
    content: Content,
    last_commit: Option<LogEntry>,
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
    let may_commit = at.revision.is_empty() && visit.may(Action::WritePath(&repo, path.as_bytes()));
    let log = format!("log{}", at.with(&format!("limit=1&only_revisions=true&path={}", escape(&path))));
    let last_commit = visit.get::<Vec<LogEntry>>(&api_address(&repo, &log)).await?.pop();
    Ok(visit.show(&File { content, last_commit, repo, at, from, may_commit }))
}

impl Page for File {
    fn title(&self) -> String {
        self.content.path.clone()
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let (repo, path) = (self.repo.as_str(), self.content.path.as_str());
        let raw = api_address(&self.repo, &format!("files/{}{}", escape_path(path.as_bytes()), self.at.query()));
        let obstacle = self.content.obstacle();
        html! {
            (breadcrumbs(repo, path, &self.at.query()))
            h1 { (revealed(path.rsplit('/').next().unwrap_or(path))) }
            (drafts_notice(visit, &self.repo))
            @if let Some(commit) = &self.last_commit {
                p.reason { (commit_link(repo, commit)) " " (revealed(subject(&commit.message))) " · " (authorship(commit)) ", " (ago(&commit.time)) }
            }
            p.actions {
                @if self.may_commit && obstacle.is_none() { a.button.primary href=(file_address(repo, "edit", path)) { "Edit" } " " }
                a.button href={ (repo_address(repo, "history")) "?path=" (escape_path(path.as_bytes())) } { "History" } " "
                @if self.content.text.is_some() {
                    a.button href={ (file_address(repo, "blame", path)) (self.at.query()) } { "Blame" } " "
                }
                a.button href=(raw) { "Raw" }
                @if self.may_commit { (rename_and_delete(repo, path)) }
                span.quiet {
                    @if let Some(text) = &self.content.text { (counted(text.lines().count(), "line")) ", " }
                    (size_words(self.content.bytes as u64))
                    @if !self.at.revision.is_empty() { ", at revision " (self.at.revision) }
                }
            }
            @if let Some(reason) = &obstacle { p.hint { "This file " (reason) "." } }
            @match &self.content.text {
                None => {}
                Some(target) if self.content.mode == Content::LINK => { p { "It leads to " code { (revealed(target)) } } }
                Some(text) if text.is_empty() => { p.empty { "This file is empty." } }
                Some(text) => { (self.text(text)) }
            }
        }
    }
}

impl File {
    fn text(&self, text: &str) -> Html {
        let path = &self.content.path;
        let excerpt = Excerpt::new(lines(text).skip(self.from.saturating_sub(1)));
        html! {
            @if self.from > 1 { p { a href=(self.at.with("from=1")) { "Show the file from line 1" } } }
            (excerpt.show(path, Syntax::of(path, text)))
            (more_lines(&excerpt, &self.at))
        }
    }
}

/// The link to the next page of a long file.
pub(super) fn more_lines(excerpt: &Excerpt<'_>, at: &At) -> Html {
    html! { @if let Some(next) = excerpt.next { p { a href=(at.with(&format!("from={next}"))) { "Continue at line " (next) } } } }
}

/// A size in the unit that people would use.
pub(super) fn size_words(bytes: u64) -> String {
    let unit = 1u64 << (10 * (bytes.max(1).ilog2() / 10));
    HumanSize::from_bytes(bytes / unit * unit).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded() {
        for (bytes, words) in [(0, "0B"), (1023, "1023B"), (1024, "1KiB"), (5_000_000, "4MiB")] {
            assert_eq!(size_words(bytes), words);
        }
    }
}
