//! Stops: the subjects of a subcluster that stay at earlier revisions than the rest, and why.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::name_lists::with_commas;
use ec_wire::text::printable;
use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::model::{Head, Heads};
use super::names::{NodeName, RepoName};
use super::subjects::Subjects;

/// Revisions that people have committed.
pub type Revisions = BTreeSet<(RepoName, u64)>;

/// `r4 of default, r2 of global`.
pub(crate) fn names_of<'a>(revisions: impl IntoIterator<Item = (&'a RepoName, &'a u64)>) -> String {
    revisions.into_iter().map(|(repo, revision)| format!("r{revision} of {repo}")).collect::<Vec<_>>().join(", ")
}

/// Subjects that are pinned together, and go on together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Empty while its revisions are queued.
    pub pins: Pins,
    /// All that the pins hold back.
    pub revisions: Revisions,
    /// Those of them that have failed, or were named by a person. The others are only tied to them.
    pub suspects: Revisions,
    pub cause: Cause,
    /// The first of the nodes that have failed.
    pub failures: Vec<FailedNode>,
    /// The nodes that were given its revisions.
    pub reached: BTreeSet<NodeName>,
    /// Those of its revisions that some nodes run nevertheless.
    pub spread: Revisions,
    /// The revisions that are tied to it and take access away. That part has gone on, and a revert would undo it.
    pub revoking: Revisions,
    /// The nodes keep what its suspects have changed in `logins`, because of such a removal.
    pub is_live_in_logins: bool,
    /// The next rollout takes it along.
    pub is_retried: bool,
    /// Present until the nodes that had its revisions have rolled back.
    pub returning: Option<Returning>,
}

impl Stop {
    /// Returns a stop that pins nothing yet.
    pub fn new(cause: Cause, suspects: Revisions) -> Self {
        Self {
            pins: Pins::default(),
            revisions: suspects.clone(),
            suspects,
            cause,
            failures: Vec::new(),
            reached: BTreeSet::new(),
            spread: Revisions::new(),
            revoking: Revisions::new(),
            is_live_in_logins: false,
            is_retried: false,
            returning: None,
        }
    }

    pub fn holds(&self, repo: &RepoName, revision: u64) -> bool {
        self.revisions.contains(&(repo.clone(), revision))
    }

    /// Whether it keeps one of these revisions from all nodes.
    pub fn withholds(&self, revisions: &Revisions) -> bool {
        self.revisions.intersection(revisions).any(|held| !self.spread.contains(held))
    }

    /// Whether the nodes without a pin run all of its revisions.
    pub fn is_local(&self) -> bool {
        self.spread == self.revisions
    }

    /// Says why the subjects are pinned, and quotes no output of a node.
    pub fn summary(&self) -> String {
        self.describe(|failure| &failure.summary)
    }

    /// The same with what the nodes have said, which may quote any file.
    pub fn reason(&self) -> String {
        self.describe(|failure| &failure.reason)
    }

    fn describe(&self, text_of: fn(&FailedNode) -> &String) -> String {
        match &self.cause {
            Cause::Failed { ring } => {
                let line = |failure: &FailedNode| format!("{}: {}", failure.node, text_of(failure));
                let lines: Vec<String> = self.failures.iter().map(line).collect();
                format!("ring {ring}: {}", lines.join("; "))
            }
            Cause::Unproven { ring, service } => {
                format!("no node of the ring {ring} has proven the change of {}", printable(service))
            }
            Cause::Silence { nodes } => {
                let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
                format!("{} fell silent during the rollout", with_commas(&names))
            }
            Cause::Reverted { why } => why.clone(),
            Cause::Aborted { by } => format!("aborted by {by}"),
            Cause::Unconfirmed { within_ms } => {
                format!("it was not confirmed within {}", HumanDuration::from_millis(*within_ms))
            }
            Cause::CutOff { node } => format!("{node} has lost the servers with it, and has rolled back by itself"),
            Cause::Upgrade => "it had not reached all nodes when the servers were upgraded".to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// Too many nodes of a ring have failed.
    Failed {
        ring: String,
    },
    Unproven {
        ring: String,
        service: String,
    },
    /// Many nodes have fallen silent since the rollout began.
    Silence {
        nodes: Vec<NodeName>,
    },
    /// A queued commit undoes one of the rollout.
    Reverted {
        why: String,
    },
    Aborted {
        by: String,
    },
    Unconfirmed {
        within_ms: u64,
    },
    /// A node has rolled an unconfirmed commit back, because it reached no leader.
    CutOff {
        node: NodeName,
    },
    /// An earlier release had not finished with the revisions.
    Upgrade,
}

impl Cause {
    /// Whether no check has seen the harm. A rollout could not tell whether a further commit corrects it.
    pub fn needs_decision(&self) -> bool {
        matches!(self, Self::Aborted { .. } | Self::Unconfirmed { .. } | Self::CutOff { .. } | Self::Upgrade)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedNode {
    pub node: NodeName,
    /// One line, which may quote the output of a command.
    pub reason: String,
    /// The same without any output.
    pub summary: String,
    /// The end of what its failed commands have printed. Its own report loses that when it rolls back to the pin.
    pub output: String,
}

/// The nodes of a stop that roll back in turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returning {
    /// They have their pins.
    pub now: BTreeSet<NodeName>,
    /// They get their pins afterwards.
    pub later: BTreeSet<NodeName>,
    pub since_clock_ms: u64,
}

/// The revisions of pinned subjects. A pin has only the repositories that it holds, and follows its node's target in the other one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pins {
    /// By service and node.
    held: BTreeMap<String, BTreeMap<NodeName, Heads>>,
    /// The nodes whose plans were compared. Any other node has joined since, and gets the oldest pin of each service.
    pub known: BTreeSet<NodeName>,
}

impl Pins {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &NodeName, &Heads)> {
        self.held.iter().flat_map(|(service, nodes)| nodes.iter().map(move |(node, pin)| (service.as_str(), node, pin)))
    }

    pub fn subjects(&self) -> Subjects {
        self.iter().map(|(service, node, _)| (service, node)).collect()
    }

    /// Pins a subject. In each repository, the older revision counts.
    pub fn hold(&mut self, service: &str, node: &NodeName, pin: &Heads) {
        keep_older(self.held.entry(service.to_owned()).or_default().entry(node.clone()).or_default(), pin);
    }

    pub fn merge(&mut self, other: &Pins) {
        if self.is_empty() {
            self.known.clone_from(&other.known);
        } else if !other.is_empty() {
            self.known.retain(|node| other.known.contains(node));
        }
        for (service, node, pin) in other.iter() {
            self.hold(service, node, pin);
        }
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&str, &NodeName) -> bool) {
        self.held.retain(|service, nodes| {
            nodes.retain(|node, _| keeps(service, node));
            !nodes.is_empty()
        });
    }

    /// Returns the pins of a node, by service.
    pub fn on<'a>(&'a self, node: &'a NodeName) -> impl Iterator<Item = (&'a str, Heads)> {
        self.held.iter().filter_map(move |(service, nodes)| {
            let pin = match nodes.get(node) {
                Some(own) => own.clone(),
                None if self.known.contains(node) => return None,
                None => self.oldest_of(service)?,
            };
            Some((service.as_str(), pin))
        })
    }

    /// Returns the oldest pin of a service.
    pub fn oldest_of(&self, service: &str) -> Option<Heads> {
        self.held.get(service).map(|nodes| oldest(nodes.values()))
    }

    /// Returns the revisions of a repository at which something is pinned.
    pub(crate) fn heads_in(&self, repo: &RepoName) -> impl Iterator<Item = Head> {
        self.iter().filter_map(move |(_, _, pin)| pin.get(repo).copied())
    }
}

/// Returns the oldest revision of each repository.
pub(crate) fn oldest<'a>(all: impl IntoIterator<Item = &'a Heads>) -> Heads {
    let mut oldest = Heads::new();
    for heads in all {
        keep_older(&mut oldest, heads);
    }
    oldest
}

fn keep_older(heads: &mut Heads, other: &Heads) {
    for (repo, head) in other {
        let known = heads.entry(repo.clone()).or_insert(*head);
        if head.revision < known.revision {
            *known = *head;
        }
    }
}

/// Returns the revisions of a node's pinned services, while the others get `rest`. A pin never leads beyond those.
pub(crate) fn pins_on<'a>(
    stops: impl IntoIterator<Item = &'a Stop>,
    node: &NodeName,
    rest: &Heads,
) -> BTreeMap<String, Heads> {
    let mut pins = BTreeMap::new();
    for stop in stops {
        if stop.returning.as_ref().is_some_and(|returning| returning.later.contains(node)) {
            continue;
        }
        for (service, pin) in stop.pins.on(node) {
            keep_older(pins.entry(service.to_owned()).or_insert_with(|| rest.clone()), &pin);
        }
    }
    pins.retain(|_, pin| pin != rest);
    pins
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn heads(revisions: &[(&str, u64)]) -> Heads {
        let head = |revision| Head { revision, commit: repos::Oid::NULL };
        revisions.iter().map(|(repo, revision)| (repo.parse().unwrap(), head(*revision))).collect()
    }

    fn node(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    fn stop(pins: &[(&str, &str, &str, u64)]) -> Stop {
        let mut stop = Stop::new(Cause::Upgrade, Revisions::new());
        stop.pins.known = ["n1", "n2", "n3"].map(node).into();
        for (service, name, repo, revision) in pins {
            stop.pins.hold(service, &node(name), &heads(&[(repo, *revision)]));
        }
        stop
    }

    #[test]
    fn pin_holds_only_its_repository_and_only_back() {
        let stops =
            [stop(&[("web", "n1", "default", 3)]), stop(&[("web", "n1", "default", 5), ("db", "n1", "global", 9)])];
        let rest = heads(&[("default", 7), ("global", 8)]);
        let expected = [("web".to_owned(), heads(&[("default", 3), ("global", 8)]))].into();
        assert_eq!(pins_on(&stops, &node("n1"), &rest), expected);
        assert_eq!(pins_on(&stops, &node("n2"), &rest), BTreeMap::new());
    }

    #[test]
    fn joining_node_gets_the_oldest_pin() {
        let stops = [stop(&[("web", "n1", "default", 5), ("web", "n2", "default", 3)])];
        let pins = pins_on(&stops, &node("new"), &heads(&[("default", 7)]));
        assert_eq!(pins, [("web".to_owned(), heads(&[("default", 3)]))].into());
    }
}
