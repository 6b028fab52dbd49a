//! The promises about rollouts that several teams share.

use std::collections::BTreeSet;

use ecconfigd_replica::entry::{RepoName, Stop};
use ecconfigd_replica::in_process::Leader;

use super::model::{At, Commit, Model, REPOS, Running, at, plan, require, tree};
use super::node::{Files, Node, SERVICES};
use super::services::inputs;
use super::world::TYPO;
use super::{Promise, Violation};

/// The revisions that each of [`SERVICES`] runs.
type Accepted = [At; 3];

pub(super) fn running(node: &Node) -> Accepted {
    let accepted = node.record().accepted();
    SERVICES.map(|service| at(accepted.of(service)))
}

/// Checks a node that has taken a target without a failure. `before` is what it ran.
pub(super) fn check_stay(leader: &Leader, node: &Node, before: Accepted) -> Result<(), Violation> {
    let name = &node.name;
    for ((service, old), new) in SERVICES.into_iter().zip(before).zip(running(node)) {
        let has_gone_back = new[0] <= old[0] && new[1] <= old[1];
        let pin = node.newest.as_ref().and_then(|newest| newest.target.pins.get(service));
        if has_gone_back
            && pin.map(at) != Some(new)
            && inputs(leader, name, service, old) != inputs(leader, name, service, new)
        {
            // A node that was away may have missed a rollout whose commits tie the service.
            let newest = [0, 1].map(|repo| head(leader, repo));
            let how = || format!("{service} on {name} has gone back from {old:?} to {new:?}");
            require(may_go_back(leader, name, new, newest).contains(service), Promise::Stay, how)?;
        }
    }
    Ok(())
}

/// Returns the services of the commits between two targets that are taken back, and those that other commits tie to them.
fn may_go_back(leader: &Leader, node: &str, from: At, to: At) -> BTreeSet<&'static str> {
    let mut back = BTreeSet::new();
    let mut commits = Vec::new();
    for repo in 0..REPOS.len() {
        for revision in from[repo] + 1..=to[repo] {
            let changed = changed_by(leader, node, (repo, revision), from[1 - repo]..=to[1 - repo]);
            back.extend(changed.iter().filter(|_| is_taken_back(leader, repo, revision)));
            commits.push(changed);
        }
    }
    for _ in SERVICES {
        for changed in &commits {
            back.extend(if changed.is_disjoint(&back) { BTreeSet::new() } else { changed.clone() });
        }
    }
    back
}

/// Returns the services that a revision changes, with the other repository at any of these revisions.
fn changed_by(
    leader: &Leader,
    node: &str,
    (repo, revision): (usize, u64),
    others: impl Iterator<Item = u64>,
) -> BTreeSet<&'static str> {
    let mut changed = BTreeSet::new();
    for other in others {
        let [before, after] = [revision - 1, revision].map(|own| if repo == 0 { [own, other] } else { [other, own] });
        let differs = |service: &&str| inputs(leader, node, service, before) != inputs(leader, node, service, after);
        changed.extend(SERVICES.into_iter().filter(differs));
    }
    changed
}

/// Whether a later commit has changed one of the files of a revision.
fn is_taken_back(leader: &Leader, repo: usize, revision: u64) -> bool {
    let name: RepoName = REPOS[repo].parse().unwrap();
    let paths = |revision| leader.revision(&name, revision).unwrap().unwrap().paths;
    let own = paths(revision);
    (revision + 1..=head(leader, repo)).flat_map(paths).any(|path| own.contains(&path))
}

fn head(leader: &Leader, repo: usize) -> u64 {
    leader.view().head(&REPOS[repo].parse().unwrap()).unwrap().revision
}

/// What the nodes had when an operator paused.
pub(super) struct Paused {
    /// The target of each node that was there.
    pub(super) targets: Vec<At>,
}

impl Paused {
    /// Checks the target of the node with this index. A pin may leave no node for the rings to come, and all nodes get the
    /// revisions of the rollout then.
    pub(super) fn check(&self, index: usize, target: At) -> Result<(), Violation> {
        let Some(had) = self.targets.get(index) else { return Ok(()) };
        require(self.targets.contains(&target), Promise::Pause, || {
            format!("w{index} gets {target:?} during a pause at {had:?}")
        })
    }
}

/// Checks the stops that have come of a rollout.
pub(super) fn check_evidence(running: &Running, stops: &[Stop], nodes: &[Node]) -> Result<(), Violation> {
    let new = stops.iter().filter(|stop| running.stops.iter().all(|known| known.failures != stop.failures));
    for failure in new.flat_map(|stop| &stop.failures).filter(|failure| failure.summary == "it is silent") {
        let node = nodes.iter().find(|node| node.name == failure.node.as_str()).unwrap();
        // A node that has failed with a stop counts for its fix.
        let has_failed_before = running
            .stops
            .iter()
            .chain(running.rollout.taken_stops())
            .any(|stop| stop.failures.iter().any(|earlier| earlier.node == failure.node));
        let how = || format!("{} never had {:?}, and is blamed", node.name, running.to);
        require(has_failed_before || node.has_had.contains(&running.to), Promise::Bystander, how)?;
    }
    Ok(())
}

/// Checks a commit whose confirmation the leader has just accepted.
pub(super) fn check_confirmed(leader: &Leader, commit: &Commit, nodes: &[Node]) -> Result<(), Violation> {
    let Some(text) = commit.text.as_ref().filter(|_| leader.view().epoch() == 0) else { return Ok(()) };
    let keeps_it_out = |node: &Node| {
        let Some(rejected) = node.record().rejected.as_ref().filter(|_| node.is_connected) else { return false };
        let is_wanted = plan(leader, &node.name, at(&rejected.repos)).values().any(|other| other == text);
        is_wanted && node.driver.ledger().is_between_updates() && !node.loaded().values().any(|other| other == text)
    };
    require(!nodes.iter().all(keeps_it_out), Promise::Confirmed, || format!("no node runs {commit:?}"))
}

impl Model {
    /// Checks a rollout that has passed its first ring while all nodes were connected.
    pub(super) fn check_own_affected_nodes(
        &self,
        leader: &Leader,
        running: &Running,
        nodes: &[Node],
    ) -> Result<(), Violation> {
        let to = running.to;
        for commit in self
            .commits
            .iter()
            .filter(|one| running.from[one.repo] < one.revision && running.brings(one.repo, one.revision))
        {
            let Some(text) = &commit.text else { continue };
            let mut then = to;
            then[commit.repo] = commit.revision;
            let has_it = |node: &Node, at| declared_files(leader, &node.name, at).values().any(|other| other == text);
            let reached: Vec<&Node> = nodes.iter().filter(|node| has_it(node, then) && has_it(node, to)).collect();
            let is_tried = reached.iter().any(|node| running.ring_of(node) == 0);
            let counts = |node: &&Node| commit.names.iter().all(|name| !running.is_excused(node, &name[..1]));
            let how = || format!("no node of the first ring has loaded {commit:?}");
            require(!reached.iter().any(counts) || is_tried, Promise::OwnAffectedNode, how)?;
        }
        Ok(())
    }
}

/// Returns a node's plan without the files of `a`, if the node misspells the directory of that service.
fn declared_files(leader: &Leader, node: &str, at: At) -> Files {
    let mut files = plan(leader, node, at);
    if tree(leader, 0, at[0]).get(&format!("{node}/services.toml")).is_some_and(|text| text.contains(TYPO)) {
        files.retain(|name, _| !name.starts_with("a/"));
    }
    files
}
