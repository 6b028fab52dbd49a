//! Creates a working copy and pulls: the steps of [`ec_client::update`] in a row, with a summary for the user.

use std::collections::BTreeMap;
use std::path::Path;

pub use ec_client::update::*;
use ec_wire::sync::blocking;
use repos::worktree::{ConflictState, SavedEdit, StageOptions, Staged, Target, Targets, WorkingCopy, WorktreeError};
use repos::{Oid, RepoPath};
use serde::Serialize;

use crate::client::ConfigClient;
use crate::error::CommandError;
use crate::ownership::Permissions;
use crate::working_copy::CopyMetadata;

/// Creates an empty working copy at `root` with the metadata `metadata`; the first update fills it.
/// Idempotent: a creation that was interrupted is continued.
pub async fn create(
    root: &Path,
    metadata: &CopyMetadata,
    ca_pem: &str,
    permissions: Permissions,
) -> Result<WorkingCopy, CommandError> {
    let (root, metadata, ca_pem) = (root.to_owned(), metadata.clone(), ca_pem.to_owned());
    blocking(move || {
        if let Some(parent) = root.parent() {
            std::fs::create_dir_all(parent).map_err(|source| CommandError::io("create", parent, source))?;
        }
        let server = metadata.servers.first().map(String::as_str).unwrap_or_default();
        let mounts = mounts([metadata.subcluster.as_str(), GLOBAL], server);
        let wc = match WorkingCopy::create(&root, permissions.create_options(mounts.clone())) {
            Err(WorktreeError::AlreadyExists(_)) => WorkingCopy::open(&root)?,
            other => other?,
        };
        metadata.store(&wc, ca_pem.as_bytes())?;
        connect_git(&wc, &mounts)?;
        Ok(wc)
    })
    .await
    .map_err(UpdateError::Died)?
}

/// How an update changed a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FileChange {
    Added,
    /// The content or mode is another one.
    Updated,
    Deleted,
    /// Both sides changed the file; it contains conflict markers.
    Conflict,
}

impl FileChange {
    /// The letter that `pull` prints.
    pub fn as_char(self) -> char {
        match self {
            FileChange::Added => 'A',
            FileChange::Updated => 'U',
            FileChange::Deleted => 'D',
            FileChange::Conflict => 'C',
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PathChange {
    /// Relative to the working copy's root.
    pub path: String,
    pub change: FileChange,
}

/// What an update did.
#[derive(Clone, Debug, Default, Serialize)]
pub struct UpdateSummary {
    /// By mount.
    pub repos: BTreeMap<String, RevisionChange>,
    pub changes: Vec<PathChange>,
    /// Files with conflict markers (`--manual` only).
    pub conflicts: Vec<ConflictState>,
    /// Local edits that could not be merged and were saved outside the tree.
    pub saved: Vec<SavedEdit>,
    /// Edits made during the update that were carried over.
    pub carried: Vec<RepoPath>,
    /// True when the former directories could not be kept: shells inside are no longer in the working copy.
    pub directory_replaced: bool,
    /// Frozen repositories that have newer revisions and were not moved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
    /// Repositories that were not moved, because the server that answered is behind the working copy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ahead: BTreeMap<String, RevisionChange>,
}

/// The move of a mount from one revision to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RevisionChange {
    /// `None` before the first update.
    pub from: Option<u64>,
    pub to: u64,
    pub commit: Oid,
}

/// Runs all steps. A mount moves to an older revision only where the node's target says so, or after a restore:
/// an agent may have moved the same working copy further already, and the server that answers may be behind.
pub async fn pull(
    client: &ConfigClient,
    wc: &WorkingCopy,
    follow: &Follow,
    options: &StageOptions,
) -> Result<UpdateSummary, UpdateError> {
    loop {
        let before = bases(wc)?;
        let ResolvedTarget { mut targets, held, .. } = resolve(client, wc, follow).await?;
        let mut ahead = revision_changes(wc, &targets)?;
        if *follow == Follow::Heads {
            let older = std::mem::take(&mut targets);
            targets = without_older(wc, &older)?;
            for (repo, target) in older {
                if let Some(base) = before.get(&repo)
                    && !targets.contains_key(&repo)
                    && is_lost(client, &repo, base.revision).await
                {
                    targets.insert(repo, target);
                }
            }
        }
        ahead.retain(|repo, _| !targets.contains_key(repo));
        fetch(client, wc, &targets).await?;
        let repos = revision_changes(wc, &targets)?;
        let staged = stage(wc, &targets, options).await?;
        // The staged tree holds the lock. If another process moved the working copy before that, this target
        // may be outdated.
        if bases(wc)? == before {
            return Ok(UpdateSummary { held, ahead, ..finish(wc, staged, repos).await? });
        }
        discard(staged).await?;
    }
}

/// Whether the cluster was restored from a backup that does not have this revision, and so never gets it again.
async fn is_lost(client: &ConfigClient, repo: &str, revision: u64) -> bool {
    let was_restored = client.cluster().await.is_ok_and(|cluster| cluster.epoch > 0);
    was_restored && matches!(client.has_revision(repo, revision).await, Ok(false))
}

/// Moves the working copy to the commit that was just made from it. An agent may have moved it further
/// already.
pub async fn advance_to(
    client: &ConfigClient,
    wc: &WorkingCopy,
    targets: &Targets,
    options: &StageOptions,
) -> Result<UpdateSummary, UpdateError> {
    fetch(client, wc, targets).await?;
    let mut targets = without_older(wc, targets)?;
    loop {
        let repos = revision_changes(wc, &targets)?;
        let staged = stage(wc, &targets, options).await?;
        // The staged tree holds the lock, so what is true now stays true until the exchange.
        let remaining = without_older(wc, &targets)?;
        if remaining == targets {
            return finish(wc, staged, repos).await;
        }
        discard(staged).await?;
        targets = remaining;
    }
}

/// Moves the working copy to these revisions, also if they are older than its own.
pub(crate) async fn move_to(
    client: &ConfigClient,
    wc: &WorkingCopy,
    targets: &Targets,
    options: &StageOptions,
) -> Result<UpdateSummary, UpdateError> {
    fetch(client, wc, targets).await?;
    let repos = revision_changes(wc, targets)?;
    finish(wc, stage(wc, targets, options).await?, repos).await
}

/// Those of `targets` that are not older than the working copy's revisions.
fn without_older(wc: &WorkingCopy, targets: &Targets) -> Result<Targets, WorktreeError> {
    let mut kept = Targets::new();
    for (repo, target) in targets {
        if wc.base(repo)?.is_none_or(|base| base.revision <= target.revision) {
            kept.insert(repo.clone(), *target);
        }
    }
    Ok(kept)
}

/// Exchanges and settles a staged tree.
async fn finish(
    wc: &WorkingCopy,
    staged: Staged,
    repos: BTreeMap<String, RevisionChange>,
) -> Result<UpdateSummary, UpdateError> {
    if staged.is_noop() {
        return Ok(UpdateSummary { repos, ..UpdateSummary::default() });
    }
    let changes = file_changes(wc, &staged);
    let exchanged = exchange(staged).await?;
    let mut summary = UpdateSummary {
        repos,
        changes,
        conflicts: exchanged.conflicts().to_vec(),
        saved: exchanged.saved().to_vec(),
        carried: Vec::new(),
        directory_replaced: false,
        held: Vec::new(),
        ahead: BTreeMap::new(),
    };
    let settled = settle(exchanged).await?;
    summary.saved.extend(settled.saved);
    summary.carried = settled.carried;
    summary.directory_replaced = settled.directory_replaced;
    Ok(summary)
}

/// The revisions that each mount moves between.
fn revision_changes(wc: &WorkingCopy, targets: &Targets) -> Result<BTreeMap<String, RevisionChange>, WorktreeError> {
    let change = |(repo, target): (&String, &Target)| {
        let from = wc.base(repo)?.map(|base| base.revision);
        Ok((repo.clone(), RevisionChange { from, to: target.revision, commit: target.commit }))
    };
    targets.iter().map(change).collect()
}

/// How each path changes, from its presence in the live and in the staged tree.
fn file_changes(wc: &WorkingCopy, staged: &Staged) -> Vec<PathChange> {
    let conflicts: std::collections::BTreeSet<_> =
        staged.conflicts().iter().map(|conflict| conflict.path.clone()).collect();
    let change_of = |path: &RepoPath| {
        let exists = |tree: &Path| tree.join(path.as_path()).symlink_metadata().is_ok();
        let change = match (exists(wc.root()), exists(staged.path())) {
            _ if conflicts.contains(path) => FileChange::Conflict,
            (false, true) => FileChange::Added,
            (true, false) => FileChange::Deleted,
            _ => FileChange::Updated,
        };
        PathChange { path: path.to_string(), change }
    };
    staged.changed().iter().map(change_of).collect()
}
