//! `eccfg rollout`.

mod promote;

use std::collections::BTreeMap;

use ec_daemon::usage;
use ec_wire::name_lists::with_commas;
use ec_wire::units::HumanDuration;
use ec_wire::verdict;
use ec_wire::{
    Aborted, GLOBAL, NodeHealth, RetryRequest, RevisionSpec, Rollout, RolloutAction, RolloutNode, RolloutRing,
    RolloutStage, RolloutState, Stop, SubclusterRollout,
};
use serde::Serialize;

use super::wait::{self, Waiting};
use crate::client::{ConfigClient, Extent};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet::one_line;
use crate::output::Style;

/// The width of a ring's bar.
const BAR: usize = 20;

/// Show the progress of a revision's rollout
///
/// Without REV, shows the revisions that are being rolled out, also those of `global`. Shows each ring (stage) with the share of its nodes that
/// are healthy, then what the revision did on each node. The rings are defined in the file `.rollout.toml` of the
/// subcluster's repository; without it, they are the first node, half of the others, and the rest.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  eccfg rollout
  eccfg rollout abort 47")]
pub struct Args {
    #[command(subcommand)]
    command: Option<Change>,
    /// A revision number or commit id
    #[arg(value_name = "REV")]
    revision: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args, Debug)]
struct Target {
    /// The repository; `global` for the rollouts of all subclusters [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

#[derive(clap::Subcommand, Debug)]
enum Change {
    /// Pause the rollout before its next ring
    ///
    /// A ring that fails still pins its services.
    #[command(after_help = "Examples:
  eccfg rollout pause")]
    Pause(Target),
    /// Continue the rollout after a pause
    #[command(after_help = "Examples:
  eccfg rollout resume")]
    Resume(Target),
    /// Stop, and roll the change back
    ///
    /// The affected services roll back at once, and stay pinned until you revert the commit or retry it. REV may also be a
    /// revision that is waiting for `eccfg confirm`, or is queued behind another rollout. Commits to other services go on.
    #[command(after_help = "Examples:
  eccfg rollout abort
  eccfg rollout abort 47")]
    Abort {
        /// The revision [default: all revisions of the running rollout, or else your own waiting commit]
        #[arg(value_name = "REV")]
        revision: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Roll pinned commits out again, as they are
    ///
    /// Use it if the cause of a failure was on a node, or after an abort or a missed confirmation. You need the permissions
    /// that these commits took. The command then waits like `eccfg commit`.
    #[command(after_help = "Examples:
  eccfg rollout retry
  eccfg rollout retry nginx")]
    Retry {
        /// Only the commits that this service is pinned for [default: all]
        service: Option<String>,
        #[command(flatten)]
        waiting: Waiting,
        #[command(flatten)]
        target: Target,
    },
    /// Advance to the next ring at once
    ///
    /// Neither waits for the nodes of the current ring nor counts their failures. Says whose commits it releases to
    /// which nodes. On a terminal, it asks before it releases a commit of another person.
    #[command(after_help = "Examples:
  eccfg rollout promote
  eccfg rollout promote 47")]
    Promote {
        /// Fail unless the running rollout brings this revision
        #[arg(value_name = "REV")]
        revision: Option<String>,
        #[command(flatten)]
        target: Target,
    },
}

/// One subcluster, as `--json` prints it.
#[derive(Serialize)]
struct RolloutJson<'a> {
    repo: &'a str,
    subcluster: &'a str,
    revision: u64,
    state: &'a str,
    reason: Option<&'a str>,
    rings: &'a [RolloutRing],
    nodes: BTreeMap<&'a str, &'a RolloutNode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    confirm_within: Option<HumanDuration>,
    /// The services that are pinned.
    #[serde(skip_serializing_if = "<[Stop]>::is_empty")]
    stops: &'a [Stop],
    /// The revisions of `global` that are on their way in the subcluster.
    #[serde(skip_serializing_if = "<[Rollout]>::is_empty")]
    global: &'a [Rollout],
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let (action, target) = match &args.command {
        None => (None, &args.target),
        Some(Change::Pause(target)) => (Some((RolloutAction::Pause, "paused")), target),
        Some(Change::Resume(target)) => (Some((RolloutAction::Resume, "resumed")), target),
        Some(Change::Abort { revision, target }) => {
            let revision = revision.as_deref().map(super::revision_number).transpose()?;
            let repo = cx.repo_or_outer(target.repo.as_deref(), wc.as_ref());
            let client = cx.connect(wc.as_ref(), Access::User).await?;
            let aborted = client.abort(&repo, revision).await?;
            return report(&aborted, &format!("The rollout of {repo} is aborted: no node keeps"), cx);
        }
        Some(Change::Retry { service, waiting, target }) => {
            let repo = cx.repo_or_outer(target.repo.as_deref(), wc.as_ref());
            let client = cx.connect(wc.as_ref(), Access::User).await?;
            let until = waiting.until(cx)?;
            let retried = client.retry_rollout(&repo, &RetryRequest { service: service.clone(), node: None }).await?;
            report(&retried, &format!("The next rollout of {repo} brings"), cx)?;
            if let Some(until) = until {
                wait::until_live(&client, &retried.revisions, until, cx).await?;
            }
            return Ok(0);
        }
        Some(Change::Promote { revision, target }) => {
            let revision = revision.as_deref().map(super::revision).transpose()?;
            let repo = cx.repo_or_outer(target.repo.as_deref(), wc.as_ref());
            let client = cx.connect(wc.as_ref(), Access::User).await?;
            return promote::run(&client, &repo, revision.as_ref(), cx).await;
        }
    };
    let repo = cx.repo_or_outer(target.repo.as_deref(), wc.as_ref());
    if let Some((action, done)) = action {
        let client = cx.connect(wc.as_ref(), Access::User).await?;
        client.change_rollout(&repo, action).await?;
        cx.ui.progress(format!("The rollout of {repo} is {done}"))?;
        return Ok(0);
    }
    let revision = args.revision.as_deref().map(shown_revision).transpose()?;
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let wants_stops = revision.is_none();
    let rollouts = read(&client, &repo, revision).await?;
    let is_json = cx.ui.json();
    let mut stops = Vec::new();
    if wants_stops {
        match client.stops(&repo).await {
            Err(error) if error.status() == Some(403) => cx.ui.note("the stops are hidden from this account"),
            answer => stops = answer?,
        }
    }
    let global = if wants_stops { pending_global(&client, &repo).await } else { Vec::new() };
    // Each document of `--json` stays one about the repository.
    for rollout in rollouts.iter().chain(global.iter().filter(|_| !is_json)) {
        let subclusters = subclusters_by_node(&client, rollout).await.unwrap_or_else(|_| {
            cx.ui.note("cannot read the list of nodes, so a node may be shown in several subclusters");
            BTreeMap::new()
        });
        for stage in &rollout.subclusters {
            show(rollout, stage, nodes_of(rollout, stage, &subclusters), &stops, &global, cx)?;
        }
    }
    if !is_json {
        show_stops(&stops, cx)?;
    }
    Ok(0)
}

/// Parses REV, which is also where a misspelt command arrives.
fn shown_revision(word: &str) -> Result<RevisionSpec, CommandError> {
    let commands = <Change as clap::Subcommand>::augment_subcommands(clap::Command::new("rollout"));
    match usage::suggestion(word, &usage::visible_commands(&commands)) {
        Some(hint) => Err(CommandError::usage(format!("unrecognized subcommand '{word}'"), hint)),
        None => super::revision(word),
    }
}

fn show_stops(stops: &[Stop], cx: &mut Context<'_>) -> Result<(), CommandError> {
    for stop in stops {
        cx.ui.line(format!("Pinned in {}: {}", stop.subcluster, stop.pinned))?;
        cx.ui.line(format!("  {}", describe(stop)))?;
        for line in stop.output.lines() {
            cx.ui.quoted_line(format!("    | {line}"))?;
        }
        let commits: Vec<String> = stop.commits.iter().map(ToString::to_string).collect();
        cx.ui.line(format!("  It holds back {}", with_commas(&commits)))?;
        cx.ui.line(format!("  To end it, {}", stop.remedy))?;
    }
    Ok(())
}

/// Says which revision has stopped, and why.
pub(super) fn describe(stop: &Stop) -> String {
    format!("r{} of {} has stopped: {}", stop.revision, stop.repo, one_line(&stop.reason))
}

/// Prints the revisions that a command has applied to, after the beginning of a sentence.
fn report(answer: &Aborted, beginning: &str, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if cx.ui.json() {
        cx.ui.json_document(answer)?;
    }
    let revisions =
        answer.revisions.iter().flat_map(|(repo, all)| all.iter().map(move |one| format!("r{one} of {repo}")));
    let names: Vec<String> = revisions.collect();
    let what = if names.is_empty() { "the change".to_owned() } else { names.join(", ") };
    cx.ui.progress(format!("{beginning} {what}"))?;
    Ok(0)
}

/// The rollout of a revision. Without one, the newest revision, after the one that it waits for.
async fn read(client: &ConfigClient, repo: &str, revision: Option<RevisionSpec>) -> Result<Vec<Rollout>, CommandError> {
    if let Some(revision) = revision {
        return Ok(vec![client.rollout(repo, &revision).await?]);
    }
    read_newest(client, repo, Extent::default()).await
}

async fn read_newest(client: &ConfigClient, repo: &str, extent: Extent<'_>) -> Result<Vec<Rollout>, CommandError> {
    // A server that lags behind would name an earlier revision.
    let head = client.confirmed_head(repo).await?;
    let newest = client.rollout_in(repo, &RevisionSpec::Number(head.revision), extent).await?;
    let first = newest.subclusters.iter().find_map(|stage| stage.behind);
    Ok(match first {
        Some(first) => vec![client.rollout_in(repo, &RevisionSpec::Number(first), extent).await?, newest],
        None => vec![newest],
    })
}

/// Returns the revisions of `global` that are on their way in a subcluster. An account may lack the permission to read
/// them.
async fn pending_global(client: &ConfigClient, subcluster: &str) -> Vec<Rollout> {
    if subcluster == GLOBAL {
        return Vec::new();
    }
    let extent = Extent { subcluster: Some(subcluster), ..Extent::default() };
    let mut rollouts = read_newest(client, GLOBAL, extent).await.unwrap_or_default();
    for rollout in &mut rollouts {
        rollout.subclusters.retain(|stage| stage.subcluster == subcluster && stage.state.is_underway());
    }
    rollouts.retain(|rollout| !rollout.subclusters.is_empty());
    rollouts
}

/// The servers keep the rings only while a rollout runs.
fn has_ended_without_rings(stage: &SubclusterRollout) -> bool {
    !stage.state.is_underway() && stage.rings.is_empty()
}

/// Looks up the subcluster of each node, if the rollout's rings do not settle that. Otherwise the result is empty.
async fn subclusters_by_node(
    client: &ConfigClient,
    rollout: &Rollout,
) -> Result<BTreeMap<String, String>, CommandError> {
    if rollout.nodes.is_empty()
        || rollout.subclusters.len() < 2
        || !rollout.subclusters.iter().any(has_ended_without_rings)
    {
        return Ok(BTreeMap::new());
    }
    Ok(client.nodes().await?.into_iter().map(|node| (node.name, node.subcluster)).collect())
}

fn has_in_ring(stage: &SubclusterRollout, node: &String) -> bool {
    stage.rings.iter().any(|ring| ring.nodes.contains(node))
}

fn is_outside_rings(rollout: &Rollout, node: &String) -> bool {
    !rollout.subclusters.iter().any(|stage| has_in_ring(stage, node))
}

/// A node whose subcluster is unknown counts for each one that it may belong to, so that no failure is left out.
fn nodes_of<'a>(
    rollout: &'a Rollout,
    stage: &SubclusterRollout,
    subclusters: &BTreeMap<String, String>,
) -> BTreeMap<&'a str, &'a RolloutNode> {
    let mut nodes = BTreeMap::new();
    for (name, node) in &rollout.nodes {
        let belongs = if has_ended_without_rings(stage) {
            is_outside_rings(rollout, name) && subclusters.get(name).is_none_or(|own| *own == stage.subcluster)
        } else {
            has_in_ring(stage, name)
        };
        if belongs {
            nodes.insert(name.as_str(), node);
        }
    }
    nodes
}

/// A subcluster is done only if a wait for the revision would succeed.
fn state_word(rollout: &Rollout, stage: &SubclusterRollout) -> String {
    match (stage.state, rollout.state) {
        (RolloutStage::Done, RolloutState::Unconfirmed) => "unconfirmed".to_owned(),
        (RolloutStage::Done, RolloutState::Running) if rollout.subclusters.len() == 1 => "running".to_owned(),
        (state, _) => state.to_string(),
    }
}

/// The state in a rollout's first line.
fn summary(rollout: &Rollout, stage: &SubclusterRollout, nodes: &BTreeMap<&str, &RolloutNode>) -> String {
    let unhealthy =
        verdict::Tally::of(rollout).unhealthy.iter().filter(|(name, _)| nodes.contains_key(name.as_str())).count();
    let failed = nodes.values().filter(|node| node.state.has_accepted() && node.failure.is_some()).count();
    match stage.state {
        RolloutStage::Done if nodes.values().any(|node| node.state.is_pending()) => "running".to_owned(),
        RolloutStage::Done | RolloutStage::Failed if unhealthy > 0 => {
            format!("not healthy on {unhealthy} of its nodes")
        }
        RolloutStage::Done if rollout.confirm_within.is_some() => "done, but not confirmed".to_owned(),
        RolloutStage::Done if failed > 0 => format!("done, but another change has failed on {failed} of its nodes"),
        state => state.to_string(),
    }
}

fn show(
    rollout: &Rollout,
    stage: &SubclusterRollout,
    nodes: BTreeMap<&str, &RolloutNode>,
    stops: &[Stop],
    global: &[Rollout],
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    if cx.ui.json() {
        let shown = RolloutJson {
            repo: &rollout.repo,
            subcluster: &stage.subcluster,
            revision: rollout.revision,
            state: &state_word(rollout, stage),
            reason: stage.reason.as_deref(),
            rings: &stage.rings,
            nodes,
            confirm_within: rollout.confirm_within,
            stops,
            global,
        };
        return Ok(cx.ui.json_document(&shown)?);
    }
    let at = if stage.subcluster == rollout.repo { String::new() } else { format!(" in {}", stage.subcluster) };
    let why = stage.reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let state = summary(rollout, stage, &nodes);
    let title = format!("Revision {} of {}{at} is {state}", rollout.revision, rollout.repo);
    let title = cx.ui.styled(Style::Bold, &title);
    cx.ui.line(format!("{title}{why}"))?;
    if let Some(queue) = verdict::queue(stage) {
        cx.ui.line(format!("  {queue}"))?;
    }
    if let Some(stop) = stage.stop.as_ref().filter(|_| stops.is_empty()) {
        cx.ui.line(format!("  {}; {}", stop.pinned, stop.remedy))?;
    }
    if matches!(stage.state, RolloutStage::Reverted | RolloutStage::Replaced) {
        // Its nodes have other revisions now.
        return Ok(());
    }
    if stage.changes.iter().any(|change| *change != rollout.revision) {
        let names: Vec<String> = stage.changes.iter().map(|change| format!("r{change}")).collect();
        cx.ui.line(format!("  Its rollout brings {}", names.join(", ")))?;
    }
    let width = stage.rings.iter().map(|ring| ring.name.len()).max().unwrap_or_default();
    for ring in &stage.rings {
        let with_agent = ring.nodes.iter().filter_map(|name| nodes.get(name.as_str()));
        let (mut count, mut healthy) = (0, 0);
        for node in with_agent {
            count += 1;
            healthy += usize::from(node.state == NodeHealth::Healthy);
        }
        let state = match ring.reached {
            true => format!("{healthy} of {count} healthy"),
            false => format!("{} to come", ring.nodes.len()),
        };
        cx.ui.line(format!("  {:width$}  [{}]  {state}", ring.name, bar(healthy, count)))?;
    }
    let mut listed: Vec<_> = rollout.nodes.iter().filter(|(name, _)| nodes.contains_key(name.as_str())).collect();
    listed.sort_by_key(|(_, node)| node.state == NodeHealth::Healthy);
    cx.ui.lines(verdict::node_lines(&listed).into_iter().chain(verdict::warnings_of(&listed)))?;
    for other in stage.unconfirmed.iter().filter(|other| **other != rollout.revision) {
        let option = super::confirm::repo_option(&rollout.repo, cx);
        cx.ui.note(format!("r{other} is rolled back unless `eccfg confirm {other}{option}` keeps it"));
    }
    if let Some(left) = rollout.confirm_within {
        let (revision, option) = (rollout.revision, super::confirm::repo_option(&rollout.repo, cx));
        cx.ui.note(if rollout.confirm_paused {
            format!("a restore or an upgrade has paused its confirmation: `eccfg confirm {revision}{option}` keeps it")
        } else {
            format!("it is rolled back in {left} unless `eccfg confirm {revision}{option}` keeps it")
        });
    }
    Ok(())
}

fn bar(done: usize, all: usize) -> String {
    let filled = (done * BAR).checked_div(all).unwrap_or(0);
    format!("{}{}", "#".repeat(filled), ".".repeat(BAR - filled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_is_full_only_when_all_are_healthy() {
        for (done, all, filled) in [(0, 0, 0), (0, 3, 0), (299, 300, 19), (300, 300, 20)] {
            assert_eq!(bar(done, all).matches('#').count(), filled, "{done} of {all}");
        }
    }
}
