//! Moves a working copy to the revisions that the servers have: resolve the target, fetch its objects, stage,
//! exchange, settle.
//!
//! The commands and the node agent take the same steps. Each is a function of its own, because the agent runs
//! checks between staging and exchange; [`pull`] is all of them in a row. A fetch is one POST per repository:
//! the wanted commit is known, so nothing is negotiated. Steps that touch the disk run on the blocking pool.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use cluster_api::Head;
use cluster_api::error::Chain;
use cluster_api::sync::blocking;
use repos::protocol::client::{ClientError, FetchRequest, Fetched, fetch_request, read_fetch_response};
use repos::worktree::{
    Base, ConflictState, CreateOptions, Exchanged, Mount, Ownership, SavedEdit, Scan, Settled, StageOptions, Staged,
    Status, Target, Targets, WorkingCopy, WorktreeError,
};
use repos::{Oid, PackError, PackLimits, RepoPath, Store};
use serde::Serialize;

use crate::client::ConfigClient;
use crate::error::CommandError;
#[doc(hidden)]
pub use crate::error::UpdateError;
use crate::working_copy::{self, CopyMetadata};

/// The repository that every working copy shows below a directory of its name.
pub(crate) const GLOBAL: &str = "global";

/// What a working copy follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Follow {
    /// The newest revision of every repository.
    Heads,
    /// The target of this node, which is behind `main` while a rollout runs.
    Node(String),
}

/// Where a working copy is about to move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedTarget {
    /// The serial of the node's target; `None` when heads are followed.
    pub serial: Option<u64>,
    pub targets: Targets,
    /// Frozen repositories that have newer revisions. The working copy keeps the ones that it has.
    pub held: Vec<String>,
}

/// Resolves the revision that each mount of `wc` has to move to.
pub async fn resolve(client: &ConfigClient, wc: &WorkingCopy, follow: &Follow) -> Result<ResolvedTarget, UpdateError> {
    let (serial, target) = match follow {
        Follow::Node(node) => {
            let target = client.target(node).await?;
            (Some(target.serial), target)
        }
        Follow::Heads => (None, heads(client, wc).await?),
    };
    let mut kept = target.clone();
    kept.keep_frozen(&bases(wc)?);
    let held = target.frozen.iter().filter(|name| kept.repos.get(*name) != target.repos.get(*name)).cloned().collect();
    Ok(ResolvedTarget { serial, targets: targets_of(wc, &kept.repos)?, held })
}

/// The newest revision of every mounted repository.
async fn heads(client: &ConfigClient, wc: &WorkingCopy) -> Result<cluster_api::Target, UpdateError> {
    let mut heads = cluster_api::Target { serial: 0, repos: BTreeMap::new(), frozen: Vec::new() };
    let mut repos: BTreeMap<_, _> = client.repos().await?.into_iter().map(|repo| (repo.name.clone(), repo)).collect();
    for mount in wc.mounts() {
        match repos.remove(&mount.name) {
            Some(repo) => {
                heads.repos.insert(repo.name.clone(), Head { revision: repo.revision, commit: repo.commit });
                heads.frozen.extend(repo.frozen.then_some(repo.name));
            }
            // Missing in the list: asking for the repository itself gives the server's reason as the error.
            None => drop(heads.repos.insert(mount.name.clone(), client.head(&mount.name).await?)),
        }
    }
    Ok(heads)
}

/// The revision that each mount of the working copy is at.
pub fn bases(wc: &WorkingCopy) -> Result<BTreeMap<String, Head>, WorktreeError> {
    let mut heads = BTreeMap::new();
    for mount in wc.mounts() {
        if let Some(base) = wc.base(&mount.name)? {
            heads.insert(mount.name.clone(), Head { revision: base.revision, commit: base.commit.to_string() });
        }
    }
    Ok(heads)
}

/// The entries of `heads` that `wc` has mounts for, as targets.
pub fn targets_of(wc: &WorkingCopy, heads: &BTreeMap<String, Head>) -> Result<Targets, UpdateError> {
    let mounted = heads.iter().filter(|(repo, _)| wc.mounts().iter().any(|mount| &mount.name == *repo));
    mounted.map(|(repo, head)| Ok((repo.clone(), target_of(repo, head)?))).collect()
}

fn target_of(repo: &str, head: &Head) -> Result<Target, UpdateError> {
    let commit: Oid = head.commit.parse().map_err(|_| UpdateError::Answer {
        repo: repo.to_owned(),
        reason: format!("{:?} is not a commit id", head.commit),
    })?;
    Ok(Target { revision: head.revision, commit })
}

/// Creates an empty working copy at `root` with the metadata `metadata`; the first update fills it.
/// Idempotent: a creation that was interrupted is continued.
pub async fn create(
    root: &Path,
    metadata: &CopyMetadata,
    ca_pem: &str,
    ownership: Ownership,
) -> Result<WorkingCopy, CommandError> {
    let (root, metadata, ca_pem) = (root.to_owned(), metadata.clone(), ca_pem.to_owned());
    blocking(move || {
        if let Some(parent) = root.parent() {
            std::fs::create_dir_all(parent).map_err(|source| CommandError::io("create", parent, source))?;
        }
        let server = metadata.servers.first().map(String::as_str).unwrap_or_default();
        let mounts = mounts([metadata.subcluster.as_str(), GLOBAL], server);
        let wc = match WorkingCopy::create(&root, CreateOptions { mounts: mounts.clone(), ownership }) {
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

/// The mounts of a working copy, the outer one first: `global` below a directory of its name, the other
/// repository at the root. Their remotes are on `server`.
pub fn mounts<'a>(repos: impl IntoIterator<Item = &'a str>, server: &str) -> Vec<Mount> {
    let mount = |name: &str| Mount {
        name: name.to_owned(),
        at: if name == GLOBAL { GLOBAL.to_owned() } else { String::new() },
        remote_url: format!("{}/{name}.git", server.trim_end_matches('/')),
        ca: None,
    };
    let mut mounts: Vec<Mount> = repos.into_iter().map(mount).collect();
    mounts.sort_by(|a, b| a.at.cmp(&b.at));
    mounts
}

/// Lets plain git in the working copy use the remotes of `mounts`, and trust the CA that eccfg trusts.
pub fn connect_git(wc: &WorkingCopy, mounts: &[Mount]) -> Result<(), WorktreeError> {
    let ca = working_copy::ca_file(wc);
    mounts.iter().try_for_each(|mount| wc.set_remote(&mount.name, &mount.remote_url, Some(&ca)))
}

/// Fetches the commits of `targets` into the working copy's object stores. Returns the number of new objects.
pub async fn fetch(client: &ConfigClient, wc: &WorkingCopy, targets: &Targets) -> Result<u64, UpdateError> {
    let mut objects = 0;
    for (repo, target) in targets {
        objects += fetch_commit(client, wc, repo, target.commit).await?;
    }
    Ok(objects)
}

/// Fetches a commit and all objects that it reaches with one request, unless it is here already.
async fn fetch_commit(client: &ConfigClient, wc: &WorkingCopy, repo: &str, commit: Oid) -> Result<u64, UpdateError> {
    let store = wc.objects(repo)?;
    let base: Option<Base> = wc.base(repo)?;
    if let Some(base) = &base
        && !store.reader()?.contains(base.commit)
    {
        refetch_base(client, &store, repo, base.commit).await;
    }
    if store.reader()?.contains(commit) {
        return Ok(0);
    }
    let haves: Vec<Oid> = base.map(|base| base.commit).into_iter().collect();
    let fetched = match request_commit(client, &store, repo, commit, &haves).await {
        // The pack refers to objects that should be here: they are missing or damaged. A whole history has them.
        Err(UpdateError::Fetch { source, .. }) if !haves.is_empty() && is_incomplete(&source) => {
            tracing::warn!(repo, error = %Chain(&source), "objects are missing here; fetching all of them again");
            request_commit(client, &store, repo, commit, &[]).await?
        }
        other => other?,
    };
    tracing::debug!(repo, %commit, objects = fetched.objects, "fetched");
    Ok(u64::from(fetched.objects))
}

/// Fetches the working copy's own commit with its whole history. The servers may not have it, as after a restore.
pub(crate) async fn refetch_base(client: &ConfigClient, store: &Store, repo: &str, base: Oid) {
    if let Err(error) = request_commit(client, store, repo, base, &[]).await {
        tracing::warn!(repo, error = %Chain(&error), "the objects of the working copy's revision are lost");
    }
}

pub(crate) async fn request_commit(
    client: &ConfigClient,
    store: &Store,
    repo: &str,
    commit: Oid,
    haves: &[Oid],
) -> Result<Fetched, UpdateError> {
    let body = fetch_request(&FetchRequest { wants: &[commit], haves, ..FetchRequest::default() });
    let answer = client.upload_pack(repo, body).await?;
    let (mut stream, store) = (answer.into_blocking_reader(), store.clone());
    let fetched = blocking(move || {
        // What the servers have accepted, by limits that an operator may raise, has to arrive.
        let fetched = read_fetch_response(&mut stream, &store, &PackLimits::unlimited(), &mut |text| {
            tracing::debug!("remote: {}", text.trim_end())
        })?;
        // Another process may move the base to this commit, and cannot know that its pack is not durable.
        store.sync().map_err(ClientError::Store)?;
        Ok(fetched)
    });
    let fetched = fetched.await.map_err(UpdateError::Died)?;
    fetched.map_err(|source| UpdateError::Fetch { repo: repo.to_owned(), source })
}

fn is_incomplete(error: &ClientError) -> bool {
    let ClientError::Store(repos::Error::Pack(error)) = error else { return false };
    matches!(error, PackError::MissingBase { .. } | PackError::Damaged { .. })
}

/// All local edits and conflicts.
pub async fn status(wc: &WorkingCopy) -> Result<Status, UpdateError> {
    let wc = wc.clone();
    start(move || wc.status()).await
}

/// [`status`] for a resident program; with [`Scan::Watched`] it checks only the files that were written since the last
/// scan. `None` while another process moves the working copy.
pub async fn scan(wc: &WorkingCopy, scan: Scan) -> Result<Option<Status>, UpdateError> {
    let wc = wc.clone();
    start(move || wc.scan(scan)).await
}

/// Writes the tree for `targets` beside the live one. The result holds the working copy's lock.
pub async fn stage(wc: &WorkingCopy, targets: &Targets, options: &StageOptions) -> Result<Staged, UpdateError> {
    let (wc, targets, options) = (wc.clone(), targets.clone(), options.clone());
    start(move || wc.stage(&targets, &options)).await
}

/// Swaps the staged tree in atomically.
pub async fn exchange(staged: Staged) -> Result<Exchanged, UpdateError> {
    start(move || staged.exchange()).await
}

/// Carries edits over that reached the old tree after it was staged, and reinstates its directories. The
/// work begins at once and runs concurrently with the caller, who awaits the result when it is needed.
pub fn settle(exchanged: Exchanged) -> impl Future<Output = Result<Settled, UpdateError>> + Send {
    start(move || exchanged.settle())
}

/// Removes a staged tree. The live one is unchanged.
pub async fn discard(staged: Staged) -> Result<(), UpdateError> {
    start(move || staged.discard()).await
}

/// Starts a step on the blocking pool. It runs to its end even if the future is dropped.
fn start<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, WorktreeError> + Send + 'static,
) -> impl Future<Output = Result<T, UpdateError>> + Send {
    let task = tokio::task::spawn_blocking(step);
    async move { Ok(task.await.map_err(|error| UpdateError::Died(io::Error::other(error)))??) }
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
