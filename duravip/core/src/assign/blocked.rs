//! Where an address goes when no other member gets through to its ports.
//!
//! The cause may be the owner's firewall, or one that all members share, such as a mistyped port. So the address only
//! returns to a member on which that port was reached, even a drained one. Without such a member it stays, unless
//! its owner is also cut off or gives way.

use std::net::IpAddr;

use super::{ClusterState, Eligibility, MemberStatus, Rank, Unit};
use crate::config::Placement;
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
            let placement = self.spec.vips.get(&unit.primary)?.placement;
            // A drained member has no rank, and comes last.
            let first =
                ranked.min_by_key(|(rank, id)| (rank.is_none(), *rank, placement != Placement::Preferred(*id), *id));
            return Some(first.map(|(_, id)| id).or_else(|| self.substitute(owner, addresses)).unwrap_or(owner.id));
        }
        // A drained owner keeps what only blocked members could take.
        best.filter(|best| best.is_blocked())?;
        let mut successors = self.members.iter().filter(|member| self.rank(member, addresses) == best);
        successors.all(|successor| self.does_better(owner, successor, unit)).then_some(owner.id)
    }

    /// The best unimpaired member, if the owner is impaired. A mistyped port must not prevent that failover.
    fn substitute(&self, owner: &MemberStatus<'_>, addresses: &[IpAddr]) -> Option<MemberId> {
        if !is_impaired(owner, addresses) {
            return None;
        }
        let unimpaired = self.members.iter().filter(|member| !is_impaired(member, addresses));
        let (rank, id) = unimpaired.filter_map(|member| Some((self.rank(member, addresses)?, member.id))).min()?;
        (!rank.has_failed_as_owner()).then_some(id)
    }

    /// Whether a member can serve a unit, and was reached at the ports that are blocked on another one.
    fn does_better(&self, member: &MemberStatus<'_>, blocked: &MemberStatus<'_>, unit: &Unit) -> bool {
        if member.leaving || !matches!(self.member_obstacle(member), None | Some(Eligibility::Draining)) {
            return false;
        }
        self.deciding(unit).iter().all(|address| {
            if member.report.is_some_and(|report| report.is_cut_off(*address)) {
                return false;
            }
            let serves = self.address_eligibility(member, *address).rank().is_some_and(|class| class < Rank::BLOCKED);
            let port = blocked.report.and_then(|report| report.blocked_port(*address));
            let access = member.report.and_then(|report| report.access.get(address));
            serves && port.is_none_or(|port| access.is_some_and(|access| access.reached.contains(&port)))
        })
    }
}

fn is_impaired(member: &MemberStatus<'_>, addresses: &[IpAddr]) -> bool {
    let Some(report) = member.report else { return false };
    addresses.iter().any(|address| report.is_cut_off(*address) || report.gives_way(*address))
}
