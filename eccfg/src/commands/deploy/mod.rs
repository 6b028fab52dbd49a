//! `eccfg deploy`.
//!
//! The command sends a tree and waits. The servers decide whether it may be deployed, and whether the nodes run it.

mod checkout;
mod filters;
mod markdown;
mod preview;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::source::{DeployRequest, SourceStatus, UnconfirmedRevision};
use ec_wire::text::names;
use ec_wire::units::{HumanDuration, HumanSize};
use ec_wire::{ClientError, CommitResponse, Mistake, NodeHealth, RevisionSpec, Rollout};
use serde::Serialize;

use self::checkout::{Checkout, SourceCommit};
use super::commit::{self, PendingChange, RepoPart};
use super::stored::{self, StoredFile};
use super::wait::{self, Origin, Until};
use crate::client::{ConfigClient, Extent};
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::upload::Uploads;

/// An agent scans for edits about once a second, so its first report of a revision may name edits that have ended.
const EDITS_SETTLE: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Commit the tree of a git checkout, and wait until all nodes run it
///
/// Run this command in a CI job of your git host. The repository gets exactly the files that the checked-out commit has
/// in DIR. Nothing is merged. The repository keeps only what the cluster owns, such as secrets and facts.
///
/// Exits with 0 only if the nodes of all rings run that tree. Exits with 3 if a newer commit has been deployed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg deploy --repo default
  eccfg deploy site --repo default --dry-run --markdown
  eccfg deploy site --repo default --after staging --allow-absent")]
pub struct Args {
    /// A directory in a git checkout [default: the root of the checkout]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The repository: a subcluster, or `global`
    #[arg(long, value_name = "REPO")]
    repo: String,
    /// Commit nothing: run the servers' validation, and print what would change on which nodes. Needs only read access
    /// to all files
    #[arg(long)]
    dry_run: bool,
    /// Print the dry run as Markdown, for a comment on a pull request
    #[arg(long, requires = "dry_run")]
    markdown: bool,
    /// Shorten the Markdown to this size [default: 20KiB]
    #[arg(long, value_name = "SIZE", requires = "markdown")]
    limit: Option<HumanSize>,
    /// Refuse the commit unless it has been healthy in this repository
    #[arg(long, value_name = "REPO")]
    after: Option<String>,
    /// Do not fail for a node that became unreachable before it could get any change made since the last healthy
    /// deployment; also applies to --after
    #[arg(long)]
    allow_absent: bool,
    /// Also roll out again what is pinned, like `eccfg rollout retry`
    #[arg(long)]
    retry: bool,
    /// Deploy even if direct commits are dropped, a first deployment deletes files, the commit is older than the
    /// deployed one, or the tree looks like the wrong one
    #[arg(long)]
    force: bool,
    /// Roll the deployment back unless `eccfg confirm` follows within this time
    #[arg(long, value_name = "DURATION", conflicts_with = "dry_run")]
    confirm: Option<HumanDuration>,
    /// Time out after this long [default: none while the rollout advances]
    #[arg(long, value_name = "DURATION", conflicts_with = "dry_run")]
    timeout: Option<HumanDuration>,
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Deployed<'a> {
    source_commit: &'a str,
    #[serde(flatten)]
    answer: &'a CommitResponse,
    /// What became of the revision on the nodes. Absent if no server has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<&'a Rollout>,
    /// The revisions that the job has to confirm. Absent if no server has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    unconfirmed: Option<Vec<u64>>,
    /// The silent nodes that `--allow-absent` has excused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    absent: Vec<String>,
    /// The files that were edited or deleted by hand, by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    edited: BTreeMap<String, Vec<String>>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let here = cx.environment.current_dir().to_owned();
    let named = args.dir.clone();
    let checkout = Arc::new(blocking(move || Checkout::read(&here, named.as_deref())).await?);
    if checkout.has_edits {
        cx.ui.note("the checkout has changes that are not committed, and they are left out");
    }
    let client = cx.connect_as(Access::User).await?;

    let part = changes(&client, &args.repo, &checkout, &checkout.files).await?;
    let refusals = filters::refusals(&args.repo, &checkout, &part).await?;
    let result = if args.dry_run {
        let request = request(args, &checkout, part);
        preview::run(args, &checkout, request, refusals, &client, cx).await
    } else if refusals.is_empty() {
        deploy(args, &checkout, part, &client, cx).await
    } else {
        let shown = |repo: &str, path: &str| shown_path(args, &checkout, repo, path);
        Err(CommandError::of_mistakes("the deployment is refused", &refusals, None, shown))
    };
    match result {
        Ok(()) => Ok(0),
        // Other commands end with 0 when their reader closes the pipe.
        Err(CommandError::Output(error)) => Err(CommandError::caused_by("the result is not known", error)),
        Err(error) => Err(error),
    }
}

/// Returns the changes that turn the repository's newest tree into these files of the checkout.
async fn changes(
    client: &ConfigClient,
    repo: &str,
    checkout: &Arc<Checkout>,
    files: &[StoredFile],
) -> Result<RepoPart, CommandError> {
    let head = client.base(repo).await?;
    let mut part = RepoPart { base: RevisionSpec::Number(0), changes: Vec::new(), lines: Vec::new() };
    let mut existing = Vec::new();
    if head.revision > 0 {
        part.base = RevisionSpec::Commit(head.commit);
        let missing = || CommandError::failed(format!("the server does not have r{} of {repo} yet", head.revision));
        existing = stored::files_of(client.files_below(repo, None, &part.base).await?.ok_or_else(missing)?)?;
    }
    let copy = stored::Copy::plan(files, None, &existing, None, true);

    let ids: Vec<String> = copy.written.iter().map(|(file, ..)| file.id.clone()).collect();
    let shared = checkout.clone();
    let contents = blocking(move || shared.contents(&ids)).await?;
    part.changes.extend(copy.deleted.iter().map(stored::deletion));
    for ((file, path, _), content) in copy.written.into_iter().zip(contents) {
        part.changes.push(stored::file(path, file.mode, content));
    }
    Ok(part)
}

fn request(args: &Args, checkout: &Checkout, part: RepoPart) -> DeployRequest {
    let head = &checkout.head;
    DeployRequest {
        base: part.base,
        changes: part.changes.into_iter().map(PendingChange::into_api).collect(),
        commit: head.id.clone(),
        title: head.title.clone(),
        author_name: head.author_name.clone(),
        author_email: head.author_email.clone(),
        committed_s: head.committed_s,
        directory: checkout.directory.clone(),
        ancestors: checkout.ancestors.clone(),
        reverts: checkout.reverts.clone(),
        shallow: checkout.is_shallow,
        after: args.after.clone(),
        allow_absent: args.allow_absent,
        retry: args.retry,
        force: args.force,
        global: None,
    }
}

async fn deploy(
    args: &Args,
    checkout: &Checkout,
    part: RepoPart,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let repo = args.repo.as_str();
    let mut uploads = Uploads::default();
    let answer = send(args, checkout, part, client, &mut uploads).await;
    uploads.remove(client).await;
    let answer = answer?;
    announce(args, checkout, &answer, cx)?;
    let revision = RevisionSpec::Number(answer.revision);
    let extent = Extent { whole: true, absence: args.allow_absent, subcluster: None };
    let until = Until { wants_confirmation: args.confirm.is_some(), ..Until::new(args.timeout, extent) };
    let retried = if args.retry { retry(client, repo, until, cx).await } else { Ok(Vec::new()) };
    let (mut rollouts, rollout) = match retried {
        Ok(stopped_again) => (stopped_again, wait::until_done(client, repo, &revision, until, cx).await),
        Err(error) => (Vec::new(), Err(error)),
    };
    let status = settled_status(client, repo).await;
    let absent = match &status {
        Ok(status) if args.allow_absent => status.absent_nodes.clone(),
        _ => Vec::new(),
    };
    if cx.ui.json() {
        // Also when waiting has failed: the commit is durable.
        let source_commit = &checkout.head.id;
        let unconfirmed = status.as_ref().ok().map(|status| to_confirm(status, answer.revision));
        cx.ui.json_document(&Deployed {
            source_commit,
            answer: &answer,
            rollout: rollout.as_ref().ok(),
            unconfirmed,
            absent: absent.clone(),
            edited: status.as_ref().map(|status| status.edited.clone()).unwrap_or_default(),
        })?;
    }
    rollouts.retain(|stopped| stopped.repo != repo || stopped.revision != answer.revision);
    rollouts.extend(without_absent(args, rollout?, &absent, cx));
    wait::conclude_for(Origin::Source, &rollouts, until, cx)?;

    let status = status?;
    require_running(args, &status, &checkout.head)?;
    for edit in status.edits() {
        cx.ui.warning(format!("{edit}; make the same change in the source, or drop it with `eccfg node discard`"));
    }
    for waiting in &status.unconfirmed {
        cx.ui.note(waiting.describe(repo));
    }
    Ok(cx.ui.progress(status.headline())?)
}

/// Rolls out again what is pinned, and waits for the end of that. Returns what has stopped again.
async fn retry(
    client: &ConfigClient,
    repo: &str,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<Vec<Rollout>, CommandError> {
    let retried = match client.retry_rollout(repo, &ec_wire::RetryRequest::default()).await {
        // Nothing is pinned, or the deployment has taken it along.
        Err(error) if error.status() == Some(409) => return Ok(Vec::new()),
        answer => answer?,
    };
    let mut stopped = wait::follow_together(client, &retried.revisions, until, cx).await?;
    stopped.retain(|rollout| rollout.subclusters.iter().any(|stage| stage.stop.is_some()));
    Ok(stopped)
}

/// Asks whether the nodes run the deployment. An edit by hand ends if the deployment brings the same change.
async fn settled_status(client: &ConfigClient, repo: &str) -> Result<SourceStatus, ClientError> {
    let deadline = Instant::now() + EDITS_SETTLE;
    loop {
        let status = client.check_deployment(repo).await?;
        if status.edited.is_empty() || Instant::now() >= deadline {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Notes the absent nodes, and returns the rollout of the others. `None` if there are no others.
fn without_absent(args: &Args, mut rollout: Rollout, absent: &[String], cx: &mut Context<'_>) -> Option<Rollout> {
    rollout.nodes.retain(|name, _| !absent.contains(name));
    let silent = rollout.nodes.iter().filter(|(_, node)| node.state == NodeHealth::Silent);
    let silent: Vec<&str> = silent.map(|(name, _)| name.as_str()).collect();
    if args.allow_absent && !silent.is_empty() {
        let silent = names(&silent);
        cx.ui.note(format!("a change since the last healthy deployment may have silenced {silent}"));
    }
    if absent.is_empty() {
        return Some(rollout);
    }
    let absent: Vec<&str> = absent.iter().map(String::as_str).collect();
    cx.ui.note(format!("the deployment has not reached {}, which fell silent before it", names(&absent)));
    (!rollout.nodes.is_empty()).then_some(rollout)
}

/// Returns the unconfirmed deployments that a revision contains. An earlier job may have left some, and their stop would
/// pin this deployment too.
fn to_confirm(status: &SourceStatus, revision: u64) -> Vec<u64> {
    let is_contained = |waiting: &&UnconfirmedRevision| !waiting.direct && waiting.revision <= revision;
    status.unconfirmed.iter().filter(is_contained).map(|waiting| waiting.revision).collect()
}

async fn send(
    args: &Args,
    checkout: &Checkout,
    mut part: RepoPart,
    client: &ConfigClient,
    uploads: &mut Uploads,
) -> Result<CommitResponse, CommandError> {
    if part.content_bytes() > commit::MAX_REQUEST_BYTES {
        part.upload(&args.repo, client, uploads).await?;
    }
    let request = request(args, checkout, part);
    let answer = client.deploy(&args.repo, &request, args.confirm).await;
    answer.map_err(|error| refusal(args, checkout, error))
}

fn announce(
    args: &Args,
    checkout: &Checkout,
    answer: &CommitResponse,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Args { repo, confirm, .. } = args;
    let SourceCommit { id, title, .. } = &checkout.head;
    for note in &answer.notes {
        cx.ui.note(note_line(args, checkout, note));
    }
    if answer.unchanged {
        return Ok(cx
            .ui
            .progress(format!("Revision {} of {repo} has the tree of {id:.10} already", answer.revision))?);
    }
    cx.ui.progress(format!("Committed {id:.10} ({title}) as revision {} of {repo}", answer.revision))?;
    if let Some(within) = confirm {
        // The time may end before all rings have.
        let waiting = UnconfirmedRevision { revision: answer.revision, direct: false, within: Some(*within) };
        cx.ui.note(waiting.describe(repo));
    }
    Ok(())
}

/// A revision that is healthy proves nothing if it has been replaced, or if nodes are updated by hand.
fn require_running(args: &Args, status: &SourceStatus, commit: &SourceCommit) -> Result<(), CommandError> {
    let repo = &status.repo;
    if let Some(newer) = status.newest().filter(|newest| newest.commit != commit.id) {
        let message = format!("{} has been deployed to {repo} meanwhile", newer.name());
        return Err(CommandError::Conflict { message, paths: Vec::new(), hint: None });
    }
    let deviations = if args.allow_absent { status.deviations_without_absent() } else { status.deviations() };
    if deviations.is_empty() {
        return Ok(());
    }
    Err(CommandError::Unhealthy {
        message: format!("the nodes of {repo} do not run the tree of {:.10}", commit.id),
        nodes: deviations,
        hint: "`eccfg node list` shows the nodes, and `eccfg log` the revisions".to_owned(),
    })
}

/// Converts the server's refusal, with the paths as the source names them.
fn refusal(args: &Args, checkout: &Checkout, mut error: ClientError) -> CommandError {
    if let ClientError::Api(api) = &mut error {
        adapt_lfs_hints(checkout, &mut api.problem.mistakes);
    }
    CommandError::from_client_error(error, |repo, path| shown_path(args, checkout, repo, path))
}

/// The gate's command for Git LFS has a path of the repository, and the user runs it in the source.
fn adapt_lfs_hints(checkout: &Checkout, mistakes: &mut [Mistake]) {
    const OPTION: &str = "--include=\"";
    let with_directory = format!("{OPTION}{}", checkout.shown(""));
    for hint in mistakes.iter_mut().filter_map(|mistake| mistake.hint.as_mut()) {
        *hint = hint.replace(OPTION, &with_directory);
    }
}

fn shown_path(args: &Args, checkout: &Checkout, repo: &str, path: &str) -> String {
    if repo == args.repo { checkout.shown(path) } else { format!("{repo}:{path}") }
}

fn note_line(args: &Args, checkout: &Checkout, note: &Mistake) -> String {
    let hint = note.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
    if note.file.is_empty() {
        return format!("{}{hint}", note.message);
    }
    let file = shown_path(args, checkout, &note.repo, &note.file);
    format!("{}{hint}", Mistake { repo: String::new(), file, ..note.clone() })
}
