//! What an account with limits sees of a repository: the files that it may read, on `main`, as if there were no
//! others. A caller who reads everything costs none of this.
//!
//! Files on other references are left out, because a path there says nothing about who may see it.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use config_documents::{Effective, Location};
use ec_wire::WatchEvent;
use ecconfigd_replica::commit::visible_refs;
use ecconfigd_replica::core::Resolved;
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::watch::{Event, Globs};
use repos::{Change, CommitInfo, Entry, LogOptions, Mode, Oid, Reader, RefMap, RepoPath};

use crate::accounts::Caller;
use crate::app::App;
use crate::problem::ApiError;

/// The first page of a log that is searched for visible commits; each further one is twice as long.
const LOG_PAGE: usize = 500;
/// Paths in an event, as in the events of all others.
const EVENT_PATHS: usize = 1000;

/// The part of a repository that a caller may read.
#[derive(Clone)]
pub(crate) struct Visible {
    caller: Caller,
    repo: RepoName,
    is_all: bool,
}

impl Visible {
    pub(crate) fn new(caller: &Caller, repo: &RepoName) -> Self {
        Self { caller: caller.clone(), repo: repo.clone(), is_all: caller.reads_all(repo) }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.is_all
    }

    /// For a directory: whether everything in it is visible.
    pub(crate) fn has(&self, path: &RepoPath) -> bool {
        self.is_all || self.caller.reads(&self.repo, path.as_bytes())
    }

    pub(crate) fn retain(&self, changes: &mut Vec<Change>) {
        if !self.is_all {
            changes.retain(|change| self.has(&change.path));
        }
    }

    /// Lists a directory. One with hidden files has no id, which would confirm a guess about them.
    pub(crate) fn list(
        &self,
        reader: &Reader,
        tree: Oid,
        directory: Option<&RepoPath>,
        recursive: bool,
    ) -> repos::Result<Vec<Entry>> {
        let mut entries = reader.list(tree, directory, recursive)?;
        if self.is_all || directory.is_some_and(|directory| self.has(directory)) {
            return Ok(entries);
        }
        let depth = directory.map_or(0, |directory| directory.components().count());
        let files = reader.list(tree, directory, true)?;
        let visible = files.iter().filter(|file| self.has(&file.path));
        let below: HashSet<&[u8]> = visible.filter_map(|file| file.path.components().nth(depth)).collect();
        entries.retain_mut(|entry| {
            if entry.mode != Mode::Dir || self.has(&entry.path) {
                return self.has(&entry.path);
            }
            entry.id = Oid::NULL;
            below.contains(entry.path.name())
        });
        Ok(entries)
    }

    /// The commits that changed a visible file.
    pub(crate) fn log(&self, reader: &Reader, from: Oid, options: &LogOptions) -> Result<Vec<CommitInfo>, ApiError> {
        if self.is_all {
            return Ok(reader.log(from, options)?);
        }
        let mut found = Vec::new();
        let (mut visited, mut page) = (0, LOG_PAGE);
        while found.len() < options.skip.saturating_add(options.limit) {
            let part = LogOptions { skip: visited, limit: page, ..options.clone() };
            let commits = reader.log(from, &part)?;
            visited += commits.len();
            let is_last = commits.len() < page;
            for commit in commits {
                if self.has_change(reader, &commit, options.path.as_ref())? {
                    found.push(commit);
                }
            }
            if is_last {
                break;
            }
            page *= 2;
        }
        Ok(found.into_iter().skip(options.skip).take(options.limit).collect())
    }

    /// Whether a commit changed a visible file, of this directory if one is given, compared with its predecessor.
    pub(crate) fn has_change(
        &self,
        reader: &Reader,
        commit: &CommitInfo,
        directory: Option<&RepoPath>,
    ) -> Result<bool, ApiError> {
        if self.is_all {
            return Ok(true);
        }
        let before = reader.predecessor(commit.id)?.map(|before| reader.tree_of(before)).transpose()?;
        let is_in = |path: &RepoPath| directory.is_none_or(|directory| path.starts_with(directory));
        let changes = reader.changes(before, commit.tree)?;
        Ok(changes.iter().any(|change| is_in(&change.path) && self.has(&change.path)))
    }

    async fn changed_paths(&self, app: &App, commit: Oid) -> Result<Vec<String>, ApiError> {
        let work = move |reader: &Reader| {
            let before = reader.predecessor(commit)?.map(|before| reader.tree_of(before)).transpose()?;
            let changes = reader.changes(before, reader.tree_of(commit)?)?;
            Ok(changes.iter().map(|change| change.path.to_string()).collect())
        };
        app.with_reader(&self.repo, work).await
    }
}

/// The events of a repository for a caller with limits. Only the paths that it may read are compared with its globs: a
/// match of others would reveal them.
#[derive(Clone)]
pub(crate) struct VisibleEvents {
    visible: Visible,
    globs: Globs,
}

impl VisibleEvents {
    /// `None` for a caller who reads everything: ten thousand of them hold no more than they need.
    pub(crate) fn new(caller: &Caller, repo: &RepoName, globs: &[String]) -> Result<Option<Self>, ApiError> {
        let visible = Visible::new(caller, repo);
        if visible.is_all {
            return Ok(None);
        }
        let globs = Globs::new(globs).map_err(|error| ApiError::bad_request(error.to_string()))?;
        Ok(Some(Self { visible, globs }))
    }

    /// The event with its visible paths; `None` if none of them matches.
    pub(crate) async fn show(&self, app: &App, event: &Event) -> Option<Bytes> {
        let record = &event.record;
        let mut shown = record.event();
        if record.paths_truncated {
            // The list lacks some, which may be the visible ones.
            shown.paths = match self.visible.changed_paths(app, record.commit).await {
                Ok(paths) => paths,
                // No event may be lost: this one says that any file may have changed, and nothing else.
                Err(_) => {
                    let (author, message) = (String::new(), String::new());
                    let unknown = WatchEvent { author, pushed_by: None, message, paths: Vec::new(), ..shown };
                    return serde_json::to_vec(&unknown).ok().map(Bytes::from);
                }
            };
        }
        shown.paths.retain(|path| path.parse().is_ok_and(|path: RepoPath| self.visible.has(&path)));
        if shown.paths.is_empty() || !self.globs.matches(&shown.paths, false) {
            return None;
        }
        shown.paths_truncated = shown.paths.len() > EVENT_PATHS;
        shown.paths.truncate(EVENT_PATHS);
        serde_json::to_vec(&shown).ok().map(Bytes::from)
    }
}

/// Whether a caller may read a layer, named as in a working copy.
pub(crate) fn reads_layer(caller: &Caller, subcluster: &RepoName, file: &str) -> bool {
    match file.strip_prefix("global/") {
        Some(inner) => caller.reads(&RepoName::global(), inner.as_bytes()),
        None => caller.reads(subcluster, file.as_bytes()),
    }
}

/// Removes the values that come from layers which the caller may not read.
pub(crate) fn visible_values(caller: &Caller, subcluster: &RepoName, document: Effective) -> Effective {
    if caller.reads_all(subcluster) && caller.reads_all(&RepoName::global()) {
        return document;
    }
    document.only(&|location: &Location| reads_layer(caller, subcluster, &location.file))
}

impl App {
    /// The references that a caller sees.
    pub(crate) async fn visible_refs(&self, caller: &Caller, repo: &RepoName) -> Result<Arc<RefMap>, ApiError> {
        let refs = self.core.repos().refs(repo)?;
        if caller.reads_all(repo) {
            return Ok(refs);
        }
        let (main, visible) = (self.core.repos().get(repo)?.head_ref.clone(), Visible::new(caller, repo));
        let work = move |reader: &Reader| Ok(visible_refs(&refs, &main, reader, &|path| visible.has(path))?);
        self.with_reader(repo, work).await.map(Arc::new)
    }

    /// Refuses a commit that a caller with limits cannot know: one that `main` never had.
    pub(crate) async fn check_visible(
        &self,
        caller: &Caller,
        repo: &RepoName,
        resolved: &Resolved,
    ) -> Result<(), ApiError> {
        if resolved.revision.is_some() || caller.reads_all(repo) {
            return Ok(());
        }
        let (commit, head) = (resolved.commit, self.core.repos().head(repo)?.commit);
        let is_on_main = self.with_reader(repo, move |reader| Ok(reader.is_ancestor(commit, head)?)).await?;
        if is_on_main {
            Ok(())
        } else {
            Err(ApiError::not_found(format!("no such commit: {} in {repo}", commit.short())))
        }
    }
}
