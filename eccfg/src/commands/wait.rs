//! `eccfg wait`, and what other commands do after their commit.

pub(super) mod activity;
mod conclusion;
mod following;
mod underway;

use ec_wire::backoff::Backoff;
use ec_wire::units::HumanDuration;
use ec_wire::verdict::Tally;
use ec_wire::{GLOBAL, RevisionSpec};
use tokio::time::Instant;

pub(super) use self::conclusion::{Origin, conclude, conclude_for};
use self::following::unanswered;
pub(super) use self::following::{PATIENCE, Until, Waiting, follow_together, until_all_done, until_done, until_live};
use self::underway::Underway;
use crate::client::{ConfigClient, Extent};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// The default of `--timeout` in the commands that wait for one node.
pub const DEFAULT_TIMEOUT: &str = "2m";

/// Wait for a revision, and show what it did on each node
///
/// A node has finished when it runs the revision, or a later one, and its services, DuraVIP and logd have accepted it.
/// The command does not wait for nodes of other subclusters, nodes without an agent, nodes that are updated by hand
/// (`autoupdate = false`), or unreachable nodes on which the revision changes nothing.
///
/// The command waits through all rings (stages) of the rollout, for as long as that advances.
///
/// With REV, only the services that this revision changes are considered. Without REV, all services are considered, and
/// so is a pending commit to `global`. The command then also fails if a service is pinned.
///
/// A revision that is pinned or reverted is never healthy. The same applies to a revision that failed on a
/// node and was corrected by a later commit before it ran there.
///
/// Exits with 0 if the revision is live on all nodes. Exits with 1 if a node has failed or is unreachable, or if a person
/// has to resume the rollout or to confirm the commit.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg wait
  eccfg wait 47 --first-ring")]
pub struct Args {
    /// A revision number or commit id [default: the newest]
    #[arg(value_name = "REV")]
    revision: Option<String>,
    /// Wait only for the nodes of the rings that have begun, and not for a hold
    #[arg(long)]
    first_ring: bool,
    /// Wait until the rollout has ended. This is the default
    #[arg(long, conflicts_with = "first_ring")]
    all_rings: bool,
    /// Do not fail for a node that was unreachable before the revision, if other nodes have proven the change
    #[arg(long)]
    allow_absent: bool,
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
    /// Time out after this long [default: none while the rollout advances]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let revision = args.revision.as_deref().map(super::revision).transpose()?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let extent = Extent { whole: revision.is_none(), absence: args.allow_absent, subcluster: None };
    let until = Until { first_ring: args.first_ring, ..Until::new(args.timeout, extent) };
    let mut global = None;
    let (revision, underway) = match revision {
        Some(revision) => (revision, Vec::new()),
        None => {
            let newest = newest_revision(&client, &repo, until.deadline.unwrap_or(Instant::now() + PATIENCE)).await?;
            let mut underway = vec![Underway::before(&client, &repo, newest).await?];
            // The same rollouts bring the commits to `global`. An account may lack the permission to read it.
            if repo != GLOBAL
                && let Ok(head) = client.head(GLOBAL).await
            {
                underway.push(Underway::before(&client, GLOBAL, head.revision + 1).await?);
                global = Some(RevisionSpec::Number(head.revision));
            }
            (RevisionSpec::Number(newest), underway)
        }
    };
    let of_global = Extent { whole: false, subcluster: Some(&repo), ..extent };
    if let Some(newest) = &global
        && !is_on_its_way(&client, newest, of_global).await
    {
        global = None;
    }
    let rollout = until_done(&client, &repo, &revision, until, cx).await?;
    let mut rollouts = vec![rollout];
    if cx.ui.json() {
        cx.ui.json_document(&rollouts[0])?;
    }
    if let Some(newest) = global.filter(|_| Tally::of(&rollouts[0]).unhealthy.is_empty()) {
        rollouts.push(until_done(&client, GLOBAL, &newest, Until { extent: of_global, ..until }, cx).await?);
    }
    for commits in &underway {
        commits.require_kept(&client).await?;
    }
    conclude(rollouts, until, cx)?;
    Ok(0)
}

/// Whether a revision of `global` is pending in the subcluster of this extent.
async fn is_on_its_way(client: &ConfigClient, revision: &RevisionSpec, extent: Extent<'_>) -> bool {
    // An account may lack the permission to follow it.
    let Ok(now) = client.rollout_in(GLOBAL, revision, extent).await else { return false };
    matches!(now.subclusters.as_slice(), [stage] if stage.state.is_underway())
}

/// A server that lags behind would name an earlier revision, which may well be healthy.
async fn newest_revision(client: &ConfigClient, repo: &str, deadline: Instant) -> Result<u64, CommandError> {
    let mut backoff = Backoff::default();
    let mut last_error = None;
    while let Ok(answer) = tokio::time::timeout_at(deadline, client.confirmed_head(repo)).await {
        match answer {
            // Only a cluster that has answered once is waited for. A wrong address fails at once.
            Err(error) if error.is_temporary() && (error.api().is_some() || last_error.is_some()) => {
                last_error = Some(error)
            }
            answer => return Ok(answer?.revision),
        }
        if tokio::time::timeout_at(deadline, tokio::time::sleep(backoff.next_delay())).await.is_err() {
            break;
        }
    }
    Err(unanswered(last_error))
}
