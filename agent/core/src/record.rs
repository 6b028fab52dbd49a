//! What the agent has to know after a crash. The driver keeps it in `state.json`.
//!
//! Without it, the next update reloads all services. An agent of 0.6.0 has to read it, and refuses unknown fields.

use serde::{Deserialize, Serialize};

use crate::{AgentReport, Failure, Goal, Heads, NodeRevisions, Pins};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// The last revisions that every service without a pin has accepted. Empty before the first update.
    #[serde(default)]
    pub applied: Heads,
    /// The serial of the target that `applied` belongs to.
    #[serde(default)]
    pub applied_serial: u64,
    /// Present while the node has a part of a later target, or a pin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<NodeRevisions>,
    #[serde(rename = "underway", default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingUpdate>,
    #[serde(rename = "given_up", default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<RejectedTarget>,
    /// The newest final report. It may not have reached a server, so the next start sends it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<AgentReport>,
}

/// An update between its first change of a file and the end of its services. The next start finishes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PendingUpdate {
    /// The target's serial.
    pub serial: u64,
    pub to: Heads,
    /// Present unless all services get `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<NodeRevisions>,
    /// What the working copy is rolled back to when a service fails.
    pub from: Heads,
    /// The services that have to reload and verify, in order.
    pub services: Vec<String>,
    /// Set once the update has failed. From then on it is only rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// A target that has failed on this node, as a whole or in a part. It is not tried again until it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RejectedTarget {
    pub repos: Heads,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub pins: Pins,
    /// True if the cause may end without a commit, as local edits do. The target is retried from time to time.
    #[serde(rename = "local_edits")]
    pub is_transient: bool,
    /// The revisions that the working copy was left at. An operator who moves it to the target by hand asks
    /// for another try.
    pub left_at: Heads,
}

impl Record {
    /// Returns what the services have accepted.
    pub fn accepted(&self) -> NodeRevisions {
        self.partial.clone().unwrap_or_else(|| NodeRevisions::whole(self.applied.clone()))
    }

    /// Returns the last revisions that the node had whole, without those that a service has left since.
    pub(crate) fn common_revisions(&self) -> Heads {
        let mut common = self.applied.clone();
        for (repo, head) in self.partial.iter().flat_map(NodeRevisions::distinct).flatten() {
            if common.get(repo).is_some_and(|whole| head.revision < whole.revision) {
                common.insert(repo.clone(), head.clone());
            }
        }
        common
    }

    pub(crate) fn accept(&mut self, accepted: NodeRevisions) {
        if accepted.is_whole() {
            self.applied.clone_from(&accepted.revisions);
        }
        self.partial = (!accepted.is_uniform()).then_some(accepted);
    }

    /// Returns the record of a goal's rejection, if it is the rejected one.
    pub(crate) fn rejection_of(&self, goal: &Goal) -> Option<&RejectedTarget> {
        self.rejected.as_ref().filter(|rejected| goal.wants(&rejected.repos, &rejected.pins))
    }

    pub(crate) fn reject(&mut self, goal: Goal, is_transient: bool, left_at: Heads) {
        self.rejected = Some(RejectedTarget { repos: goal.repos, pins: goal.pins, is_transient, left_at });
    }
}

impl PendingUpdate {
    pub(crate) fn revisions(&self) -> NodeRevisions {
        self.partial.clone().unwrap_or_else(|| NodeRevisions::whole(self.to.clone()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::report::HeldService;

    use super::*;
    use crate::revisions::heads;

    #[test]
    fn revision_that_a_service_has_left_is_not_common() {
        for (runs, common) in [(4, 4), (6, 5)] {
            let mut record = Record { applied: heads(5), ..Record::default() };
            let held = HeldService { runs: heads(runs), ..HeldService::default() };
            record.accept(NodeRevisions {
                revisions: heads(7),
                held: [("web".to_owned(), held)].into(),
                pins: Pins::new(),
            });
            assert_eq!(record.common_revisions(), heads(common));
        }
    }

    /// The names in the file, which differ from those here.
    #[test]
    fn serialized_names_are_stable() {
        let record = Record {
            pending: Some(PendingUpdate {
                serial: 7,
                to: Heads::new(),
                partial: None,
                from: Heads::new(),
                services: Vec::new(),
                failure: Some(Failure::of_commands("bad".into(), Vec::new())),
            }),
            rejected: Some(RejectedTarget {
                repos: Heads::new(),
                pins: Pins::new(),
                is_transient: true,
                left_at: Heads::new(),
            }),
            ..Record::default()
        };
        let stored = serde_json::json!({
            "applied": {},
            "applied_serial": 0,
            "underway": {"serial": 7, "to": {}, "from": {}, "services": [], "failure": {"why": "bad", "steps": []}},
            "given_up": {"repos": {}, "local_edits": true, "left_at": {}},
        });
        assert_eq!(serde_json::to_value(&record).unwrap(), stored);
        assert_eq!(serde_json::from_value::<Record>(stored).unwrap(), record);
    }
}
