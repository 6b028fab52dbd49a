//! `.rollout.toml` at the root of a subcluster's repository: the rings in which its nodes get new revisions.
//!
//! It is no layered document. Only ecconfigd reads it, from the revisions that the nodes have, so a change
//! cannot loosen the policy under which it is delivered itself.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::decode::decode;
use crate::location::{KeyPath, Location, Position};
use crate::{Document, Mistake, Mistakes};
use ec_wire::names;
use ec_wire::units::HumanDuration;

/// Its path in a subcluster's repository.
pub const FILE: &str = ".rollout.toml";

/// A node that takes longer counts as failed.
pub const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::from_secs(600);
/// How long a restarted service has to run on the first of several nodes. That finds a program that ends soon after its start.
pub const DEFAULT_HOLD: HumanDuration = HumanDuration::from_secs(10);
/// Each ring is part of every record of a rollout.
const MAX_RINGS: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPolicy {
    /// It has no effect. Old commits have it.
    partial: Option<bool>,
    ring: Option<Vec<RawRing>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRing {
    name: Option<String>,
    nodes: Option<Vec<String>>,
    labels: Option<Vec<String>>,
    groups: Option<Vec<String>>,
    percent: Option<u32>,
    hold: Option<HumanDuration>,
    max_failed: Option<u32>,
    timeout: Option<HumanDuration>,
}

/// The rings of a subcluster, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutPolicy {
    /// Empty only if the file has nothing but `partial`.
    pub rings: Vec<Ring>,
}

/// Nodes that get a revision together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    pub name: String,
    /// A node is in the ring if it is named here, has one of the labels, or is in one of the groups. With none of
    /// the three, all nodes are.
    pub nodes: BTreeSet<String>,
    pub labels: BTreeSet<String>,
    pub groups: BTreeSet<String>,
    /// Only so many of them, rounded up.
    pub percent: Option<u32>,
    /// How long all nodes have to stay healthy before the next ring begins.
    pub hold: HumanDuration,
    /// With more failures than this, the rollout stops.
    pub max_failed: u32,
    /// A node that has not finished after so long counts as failed.
    pub timeout: HumanDuration,
}

impl Ring {
    /// True for a ring with all nodes that are left.
    pub fn is_rest(&self) -> bool {
        self.selects_all() && self.percent.is_none()
    }

    /// True without a selection by name, label or group.
    pub fn selects_all(&self) -> bool {
        self.nodes.is_empty() && self.labels.is_empty() && self.groups.is_empty()
    }
}

impl RolloutPolicy {
    pub fn parse(data: &[u8]) -> Result<Self, Mistakes> {
        let document = Document::parse(FILE, data)?;
        let anchor = Location { file: document.file.clone(), at: Position::START };
        let raw: RawPolicy = decode(&document.root, &anchor)?;
        let partial = raw.partial;
        let raw = raw.ring.unwrap_or_default();
        let mut mistakes = Mistakes::new();
        let mut refuse = |path: &KeyPath, message: String, hint: &str| {
            let location = document.root.nearest_location(path).unwrap_or_else(|| anchor.clone());
            mistakes.push(Mistake::at_location(&location, message).with_key(path).with_hint(hint));
        };
        let root = KeyPath::keys(["ring"]);
        if raw.is_empty() && partial.is_none() {
            refuse(&root, "there is no [[ring]]".into(), "without the file, a change goes to one node first");
        }
        if raw.len() > MAX_RINGS {
            refuse(&root, format!("there are more than {MAX_RINGS} rings"), "several nodes can share a ring");
        }
        let count = raw.len();
        let mut rings: Vec<Ring> = Vec::new();
        for (index, raw) in raw.into_iter().enumerate() {
            let (path, ring) = (root.index(index), resolve(index, raw));
            if let Some(reason) = names::item_name_error(&ring.name) {
                refuse(&path.key("name"), reason, "such as \"canary\"");
            }
            if rings.iter().any(|other| other.name == ring.name) {
                refuse(
                    &path.key("name"),
                    format!("two rings are called \"{}\"", ring.name),
                    "give each ring its own name",
                );
            }
            if ring.percent.is_some_and(|percent| !(1..=100).contains(&percent)) {
                let hint = "remove the key to select all remaining nodes";
                refuse(&path.key("percent"), "a share of the nodes is 1 to 100 percent".into(), hint);
            }
            if ring.timeout.as_millis() == 0 {
                refuse(&path.key("timeout"), "timeout must be more than 0s".into(), "the default is \"10m\"");
            }
            if ring.is_rest() && index + 1 < count {
                let message =
                    format!("\"{}\" takes all nodes that are left, so the rings after it are empty", ring.name);
                refuse(
                    &path,
                    message,
                    "select its nodes with nodes, labels, groups or percent, or make it the last ring",
                );
            }
            rings.push(ring);
        }
        mistakes.into_result(Self { rings })
    }
}

fn resolve(index: usize, raw: RawRing) -> Ring {
    let set = |names: Option<Vec<String>>| names.unwrap_or_default().into_iter().collect();
    Ring {
        name: raw.name.unwrap_or_else(|| format!("ring{}", index + 1)),
        nodes: set(raw.nodes),
        labels: set(raw.labels),
        groups: set(raw.groups),
        percent: raw.percent,
        hold: raw.hold.unwrap_or_default(),
        max_failed: raw.max_failed.unwrap_or(0),
        timeout: raw.timeout.unwrap_or(DEFAULT_TIMEOUT),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sample_is_accepted() {
        let policy = RolloutPolicy::parse(include_bytes!("../../samples/rollout.toml")).unwrap();
        let names: Vec<&str> = policy.rings.iter().map(|ring| ring.name.as_str()).collect();
        assert_eq!(names, ["canary", "tenth", "rack-a", "others"]);
        assert_eq!(policy.rings[0].hold, HumanDuration::from_secs(120));
        assert!(policy.rings[3].is_rest() && !policy.rings[1].is_rest());
    }

    #[test]
    fn mistakes_are_refused_with_their_line() {
        for (text, line, message) in [
            ("", 1, "no [[ring]]"),
            ("[[ring]]\nnodez = []\n", 2, "nodez"),
            ("[[ring]]\nhold = 5\n", 2, "unit"),
            ("[[ring]]\nname = \"a b\"\n", 2, "letters"),
            ("[[ring]]\npercent = 101\n", 2, "1 to 100"),
            ("[[ring]]\n[[ring]]\npercent = 5\n", 1, "all nodes that are left"),
            ("[[ring]]\nname = \"a\"\npercent = 1\n[[ring]]\nname = \"a\"\n", 5, "two rings"),
            ("[[ring]]\ntimeout = \"0s\"\n", 2, "more than 0s"),
        ] {
            let mistakes = RolloutPolicy::parse(text.as_bytes()).unwrap_err();
            let shown = mistakes.to_string();
            assert!(shown.contains(&format!(".rollout.toml:{line}")) && shown.contains(message), "{text:?}: {shown}");
        }
    }
}
