//! `eccfg wait`, and what `eccfg commit --wait` does after the commit.

pub(super) mod activity;
mod underway;

use cluster_api::backoff::Backoff;
use cluster_api::released_texts::Unsupported;
use cluster_api::remedies::remedy_for;
use cluster_api::units::HumanDuration;
use cluster_api::{
    ClientError, FailureCause, GLOBAL, NodeHealth, RevisionSpec, Rollout, RolloutNode, RolloutStage, RolloutState,
    SubclusterRollout,
};
use cluster_daemon::client::Incoming;
use tokio::time::Instant;

use self::activity::Activity;
use self::underway::Underway;
use super::log_warnings;
use super::served_addresses::ServedAddresses;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet::progress;

/// The default of `--timeout`, here and in `eccfg commit`.
pub const DEFAULT_TIMEOUT: &str = "2m";

/// Wait until a revision has arrived on every node
///
/// Prints the nodes as they finish. A node is finished when it runs the revision, or a later one, and its services have
/// accepted it. Nodes of other subclusters, nodes without an agent, and nodes that are updated by hand (`autoupdate =
/// false`) are not waited for.
///
/// In a staged rollout (`.rollout.toml`), the command waits for the rings (stages) that have begun, and says what is
/// still to come, unless you ask for all rings.
///
/// With REV, only the services that this revision changes are considered. Without REV, all services are considered, and
/// the command also fails if a commit that was still rolling out when it started is reverted.
///
/// A revision that the cluster or a user has reverted is never healthy. The same applies to a revision that failed on a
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
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
    /// Time out after this long [default: 2m, with --all-rings 1d]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
}

/// How far, and how long, a revision is followed.
#[derive(Clone, Copy, Debug)]
pub struct Until {
    all_rings: bool,
    /// Also the failure of a service counts that the revision does not change.
    judges_whole_nodes: bool,
    pub deadline: Instant,
}

impl Until {
    pub fn new(all_rings: bool, timeout: Option<HumanDuration>) -> Until {
        // Holds may take hours.
        let default = if all_rings { "1d" } else { DEFAULT_TIMEOUT };
        let timeout = timeout.unwrap_or_else(|| default.parse().expect("the default is a duration"));
        Until { all_rings, judges_whole_nodes: false, deadline: Instant::now() + timeout.get() }
    }

    pub(super) fn of_whole_nodes(self) -> Until {
        Until { judges_whole_nodes: true, ..self }
    }

    fn is_reached(self, rollout: &Rollout) -> bool {
        let goes_on = rollout.subclusters.iter().any(|stage| is_unfinished(rollout, stage) && !has_halted(stage));
        rollout.state == RolloutState::Done && !(self.all_rings && goes_on)
    }
}

/// Whether a revision has not passed its rollout in a subcluster. Until then, another commit of the rollout can take its
/// services back.
fn is_unfinished(rollout: &Rollout, stage: &SubclusterRollout) -> bool {
    match stage.state {
        RolloutStage::Done => false,
        // The rollout cannot end before the revision's own confirmation, and that follows the wait.
        RolloutStage::Running | RolloutStage::Paused => !is_in_last_ring(stage) || rollout.confirm_within.is_none(),
        RolloutStage::Waiting | RolloutStage::Stopped | RolloutStage::Reverted => true,
    }
}

/// Whether it is no use to wait, because the revision is reverted or a revert is in conflict.
fn has_halted(stage: &SubclusterRollout) -> bool {
    match stage.state {
        RolloutStage::Stopped | RolloutStage::Reverted => true,
        RolloutStage::Waiting => stage.blocked,
        RolloutStage::Running | RolloutStage::Paused | RolloutStage::Done => false,
    }
}

fn is_in_last_ring(stage: &SubclusterRollout) -> bool {
    stage.rings.iter().all(|ring| ring.reached)
}

/// Whether further nodes are going to get the revision, unless an operator or a failure prevents it.
pub(super) fn has_rings_to_come(rollout: &Rollout) -> bool {
    rollout.subclusters.iter().any(|stage| match stage.state {
        RolloutStage::Running | RolloutStage::Paused => !is_in_last_ring(stage),
        RolloutStage::Waiting => !stage.blocked,
        RolloutStage::Done | RolloutStage::Stopped | RolloutStage::Reverted => false,
    })
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let revision = args.revision.as_deref().map(super::revision).transpose()?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let until = Until { judges_whole_nodes: revision.is_none(), ..Until::new(args.all_rings, args.timeout) };
    let (revision, underway) = match revision {
        Some(revision) => (revision, Vec::new()),
        None => {
            let newest = newest_revision(&client, &repo, until.deadline).await?;
            let mut underway = vec![Underway::before(&client, &repo, newest).await?];
            // The same rollouts bring the commits to `global`. An account may lack the right to read it.
            if repo != GLOBAL
                && let Ok(head) = client.head(GLOBAL).await
            {
                underway.push(Underway::before(&client, GLOBAL, head.revision + 1).await?);
            }
            (RevisionSpec::Number(newest), underway)
        }
    };
    // An account may wait for a revision that it cannot read.
    let changes = client.commit(&repo, &revision).await.map(|detail| detail.diff.changes).unwrap_or_default();
    let mut served = ServedAddresses::during(&repo, &changes, &client).await;
    // This machine's node may not ask DuraVIP, but the login of its root may.
    let mut login = None;
    if !served.could_ask()
        && let Ok(user) = cx.connect(wc.as_ref(), Access::StoredLogin).await
    {
        let as_user = ServedAddresses::during(&repo, &changes, &user).await;
        if as_user.could_ask() {
            served = as_user;
            login = Some(user);
        }
    }
    let mut rollout = until_done(&client, &repo, &revision, until, cx).await?;
    if let Some(earlier) = underway.first()
        && rollout.nodes.values().all(|node| matches!(node.state, NodeHealth::Healthy | NodeHealth::Manual))
        && let Some(paused) = earlier.paused(&client, &done_despite_pause(&rollout)).await?
    {
        rollout = until_done(&client, &repo, &RevisionSpec::Number(paused), until, cx).await?;
    }
    if until.judges_whole_nodes {
        add_other_failures(&mut rollout, &client).await;
    }
    if cx.ui.json() {
        cx.ui.json_document(&rollout)?;
    }
    for commits in &underway {
        commits.require_kept(&client).await?;
    }
    let rollouts = [rollout];
    served.verify(&rollouts, login.as_ref().unwrap_or(&client), until.deadline, cx.ui).await?;
    if changes.iter().any(|change| log_warnings::configures_logd(&change.path)) {
        log_warnings::show(&rollouts, login.as_ref().unwrap_or(&client), until.deadline, cx.ui).await;
    }
    conclude(&rollouts, args.all_rings, cx)?;
    Ok(0)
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

/// A node that runs the revision may have failed with one of the other repository.
async fn add_other_failures(rollout: &mut Rollout, client: &ConfigClient) {
    // An account may lack the right to list the nodes.
    for info in client.nodes().await.unwrap_or_default() {
        let Some(node) = rollout.nodes.get_mut(&info.name) else { continue };
        if node.state == NodeHealth::Healthy && info.health == Some(NodeHealth::Failed) && info.failure.is_some() {
            node.state = NodeHealth::Failed;
            node.reason = info.reason.as_deref().and_then(|reason| reason.lines().next()).map(str::to_owned);
            node.failure = info.failure;
        }
    }
}

/// Returns the paused subclusters in which a revision is done.
fn done_despite_pause(rollout: &Rollout) -> Vec<String> {
    let done = rollout.subclusters.iter().filter(|stage| stage.state == RolloutStage::Done);
    done.map(|stage| stage.subcluster.clone()).filter(|name| rollout.paused.contains(name)).collect()
}

/// Follows a revision until every node has ended, or until the deadline. Prints the nodes as they end.
pub async fn until_done(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    until: Until,
    cx: &mut Context<'_>,
) -> Result<Rollout, CommandError> {
    let mut events = client.rollout_events(repo, revision);
    let (mut newest, mut last_error) = (None::<Rollout>, None);
    let mut activity = Activity::new();
    while newest.as_ref().is_none_or(|rollout| !until.is_reached(rollout)) {
        let next = activity.show_until(events.next(), newest.as_ref(), cx.ui);
        let event = match tokio::time::timeout_at(until.deadline, next).await {
            Err(_) => break,
            Ok(Err(error)) => return Err(refusal(error)),
            Ok(Ok(Incoming::Connected)) => continue,
            Ok(Ok(Incoming::Lost(error))) => {
                last_error = Some(error);
                continue;
            }
            Ok(Ok(Incoming::Event(event))) => event,
        };
        let mut rollout: Rollout = serde_json::from_str(&event.data)
            .map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))?;
        if until.judges_whole_nodes {
            for node in
                rollout.nodes.values_mut().filter(|node| node.failure.is_some() && node.state != NodeHealth::Pending)
            {
                // The last warning of a healthy node says the same as its reason.
                if std::mem::replace(&mut node.state, NodeHealth::Failed) == NodeHealth::Healthy {
                    node.warnings.pop();
                }
            }
        }
        print_ended(newest.as_ref(), &rollout, cx)?;
        newest = Some(rollout);
    }
    newest.ok_or_else(|| unanswered(last_error))
}

/// A server that does not know the route has a version from before it.
fn refusal(error: ClientError) -> CommandError {
    match error.unsupported() {
        Some(Unsupported::Route) => CommandError::failed("the server's version cannot follow a revision on the nodes")
            .or_hint("upgrade the servers; `eccfg node list` shows what the nodes have reported"),
        _ => error.into(),
    }
}

fn print_ended(known: Option<&Rollout>, now: &Rollout, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let was = |name: &str| known.and_then(|known| known.nodes.get(name)).map(|node| node.state);
    for (name, node) in &now.nodes {
        if !node.state.is_pending() && was(name) != Some(node.state) {
            cx.ui.progress(format!("{name}  {}", progress(node)))?;
        }
    }
    Ok(cx.ui.flush()?)
}

/// Prints the result. An error names the nodes that are not healthy.
pub fn conclude(rollouts: &[Rollout], all_rings: bool, cx: &mut Context<'_>) -> Result<(), CommandError> {
    conclude_for(Origin::Cluster, rollouts, all_rings, cx)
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
        rollout.warnings().for_each(|warning| cx.ui.warning(warning));
        let followers: Vec<_> = rollout.nodes.iter().filter(|(_, node)| node.state != NodeHealth::Manual).collect();
        let (count, by_hand) = (followers.len(), rollout.nodes.len() - followers.len());
        let bad: Vec<_> = followers.into_iter().filter(|(_, node)| node.state != NodeHealth::Healthy).collect();
        let plural = if count == 1 { "" } else { "s" };
        if let Some(waiting) = rollout.subclusters.iter().find(|stage| stage.state == RolloutStage::Waiting)
            && count == 0
        {
            let why = waiting.reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            return Err(CommandError::failed(format!("revision {revision} of {repo} waits{why}"))
                .or_hint("`eccfg rollout` shows the nodes"));
        } else if count == 0 && by_hand > 0 && has_rings_to_come(rollout) {
            cx.ui.note("the nodes of the rings that have begun are updated by hand");
            note_to_come(rollout, cx);
        } else if count == 0 && by_hand > 0 {
            cx.ui.note(format!("every node that follows {repo} is updated by hand"));
        } else if count == 0 && has_rings_to_come(rollout) {
            return Err(CommandError::failed(format!("no node has revision {revision} of {repo} yet"))
                .or_hint("`eccfg rollout` shows the rings, and `eccfg node list` the silent nodes"));
        } else if count == 0 {
            cx.ui.note(format!("no node that follows {repo} has an agent"));
        } else if bad.is_empty() {
            let degraded = rollout.degraded_suffix();
            cx.ui.progress(format!("Revision {revision} of {repo} is healthy on {count} node{plural}{degraded}"))?;
            if all_rings && rollout.confirm_within.is_some() && reverts_on_failure(rollout) {
                cx.ui.warning(format!(
                    "its rollout can still be reverted; confirm it, and run `eccfg wait {revision} --repo {repo} --all-rings`"
                ));
            }
            if let Some(note) = rollout.unused_note() {
                cx.ui.note(note);
            }
            note_to_come(rollout, cx);
        } else {
            messages
                .push(format!("revision {revision} of {repo} is not healthy on {} of {count} node{plural}", bad.len()));
            first = first.or(bad.first().copied());
            nodes.extend(grouped_lines(&bad));
        }
    }
    let Some((first, node)) = first else {
        return if all_rings { rollouts.iter().try_for_each(require_ended) } else { Ok(()) };
    };
    let hint = hint(origin, rollouts, first, node);
    Err(CommandError::Unhealthy { message: messages.join("; "), nodes, hint })
}

/// Returns a line for each failure, with all nodes that have it.
fn grouped_lines(nodes: &[(&String, &RolloutNode)]) -> Vec<String> {
    let mut groups: Vec<(&RolloutNode, Vec<&str>)> = Vec::new();
    for (name, node) in nodes {
        match groups.iter_mut().find(|(first, _)| is_same_failure(first, node)) {
            Some((_, names)) => names.push(name),
            None => groups.push((node, vec![name])),
        }
    }
    groups.iter().map(|(first, names)| format!("{}  {}", names.join(", "), progress(first))).collect()
}

/// The output of a command may have times and process ids, so it is not compared if a revision is to blame.
fn is_same_failure(one: &RolloutNode, other: &RolloutNode) -> bool {
    let is_blamed = one.failure.as_ref().is_some_and(|failure| failure.blamed.is_some());
    (is_blamed && one.state == other.state && one.failure == other.failure) || progress(one) == progress(other)
}

/// Fails for a revision whose rollout has not ended, and says what that waits for.
fn require_ended(rollout: &Rollout) -> Result<(), CommandError> {
    let Some(stage) = rollout.subclusters.iter().find(|stage| is_unfinished(rollout, stage)) else { return Ok(()) };
    let Rollout { repo, revision, .. } = rollout;
    let at = if stage.subcluster == *repo { String::new() } else { format!(" in {}", stage.subcluster) };
    let why = obstacle(stage).map(|why| format!(": {why}")).unwrap_or_default();
    let message = format!("the rollout of revision {revision} of {repo}{at} is {}{why}", stage.state);
    Err(CommandError::failed(message).or_hint(&format!("`eccfg rollout {revision} --repo {repo}` shows how far it is")))
}

/// Says what keeps a rollout from its end, beside its nodes.
fn obstacle(stage: &SubclusterRollout) -> Option<String> {
    if stage.state != RolloutStage::Running {
        return stage.reason.clone();
    }
    let mut awaited = Vec::new();
    if let Some(left) = stage.hold_left.filter(|left| !left.get().is_zero()) {
        awaited.push(format!("the end of a hold in {left}"));
    }
    // A confirmation holds no earlier ring back.
    if is_in_last_ring(stage) {
        awaited.extend(stage.unconfirmed.iter().map(|revision| format!("the confirmation of r{revision}")));
    }
    (!awaited.is_empty()).then(|| format!("it waits for {}", awaited.join(" and "))).or_else(|| stage.reason.clone())
}

/// Says what to do about `first`, the first node that is not healthy.
fn hint(origin: Origin, rollouts: &[Rollout], first: &str, node: &RolloutNode) -> String {
    let in_rings = rollouts.iter().find(|rollout| rollout.subclusters.iter().any(|stage| stage.rings.len() > 1));
    let is_reverted = |rollout: &Rollout| rollout.subclusters.iter().any(|stage| stage.state == RolloutStage::Reverted);
    let blames_change = node.failure.as_ref().is_some_and(|failure| matches!(failure.cause, FailureCause::Change));
    match in_rings {
        _ if origin == Origin::Source && rollouts.iter().all(has_stopped_for_revert) => {
            "the cluster reverts it; correct it in the source, or deploy it again with --retry".to_owned()
        }
        None if rollouts.iter().all(is_reverted) => "it was reverted, so commit it again if you need it".to_owned(),
        Some(Rollout { repo, revision, .. }) => {
            format!("`eccfg rollout {revision} --repo {repo}` shows whether the cluster reverts it")
        }
        None if rollouts.iter().any(|rollout| rollout.confirm_within.is_some()) => format!(
            "`eccfg status --node {first}` shows more; the change is not confirmed, and `eccfg rollout abort` reverts it now"
        ),
        None if origin == Origin::Source && blames_change => {
            let retry = if rollouts.iter().any(reverts_on_failure) {
                "deploy it again with --retry".to_owned()
            } else {
                format!("run `eccfg node retry {first}`")
            };
            format!(
                "`eccfg status --node {first}` shows more; correct or revert the change in the source; if the cause is \
                 on {first}, remove the cause and {retry}"
            )
        }
        None => {
            let remedy = node
                .failure
                .as_ref()
                .map(|failure| format!("; {}", remedy_for(failure, first, node.reason.as_deref())));
            format!("`eccfg status --node {first}` shows more{}", remedy.unwrap_or_default())
        }
    }
}

/// Whether the revision is reverted, or is about to be.
fn has_stopped_for_revert(rollout: &Rollout) -> bool {
    rollout.subclusters.iter().any(|stage| match stage.state {
        RolloutStage::Reverted => true,
        RolloutStage::Stopped => !stage.blocked,
        RolloutStage::Waiting | RolloutStage::Running | RolloutStage::Paused | RolloutStage::Done => false,
    })
}

/// Whether the revision is still in a ring. A client may see a node's failure there before the leader stops the rollout.
fn reverts_on_failure(rollout: &Rollout) -> bool {
    let mut with_rings = rollout.subclusters.iter().filter(|stage| !stage.at_once);
    with_rings.any(|stage| matches!(stage.state, RolloutStage::Running | RolloutStage::Paused))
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
        let rings = stage.rings.iter().filter(|ring| !ring.reached);
        let shown = rings.map(|ring| match ring.nodes.len() {
            1 => format!("{} (1 node)", ring.name),
            count => format!("{} ({count} nodes)", ring.name),
        });
        let rings: Vec<String> = shown.collect();
        if !rings.is_empty() {
            cx.ui.note(format!("still to come in {}: {}", stage.subcluster, rings.join(", ")));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[test]
    fn same_failure_is_shown_once() {
        let failed = |reason: &str| json!({ "state": "failed", "reason": reason });
        let nodes = json!({ "a": failed("typo"), "b": failed("full disk"), "c": failed("typo") });
        let nodes: BTreeMap<String, RolloutNode> = serde_json::from_value(nodes).expect("nodes");
        let nodes: Vec<_> = nodes.iter().collect();
        assert_eq!(grouped_lines(&nodes), ["a, c  failed: typo", "b  failed: full disk"]);

        let failure = json!({ "cause": "change", "service": "web", "blamed": { "repo": "default", "revision": 5 } });
        let failed = |reason: &str| json!({ "state": "failed", "reason": reason, "failure": failure });
        let nodes = json!({ "a": failed("pid 7"), "b": failed("pid 8") });
        let nodes: BTreeMap<String, RolloutNode> = serde_json::from_value(nodes).expect("nodes");
        assert_eq!(grouped_lines(&nodes.iter().collect::<Vec<_>>()), ["a, b  failed: pid 7"]);
    }
}
