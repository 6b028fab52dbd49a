//! Follows revisions on the nodes, until they are live or something is in the way.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_daemon::client::Incoming;
use ec_wire::units::HumanDuration;
use ec_wire::verdict::{self, Tally};
use ec_wire::{ClientError, NodeHealth, RevisionSpec, Rollout, RolloutStage, RolloutState, SubclusterRollout};
use tokio::time::Instant;

use super::activity::Activity;
use super::conclude;
use crate::client::{ConfigClient, Extent};
use crate::context::Context;
use crate::error::CommandError;

/// How long a wait lasts while no server answers, or the rollout does not advance.
pub(crate) const PATIENCE: Duration = Duration::from_mins(2);
/// In the place of no timeout.
const ENDLESS: Duration = Duration::from_hours(365 * 24);
const LAST_ANSWER: Duration = Duration::from_secs(5);
const VARIABLE: &str = "ECCFG_WAIT";

/// The options of each command that begins a rollout.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Waiting {
    /// Do not wait until the nodes run the change [env: ECCFG_WAIT=no]
    #[arg(long, conflicts_with_all = ["wait", "first_ring", "timeout", "allow_absent"])]
    no_wait: bool,
    /// Wait for the nodes even with ECCFG_WAIT=no
    #[arg(long)]
    wait: bool,
    /// Wait only for the nodes of the first ring, and not for its hold
    #[arg(long)]
    first_ring: bool,
    /// Stop waiting after this long [default: never while the rollout advances]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
    /// Do not fail for a node that was unreachable before the change, if other nodes have proven it
    #[arg(long)]
    allow_absent: bool,
}

impl Waiting {
    /// Whether the user has given one of the options.
    pub(crate) fn is_given(&self) -> bool {
        self.no_wait || self.wait || self.first_ring || self.timeout.is_some() || self.allow_absent
    }

    /// Returns the wait that begins now, if the user wants one.
    pub(crate) fn until(&self, cx: &Context<'_>) -> Result<Option<Until<'static>>, CommandError> {
        let is_default = match cx.environment.text(VARIABLE) {
            None | Some("yes") => true,
            Some("no") => false,
            Some(_) => {
                return Err(CommandError::usage(format!("{VARIABLE} must be yes or no"), "correct it, or unset it"));
            }
        };
        let extent = Extent { absence: self.allow_absent, ..Extent::default() };
        let waits = self.wait || self.first_ring || (is_default && !self.no_wait);
        Ok(waits.then(|| Until { first_ring: self.first_ring, ..Until::new(self.timeout, extent) }))
    }
}

/// How far, and how long, a revision is followed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Until<'a> {
    pub(crate) first_ring: bool,
    /// The command has asked for a confirmation itself, so its user knows that one is due.
    pub(crate) wants_confirmation: bool,
    pub(crate) extent: Extent<'a>,
    pub(crate) deadline: Option<Instant>,
}

impl<'a> Until<'a> {
    pub(crate) fn new(timeout: Option<HumanDuration>, extent: Extent<'a>) -> Self {
        let deadline = timeout.map(|timeout| Instant::now() + timeout.get().min(ENDLESS));
        Self { first_ring: false, wants_confirmation: false, extent, deadline }
    }

    fn is_reached(self, rollout: &Rollout) -> bool {
        rollout.state != RolloutState::Running || (self.first_ring && verdict::has_ring_ended(rollout))
    }
}

/// Follows revisions that roll out together, and prints the result.
pub(crate) async fn until_live(
    client: &ConfigClient,
    revisions: &BTreeMap<String, Vec<u64>>,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let rollouts = follow_together(client, revisions, until, cx).await?;
    conclude(rollouts, until, cx)
}

/// Returns the result of the newest of some revisions in each repository, and of the others that have stopped.
pub(crate) async fn follow_together(
    client: &ConfigClient,
    revisions: &BTreeMap<String, Vec<u64>>,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<Vec<Rollout>, CommandError> {
    let mut rollouts = Vec::new();
    for (repo, all) in revisions {
        let Some(newest) = all.iter().max() else { continue };
        rollouts.push(until_done(client, repo, &RevisionSpec::Number(*newest), until, cx).await?);
        // The newest may have passed without an earlier one.
        for earlier in all.iter().filter(|revision| *revision != newest) {
            let rollout = client.rollout(repo, &RevisionSpec::Number(*earlier)).await?;
            if rollout.subclusters.iter().any(|stage| stage.stop.is_some()) {
                rollouts.push(rollout);
            }
        }
    }
    Ok(rollouts)
}

/// Follows one revision after the other. `rollouts` has what is known, also after an error.
pub(crate) async fn until_all_done(
    client: &ConfigClient,
    revisions: &[(&str, u64)],
    until: Until<'_>,
    rollouts: &mut Vec<Rollout>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    for (repo, revision) in revisions {
        rollouts.push(until_done(client, repo, &RevisionSpec::Number(*revision), until, cx).await?);
    }
    Ok(())
}

/// Follows a revision until it has a result, or until the deadline. Prints its healthy nodes.
pub(crate) async fn until_done(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<Rollout, CommandError> {
    tokio::select! {
        rollout = follow(client, repo, revision, until, cx) => rollout,
        Ok(()) = tokio::signal::ctrl_c() => {
            let hint = format!(
                "`eccfg wait {revision} --repo {repo}` follows it, and `eccfg rollout abort --repo {repo}` rolls it back"
            );
            Err(CommandError::failed("interrupted; the rollout goes on").or_hint(&hint))
        }
    }
}

async fn follow(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    until: Until<'_>,
    cx: &mut Context<'_>,
) -> Result<Rollout, CommandError> {
    let mut events = client.rollout_events(repo, revision, until.extent);
    let mut newest: Option<Rollout> = None;
    let mut last_error = None;
    let mut activity = Activity::new();
    let mut printed = BTreeMap::new();
    // An earlier revision may have used all of the time. The state of this one is still wanted.
    let mut deadline = match until.deadline {
        Some(deadline) if deadline <= Instant::now() => Instant::now() + LAST_ANSWER,
        deadline => deadline.unwrap_or(Instant::now() + PATIENCE),
    };
    while newest.as_ref().is_none_or(|rollout| !until.is_reached(rollout)) {
        let next = activity.show_until(events.next(), newest.as_ref(), cx.ui);
        let Ok(incoming) = tokio::time::timeout_at(deadline, next).await else { break };
        let event = match incoming? {
            Incoming::Connected => continue,
            Incoming::Lost(error) => {
                deadline = until.deadline.unwrap_or(deadline.min(Instant::now() + PATIENCE));
                last_error = Some(error);
                continue;
            }
            Incoming::Event(event) => event,
        };
        let rollout: Rollout = serde_json::from_str(&event.data)
            .map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))?;
        deadline = until.deadline.unwrap_or(Instant::now() + if advances(&rollout) { ENDLESS } else { PATIENCE });
        // Elsewhere the output must not depend on the speed of the nodes.
        if cx.ui.out_is_terminal() {
            print_passed(&rollout, &mut printed, cx)?;
        }
        newest = Some(rollout);
    }
    let newest = newest.ok_or_else(|| unanswered(last_error))?;
    print_nodes(&newest, |_| true, &mut printed, cx)?;
    Ok(newest)
}

/// Whether a timeout of the servers or of an agent is going to end what the revision waits for.
fn advances(rollout: &Rollout) -> bool {
    // A node may reboot, and a service may recover.
    let is_awaited =
        |state: NodeHealth| state.is_pending() || matches!(state, NodeHealth::Silent | NodeHealth::Degraded);
    let is_busy = rollout.nodes.values().any(|node| is_awaited(node.state));
    let goes_on = |stage: &SubclusterRollout| match stage.state {
        RolloutStage::Running => is_busy || stage.hold_left.is_some(),
        RolloutStage::Waiting => stage.reason.is_some(),
        _ => false,
    };
    rollout.subclusters.iter().any(goes_on)
}

pub(super) fn unanswered(last_error: Option<ClientError>) -> CommandError {
    last_error.map_or_else(|| CommandError::failed("no server has answered in time"), CommandError::from)
}

/// Prints the nodes of the rings that have passed, or hold.
fn print_passed(
    rollout: &Rollout,
    printed: &mut BTreeMap<String, NodeHealth>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let mut passed = Vec::new();
    for stage in &rollout.subclusters {
        let reached = stage.rings.iter().filter(|ring| ring.reached).count();
        let ended = if stage.hold_left.is_some() { reached } else { reached.saturating_sub(1) };
        passed.extend(stage.rings.iter().take(ended).flat_map(|ring| &ring.nodes));
    }
    print_nodes(rollout, |name| passed.contains(&name), printed, cx)
}

/// The error names the nodes that are not healthy, so that a failure is printed once.
fn print_nodes(
    rollout: &Rollout,
    has_ended: impl Fn(&String) -> bool,
    printed: &mut BTreeMap<String, NodeHealth>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Tally { healthy, by_hand, .. } = Tally::of(rollout);
    let mut ended = [healthy, by_hand].concat();
    ended.retain(|(name, node)| has_ended(name) && printed.insert((*name).clone(), node.state) != Some(node.state));
    for line in verdict::node_lines(&ended) {
        cx.ui.progress(line)?;
    }
    Ok(cx.ui.flush()?)
}
