//! Operations on whole repositories: create, freeze, copy, delete.

use std::collections::BTreeMap;

use bytes::Bytes;
use ec_wire::RevisionSpec;
use ec_wire::sync::blocking;
use repos::{Content, Entry, Mode, Reader, RefName, RepoPath, TreeChange};

use super::RequestKey;
use crate::actor::Actor;
use crate::commit::{CommitRequest, NewRepo, Propose as _, Purpose, RepoChange, TemplateFile};
use crate::core::forward::Write;
use crate::core::{Core, check_done};
use crate::entry::{Author, ChangeSet, Head, IdempotencyKey, Op, Outcome, RefUpdate, RepoName, RepoRecord, RepoUpdate};
use crate::error::{Error, Result};
use crate::source::is_owned;

/// Repositories as wholes.
#[derive(Clone, Copy)]
pub struct Subclusters<'a> {
    core: &'a Core,
}

impl Core {
    pub fn subclusters(&self) -> Subclusters<'_> {
        Subclusters { core: self }
    }
}

impl Subclusters<'_> {
    /// Freezes a repository (it accepts no commits, and its nodes keep their targets) or thaws it.
    /// Idempotent. Thawing fails while replicas differ or cannot be compared.
    pub async fn set_frozen(self, actor: &Actor, repo: &RepoName, frozen: bool) -> Result<Head> {
        if !frozen && self.core.repos().get(repo)?.frozen {
            self.core.self_check().replicas_agree().await?;
        }
        self.core
            .replicated()
            .propose_simple(actor, Op::Freeze { repo: repo.clone(), frozen }, "repository", repo.as_str())
            .await?;
        self.core.repos().head(repo)
    }

    /// Deletes a subcluster without nodes, with its repository.
    pub async fn delete(self, actor: &Actor, repo: &RepoName) -> Result<()> {
        self.core
            .replicated()
            .propose_simple(actor, Op::DeleteRepo { repo: repo.clone() }, "repository", repo.as_str())
            .await
    }

    /// Creates a repository without a commit: the first push to `main` brings its history. Idempotent until
    /// then.
    pub async fn create_empty(self, actor: &Actor, repo: &RepoName) -> Result<Head> {
        let is_empty = || self.core.repos().head(repo).is_ok_and(|head| head.commit.is_null());
        if !is_empty() {
            let create = Op::CreateRepo { repo: repo.clone(), head_ref: RefName::main() };
            match self.core.replicated().propose_simple(actor, create, "repository", repo.as_str()).await {
                // An earlier attempt through another node, which this one had not applied.
                Err(Error::Exists { .. }) if is_empty() => {}
                created => created?,
            }
        }
        self.core.repos().head(repo)
    }

    /// Creates a repository with the whole history of another one: refs, revisions, objects. Idempotent under
    /// a key.
    pub async fn copy_with_history(
        self,
        actor: &Actor,
        from: &RepoName,
        to: &RepoName,
        author: &Author,
        key: Option<RequestKey>,
    ) -> Result<Head> {
        self.core
            .idempotent(to, author, key, async |key| {
                let source = self.core.repos().get(from)?;
                let mut ops = vec![Op::CopyRepo { from: from.clone(), to: to.clone() }];
                ops.extend(key.map(|key| store_copy_key(to, &source, author, key)));
                let mut outcomes = self.core.writer(actor).propose(ops, Vec::new()).await?.into_iter();
                let copied = outcomes.next().ok_or_else(|| Error::Internal("no outcome".into()))?;
                let exists = matches!(copied, Outcome::Exists);
                match check_done(copied, "repository", to.as_str()) {
                    Ok(()) => self.core.repos().head(to).map(Ok),
                    // It existed before this entry, but is already a copy: the entry has stored the key, so this
                    // is no repeat of an earlier request, and the error is final.
                    Err(error) if exists && matches!(outcomes.next(), Some(Outcome::Changed(_))) => Ok(Err(error)),
                    Err(error) => Err(error),
                }
            })
            .await
    }

    /// Commits the newest tree of one repository to another, as one revision that passes the gate. Creates
    /// the target repository if it does not exist. One that exists keeps the files that the cluster owns, such as
    /// those of its secrets. Idempotent under a key.
    pub async fn copy_tip(
        self,
        actor: &Actor,
        from: &RepoName,
        to: &RepoName,
        author: &Author,
        key: Option<RequestKey>,
    ) -> Result<Head> {
        self.core
            .idempotent(to, author, key, async |key| self.try_copy_tip(actor, from, to, author, key).await.map(Ok))
            .await
    }

    async fn try_copy_tip(
        self,
        actor: &Actor,
        from: &RepoName,
        to: &RepoName,
        author: &Author,
        key: Option<String>,
    ) -> Result<Head> {
        let (source, target) =
            (self.core.repos().head(from)?, self.core.repos().get(to).ok().map(|record| record.head));
        let (source_store, target_store) = (self.core.repos().store(from)?, self.core.repos().store(to).ok());
        let limit_bytes = self.core.inner.options.limits.max_commit_bytes;
        let destination = to.clone();
        let read = blocking(move || {
            let source_reader = source_store.reader().map_err(Error::internal)?;
            let mut new = files_of(&source_reader, source)?;
            let mut old = match (&target, &target_store) {
                (Some(head), Some(store)) => files_of(&store.reader().map_err(Error::internal)?, *head)?,
                _ => BTreeMap::new(),
            };
            if target.is_some() {
                let is_copied = |path: &RepoPath| !is_owned(&destination, &path.to_string());
                new.retain(|path, _| is_copied(path));
                old.retain(|path, _| is_copied(path));
            }
            difference(&source_reader, &old, &new, limit_bytes)
        });
        let (deleted, files) = read.await.map_err(Error::internal)??;
        let Some(base) = target else { return self.create_with_key(actor, to, author, files, key).await };
        let put = |file: TemplateFile| TreeChange::Put {
            path: file.path,
            mode: Some(file.mode),
            content: Content::Bytes(file.content),
        };
        let deletions = deleted.into_iter().map(|path| TreeChange::Delete { path });
        let change = RepoChange {
            base: RevisionSpec::Number(base.revision),
            changes: deletions.chain(files.into_iter().map(put)).collect(),
        };
        let answer = self.core.commit(
            actor,
            CommitRequest {
                author: author.clone(),
                message: format!("Copy r{} of {from}", source.revision),
                idempotency_key: key,
                repos: [(to.clone(), change)].into(),
                purpose: Purpose::Direct,
            },
        );
        let committed = answer.await?.repos.get(to).copied();
        committed.map(|committed| committed.head).ok_or_else(|| Error::Internal(format!("the answer lacks {to}")))
    }

    /// Creates a repository whose first commit, revision 1, has these files. Idempotent under a key.
    pub async fn create(
        self,
        actor: &Actor,
        repo: &RepoName,
        author: &Author,
        files: Vec<TemplateFile>,
        key: Option<RequestKey>,
    ) -> Result<Head> {
        let create = async |key| self.create_with_key(actor, repo, author, files, key).await.map(Ok);
        self.core.idempotent(repo, author, key, create).await
    }

    async fn create_with_key(
        self,
        actor: &Actor,
        repo: &RepoName,
        author: &Author,
        files: Vec<TemplateFile>,
        key: Option<String>,
    ) -> Result<Head> {
        let new = NewRepo { repo: repo.clone(), author: author.clone(), files, key: None };
        let write = match key {
            None => Write::Create(Box::new(new)),
            Some(key) => Write::CreateOnce { new: Box::new(new), key },
        };
        let answer = self.core.write(actor, write).await?.committed()?;
        let head = answer.repos.get(repo).map(|committed| committed.head);
        head.ok_or_else(|| Error::Internal(format!("the commit's answer lacks {repo}")))
    }
}

/// Stores the key, if `to` is a copy of the source. The operation moves `main` from the source's tip to the
/// same commit, so it changes nothing after a copy; if `to` existed before with another tip, it is refused,
/// and the key not stored.
fn store_copy_key(to: &RepoName, source: &RepoRecord, author: &Author, key: String) -> Op {
    let tip = source.head.commit;
    let refs = vec![RefUpdate { name: source.head_ref.clone(), old: tip, new: tip }];
    let update = RepoUpdate { repo: to.clone(), refs, revision: None };
    let idempotency = IdempotencyKey { user: author.user.clone(), key, fingerprint: [0; 16] };
    Op::Change(ChangeSet { updates: vec![update], unchanged: BTreeMap::new(), idempotency: Some(idempotency) })
}

/// The entries of a commit's tree that are not directories.
fn files_of(reader: &Reader, head: Head) -> Result<BTreeMap<RepoPath, Entry>> {
    if head.commit.is_null() {
        return Ok(BTreeMap::new());
    }
    let tree = reader.tree_of(head.commit).map_err(Error::internal)?;
    let entries = reader.list(tree, None, true).map_err(Error::internal)?;
    let files = entries.into_iter().filter(|entry| entry.mode != Mode::Dir);
    Ok(files.map(|entry| (entry.path.clone(), entry)).collect())
}

/// The paths to delete and the files to write so that `old` becomes `new`.
fn difference(
    reader: &Reader,
    old: &BTreeMap<RepoPath, Entry>,
    new: &BTreeMap<RepoPath, Entry>,
    limit_bytes: u64,
) -> Result<(Vec<RepoPath>, Vec<TemplateFile>)> {
    let deleted = old.keys().filter(|path| !new.contains_key(*path)).cloned().collect();
    let (mut files, mut total) = (Vec::new(), 0);
    for entry in new.values() {
        if old.get(&entry.path).is_some_and(|old| (old.id, old.mode) == (entry.id, entry.mode)) {
            continue;
        }
        let content: Bytes = reader.blob(entry.id, limit_bytes).map_err(Error::internal)?.into();
        total += content.len() as u64;
        if total > limit_bytes {
            return Err(Error::TooLarge { what: "the copy".into(), limit_bytes });
        }
        files.push(TemplateFile { path: entry.path.clone(), mode: entry.mode, content });
    }
    Ok((deleted, files))
}
