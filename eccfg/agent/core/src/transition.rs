//! The way from one plan of a node to another, whether it leads forward or back. [`crate::running`] has its steps.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::Target;

use crate::plan::target_at;
use crate::{Heads, NodePlan, Revisions};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Course {
    /// To a target, or to a part of it.
    #[default]
    Update,
    /// To the accepted plan, after installed files or the node's own services have changed.
    Repair,
    /// To the accepted plan, only for the files that a reboot has removed.
    Restore,
    /// The rest of an update that was interrupted.
    Resume,
    /// From an update that was not accepted to the accepted plan.
    Rollback,
    /// From an accepted update to the plan before it.
    Return,
    /// Like an update up to its checks, and then discarded. The driver runs it by itself.
    Trial,
}

impl Course {
    /// Whether a failure ends it, and is followed by a rollback.
    pub fn can_fail(self) -> bool {
        matches!(self, Self::Update | Self::Repair | Self::Resume | Self::Trial)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Transition {
    pub course: Course,
    /// That of the target which `to` belongs to.
    pub serial: u64,
    pub from: NodePlan,
    pub to: NodePlan,
    /// Where the working copy has to go. `None` if it stays.
    pub tree: Option<Heads>,
    /// The services that have to load `to`, if an earlier transition has determined them.
    pub services: Vec<String>,
    pub reverted: Reverted,
    /// The installed files are known to be those of `from`, so only the changes need a plan.
    pub is_limited: bool,
    /// The number of the way back: the one that an update keeps, or the one that a return takes.
    pub way_back: Option<u64>,
    /// A refusal would stop a rollout.
    pub in_rings: bool,
    /// The node has gone back by itself, so any service may have cut it off.
    pub guards_all: bool,
}

impl Transition {
    pub fn target(&self) -> Target {
        target_at(self.serial, &self.to.revisions)
    }

    /// Returns the target that the commands of one service are told about.
    pub fn target_of(&self, service: &str) -> Target {
        let heads = self.to.of(service);
        target_at(self.serial, if heads.is_empty() { &self.from.revisions } else { heads })
    }

    /// Whether the servers hear of its steps.
    pub fn shows_progress(&self) -> bool {
        matches!(self.course, Course::Update | Course::Resume)
    }
}

/// What reverts change between the accepted plan and a target.
#[derive(Clone, Debug, Default)]
pub struct Reverted {
    /// Only the services whose own plans a revert changes.
    pub services: BTreeMap<String, ServiceRevert>,
    /// The paths of the working copy.
    pub paths: BTreeSet<String>,
    /// The reverts undo changes after these revisions.
    pub after: Revisions,
    /// The numbers of the ways back whose updates have changed one of the paths.
    pub entries: BTreeSet<u64>,
    /// The repositories in which the node runs commits that a restore has lost, and the target has others. A revision
    /// number means different commits on the two sides.
    pub forked: BTreeSet<String>,
}

/// What reverts do to one service.
#[derive(Clone, Debug, Default)]
pub struct ServiceRevert {
    /// The paths of the machine whose files they change.
    pub files: BTreeSet<String>,
    /// They undo the declaration of the service, or of one of its directories.
    pub withdraws: bool,
    /// They remove its last file.
    pub empties: bool,
}
