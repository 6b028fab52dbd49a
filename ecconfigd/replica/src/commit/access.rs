//! Permissions for paths: validated where changes are built, so that they hold for every way in.
//!
//! A change may touch only what its client may write. For `main` that is the difference to the tree before. Other
//! references are compared by what they add to `main`: merging `main` into a branch, or deleting a branch that was
//! merged, touches nothing. What a branch had of its own and loses counts as touched, too.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use config_documents::FilesError;
use config_documents::files::MAX_DOCUMENT_BYTES;
use config_plan::control::Verdict;
use config_plan::control::by_path::{ChangedFile, PathRules, Reason, Side, Version};
use config_plan::gate;
use repos::{Change, Mode, ObjectKind, Oid, Reader, RepoPath};

use super::authority::Authority;
use super::build::BatchBuilder;
use super::gate_check::Proposed;
use super::verdict::Recorder;
use crate::actor::Actor;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::revisions;
use crate::state::{Action, Grant, Permissions, RepoView, State, refusal};
use crate::tree_files::in_repository;

/// Paths that a refusal names.
const NAMED: usize = 10;

/// On whose behalf a request is validated.
pub(super) struct Client {
    pub(super) actor: Actor,
    /// `None` for the servers' own requests, and for accounts that may do everything.
    pub(super) permissions: Option<Arc<Permissions>>,
}

/// A changed file that the client may not change.
struct RefusedFile<'a> {
    is_readable: bool,
    action: Action<'a>,
    why: String,
}

/// A file with its mode; `None` if there is none.
type File = Option<(Mode, Oid)>;

impl BatchBuilder {
    /// Validates the next requests on behalf of this client. An error if its account was removed meanwhile.
    pub(crate) fn on_behalf_of(&mut self, actor: Actor) -> Result<()> {
        self.client = Client::of(&self.state, actor)?;
        Ok(())
    }

    /// Refuses a difference between two trees with files that the client may not write.
    pub(super) fn check_tree_access(&self, name: &RepoName, old: Oid, new: Oid) -> Result<()> {
        if self.client.permissions.is_none() {
            return Ok(());
        }
        let draft = &self.pending[name].draft;
        let changes = draft.changes(Some(old), new).map_err(Error::internal)?;
        self.check_access(name, draft, &changes)
    }

    /// Refuses a change of files that the client may not write, with their names.
    pub(super) fn check_access(&self, repo: &RepoName, reader: &Reader, changes: &[Change]) -> Result<()> {
        let Some(permissions) = &self.client.permissions else { return Ok(()) };
        let user = self.client.user();
        let (mut refused, mut has_hidden) = (Vec::new(), false);
        let nodes = self.view.specs(repo);
        let rules = PathRules::new(repo.as_str(), &nodes);
        let limit_bytes = self.limits.file_bytes.max(MAX_DOCUMENT_BYTES);
        for change in changes {
            let path = change.path.as_bytes();
            // A client that removes a directory need not know what is in it.
            if change.new.is_none() && !permissions.allow(Action::ReadPath(repo, path)) {
                has_hidden = true;
                continue;
            }
            let is_readable = permissions.allow(Action::ReadPath(repo, path));
            if !permissions.allow(Action::WritePath(repo, path)) {
                let action = Action::WritePath(repo, path);
                refused.push(RefusedFile { is_readable, action, why: refusal(user, action) });
                continue;
            }
            if permissions.allow(Action::Control(repo, path)) {
                continue;
            }
            let lacks = |why: &str| format!("{}{why}", refusal(user, Action::Control(repo, path)));
            let verdict = rules.judge(&InGit { reader, change, limit_bytes }).map_err(Error::internal)?;
            let Verdict::NeedsControl(reason) = verdict else { continue };
            let why = match reason {
                Reason::InstalledBy(who) => lacks(&format!(": {who} installs it, which needs the permission control")),
                // The key may be one that the client has removed without having seen it.
                Reason::Key(key) if is_readable => {
                    let (key, file) = (key.escape_debug(), String::from_utf8_lossy(path));
                    format!("{user} may not change {key} in {repo}:{file}, which needs the control permission")
                }
                Reason::File | Reason::Key(_) => lacks(": that needs the permission control"),
            };
            refused.push(RefusedFile { is_readable, action: Action::Control(repo, path), why });
        }
        // Otherwise a guess at one hidden file, in a change that removes all others, would be confirmed if the file
        // is not named.
        refused.retain(|file| file.is_readable || !has_hidden);
        let actions: Vec<Action<'_>> = refused.iter().map(|file| file.action).collect();
        let mut refused: Vec<String> = refused.into_iter().map(|file| file.why).collect();
        let more = refused.len().saturating_sub(NAMED);
        refused.truncate(NAMED);
        if has_hidden {
            refused.push(self.client.hidden_refusal(repo));
        }
        if more > 0 {
            refused.push(format!("{more} more files"));
        }
        if refused.is_empty() { Ok(()) } else { Err(self.client.forbidden(refused.join("; "), &actions)) }
    }

    /// Refuses to keep a revision that the client could not have committed. Blocks.
    pub(crate) fn check_kept(&self, repo: &RepoName, revision: u64) -> Result<()> {
        if self.client.permissions.is_none() {
            return Ok(());
        }
        let known = self.view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
        let reader = known.store.reader().map_err(Error::internal)?;
        let tree_at = |revision| revisions::tree_at(&self.state, &reader, repo, revision);
        let (before, tree) = (tree_at(revision - 1)?, tree_at(revision)?);
        let changes = reader.changes(Some(before), tree).map_err(Error::internal)?;
        // The client has named no file, so a refusal must not do so either.
        if changes.iter().any(|change| !self.client.reads(repo, &change.path)) {
            let user = self.client.user();
            return Err(Error::Forbidden(format!("{user} may not keep changes of {repo} that it may not read")));
        }
        self.check_access(repo, &reader, &changes)?;
        let proposed = [(
            repo.clone(),
            Proposed { reader: &reader, before, tree, changes: &changes, is_copy: false, claims_revert: false },
        )]
        .into();
        let authority = Authority { builder: self, proposed: &proposed, recorder: &Recorder::default() };
        authority.check_effect(Instant::now() + self.limits.render_time)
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
        if self.client.permissions.is_none() {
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
    /// Fails if the actor's account or token was removed meanwhile.
    pub(super) fn of(state: &State, actor: Actor) -> Result<Self> {
        let permissions = match actor.client().and_then(|client| Some((client.account()?, client.token.as_deref()))) {
            None => None,
            Some((user, token)) => {
                let permissions = state.permissions(user, token).map_err(Error::internal)?;
                Some(
                    permissions
                        .ok_or_else(|| Error::Forbidden(format!("the account {user} or its token was removed")))?,
                )
            }
        };
        Ok(Client { actor, permissions: permissions.filter(|permissions| !permissions.is_admin()) })
    }

    pub(super) fn is_limited(&self) -> bool {
        self.permissions.is_some()
    }

    /// The node on whose behalf the server commits.
    pub(super) fn node(&self) -> Option<&str> {
        self.user().strip_prefix("node:")
    }

    pub(super) fn controls(&self, repo: &RepoName, change: &Change) -> bool {
        // The server writes a node's entry in `global`, but the node itself chooses its facts.
        if self.node().is_some() {
            return repo.is_global();
        }
        self.permissions
            .as_ref()
            .is_none_or(|permissions| permissions.allow(Action::Control(repo, change.path.as_bytes())))
    }

    pub(super) fn writes_all(&self, repo: &RepoName) -> bool {
        let covers = |grant: &Grant| grant.write.covers(repo);
        self.permissions.as_ref().is_none_or(|permissions| {
            permissions.grants.iter().any(covers) && permissions.limit.as_ref().is_none_or(covers)
        })
    }

    pub(super) fn reads_working_copy(&self, subcluster: &RepoName) -> bool {
        self.reads_all(subcluster) && self.reads_all(&RepoName::global())
    }

    /// Whether it may read a path of a subcluster's working copy.
    pub(super) fn reads_layer(&self, subcluster: &RepoName, path: &str) -> bool {
        let (repo, path) = in_repository(subcluster, path);
        self.permissions.as_ref().is_none_or(|permissions| permissions.allow(Action::ReadPath(&repo, path.as_bytes())))
    }

    pub(super) fn user(&self) -> &str {
        self.actor.client().map_or("", |client| client.user.as_str())
    }

    /// Ends a refusal with the command that grants these actions. The error has no field for a hint.
    pub(super) fn forbidden(&self, why: String, actions: &[Action<'_>]) -> Error {
        let named = &actions[..actions.len().min(NAMED)];
        let permissions = self.permissions.as_ref().filter(|_| !named.is_empty());
        match permissions.and_then(|permissions| permissions.advice(self.user(), named)) {
            Some(advice) => Error::Forbidden(format!("{why}; {advice}")),
            None => Error::Forbidden(why),
        }
    }

    /// Names no file: the client may only guess that there is one.
    pub(super) fn hidden_refusal(&self, repo: &RepoName) -> String {
        format!("{} may not remove files of {repo} that it may not read, nor copy them", self.user())
    }

    pub(super) fn reads_all(&self, repo: &RepoName) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| permissions.allow(Action::Read(repo)))
    }

    pub(super) fn reads(&self, repo: &RepoName, path: &RepoPath) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| permissions.allow(Action::ReadPath(repo, path.as_bytes())))
    }

    /// What the gate found, without the contents of files that the client may not read.
    pub(super) fn shown(&self, report: &gate::Report) -> gate::Report {
        let mut mistakes: Vec<_> = report.mistakes.iter().filter(|mistake| self.sees(mistake)).cloned().collect();
        if mistakes.len() < report.mistakes.len() {
            mistakes.push(gate::Mistake::whole("", "the change conflicts with a file that you may not read"));
        }
        gate::Report { mistakes, ..report.clone() }
    }

    pub(super) fn sees(&self, mistake: &gate::Mistake) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| {
            let repo = mistake.repo.parse::<RepoName>();
            repo.is_ok_and(|repo| permissions.allow(Action::ReadPath(&repo, mistake.file.as_bytes())))
        })
    }
}

/// A changed file whose versions are in a store.
struct InGit<'a> {
    reader: &'a Reader,
    change: &'a Change,
    limit_bytes: u64,
}

impl ChangedFile for InGit<'_> {
    fn path(&self) -> &[u8] {
        self.change.path.as_bytes()
    }

    fn version(&self, side: Side) -> std::result::Result<Version, FilesError> {
        let file = match side {
            Side::Before => self.change.old,
            Side::After => self.change.new,
        };
        let Some((mode, id)) = file else { return Ok(Version::Missing) };
        if !mode.is_file() {
            return Ok(Version::Other);
        }
        match self.reader.blob(id, self.limit_bytes) {
            Ok(content) => Ok(Version::File { content, is_executable: mode == Mode::Exec }),
            Err(repos::Error::TooLarge { .. }) => Ok(Version::Other),
            Err(error) => Err(FilesError::new(&self.change.path.to_string(), error)),
        }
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
