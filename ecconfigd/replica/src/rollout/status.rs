//! What users see of a revision in a subcluster, and of its stops. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::name_lists::with_commas;
use ec_wire::text::printable;
use ec_wire::units::HumanDuration;
use ec_wire::verdict::RunningCommit;
use ec_wire::{RolloutRing, RolloutStage, StopCause, SubclusterRollout};

use super::confirm::{describe, underlying, waiting_in};
use super::subcluster::revision_in;
use crate::ahead::AheadRecord;
use crate::entry::{Cause, NodeName, RepoName, Revisions, Rollout, Stop, names_of, oldest};
use crate::error::Result;
use crate::revisions::history::why_reverted;
use crate::revisions::undoing::{not_undone, why_undone};
use crate::state::{State, View};

/// The state of a revision in the subclusters that get it.
pub(crate) fn stages(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
    // Once for all: it reads many records after an old revision.
    let reverted = match why_reverted(state, view, repo, revision)? {
        Some(why) => Some(why),
        None => why_undone(state, view, repo, revision)?,
    };
    let mut stages = BTreeMap::new();
    for name in view.targets.keys().filter(|name| repo.is_global() || *name == repo) {
        let case = Case { state, view, name, repo, revision };
        let mut stage = match &reverted {
            Some(why) => case.stage(RolloutStage::Reverted, Some(why.clone())),
            None => case.unreverted()?,
        };
        if stage.state.is_underway()
            && let Some(node) = held_node(state, view, name)?
        {
            stage.halted = true;
            stage.reason = Some(format!("{node} is ahead of the servers until `eccfg cluster new-epoch`"));
        }
        stages.insert(name.clone(), stage);
    }
    Ok(stages)
}

/// Returns a node that waits for a new epoch. No rollout of its subcluster goes on meanwhile.
fn held_node<'v>(state: &State, view: &'v View, subcluster: &RepoName) -> Result<Option<&'v NodeName>> {
    if view.rollout(subcluster).is_none() {
        return Ok(None);
    }
    for node in view.nodes.values().filter(|node| node.subcluster == *subcluster) {
        if AheadRecord::parse(state.report(&node.name, AheadRecord::NAME)?).is_held(view.epoch()) {
            return Ok(Some(&node.name));
        }
    }
    Ok(None)
}

/// A revision in one subcluster.
struct Case<'a> {
    state: &'a State,
    view: &'a View,
    name: &'a RepoName,
    repo: &'a RepoName,
    revision: u64,
}

impl Case<'_> {
    fn stage(&self, state: RolloutStage, reason: Option<String>) -> SubclusterRollout {
        let halted = state.is_underway() && self.is_halted();
        let unconfirmed_base = underlying(self.view, self.name, self.repo, self.revision).map(describe);
        SubclusterRollout { reason, halted, unconfirmed_base, ..SubclusterRollout::new(self.name.to_string(), state) }
    }

    /// A queued revert ends the rollout that it undoes, even a paused one. The leader first has to compare it.
    fn is_halted(&self) -> bool {
        let is_paused = |rollout: &Rollout| {
            rollout.paused_by.is_some() && self.revision <= revision_in(&rollout.compared, self.repo)
        };
        self.view.rollout(self.name).is_some_and(is_paused) || !self.view.frozen(self.name).is_empty()
    }

    fn unreverted(&self) -> Result<SubclusterRollout> {
        let mut stops = self.view.rollouts.get(self.name).into_iter().flat_map(|record| &record.stops);
        if let Some(stop) = stops.find(|stop| stop.holds(self.repo, self.revision)) {
            if stop.is_retried {
                return self.waiting();
            }
            let shown = shown(self.state, self.view, self.name, stop, true)?;
            return Ok(SubclusterRollout {
                stop: Some(shown),
                ..self.stage(RolloutStage::Stopped, Some(stop.reason()))
            });
        }
        // The revert of a correction gives the failed revision another try.
        if let Some(replacement) = self.state.replacement(self.name, self.repo, self.revision)?
            && why_undone(self.state, self.view, self.repo, replacement.by)?.is_none()
        {
            let reason = format!("{}; the nodes get its correction r{} instead", replacement.reason, replacement.by);
            return Ok(SubclusterRollout {
                corrected_by: Some(replacement.by),
                ..self.stage(RolloutStage::Replaced, Some(reason))
            });
        }
        let is_stable = self.revision <= revision_in(&self.view.targets[self.name].record.repos, self.repo);
        match self.view.rollout(self.name) {
            Some(rollout) if rollout.revisions().contains(&(self.repo.clone(), self.revision)) => self.running(rollout),
            _ if is_stable => Ok(self.stage(RolloutStage::Done, None)),
            Some(rollout) if self.revision <= revision_in(&rollout.to, self.repo) => self.running(rollout),
            _ => self.waiting(),
        }
    }

    fn running(&self, rollout: &Rollout) -> Result<SubclusterRollout> {
        let mut stage = match &rollout.paused_by {
            Some(by) => self.stage(RolloutStage::Paused, Some(format!("{by} has paused it"))),
            None => self.stage(RolloutStage::Running, remarks(rollout)),
        };
        for (at, ring) in rollout.rings.iter().enumerate() {
            stage.rings.push(RolloutRing {
                name: ring.name.clone(),
                reached: at <= rollout.newest(),
                hold: HumanDuration::from_millis(rollout.hold_ms(at)),
                nodes: ring.nodes.iter().map(ToString::to_string).collect(),
            });
        }
        let revisions = rollout.revisions();
        stage.hold_left = self.hold_left(rollout);
        stage.changes = revisions.iter().filter(|(repo, _)| repo == self.repo).map(|(_, revision)| *revision).collect();
        stage.unconfirmed = stage.changes.clone();
        stage.unconfirmed.retain(|change| waiting_in(self.view, self.repo, *change).is_some());
        stage.from = stage.changes.first().map(|oldest| oldest - 1);
        stage.running = commits(self.state, &revisions)?;
        Ok(stage)
    }

    fn waiting(&self) -> Result<SubclusterRollout> {
        let mut stage = self.stage(RolloutStage::Waiting, None);
        if let Some(rollout) = self.view.rollout(self.name) {
            let revisions = rollout.revisions();
            let newest: BTreeMap<&RepoName, u64> = revisions.iter().map(|(repo, revision)| (repo, *revision)).collect();
            let names: Vec<String> = newest.iter().map(|(repo, revision)| format!("{repo} {revision}")).collect();
            stage.reason = Some(format!("the rollout of {} comes first", names.join(", ")));
            stage.behind = newest.get(self.repo).copied();
            // Until the leader has compared it, the revision may restart that rollout.
            if self.revision <= revision_in(&rollout.compared, self.repo) {
                stage.running = commits(self.state, &revisions)?;
                let whole_hold = HumanDuration::from_millis(rollout.hold_ms(rollout.newest()));
                stage.ahead_hold_left =
                    rollout.paused_by.is_none().then(|| self.hold_left(rollout).unwrap_or(whole_hold));
            }
        }
        if let Some(repo) = self.view.frozen(self.name).first() {
            stage.reason = Some(format!("{repo} is in CONFLICT until `eccfg subcluster thaw {repo}`"));
        }
        Ok(stage)
    }

    fn hold_left(&self, rollout: &Rollout) -> Option<HumanDuration> {
        let left_ms = rollout.hold_end_ms()?.saturating_sub(self.view.clock_now_ms());
        Some(HumanDuration::from_secs(left_ms.div_ceil(1000)))
    }
}

/// Names the borrowed nodes, and the services that no node can test.
fn remarks(rollout: &Rollout) -> Option<String> {
    let ring = &rollout.rings[0].name;
    let mut remarks = Vec::new();
    for (service, node) in rollout.borrowed.iter() {
        let service = printable(service);
        remarks.push(format!("no node of the ring {ring} can test the change of {service}, so {node} joins it"));
    }
    for (service, nodes) in rollout.subjects().by_service() {
        if nodes.iter().all(|node| rollout.excused.contains(service, node)) {
            remarks.push(format!("the change of {} is untested, because no node can try it", printable(service)));
        }
    }
    (!remarks.is_empty()).then(|| remarks.join("; "))
}

fn commits(state: &State, revisions: &Revisions) -> Result<Vec<RunningCommit>> {
    let mut commits = Vec::new();
    for (repo, revision) in revisions {
        let author = state.revision(repo, *revision)?.map(|record| record.author).unwrap_or_default();
        commits.push(RunningCommit { repo: repo.to_string(), revision: *revision, author, own: false });
    }
    Ok(commits)
}

/// Returns the stops of all subclusters. Their reasons quote the output of nodes only where `may_quote`.
pub(crate) fn stops(state: &State, view: &View, may_quote: impl Fn(&RepoName) -> bool) -> Result<Vec<ec_wire::Stop>> {
    let mut all = Vec::new();
    for (name, record) in view.rollouts.iter() {
        for stop in &record.stops {
            all.push(shown(state, view, name, stop, may_quote(name))?);
        }
    }
    Ok(all)
}

fn shown(state: &State, view: &View, subcluster: &RepoName, stop: &Stop, may_quote: bool) -> Result<ec_wire::Stop> {
    let commits = commits(state, &stop.revisions)?;
    let suspect = stop.suspects.last().or(stop.revisions.last());
    let is_suspect = |commit: &&RunningCommit| {
        suspect.is_some_and(|(repo, revision)| repo.as_str() == commit.repo && *revision == commit.revision)
    };
    let RunningCommit { repo, revision, author, .. } = commits.iter().find(is_suspect).cloned().unwrap_or_default();
    let cause = match stop.cause {
        Cause::Failed { .. } | Cause::Unproven { .. } => StopCause::Failed,
        Cause::Silence { .. } => StopCause::Silence,
        Cause::Reverted { .. } => StopCause::Reverted,
        Cause::Aborted { .. } => StopCause::Aborted,
        Cause::Unconfirmed { .. } | Cause::CutOff { .. } => StopCause::Unconfirmed,
        Cause::Upgrade => StopCause::Upgrade,
    };
    let mut untouched = &stop.pins.subjects().nodes() - &stop.reached;
    if !stop.revoking.is_empty() {
        untouched.clear();
    }
    Ok(ec_wire::Stop {
        subcluster: subcluster.to_string(),
        repo,
        revision,
        author,
        cause,
        reason: if may_quote { stop.reason() } else { stop.summary() },
        output: match stop.failures.first() {
            Some(failure) if may_quote => failure.output.clone(),
            _ => String::new(),
        },
        failed: stop.failures.iter().map(|failure| failure.node.to_string()).collect(),
        untouched: untouched.iter().map(ToString::to_string).collect(),
        pinned: describe_pins(stop),
        remedy: remedy(state, view, subcluster, stop)?,
        commits,
        returning: stop.returning.is_some(),
    })
}

/// Says how a person ends a stop.
fn remedy(state: &State, view: &View, subcluster: &RepoName, stop: &Stop) -> Result<String> {
    // With several subclusters, the reader's working copy may be that of another one.
    let is_usual = |repo: &RepoName| view.targets.len() == 1 && repo == subcluster;
    let option = |repo: &RepoName| if is_usual(repo) { String::new() } else { format!(" --repo {repo}") };
    let retry = format!("`eccfg rollout retry{}`", option(subcluster));
    let mut reverts = Vec::new();
    for (repo, revision) in not_undone(state, view, &stop.suspects)?.iter().rev() {
        reverts.push(format!("`eccfg revert --commit r{revision}{}`", option(repo)));
    }
    let revert = reverts.join(" and ");
    Ok(match &stop.cause {
        Cause::Reverted { .. } => "the next rollout brings the revert".to_owned(),
        _ if reverts.is_empty() => format!("send the remaining changes with {retry}"),
        _ if !stop.suspects.is_disjoint(&stop.revoking) => format!(
            "commit a fix, because a revert would give back the access that {} takes away; if the change is not the cause, \
             run {retry}",
            names_of(stop.suspects.intersection(&stop.revoking).map(|(repo, revision)| (repo, revision)))
        ),
        cause if cause.needs_decision() => format!("run {revert}, or send the change again with {retry}"),
        _ => format!("commit a fix, or run {revert}; if the change is not the cause, run {retry}"),
    })
}

/// Such as `nginx stays at r7 on all nodes`.
fn describe_pins(stop: &Stop) -> String {
    let removals = names_of(stop.revoking.iter().map(|(repo, revision)| (repo, revision)));
    let kept =
        format!("the nodes keep its logins, because a rollback would give back the access that {removals} takes away");
    if stop.pins.is_empty() && stop.is_live_in_logins {
        return kept;
    }
    if stop.pins.is_empty() {
        return "no node gets the change".to_owned();
    }
    let subjects = stop.pins.subjects();
    let services: Vec<String> = subjects.by_service().map(|(service, _)| printable(service)).collect();
    let verb = if services.len() == 1 { "stays" } else { "stay" };
    let mut revisions = Vec::new();
    for (repo, head) in oldest(stop.pins.iter().map(|(_, _, pin)| pin)) {
        let of = if repo.is_global() { " of global" } else { "" };
        revisions.push(format!("r{}{of}", head.revision));
    }
    let nodes: BTreeSet<NodeName> = subjects.nodes();
    let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    let place = if stop.is_local() || names.len() == 1 { with_commas(&names) } else { "all nodes".to_owned() };
    let exception = if stop.is_live_in_logins {
        format!(", but {kept}")
    } else if stop.revoking.is_empty() {
        String::new()
    } else {
        ", but the removal of access goes on".to_owned()
    };
    format!("{} {verb} at {} on {place}{exception}", with_commas(&services), revisions.join(" and "))
}

/// Numbers of subclusters, for metrics.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) running: i64,
    pub(crate) stopped: i64,
}

impl Figures {
    pub(crate) fn of(view: &View) -> Self {
        let mut figures = Self::default();
        for record in view.rollouts.values() {
            figures.running += i64::from(record.running.is_some());
            figures.stopped += i64::from(!record.stops.is_empty());
        }
        figures
    }
}
