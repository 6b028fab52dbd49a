//! The lines of a file with the commits that they come from.

use axum::response::Response;
use ec_daemon::client::escape_path;
use ec_wire::{Blame, BlamedLines};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::Serialize;

use super::file::{Content, Start, more_lines};
use super::{At, api_address};
use crate::frame::{Page, Section};
use crate::parts::{Excerpt, Syntax, ago, authorship, breadcrumbs, colored, commit_link, lines, subject};
use crate::visit::Visit;

#[derive(Serialize)]
struct Blamed {
    #[serde(flatten)]
    blame: Blame,
    text: String,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    path: String,
    #[serde(skip)]
    at: At,
    #[serde(skip)]
    from: usize,
}

pub(crate) async fn page(
    visit: Visit,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<At>,
    Query(Start { from }): Query<Start>,
) -> Result<Response, ApiError> {
    let content = Content::read(&visit, &repo, &path, &at).await?;
    let text =
        content.text.ok_or_else(|| ApiError::new(Code::NotPossible, format!("{path} is not a text in UTF-8")))?;
    // The same revision, also if there is a newer one by now.
    let at = match content.revision {
        Some(revision) if at.revision.is_empty() => At::number(revision),
        _ => at,
    };
    let address = format!("blame/{}{}", escape_path(path.as_bytes()), at.query());
    let blame = visit.get(&api_address(&repo, &address)).await?;
    Ok(visit.show(&Blamed { blame, text, repo, path, at, from }))
}

impl Page for Blamed {
    fn title(&self) -> String {
        format!("Blame of {}", self.path)
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, _: &Visit) -> Html {
        let excerpt = Excerpt::new(lines(&self.text).skip(self.from.saturating_sub(1)));
        let syntax = Syntax::of(&self.path, &self.text);
        html! {
            (breadcrumbs(self.repo.as_str(), &self.path, &self.at.query()))
            h1 { (self.title()) }
            div.scroll tabindex="0" role="region" aria-label=(self.title()) {
                table.blame {
                    thead { tr { th { "Commit" } th { "Line" } th { "Text" } } }
                    tbody {
                        @for line in &excerpt.lines {
                            tr {
                                td { @if let Some(origin) = self.origin(line.number) { (self.commit(origin)) } }
                                td { (line.number) }
                                td { code { (colored(line.text, syntax)) } }
                            }
                        }
                    }
                }
            }
            (more_lines(&excerpt, &self.at))
        }
    }
}

impl Blamed {
    /// The lines that begin here and come from one commit.
    fn origin(&self, number: usize) -> Option<&BlamedLines> {
        let number = u32::try_from(number).ok()?;
        let found = self.blame.lines.binary_search_by_key(&number, |lines| lines.first).ok()?;
        self.blame.lines.get(found)
    }

    fn commit(&self, lines: &BlamedLines) -> Html {
        let commit = self.blame.commits.iter().find(|commit| commit.commit == lines.commit);
        html! {
            @if let Some(commit) = commit {
                (commit_link(self.repo.as_str(), commit)) " " (authorship(commit)) " "
                span.quiet title=(subject(&commit.message)) { (ago(&commit.time)) }
            }
        }
    }
}
