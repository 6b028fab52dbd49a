//! Keeps servers that went back in time from acting on what they have forgotten.
//!
//! The lost history may have confirmed any commit that waits in a snapshot. Only the nodes can tell. So such a commit
//! is not pinned before they had time to connect, and it is paused as soon as one of them is ahead of the servers.
//! A node's word counts for its own subcluster only. Later commits keep their timers.

use ec_wire::clock::is_of_the_future;

use super::observation::Observed;
use super::subcluster::Subcluster;
use crate::entry::{Confirmation, Deadline};
use crate::error::Result;

impl Subcluster<'_> {
    /// Pauses the confirmations of commits from before a node was found to be ahead. Blocks.
    pub(super) fn pause_doubtful_confirmations(&mut self, observed: &Observed) -> Result<()> {
        let Some(since_ms) = observed.ahead_since_ms.get(self.name) else { return Ok(()) };
        for at in 0..self.record.unconfirmed.len() {
            if self.is_older(&self.record.unconfirmed[at], observed, *since_ms)? {
                self.record.unconfirmed[at].deadline = Deadline::Paused;
            }
        }
        Ok(())
    }

    /// Whether the time of a confirmation does not end yet, since the nodes may know better. Blocks.
    pub(super) fn is_spared(&self, confirmation: &Confirmation, observed: &Observed) -> Result<bool> {
        observed.unverified_before_ms.map_or(Ok(false), |started_ms| self.is_older(confirmation, observed, started_ms))
    }

    /// Whether the commit is from before `time_ms`. One that is dated in the future may be, so it counts as such.
    fn is_older(&self, confirmation: &Confirmation, observed: &Observed, time_ms: u64) -> Result<bool> {
        let (repo, revision) = confirmation.first_revision();
        let Some(record) = self.state.revision(repo, *revision)? else { return Ok(false) };
        Ok(record.time_ms < time_ms || observed.time_ms.is_some_and(|now_ms| is_of_the_future(record.time_ms, now_ms)))
    }
}
