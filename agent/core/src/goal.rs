//! A target as the core follows it: the revisions that each service has to run.
//!
//! A *pinned* service gets other revisions than the rest, because the servers say so. It is updated to them like any service,
//! forward or back. A *held* service is the opposite: the node could not give it its revisions, and it does not move.

use ec_wire::Target;
use ec_wire::changes::WORKING_COPY;
use serde::{Deserialize, Serialize};

use crate::{Heads, NodeRevisions, Pins};

/// Two goals want the same if they have the same `repos` and `pins`. The serial only numbers them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goal {
    pub serial: u64,
    /// The revisions of all services that have no pin.
    pub repos: Heads,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub pins: Pins,
}

impl Goal {
    /// A pin at the revisions of the rest is none.
    pub(crate) fn new(serial: u64, repos: Heads, mut pins: Pins) -> Self {
        pins.retain(|_, pin| *pin != repos);
        Self { serial, repos, pins }
    }

    /// Returns the goal that some revisions belong to, whatever they hold.
    pub(crate) fn of_revisions(serial: u64, revisions: &NodeRevisions) -> Self {
        Self { serial, repos: revisions.revisions.clone(), pins: revisions.pins.clone() }
    }

    /// Returns the goal of a target, in which everything keeps its revision of a frozen repository. `current` is what the
    /// node runs.
    pub(crate) fn with_frozen(target: &Target, current: &NodeRevisions) -> Self {
        let keeping = |heads: &Heads, current: &Heads| {
            let mut target = Target { repos: heads.clone(), ..target.clone() };
            target.keep_frozen(current);
            target.repos
        };
        let mut kept = Pins::new();
        for name in target.pins.keys().chain(current.pins.keys()) {
            kept.insert(name.clone(), keeping(target.due(name), current.due(name)));
        }
        Self::new(target.serial, keeping(target.unpinned(), &current.revisions), kept)
    }

    /// Returns the revisions of a node that has reached it.
    pub fn revisions(&self) -> NodeRevisions {
        NodeRevisions { revisions: self.repos.clone(), pins: self.pins.clone(), ..NodeRevisions::default() }
    }

    pub(crate) fn of(&self, service: &str) -> &Heads {
        self.pins.get(service).unwrap_or(&self.repos)
    }

    pub fn tree(&self) -> &Heads {
        self.of(WORKING_COPY)
    }

    /// Whether these revisions belong to it, whatever they hold.
    pub(crate) fn is_that_of(&self, revisions: &NodeRevisions) -> bool {
        self.wants(&revisions.revisions, &revisions.pins)
    }

    pub(crate) fn wants(&self, repos: &Heads, pins: &Pins) -> bool {
        self.repos == *repos && self.pins == *pins
    }

    /// Returns what reports about it name.
    pub fn target(&self) -> Target {
        Target::new(self.serial, self.repos.clone(), self.pins.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::revisions::heads;

    #[test]
    fn frozen_repository_moves_no_pin() {
        let pins = |name: &str, revision| Pins::from([(name.to_owned(), heads(revision))]);
        let current = NodeRevisions { pins: pins("web", 2), ..NodeRevisions::whole(heads(5)) };
        let mut target = Target::new(9, heads(7), pins("mail", 3));
        assert_eq!(Goal::with_frozen(&target, &current), Goal::new(9, heads(7), pins("mail", 3)));
        target.frozen.push("default".into());
        assert_eq!(Goal::with_frozen(&target, &current), Goal::new(9, heads(5), pins("web", 2)));
    }
}
