//! What a new epoch does to the rollouts and confirmations that were pending.
//!
//! The lost history may have confirmed, finished or reverted any of them, so an operator has to decide again.

use ec_wire::epoch;

use super::names::RepoName;
use super::rollout::{ConfirmationRecord, Phase, RevertsRecord, RolloutRecord};

/// The deadline of a confirmation that is paused. Released servers never reach it either.
const NEVER: u64 = u64::MAX;

impl RolloutRecord {
    /// Pauses a running rollout. Its ring begins anew at this time, since its nodes have to return first.
    pub(crate) fn begin_epoch(&mut self, epoch: u64, clock_ms: u64) {
        self.version += 1;
        let Some(rollout) = &mut self.newest else { return };
        rollout.target.serial = epoch::renewed(rollout.target.serial, epoch);
        if rollout.is_running() {
            rollout.phase = Phase::Paused { by: "a restore".into() };
            rollout.ring_clock_ms = clock_ms;
            rollout.healthy_clock_ms = None;
        }
    }

    /// The running rollout, with the commands that end its pause.
    pub(crate) fn pending(&self, subcluster: &RepoName) -> Option<String> {
        let rollout = self.newest.as_ref().filter(|rollout| rollout.is_running())?;
        let (repo, head) = rollout.target.repos.iter().find(|(repo, head)| rollout.brings(repo, head.revision))?;
        Some(format!(
            "the rollout of r{} of {repo} in {subcluster}: `eccfg rollout resume --repo {repo}` continues it, \
             `eccfg rollout abort --repo {repo}` reverts it",
            head.revision
        ))
    }
}

impl RevertsRecord {
    pub(crate) fn pause(&mut self) {
        self.version += 1;
        for confirmation in self.confirmations.iter_mut().filter(|one| one.is_pending()) {
            confirmation.pause();
        }
    }

    /// The commits that wait for a confirmation, with the commands that decide.
    pub(crate) fn pending(&self) -> impl Iterator<Item = String> {
        self.confirmations.iter().filter(|one| one.is_pending()).filter_map(|one| {
            let (repo, revision) = one.revisions.first_key_value()?;
            Some(format!(
                "the confirmation of r{revision} of {repo} by {}: `eccfg confirm {revision} --repo {repo}` keeps the \
                 commit, `eccfg rollout abort {revision} --repo {repo}` reverts it",
                one.user
            ))
        })
    }
}

impl ConfirmationRecord {
    /// Whether it waits for an operator without a deadline.
    pub fn is_paused(&self) -> bool {
        self.deadline_clock_ms == Some(NEVER)
    }

    pub(crate) fn pause(&mut self) {
        self.deadline_clock_ms = Some(NEVER);
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.revisions.is_empty() && self.deadline_clock_ms.is_some()
    }
}
