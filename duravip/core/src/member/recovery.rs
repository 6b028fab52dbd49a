//! Going on after the majority of the voters is lost for good, on an operator's command.
//!
//! The *lost* voters are those that this member's configuration no longer has. The member keeps asking them for their
//! votes until every lease of theirs must have ended. If none answers, it begins a new generation (`group::generation`).
//!
//! A configuration alone never starts this, because the lost voters may be alive behind a partition. Only the operator
//! can rule that out.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Member;
use crate::action::Action;
use crate::action::RecoveryRefusal;
use crate::ids::MemberId;
use crate::message::GroupId;
use crate::time::Time;

/// With short leases, a few lost packets must not pass for a lost voter.
const SHORTEST_WAIT: Duration = Duration::from_secs(2);

/// A recovery that waits for the leases of the lost voters.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Recovery {
    lost: BTreeSet<MemberId>,
    pub(super) until: Time,
}

impl Member {
    /// The voters of the cluster, also while this member serves in a partition.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.cluster.table.header.electorate.all_voters()
    }

    /// Whether the cluster has a leader. That of a partition does not count.
    pub fn has_majority(&self) -> bool {
        self.cluster.leadership().is_some()
    }

    /// The voters that a recovery would do without.
    pub fn lost_voters(&self) -> Result<BTreeSet<MemberId>, RecoveryRefusal> {
        if let Some(term) = self.cluster.leadership() {
            return Err(RecoveryRefusal::HasLeader(term.leader));
        }
        let mut lost = self.voters();
        if !lost.contains(&self.me) || self.config.successors.is_some() {
            return Err(RecoveryRefusal::NotVoter);
        }
        if self.config.id.revision < self.cluster.table.config.revision {
            return Err(RecoveryRefusal::OutdatedConfig);
        }
        lost.retain(|voter| !self.config.spec.members.contains_key(voter));
        if lost.is_empty() { Err(RecoveryRefusal::NoneLost) } else { Ok(lost) }
    }

    pub(super) fn start_recovery(&mut self, now: Time, out: &mut Vec<Action>) {
        let longest = self.cluster.longest().elementwise_max(self.config.timing);
        let until = now + longest.release_bound().max(SHORTEST_WAIT);
        match self.lost_voters() {
            Ok(lost) => drop(self.recovery.get_or_insert(Recovery { lost, until })),
            Err(refusal) => self.end_recovery(Err(refusal), out),
        }
    }

    pub(super) fn abandon_recovery(&mut self, out: &mut Vec<Action>) {
        if self.recovery.is_some() {
            self.end_recovery(Err(RecoveryRefusal::Abandoned), out);
        }
    }

    /// Ends a recovery that takes this member for lost.
    pub(super) fn notice_life(&mut self, member: MemberId, out: &mut Vec<Action>) {
        if self.recovery.as_ref().is_some_and(|recovery| recovery.lost.contains(&member)) {
            self.end_recovery(Err(RecoveryRefusal::Answers(member)), out);
        }
    }

    pub(super) fn finish_recovery_if_due(&mut self, now: Time, out: &mut Vec<Action>) {
        let Some(recovery) = self.recovery.take_if(|recovery| now >= recovery.until) else { return };
        match self.lost_voters() {
            Ok(lost) if lost == recovery.lost => {
                let mut effects = Vec::new();
                self.cluster.begin_generation(now, &self.voters() - &lost, &mut effects);
                self.execute(now, GroupId::Cluster, effects, out);
                self.end_recovery(Ok(()), out);
            }
            // The configuration has changed meanwhile, so others have to be waited for.
            Ok(_) => self.start_recovery(now, out),
            Err(refusal) => self.end_recovery(Err(refusal), out),
        }
    }

    fn end_recovery(&mut self, result: Result<(), RecoveryRefusal>, out: &mut Vec<Action>) {
        self.recovery = None;
        out.push(Action::Recovered(result));
    }

    /// Releases everything, because the others have gone on without this member.
    pub(super) fn leave_generation(&mut self, now: Time, out: &mut Vec<Action>) {
        self.partition.group = None;
        self.reset_scan();
        self.lease = self.lease.min(now);
        self.expire_lease(now, out);
    }
}
