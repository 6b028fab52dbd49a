//! The record of a subcluster's rollouts: the running one, the stops, and the commits that wait for a confirmation.
//!
//! The leader decides and proposes the whole new record ([`super::Op::SetRollouts`]). Applying only compares its version, and
//! numbers the targets. Times are those of the cluster clock, so they survive a change of the leader, and stand still while the
//! cluster does.
//!
//! The *stable* revisions are the subcluster's [`TargetRecord`](super::TargetRecord): those of the last rollout that has ended.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::epoch;
use serde::{Deserialize, Serialize};

use super::model::{Head, Heads};
use super::names::{NodeName, RepoName};
use super::stops::{Cause, Revisions, Stop, pins_on};
use super::subjects::Subjects;

/// Each subcluster has one. It is stored once it has changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RolloutsRecord {
    /// The index of the log entry that has written it.
    pub version: u64,
    pub running: Option<Rollout>,
    /// No subject is in two of them.
    pub stops: Vec<Stop>,
    /// Oldest first.
    pub unconfirmed: Vec<Confirmation>,
    /// Present from the raise of the cluster version until the leader has pinned each node where it is. Meanwhile no node gets a
    /// target. It has the nodes that are beyond the stable revisions.
    pub inherited: Option<BTreeMap<NodeName, Lead>>,
}

impl RolloutsRecord {
    /// Whether all nodes have the stable revisions for good.
    pub fn is_quiet(&self) -> bool {
        self.running.is_none() && self.stops.is_empty() && self.unconfirmed.is_empty() && self.inherited.is_none()
    }

    /// Returns the stops whose pins a node has. The running rollout lifts those that it has taken along, ring by ring.
    pub fn stops_in_force(&self, is_reached: bool) -> impl Iterator<Item = &Stop> {
        let ahead = if is_reached { None } else { self.running.as_ref() };
        self.stops.iter().chain(ahead.into_iter().flat_map(Rollout::taken_stops))
    }

    /// Returns the revisions of a node's pinned services, while the others get `rest`.
    pub fn pins_on(&self, node: &NodeName, rest: &Heads) -> BTreeMap<String, Heads> {
        let is_reached = self.running.as_ref().is_some_and(|rollout| rollout.has_reached(node));
        pins_on(self.stops_in_force(is_reached), node, rest)
    }

    /// Returns the revisions of a repository that a node may run or return to, beside the stable one.
    pub(crate) fn heads_in(&self, repo: &RepoName) -> impl Iterator<Item = Head> {
        let fallbacks = self.unconfirmed.iter().map(|confirmation| &confirmation.fallback);
        let pinned = self.stops_in_force(false).chain(fallbacks).flat_map(move |stop| stop.pins.heads_in(repo));
        pinned.chain(self.running.as_ref().and_then(|rollout| rollout.to.get(repo).copied()))
    }

    /// Whether a stop keeps one of these revisions from all nodes.
    pub fn withholds(&self, revisions: &Revisions) -> bool {
        self.stops.iter().any(|stop| stop.withholds(revisions))
    }

    /// Returns the commits that wait for their confirmation. Those that a stop withholds do not, until they are retried.
    pub fn waiting(&self) -> impl Iterator<Item = &Confirmation> {
        self.unconfirmed.iter().filter(|confirmation| !self.withholds(&confirmation.revisions))
    }

    /// Pauses the rollout and the confirmations, because the lost history may have decided any of them. The ring begins anew at
    /// this time, since its nodes have to return first.
    pub(crate) fn begin_epoch(&mut self, epoch: u64, clock_ms: u64) {
        if let Some(rollout) = &mut self.running {
            rollout.serial = epoch::renewed(rollout.serial, epoch);
            rollout.paused_by = Some("a restore".to_owned());
            rollout.begin_ring(clock_ms);
        }
        for confirmation in &mut self.unconfirmed {
            confirmation.deadline = Deadline::Paused;
        }
    }

    /// Describes what a new epoch pauses, with the commands that decide.
    pub(crate) fn pending(&self, subcluster: &RepoName) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some((repo, revision)) = self.running.as_ref().and_then(|rollout| rollout.revisions().pop_last()) {
            lines.push(format!(
                "the rollout of r{revision} of {repo} in {subcluster}: `eccfg rollout resume --repo {subcluster}` \
                 continues it, `eccfg rollout abort --repo {subcluster}` rolls it back"
            ));
        }
        for confirmation in self.waiting() {
            let (repo, revision) = confirmation.first_revision();
            lines.push(format!(
                "the confirmation of r{revision} of {repo} by {}: `eccfg confirm {revision} --repo {repo}` keeps the \
                 commit, `eccfg rollout abort {revision} --repo {repo}` rolls it back",
                confirmation.user
            ));
        }
        lines
    }
}

/// New revisions on their way through the rings of a subcluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rollout {
    /// That of the target of the rings that it has reached. It is above the serial of the other nodes' target.
    pub serial: u64,
    pub to: Heads,
    /// Those that are not pinned. Not empty.
    pub changes: Vec<Change>,
    /// Not empty. The nodes that are in no ring get the revisions with the last one.
    pub rings: Vec<Ring>,
    /// No `.rollout.toml` defines the rings. A node then has only the timeouts of its steps.
    pub has_default_rings: bool,
    /// The number of rings that have the target.
    pub active: u32,
    /// No further ring begins. Failures still pin. It fits the sentence "… has paused it".
    pub paused_by: Option<String>,
    /// It has taken the place of a rollout in its first ring, and so no other takes its place.
    pub is_restart: bool,
    /// The queued commits up to these revisions neither restart it, nor undo a part of it.
    pub compared: Heads,
    /// The subjects that prove nothing and stop nothing.
    pub excused: Subjects,
    /// The nodes that migrate a service, or have failed with a stop which it takes along. They go first, and count.
    pub required: BTreeSet<NodeName>,
    /// The subjects that have to change at the same time: the members of DuraVIP, and a database with its clients.
    pub together: Subjects,
    /// The subjects that take access away from someone. Only their own failure or a missed confirmation pins them.
    pub revoking: Subjects,
    /// The nodes that the first ring has taken from later ones, each for a service.
    pub borrowed: Subjects,
    /// The nodes that were silent when it began.
    pub was_silent: BTreeSet<NodeName>,
    /// The nodes whose services were known when it began.
    pub known: BTreeSet<NodeName>,
    pub begun_clock_ms: u64,
    /// When the newest of its rings got the target.
    pub ring_clock_ms: u64,
    /// Since when the nodes of that ring are healthy.
    pub healthy_clock_ms: Option<u64>,
    /// Since when they have finished, and a service is down on all of them.
    pub down_clock_ms: Option<u64>,
}

impl Rollout {
    /// Whether it is in its first ring, and no operator has decided about that ring.
    pub fn is_open_to_change(&self) -> bool {
        self.newest() == 0 && self.paused_by.is_none() && !self.rings[0].is_promoted
    }

    /// The index of a node's ring.
    pub fn ring_of(&self, node: &NodeName) -> usize {
        self.rings.iter().position(|ring| ring.nodes.contains(node)).unwrap_or(self.rings.len() - 1)
    }

    /// The index of the newest ring that has the target.
    pub fn newest(&self) -> usize {
        self.active as usize - 1
    }

    /// A node that has joined since the rollout began does not test the change, so it gets none that is still in a hold.
    pub fn has_reached(&self, node: &NodeName) -> bool {
        let has_joined = !self.known.contains(node) && self.rings.iter().all(|ring| !ring.nodes.contains(node));
        let has_last_hold = !self.has_default_rings && self.rings[self.rings.len() - 1].hold_ms > 0;
        self.ring_of(node) <= self.newest() && !(has_joined && has_last_hold)
    }

    pub fn is_in_last_ring(&self) -> bool {
        self.newest() + 1 == self.rings.len()
    }

    pub fn subjects(&self) -> Subjects {
        self.changes.iter().flat_map(|change| change.subjects.iter()).collect()
    }

    pub fn revisions(&self) -> Revisions {
        self.changes.iter().flat_map(|change| &change.revisions).cloned().collect()
    }

    pub fn taken_stops(&self) -> impl Iterator<Item = &Stop> {
        self.changes.iter().filter_map(|change| change.stop.as_ref())
    }

    /// Starts the time of the newest ring.
    pub(crate) fn begin_ring(&mut self, clock_ms: u64) {
        self.ring_clock_ms = clock_ms;
        self.healthy_clock_ms = None;
        self.down_clock_ms = None;
    }

    /// The hold of a ring. Whether a default ring has one is known only when its nodes have finished.
    pub(crate) fn hold_ms(&self, ring: usize) -> u64 {
        let is_holding = ring == self.newest() && self.healthy_clock_ms.is_some();
        if self.has_default_rings && !is_holding { 0 } else { self.rings[ring].hold_ms }
    }

    /// When the hold of the newest ring ends. `None` until the ring is healthy.
    pub(crate) fn hold_end_ms(&self) -> Option<u64> {
        Some(self.healthy_clock_ms?.saturating_add(self.rings[self.newest()].hold_ms))
    }
}

/// One commit of a person, or all commits of a stop. It ties its subjects together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Change {
    pub revisions: Revisions,
    pub subjects: Subjects,
    /// Those of them that cannot test it, because a later commit gives them their own version of its files.
    pub hidden: Subjects,
    /// If it changes several layers: for each shared one, the subjects that get nothing of its changes there.
    pub hidden_by_layer: Vec<Subjects>,
    /// The stop that the rollout takes along.
    pub stop: Option<Stop>,
}

impl Change {
    /// Keeps only some of its subjects, with the pins that they had.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&str, &NodeName) -> bool) {
        self.subjects.retain(&keeps);
        if let Some(taken) = &mut self.stop {
            taken.pins.retain(&keeps);
        }
    }
}

/// Nodes that get a rollout together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    pub name: String,
    pub nodes: BTreeSet<NodeName>,
    pub hold_ms: u64,
    pub timeout_ms: u64,
    pub max_failed: u32,
    /// An operator has passed it, whatever its nodes report.
    pub is_promoted: bool,
}

/// A commit that is pinned unless it is confirmed. Each subcluster that gets the commit has a record of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The account.
    pub user: String,
    /// `Name <mail>`.
    pub author: String,
    pub within_ms: u64,
    /// One for each repository that the commit changes.
    pub revisions: Revisions,
    pub deadline: Deadline,
    /// The stop that a missed confirmation causes. Each rollout adds the changes that are tied to it.
    pub fallback: Stop,
    /// A stop has withheld the commit, so nodes may have taken it for confirmed.
    pub was_withheld: bool,
}

impl Confirmation {
    pub fn first_revision(&self) -> &(RepoName, u64) {
        self.revisions.first().expect("a commit has a revision")
    }

    /// What is left of its time. That is all of it until the time begins.
    pub fn left_ms(&self, clock_ms: u64) -> u64 {
        match self.deadline {
            Deadline::At { clock_ms: end_ms } => end_ms.saturating_sub(clock_ms),
            Deadline::NotBegun | Deadline::Paused => self.within_ms,
        }
    }

    pub fn is_of(&self, repo: &RepoName, revision: u64) -> bool {
        self.revisions.contains(&(repo.clone(), revision))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deadline {
    /// The last ring does not have the commit.
    NotBegun,
    At {
        clock_ms: u64,
    },
    /// A restore or an upgrade has left the decision to a person.
    Paused,
}

/// Says that the commit of a request needs a confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The account, and the idempotency key of its request.
    pub user: String,
    pub key: String,
    /// `Name <mail>`.
    pub author: String,
    pub within_ms: u64,
    /// It is forgotten then, unless the commit has come.
    pub expires_clock_ms: u64,
}

impl Announcement {
    pub fn is_for(&self, user: &str, key: &str) -> bool {
        self.user == user && self.key == key
    }

    /// Returns the confirmation that the announced commit owes.
    pub(crate) fn committed(&self, revisions: Revisions, deadline: Deadline) -> Confirmation {
        Confirmation {
            user: self.user.clone(),
            author: self.author.clone(),
            within_ms: self.within_ms,
            fallback: Stop::new(Cause::Unconfirmed { within_ms: self.within_ms }, revisions.clone()),
            revisions,
            deadline,
            was_withheld: false,
        }
    }
}

/// What a rollout of an earlier release has left on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lead {
    pub heads: Heads,
    /// The services that run these revisions. `None`: all of them.
    pub services: Option<BTreeSet<String>>,
}

/// The fate of a revision that has failed in a subcluster, and whose lines a later one has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub repo: RepoName,
    pub revision: u64,
    /// The later revision of the same repository.
    pub by: u64,
    /// Why it has failed. It may quote the output of a node.
    pub reason: String,
}
