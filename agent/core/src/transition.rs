//! The way from some revisions of a node to others, whether it leads forward or back. [`crate::steps`] has its steps.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::Target;

use crate::revisions::target_at;
use crate::{Entry, Heads, MachinePath, Migration, NodeRevisions, Revisions, TreePath};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Course {
    /// To a target, or to a part of it.
    Update,
    /// To the accepted plan, after installed files or the node's own services have changed.
    Repair,
    /// To the accepted plan, only for the files that a reboot has removed.
    Restore,
    /// The rest of an update, after an interruption or after the rollback of a part of it.
    Resume,
    /// From an update that was not accepted to the accepted plan, for all services or for a failed one and its ties.
    Rollback,
    /// From an accepted update to the plan before it.
    Return,
    /// Like an update up to its checks, and then discarded.
    Trial,
    /// The accepted plan stays.
    #[default]
    Stay,
}

impl Course {
    /// Whether a failure ends it. Any other course goes on, because nothing else would.
    pub(crate) fn can_fail(self) -> bool {
        matches!(self, Self::Update | Self::Repair | Self::Resume)
    }

    /// Whether it leads to a target.
    pub(crate) fn is_update(self) -> bool {
        matches!(self, Self::Update | Self::Resume)
    }

    pub(crate) fn leads_back(self) -> bool {
        matches!(self, Self::Rollback | Self::Return)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Transition {
    pub(crate) course: Course,
    /// That of the target which `to` belongs to.
    pub(crate) serial: u64,
    pub(crate) from: NodeRevisions,
    pub(crate) to: NodeRevisions,
    /// On a way back: where the working copy has to go. `None` if it stays.
    pub(crate) tree: Option<Heads>,
    /// The services that have to load `to`, if an earlier transition has determined them.
    pub(crate) services: Vec<String>,
    /// The services of an accepted update that a return leaves alone.
    pub(crate) spared: Vec<String>,
    /// A rollback leaves the rest of the update in place.
    pub(crate) is_partial: bool,
    pub(crate) reverted: Reverted,
    /// The installed files are known to be those of `from`, so only the changes need a plan.
    pub(crate) is_limited: bool,
    /// The prerequisites of unchanged services may be missing, too.
    pub(crate) is_install_due: bool,
    /// The number of the way back: the one that an update keeps, or the one that a return takes.
    pub(crate) way_back: Option<u64>,
    /// The node follows the servers, which can say what ties its services.
    pub(crate) follows_servers: bool,
    /// A refusal would stop a rollout.
    pub(crate) in_rings: bool,
    /// The node has gone back by itself, so any service may have cut it off.
    pub(crate) guards_all: bool,
    /// A further try at the same target follows the first one at once.
    pub(crate) skips_debounce: bool,
    /// The services that were healthy before any has loaded a file.
    pub(crate) healthy: BTreeSet<String>,
    /// What an update adds to the ways back when it begins.
    pub(crate) entry: Option<Entry>,
}

impl Transition {
    pub(crate) fn target(&self) -> Target {
        self.to.target(self.serial)
    }

    /// Whether a rollback leads to other revisions than those that have failed.
    pub(crate) fn has_earlier_revision(&self) -> bool {
        let Self { from, to, is_partial, .. } = self;
        if *is_partial {
            let mut stopped = to.held.iter().filter(|(name, _)| !from.held.contains_key(*name));
            return stopped.any(|(name, held)| !held.runs.is_empty() && held.runs != *from.due(name));
        }
        !to.is_empty() && !to.runs_like(from)
    }

    /// Returns the target that the commands of one service are told about.
    pub(crate) fn target_of(&self, service: &str) -> Target {
        let heads = self.to.of(service);
        target_at(self.serial, if heads.is_empty() { self.from.due(service) } else { heads })
    }
}

/// What reverts change between the accepted revisions and a target.
#[derive(Clone, Debug, Default)]
pub struct Reverted {
    /// Only the services whose own plans a revert changes.
    pub services: BTreeMap<String, ServiceRevert>,
    pub paths: BTreeSet<TreePath>,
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
    /// The installed files that they change.
    pub files: BTreeSet<MachinePath>,
    /// They undo the declaration of the service, or of one of its directories.
    pub withdraws: bool,
    /// The migrations that they bring back. These do not run.
    pub migrations: BTreeSet<Migration>,
}
