//! The leader's next step: what the records of rollouts and reverts have to become.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::api::NodeHealth;
use cluster::documents::files::MAX_DOCUMENT_BYTES;
use cluster::documents::schema::cluster::{Cluster, Node};
use cluster::documents::schema::rollout_policy::{self, RolloutPolicy};
use cluster::documents::{MemoryFiles, Mounted, conf};
use cluster::version::Feature;
use repos::{Change, Mode, Oid, Reader, RepoPath};

use super::assessment::{Observation, Verdict, assess};
use super::confirm;
use super::history::{STOPPED, open_changes, other_parts};
use super::plan::{self, Traits};
use super::revert::{self, Prepared};
use crate::entry::{
    Head, NodeName, Obstacle, Op, Phase, RepoName, RevertRecord, RevertsRecord, RingRecord, Rollout, RolloutRecord,
    TargetRecord,
};
use crate::error::{Error, Result};
use crate::request::CommitRequest;
use crate::state::{State, View};
use crate::tree_files::TreeFiles;

/// Revisions by repository: those after the first number, up to the second.
type Ranges = BTreeMap<RepoName, (u64, u64)>;

/// What the leader knows beside the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    pub(crate) clock_ms: u64,
    /// The nodes with an agent.
    pub(crate) nodes: BTreeMap<NodeName, Observation>,
    /// The servers have just started: a node that seems to be away may be about to return.
    pub(crate) is_early: bool,
}

/// Something that the leader has to do.
#[derive(Debug)]
pub(crate) enum Work {
    /// Propose these operations as one entry. They are refused if something has changed meanwhile.
    Propose(Vec<Op>),
    /// Commit this. A refusal goes to [`record_obstacle`].
    Commit(CommitRequest),
}

/// Whether there may be something to do, from the view alone.
pub(crate) fn is_due(view: &View) -> bool {
    !view.reverts.is_empty() || needs_nodes(view)
}

/// Whether it depends on what the nodes report.
pub(crate) fn needs_nodes(view: &View) -> bool {
    let needs = |(name, record): (&RepoName, &Arc<RolloutRecord>)| {
        let is_behind = || view.targets[name].record.repos != view.target_heads(name);
        running(record).is_some() || (is_behind() && !is_blocked(view, name))
    };
    view.rollouts.iter().any(needs)
}

/// The leader's next step, if one is due. `observed` belongs to this view. Blocks.
///
/// Failures come first: nodes get their former revisions back before anything else happens.
pub(crate) fn next(state: &State, view: &View, observed: &Observed) -> Result<Option<Work>> {
    if let Some(ops) = confirm::expire(view, observed.clock_ms) {
        return Ok(Some(Work::Propose(ops)));
    }
    if let Some(op) = confirm::restart(view, observed.clock_ms) {
        return Ok(Some(Work::Propose(vec![op])));
    }
    for (name, record) in view.rollouts.iter() {
        let Some(rollout) = running(record) else { continue };
        let ops = match view.reverts.reverts.iter().find(|revert| overlaps(rollout, &revert.ranges)) {
            Some(revert) => Some(vec![stopped(view, name, record, rollout, &revert.why)]),
            None if !view.frozen(name).is_empty() => None,
            None => proceed(state, view, name, record, rollout, observed)?,
        };
        if let Some(ops) = ops {
            return Ok(Some(Work::Propose(ops)));
        }
    }
    for revert in &view.reverts.reverts {
        let is_tried = revert.obstacle.as_ref().is_some_and(|obstacle| obstacle.heads == heads_of(view, revert));
        let is_frozen = revert.ranges.keys().any(|repo| view.frozen(repo).contains(repo));
        if is_tried || is_frozen {
            continue;
        }
        return Ok(Some(match revert::prepare(state, view, revert)? {
            Prepared::Commit(request) => Work::Commit(request),
            Prepared::Done => Work::Propose(vec![without(view, |other| other == revert)]),
            Prepared::Blocked(why) => Work::Propose(vec![blocked(view, revert, why)]),
        }));
    }
    for (name, record) in view.rollouts.iter() {
        if running(record).is_none()
            && !is_blocked(view, name)
            && let Some(ops) = begin(state, view, name, record, observed)?
        {
            return Ok(Some(Work::Propose(ops)));
        }
    }
    Ok(None)
}

pub(super) fn running(record: &RolloutRecord) -> Option<&Rollout> {
    record.newest.as_ref().filter(|rollout| rollout.is_running())
}

/// Whether a subcluster waits for a revert, or for an operator.
pub(super) fn is_blocked(view: &View, name: &RepoName) -> bool {
    let concerns = |revert: &RevertRecord| revert.ranges.keys().any(|repo| repo == name || repo.is_global());
    !view.frozen(name).is_empty() || view.reverts.reverts.iter().any(concerns)
}

fn overlaps(rollout: &Rollout, ranges: &Ranges) -> bool {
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
    let concerned = observed.nodes.iter().filter(|(node, _)| is_in(view, node, name));
    let nodes = concerned.map(|(node, seen)| (node.clone(), seen.clone())).collect();
    match assess(rollout, &nodes, observed.clock_ms, observed.is_early) {
        Verdict::Wait => Ok(None),
        Verdict::Hold => {
            let held = Rollout { healthy_clock_ms: Some(observed.clock_ms), ..rollout.clone() };
            Ok(Some(vec![set(name, record, held, None)]))
        }
        Verdict::Stop(why) => stop(state, view, name, &why).map(Some),
        Verdict::Pass if rollout.is_in_last_ring() => {
            // A commit that is not confirmed takes the whole rollout back.
            if confirm::is_owed(view, rollout) {
                return Ok(None);
            }
            let done = Rollout { phase: Phase::Done, ..rollout.clone() };
            Ok(Some(vec![set(name, record, done, Some(rollout.target.clone()))]))
        }
        Verdict::Pass => {
            let mut next = rollout.clone();
            let at = next.active();
            if !begin_ring(view, name, &mut next, at, observed) {
                return Ok(None);
            }
            (next.active, next.ring_clock_ms, next.healthy_clock_ms) = (rollout.active + 1, observed.clock_ms, None);
            let confirmations = confirm::begin_anew(view, &next, observed.clock_ms);
            Ok(Some([set(name, record, next, None)].into_iter().chain(confirmations).collect()))
        }
    }
}

fn is_in(view: &View, node: &NodeName, subcluster: &RepoName) -> bool {
    view.nodes.get(node).is_some_and(|record| record.subcluster == *subcluster)
}

/// Records which nodes of a ring are away or have failed when it begins. False if that is not known yet.
fn begin_ring(view: &View, name: &RepoName, rollout: &mut Rollout, ring: usize, observed: &Observed) -> bool {
    let (mut absent, mut failing) = (Vec::new(), Vec::new());
    let nodes = observed.nodes.iter().filter(|(node, _)| is_in(view, node, name) && rollout.ring_of(node) == ring);
    for (node, seen) in nodes {
        match seen.health {
            NodeHealth::Unknown if observed.is_early => return false,
            NodeHealth::Silent | NodeHealth::Unknown => absent.push(node.clone()),
            NodeHealth::Failed => failing.push(node.clone()),
            NodeHealth::Healthy | NodeHealth::Pending | NodeHealth::Manual => {}
        }
    }
    let ring = &mut rollout.rings[ring];
    (ring.absent, ring.failing) = (absent, failing);
    true
}

pub(super) fn set(name: &RepoName, record: &RolloutRecord, rollout: Rollout, target: Option<TargetRecord>) -> Op {
    let changed = RolloutRecord { version: record.version + 1, newest: Some(rollout) };
    Op::SetRollout { subcluster: name.clone(), expected: record.version, record: Some(Box::new(changed)), target }
}

/// All nodes get the revisions of before.
fn stopped(view: &View, name: &RepoName, record: &RolloutRecord, rollout: &Rollout, why: &str) -> Op {
    let repos = view.targets[name].record.repos.clone();
    let target = TargetRecord { serial: rollout.target.serial + 1, repos };
    set(name, record, Rollout { phase: Phase::Stopped { why: why.to_owned() }, ..rollout.clone() }, Some(target))
}

/// Stops the rollout of a subcluster, and those of others with the same revisions of `global`. All of them are to
/// be reverted.
pub(super) fn stop(state: &State, view: &View, name: &RepoName, why: &str) -> Result<Vec<Op>> {
    let Some(rollout) = view.rollouts.get(name).and_then(|record| running(record)) else { return Ok(Vec::new()) };
    let (mut ranges, mut changes) = (BTreeMap::new(), Vec::new());
    for repo in rollout.target.repos.keys() {
        let range = rollout.range(repo);
        let open = open_changes(state, view, repo, range).map_err(Error::internal)?;
        if !open.is_empty() {
            ranges.insert(repo.clone(), range);
            changes.extend(open);
        }
    }
    let apart = include_other_parts(&mut ranges, other_parts(state, &changes).map_err(Error::internal)?);
    let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut ops = Vec::new();
    for (other, record) in view.rollouts.iter() {
        if let Some(rollout) = running(record).filter(|rollout| other == name || overlaps(rollout, &ranges)) {
            let why = if other == name { why.clone() } else { format!("{name}: {why}") };
            ops.push(stopped(view, other, record, rollout, &why));
        }
    }
    if !ranges.is_empty() {
        let mut record = view.reverts.as_ref().clone();
        let why = format!("{STOPPED}{name}: {why}");
        let reverts = [ranges].into_iter().chain(apart);
        record.reverts.extend(reverts.map(|ranges| RevertRecord { ranges, why: why.clone(), obstacle: None }));
        // A revert includes the commits that wait for their confirmation.
        record.confirmations.retain(|confirmation| !confirm::is_in(confirmation, rollout));
        // First: if it is refused, the rollouts go on until the next decision, and none stops without its revert.
        ops.insert(0, set_reverts(view, record));
    }
    Ok(ops)
}

/// A commit to several repositories is reverted as a whole. Returns what needs a revert of its own: the revisions in
/// between are other people's.
fn include_other_parts(ranges: &mut Ranges, parts: BTreeSet<(RepoName, u64)>) -> Vec<Ranges> {
    let mut apart = Vec::new();
    for (repo, revision) in parts {
        match ranges.get_mut(&repo) {
            None => {
                ranges.insert(repo, (revision - 1, revision));
            }
            Some((_, upto)) if *upto + 1 == revision => *upto = revision,
            Some(_) => apart.push(BTreeMap::from([(repo, (revision - 1, revision))])),
        }
    }
    apart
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

fn blocked(view: &View, revert: &RevertRecord, why: String) -> Op {
    let mut record = view.reverts.as_ref().clone();
    for known in record.reverts.iter_mut().filter(|known| *known == revert) {
        known.obstacle = Some(Obstacle { why: why.clone(), heads: heads_of(view, revert) });
    }
    set_reverts(view, record)
}

/// Records why the gate has refused a revert. It is tried again when the repositories have changed.
pub(crate) fn record_obstacle(view: &View, request: &CommitRequest, why: String) -> Option<Op> {
    let is_its = |revert: &&RevertRecord| request.repos.keys().all(|repo| revert.ranges.contains_key(repo));
    let untried = view.reverts.reverts.iter().find(|revert| {
        is_its(revert) && revert.obstacle.as_ref().is_none_or(|obstacle| obstacle.heads != heads_of(view, revert))
    })?;
    Some(blocked(view, untried, why))
}

// ── the next rollout ──

/// Decides what becomes of the newest revisions in a subcluster without a running rollout.
fn begin(
    state: &State,
    view: &View,
    name: &RepoName,
    record: &RolloutRecord,
    observed: &Observed,
) -> Result<Option<Vec<Op>>> {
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
        return Ok(Some(vec![Op::SetRollout { subcluster, expected, record: None, target: Some(target) }]));
    }
    let nodes = traits(view, name, &present.repos)?;
    let has_changes = has_changes(state, view, &present.repos, &target.repos)?;
    let Some(policy) = policy.filter(|_| has_changes && !nodes.is_empty()) else {
        let (subcluster, expected) = (name.clone(), record.version);
        let record = Some(Box::new(RolloutRecord { version: expected + 1, newest: record.newest.clone() }));
        return Ok(Some(vec![Op::SetRollout { subcluster, expected, record, target: Some(target) }]));
    };
    let together = changed_members(view, name, &present.repos, &target.repos)?;
    let rings: Vec<RingRecord> = plan::rings(&policy, &nodes, &together);
    let mut rollout = Rollout {
        target,
        from: present.repos.clone(),
        rings,
        active: 1,
        phase: Phase::Running,
        ring_clock_ms: observed.clock_ms,
        healthy_clock_ms: None,
    };
    if !begin_ring(view, name, &mut rollout, 0, observed) {
        return Ok(None);
    }
    let confirmations = confirm::begin_anew(view, &rollout, observed.clock_ms);
    Ok(Some([set(name, record, rollout, None)].into_iter().chain(confirmations).collect()))
}

/// Whether people have changed anything between two targets.
fn has_changes(
    state: &State,
    view: &View,
    from: &BTreeMap<RepoName, Head>,
    to: &BTreeMap<RepoName, Head>,
) -> Result<bool> {
    for (repo, head) in to {
        let range = (from.get(repo).map_or(0, |head| head.revision), head.revision);
        if !open_changes(state, view, repo, range).map_err(Error::internal)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn reader(view: &View, repo: &RepoName) -> Result<Reader> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    known.store.reader().map_err(Error::internal)
}

/// The policy of a subcluster at these revisions. One that cannot be read is from before the gate checked it, and
/// has never had an effect.
fn policy_at(view: &View, name: &RepoName, heads: &BTreeMap<RepoName, Head>) -> Result<Option<RolloutPolicy>> {
    let Some(head) = heads.get(name) else { return Ok(None) };
    let reader = reader(view, name)?;
    let path = RepoPath::new(rollout_policy::FILE).expect("the name of a file is a path");
    let tree = reader.tree_of(head.commit).map_err(Error::internal)?;
    let entry = reader.entry(tree, &path).map_err(Error::internal)?;
    let Some(entry) = entry.filter(|entry| entry.mode.is_file()) else { return Ok(None) };
    match reader.blob(entry.id, MAX_DOCUMENT_BYTES) {
        Ok(data) => Ok(RolloutPolicy::parse(&data).ok()),
        Err(repos::Error::TooLarge { .. }) => Ok(None),
        Err(error) => Err(Error::internal(error)),
    }
}

/// `cluster.toml` at a revision; without nodes if it cannot be read.
fn cluster_at(view: &View, heads: &BTreeMap<RepoName, Head>) -> Result<Cluster> {
    let global = RepoName::global();
    let Some(head) = heads.get(&global) else { return Ok(Cluster::default()) };
    let files = TreeFiles::of_commit(reader(view, &global)?, head.commit).map_err(Error::internal)?;
    let files = Mounted { subcluster: MemoryFiles::default(), global: files };
    Ok(conf::read_cluster(&files).unwrap_or_default())
}

/// The nodes of a subcluster, with the labels and groups of the revision that they have.
fn traits(view: &View, name: &RepoName, heads: &BTreeMap<RepoName, Head>) -> Result<BTreeMap<NodeName, Traits>> {
    let cluster = cluster_at(view, heads)?;
    let traits = |node: &NodeName| match cluster.nodes.get(node.as_str()) {
        Some(known) => Traits { labels: known.labels.clone(), groups: known.groups.clone() },
        None => Traits::default(),
    };
    let nodes = view.nodes.values().filter(|record| record.subcluster == *name);
    Ok(nodes.map(|record| (record.name.clone(), traits(&record.name))).collect())
}

/// The members of DuraVIP, if `duravip.toml` changes or the members do: they agree on one configuration. A
/// witness of another subcluster reads no `duravip.toml` of this one, and asks the members who they are
/// (`duravip/src/daemon/peers/members.rs`). So it follows the rings of its own: rings across subclusters could wait for
/// each other for ever.
fn changed_members(
    view: &View,
    name: &RepoName,
    from: &BTreeMap<RepoName, Head>,
    to: &BTreeMap<RepoName, Head>,
) -> Result<BTreeSet<NodeName>> {
    const FILE: &str = "duravip.toml";
    let mut is_changed = false;
    for (repo, head) in to {
        let before = from.get(repo).map_or(Oid::NULL, |head| head.commit);
        let is_layer = |change: &Change| {
            let path = change.path.to_string();
            if repo.is_global() { path == FILE } else { path.split_once('/').is_some_and(|(_, file)| file == FILE) }
        };
        is_changed |= changes(&reader(view, repo)?, before, head.commit)?.iter().any(is_layer);
    }
    let (old, new) = (cluster_at(view, from)?, cluster_at(view, to)?);
    // Labels select nodes, and say nothing to DuraVIP.
    let members = |cluster: &Cluster| -> BTreeMap<String, Node> {
        let plain = |node: &Node| (node.name.clone(), Node { labels: BTreeSet::new(), ..node.clone() });
        cluster.members_of(name.as_str()).map(plain).collect()
    };
    let (before, after) = (members(&old), members(&new));
    if !is_changed && before == after {
        return Ok(BTreeSet::new());
    }
    let is_member = |node: &NodeName| before.contains_key(node.as_str()) || after.contains_key(node.as_str());
    let all = before.is_empty() && after.is_empty();
    Ok(view.nodes.keys().filter(|node| all || is_member(node)).cloned().collect())
}

fn changes(reader: &Reader, from: Oid, to: Oid) -> Result<Vec<Change>> {
    let before = if from.is_null() { None } else { Some(reader.tree_of(from).map_err(Error::internal)?) };
    let after = reader.tree_of(to).map_err(Error::internal)?;
    reader.changes(before, after).map_err(Error::internal)
}

// ── the beginning of rollouts ──

/// The operation with which a subcluster's rollouts begin, if a commit brings its first policy. It belongs to the
/// entry of the commit: the next one already waits.
pub(crate) fn begin_policy(view: &View, repo: &RepoName, changes: &[Change]) -> Option<Op> {
    let is_policy = |change: &Change| {
        change.path.as_bytes() == rollout_policy::FILE.as_bytes()
            && matches!(change.new, Some((Mode::File | Mode::Exec, _)))
    };
    let is_new = view.version >= Feature::Rollouts.version() && !repo.is_global() && !view.rollouts.contains_key(repo);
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
