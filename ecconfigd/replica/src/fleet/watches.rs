//! Following repositories and the targets of nodes.

use std::sync::Arc;
use std::time::Duration;

use ec_wire::{AgentTarget, Timers};

use crate::core::Core;
use crate::entry::{Deadline, NodeName, RepoName};
use crate::error::{Error, Result};
use crate::rollout;
use crate::state::View;
use crate::watch::{Globs, TargetEvent, TargetWatch, Watch};

/// How often an agent gets its timers again while the time of a confirmation has not begun. A node that reaches no leader counts
/// that time from the last one.
const RENEWAL: Duration = Duration::from_secs(10);

/// A target as an agent gets it.
pub struct TimedTarget {
    pub target: AgentTarget,
    /// The same as before for as long as only time passes.
    pub fixed: Timers,
    /// The agent needs it again after this time, even if nothing changes.
    pub renewal: Option<Duration>,
}

/// The watchers of this server.
#[derive(Clone, Copy)]
pub struct Watches<'a> {
    core: &'a Core,
}

impl Core {
    pub fn watches(&self) -> Watches<'_> {
        Watches { core: self }
    }
}

impl Watches<'_> {
    /// Follows a repository from the first revision after `after` (`None`: from now on) whose paths match one
    /// of the globs (none: all). `**` crosses directories, `*` and `?` do not; a directory's name matches
    /// everything in it. For a long poll take the first event only.
    pub fn repo(self, repo: &RepoName, after: Option<u64>, globs: &[String]) -> Result<Watch> {
        self.core.repos().repo_view(repo)?;
        let globs = Globs::new(globs).map_err(|error| Error::Invalid(error.to_string()))?;
        let state = self.core.inner.proposer.state.clone();
        Watch::new(state, repo.clone(), after, globs)
            .map_err(|_| Error::Overloaded { queue: "the list of watchers".into() })
    }

    /// The node's target, for an agent that knows the target with this serial. If this node has only older
    /// ones, it catches up first: an agent never returns to an older target because it switched servers.
    pub async fn target_at_least(self, node: &NodeName, known: Option<u64>) -> Result<Arc<TargetEvent>> {
        if is_inherited(&self.core.view(), &self.core.nodes().get(node)?.subcluster) {
            return Err(Error::NotDone("the servers have just been upgraded, and have no target yet".into()));
        }
        let target = self.target(node)?;
        if known.is_none_or(|known| known <= target.record.serial) {
            return Ok(target);
        }
        self.core.catch_up().await?;
        self.target(node)
    }

    /// The target of a node.
    pub fn target(self, node: &NodeName) -> Result<Arc<TargetEvent>> {
        let view = self.core.view();
        let subcluster = &view.nodes.get(node).ok_or_else(|| Error::no_node(node))?.subcluster;
        let targets = view.targets_of(subcluster).ok_or_else(|| Error::no_repo(subcluster))?;
        Ok(targets.of(node))
    }

    /// The target of a node with its timers, both of one state. `None` while its agent has to keep what it runs.
    pub fn timed_target(self, node: &NodeName, knows_pins: bool) -> Result<Option<TimedTarget>> {
        let view = self.core.view();
        let subcluster = &view.nodes.get(node).ok_or_else(|| Error::no_node(node))?.subcluster;
        if is_inherited(&view, subcluster) {
            return Ok(None);
        }
        let assignment = if knows_pins { rollout::assignment } else { rollout::stable_assignment };
        let at = |clock_ms| assignment(&view, subcluster, node, clock_ms);
        let Some((target, unmoved)) = at(view.clock_now_ms()).zip(at(0)) else { return Ok(None) };
        let mut unconfirmed = view.rollouts.get(subcluster).into_iter().flat_map(|record| &record.unconfirmed);
        let is_waiting =
            !target.timers.unconfirmed.is_empty() && unconfirmed.any(|one| one.deadline == Deadline::NotBegun);
        Ok(Some(TimedTarget { target, fixed: unmoved.timers, renewal: is_waiting.then_some(RENEWAL) }))
    }

    /// Follows a node's target: the current one at once unless its serial is `after`, then every newer one.
    pub fn watch_target(self, node: &NodeName, after: u64) -> Result<TargetWatch> {
        let subcluster = self.core.nodes().get(node)?.subcluster.clone();
        let watch = TargetWatch::new(self.core.inner.proposer.state.hub(), &subcluster, node, after);
        watch
            .map_err(|_| Error::Overloaded { queue: "the list of watchers".into() })?
            .ok_or_else(|| Error::no_repo(&subcluster))
    }
}

/// Whether the leader has yet to pin the nodes of a subcluster where an earlier release has left them.
fn is_inherited(view: &View, subcluster: &RepoName) -> bool {
    view.rollouts.get(subcluster).is_some_and(|record| record.inherited.is_some())
}
