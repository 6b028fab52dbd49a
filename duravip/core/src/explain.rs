//! Explains the assignment: why an address has its owner, and what the loss of a member would change. It
//! evaluates the assignment itself, so the explanations cannot diverge from the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::assign::{self, ClusterState, Eligibility, Liveness, Reason, Unit};
use crate::ids::MemberId;
use crate::message::{Difference, HookStage, Impairment};
use crate::table::Entry;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Explanation {
    pub address: IpAddr,
    /// The address whose owner it shares; itself if it follows none.
    pub primary: IpAddr,
    /// The owner in the table.
    pub owner: Option<MemberId>,
    /// The owner that the assignment chooses.
    pub assignment: Option<MemberId>,
    pub reason: Reason,
    pub eligibility: Vec<(MemberId, Eligibility)>,
    /// Where that is the eligibility for another address of the unit: which one.
    pub decided_by: BTreeMap<MemberId, IpAddr>,
    pub difference: Option<Difference>,
    pub problem: Option<Problem>,
}

/// A change of owner in a simulated event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    pub address: IpAddr,
    pub from: Option<MemberId>,
    pub to: Option<MemberId>,
    pub reason: Reason,
}

/// A problem with an address. Without one, its clients get an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    /// A host outside the cluster answers for it, or members prefer different owners.
    Conflict,
    /// No member may own it.
    Unowned,
    /// Its owner does not reach its clients, and no other member can do better.
    Unreachable,
    /// Members' configurations differ in its services: still managed.
    Unsafe,
    /// Members' configurations differ in its name: not assigned.
    Broken,
    /// The required hooks of its owner have not finished yet, or a check of the owner or the test of its ports has not.
    Pending,
    /// A required hook or a check of the owner fails.
    Failing,
}

/// Derives the problem of an address from its table entry and the members' reports. An address that is in
/// transit, or whose owner has just fallen silent, has none unless its owner has to prove itself.
fn problem(state: &ClusterState<'_>, address: IpAddr) -> Option<Problem> {
    let entry = state.entries.get(&address)?;
    let difference = state.difference(address);
    if entry.conflict.is_some() {
        return Some(Problem::Conflict);
    }
    if difference == Some(Difference::Name) {
        return Some(Problem::Broken);
    }
    let eligibility = |member: &assign::MemberStatus<'_>| state.eligibility(member, address);
    let unanswered = match entry.owner {
        Some(owner) => state
            .members
            .iter()
            .find(|member| member.id == owner)
            .and_then(|owner| problem_of_owner(state, owner, address)),
        // A new leader does not have the reports of all members yet.
        None => {
            let cannot = |member| {
                !matches!(eligibility(member), Eligibility::Unreported) && eligibility(member).rank().is_none()
            };
            let mut reports = state.members.iter().filter_map(|member| member.report);
            let checks = state.spec.vips.get(&address).map(|vip| &vip.checks);
            let has_steps = reports.any(|report| {
                report.hooks.required.contains_key(&address)
                    || checks.is_some_and(|checks| report.is_unproven(checks, address))
                    || report.access.contains_key(&address)
            });
            state.members.iter().all(cannot).then_some(Problem::Unowned).or(has_steps.then_some(Problem::Pending))
        }
    };
    unanswered.or(match difference {
        Some(Difference::Services) => Some(Problem::Unsafe),
        Some(Difference::Preference) => Some(Problem::Conflict),
        _ => None,
    })
}

fn problem_of_owner(state: &ClusterState<'_>, owner: &assign::MemberStatus<'_>, address: IpAddr) -> Option<Problem> {
    let eligibility = state.eligibility(owner, address);
    if eligibility.has_failed_as_owner() {
        return Some(Problem::Failing);
    }
    let report = owner.report?;
    let impairment = report.impaired.get(&address).filter(|_| eligibility.rank().is_some());
    if impairment == Some(&Impairment::Shared) {
        return Some(Problem::Conflict);
    }
    // The hooks come first, because commands wait for them.
    match report.hooks.required.get(&address).map_or(HookStage::Ready, |hooks| hooks.stage) {
        HookStage::Ready => {}
        HookStage::Failing => return Some(Problem::Failing),
        _ => return Some(Problem::Pending),
    }
    let is_cut_off = impairment.is_some_and(|impairment| *impairment != Impairment::Returned);
    if is_cut_off || report.blocked_port(address).is_some() {
        return Some(Problem::Unreachable);
    }
    let awaits_check = report.is_unproven(&state.spec.vips.get(&address)?.checks, address);
    let awaits_ports = report.access.get(&address).is_some_and(|access| !access.is_tested);
    (awaits_check || awaits_ports).then_some(Problem::Pending)
}

/// Whether an owner's required hooks have neither succeeded nor used all their attempts.
fn awaits_hooks(state: &ClusterState<'_>, member: &assign::MemberStatus<'_>) -> bool {
    let owns = |address| state.entries.get(address).is_some_and(|entry| entry.owner == Some(member.id));
    let mut hooks = member.report.into_iter().flat_map(|report| &report.hooks.required);
    hooks.any(|(address, hooks)| hooks.stage != HookStage::Ready && !hooks.gave_up && owns(address))
}

pub fn problems(state: &ClusterState<'_>) -> BTreeMap<IpAddr, Problem> {
    let reports = state.members.iter().filter_map(|member| member.report);
    let has_conditions = reports.clone().any(|report| report.has_conditions() || !report.access.is_empty());
    let reported: BTreeSet<&IpAddr> =
        reports.flat_map(|report| report.differences.keys().chain(report.impaired.keys())).collect();
    let troubled = |(address, entry): &(&IpAddr, &Entry)| {
        entry.conflict.is_some() || entry.owner.is_none() || has_conditions || reported.contains(address)
    };
    let of = |(address, _): (&IpAddr, &Entry)| Some((*address, problem(state, *address)?));
    state.entries.iter().filter(troubled).filter_map(of).collect()
}

/// Explains one address; `None` if it is not managed.
pub fn explain(state: &ClusterState<'_>, units: &[Unit], address: IpAddr) -> Option<Explanation> {
    let unit = units.iter().position(|unit| unit.addresses.contains(&address))?;
    let assignment = *state.assign(units).get(unit)?;
    explanations(state, &units[unit], assignment, &[address]).pop()
}

pub fn explain_all(state: &ClusterState<'_>, units: &[Unit]) -> Vec<Explanation> {
    let assigned = units.iter().zip(state.assign(units));
    assigned.flat_map(|(unit, assignment)| explanations(state, unit, assignment, &unit.addresses)).collect()
}

/// Explains addresses of one unit. A member is judged by the whole unit, as in the assignment.
fn explanations(
    state: &ClusterState<'_>,
    unit: &Unit,
    assignment: assign::Assignment,
    addresses: &[IpAddr],
) -> Vec<Explanation> {
    let weakest: Vec<(IpAddr, Eligibility)> = state.members.iter().map(|member| state.weakest(member, unit)).collect();
    let explain_one = |address: IpAddr| {
        let (mut eligibility, mut decided_by) = (Vec::new(), BTreeMap::new());
        for (member, (other, of_other)) in state.members.iter().zip(&weakest) {
            let own = state.eligibility(member, address);
            let is_overruled = own.rank().is_some() && of_other.rank() != Some(0) && own != *of_other;
            decided_by.extend(is_overruled.then_some((member.id, *other)));
            eligibility.push((member.id, if is_overruled { of_other.clone() } else { own }));
        }
        Explanation {
            address,
            primary: unit.primary,
            owner: state.entries.get(&address).and_then(|entry| entry.owner),
            assignment: assignment.owner,
            reason: assignment.reason,
            eligibility,
            decided_by,
            difference: state.difference(address),
            problem: problem(state, address),
        }
    };
    addresses.iter().copied().map(explain_one).collect()
}

/// Whether the assignment is stable: every address has the owner that the assignment chooses, and time alone
/// changes nothing. So no member is suspect, whose addresses would have to move; and with `rebalancing`, none
/// has returned so recently that addresses will still be moved back to it.
pub fn is_converged(state: &ClusterState<'_>, units: &[Unit], rebalancing: bool) -> bool {
    let has_returned = |member: &assign::MemberStatus<'_>| {
        member.report.is_some_and(|report| report.impaired.values().any(|why| *why == Impairment::Returned))
    };
    let owner = |address: &IpAddr| state.entries.get(address).and_then(|entry| entry.owner);
    let awaits_pin =
        |id: MemberId| state.admin.pins.iter().any(|(address, pin)| *pin == id && owner(address) != Some(id));
    let is_settled = |member: &assign::MemberStatus<'_>| match member.liveness {
        Liveness::Alive => member.mature && !has_returned(member) || !rebalancing && !awaits_pin(member.id),
        Liveness::Suspect => false,
        Liveness::Dead => true,
    };
    let assignments = state.assign(units);
    let as_assigned = |(assignment, unit): (&assign::Assignment, &Unit)| {
        assignment.owner == owner(&unit.primary) && assignment.reason != Reason::OwnerSuspect
    };
    state.members.iter().all(is_settled)
        && !state.members.iter().any(|member| awaits_hooks(state, member))
        && assignments.iter().zip(units).all(as_assigned)
        && (!rebalancing || state.rebalance(units, 1).is_empty())
}

/// The changes that the loss of a member would cause.
pub fn after_loss(state: &ClusterState<'_>, units: &[Unit], lost: MemberId) -> Vec<Change> {
    let mut simulated = state.clone();
    for member in &mut simulated.members {
        if member.id == lost {
            member.liveness = Liveness::Dead;
        }
    }
    let before = state.assign(units);
    let after = simulated.assign(units);
    let pairs = units.iter().zip(before.iter().zip(&after));
    pairs
        .filter(|(_, (before, after))| before.owner != after.owner)
        .flat_map(|(unit, (before, after))| {
            unit.addresses.iter().map(|address| Change {
                address: *address,
                from: before.owner,
                to: after.owner,
                reason: after.reason,
            })
        })
        .collect()
}
