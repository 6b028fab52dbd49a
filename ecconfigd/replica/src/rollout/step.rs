//! The leader's next step: what the records of rollouts and reverts have to become.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config_documents::schema::rollout_policy;
use ec_wire::NodeHealth;
use repos::{Change, Mode};

use super::activation::{self, Way};
use super::assessment::{Assessment, assess};
use super::blame::Case;
use super::observation::{Observation, Observations, Sighting};
use super::outages::{Baseline, Outages};
use super::staying::Staying;
use super::stopping::{Decided, stop, stopped, widen};
use super::{
    affected_nodes, arrivals, carried, confirm, deployments, doubts, observation, outages, plan, pools, silence,
};
use crate::entry::{
    AffectedNodesRecord, NodeName, Obstacle, Op, Phase, RepoName, RevertRecord, RevertsRecord, Rollout, RolloutRecord,
    TargetRecord,
};
use crate::error::{Error, Result};
use crate::request::CommitRequest;
use crate::revisions::history::open_changes;
use crate::revisions::revert::{self, Prepared};
use crate::revisions::trees::{self, Heads, policy_at};
use crate::state::{State, View};

/// Revisions by repository: those after the first number, up to the second.
pub(super) type Ranges = BTreeMap<RepoName, (u64, u64)>;

/// What the leader knows beside the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    pub(crate) clock_ms: u64,
    /// The nodes with an agent.
    pub(crate) nodes: BTreeMap<NodeName, Sighting>,
    /// The servers have just started: a node that seems to be away may be about to return.
    pub(crate) is_early: bool,
    /// The subclusters with a node that waits for a new epoch. Its failure says nothing about any revision.
    pub(crate) held: BTreeSet<RepoName>,
    /// Since when, by the wall clock, a subcluster is known to have a node that is ahead of the servers.
    pub(crate) ahead_since_ms: BTreeMap<RepoName, u64>,
    /// When this server started, perhaps from a snapshot. `None` once the nodes have had time to say so.
    pub(crate) unverified_before_ms: Option<u64>,
    /// The wall clock, by which revisions of the future are recognised. Simulations have none.
    pub(crate) time_ms: Option<u64>,
    /// The results of [`Work::Probe`], by subcluster.
    pub(crate) baselines: BTreeMap<RepoName, Baseline>,
}

/// Something that the leader has to do.
#[derive(Debug)]
pub(crate) enum Work {
    /// Propose these operations as one entry. They are refused if something has changed meanwhile.
    Propose(Vec<Op>),
    /// Commit this. A refusal goes to [`record_obstacle`].
    Commit(CommitRequest),
    /// Have these nodes probe their services. The next rollout of their subcluster waits for the result.
    Probe(RepoName, Vec<NodeName>),
}

/// Whether there may be something to do, from the view alone.
pub(crate) fn is_due(view: &View) -> bool {
    !view.reverts.is_empty() || needs_nodes(view)
}

/// Whether it depends on what the nodes report.
pub(crate) fn needs_nodes(view: &View) -> bool {
    let needs = |(name, record): (&RepoName, &Arc<RolloutRecord>)| {
        let is_behind = || view.targets[name].record.repos != view.target_heads(name);
        record.running().is_some() || (is_behind() && !is_blocked(view, name))
    };
    view.rollouts.iter().any(needs)
}

/// The leader's next step, if one is due. `observed` belongs to this view. Blocks.
///
/// Failures come first: nodes get their former revisions back before anything else happens.
pub(crate) fn next(state: &State, view: &View, observed: &Observed) -> Result<Option<Work>> {
    if let Some(op) = doubts::pause(state, view, observed)? {
        return Ok(Some(Work::Propose(vec![op])));
    }
    if let Some(ops) = confirm::expire(view, observed.clock_ms, &doubts::spared(state, view, observed)?) {
        return Ok(Some(Work::Propose(ops)));
    }
    if let Some(op) = confirm::restart(view, observed.clock_ms) {
        return Ok(Some(Work::Propose(vec![op])));
    }
    for (name, record) in view.rollouts.iter() {
        let Some(rollout) = record.running() else {
            match (Staying { state, view, subcluster: name }).revise(record)? {
                Some(ops) => return Ok(Some(Work::Propose(ops))),
                None => continue,
            }
        };
        let why = match view.reverts.reverts.iter().find(|revert| overlaps(rollout, &revert.ranges)) {
            Some(revert) => Some(revert.why.clone()),
            // The next rollout brings what is left of this one.
            None => Case { state, view, subcluster: name, rollout }.why_replaced()?,
        };
        let ops = match why {
            Some(why) => Some(stopped(state, view, name, rollout, &why, &Decided::default())?),
            None if !view.frozen(name).is_empty() || observed.held.contains(name) => None,
            None => proceed(state, view, name, record, rollout, observed)?,
        };
        if let Some(ops) = ops {
            return Ok(Some(Work::Propose(ops)));
        }
    }
    if let Some(revert) = untried(view) {
        if let Some(op) = deployments::revert_later_one(state, view, revert)? {
            return Ok(Some(Work::Propose(vec![op])));
        }
        return Ok(Some(match revert::prepare(state, view, revert)? {
            Prepared::Commit(request) => match activation::way_of(state, view, revert)? {
                Way::Clear => Work::Commit(request),
                Way::After(op) => Work::Propose(vec![op]),
                Way::Blocked(why) => Work::Propose(blocked(state, view, revert, why)?),
            },
            Prepared::Done => Work::Propose(vec![without(view, |other| other == revert)]),
            Prepared::Blocked(why) => Work::Propose(blocked(state, view, revert, why)?),
        }));
    }
    for (name, record) in view.rollouts.iter() {
        let nodes = |affected_nodes: Option<&AffectedNodesRecord>| observed.of(view, name, affected_nodes);
        if view.frozen(name).is_empty()
            && !observed.held.contains(name)
            && let Some(ops) = pools::forward_entries(state, view, name, record, nodes, observed.clock_ms)?
        {
            return Ok(Some(Work::Propose(ops)));
        }
        if record.running().is_none()
            && !is_blocked(view, name)
            && let Some(work) = begin(state, view, name, record, observed)?
        {
            return Ok(Some(work));
        }
    }
    Ok(None)
}

/// The first revert that the leader has not tried on the present revisions.
pub(crate) fn untried(view: &View) -> Option<&RevertRecord> {
    view.reverts
        .reverts
        .iter()
        .find(|revert| !is_tried(view, revert) && !revert.ranges.keys().any(|repo| view.frozen(repo).contains(repo)))
}

pub(super) fn is_tried(view: &View, revert: &RevertRecord) -> bool {
    revert.obstacle.as_ref().is_some_and(|obstacle| obstacle.heads == heads_of(view, revert))
}

/// Whether a subcluster waits for a revert, or for an operator.
pub(super) fn is_blocked(view: &View, name: &RepoName) -> bool {
    let concerns = |revert: &RevertRecord| revert.ranges.keys().any(|repo| repo == name || repo.is_global());
    !view.frozen(name).is_empty() || view.reverts.reverts.iter().any(concerns)
}

pub(super) fn overlaps(rollout: &Rollout, ranges: &Ranges) -> bool {
    ranges.iter().any(|(repo, (after, upto))| {
        let (from, target) = rollout.range(repo);
        from.max(*after) < target.min(*upto)
    })
}

fn heads_of(view: &View, revert: &RevertRecord) -> BTreeMap<RepoName, u64> {
    let head = |repo: &RepoName| (repo.clone(), view.head(repo).map_or(0, |head| head.revision));
    revert.ranges.keys().map(head).collect()
}

// ── a running rollout ──

fn proceed(
    state: &State,
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    rollout: &Rollout,
    observed: &Observed,
) -> Result<Option<Vec<Op>>> {
    let affected_nodes = affected_nodes::of(view, name, rollout);
    let mut nodes = observed.of(view, name, affected_nodes);
    observation::add_daemons(view, rollout, &mut nodes)?;
    if let Some(affected_nodes) = affected_nodes {
        let mut noted = carried::of(view, name);
        outages::settle_probes(rollout, &mut noted, &nodes, observed.clock_ms);
        outages::forget_ended(&mut noted.known_down, &nodes);
        outages::discount(rollout, affected_nodes, &mut noted, &mut nodes);
        if let Some(forget) = carried::set(view, name, noted) {
            return Ok(Some(vec![set(name, record, rollout.clone(), None), forget]));
        }
    }
    let noted = silence::note_absent(rollout, &nodes, observed.clock_ms)
        .or_else(|| silence::note_return(rollout, &nodes, observed.clock_ms))
        .or_else(|| arrivals::excuse_new_nodes(rollout, &nodes));
    if let Some(noted) = noted {
        return Ok(Some(vec![set(name, record, noted, None)]));
    }

    let assessment = assess(rollout, affected_nodes, &nodes, observed.clock_ms, observed.is_early);
    let awaited = match (affected_nodes, &assessment) {
        (Some(affected_nodes), Assessment::Hold | Assessment::Pass) => {
            silence::cut_off_affected_nodes(rollout, affected_nodes, &nodes)
        }
        _ => Vec::new(),
    };
    // The other nodes of a ring may be healthy because the change does not concern them.
    let newest = rollout.active() - 1;
    let has_lost_member = arrivals::has_lost_member(view, rollout, &nodes);
    let has_lost_node =
        has_lost_member || nodes.iter().any(|(node, seen)| seen.is_bystander() && rollout.ring_of(node) == newest);
    let may_borrow = match assessment {
        Assessment::Wait => true,
        Assessment::Hold | Assessment::Pass => has_lost_node && rollout.rings[newest].promoted_by.is_none(),
        Assessment::Stop(_) => false,
    };
    let has_lost_affected_node =
        has_lost_member && affected_nodes.is_some_and(|known| arrivals::lacks_affected_node(rollout, known, &nodes));
    let needs_all_affected_nodes =
        assessment == Assessment::Pass || !awaited.is_empty() || (may_borrow && has_lost_affected_node);
    if let Some(known) = affected_nodes.filter(|_| needs_all_affected_nodes && !rollout.is_in_last_ring())
        && let Some(found) = arrivals::add_affected_nodes(state, view, name, rollout, known, &nodes)?
    {
        let add = Op::SetAffectedNodes { subcluster: name.clone(), record: found };
        return Ok(Some(vec![set(name, record, rollout.clone(), None), add]));
    }
    if !matches!(assessment, Assessment::Stop(_)) {
        let mut noted = carried::of(view, name);
        let mut paused = silence::pause(rollout, &mut noted, &nodes, awaited, observed.clock_ms);
        if let Some(affected_nodes) = affected_nodes.filter(|_| paused.is_none() && assessment == Assessment::Pass)
            && let Some(by) = outages::reason_to_pause(rollout, affected_nodes, &noted, &nodes)
        {
            // The change may be the repair.
            if !outages::have_probes_settled(rollout, observed.clock_ms) {
                return Ok(None);
            }
            noted.has_paused_for_outage = true;
            paused = Some(Rollout { phase: Phase::Paused { by }, ..rollout.clone() });
        }
        if let Some(paused) = paused {
            let pause = set(name, record, paused, None);
            return Ok(Some([pause].into_iter().chain(carried::set(view, name, noted)).collect()));
        }
    }
    if let Some(affected_nodes) = affected_nodes.filter(|_| may_borrow)
        && let Some(ops) =
            replace_blocked_affected_nodes(view, name, record, rollout, affected_nodes, nodes, observed.clock_ms)?
    {
        return Ok(Some(ops));
    }
    match assessment {
        Assessment::Wait => Ok(None),
        Assessment::Hold => {
            let held = Rollout { healthy_clock_ms: Some(observed.clock_ms), ..rollout.clone() };
            Ok(Some(vec![set(name, record, held, None)]))
        }
        Assessment::Stop(halt) => stop(state, view, name, &halt).map(Some),
        Assessment::Pass if rollout.is_in_last_ring() => {
            // A commit that is not confirmed takes the whole rollout back.
            if confirm::owed_by_last_ring(view, rollout).is_some() {
                return Ok(None);
            }
            let done = Rollout { phase: Phase::Done, ..rollout.clone() };
            Ok(Some(vec![set(name, record, done, Some(rollout.target.clone()))]))
        }
        Assessment::Pass => {
            let next = Rollout { active: rollout.active + 1, ..rollout.clone() };
            begin_ring(view, name, record, next, affected_nodes.cloned(), observed)
        }
    }
}

/// Gives the newest ring further affected nodes, if one of its nodes cannot try the change. The failures that the ring
/// has had go on counting.
fn replace_blocked_affected_nodes(
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    rollout: &Rollout,
    known: &AffectedNodesRecord,
    mut nodes: Observations,
    clock_ms: u64,
) -> Result<Option<Vec<Op>>> {
    let newest = rollout.active() - 1;
    let noted = carried::of(view, name);
    let cannot_try = |seen: &Observation| seen.is_blocked() || seen.is_bystander();
    let has_blocked_node = nodes.iter().any(|(node, seen)| cannot_try(seen) && rollout.ring_of(node) == newest)
        || arrivals::has_lost_member(view, rollout, &nodes)
        || affected_nodes::were_down_before(rollout, known, &noted.known_down, &nodes);
    if !has_blocked_node || rollout.phase != Phase::Running {
        return Ok(None);
    }
    // The change may mend a node that has failed, but it must not be tried on all of them.
    if !known.joined.is_empty() {
        nodes.retain(|node, seen| rollout.ring_of(node) <= newest || seen.health() != NodeHealth::Failed);
    }
    outages::keep_only_older(rollout, known, &noted.known_down, &mut nodes);
    outages::presume_down(rollout, known, &noted, &mut nodes);
    let mut rollout = rollout.clone();
    let mut completed = known.clone();
    let cluster = trees::cluster_at(view, &rollout.from)?;
    affected_nodes::complete(&mut rollout, newest, &mut completed, &nodes, |node| {
        affected_nodes::importance(view, &cluster, node)
    });
    if completed == *known {
        return Ok(None);
    }
    let failing = &mut rollout.rings[newest].failing;
    for joined in &completed.joined[known.joined.len()..] {
        if nodes[&joined.node].health() == NodeHealth::Failed {
            failing.push(joined.node.clone());
        }
    }
    failing.sort();
    rollout.ring_clock_ms = clock_ms;
    rollout.healthy_clock_ms = None;
    Ok(Some(vec![
        set(name, record, rollout, None),
        Op::SetAffectedNodes { subcluster: name.clone(), record: completed },
    ]))
}

/// Begins the newest of a rollout's active rings: gives it affected nodes, and records which of its nodes are away or
/// have failed. `None` if that is not known yet.
fn begin_ring(
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    mut rollout: Rollout,
    mut affected_nodes: Option<AffectedNodesRecord>,
    observed: &Observed,
) -> Result<Option<Vec<Op>>> {
    let (at, nodes) = (rollout.active() - 1, observed.of(view, name, affected_nodes.as_ref()));
    let cluster = trees::cluster_at(view, &rollout.from)?;
    while !rollout.is_in_last_ring() {
        if let Some(affected_nodes) = &mut affected_nodes {
            affected_nodes::complete(&mut rollout, at, affected_nodes, &nodes, |node| {
                affected_nodes::importance(view, &cluster, node)
            });
        }
        if !rollout.rings[at].nodes.is_empty() {
            break;
        }
        rollout.rings.remove(at);
    }
    let (mut absent, mut failing) = (Vec::new(), Vec::new());
    for (node, seen) in &nodes {
        let is_in_ring = rollout.ring_of(node) == at;
        let may_be_affected =
            || affected_nodes.iter().flat_map(|record| record.services.values()).any(|all| all.contains(node));
        match seen.health() {
            NodeHealth::Unknown if observed.is_early && (is_in_ring || may_be_affected()) => return Ok(None),
            NodeHealth::Silent | NodeHealth::Unknown if is_in_ring => absent.push(node.clone()),
            NodeHealth::Failed if is_in_ring => failing.push(node.clone()),
            _ => {}
        }
    }
    (rollout.rings[at].absent, rollout.rings[at].failing) = (absent, failing);
    (rollout.ring_clock_ms, rollout.healthy_clock_ms) = (observed.clock_ms, None);
    let confirmations = confirm::begin_anew(view, &rollout, observed.clock_ms);
    let changed = affected_nodes
        .filter(|affected_nodes| view.affected_nodes.get(name).is_none_or(|known| **known != *affected_nodes));
    let affected_nodes = changed.map(|record| Op::SetAffectedNodes { subcluster: name.clone(), record });
    Ok(Some([set(name, record, rollout, None)].into_iter().chain(affected_nodes).chain(confirmations).collect()))
}

pub(super) fn set(name: &RepoName, record: &RolloutRecord, rollout: Rollout, target: Option<TargetRecord>) -> Op {
    let changed = RolloutRecord { version: record.version + 1, newest: Some(rollout) };
    Op::SetRollout { subcluster: name.clone(), expected: record.version, record: Some(Box::new(changed)), target }
}

// ── reverts ──

pub(super) fn set_reverts(view: &View, record: RevertsRecord) -> Op {
    let expected = view.reverts.version;
    Op::SetReverts { expected, record: RevertsRecord { version: expected + 1, ..record } }
}

pub(super) fn without(view: &View, is_done: impl Fn(&RevertRecord) -> bool) -> Op {
    let mut record = view.reverts.as_ref().clone();
    record.reverts.retain(|revert| !is_done(revert));
    set_reverts(view, record)
}

/// A partial revert that cannot be committed gives way to that of the whole rollout. Any other waits for an operator.
fn blocked(state: &State, view: &View, revert: &RevertRecord, why: String) -> Result<Vec<Op>> {
    if let Some(ops) = widen(state, view, revert)? {
        return Ok(ops);
    }
    let mut record = view.reverts.as_ref().clone();
    for known in record.reverts.iter_mut().filter(|known| *known == revert) {
        known.obstacle = Some(Obstacle { why: why.clone(), heads: heads_of(view, revert) });
    }
    Ok(vec![set_reverts(view, record)])
}

/// Records why the gate has refused a revert. It is tried again when the repositories have changed. Blocks.
pub(crate) fn record_obstacle(state: &State, view: &View, request: &CommitRequest, why: String) -> Result<Vec<Op>> {
    let is_its = |revert: &&RevertRecord| request.repos.keys().all(|repo| revert.ranges.contains_key(repo));
    let untried = view.reverts.reverts.iter().find(|revert| {
        is_its(revert) && revert.obstacle.as_ref().is_none_or(|obstacle| obstacle.heads != heads_of(view, revert))
    });
    untried.map_or(Ok(Vec::new()), |revert| blocked(state, view, revert, why))
}

// ── the next rollout ──

/// Decides what becomes of the newest revisions in a subcluster without a running rollout.
fn begin(
    state: &State,
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    observed: &Observed,
) -> Result<Option<Work>> {
    let present = &view.targets[name].record;
    let heads = view.target_heads(name);
    if present.repos == heads {
        return Ok(None);
    }
    let policy = policy_at(view, name, &present.repos)?;
    let has_policy = policy.is_some() || policy_at(view, name, &heads)?.is_some();
    let target = TargetRecord { serial: present.serial + 1, repos: heads };
    if !has_policy {
        let (subcluster, expected) = (name.clone(), record.version);
        return Ok(Some(Work::Propose(vec![Op::SetRollout {
            subcluster,
            expected,
            record: None,
            target: Some(target),
        }])));
    }
    let nodes = trees::traits(view, name, &present.repos)?;
    let has_changes = has_changes(state, view, &present.repos, &target.repos)?;
    let Some(policy) = policy.filter(|_| has_changes && !nodes.is_empty()) else {
        let (subcluster, expected) = (name.clone(), record.version);
        let record = Some(Box::new(RolloutRecord { version: expected + 1, newest: record.newest.clone() }));
        return Ok(Some(Work::Propose(vec![Op::SetRollout { subcluster, expected, record, target: Some(target) }])));
    };
    if view.carried_pause(name).is_some() {
        return Ok(None);
    }
    let together = trees::changed_members(view, name, &present.repos, &target.repos)?;
    let mut rings = plan::rings(&policy, &nodes, &together);
    let seen = observed.of(view, name, None);
    let unprobed = outages::nodes_to_probe(&rings, &seen);
    let failed_probes = match observed.baselines.get(name) {
        Some(Baseline::Probed { failed }) => failed.clone(),
        Some(Baseline::Probing) => return Ok(None),
        None if unprobed.is_empty() => Outages::new(),
        None => return Ok(Some(Work::Probe(name.clone(), unprobed))),
    };
    let services = affected_nodes::find(state, view, name, &present.repos, &target.repos)?;
    if services.is_empty() {
        rings = plan::without_empty(rings);
    }
    // A hold can show nothing about a change that no node uses.
    let affects_no_node = services.is_empty() && together.is_empty();
    if affects_no_node && !affected_nodes::may_be_used(view, name, &present.repos, &target.repos)? {
        rings.iter_mut().for_each(|ring| ring.hold_ms = 0);
    }
    let affected_nodes =
        AffectedNodesRecord { repos: target.repos.clone(), services, fixed: together, joined: Vec::new() };
    let rollout = Rollout {
        target,
        from: present.repos.clone(),
        rings,
        active: 1,
        phase: Phase::Running,
        ring_clock_ms: observed.clock_ms,
        healthy_clock_ms: None,
    };
    let Some(mut ops) = begin_ring(view, name, record, rollout, Some(affected_nodes), observed)? else {
        return Ok(None);
    };
    let mut noted = carried::of(view, name);
    noted.known_silent = silence::unheard(&seen);
    outages::note(&mut noted, &seen, failed_probes);
    noted.fallen_silent.clear();
    ops.extend(carried::set(view, name, noted));
    Ok(Some(Work::Propose(ops)))
}

/// Whether people have changed anything between two targets. A revision and its revert together change nothing.
fn has_changes(state: &State, view: &View, from: &Heads, to: &Heads) -> Result<bool> {
    if trees::changed_paths(view, from, to)?.is_empty() {
        return Ok(false);
    }
    for (repo, head) in to {
        let range = (from.get(repo).map_or(0, |head| head.revision), head.revision);
        if !open_changes(state, view, repo, range).map_err(Error::internal)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

// ── the beginning of rollouts ──

/// The operation with which a subcluster's rollouts begin, if a commit brings its first policy. It belongs to the
/// entry of the commit: the next one already waits.
pub(crate) fn begin_policy(view: &View, repo: &RepoName, changes: &[Change]) -> Option<Op> {
    let is_policy = |change: &Change| {
        change.path.as_bytes() == rollout_policy::FILE.as_bytes()
            && matches!(change.new, Some((Mode::File | Mode::Exec, _)))
    };
    let is_new = !repo.is_global() && !view.rollouts.contains_key(repo);
    (is_new && changes.iter().any(is_policy)).then(|| first(view, repo))
}

fn first(view: &View, repo: &RepoName) -> Op {
    // Grows also if the subcluster had rollouts before.
    let version = view.targets.get(repo).map_or(0, |target| target.record.serial) + 1;
    let record = Some(Box::new(RolloutRecord { version, newest: None }));
    Op::SetRollout { subcluster: repo.clone(), expected: 0, record, target: None }
}

/// Begins rollouts where the nodes have a policy from before the cluster knew them, or from a copied repository.
/// Blocks.
pub(crate) fn adopt(view: &View) -> Result<Vec<Op>> {
    let mut ops = Vec::new();
    for (name, target) in view.targets.iter().filter(|(name, _)| !view.rollouts.contains_key(*name)) {
        if policy_at(view, name, &target.record.repos)?.is_some() {
            ops.push(first(view, name));
        }
    }
    Ok(ops)
}
