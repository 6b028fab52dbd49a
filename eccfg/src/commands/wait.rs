//! `eccfg wait`, and what `eccfg commit --wait` does after the commit.

pub(super) mod activity;
mod underway;

use std::collections::BTreeMap;
use std::time::Duration;

use ec_daemon::client::Incoming;
use ec_wire::backoff::Backoff;
use ec_wire::name_lists::with_commas;
use ec_wire::remedies::remedy_for;
use ec_wire::units::HumanDuration;
use ec_wire::verdict::{self, NodeOutcome, Tally};
use ec_wire::{
    ClientError, FailureCause, GLOBAL, NodeHealth, RevisionSpec, Rollout, RolloutNode, RolloutStage, RolloutState,
    Stop, SubclusterRollout,
};
use tokio::time::Instant;

use self::activity::Activity;
use self::underway::Underway;
use crate::client::{ConfigClient, Extent};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// The default of `--timeout`, here and in `eccfg commit`.
pub const DEFAULT_TIMEOUT: &str = "2m";
/// How long a failure in a ring is followed, so that the error can say what is pinned. A ring may also tolerate the failure.
const STOP_FOLLOWS_WITHIN: Duration = Duration::from_secs(3);
const LAST_ANSWER: Duration = Duration::from_secs(5);

/// Wait for a revision, and show what it did on each node
///
/// A node has finished when it runs the revision, or a later one, and its services, DuraVIP and logd have accepted it.
/// The command does not wait for nodes of other subclusters, nodes without an agent, nodes that are updated by hand
/// (`autoupdate = false`), or unreachable nodes on which the revision changes nothing.
///
/// In a staged rollout (`.rollout.toml`), the command waits for the rings (stages) that have begun, and says what is
/// still to come, unless you ask for all rings.
///
/// With REV, only the services that this revision changes are considered. Without REV, all services are considered, and
/// so is a pending commit to `global`. The command then also fails if a service is pinned.
///
/// A revision that is pinned or reverted is never healthy. The same applies to a revision that failed on a
/// node and was corrected by a later commit before it ran there.
///
/// Exits with 0 if all nodes are healthy. Exits with 1 if a node has failed, is unreachable or did not finish in time,
/// and prints the node and the reason.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg wait
  eccfg wait 47 --all-rings")]
pub struct Args {
    /// A revision number or commit id [default: the newest]
    #[arg(value_name = "REV")]
    revision: Option<String>,
    /// Wait until the revision's rollout has ended, including the hold times of its rings
    #[arg(long)]
    all_rings: bool,
    /// Do not fail for a node that was unreachable before the revision, if other nodes have proven the change
    #[arg(long)]
    allow_absent: bool,
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
    /// Time out after this long [default: 2m, with --all-rings 1d]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
}

/// How far, and how long, a revision is followed.
#[derive(Clone, Copy, Debug)]
pub struct Until<'a> {
    all_rings: bool,
    extent: Extent<'a>,
    pub deadline: Instant,
}

impl<'a> Until<'a> {
    pub fn new(all_rings: bool, timeout: Option<HumanDuration>, extent: Extent<'a>) -> Self {
        // Holds may take hours.
        let default = if all_rings { "1d" } else { DEFAULT_TIMEOUT };
        let timeout = timeout.unwrap_or_else(|| default.parse().expect("the default is a duration"));
        Self { all_rings, extent, deadline: Instant::now() + timeout.get() }
    }

    fn is_reached(self, rollout: &Rollout) -> bool {
        let goes_on = rollout.subclusters.iter().any(|stage| stage.state.is_underway());
        rollout.state == RolloutState::Done && !(self.all_rings && goes_on)
    }
}

fn is_in_last_ring(stage: &SubclusterRollout) -> bool {
    stage.rings.iter().all(|ring| ring.reached)
}

/// Whether a node has failed in a ring, and the leader has not pinned its services yet.
fn is_about_to_stop(rollout: &Rollout) -> bool {
    let has_failed = rollout.nodes.values().any(|node| node.outcome == Some(NodeOutcome::Failed));
    has_failed && rollout.subclusters.iter().any(|stage| !stage.at_once && stage.state.is_underway())
}

/// Whether further nodes are going to get the revision, unless an operator or a failure prevents it.
fn has_rings_to_come(rollout: &Rollout) -> bool {
    rollout.subclusters.iter().any(|stage| match stage.state {
        RolloutStage::Running | RolloutStage::Paused => !is_in_last_ring(stage),
        RolloutStage::Waiting => true,
        RolloutStage::Done | RolloutStage::Stopped | RolloutStage::Reverted | RolloutStage::Replaced => false,
    })
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let revision = args.revision.as_deref().map(super::revision).transpose()?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let extent = Extent { whole: revision.is_none(), absence: args.allow_absent, subcluster: None };
    let until = Until::new(args.all_rings, args.timeout, extent);
    let mut global = None;
    let (revision, underway) = match revision {
        Some(revision) => (revision, Vec::new()),
        None => {
            let newest = newest_revision(&client, &repo, until.deadline).await?;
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
    conclude(rollouts, args.all_rings, cx)?;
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

fn unanswered(last_error: Option<ClientError>) -> CommandError {
    last_error.map_or_else(|| CommandError::failed("no server has answered in time"), CommandError::from)
}

/// Follows a revision until every node has ended, or until the deadline. Prints the healthy nodes of each ring that ends.
pub async fn until_done(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<Rollout, CommandError> {
    let mut events = client.rollout_events(repo, revision, until.extent);
    let (mut newest, mut last_error) = (None::<Rollout>, None);
    let mut activity = Activity::new();
    let mut printed = BTreeMap::new();
    // An earlier revision may have used all of the time. The state of this one is still wanted.
    let first_deadline = if until.deadline <= Instant::now() { Instant::now() + LAST_ANSWER } else { until.deadline };
    loop {
        let deadline = match &newest {
            None => first_deadline,
            Some(rollout) if !until.is_reached(rollout) => until.deadline,
            Some(rollout) if is_about_to_stop(rollout) => until.deadline.min(Instant::now() + STOP_FOLLOWS_WITHIN),
            Some(_) => break,
        };
        let next = activity.show_until(events.next(), newest.as_ref(), cx.ui);
        let event = match tokio::time::timeout_at(deadline, next).await {
            Err(_) => break,
            Ok(Err(error)) => return Err(error.into()),
            Ok(Ok(Incoming::Connected)) => continue,
            Ok(Ok(Incoming::Lost(error))) => {
                last_error = Some(error);
                continue;
            }
            Ok(Ok(Incoming::Event(event))) => event,
        };
        let rollout: Rollout = serde_json::from_str(&event.data)
            .map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))?;
        if rollout.state == RolloutState::Done {
            print_ended(&rollout, &mut printed, cx)?;
        }
        newest = Some(rollout);
    }
    let newest = newest.ok_or_else(|| unanswered(last_error))?;
    print_ended(&newest, &mut printed, cx)?;
    Ok(newest)
}

/// The error names the other nodes, so that a failure is printed once.
fn print_ended(
    rollout: &Rollout,
    printed: &mut BTreeMap<String, NodeHealth>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Tally { healthy, by_hand, .. } = Tally::of(rollout);
    let mut ended = [healthy, by_hand].concat();
    ended.retain(|(name, node)| printed.insert((*name).clone(), node.state) != Some(node.state));
    for line in verdict::node_lines(&ended) {
        cx.ui.progress(line)?;
    }
    Ok(cx.ui.flush()?)
}

/// Prints the result. An error names the nodes that are not healthy.
pub fn conclude(mut rollouts: Vec<Rollout>, all_rings: bool, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for rollout in &mut rollouts {
        leave_out_absent(rollout, cx)?;
    }
    conclude_for(Origin::Cluster, &rollouts, all_rings, cx)
}

/// The servers mark nodes as absent only for `--allow-absent`.
fn leave_out_absent(rollout: &mut Rollout, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let unhealthy = Tally::of(rollout).unhealthy;
    if unhealthy.is_empty() || unhealthy.iter().any(|(_, node)| !node.absent) {
        return Ok(());
    }
    let absent: Vec<String> = unhealthy.into_iter().map(|(name, _)| name.clone()).collect();
    let Rollout { repo, revision, .. } = &*rollout;
    let message = format!("revision {revision} of {repo} has not reached {}", with_commas(&absent));
    if !rollout.unproven.is_empty() {
        let hint = "start these nodes, and wait again".to_owned();
        return Err(CommandError::Unhealthy { message, nodes: rollout.unproven.clone(), hint });
    }
    cx.ui.note(format!("{message}, which fell silent before it"));
    rollout.nodes.retain(|name, _| !absent.contains(name));
    Ok(())
}

/// Where a change was made, and so where it has to be corrected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Cluster,
    Source,
}

pub(super) fn conclude_for(
    origin: Origin,
    rollouts: &[Rollout],
    all_rings: bool,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let (mut nodes, mut messages, mut first) = (Vec::new(), Vec::new(), None);
    for rollout in rollouts {
        let (repo, revision) = (&rollout.repo, rollout.revision);
        if let Some(correction) = rollout.subclusters.iter().find_map(|stage| stage.corrected_by) {
            let message =
                format!("revision {revision} of {repo} has failed, and the nodes get revision {correction} instead");
            let hint = format!("`eccfg wait {correction} --repo {repo}` shows whether the correction is healthy");
            return Err(CommandError::failed(message).or_hint(&hint));
        }
        verdict::warnings(rollout).into_iter().for_each(|warning| cx.ui.warning(warning));
        if let Some(stop) = rollout.subclusters.iter().find_map(|stage| stage.stop.as_ref()) {
            return Err(stopped(origin, rollout, stop));
        }
        let tally = if origin == Origin::Source { Tally::of_deployment(rollout) } else { Tally::of(rollout) };
        tally.note().into_iter().for_each(|note| cx.ui.note(note));
        let count = tally.count();
        let by_hand = tally.by_hand.len();
        if let Some(waiting) = rollout.subclusters.iter().find(|stage| stage.state == RolloutStage::Waiting)
            && count == 0
        {
            let why = obstacle(waiting).map(|why| format!(": {why}")).unwrap_or_default();
            let hint = waiting.ahead_hold_left.map(|_| verdict::ways_out(&waiting.subcluster));
            return Err(CommandError::failed(format!("revision {revision} of {repo} waits{why}"))
                .or_hint(hint.as_deref().unwrap_or("`eccfg rollout` shows the nodes")));
        } else if count == 0 && by_hand > 0 && has_rings_to_come(rollout) {
            cx.ui.note("the nodes of the rings that have begun are updated by hand");
            note_to_come(rollout, cx);
        } else if count == 0 && by_hand > 0 {
            cx.ui.note(format!("every node that follows {repo} is updated by hand"));
        } else if count == 0 && has_rings_to_come(rollout) {
            return Err(CommandError::failed(format!("no node has revision {revision} of {repo} yet"))
                .or_hint("`eccfg rollout` shows the rings, and `eccfg node list` the silent nodes"));
        } else if count == 0 && tally.unconcerned.is_empty() {
            cx.ui.note(format!("no node that follows {repo} has an agent"));
        } else if count == 0 {
            cx.ui.note(format!("no node that follows {repo} is reachable"));
        } else if tally.unhealthy.is_empty() {
            cx.ui.progress(format!("Revision {revision} of {repo} {}", tally.predicate(rollout)))?;
            if let Some(note) = rollout.unused_note() {
                cx.ui.note(note);
            }
            note_to_come(rollout, cx);
        } else {
            messages.push(format!("revision {revision} of {repo} {}", tally.predicate(rollout)));
            first = first.or(tally.unhealthy.first().copied());
            let lines = verdict::node_lines(&tally.unhealthy);
            nodes.extend(lines.into_iter().filter(|line| !nodes.contains(line)).collect::<Vec<_>>());
        }
    }
    let Some((first, node)) = first else {
        return if all_rings { rollouts.iter().try_for_each(require_ended) } else { Ok(()) };
    };
    let hint = hint(origin, rollouts, first, node);
    Err(CommandError::Unhealthy { message: messages.join("; "), nodes, hint })
}

/// Returns the error for a revision that a stop holds back.
fn stopped(origin: Origin, rollout: &Rollout, stop: &Stop) -> CommandError {
    let mut failed = Tally::of(rollout).unhealthy;
    failed.retain(|(_, node)| node.state == NodeHealth::Failed);
    let mut nodes = verdict::node_lines(&failed);
    if failed.is_empty() {
        nodes.push(super::rollout::describe(stop));
    }
    let hint = match origin {
        Origin::Cluster => stop.remedy.clone(),
        Origin::Source => "correct or revert it in the source, or deploy it again with --retry".to_owned(),
    };
    let message = format!("revision {} of {} has stopped: {}", rollout.revision, rollout.repo, stop.pinned);
    CommandError::Unhealthy { message, nodes, hint }
}

/// Fails for a revision whose rollout has not ended, and says what that waits for.
fn require_ended(rollout: &Rollout) -> Result<(), CommandError> {
    let Some(stage) = rollout.subclusters.iter().find(|stage| stage.state != RolloutStage::Done) else { return Ok(()) };
    let Rollout { repo, revision, .. } = rollout;
    let at = if stage.subcluster == *repo { String::new() } else { format!(" in {}", stage.subcluster) };
    let why = obstacle(stage).map(|why| format!(": {why}")).unwrap_or_default();
    let message = format!("the rollout of revision {revision} of {repo}{at} is {}{why}", stage.state);
    Err(CommandError::failed(message).or_hint(&format!("`eccfg rollout {revision} --repo {repo}` shows how far it is")))
}

/// Says what keeps a rollout from its end, beside its nodes.
fn obstacle(stage: &SubclusterRollout) -> Option<String> {
    if stage.state != RolloutStage::Running {
        return verdict::queue(stage).or_else(|| stage.reason.clone());
    }
    let left = stage.hold_left.filter(|left| !left.get().is_zero());
    left.map(|left| format!("it waits for the end of a hold in {left}")).or_else(|| stage.reason.clone())
}

/// Says what to do about `first`, the first node that is not healthy.
fn hint(origin: Origin, rollouts: &[Rollout], first: &str, node: &RolloutNode) -> String {
    let pinned = rollouts.iter().find(|_| node.state == NodeHealth::Pinned);
    let blames_change = node.failure.as_ref().is_some_and(|failure| matches!(failure.cause, FailureCause::Change));
    match pinned {
        Some(Rollout { repo, .. }) if origin == Origin::Source => {
            format!(
                "`eccfg rollout --repo {repo}` shows what is pinned; correct or revert that in the source, or deploy with --retry"
            )
        }
        Some(Rollout { repo, .. }) => {
            format!("`eccfg rollout --repo {repo}` shows what is pinned, and how to end that")
        }
        _ if rollouts.iter().all(is_reverted) => "`eccfg log` shows the revert".to_owned(),
        _ if origin == Origin::Cluster
            && node.state == NodeHealth::Silent
            && node.outcome.is_some()
            && !node.absent =>
        {
            format!(
                "`eccfg status --node {first}` shows more; if {first} is switched off on purpose, run \
                 `eccfg wait --allow-absent`"
            )
        }
        _ if verdict::needs_decision(node.state, node.failure.as_ref()) && origin == Origin::Cluster => {
            remedy(first, node)
        }
        None if rollouts.iter().any(|rollout| rollout.confirm_within.is_some()) => format!(
            "`eccfg status --node {first}` shows more; the change is not confirmed, and `eccfg rollout abort` rolls it back now"
        ),
        None if origin == Origin::Source && blames_change => format!(
            "`eccfg status --node {first}` shows more; correct or revert the change in the source; if the cause is on \
             {first}, remove the cause and run `eccfg node retry {first}`"
        ),
        None => remedy(first, node),
    }
}

fn remedy(name: &str, node: &RolloutNode) -> String {
    let more = format!("`eccfg status --node {name}` shows more");
    let Some(failure) = &node.failure else { return more };
    let remedy = remedy_for(failure, name, node.reason.as_deref());
    if verdict::needs_decision(node.state, Some(failure)) { remedy } else { format!("{more}; {remedy}") }
}

fn is_reverted(rollout: &Rollout) -> bool {
    rollout.subclusters.iter().any(|stage| stage.state == RolloutStage::Reverted)
}

/// Says which rings have not begun, and which nodes have joined an earlier one.
fn note_to_come(rollout: &Rollout, cx: &mut Context<'_>) {
    for stage in &rollout.subclusters {
        if let (RolloutStage::Running | RolloutStage::Done, Some(joined)) = (stage.state, &stage.reason) {
            cx.ui.note(joined.clone());
        }
        if let (RolloutStage::Paused, Some(why)) = (stage.state, &stage.reason) {
            cx.ui.warning(format!("the rollout in {} has not ended: {why}", stage.subcluster));
        }
        verdict::to_come(stage).into_iter().for_each(|note| cx.ui.note(note));
    }
}
