//! Directories, and the search for a file by its name.

use axum::response::Response;
use cluster::api::{EntryKind, TreeEntry};
use cluster::client::{escape, escape_path};
use cluster::units::HumanSize;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::{At, api_address, tabs};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, file_address, repo_address};
use crate::visit::Visit;

/// Entries on a page. The others follow by name.
const SHOWN: usize = 400;

/// What to list.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Listing {
    /// A part of a path: searches the whole repository.
    #[serde(default)]
    find: String,
    /// The name after which the page begins.
    #[serde(default)]
    after: String,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Tree {
    entries: Vec<TreeEntry>,
    #[serde(skip)]
    repo: RepoName,
    #[serde(skip)]
    path: String,
    #[serde(skip)]
    at: At,
    #[serde(skip)]
    find: String,
    /// There are more entries after the last one.
    #[serde(skip)]
    has_more: bool,
    #[serde(skip)]
    may_commit: bool,
}

pub(crate) async fn root(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(at): Query<At>,
    Query(listing): Query<Listing>,
) -> Result<Response, ApiError> {
    show(visit, repo, String::new(), at, listing).await
}

pub(crate) async fn page(
    visit: Visit,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<At>,
    Query(listing): Query<Listing>,
) -> Result<Response, ApiError> {
    show(visit, repo, path, at, listing).await
}

async fn show(visit: Visit, repo: RepoName, path: String, at: At, listing: Listing) -> Result<Response, ApiError> {
    let find = listing.find.trim().to_owned();
    let tree = if path.is_empty() { "tree".to_owned() } else { format!("tree/{}", escape_path(path.as_bytes())) };
    let mut query = at.query();
    if !find.is_empty() {
        let sign = if query.is_empty() { '?' } else { '&' };
        query.push_str(&format!("{sign}recursive=true&find={}", escape(&find)));
    }
    let mut entries: Vec<TreeEntry> = visit.get(&api_address(&repo, &format!("{tree}{query}"))).await?;
    entries.sort_by_key(|entry| entry.kind != EntryKind::Dir);
    if let Some(last) = entries.iter().position(|entry| !listing.after.is_empty() && entry.path == listing.after) {
        entries.drain(..=last);
    }
    let has_more = entries.len() > SHOWN;
    entries.truncate(SHOWN);
    let may_commit = at.revision.is_empty() && visit.may(Action::Commit(&repo));
    Ok(visit.show(&Tree { entries, repo, path, at, find, has_more, may_commit }))
}

impl Page for Tree {
    fn title(&self) -> String {
        if self.path.is_empty() { self.repo.to_string() } else { format!("{}/{}", self.repo, self.path) }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, _: &Visit) -> Markup {
        let repo = self.repo.as_str();
        html! {
            (breadcrumbs(repo, &self.path, &self.at.query()))
            h1 { (self.title()) }
            (tabs(repo, "Files"))
            @if !self.at.revision.is_empty() {
                p.hint { "This is revision " b { (self.at.revision) } ". " a href={ "/configuration/" (escape(repo)) } { "Go to the newest" } }
            }
            form.filter role="search" action={ "/configuration/" (escape(repo)) } {
                span.field {
                    label for="find" { "Find a file" }
                    input #find name="find" type="search" value=(self.find);
                }
                @if !self.at.revision.is_empty() { input type="hidden" name="revision" value=(self.at.revision); }
                button { "Find" }
                @if self.may_commit {
                    a.button href={ (repo_address(repo, "edit")) "?directory=" (escape(&self.path)) } { "New file" }
                }
            }
            @if self.entries.is_empty() { p.empty { "There is no file." } }
            ul.files { @for entry in &self.entries { (self.entry(entry)) } }
            @if let (true, Some(last)) = (self.has_more, self.entries.last()) {
                @let sign = if self.at.revision.is_empty() { "?" } else { "&" };
                p { a href={ (self.at.query()) (sign) "find=" (escape(&self.find)) "&after=" (escape(&last.path)) } { "More" } }
            }
        }
    }
}

impl Tree {
    fn entry(&self, entry: &TreeEntry) -> Markup {
        let page = if entry.kind == EntryKind::Dir { "tree" } else { "file" };
        let name =
            if self.find.is_empty() { entry.path.rsplit('/').next().unwrap_or(&entry.path) } else { &entry.path };
        let address = format!("{}{}", file_address(self.repo.as_str(), page, &entry.path), self.at.query());
        html! {
            li {
                @match entry.kind {
                    EntryKind::Dir => { a.dir href=(address) { (name) "/" } }
                    EntryKind::Submodule => { (name) " " span.quiet { "submodule" } }
                    EntryKind::File | EntryKind::Symlink => {
                        a href=(address) { (name) }
                        @if let Some(size) = entry.size { " " span.quiet { (size_words(size)) } }
                    }
                }
            }
        }
    }
}

/// A size in the unit that people would use.
fn size_words(bytes: u64) -> String {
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
