//! Where an address rests while its required hooks fail, as they do everywhere in an outage of a provider's API. The
//! provider still sends the clients to the member on which the hooks succeeded last, so the turn of any other member
//! interrupts the service.
//!
//! A hook may also be broken on one machine. So the others get one turn each, unless the effect of that last success is
//! known to last.

use std::net::IpAddr;

use super::{ClusterState, Eligibility, Liveness, MemberStatus, Rank, Unit, fit_without_hooks};
use crate::ids::{FencingNumber, MemberId};
use crate::message::{Report, Setback};
use crate::rules::{Rule, enforced};

/// The member on which the required hooks of an address succeeded last.
struct LastSuccess<'a> {
    member: &'a MemberStatus<'a>,
    number: FencingNumber,
    /// Its own failure since then.
    setback: Option<Setback>,
}

impl ClusterState<'_> {
    /// Whether required hooks have used all their attempts on some member.
    pub(super) fn has_setbacks(&self) -> bool {
        self.members.iter().filter_map(|member| member.report).any(|report| !report.setbacks.is_empty())
    }

    /// Whether a member has had its turn in an outage: the hooks have failed on it and on the member of the last
    /// success, to which the provider still points.
    pub(super) fn has_failed_in_outage(&self, member: MemberId, report: &Report, address: IpAddr) -> bool {
        let Some(setback) = report.setbacks.get(&address) else { return false };
        let Some(last) = self.last_success(address) else { return false };
        let still_points_there = last.setback.is_some_and(|setback| !setback.is_released);
        last.member.id != member && last.number < setback.failed && still_points_there
    }

    /// The member with which a unit rests, whatever the ranks, preferences and loads are. `best` is the best rank of
    /// the members that are not drained.
    pub(super) fn resting_place(&self, unit: &Unit, owner: Option<MemberId>, best: Option<Rank>) -> Option<MemberId> {
        let owner = self.members.iter().find(|member| Some(member.id) == owner)?;
        let place_of = |address: &IpAddr| {
            if self.fails_only_repetition(owner, *address) {
                return Some(owner);
            }
            let last = self.last_success(*address)?;
            let rests = match self.member_obstacle(last.member) {
                None => self.ends_failed_move(owner, &last, *address),
                Some(_) => best.is_some_and(Rank::has_failed_as_owner),
            };
            rests.then_some(last.member)
        };
        let place = unit.addresses.iter().find_map(place_of)?;
        let serves = |address: &IpAddr| self.rank_without_hooks(place, *address).is_some_and(|rank| rank <= Rank::SOFT);
        self.deciding(unit).iter().all(serves).then_some(place.id)
    }

    /// Whether the hooks fail on an owner in the same tenure in which they have succeeded, as after an edit.
    fn fails_only_repetition(&self, owner: &MemberStatus<'_>, address: IpAddr) -> bool {
        let failed = setback(owner, address).map(|setback| setback.failed);
        let is_repetition = failed.is_some() && failed == succeeded(owner, address);
        is_repetition && self.member_obstacle(owner).is_none() && enforced(Rule::RestAtLastSuccess)
    }

    /// Whether a move has failed, and the address has to return to the last success or stay there.
    fn ends_failed_move(&self, owner: &MemberStatus<'_>, last: &LastSuccess<'_>, address: IpAddr) -> bool {
        let has_failed_since = |member: &MemberStatus<'_>| {
            member.id != last.member.id && setback(member, address).is_some_and(|setback| last.number < setback.failed)
        };
        if last.setback.is_some_and(|setback| !setback.is_intact) {
            return false;
        }
        if owner.id == last.member.id {
            return self.members.iter().any(has_failed_since);
        }
        // A member that is tried again keeps the address until it has used its attempts.
        has_failed_since(owner) && self.eligibility(owner, address) == Eligibility::FailedHook
    }

    /// `None` if that member cannot have the address, or may be one whose successes are not known. It may be drained.
    fn last_success(&self, address: IpAddr) -> Option<LastSuccess<'_>> {
        let is_witness = |id| self.spec.members.get(&id).is_some_and(|spec| spec.witness);
        let is_absent = |member: &MemberStatus<'_>| member.liveness != Liveness::Alive && !is_witness(member.id);
        if self.members.iter().any(is_absent) || !enforced(Rule::RestAtLastSuccess) {
            return None;
        }
        let member = self.members.iter().max_by_key(|member| succeeded(member, address))?;
        let number = succeeded(member, address).filter(|number| FencingNumber::default() < *number)?;
        let may_own = !member.leaving && !is_witness(member.id) && self.rank_without_hooks(member, address).is_some();
        may_own.then(|| LastSuccess { member, number, setback: setback(member, address) })
    }

    fn rank_without_hooks(&self, member: &MemberStatus<'_>, address: IpAddr) -> Option<u8> {
        let spec = self.spec.members.get(&member.id)?;
        fit_without_hooks(spec, member.report?, self.spec.vips.get(&address)?, address).rank()
    }
}

fn succeeded(member: &MemberStatus<'_>, address: IpAddr) -> Option<FencingNumber> {
    member.report?.hooks.required.get(&address).map(|hooks| hooks.succeeded)
}

fn setback(member: &MemberStatus<'_>, address: IpAddr) -> Option<Setback> {
    member.report?.setbacks.get(&address).copied()
}
