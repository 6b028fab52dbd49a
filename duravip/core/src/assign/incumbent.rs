//! Why an address stays with its owner, the *incumbent*, although another member's report looks better.
//!
//! A new configuration reaches the members one by one, and a new check has its first result on each at another time.
//! Reports from either side of such a change are not comparable, and a move that relied on them would soon be undone.
//!
//! Non-goal: delaying a takeover. An owner that may not have its address loses it at once.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Candidate, ClusterState, Eligibility, Liveness, Unit, fit};
use crate::config::{Placement, VipSpec};
use crate::ids::MemberId;
use crate::message::{Difference, Report, Unservable};
use crate::rules::{Rule, enforced};

impl ClusterState<'_> {
    /// Returns a new check that keeps a member from getting the address until it has run there.
    fn awaited_check<'r>(
        &self,
        member: MemberId,
        report: &'r Report,
        address: IpAddr,
        vip: &VipSpec,
    ) -> Option<&'r String> {
        let excludes = |check: &&String| vip.checks.contains(*check) && !report.soft_weights.contains_key(*check);
        let check = report.untested_checks.iter().filter(excludes).find(|check| report.check_counts(check, address))?;
        let is_exempt = self.is_incumbent(member, address, vip) && enforced(Rule::KeepUntilTested);
        (!is_exempt).then_some(check)
    }

    /// Whether the address is a new follower that the owner of its unit does not know yet. It waits for that owner.
    pub(super) fn is_new_follower(&self, member: MemberId, report: &Report, address: IpAddr, vip: &VipSpec) -> bool {
        matches!(vip.placement, Placement::Follows(_))
            && report.config != self.config
            && report.unservable.get(&address) == Some(&Unservable::Unknown)
            && self.is_incumbent(member, address, vip)
            && enforced(Rule::FollowersWaitForOwner)
    }

    fn is_incumbent(&self, member: MemberId, address: IpAddr, vip: &VipSpec) -> bool {
        let primary = if let Placement::Follows(primary) = vip.placement { primary } else { address };
        let owns = |address| self.entries.get(&address).is_some_and(|entry| entry.owner == Some(member));
        owns(primary) || owns(address)
    }

    /// The owner of addresses that follow a new one, which then joins them.
    pub(super) fn owner_of_followers(&self, unit: &Unit) -> Option<MemberId> {
        let followers = unit.addresses.get(1..).filter(|followers| !followers.is_empty())?;
        self.entries.get(&unit.primary).filter(|entry| entry.is_new())?;
        followers.iter().find_map(|address| self.entries.get(address)?.owner)
    }

    /// Whether a member does not know a new address yet. Balancing would give it one that is in use instead.
    pub(super) fn is_spreading_addresses(&self) -> bool {
        let lacks_address = |report: &Report| {
            report.config != self.config && report.unservable.values().any(|why| *why == Unservable::Unknown)
        };
        let able = self.members.iter().filter(|member| self.member_obstacle(member).is_none());
        self.is_changing && able.filter_map(|member| member.report).any(lacks_address)
    }

    /// Whether members with the same configuration give the address different names. Otherwise it is being renamed.
    pub(super) fn has_two_names(&self, address: IpAddr) -> bool {
        let alive = self.members.iter().filter(|member| member.liveness == Liveness::Alive);
        let mut differing = alive
            .filter_map(|member| member.report)
            .filter(|report| report.differences.get(&address) == Some(&Difference::Name));
        differing.any(|report| !report.has_other_config || !enforced(Rule::ServeWhileRenamed))
    }

    /// Whether a member with a better rank by soft checks may take a unit from its owner.
    pub(super) fn outranks(&self, challenger: &Report, owner: &Report, unit: &Unit) -> bool {
        let is_comparable = challenger.config == owner.config && challenger.untested_checks.is_empty();
        if is_comparable || !enforced(Rule::CompareLikeWithLike) {
            return true;
        }
        // Only checks with a result on both count, and the old and the new weights have to agree.
        let has_result = |report: &Report, check: &String| {
            report.soft_weights.contains_key(check) && !report.untested_checks.contains(check)
        };
        let named = unit.addresses.iter().filter_map(|address| self.spec.vips.get(address)).flat_map(|vip| &vip.checks);
        let common: BTreeSet<&String> =
            named.filter(|check| has_result(challenger, check) && has_result(owner, check)).collect();
        let does_better_by =
            |weights: &Report| failed_weight(challenger, &common, weights) < failed_weight(owner, &common, weights);
        // An owner of a former release reports no weights.
        owner.soft_weights.is_empty() || does_better_by(owner) && does_better_by(challenger)
    }

    /// The eligibility for one address of a member that is eligible in general.
    pub(super) fn fit(&self, member: Candidate<'_>, address: IpAddr, vip: &VipSpec) -> Eligibility {
        let Candidate { id, spec, report } = member;
        let by_report = fit(spec, report, vip, address);
        if report.untested_checks.is_empty() && report.setbacks.is_empty() || by_report.rank().is_none() {
            return by_report;
        }
        if let Some(check) = self.awaited_check(id, report, address, vip) {
            return Eligibility::UntestedCheck(check.clone());
        }
        if self.has_failed_in_outage(id, report, address) { Eligibility::FailedHook } else { by_report }
    }
}

/// The sum of those checks that fail on a member, with the weights of another report.
fn failed_weight(member: &Report, checks: &BTreeSet<&String>, weights: &Report) -> u64 {
    let failed = checks.iter().filter(|check| member.ranking_checks.contains_key(**check));
    failed.filter_map(|check| weights.soft_weights.get(*check)).map(|weight| u64::from(*weight)).sum()
}
