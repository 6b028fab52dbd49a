//! Reading repositories: heads, references, revisions and objects.

use std::sync::Arc;
use std::time::Duration;

use ec_wire::RevisionSpec;
use ec_wire::sync::blocking;
use repos::{Oid, RefMap, Revisions, Store};

use crate::core::{Core, Resolved, stopping};
use crate::entry::{Head, RepoName, RepoRecord, RevisionRecord};
use crate::error::{Error, Result};
use crate::state::RepoView;

/// The contents of the repositories, as this server has applied them.
#[derive(Clone, Copy)]
pub struct Repos<'a> {
    core: &'a Core,
}

impl Core {
    pub fn repos(&self) -> Repos<'_> {
        Repos { core: self }
    }
}

impl Repos<'_> {
    /// All repositories by name.
    pub fn all(self) -> Vec<(RepoName, Arc<RepoRecord>)> {
        self.core.view().repos.iter().map(|(name, repo)| (name.clone(), repo.record.clone())).collect()
    }

    pub(crate) fn repo_view(self, repo: &RepoName) -> Result<RepoView> {
        self.core.view().repos.get(repo).cloned().ok_or_else(|| Error::no_repo(repo))
    }

    pub fn get(self, repo: &RepoName) -> Result<Arc<RepoRecord>> {
        Ok(self.repo_view(repo)?.record)
    }

    /// The head of `main`.
    pub fn head(self, repo: &RepoName) -> Result<Head> {
        Ok(self.repo_view(repo)?.record.head)
    }

    /// The heads of several repositories, all from one snapshot.
    pub fn heads(self, repos: &[&RepoName]) -> Result<Vec<Head>> {
        let view = self.core.view();
        repos.iter().map(|name| view.head(name).ok_or_else(|| Error::no_repo(name))).collect()
    }

    /// All refs. Call [`Core::linearize`] first if a push to another node must be visible.
    pub fn refs(self, repo: &RepoName) -> Result<Arc<RefMap>> {
        Ok(self.repo_view(repo)?.refs)
    }

    /// The object store.
    pub fn store(self, repo: &RepoName) -> Result<Store> {
        Ok(self.repo_view(repo)?.store)
    }

    pub async fn revision(self, repo: &RepoName, revision: u64) -> Result<RevisionRecord> {
        self.revision_record(repo, revision)
    }

    /// The same for work on blocking threads.
    pub fn revision_record(self, repo: &RepoName, revision: u64) -> Result<RevisionRecord> {
        self.repo_view(repo)?;
        let found = self.core.inner.proposer.state.revision(repo, revision)?;
        found.ok_or_else(|| Error::NotFound { kind: "revision".into(), name: format!("r{revision} of {repo}") })
    }

    /// The revision whose head was this commit, if `main` ever pointed to it.
    pub fn revision_of(self, repo: &RepoName, commit: Oid) -> Result<Option<u64>> {
        Ok(self.core.inner.proposer.state.revision_of(repo, commit)?)
    }

    /// For [`repos::Reader::with_revisions`].
    pub fn revisions_for_reader(self, repo: &RepoName) -> Box<dyn Revisions> {
        self.core.inner.proposer.state.revisions_for_reader(repo)
    }

    /// Whether a revision has this author, `Name <mail>`. Reads the history from its end, and blocks.
    pub(crate) fn has_revision_by(self, repo: &RepoName, author: &str) -> Result<bool> {
        let mut to = self.head(repo)?.revision;
        while to > 0 {
            let from = to.saturating_sub(999).max(1);
            let records = self.core.inner.proposer.state.revisions(repo, from, to)?;
            if records.iter().any(|record| record.author == author) {
                return Ok(true);
            }
            to = from - 1;
        }
        Ok(false)
    }

    /// Resolves `47`, `r47` or (a prefix of) a commit id. Unreachable commits are found by their full id
    /// only.
    pub async fn resolve(self, repo: &RepoName, spec: &RevisionSpec) -> Result<Resolved> {
        let view = self.repo_view(repo)?;
        let hex = match spec {
            RevisionSpec::Number(number) if *number == view.record.head.revision && *number > 0 => {
                return Ok(Resolved { commit: view.record.head.commit, revision: Some(*number) });
            }
            RevisionSpec::Number(number) => match self.revision(repo, *number).await {
                Ok(record) => return Ok(Resolved { commit: record.commit, revision: Some(*number) }),
                // One abbreviated commit id in a hundred has no letter.
                Err(Error::NotFound { .. }) if *number >= 1_000_000 => number.to_string(),
                Err(error) => return Err(error),
            },
            RevisionSpec::Commit(hex) => hex.clone(),
        };
        let missing = || Error::NotFound { kind: "commit".into(), name: format!("{spec} in {repo}") };
        let found = blocking(move || {
            let reader = view.store.reader()?;
            match hex.parse::<Oid>() {
                Ok(id) => Ok(matches!(reader.header(id)?, Some((repos::ObjectKind::Commit, _))).then_some(id)),
                Err(_) => reader.commit_by_prefix(&hex),
            }
        });
        let found: repos::Result<Option<Oid>> = found.await.map_err(Error::internal)?;
        let commit = found.map_err(Error::internal)?.ok_or_else(missing)?;
        Ok(Resolved { commit, revision: self.revision_of(repo, commit)? })
    }

    /// Waits until this node has applied at least this revision (`min_revision`).
    pub async fn wait_revision(self, repo: &RepoName, min_revision: u64, timeout: Duration) -> Result<()> {
        if self.head(repo)?.revision >= min_revision {
            return Ok(());
        }
        let mut progress = self.core.inner.proposer.state.hub().progress();
        let reached = async {
            loop {
                progress.borrow_and_update();
                if self.head(repo)?.revision >= min_revision {
                    return Ok(());
                }
                progress.changed().await.map_err(|_| stopping())?;
            }
        };
        tokio::select! {
            reached = tokio::time::timeout(timeout, reached) => match reached {
                Ok(result) => result,
                Err(_) => Err(Error::Unavailable(format!("{repo} is not at r{min_revision} here yet"))),
            },
            () = self.core.inner.stopping.cancelled() => Err(stopping()),
        }
    }

    /// The repository, for a client that may have seen a newer state on another node: if it is unknown here,
    /// this node catches up and looks again.
    pub async fn get_or_catch_up(self, repo: &RepoName) -> Result<Arc<RepoRecord>> {
        if let Ok(known) = self.get(repo) {
            return Ok(known);
        }
        self.core.catch_up().await?;
        self.get(repo)
    }

    /// Checks that a revision exists that a client has seen. If this node does not have it, it catches up
    /// first. If it is still missing, the client saw it in another history, and waiting for the number would
    /// skip all revisions until then.
    pub async fn ensure_revision(self, repo: &RepoName, revision: u64) -> Result<()> {
        if self.head(repo)?.revision >= revision {
            return Ok(());
        }
        self.core.catch_up().await?;
        match self.head(repo)?.revision {
            newest if newest >= revision => Ok(()),
            newest => Err(Error::NotFound {
                kind: "revision".into(),
                name: format!("r{revision} of {repo}, which is at r{newest}"),
            }),
        }
    }

    /// The revision at which a client continues that knows `revision` of an earlier epoch: it may belong to a
    /// history that was lost.
    pub fn common_revision(self, repo: &RepoName, revision: u64, epoch: u64) -> u64 {
        let view = self.core.view();
        let later = view.restores.iter().filter(|restore| restore.epoch > epoch);
        // A repository that was created after the backup has nothing in common with the one of that name.
        let common = later.map(|restore| restore.revisions.get(repo).copied().unwrap_or(0));
        common.min().map_or(revision, |common| common.min(revision))
    }
}
