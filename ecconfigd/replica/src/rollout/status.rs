//! What users see of a revision in a subcluster with rollouts.

use std::collections::BTreeMap;

use ec_wire::units::HumanDuration;
use ec_wire::verdict::RunningCommit;
use ec_wire::{RolloutRing, RolloutStage, SubclusterRollout};

use super::blame::Case;
use super::confirm::{self, confirm_within};
use super::step::is_blocked;
use super::timers::hold_end_ms;
use super::{affected_nodes, corrections, stop_reasons};
use crate::entry::{Head, Phase, RepoName, RevertRecord, RevisionRecord, Rollout};
use crate::error::{Error, Result};
use crate::revisions::changes::undone_during_pause;
use crate::revisions::history::{counts_at, open_changes, why_reverted};
use crate::revisions::undoing;
use crate::state::{State, View};

/// The state of a revision in the subclusters that get it: in those with rollouts, and in all if it is one of `global`,
/// was reverted, or a revert waits for an operator. Also in those where it has failed and was corrected. Blocks.
pub fn stages(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
    // Once for all: it reads many records after an old revision.
    let reverted = match why_reverted(state, view, repo, revision).map_err(Error::internal)? {
        Some(why) => Some(stop_reasons::expand(state, view, repo, revision, why)?),
        None => undoing::why_undone(state, view, repo, revision)?,
    };
    let concerned = view.targets.keys().filter(|name| repo.is_global() || *name == repo);
    let is_special = |name| reverted.is_some() || obstacle(view, name).is_some();
    let shown = concerned.filter(|name| repo.is_global() || is_special(name) || view.rollouts.contains_key(*name));
    let mut stages = BTreeMap::new();
    for name in shown {
        let newest = view.rollouts.get(name).and_then(|record| record.newest.as_ref());
        let stopped =
            newest.filter(|rollout| matches!(rollout.phase, Phase::Stopped { .. }) && rollout.brings(repo, revision));
        let is_spared = match stopped {
            Some(rollout) if !counts_at(state, view, repo, revision, rollout.range(repo).1)? => true,
            Some(rollout) => reverted.is_none() && begins_again(state, view, name, rollout, (repo, revision))?,
            None => false,
        };
        let mut stage = status(view, name, repo, revision, reverted.clone(), is_spared);
        if matches!(stage.state, RolloutStage::Running | RolloutStage::Paused)
            && let Some(rollout) = newest
        {
            let changes = open_changes(state, view, repo, rollout.range(repo)).map_err(Error::internal)?;
            stage.changes = changes.iter().map(|change| change.revision).collect();
            stage.unconfirmed =
                stage.changes.iter().copied().filter(|change| confirm_within(view, repo, *change).is_some()).collect();
            stage.from = Some(rollout.range(repo).0);
        }
        if stage.state == RolloutStage::Waiting && undone_during_pause(state, view, name, repo, revision)?.is_some() {
            let reason = Some("it reverts a paused commit, and needs no rollout".to_owned());
            stage = SubclusterRollout { state: RolloutStage::Done, reason, behind: None, blocked: false, ..stage };
        }
        if let Some(rollout) = newest.filter(|rollout| rollout.is_running()) {
            add_running(&mut stage, &Case { state, view, subcluster: name, rollout })?;
        }
        stages.insert(name.clone(), stage);
    }
    if reverted.is_none() {
        stages.extend(corrections::stages(state, view, repo, revision)?);
    }
    Ok(stages)
}

/// Adds the commits of the running rollout to a stage that belongs to it, or is queued behind it.
fn add_running(stage: &mut SubclusterRollout, case: &Case<'_>) -> Result<()> {
    let Case { state, view, rollout, .. } = *case;
    let is_queued = stage.state == RolloutStage::Waiting && case.why_replaced()?.is_none();
    if !is_queued && !matches!(stage.state, RolloutStage::Running | RolloutStage::Paused) {
        return Ok(());
    }
    for repo in rollout.target.repos.keys() {
        for RevisionRecord { revision, author, .. } in open_changes(state, view, repo, rollout.range(repo))? {
            stage.running.push(RunningCommit { repo: repo.to_string(), revision, author, own: false });
        }
    }
    if is_queued && rollout.phase == Phase::Running {
        let whole_hold = HumanDuration::from_millis(rollout.rings[rollout.active() - 1].hold_ms);
        stage.ahead_hold_left = Some(hold_left(view, rollout).unwrap_or(whole_hold));
    }
    Ok(())
}

/// Whether the next rollout brings a revision that was not reverted when its rollout stopped.
fn begins_again(
    state: &State,
    view: &View,
    subcluster: &RepoName,
    stopped: &Rollout,
    (repo, revision): (&RepoName, u64),
) -> Result<bool> {
    let is_owed = view.reverts.reverts.iter().any(|revert| revert.includes(repo, revision));
    let is_behind = view.targets[subcluster].record.repos != view.target_heads(subcluster);
    let undone = undoing::undone_later(state, view, repo, stopped.range(repo))?;
    Ok(is_behind && !is_owed && undone.iter().all(|(undone, _)| *undone != revision))
}

/// `reverted` says why the cluster has reverted the revision, or which user has.
/// `is_spared`: its rollout has stopped, but that has not reverted it.
fn status(
    view: &View,
    subcluster: &RepoName,
    repo: &RepoName,
    revision: u64,
    reverted: Option<String>,
    is_spared: bool,
) -> SubclusterRollout {
    let owed = view
        .reverts
        .reverts
        .iter()
        .filter(|revert| revert.includes(repo, revision))
        .find_map(why_blocked)
        .filter(|_| reverted.is_none());
    let Some(record) = view.rollouts.get(subcluster) else {
        // All nodes get a revision at once.
        let (state, rings) = match reverted {
            Some(_) => (RolloutStage::Reverted, Vec::new()),
            None if owed.is_some() => (RolloutStage::Stopped, vec![all_nodes(view, subcluster)]),
            None => (RolloutStage::Done, vec![all_nodes(view, subcluster)]),
        };
        let blocked = owed.is_some();
        let reason = reverted.or(owed).or_else(|| obstacle(view, subcluster));
        let subcluster = subcluster.to_string();
        return SubclusterRollout {
            subcluster,
            state,
            reason,
            behind: None,
            blocked,
            at_once: true,
            rings,
            hold_left: None,
            changes: Vec::new(),
            unconfirmed: Vec::new(),
            from: None,
            corrected_by: None,
            running: Vec::new(),
            ahead_hold_left: None,
        };
    };
    let newest = record.newest.as_ref();
    // The next rollout brings a revision together with its revert.
    let is_its = |rollout: &&Rollout| rollout.brings(repo, revision) && !(rollout.is_running() && reverted.is_some());
    let its = newest.filter(is_its).filter(|_| !is_spared);
    let everywhere = view.targets.get(subcluster).and_then(|target| target.record.repos.get(repo));
    let is_everywhere = everywhere.is_some_and(|head: &Head| head.revision >= revision);
    let joined = its.and_then(|rollout| affected_nodes::describe(affected_nodes::of(view, subcluster, rollout)?));
    let (stage, reason) = match (its.map(|rollout| &rollout.phase), reverted) {
        (Some(Phase::Running), _) => {
            (RolloutStage::Running, its.and_then(|rollout| awaited_elsewhere(view, rollout, repo)).or(joined))
        }
        (Some(Phase::Paused { by }), _) => (RolloutStage::Paused, Some(format!("{by} has paused it"))),
        (Some(Phase::Stopped { why }), _) if is_blocked(view, subcluster) => {
            (RolloutStage::Stopped, Some(obstacle(view, subcluster).unwrap_or_else(|| why.clone())))
        }
        (Some(Phase::Stopped { why }), _) => (RolloutStage::Reverted, Some(why.clone())),
        (_, Some(why)) => (RolloutStage::Reverted, Some(why)),
        _ if is_everywhere && owed.is_some() => (RolloutStage::Stopped, owed),
        _ if is_everywhere => (RolloutStage::Done, joined),
        _ => (RolloutStage::Waiting, waits_for(view, subcluster, newest)),
    };
    let rings = its.map(|rollout| rings(view, subcluster, rollout)).unwrap_or_default();
    let running = newest.filter(|rollout| stage == RolloutStage::Waiting && rollout.is_running());
    let behind = running.map(|rollout| rollout.range(repo)).filter(|(after, upto)| after < upto).map(|(_, upto)| upto);
    let is_over = matches!(stage, RolloutStage::Done | RolloutStage::Reverted);
    let blocked = !is_over && obstacle(view, subcluster).is_some();
    SubclusterRollout {
        subcluster: subcluster.to_string(),
        state: stage,
        reason,
        behind,
        blocked,
        at_once: false,
        rings,
        hold_left: its.filter(|rollout| rollout.is_running()).and_then(|rollout| hold_left(view, rollout)),
        changes: Vec::new(),
        unconfirmed: Vec::new(),
        from: None,
        corrected_by: None,
        running: Vec::new(),
        ahead_hold_left: None,
    }
}

/// Names the commit to the other repository for whose confirmation a rollout waits.
fn awaited_elsewhere(view: &View, rollout: &Rollout, repo: &RepoName) -> Option<String> {
    let awaited = confirm::owed_by_last_ring(view, rollout).filter(|awaited| !awaited.revisions.contains_key(repo))?;
    Some(format!("its end waits for the confirmation of {}", confirm::describe(awaited)))
}

fn hold_left(view: &View, rollout: &Rollout) -> Option<HumanDuration> {
    let left_ms = hold_end_ms(rollout)?.saturating_sub(view.clock_now_ms());
    Some(HumanDuration::from_secs(left_ms.div_ceil(1000)))
}

/// Why the revert waits that blocks a subcluster.
fn obstacle(view: &View, subcluster: &RepoName) -> Option<String> {
    let concerns = |revert: &&RevertRecord| revert.ranges.keys().any(|repo| repo == subcluster || repo.is_global());
    view.reverts.reverts.iter().filter(concerns).find_map(why_blocked)
}

/// Why a revert waits for an operator, and what to do. `None` if it does not.
pub fn why_blocked(revert: &RevertRecord) -> Option<String> {
    let obstacle = &revert.obstacle.as_ref()?.why;
    let name = |(repo, (after, upto)): (&RepoName, &(u64, u64))| match upto - after {
        1 => format!("r{upto} of {repo}"),
        _ => format!("r{} to r{upto} of {repo}", after + 1),
    };
    let revisions = revert.ranges.iter().map(name).collect::<Vec<_>>().join(" and ");
    let why = &revert.why;
    Some(format!(
        "{revisions} cannot be reverted: {obstacle}. Fix it with a commit, then `eccfg rollout resume`. {why}"
    ))
}

fn waits_for(view: &View, subcluster: &RepoName, newest: Option<&Rollout>) -> Option<String> {
    if let Some(why) = obstacle(view, subcluster) {
        return Some(why);
    }
    if let Some(repo) = view.frozen(subcluster).first() {
        return Some(format!("{repo} is in CONFLICT until `eccfg subcluster thaw {repo}`"));
    }
    if let Some(by) = view.carried_pause(subcluster) {
        return Some(format!("{by} has paused the rollouts until `eccfg rollout resume --repo {subcluster}`"));
    }
    let running = newest.filter(|rollout| rollout.is_running())?;
    let bringing = running.target.repos.iter().filter(|(repo, head)| running.brings(repo, head.revision));
    let revisions: Vec<String> = bringing.map(|(repo, head)| format!("{repo} {}", head.revision)).collect();
    Some(format!("the rollout of {} comes first", revisions.join(", ")))
}

/// The only ring of a subcluster without a policy.
fn all_nodes(view: &View, subcluster: &RepoName) -> RolloutRing {
    let nodes = view.nodes.values().filter(|node| node.subcluster == *subcluster);
    let nodes = nodes.map(|node| node.name.to_string()).collect();
    RolloutRing { name: "all".into(), reached: true, hold: HumanDuration::default(), nodes }
}

fn rings(view: &View, subcluster: &RepoName, rollout: &Rollout) -> Vec<RolloutRing> {
    let shown = rollout.rings.iter().enumerate().map(|(index, ring)| RolloutRing {
        name: ring.name.clone(),
        reached: index < rollout.active(),
        hold: HumanDuration::from_millis(ring.hold_ms),
        nodes: Vec::new(),
    });
    let mut rings: Vec<RolloutRing> = shown.collect();
    for node in view.nodes.values().filter(|node| node.subcluster == *subcluster) {
        rings[rollout.ring_of(&node.name)].nodes.push(node.name.to_string());
    }
    rings
}

/// Numbers for metrics.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) running: i64,
    pub(crate) stopped: i64,
    pub(crate) blocked_reverts: i64,
}

impl Figures {
    pub(crate) fn of(view: &View) -> Self {
        let mut figures = Self::default();
        for rollout in view.rollouts.values().filter_map(|record| record.newest.as_ref()) {
            figures.running += i64::from(rollout.is_running());
            figures.stopped += i64::from(matches!(rollout.phase, Phase::Stopped { .. }));
        }
        let blocked = view.reverts.reverts.iter().filter(|revert| revert.obstacle.is_some());
        figures.blocked_reverts = blocked.map(|_| 1).sum();
        figures
    }
}
