//! Rights for paths: validated where changes are built, so that they hold for every way in.
//!
//! A change may touch only what its client may write. For `main` that is the difference to the tree before. Other
//! references are compared by what they add to `main`: merging `main` into a branch, or deleting a branch that was
//! merged, touches nothing. What a branch had of its own and loses counts as touched, too.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use cluster::documents::files::MAX_DOCUMENT_BYTES;
use cluster::plan::gate::{self, Controls, controlled_change, controls};
use repos::{Change, Mode, ObjectKind, Oid, Reader, RepoPath};

use super::build::BatchBuilder;
use crate::actor::Actor;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::state::{Action, RepoView, Rights, refusal};

/// Paths that a refusal names.
const NAMED: usize = 10;

/// On whose behalf a request is validated.
pub(super) struct Client {
    pub(super) actor: Actor,
    /// `None` for the servers' own requests, and for accounts that may do everything.
    rights: Option<Arc<Rights>>,
}

/// A file with its mode; `None` if there is none.
type File = Option<(Mode, Oid)>;

impl BatchBuilder {
    /// Validates the next requests on behalf of this client. An error if its account was removed meanwhile.
    pub(crate) fn on_behalf_of(&mut self, actor: Actor) -> Result<()> {
        let rights = match actor.client().and_then(|client| Some((client.account()?, client.token.as_deref()))) {
            None => None,
            Some((user, token)) => {
                let rights = self.state.rights(user, token).map_err(Error::internal)?;
                Some(rights.ok_or_else(|| Error::Forbidden(format!("the account {user} or its token was removed")))?)
            }
        };
        self.client = Client { actor, rights: rights.filter(|rights| !rights.is_admin()) };
        Ok(())
    }

    /// Refuses a difference between two trees with files that the client may not write.
    pub(super) fn check_tree_access(&self, name: &RepoName, old: Oid, new: Oid) -> Result<()> {
        if self.client.rights.is_none() {
            return Ok(());
        }
        let draft = &self.pending[name].draft;
        let changes = draft.changes(Some(old), new).map_err(Error::internal)?;
        self.check_access(name, draft, &changes)
    }

    /// Refuses a change of files that the client may not write, with their names.
    pub(super) fn check_access(&self, repo: &RepoName, reader: &Reader, changes: &[Change]) -> Result<()> {
        let Some(rights) = &self.client.rights else { return Ok(()) };
        let user = self.client.user();
        let (mut refused, mut has_hidden) = (Vec::new(), false);
        for change in changes {
            let path = change.path.as_bytes();
            // Who removes a directory need not know what is in it.
            if change.new.is_none() && !rights.allow(Action::ReadPath(repo, path)) {
                has_hidden = true;
                continue;
            }
            let is_readable = rights.allow(Action::ReadPath(repo, path));
            if !rights.allow(Action::WritePath(repo, path)) {
                refused.push((is_readable, refusal(user, Action::WritePath(repo, path))));
                continue;
            }
            if rights.allow(Action::Control(repo, path)) {
                continue;
            }
            let controlled =
                if self.installs_commands(repo, path) { Controlled::File } else { controlled(repo, reader, change)? };
            match controlled {
                Controlled::Nothing => {}
                // The key may be one that the client has removed without having seen it.
                Controlled::Key(key) if is_readable => {
                    let (key, file) = (key.escape_debug(), String::from_utf8_lossy(path));
                    let why = format!("{user} may not change {key} in {repo}:{file}, which takes the right control");
                    refused.push((is_readable, why));
                }
                Controlled::File | Controlled::Key(_) => {
                    refused.push((is_readable, refusal(user, Action::Control(repo, path))));
                }
            }
        }
        // Otherwise a guess at one hidden file, in a change that removes all others, would be confirmed if the file
        // is not named.
        refused.retain(|(is_readable, _)| *is_readable || !has_hidden);
        let mut refused: Vec<String> = refused.into_iter().map(|(_, refusal)| refusal).collect();
        let more = refused.len().saturating_sub(NAMED);
        refused.truncate(NAMED);
        if has_hidden {
            refused.push(self.client.hidden_refusal(repo));
        }
        if more > 0 {
            refused.push(format!("{more} more files"));
        }
        if refused.is_empty() { Ok(()) } else { Err(Error::Forbidden(refused.join("; "))) }
    }

    /// Refuses to keep a revision that the client could not have committed. Blocks.
    pub(crate) fn check_kept(&self, repo: &RepoName, revision: u64) -> Result<()> {
        if self.client.rights.is_none() {
            return Ok(());
        }
        let known = self.view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
        let reader = known.store.reader().map_err(Error::internal)?;
        let tree = |revision: u64| -> Result<Option<Oid>> {
            let record = self.state.revision(repo, revision).map_err(Error::internal)?;
            record.map(|record| reader.tree_of(record.commit)).transpose().map_err(Error::internal)
        };
        let unknown = || Error::internal(format!("revision {revision} of {repo} has no record"));
        let after = tree(revision)?.ok_or_else(unknown)?;
        let changes = reader.changes(tree(revision - 1)?, after).map_err(Error::internal)?;
        // The client has named no file, so a refusal must not do so either.
        if changes.iter().any(|change| !self.client.reads(repo, &change.path)) {
            let user = self.client.user();
            return Err(Error::Forbidden(format!("{user} may not keep changes of {repo} that it may not read")));
        }
        self.check_access(repo, &reader, &changes)
    }

    /// Whether a node has marked the directory of a file in its `agent.toml`.
    fn installs_commands(&self, repo: &RepoName, path: &[u8]) -> bool {
        let layer_end = path.iter().position(|byte| *byte == b'/').map_or(path.len(), |end| end + 1);
        let inner = if repo.is_global() { path } else { &path[layer_end..] };
        let is_in = |directory: &String| {
            inner.strip_prefix(directory.as_bytes()).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
        };
        self.view.commands.values().flatten().any(is_in)
    }

    /// The contents that a push may use without bringing them: those of the readable files on `main`. `None` if the
    /// client may read everything.
    pub(super) fn known_files(
        &self,
        name: &RepoName,
        repo: &RepoView,
        reader: &Reader,
    ) -> Result<Option<HashSet<Oid>>> {
        if self.client.reads_all(name) {
            return Ok(None);
        }
        let main = repo.record.head.commit;
        if main.is_null() {
            return Ok(Some(HashSet::new()));
        }
        let files = reader.tree_of(main).and_then(|tree| reader.list(tree, None, true)).map_err(Error::internal)?;
        let readable = files.into_iter().filter(|file| self.client.reads(name, &file.path));
        Ok(Some(readable.map(|file| file.id).collect()))
    }

    /// The same for another reference that moves from `old` to `new`.
    pub(super) fn check_ref_access(
        &self,
        name: &RepoName,
        repo: &RepoView,
        reader: &Reader,
        old: Oid,
        new: Oid,
    ) -> Result<()> {
        if self.client.rights.is_none() {
            return Ok(());
        }
        let main = repo.record.head.commit;
        let (before, after) = (own_files(reader, main, old)?, own_files(reader, main, new)?);
        let mut changes = Vec::new();
        for path in before.keys().chain(after.keys().filter(|path| !before.contains_key(*path))) {
            let (old, new) = (before.get(path), after.get(path));
            if old != new {
                let (old, new) = (old.copied().flatten(), new.copied().flatten());
                changes.push(Change { path: path.clone(), old, new });
            }
        }
        self.check_access(name, reader, &changes)
    }
}

impl Client {
    pub(super) const SERVER: Self = Self { actor: Actor::Server, rights: None };

    fn user(&self) -> &str {
        self.actor.client().map_or("", |client| client.user.as_str())
    }

    /// Names no file: the client may only guess that there is one.
    pub(super) fn hidden_refusal(&self, repo: &RepoName) -> String {
        format!("{} may not remove files of {repo} that it may not read, nor copy them", self.user())
    }

    pub(super) fn reads_all(&self, repo: &RepoName) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.allow(Action::Read(repo)))
    }

    pub(super) fn reads(&self, repo: &RepoName, path: &RepoPath) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.allow(Action::ReadPath(repo, path.as_bytes())))
    }

    /// What the gate found, without the contents of files that the client may not read.
    pub(super) fn shown(&self, report: &gate::Report) -> gate::Report {
        let mut findings: Vec<_> = report.findings.iter().filter(|finding| self.sees(finding)).cloned().collect();
        if findings.len() < report.findings.len() {
            findings.push(gate::Finding::whole("", "the change does not fit to a file that you may not read"));
        }
        gate::Report { findings, ..report.clone() }
    }

    pub(super) fn sees(&self, finding: &gate::Finding) -> bool {
        self.rights.as_ref().is_none_or(|rights| {
            let repo = finding.repo.parse::<RepoName>();
            repo.is_ok_and(|repo| rights.allow(Action::ReadPath(&repo, finding.file.as_bytes())))
        })
    }
}

/// What of a change needs the right `control`.
enum Controlled {
    Nothing,
    /// A key of a document.
    Key(String),
    File,
}

fn controlled(repo: &RepoName, reader: &Reader, change: &Change) -> Result<Controlled> {
    let document = match controls(repo.as_str(), change.path.as_bytes()) {
        Controls::Nothing => return Ok(Controlled::Nothing),
        Controls::Everything => return Ok(Controlled::File),
        Controls::SomeKeys(document) => document,
    };
    let is_file = |side: File| side.is_none_or(|(mode, _)| mode.is_file());
    if !is_file(change.old) || !is_file(change.new) {
        return Ok(Controlled::File);
    }
    let read = |side: File| side.map(|(_, id)| reader.blob(id, MAX_DOCUMENT_BYTES)).transpose();
    match (read(change.old), read(change.new)) {
        (Ok(before), Ok(after)) => {
            let key = controlled_change(document, before.as_deref(), after.as_deref());
            Ok(key.map_or(Controlled::Nothing, Controlled::Key))
        }
        // Too large to be compared.
        (Err(repos::Error::TooLarge { .. }), _) | (_, Err(repos::Error::TooLarge { .. })) => Ok(Controlled::File),
        (Err(error), _) | (_, Err(error)) => Err(Error::internal(error)),
    }
}

/// The files in which a commit differs from where it left `main`.
pub(super) fn own_files(reader: &Reader, main: Oid, tip: Oid) -> Result<BTreeMap<RepoPath, File>> {
    let read = || -> repos::Result<BTreeMap<RepoPath, File>> {
        if tip.is_null() {
            return Ok(BTreeMap::new());
        }
        let (commit, kind) = reader.peel(tip)?;
        if kind != ObjectKind::Commit {
            return Ok(BTreeMap::new());
        }
        let base = if main.is_null() { None } else { reader.merge_base(main, commit)? };
        let base = base.map(|base| reader.tree_of(base)).transpose()?;
        let changes = reader.changes(base, reader.tree_of(commit)?)?;
        Ok(changes.into_iter().map(|change| (change.path, change.new)).collect())
    };
    read().map_err(Error::internal)
}
