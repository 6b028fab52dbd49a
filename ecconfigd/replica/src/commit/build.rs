//! Builds a batch: turns queued requests into one proposal.
//!
//! Runs on a blocking thread, on one immutable view of the state. Each repository has one draft, whose head
//! advances with every accepted request, so that later requests of the batch are merged with earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use config_plan::gate::GateLimits;
use ec_wire::{ConflictPath, Mistake, Revert, RevisionSpec};
use repos::{
    ApplyError, ApplyProblem, Change, Conflict, ConflictKind, Content, Draft, NewCommit, ObjectKind, Oid, Reader,
    RefName, RepoPath, Signature, TreeChange,
};
use serde::{Deserialize, Serialize};

use super::access::Client;
use super::gate_check::{self, Proposed};
use super::proposer::create_store;
use super::types::{CommitAnswer, CommitRequest, Committed, Purpose, RepoChange};
use super::verdict::Verdict;
use crate::actor::Actor;
use crate::commit::TemplateFile;
use crate::entry::{
    Author, ChangeSet, Head, IdempotencyKey, NewRevision, Op, PackSource, RefUpdate, RepoName, RepoUpdate,
};
use crate::error::{Error, Result};
use crate::state::{State, View};
use crate::{cluster_toml, merge};

/// A repository to create, with the files of its first commit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NewRepo {
    pub(crate) repo: RepoName,
    pub(crate) author: Author,
    pub(crate) files: Vec<TemplateFile>,
    /// Makes the creation idempotent for its author. It is forwarded beside this struct, see
    /// [`crate::core::forward`].
    #[serde(skip)]
    pub(crate) key: Option<String>,
}

/// A repository during a batch.
pub(super) struct PendingRepo {
    pub(super) draft: Draft,
    /// The head of `main` after the requests accepted so far.
    pub(super) head: Head,
    pub(super) tree: Oid,
    /// The accepted commits, which the pack has to contain.
    tips: Vec<Oid>,
}

/// What a batch does with one request.
pub(crate) enum Decision<T> {
    /// Answered at once, without the log.
    Answered(Result<T>),
    /// Accepted: the outcome of the operation with this number is the answer.
    Proposed(usize),
    /// It depends on another request of this batch, and goes into the next one.
    Deferred,
    /// Others have changed what the gate's verdict on it depends on: it has to be validated again.
    Stale,
}

pub(crate) struct BatchBuilder {
    pub(super) state: Arc<State>,
    pub(super) view: Arc<View>,
    pub(super) limits: GateLimits,
    pub(crate) time_ms: u64,
    pub(super) pending: BTreeMap<RepoName, PendingRepo>,
    /// Creations of repositories and operations that need no gate. In the entry, all creations come before
    /// all packs, and these before all changes.
    creates: Vec<Op>,
    pub(super) packs: Vec<Op>,
    pub(super) changes: Vec<Op>,
    pub(super) attachments: Vec<Bytes>,
    /// What the gate noted about accepted commits, by the number of their change.
    pub(super) notes: BTreeMap<usize, Vec<Mistake>>,
    keys: BTreeSet<(String, String)>,
    /// Set once a push is accepted. Its objects are in a quarantine that drafts do not see, so nothing else
    /// can be merged on top of it in this batch. Also after a commit that decides what becomes of the next ones.
    pub(super) sealed: bool,
    /// What follows the newest push if it moves `main`, such as the record of what was vetted.
    pub(super) after_push: Vec<Op>,
    /// True for a builder that only validates: its batch is never proposed.
    pub(super) is_beside_queue: bool,
    /// On the newest request.
    pub(super) verdict: Option<Arc<Verdict>>,
    pub(super) client: Client,
}

/// A batch that is ready to be proposed.
pub(crate) struct Batch {
    pub(crate) ops: Vec<Op>,
    pub(crate) attachments: Vec<Bytes>,
    /// Drafts' packs that are too large for an entry, to be uploaded first.
    pub(crate) large: Vec<(RepoName, Bytes)>,
    pub(crate) time_ms: u64,
    /// The index in `ops` of the operation with number 0, see [`Decision::Proposed`].
    pub(crate) first_change: usize,
}

/// A commit to one repository that has been built but not accepted.
pub(super) struct Candidate {
    pub(super) head: Head,
    pub(super) tree: Oid,
    pub(super) changes: Vec<Change>,
    old: Oid,
}

impl BatchBuilder {
    /// Validates requests with the permissions of `actor`. Fails if its account was removed meanwhile.
    pub(crate) fn new(state: Arc<State>, limits: GateLimits, time_ms: u64, actor: Actor) -> Result<BatchBuilder> {
        let client = Client::of(&state, actor)?;
        let view = state.view();
        Ok(BatchBuilder {
            state,
            view,
            limits,
            time_ms,
            pending: BTreeMap::new(),
            creates: Vec::new(),
            packs: Vec::new(),
            changes: Vec::new(),
            attachments: Vec::new(),
            notes: BTreeMap::new(),
            keys: BTreeSet::new(),
            sealed: false,
            after_push: Vec::new(),
            is_beside_queue: false,
            verdict: None,
            client,
        })
    }

    /// A builder that validates a request beside the queue.
    pub(super) fn beside_queue(
        state: Arc<State>,
        limits: GateLimits,
        time_ms: u64,
        actor: Actor,
    ) -> Result<BatchBuilder> {
        Ok(BatchBuilder { is_beside_queue: true, ..Self::new(state, limits, time_ms, actor)? })
    }

    /// Adds an operation that needs no gate, ahead of everything else.
    pub(crate) fn prepend(&mut self, op: Op) {
        self.creates.push(op);
    }

    /// `verdict` is what is known about the request from validating it before.
    pub(crate) fn commit(&mut self, request: &CommitRequest, verdict: Option<&Arc<Verdict>>) -> Decision<CommitAnswer> {
        match self.try_commit(request, verdict) {
            Ok(decision) => decision,
            Err(error) => Decision::Answered(Err(error)),
        }
    }

    fn try_commit(
        &mut self,
        request: &CommitRequest,
        verdict: Option<&Arc<Verdict>>,
    ) -> Result<Decision<CommitAnswer>> {
        if request.repos.is_empty() {
            return Err(Error::Invalid("a commit names at least one repository".into()));
        }
        let key = idempotency_key(request)?;
        if let Some(key) = &key
            && let Some(decision) = self.repeated(key)?
        {
            return Ok(decision);
        }
        if self.sealed {
            return Ok(Decision::Deferred);
        }
        if let Purpose::Deployment(deployment) = &request.purpose {
            return self.deploy(request, deployment, key, verdict);
        }
        // Build the commits to all repositories before accepting any: the request is atomic. Conflicts are
        // collected, so that the client gets all of them at once.
        let mut candidates = BTreeMap::new();
        let mut conflicts = Vec::new();
        for (name, change) in &request.repos {
            match self.candidate(name, change, request) {
                Ok(candidate) => drop(candidates.insert(name.clone(), candidate)),
                Err(Error::Conflict { paths }) => conflicts.extend(paths),
                Err(error) => return Err(error),
            }
        }
        if !conflicts.is_empty() {
            return Err(Error::Conflict { paths: conflicts });
        }
        let mut commits = BTreeMap::new();
        for (name, candidate) in candidates.iter().filter(|(_, candidate)| !candidate.changes.is_empty()) {
            self.check_writer(name, &request.author, &request.purpose, &candidate.changes)?;
            commits.insert(name.clone(), candidate.head.commit);
        }
        let Some(notes) = self.ask_gate(&candidates, false, verdict)? else { return Ok(Decision::Stale) };
        let decision = self.accept(&request.author, &request.message, key, candidates);
        if let Decision::Proposed(number) = decision {
            self.notes.insert(number, notes);
        }
        if let Purpose::Emergency { reason } = &request.purpose {
            self.record_emergency(reason, commits);
        }
        Ok(decision)
    }

    /// Decides about a request whose key was used before, or is used by another request of this batch.
    fn repeated(&self, key: &IdempotencyKey) -> Result<Option<Decision<CommitAnswer>>> {
        let known = self.state.idempotent_answer(&key.user, &key.key).map_err(Error::internal)?;
        match known {
            None => Ok(self.keys.contains(&(key.user.clone(), key.key.clone())).then_some(Decision::Deferred)),
            Some(known) if known.fingerprint == key.fingerprint => {
                Ok(Some(Decision::Answered(Ok(answer(known.answer, true, Vec::new())))))
            }
            Some(_) => Err(Error::KeyReused),
        }
    }

    /// The repository's state in this batch. Refuses a frozen repository.
    pub(super) fn pending_repo(&mut self, name: &RepoName) -> Result<&mut PendingRepo> {
        if !self.pending.contains_key(name) {
            let repo = self.view.repos.get(name).ok_or_else(|| Error::no_repo(name))?;
            if repo.record.frozen {
                let mistake = gate_check::file_mistake(
                    name,
                    String::new(),
                    format!("{name} is in CONFLICT: it takes no commits until `eccfg subcluster thaw {name}`"),
                );
                return Err(Error::Refused { mistakes: vec![mistake] });
            }
            let draft = Draft::new(&repo.store).map_err(Error::internal)?;
            let head = repo.record.head;
            let tree = if head.commit.is_null() {
                Oid::EMPTY_TREE
            } else {
                draft.tree_of(head.commit).map_err(Error::internal)?
            };
            self.pending.insert(name.clone(), PendingRepo { draft, head, tree, tips: Vec::new() });
        }
        Ok(self.pending.get_mut(name).expect("it exists or was just inserted"))
    }

    pub(super) fn candidate(
        &mut self,
        name: &RepoName,
        change: &RepoChange,
        request: &CommitRequest,
    ) -> Result<Candidate> {
        let signature = self.signature(&request.author);
        let (base_commit, base_tree) = self.base(name, &change.base)?;
        self.check_blobs(name, base_tree, &change.changes)?;
        let pending = self.pending_repo(name)?;
        // A three-way merge of the changes on their base with the current tree; trivial if the base is
        // current.
        let mut theirs = pending.draft.apply(base_tree, &change.changes).map_err(|error| apply_error(name, error))?;
        if name.is_global() && change.changes.iter().any(cluster_toml::writes_document) {
            theirs = cluster_toml::without_repeated_entries(&mut pending.draft, theirs)?;
        }
        if base_tree != pending.tree {
            // Before a conflict names files that the client may not read.
            self.check_tree_access(name, base_tree, theirs)?;
        }
        let pending = self.pending_repo(name)?;
        let tree = if base_tree == pending.tree {
            theirs
        } else {
            let base = (!base_commit.is_null()).then_some(base_tree);
            let sides = merge::Sides { base, newest: pending.tree, changed: theirs };
            let merge = merge::of_commit(&mut pending.draft, name, sides, &request.message)?;
            merge.tree.ok_or_else(|| Error::Conflict { paths: conflict_paths(name, &merge.conflicts) })?
        };
        self.candidate_of_tree(name, tree, signature.clone(), signature, &request.message)
    }

    /// Builds the commit that gives a repository this tree, if path rules and the client's permissions allow it.
    pub(super) fn candidate_of_tree(
        &mut self,
        name: &RepoName,
        tree: Oid,
        author: Signature,
        committer: Signature,
        message: &str,
    ) -> Result<Candidate> {
        let pending = self.pending_repo(name)?;
        let (head, old) = (pending.head, pending.head.commit);
        // Without a difference there is no revision.
        if tree == pending.tree {
            return Ok(Candidate { head, tree, changes: Vec::new(), old });
        }
        let checked = pending.draft.check_tree(Some(pending.tree), tree, &gate_check::path_rules(name));
        checked.map_err(|error| gate_check::path_rules_error(name, error))?;
        let changes = pending.draft.changes(Some(pending.tree), tree).map_err(Error::internal)?;
        let pending = &self.pending[name];
        self.check_access(name, &pending.draft, &changes)?;
        let pending = self.pending_repo(name)?;
        let parents = if old.is_null() { vec![] } else { vec![old] };
        let new = NewCommit { tree, parents, author, committer, message: message.to_owned() };
        let commit = pending.draft.commit(&new).map_err(Error::internal)?;
        Ok(Candidate { head: Head { revision: head.revision + 1, commit }, tree, changes, old })
    }

    /// Refuses blobs, named by their id, that no file of the base, a branch, tag or note has. The store may
    /// have them as objects that no reference reaches, which other replicas lack. Files that the client may not
    /// read do not count: it could copy them to where it may.
    pub(super) fn check_blobs(&self, name: &RepoName, base_tree: Oid, changes: &[TreeChange]) -> Result<()> {
        let named = changes.iter().filter_map(|change| match change {
            TreeChange::Put { path, content: Content::Blob(id), .. } => Some((*id, path)),
            _ => None,
        });
        let mut wanted: BTreeMap<Oid, &RepoPath> = named.collect();
        let Some(repo) = self.view.repos.get(name).filter(|_| !wanted.is_empty()) else { return Ok(()) };
        // The base may be a commit of this batch, which only its draft has.
        let reader = &self.pending.get(name).ok_or_else(|| Error::no_repo(name))?.draft;
        let mut remove_those_of = |tree: Oid, is_upload: bool| -> Result<bool> {
            for file in reader.list(tree, None, true).map_err(Error::internal)? {
                if is_upload || self.client.reads(name, &file.path) {
                    wanted.remove(&file.id);
                }
            }
            Ok(wanted.is_empty())
        };
        // A directory is copied by the ids of its files, which others may have changed since.
        if remove_those_of(base_tree, false)? {
            return Ok(());
        }
        // `eccfg` uploads large files to notes, so these come first.
        let mut refs: Vec<(&RefName, &Oid)> = repo.refs.iter().collect();
        refs.sort_by_key(|(name, _)| !name.as_str().starts_with("refs/notes/"));
        let main = repo.record.head.commit;
        let mut seen = BTreeSet::from([base_tree]);
        for (reference, tip) in refs {
            let (commit, kind) = reader.peel(*tip).map_err(Error::internal)?;
            if kind != ObjectKind::Commit {
                continue;
            }
            let tree = reader.tree_of(commit).map_err(Error::internal)?;
            // Servers store large contents of commits under other paths. A note with the history of `main` is none
            // of theirs, and may have any file.
            let is_upload = !self.client.reads_all(name)
                && reference.as_str().starts_with("refs/notes/upload-")
                && (main.is_null() || reader.merge_base(main, commit).map_err(Error::internal)?.is_none());
            if seen.insert(tree) && remove_those_of(tree, is_upload)? {
                return Ok(());
            }
        }
        let (id, path) = wanted.pop_first().expect("the loop returns when none is left, and there was one");
        Err(apply_error(name, ApplyError::Change { path: path.clone(), problem: ApplyProblem::MissingBlob(id) }))
    }

    /// The commit and tree that the changes were made on.
    pub(super) fn base(&mut self, name: &RepoName, spec: &RevisionSpec) -> Result<(Oid, Oid)> {
        let state = self.state.clone();
        let pending = self.pending_repo(name)?;
        let missing = || Error::NotFound { kind: "revision".into(), name: format!("{spec} of {name}") };
        let commit = match spec {
            RevisionSpec::Number(0) => return Ok((Oid::NULL, Oid::EMPTY_TREE)),
            RevisionSpec::Number(number) if *number == pending.head.revision => pending.head.commit,
            RevisionSpec::Number(number) => {
                state.revision(name, *number).map_err(Error::internal)?.ok_or_else(missing)?.commit
            }
            RevisionSpec::Commit(hex) => {
                let commit = match hex.parse() {
                    Ok(id) if pending.draft.contains(id) => id,
                    Ok(_) => return Err(missing()),
                    Err(_) => pending.draft.commit_by_prefix(hex).map_err(Error::internal)?.ok_or_else(missing)?,
                };
                let on_main = pending.head.commit == commit
                    || (!pending.head.commit.is_null()
                        && pending.draft.is_ancestor(commit, pending.head.commit).map_err(Error::internal)?);
                if !on_main {
                    return Err(Error::Invalid(format!("the base {spec} is not in the history of main of {name}")));
                }
                commit
            }
        };
        Ok((commit, pending.draft.tree_of(commit).map_err(Error::internal)?))
    }

    /// Returns the gate's notes, or an error with its mistakes. `None` if the request has to be validated again.
    pub(super) fn ask_gate(
        &mut self,
        candidates: &BTreeMap<RepoName, Candidate>,
        is_copy: bool,
        former: Option<&Arc<Verdict>>,
    ) -> Result<Option<Vec<Mistake>>> {
        self.verdict = None;
        if candidates.values().all(|candidate| candidate.changes.is_empty()) {
            return Ok(Some(Vec::new()));
        }
        let proposed = self.trees_with(candidates, is_copy);
        let Some(verdict) = self.validate(&proposed, former)? else { return Ok(None) };
        if let Some(report) = verdict.refusal() {
            return Err(gate_check::refused(&self.client.shown(report)));
        }
        let notes = verdict.notes().iter().filter(|note| self.client.sees(note));
        let notes = notes.cloned().map(Into::into).collect();
        self.verdict = Some(verdict);
        Ok(Some(notes))
    }

    /// All repositories as these candidates would leave them.
    fn trees_with<'a>(
        &'a self,
        candidates: &'a BTreeMap<RepoName, Candidate>,
        is_copy: bool,
    ) -> BTreeMap<RepoName, Proposed<'a>> {
        let mut proposed = self.pending_trees();
        for (name, candidate) in candidates {
            let pending = &self.pending[name];
            let commit = Reader::commit(&pending.draft, candidate.head.commit);
            let part = Proposed {
                reader: &pending.draft,
                before: pending.tree,
                tree: candidate.tree,
                changes: &candidate.changes,
                is_copy,
                claims_revert: commit.is_ok_and(|commit| Revert::is_claimed_by(&commit.message)),
            };
            proposed.insert(name.clone(), part);
        }
        proposed
    }

    /// Takes the notes about an accepted commit.
    pub(super) fn take_notes(&mut self, number: usize) -> Vec<Mistake> {
        self.notes.remove(&number).unwrap_or_default()
    }

    /// All repositories as they will be after the requests accepted so far.
    pub(super) fn pending_trees(&self) -> BTreeMap<RepoName, Proposed<'_>> {
        self.pending
            .iter()
            .map(|(name, pending)| {
                (
                    name.clone(),
                    Proposed {
                        reader: &pending.draft,
                        before: pending.tree,
                        tree: pending.tree,
                        changes: &[],
                        is_copy: false,
                        claims_revert: false,
                    },
                )
            })
            .collect()
    }

    pub(super) fn accept(
        &mut self,
        author: &Author,
        message: &str,
        key: Option<IdempotencyKey>,
        candidates: BTreeMap<RepoName, Candidate>,
    ) -> Decision<CommitAnswer> {
        let moved = candidates.iter().map(|(name, candidate)| (name.clone(), candidate.head)).collect();
        let skips = self.skip_rings(author, &self.trees_with(&candidates, false), &moved, self.verdict.as_deref());
        let mut updates = Vec::new();
        let mut vettings = Vec::new();
        let mut unchanged = BTreeMap::new();
        for (name, candidate) in candidates {
            if candidate.changes.is_empty() && candidate.head.commit == candidate.old {
                unchanged.insert(name, candidate.head);
                continue;
            }
            let pending = self.pending.get_mut(&name).expect("the candidate was built in it");
            (pending.head, pending.tree) = (candidate.head, candidate.tree);
            pending.tips.push(candidate.head.commit);
            vettings.extend(self.vetting(&name, candidate.head.commit, &candidate.changes));
            let main = self.main_of(&name);
            updates.push(update(name, main, &candidate, author, message));
        }
        if updates.is_empty() {
            let same = unchanged.into_iter().map(|(name, head)| (name, (head, false))).collect();
            return Decision::Answered(Ok(answer(same, false, Vec::new())));
        }
        if let Some(key) = &key {
            self.keys.insert((key.user.clone(), key.key.clone()));
        }
        self.sealed |= key.as_ref().is_some_and(|key| self.view.announcement(&key.user, &key.key).is_some());
        let set = ChangeSet { updates, unchanged, idempotency: key };
        let addresses = self.address_record(&set, None);
        let decision = self.push_change(set);
        self.changes.extend(addresses);
        self.changes.extend(vettings.into_iter().chain(skips));
        decision
    }

    /// Adds a change to the batch, after the client on whose behalf it is done.
    pub(super) fn push_change<T>(&mut self, change: ChangeSet) -> Decision<T> {
        self.changes.extend(self.by_client());
        self.changes.push(Op::Change(change));
        Decision::Proposed(self.changes.len() - 1)
    }

    /// Names the client as the cause of the next operation, for the audit log.
    pub(super) fn by_client(&self) -> Option<Op> {
        self.client.actor.client().cloned().map(Op::By)
    }

    pub(super) fn main_of(&self, name: &RepoName) -> RefName {
        self.view.repos.get(name).map_or_else(RefName::main, |repo| repo.record.head_ref.clone())
    }

    /// Creates a repository. `checked`: the gate has to pass it.
    pub(crate) fn create(&mut self, new: &NewRepo, checked: bool) -> Decision<CommitAnswer> {
        match self.try_create(new, checked) {
            Ok(decision) => decision,
            Err(error) => Decision::Answered(Err(error)),
        }
    }

    fn try_create(&mut self, new: &NewRepo, checked: bool) -> Result<Decision<CommitAnswer>> {
        let name = &new.repo;
        let key = creation_key(new)?;
        if let Some(key) = &key
            && let Some(decision) = self.repeated(key)?
        {
            return Ok(decision);
        }
        if self.sealed {
            return Ok(Decision::Deferred);
        }
        if self.view.repos.contains_key(name) || self.pending.contains_key(name) {
            return Err(Error::Exists { kind: "repository".into(), name: name.to_string() });
        }
        let draft = Draft::new(&create_store(&self.state, name)?).map_err(Error::internal)?;
        let head = Head { revision: 0, commit: Oid::NULL };
        let pending = PendingRepo { draft, head, tree: Oid::EMPTY_TREE, tips: Vec::new() };
        // The first commit is built in it; it is removed again if the gate refuses.
        self.pending.insert(name.clone(), pending);
        let built = self.first_commit(new).and_then(|(request, candidates)| {
            if checked {
                self.ask_gate(&candidates, true, None)?;
            }
            Ok((request, candidates))
        });
        let (request, candidates) = match built {
            Ok(built) => built,
            Err(error) => {
                self.pending.remove(name);
                return Err(error);
            }
        };
        self.creates.extend(self.by_client());
        self.creates.push(Op::CreateRepo { repo: name.clone(), head_ref: RefName::main() });
        Ok(self.accept(&request.author, &request.message, key, candidates))
    }

    fn first_commit(&mut self, new: &NewRepo) -> Result<(CommitRequest, BTreeMap<RepoName, Candidate>)> {
        let put = |file: &TemplateFile| TreeChange::Put {
            path: file.path.clone(),
            mode: Some(file.mode),
            content: Content::Bytes(file.content.clone()),
        };
        let change = RepoChange { base: RevisionSpec::Number(0), changes: new.files.iter().map(put).collect() };
        let repos = [(new.repo.clone(), change.clone())].into();
        let request = CommitRequest::new(new.author.clone(), format!("Create {}", new.repo), repos);
        let mut candidate = self.candidate(&new.repo, &change, &request)?;
        if candidate.head.commit.is_null() {
            // Without files there is still a commit, so that the repository starts at revision 1 and can be
            // cloned.
            let signature = self.signature(&new.author);
            let (author, message) = (signature.clone(), request.message.clone());
            let commit = NewCommit { tree: Oid::EMPTY_TREE, parents: vec![], author, committer: signature, message };
            let commit = self.pending_repo(&new.repo)?.draft.commit(&commit).map_err(Error::internal)?;
            candidate.head = Head { revision: 1, commit };
        }
        Ok((request, [(new.repo.clone(), candidate)].into()))
    }

    pub(super) fn signature(&self, author: &Author) -> Signature {
        let time_s = i64::try_from(self.time_ms / 1000).unwrap_or(i64::MAX);
        Signature { name: author.name.clone(), email: author.email.clone(), time_s, offset_min: 0 }
    }

    /// Builds the packs and assembles the proposal.
    pub(crate) fn finish(mut self) -> Result<Batch> {
        let mut large = Vec::new();
        for (name, pending) in &self.pending {
            if pending.tips.is_empty() {
                continue;
            }
            // Only what the accepted commits reach: rejected requests leave nothing in the pack.
            // Every replica has the versions before: they are in the history of `main`.
            let pack = pending.draft.delta_pack_of(&pending.tips);
            let Some(pack) = pack.map_err(Error::internal)? else { continue };
            let pack = Bytes::from(pack);
            if pack.len() as u64 > super::INLINE_PACK_BYTES {
                large.push((name.clone(), pack));
                continue;
            }
            let number = u32::try_from(self.attachments.len()).expect("a batch has few packs");
            self.attachments.push(pack);
            self.packs.push(Op::Pack { repo: name.clone(), source: PackSource::Attachment(number) });
        }
        let first_change = self.creates.len() + self.packs.len() + large.len();
        let mut ops = self.creates;
        ops.append(&mut self.packs);
        ops.append(&mut self.changes);
        Ok(Batch { ops, attachments: self.attachments, large, time_ms: self.time_ms, first_change })
    }
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Inserts the operation for an uploaded pack. [`Batch::first_change`] already counts it.
    pub(crate) fn insert_pack(&mut self, op: Op) {
        let change = self.ops.iter().position(|op| matches!(op, Op::Change(_))).unwrap_or(self.ops.len());
        // Behind creations, which name their client, too.
        let is_named = change > 0 && matches!(self.ops[change - 1], Op::By(_));
        self.ops.insert(change - usize::from(is_named), op);
    }
}

fn update(name: RepoName, main: RefName, candidate: &Candidate, author: &Author, message: &str) -> RepoUpdate {
    let (paths, paths_truncated) = gate_check::truncated_paths(&candidate.changes);
    let refs = vec![RefUpdate { name: main, old: candidate.old, new: candidate.head.commit }];
    let revision = NewRevision { author: author.to_string(), message: message.to_owned(), paths, paths_truncated };
    RepoUpdate { repo: name, refs, revision: Some(revision) }
}

/// The answer for the outcome of a change set.
pub(super) fn answer(heads: BTreeMap<RepoName, (Head, bool)>, replayed: bool, notes: Vec<Mistake>) -> CommitAnswer {
    let repos = heads.into_iter().map(|(name, (head, changed))| (name, Committed { head, changed })).collect();
    CommitAnswer { repos, replayed, notes }
}

pub(super) fn apply_error(repo: &RepoName, error: ApplyError) -> Error {
    match error {
        ApplyError::Change { path, problem } => {
            let mistake = gate_check::file_mistake(repo, path.to_string(), problem.to_string());
            Error::Refused { mistakes: vec![mistake] }
        }
        ApplyError::Store(error) => Error::internal(error),
    }
}

fn conflict_paths(repo: &RepoName, conflicts: &[Conflict]) -> Vec<ConflictPath> {
    let reason = |kind| match kind {
        ConflictKind::Content => "both changed the same lines",
        ConflictKind::Binary => "both changed it, and it cannot be merged by lines",
        ConflictKind::AddAdd => "both added it, with different content",
        ConflictKind::ModifyDelete => "it was changed upstream and is deleted here",
        ConflictKind::DeleteModify => "it was deleted upstream and is changed here",
        ConflictKind::Mode => "both changed its mode",
        ConflictKind::DirectoryFile => "a directory on one side, a file on the other",
        ConflictKind::Type => "a file on one side, a symbolic link on the other",
    };
    let path = |conflict: &Conflict| ConflictPath {
        repo: repo.to_string(),
        path: conflict.path.to_string(),
        reason: reason(conflict.kind).into(),
    };
    conflicts.iter().map(path).collect()
}

/// The longest key; a UUID has 36 bytes.
const MAX_KEY_BYTES: usize = 256;

/// The key of a creation. The fingerprint leaves out the files: a repeat may come from a build with other
/// templates, or copy a source that has moved meanwhile.
fn creation_key(new: &NewRepo) -> Result<Option<IdempotencyKey>> {
    idempotency_key(&CommitRequest {
        author: new.author.clone(),
        message: "create".into(),
        idempotency_key: new.key.clone(),
        repos: [(new.repo.clone(), RepoChange { base: RevisionSpec::Number(0), changes: Vec::new() })].into(),
        purpose: Purpose::Direct,
    })
}

fn idempotency_key(request: &CommitRequest) -> Result<Option<IdempotencyKey>> {
    let Some(key) = &request.idempotency_key else { return Ok(None) };
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(Error::Invalid(format!("an idempotency key has 1 to {MAX_KEY_BYTES} bytes")));
    }
    let user = request.author.user.clone();
    Ok(Some(IdempotencyKey { user, key: key.clone(), fingerprint: fingerprint(request) }))
}

/// A hash of everything that distinguishes two requests: the same key with another fingerprint is an error.
fn fingerprint(request: &CommitRequest) -> [u8; 16] {
    use sha2::{Digest, Sha256};
    let mut hash = Sha256::new();
    let mut add = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    };
    add(request.message.as_bytes());
    for (name, change) in &request.repos {
        add(name.as_str().as_bytes());
        add(change.base.to_string().as_bytes());
        for change in &change.changes {
            match change {
                TreeChange::Put { path, mode, content } => {
                    add(b"put");
                    add(path.as_bytes());
                    add(format!("{mode:?}").as_bytes());
                    match content {
                        Content::Bytes(bytes) => add(bytes),
                        Content::Blob(id) => add(id.as_bytes()),
                    }
                }
                other => add(format!("{other:?}").as_bytes()),
            }
        }
    }
    let digest = hash.finalize();
    digest[..16].try_into().expect("SHA-256 has 32 bytes")
}
