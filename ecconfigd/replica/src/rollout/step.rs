//! The leader's next step: what the records of rollouts have to become.

use config_documents::schema::rollout_policy::RolloutPolicy;

use super::assessment::{Assessment, Assessor};
use super::excuses::{Baseline, Outages};
use super::observation::{Observations, Observed};
use super::proof;
use super::subcluster::{Subcluster, revision_in};
use crate::entry::{
    ActorRecord, AuditEvent, AuditOutcome, Author, Cause, NodeName, Op, RepoName, Revisions, Rollout, RolloutsRecord,
    Stop, names_of,
};
use crate::error::Result;
use crate::revisions::trees::policy_at;
use crate::revisions::undoing::undone_later;
use crate::state::{State, View};

/// Says whether a client could have committed these revisions. Blocks.
pub(crate) type MayKeep<'a> = &'a dyn Fn(ActorRecord, &Revisions) -> bool;

/// Something that the leader has to do.
#[derive(Debug)]
pub(crate) enum Work {
    /// Propose these operations as one entry. They are refused if something has changed meanwhile.
    Propose(Vec<Op>),
    /// Have these nodes probe their services. The next rollout of their subcluster waits for the result.
    Probe(RepoName, Vec<NodeName>),
}

/// Whether there may be something to do, from the view alone.
pub(crate) fn is_due(view: &View) -> bool {
    let has_work = |(name, record): (&RepoName, &std::sync::Arc<RolloutsRecord>)| {
        !record.unconfirmed.is_empty() || has_newcomer(view, name, record)
    };
    view.rollouts.keys().any(|name| needs_nodes(view, name)) || view.rollouts.iter().any(has_work)
}

/// Whether it depends on what the nodes of a subcluster report.
pub(crate) fn needs_nodes(view: &View, name: &RepoName) -> bool {
    let Some(record) = view.rollouts.get(name) else { return false };
    record.running.is_some() || record.inherited.is_some() || is_returning(record) || is_about_to_begin(view, name)
}

/// Whether the leader is about to begin a rollout in a subcluster, as right after a commit.
pub(crate) fn is_about_to_begin(view: &View, name: &RepoName) -> bool {
    let Some(record) = view.rollouts.get(name) else { return false };
    let is_behind = view.targets[name].record.repos != view.target_heads(name);
    let has_work = is_behind || record.stops.iter().any(|stop| stop.is_retried);
    has_work && record.running.is_none() && view.frozen(name).is_empty()
}

/// Whether the leader has yet to find out if the newest commits restart the running rollout.
pub(crate) fn is_about_to_compare(view: &View, name: &RepoName) -> bool {
    let Some(record) = view.rollouts.get(name) else { return false };
    let is_behind = record.running.as_ref().is_some_and(|rollout| rollout.compared != view.target_heads(name));
    is_behind && !is_returning(record) && view.frozen(name).is_empty()
}

fn is_returning(record: &RolloutsRecord) -> bool {
    record.stops.iter().any(|stop| stop.returning.is_some())
}

/// Whether a node has named its services since a stop was made.
fn has_newcomer(view: &View, name: &RepoName, record: &RolloutsRecord) -> bool {
    let own =
        || view.declarations.keys().filter(|node| view.nodes.get(*node).is_some_and(|known| known.subcluster == *name));
    record.stops.iter().any(|stop| !stop.pins.is_empty() && own().any(|node| !stop.pins.known.contains(node)))
}

/// The leader's next step, if one is due. `observed` belongs to this view. Blocks.
pub(crate) fn next(state: &State, view: &View, observed: &Observed, may_keep: MayKeep<'_>) -> Result<Option<Work>> {
    for mut subcluster in Subcluster::all(state, view, observed.clock_ms) {
        if let Some(nodes) = subcluster.step(observed, may_keep)? {
            return Ok(Some(Work::Probe(subcluster.name.clone(), nodes)));
        }
        if subcluster.has_changed() {
            let recorded = subcluster.record_new_stops();
            return Ok(Some(Work::Propose([subcluster.into_ops(), recorded].concat())));
        }
    }
    Ok(None)
}

impl Subcluster<'_> {
    /// Returns the entries of the audit log for the stops that a step has added.
    fn record_new_stops(&self) -> Vec<Op> {
        let before = &self.view.rollouts[self.name].stops;
        let is_new = |stop: &&Stop| {
            before.iter().all(|known| known.cause != stop.cause || !stop.suspects.is_subset(&known.revisions))
        };
        let entry = |stop: &Stop| {
            Op::Audit(AuditEvent {
                origin: ActorRecord { user: Author::of_cluster(&self.view.cluster).user, ..ActorRecord::default() },
                action: "rollout.stop".to_owned(),
                on: self.name.to_string(),
                result: AuditOutcome::Done,
                detail: format!(
                    "{}: {}",
                    names_of(stop.suspects.iter().map(|(repo, revision)| (repo, revision))),
                    stop.summary()
                ),
                count: 1,
            })
        };
        self.record.stops.iter().filter(is_new).map(entry).collect()
    }

    /// Takes the first step that changes something. Returns the nodes to probe, if a rollout needs that before it begins.
    fn step(&mut self, observed: &Observed, may_keep: MayKeep<'_>) -> Result<Option<Vec<NodeName>>> {
        if self.record.inherited.is_some() {
            self.pin_inherited(observed)?;
            return Ok(None);
        }
        self.follow_returns(observed);
        self.pause_doubtful_confirmations(observed)?;
        self.follow_confirmations(observed)?;
        if self.has_changed() || !self.view.frozen(self.name).is_empty() {
            return Ok(None);
        }
        if self.record.running.is_some() {
            if !observed.held.contains(self.name) {
                self.proceed(observed, may_keep)?;
            }
            return Ok(None);
        }
        self.forward_own_commits(&Observations::new())?;
        if has_newcomer(self.view, self.name, &self.record) {
            self.end_equal_pins()?;
        }
        if self.has_changed() || is_returning(&self.record) || !is_about_to_begin(self.view, self.name) {
            return Ok(None);
        }

        let policy = policy_at(self.view, self.name, &self.stable)?;
        match observed.baselines.get(self.name) {
            Some(Baseline::Probing) => {}
            Some(Baseline::Probed { failed }) => self.begin_if_known(policy.as_ref(), observed, failed, may_keep)?,
            None => {
                self.begin_if_known(policy.as_ref(), observed, &Outages::new(), may_keep)?;
                let unprobed = self.nodes_to_probe(observed);
                if !unprobed.is_empty() {
                    return Ok(Some(unprobed));
                }
            }
        }
        Ok(None)
    }

    /// Returns the nodes of the rollout that is about to begin. Those of its first ring probe their services without a request.
    fn nodes_to_probe(&self, observed: &Observed) -> Vec<NodeName> {
        let Some(rollout) = &self.record.running else { return Vec::new() };
        let is_able = |node: &NodeName| {
            observed.nodes.get(node).is_some_and(|seen| seen.passes_probes() && !seen.is_disconnected())
        };
        let later = rollout.rings.iter().skip(1).flat_map(|ring| ring.nodes.iter().cloned());
        later.chain(rollout.borrowed.nodes()).filter(is_able).collect()
    }

    fn begin_if_known(
        &mut self,
        policy: Option<&RolloutPolicy>,
        observed: &Observed,
        failed_probes: &Outages,
        may_keep: MayKeep<'_>,
    ) -> Result<()> {
        let before = self.record.clone();
        self.begin(policy, observed, failed_probes, may_keep)?;
        if self.is_too_early(observed) {
            self.record = before;
        }
        Ok(())
    }

    /// Takes a step of the running rollout. Failures come first.
    fn proceed(&mut self, observed: &Observed, may_keep: MayKeep<'_>) -> Result<()> {
        let Some(mut rollout) = self.record.running.clone() else { return Ok(()) };
        let nodes = self.observe(&rollout, observed);
        // The clock of the server that has received a report may be a little ahead.
        if let Some(back_ms) = nodes.values().filter_map(|seen| seen.back_clock_ms).max()
            && back_ms > rollout.ring_clock_ms
        {
            rollout.begin_ring(self.clock_ms.max(back_ms));
        }
        let members: Vec<&NodeName> = self.nodes().into_iter().map(|node| &node.name).collect();
        let assessment = Assessor { rollout: &rollout, observed, nodes: &nodes, members: &members }.assess();
        if let Assessment::Pin(stop, failed, extent) = assessment {
            return self.pin(*stop, &failed, extent);
        }
        self.follow_queue(&mut rollout, observed, may_keep)?;
        if !self.has_changed() {
            self.forward_own_commits(&nodes)?;
        }
        if self.has_changed() {
            return Ok(());
        }

        // After a repair, no report says any more that the outage was older than the rollout.
        for (node, seen) in &nodes {
            rollout.excused.extend(seen.outages.iter().map(|service| (service.as_str(), node)));
        }
        if rollout.is_open_to_change() && proof::replace_unable(&mut rollout, observed, &nodes, || self.importance())? {
            rollout.begin_ring(self.clock_ms);
        } else {
            match assessment {
                Assessment::Wait | Assessment::Pin(..) => {}
                Assessment::Down => rollout.down_clock_ms = Some(self.clock_ms),
                Assessment::Hold => rollout.healthy_clock_ms = Some(self.clock_ms),
                Assessment::Pass if rollout.is_in_last_ring() => return self.finish(),
                Assessment::Pass => {
                    rollout.active += 1;
                    rollout.begin_ring(self.clock_ms);
                }
            }
        }
        self.record.running = Some(rollout);
        Ok(())
    }

    /// A queued commit to one of the rollout's subjects restarts it, once, and only in the first ring. Otherwise a queued revert
    /// pins what it undoes, which must reach no further node. Other commits are only noted in `rollout`, the copy with which the
    /// step goes on, so a stream of them holds no ring back.
    fn follow_queue(&mut self, rollout: &mut Rollout, observed: &Observed, may_keep: MayKeep<'_>) -> Result<()> {
        let heads = self.heads();
        if rollout.compared == heads {
            return Ok(());
        }
        let may_restart = rollout.is_open_to_change() && !rollout.is_restart;
        // No rollout begins while nodes roll back.
        let is_postponed = may_restart && is_returning(&self.record);
        if may_restart && !is_postponed {
            let subjects = rollout.subjects();
            let is_aborted = |revisions| self.record.withholds(revisions);
            let queued = self.changes(&rollout.compared, &heads)?;
            if queued.iter().any(|change| change.subjects.intersects(&subjects) && !is_aborted(&change.revisions)) {
                let policy = policy_at(self.view, self.name, &self.stable)?;
                return self.begin_if_known(policy.as_ref(), observed, &Outages::new(), may_keep);
            }
        }
        if let Some(stop) = self.stop_for_revert(rollout)? {
            return self.pin_revisions(stop);
        }
        if !is_postponed {
            rollout.compared = heads;
        }
        Ok(())
    }

    fn stop_for_revert(&self, rollout: &Rollout) -> Result<Option<Stop>> {
        let running = rollout.revisions();
        for (repo, head) in &rollout.to {
            let range = (revision_in(&self.stable, repo), head.revision);
            for (revision, why) in
                undone_later(self.state, self.view, repo, range, revision_in(&rollout.compared, repo))?
            {
                let undone = (repo.clone(), revision);
                if running.contains(&undone) {
                    return Ok(Some(Stop::new(Cause::Reverted { why }, Revisions::from([undone]))));
                }
            }
        }
        Ok(None)
    }
}
