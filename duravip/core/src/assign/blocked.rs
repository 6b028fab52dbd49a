//! Where an address goes when no other member gets through to its ports.
//!
//! The cause may be the owner's firewall, or one that all members share, such as a mistyped port. So the address only
//! returns to a member on which that port was reached, even a drained one. Without such a member it stays.

use super::{ClusterState, Eligibility, MemberStatus, Rank, Unit};
use crate::ids::MemberId;

impl ClusterState<'_> {
    pub(super) fn has_blocked_ports(&self) -> bool {
        self.members.iter().filter_map(|member| member.report).any(|report| report.has_blocked_ports())
    }

    /// The member that has to own a unit because of blocked ports, whatever the preferences and loads are. `best` is
    /// the best rank of the members that are not drained.
    pub(super) fn refuge(&self, unit: &Unit, owner: &MemberStatus<'_>, best: Option<Rank>) -> Option<MemberId> {
        let addresses = self.deciding(unit);
        if self.rank(owner, addresses).is_some_and(Rank::is_blocked) {
            let former = self.members.iter().filter(|member| self.does_better(member, owner, unit));
            let ranked = former.map(|member| (self.rank(member, addresses), member.id));
            // A drained member has no rank, and comes last.
            let first = ranked.min_by_key(|(rank, id)| (rank.is_none(), *rank, *id));
            return Some(first.map_or(owner.id, |(_, id)| id));
        }
        // A drained owner keeps what only blocked members could take.
        best.filter(|best| best.is_blocked())?;
        let mut successors = self.members.iter().filter(|member| self.rank(member, addresses) == best);
        successors.all(|successor| self.does_better(owner, successor, unit)).then_some(owner.id)
    }

    /// Whether a member can serve a unit, and was reached at the ports that are blocked on another one.
    fn does_better(&self, member: &MemberStatus<'_>, blocked: &MemberStatus<'_>, unit: &Unit) -> bool {
        if member.leaving || !matches!(self.member_obstacle(member), None | Some(Eligibility::Draining)) {
            return false;
        }
        self.deciding(unit).iter().all(|address| {
            let serves = self.address_eligibility(member, *address).rank().is_some_and(|class| class < Rank::BLOCKED);
            let port = blocked.report.and_then(|report| report.blocked_port(*address));
            let access = member.report.and_then(|report| report.access.get(address));
            serves && port.is_none_or(|port| access.is_some_and(|access| access.reached.contains(&port)))
        })
    }
}
