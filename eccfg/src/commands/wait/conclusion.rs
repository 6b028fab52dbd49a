//! Turns what has become of revisions into the output and the exit status of a command.

use ec_wire::name_lists::with_commas;
use ec_wire::remedies::remedy_for;
use ec_wire::verdict::{self, Tally};
use ec_wire::{FailureCause, NodeHealth, Rollout, RolloutNode, RolloutStage, RolloutState, Stop, SubclusterRollout};

use super::Until;
use crate::commands::rollout::describe;
use crate::context::Context;
use crate::error::CommandError;

/// Prints the result. An error names the nodes that are not healthy.
pub(crate) fn conclude(mut rollouts: Vec<Rollout>, until: Until<'_>, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for rollout in &mut rollouts {
        leave_out_absent(rollout, cx)?;
    }
    conclude_for(Origin::Cluster, &rollouts, until, cx)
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
pub(crate) enum Origin {
    Cluster,
    Source,
}

pub(crate) fn conclude_for(
    origin: Origin,
    rollouts: &[Rollout],
    until: Until<'_>,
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
            let hint =
                verdict::duty(rollout).or(waiting.ahead_hold_left.map(|_| verdict::ways_out(&waiting.subcluster)));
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
        return rollouts.iter().try_for_each(|rollout| require_live(origin, rollout, until));
    };
    let hint = hint(origin, rollouts, first, node);
    Err(CommandError::Unhealthy { message: messages.join("; "), nodes, hint })
}

/// Returns the error for a revision that a stop holds back.
fn stopped(origin: Origin, rollout: &Rollout, stop: &Stop) -> CommandError {
    let mut failed = Tally::of(rollout).unhealthy;
    failed.retain(|(_, node)| node.state == NodeHealth::Failed);
    let nodes = if failed.is_empty() { vec![describe(stop)] } else { verdict::with_untouched(rollout, &failed) };
    let hint = match origin {
        Origin::Cluster => stop.remedy.clone(),
        Origin::Source => "correct or revert it in the source, or deploy it again with --retry".to_owned(),
    };
    let message = format!("revision {} of {} has stopped: {}", rollout.revision, rollout.repo, stop.pinned);
    CommandError::Unhealthy { message, nodes, hint }
}

/// Fails for a revision whose rollout has not ended or needs a person, and says what it waits for.
fn require_live(origin: Origin, rollout: &Rollout, until: Until<'_>) -> Result<(), CommandError> {
    let Rollout { repo, revision, .. } = rollout;
    let is_enough = until.first_ring && rollout.state == RolloutState::Running;
    // A deployment lists the earlier ones that its job has to confirm too.
    let confirms_all =
        origin == Origin::Source && until.wants_confirmation && rollout.state == RolloutState::Unconfirmed;
    if is_enough || confirms_all || verdict::is_live(rollout, until.wants_confirmation) {
        return Ok(());
    }
    let message = match rollout.subclusters.iter().find(|stage| stage.state.is_underway() || stage.state.is_lost()) {
        Some(stage) => {
            let at = if stage.subcluster == *repo { String::new() } else { format!(" in {}", stage.subcluster) };
            let why = obstacle(stage).map(|why| format!(": {why}")).unwrap_or_default();
            format!("the rollout of revision {revision} of {repo}{at} is {}{why}", stage.state)
        }
        None if rollout.state == RolloutState::Unconfirmed => {
            format!("revision {revision} of {repo} is rolled back unless it is confirmed")
        }
        // A deployment has its own rules for absent nodes.
        None => return Ok(()),
    };
    let hint =
        verdict::duty(rollout).unwrap_or(format!("`eccfg rollout {revision} --repo {repo}` shows how far it is"));
    Err(CommandError::failed(message).or_hint(&hint))
}

/// Says what keeps a rollout from its end, beside its nodes.
pub(super) fn obstacle(stage: &SubclusterRollout) -> Option<String> {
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

/// Whether further nodes are going to get the revision, unless an operator or a failure prevents it.
fn has_rings_to_come(rollout: &Rollout) -> bool {
    rollout.subclusters.iter().any(|stage| match stage.state {
        RolloutStage::Running | RolloutStage::Paused => stage.rings.iter().any(|ring| !ring.reached),
        RolloutStage::Waiting => true,
        _ => false,
    })
}
