//! Directories with the last commit of each entry, and the search for names and text.

use axum::response::Response;
use ec_daemon::client::{escape, escape_path};
use ec_wire::{EntryKind, TreeEntry};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::routes::{LastCommits, SearchResult};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::file::size_words;
use super::search::Search;
use super::{At, api_address, rename_and_delete, tabs};
use crate::frame::{Page, Section};
use crate::parts::{ago, authorship, breadcrumbs, commit_name, file_address, repo_address, revealed, subject};
use crate::visit::Visit;

/// Entries on a page. The others follow by name.
const SHOWN: usize = 400;
/// The commits that are examined before the page is sent. The script asks for the last commits of older entries.
const RECENT: usize = 200;

/// What to list.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Listing {
    /// A part of a path or of a line: searches the whole repository.
    #[serde(default)]
    find: String,
    /// The name after which the page begins.
    #[serde(default)]
    after: String,
    /// The file after which the search for text continues.
    #[serde(default)]
    next: String,
    /// Search the whole history for the last commits.
    #[serde(default)]
    older: bool,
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
    #[serde(skip)]
    last: LastCommits,
    /// The address of this page with the last commits that it lacks.
    #[serde(skip)]
    older: Option<String>,
    #[serde(skip)]
    found: Option<SearchResult>,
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
    let query = if find.is_empty() { at.query() } else { at.with(&format!("recursive=true&find={}", escape(&find))) };
    let mut entries: Vec<TreeEntry> = visit.get(&api_address(&repo, &format!("{tree}{query}"))).await?;
    entries.sort_by_key(|entry| entry.kind != EntryKind::Dir);
    if let Some(last) = entries.iter().position(|entry| !listing.after.is_empty() && entry.path == listing.after) {
        entries.drain(..=last);
    }
    let has_more = entries.len() > SHOWN;
    entries.truncate(SHOWN);
    let may_commit = at.revision.is_empty() && visit.may(Action::Commit(&repo));
    let last = LastCommits::default();
    let mut tree = Tree { entries, repo, path, at, find, has_more, may_commit, last, older: None, found: None };
    // Programs get the entries only.
    if visit.wants_json() {
        return Ok(visit.show(&tree));
    }
    if tree.find.is_empty() {
        tree.read_last_commits(&visit, &listing).await?;
    } else {
        tree.search(&visit, &listing.next).await?;
    }
    Ok(visit.show(&tree))
}

impl Page for Tree {
    fn title(&self) -> String {
        if self.path.is_empty() { self.repo.to_string() } else { format!("{}/{}", self.repo, self.path) }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let repo = self.repo.as_str();
        let search = Search { repo, at: &self.at, text: &self.find };
        html! {
            (breadcrumbs(repo, &self.path, &self.at.query()))
            h1 { (revealed(&self.title())) }
            (tabs(visit, &self.repo, "Files"))
            @if !self.at.revision.is_empty() {
                p.hint { "This is revision " b { (self.at.revision) } ". " a href={ "/configuration/" (escape(repo)) } { "Go to the newest" } }
            }
            form.filter.search-files role="search" action={ "/configuration/" (escape(repo)) } {
                span.field {
                    label for="find" { "Search" }
                    input #find name="find" type="search" value=(self.find) placeholder="name or text";
                }
                @if !self.at.revision.is_empty() { input type="hidden" name="revision" value=(self.at.revision); }
                button { "Find" }
                @if self.may_commit { (self.actions(visit)) }
            }
            @if self.entries.is_empty() && self.found.is_none() { p.empty { "This directory has no files yet." } }
            @if !self.entries.is_empty() {
                @if self.found.is_some() { h2 { "Names of files" } }
                ul.entries { @for entry in &self.entries { (self.entry(entry)) } }
            }
            @if let Some(address) = &self.older { p { a #older href=(address) { "Show the last commits of older entries" } } }
            @if let (true, Some(last)) = (self.has_more, self.entries.last()) {
                p { a href=(self.at.with(&format!("find={}&after={}", escape(&self.find), escape(&last.path)))) { "More files" } }
            }
            @if let Some(found) = &self.found { (search.show(found)) }
        }
    }
}

impl Tree {
    async fn read_last_commits(&mut self, visit: &Visit, listing: &Listing) -> Result<(), ApiError> {
        let depth = if listing.older { String::new() } else { format!("&depth={RECENT}") };
        let query = self.at.with(&format!("path={}{depth}", escape(&self.path)));
        self.last = visit.get(&api_address(&self.repo, &format!("last-commits{query}"))).await?;
        if !listing.older && self.entries.iter().any(|entry| !self.last.entries.contains_key(&entry.path)) {
            self.older = Some(self.at.with(&format!("after={}&older=true", escape(&listing.after))));
        }
        Ok(())
    }

    async fn search(&mut self, visit: &Visit, after: &str) -> Result<(), ApiError> {
        let query =
            self.at.with(&format!("text={}&path={}&after={}", escape(&self.find), escape(&self.path), escape(after)));
        self.found = Some(visit.get(&api_address(&self.repo, &format!("search{query}"))).await?);
        if !after.is_empty() {
            // The first page had the names.
            self.entries.clear();
        }
        Ok(())
    }

    fn actions(&self, visit: &Visit) -> Html {
        let repo = self.repo.as_str();
        let may_write = !self.path.is_empty() && visit.may(Action::WritePath(&self.repo, self.path.as_bytes()));
        let may_add = may_write
            || self.path.is_empty()
            || self.entries.iter().any(|entry| visit.may(Action::WritePath(&self.repo, entry.path.as_bytes())));
        html! {
            span.actions.of-directory {
                @if may_add {
                    a.button href={ (repo_address(repo, "edit")) "?directory=" (escape(&self.path)) } { "New file" }
                    a.button.with-script href={ (repo_address(repo, "change")) "?directory=" (escape(&self.path)) } { "Upload" }
                }
                @if may_write { (rename_and_delete(repo, &self.path)) }
            }
        }
    }

    fn entry(&self, entry: &TreeEntry) -> Html {
        let page = if entry.kind == EntryKind::Dir { "tree" } else { "file" };
        let name =
            if self.find.is_empty() { entry.path.rsplit('/').next().unwrap_or(&entry.path) } else { &entry.path };
        let address = format!("{}{}", file_address(self.repo.as_str(), page, &entry.path), self.at.query());
        let commit = self.last.entries.get(&entry.path).and_then(|index| self.last.commits.get(*index));
        html! {
            li {
                span {
                    @match entry.kind {
                        EntryKind::Dir => { a.dir href=(address) { (revealed(name)) "/" } }
                        EntryKind::Submodule => { (revealed(name)) " " small.quiet { "submodule" } }
                        EntryKind::File | EntryKind::Symlink => {
                            a href=(address) { (revealed(name)) }
                            @if let Some(size) = entry.size { " " small.quiet { (size_words(size)) } }
                        }
                    }
                }
                @if let Some(commit) = commit {
                    a.last-commit href=(repo_address(self.repo.as_str(), &format!("commit/{}", commit_name(commit)))) title=(authorship(commit)) {
                        (commit_name(commit)) " " (revealed(subject(&commit.message)))
                    }
                    (ago(&commit.time))
                }
            }
        }
    }
}
