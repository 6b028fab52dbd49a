//! Moves a working copy to the revisions that the servers have: resolve the target, fetch its objects, stage,
//! exchange, settle.
//!
//! The commands and the node agent take the same steps. Each is a function of its own, because the agent runs
//! checks between staging and exchange. A fetch is one POST per repository:
//! the wanted commit is known, so nothing is negotiated. Steps that touch the disk run on the blocking pool.

use std::collections::BTreeMap;
use std::io;

use ec_wire::Head;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use repos::protocol::client::{ClientError, FetchRequest, Fetched, fetch_request, read_fetch_response};
use repos::worktree::{
    Base, Exchanged, Mount, Scan, Settled, StageOptions, Staged, Status, Target, Targets, WorkingCopy, WorktreeError,
};
use repos::{Oid, PackError, PackLimits, Store};

use crate::client::ConfigClient;
use crate::metadata;

/// The repository that every working copy shows below a directory of its name.
pub const GLOBAL: &str = "global";

/// Why an update failed. The working copy is unchanged, unless settling failed: the next operation repairs
/// that.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error(transparent)]
    Server(#[from] ec_wire::ClientError),
    /// The server's answer is invalid.
    #[error("the server's answer about {repo} cannot be used: {reason}")]
    Answer { repo: String, reason: String },
    #[error("{repo} cannot be fetched")]
    Fetch {
        repo: String,
        #[source]
        source: ClientError,
    },
    #[error(transparent)]
    Worktree(#[from] WorktreeError),
    #[error(transparent)]
    Store(#[from] repos::Error),
    #[error("a step of the update crashed")]
    Died(#[source] io::Error),
}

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
async fn heads(client: &ConfigClient, wc: &WorkingCopy) -> Result<ec_wire::Target, UpdateError> {
    let mut heads = ec_wire::Target::default();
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
    for (mount, base) in wc.mounts().iter().zip(wc.bases()?) {
        if let Some(base) = base {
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

/// The mounts of a working copy, the outer one first: `global` below a directory of its name, the other
/// repository at the root. Their remotes are on `server`.
pub fn mounts<'a>(repos: impl IntoIterator<Item = &'a str>, server: &str) -> Vec<Mount> {
    // git does not know the node's name that may follow an address.
    let server = server.split_once('#').map_or(server, |(url, _)| url);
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
    let ca = metadata::ca_file(wc);
    mounts.iter().try_for_each(|mount| wc.set_remote(&mount.name, &mount.remote_url, Some(&ca)))?;
    share_proxy_with_git(wc)
}

/// Lets plain git in the working copy use the proxy of this process. git asks for its password.
pub fn share_proxy_with_git(wc: &WorkingCopy) -> Result<(), WorktreeError> {
    wc.set_proxy(ec_daemon::proxy::current().map(|proxy| proxy.to_string()).as_deref())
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
pub async fn refetch_base(client: &ConfigClient, store: &Store, repo: &str, base: Oid) {
    if let Err(error) = request_commit(client, store, repo, base, &[]).await {
        tracing::warn!(repo, error = %Chain(&error), "the objects of the working copy's revision are lost");
    }
}

pub async fn request_commit(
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
