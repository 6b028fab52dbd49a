//! The cluster's own commits, for nodes that join and for the members of pools.
//!
//! A balancer must gain and lose its backends also during a hold or a pause. So all targets move on to such a commit at once,
//! unless they would pass a person's commit to that repository on the way. Pins do not hold it back, because each is at the
//! revision before a person's commit.

use super::observation::{Observation, Observations};
use super::subcluster::{Subcluster, revision_in};
use crate::entry::{Head, Heads};
use crate::error::Result;
use crate::revisions::history::is_by_cluster;

impl Subcluster<'_> {
    /// Moves the stable revisions and those of the running rollout. `nodes` are the nodes of that rollout. Blocks.
    pub(super) fn forward_own_commits(&mut self, nodes: &Observations) -> Result<()> {
        let free = self.free_heads()?;
        if free.is_empty() {
            return Ok(());
        }
        self.stable.extend(free.clone());
        let Some(rollout) = &mut self.record.running else { return Ok(()) };
        for (repo, head) in free {
            if revision_in(&rollout.to, &repo) < head.revision {
                rollout.to.insert(repo, head);
            }
        }
        // The nodes are pending again with the new target, and must not be late for that. But a stream of commits must not keep a
        // node that hangs from ever being late.
        let timeout_ms = rollout.rings[rollout.newest()].timeout_ms;
        if self.clock_ms.saturating_sub(rollout.ring_clock_ms) >= timeout_ms
            || !nodes.values().any(Observation::is_pending)
        {
            rollout.ring_clock_ms = self.clock_ms;
        }
        Ok(())
    }

    /// Returns the last of the cluster's commits that follow the stable revision, for each repository with any.
    fn free_heads(&self) -> Result<Heads> {
        let mut free = Heads::new();
        for (repo, newest) in self.heads() {
            for revision in revision_in(&self.stable, &repo) + 1..=newest.revision {
                match self.state.revision(&repo, revision)? {
                    Some(record) if is_by_cluster(self.view, &record) => {
                        free.insert(repo.clone(), Head { revision, commit: record.commit });
                    }
                    _ => break,
                }
            }
        }
        Ok(free)
    }
}
