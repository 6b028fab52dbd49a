//! Commits whose contents the repositories have already: files of an earlier revision, or of another directory.
//!
//! They are made from what the servers have, so they need no working copy. Where there is one, it follows the
//! commit, and its local edits are no part of it. The base is the revision that was read, so that the servers
//! merge what others commit meanwhile, or name the paths that overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use ec_wire::{ChangeRequest, DiffEntry, DiffSide, EntryKind, RevisionSpec, TreeEntry};
use repos::RepoPath;
use repos::worktree::WorkingCopy;
use tokio::task::JoinSet;

use super::commit::{PendingChange, RepoPart, Request};
use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;
use crate::working_copy;

/// The repository below this directory of every working copy.
const GLOBAL: &str = "global";

/// Files that are read concurrently: enough to hide the network's latency.
const PARALLEL_READS: usize = 8;

/// What a path of a user names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub repo: String,
    /// `None` for the whole repository.
    pub path: Option<RepoPath>,
}

impl Subject {
    /// The path as the user knows it.
    pub fn shown(&self, wc: Option<&WorkingCopy>) -> String {
        match &self.path {
            Some(path) => working_copy::shown_path(wc, &self.repo, &path.to_string()),
            None => self.repo.clone(),
        }
    }
}

impl Context<'_> {
    /// Finds what `typed` names. It is relative to the current directory inside of a working copy, and to the
    /// root of the working copy everywhere else. Without a working copy `outer` is the repository at the root.
    pub fn subject(&self, typed: &Path, wc: Option<&WorkingCopy>, outer: &str) -> Result<Subject, CommandError> {
        let Some(wc) = wc else { return below_root(typed, outer) };
        let inside = working_copy::contains_current_dir(wc, &self.environment);
        let directory = if inside { self.environment.current_dir() } else { wc.root() };
        let whole = |repo: &str| Subject { repo: repo.to_owned(), path: None };
        let Some(path) = wc.relative(directory, typed)? else { return Ok(whole(outer)) };
        // The directory of a mount stands for its whole repository.
        if let Some(mount) = wc.mounts().iter().find(|mount| mount.at.as_bytes() == path.as_bytes()) {
            return Ok(whole(&mount.name));
        }
        let (repo, path) = working_copy::split(wc, &path)?;
        Ok(Subject { repo, path: Some(path) })
    }
}

/// A path from the root of a working copy that is not here.
fn below_root(typed: &Path, outer: &str) -> Result<Subject, CommandError> {
    use std::os::unix::ffi::OsStrExt as _;
    let names = typed.components().filter(|component| !matches!(component, std::path::Component::CurDir));
    let plain: std::path::PathBuf = names.collect();
    let (repo, inside) = match plain.strip_prefix(GLOBAL) {
        Ok(inside) => (GLOBAL, inside),
        Err(_) => (outer, plain.as_path()),
    };
    let path = match inside.as_os_str().as_bytes() {
        b"" => None,
        bytes => Some(RepoPath::new(bytes).map_err(|error| {
            CommandError::usage(error.to_string(), "without a working copy, write the path from the repository's root")
        })?),
    };
    Ok(Subject { repo: repo.to_owned(), path })
}

/// A revision as messages name it.
pub fn name_of(revision: &RevisionSpec) -> String {
    match revision {
        RevisionSpec::Number(number) => format!("r{number}"),
        RevisionSpec::Commit(id) => id.get(..10).unwrap_or(id).to_owned(),
    }
}

/// A request with the changes of one repository; empty if there are none.
pub fn request_of(repo: &str, part: RepoPart) -> Request {
    let mut request = Request::default();
    if !part.changes.is_empty() {
        request.repos.insert(repo.to_owned(), part);
    }
    request
}

/// The files that differ between two revisions: all, or those at and below `only`.
pub async fn differences(
    client: &ConfigClient,
    repo: &str,
    (from, to): (&RevisionSpec, &RevisionSpec),
    only: &[RepoPath],
) -> Result<Vec<DiffEntry>, CommandError> {
    let mut chosen = Vec::new();
    for entry in client.diff(repo, from, Some(to)).await?.changes {
        let path = parsed(&entry.path)?;
        if only.is_empty() || only.iter().any(|above| path.starts_with(above)) {
            chosen.push(entry);
        }
    }
    Ok(chosen)
}

/// The changes on top of the revision `from` that give these files the state that they have at `to`.
pub async fn restore(
    client: &ConfigClient,
    repo: &str,
    (from, to): (&RevisionSpec, &RevisionSpec),
    differences: Vec<DiffEntry>,
    wc: Option<&WorkingCopy>,
) -> Result<RepoPart, CommandError> {
    let mut wanted = Vec::new();
    for entry in differences {
        wanted.push((parsed(&entry.path)?, entry));
    }
    let files = wanted.iter().filter(|(_, entry)| entry.new.is_some()).map(|(path, _)| path.clone()).collect();
    let mut contents = contents(client, repo, to, files).await?.into_iter();
    let shown = |path: &RepoPath| working_copy::shown_path(wc, repo, &path.to_string());
    let mut part = RepoPart { base: from.clone(), changes: Vec::new(), lines: Vec::new() };
    let mut written = Vec::new();
    for (path, entry) in wanted {
        let DiffEntry { old, new, .. } = entry;
        match new {
            // First, because a file may take the place of a directory, or the other way round.
            None => {
                part.lines.push(("Deleting", shown(&path)));
                part.changes.push(deletion(&path));
            }
            Some(DiffSide { mode, .. }) => {
                let verb = if old.is_none() { "Adding" } else { "Sending" };
                let content = contents.next().ok_or_else(|| CommandError::failed("a file was not read"))?;
                written.push(((verb, shown(&path)), file(path, mode, content)));
            }
        }
    }
    for (line, change) in written {
        part.lines.push(line);
        part.changes.push(change);
    }
    Ok(part)
}

fn parsed(path: &str) -> Result<RepoPath, CommandError> {
    path.parse().map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))
}

pub fn deletion(path: &RepoPath) -> PendingChange {
    PendingChange { request: ChangeRequest::delete(path.to_string()), path: None, content: None }
}

/// A change that writes a file.
pub fn file(path: RepoPath, mode: String, content: Bytes) -> PendingChange {
    let request = ChangeRequest { path: path.to_string(), mode: Some(mode), ..ChangeRequest::default() };
    PendingChange { request, path: Some(path), content: Some(content) }
}

/// The contents of files at a revision, in the same order.
async fn contents(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    files: Vec<RepoPath>,
) -> Result<Vec<Bytes>, CommandError> {
    let mut contents: Vec<Bytes> = vec![Bytes::new(); files.len()];
    let mut reads = JoinSet::new();
    let mut files = files.into_iter().enumerate();
    loop {
        while reads.len() < PARALLEL_READS
            && let Some((number, path)) = files.next()
        {
            let (client, repo, revision) = (client.clone(), repo.to_owned(), revision.clone());
            reads.spawn(async move { (number, client.file_at(&repo, &path.to_string(), &revision).await, path) });
        }
        let Some(read) = reads.join_next().await else { return Ok(contents) };
        let (number, content, path) =
            read.map_err(|error| CommandError::caused_by("reading a file was cut short", error))?;
        contents[number] = content?.ok_or_else(|| CommandError::failed(format!("the server has no {path}")))?;
    }
}

/// A file of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub path: RepoPath,
    pub mode: String,
    pub id: String,
}

/// The files at a subject, or below it; empty if there is nothing.
pub async fn files_at(
    client: &ConfigClient,
    subject: &Subject,
    revision: &RevisionSpec,
) -> Result<Vec<StoredFile>, CommandError> {
    let path = subject.path.as_ref().map(ToString::to_string);
    files_of(client.files_below(&subject.repo, path.as_deref(), revision).await?.unwrap_or_default())
}

/// The files of a listing.
pub fn files_of(entries: Vec<TreeEntry>) -> Result<Vec<StoredFile>, CommandError> {
    let is_file = |entry: &TreeEntry| matches!(entry.kind, EntryKind::File | EntryKind::Symlink);
    let file = |entry: TreeEntry| Ok(StoredFile { path: parsed(&entry.path)?, mode: entry.mode, id: entry.id });
    entries.into_iter().filter(is_file).map(file).collect()
}

/// What copying a directory changes at its destination.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Copy {
    pub deleted: Vec<RepoPath>,
    /// Each source with its destination, and whether there is a file already.
    pub written: Vec<(StoredFile, RepoPath, bool)>,
}

impl Copy {
    /// Copies the files below `from` to `to`, where `existing` are. With `replace` no other file remains there;
    /// without it only those that are in the way of a directory are deleted.
    pub fn plan(
        source: &[StoredFile],
        from: Option<&RepoPath>,
        existing: &[StoredFile],
        to: Option<&RepoPath>,
        replace: bool,
    ) -> Copy {
        let moved = |path: &RepoPath| {
            let rest = from.map_or_else(|| Some(path.clone()), |from| path.strip_prefix(from));
            match (to, rest) {
                (Some(to), Some(rest)) => Some(to.join(&rest)),
                // The source is a single file.
                (Some(to), None) => Some(to.clone()),
                (None, Some(rest)) => Some(rest),
                (None, None) => RepoPath::new(path.name()).ok(),
            }
        };
        let wanted: Vec<(&StoredFile, RepoPath)> =
            source.iter().filter_map(|file| Some((file, moved(&file.path)?))).collect();
        let files: BTreeSet<&RepoPath> = wanted.iter().map(|(_, path)| path).collect();
        let directories: BTreeSet<RepoPath> = files.iter().flat_map(|path| above(path)).collect();
        let is_in_the_way =
            |path: &RepoPath| directories.contains(path) || above(path).any(|directory| files.contains(&directory));
        let deleted = existing.iter().map(|file| &file.path).filter(|path| !files.contains(path));
        let deleted = deleted.filter(|path| replace || is_in_the_way(path)).cloned().collect();
        let existing: BTreeMap<&RepoPath, &StoredFile> = existing.iter().map(|file| (&file.path, file)).collect();
        let written = wanted.iter().filter_map(|(file, path)| {
            let old = existing.get(path);
            let is_same = old.is_some_and(|old| (&old.id, &old.mode) == (&file.id, &file.mode));
            (!is_same).then(|| ((*file).clone(), path.clone(), old.is_some()))
        });
        Copy { deleted, written: written.collect() }
    }
}

/// The directories that a path is in.
fn above(path: &RepoPath) -> impl Iterator<Item = RepoPath> {
    std::iter::successors(path.parent(), RepoPath::parent)
}

/// Commits a copy of one directory to another. With `replace` nothing else remains at the destination.
pub async fn copy(
    (source, destination): (&Path, &Path),
    replace: bool,
    message: Option<&str>,
    delivery: &super::commit::Delivery,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let wc = wc.as_ref();
    let outer = cx.repo_or_outer(None, wc);
    let (source, destination) = (cx.subject(source, wc, &outer)?, cx.subject(destination, wc, &outer)?);
    let (from, to) = (source.shown(wc), destination.shown(wc));
    if source == destination {
        return Err(CommandError::usage(format!("{from} is both source and destination"), "name two directories"));
    }
    if destination.path.is_none() && replace {
        return Err(CommandError::usage(
            format!("{to} is a whole repository, and would lose everything else"),
            "`eccfg overlay` keeps other files; `eccfg subcluster copy` copies whole subclusters",
        ));
    }
    let client = cx.connect(wc, crate::connect::Access::User).await?;
    let base = RevisionSpec::Number(client.base(&destination.repo).await?.revision);
    let read_at = if source.repo == destination.repo {
        base.clone()
    } else {
        RevisionSpec::Number(client.base(&source.repo).await?.revision)
    };
    let files = files_at(&client, &source, &read_at).await?;
    if files.is_empty() {
        return Err(CommandError::failed(format!("{} of {} has no file at {from}", name_of(&read_at), source.repo))
            .or_hint("commit it first; local edits are not copied"));
    }
    let existing = files_at(&client, &destination, &base).await?;
    let plan = Copy::plan(&files, source.path.as_ref(), &existing, destination.path.as_ref(), replace);
    let shown = |path: &RepoPath| working_copy::shown_path(wc, &destination.repo, &path.to_string());
    let mut part = RepoPart { base, changes: Vec::new(), lines: Vec::new() };
    for path in &plan.deleted {
        part.lines.push(("Deleting", shown(path)));
        part.changes.push(deletion(path));
    }
    // A repository has no object of another one.
    let mut contents = if source.repo == destination.repo {
        Vec::new()
    } else {
        let files = plan.written.iter().map(|(file, ..)| file.path.clone()).collect();
        contents(&client, &source.repo, &read_at, files).await?
    }
    .into_iter();
    for (stored, path, exists) in plan.written {
        part.lines.push((if exists { "Sending" } else { "Adding" }, shown(&path)));
        let change = match contents.next() {
            Some(content) => file(path, stored.mode, content),
            None => {
                let (path, mode, blob) = (path.to_string(), Some(stored.mode), Some(stored.id));
                let request = ChangeRequest { path, mode, blob, ..ChangeRequest::default() };
                PendingChange { request, path: None, content: None }
            }
        };
        part.changes.push(change);
    }
    let request = request_of(&destination.repo, part);
    if request.is_empty() {
        return super::commit::nothing_to_commit(cx);
    }
    let done = if replace { "Replace" } else { "Overlay" };
    let message = message.map_or_else(|| format!("{done} {to} with {from}"), str::to_owned);
    super::commit::deliver(delivery, request, message, &client, wc, cx).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> RepoPath {
        RepoPath::new(text).expect("a path")
    }

    /// `a=1` is the file `a` with the content `1`.
    fn files(list: &str) -> Vec<StoredFile> {
        let file = |word: &str| {
            let (name, id) = word.split_once('=').expect("a name and an id");
            StoredFile { path: path(name), mode: "100644".into(), id: id.into() }
        };
        list.split_whitespace().map(file).collect()
    }

    #[test]
    fn copies_write_and_delete_what_differs() {
        let at = |text: &str| (!text.is_empty()).then(|| path(text));
        for (source, from, existing, to, replace, deleted, written) in [
            ("a/x=1 a/s/y=2", "a", "", "b", true, "", "b/x b/s/y"),
            ("a/x=1 a/s/y=2", "a", "b/x=1 b/z=3", "b", true, "b/z", "b/s/y"),
            ("a/x=1 a/s/y=2", "a", "b/x=1 b/z=3", "b", false, "", "b/s/y"),
            // A file where a directory was, and the other way round.
            ("a/x=1", "a", "b/x/y=1 b/z=1", "b", false, "b/x/y", "b/x"),
            ("a/x/y=1", "a", "b/x=1 b/z=1", "b", false, "b/x", "b/x/y"),
            ("a/x=1", "a/x", "b=1", "b", true, "", ""),
            ("a/x=1", "a/x", "", "b/y", true, "", "b/y"),
            ("a/x=1", "a", "x=2 y=2", "", false, "", "x"),
            ("a/x=1", "a/x", "y=2", "", false, "", "x"),
            ("x=1 d/y=2", "", "", "b", true, "", "b/x b/d/y"),
        ] {
            let plan = Copy::plan(&files(source), at(from).as_ref(), &files(existing), at(to).as_ref(), replace);
            let names = |paths: Vec<&RepoPath>| paths.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
            assert_eq!(names(plan.deleted.iter().collect()), deleted, "{source} {from} → {existing} {to}");
            assert_eq!(names(plan.written.iter().map(|(_, to, _)| to).collect()), written, "{source} {from} → {to}");
        }
    }

    #[test]
    fn paths_without_working_copy_begin_at_its_root() {
        for (typed, repo, expected) in [
            ("default/nginx/", "east", Some("default/nginx")),
            ("./default", "east", Some("default")),
            ("global/duravip.toml", "global", Some("duravip.toml")),
            ("global", "global", None),
            (".", "east", None),
        ] {
            let subject = below_root(Path::new(typed), "east").expect("a subject");
            assert_eq!((subject.repo.as_str(), subject.path), (repo, expected.map(path)), "{typed}");
        }
        assert!(below_root(Path::new("../x"), "east").is_err());
        assert!(below_root(Path::new("/etc/x"), "east").is_err());
    }
}
