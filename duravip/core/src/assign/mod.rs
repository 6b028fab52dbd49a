//! Decides which member should own which address: a pure function of the cluster's state, shared by the
//! leader's planning, `explain` and `simulate`.
//!
//! There are two operations, separate because their effects differ. *Assigning* chooses owners for addresses
//! whose owner is missing or ineligible; it is done immediately and moves nothing else. *Rebalancing*
//! proposes voluntary moves: addresses back to their preferred member, then from the most loaded to the least
//! loaded member. Each move is a strict improvement, so rebalancing terminates and never moves more than the
//! imbalance. An address and its followers form one unit and move in one step.
//!
//! Ties are broken by id and address, never by the order of the input.

mod blocked;
mod incumbent;
mod outage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use crate::ascending::Ascending;
use crate::config::{CheckRank, MemberSpec, Placement, Spec, VipSpec};
use crate::ids::{ConfigId, FencingNumber, MemberId};
use crate::message::{Difference, Impairment, Report, Unservable};
use crate::table::{AdminState, Entry};

/// A member's state, as far as it matters to the assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus<'a> {
    pub id: MemberId,
    pub liveness: Liveness,
    /// It is shutting down.
    pub leaving: bool,
    /// It has been alive for `mature`, so addresses may move back to it.
    pub mature: bool,
    pub report: Option<&'a Report>,
}

/// Liveness, in the states of SWIM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Liveness {
    Alive,
    /// It is silent, but its lease may still run: its addresses cannot be reassigned yet.
    Suspect,
    /// Its lease has expired, or its departure has been reported.
    Dead,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Eligibility {
    Eligible,
    /// It may own the address, if no other member can serve it better.
    Impaired(Impairment),
    Absent,
    /// It has not sent a report yet.
    Unreported,
    NotMember,
    Witness,
    /// Drained by an operator, or shutting down.
    Draining,
    MissingLabel(String),
    FailedCheck(String),
    /// This new check has no result yet.
    UntestedCheck(String),
    Unservable(Unservable),
    /// It fails this soft check, and may own the address if no other member does better.
    FailedSoftCheck(String),
    /// This check has failed while it was the owner. It may own the address if no other member can.
    FailedOwnerCheck(String),
    /// The same for a required hook.
    FailedHook,
    /// The same for a port to which no other member got through.
    Blocked(u16),
}

impl fmt::Display for Eligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rank() {
            Some(0) if *self != Self::Eligible => write!(f, "candidate, but {}", self.reason()),
            Some(1..) => write!(f, "candidate if there is no better one: {}", self.reason()),
            _ => f.write_str(&self.reason()),
        }
    }
}

impl Eligibility {
    /// What excludes the member or lowers its rank, for people.
    pub fn reason(&self) -> String {
        match self {
            Self::Eligible => "candidate".into(),
            Self::Impaired(impairment) => impairment.to_string(),
            Self::Absent => "not there".into(),
            Self::Unreported => "has not said yet what it can do".into(),
            Self::NotMember => "not a member in the configuration".into(),
            Self::Witness => "a witness".into(),
            Self::Draining => "drained or leaving".into(),
            Self::MissingLabel(label) => format!("lacks the label {label}"),
            Self::FailedCheck(check) => format!("fails the check {check}"),
            Self::UntestedCheck(check) => format!("has not run the check {check} yet"),
            Self::Unservable(reason) => reason.to_string(),
            Self::FailedSoftCheck(check) => format!("fails the soft check {check}"),
            Self::FailedOwnerCheck(check) => format!("failed the check {check} as the owner"),
            Self::FailedHook => "a required hook has failed".into(),
            Self::Blocked(port) => format!("no other member got through to port {port}"),
        }
    }

    /// How well the member can serve the address, 0 being best; `None` if it may not own it.
    pub fn rank(&self) -> Option<u8> {
        match self {
            Self::Eligible | Self::Impaired(Impairment::Filtered | Impairment::Shared) => Some(0),
            Self::Impaired(impairment) => Some(2 + *impairment as u8),
            Self::FailedSoftCheck(_) => Some(Rank::SOFT),
            Self::Blocked(_) => Some(Rank::BLOCKED),
            Self::FailedOwnerCheck(_) | Self::FailedHook => Some(u8::MAX),
            _ => None,
        }
    }

    /// Whether the member has had the address, and could not serve it.
    pub fn has_failed_as_owner(&self) -> bool {
        matches!(self, Self::FailedOwnerCheck(_) | Self::FailedHook)
    }
}

/// Orders the members that may own an address; the lowest is best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Rank {
    class: u8,
    /// Where hooks fail everywhere, the provider probably still points to the member on which they succeeded last.
    succeeded: Reverse<FencingNumber>,
    soft_weight: u64,
}

/// A member that is eligible in general, with what its eligibility for an address depends on.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: MemberId,
    spec: &'a MemberSpec,
    report: &'a Report,
}

impl Rank {
    /// The class of members that fail nothing but soft checks.
    const SOFT: u8 = 1;
    /// The class of members with a blocked port.
    const BLOCKED: u8 = u8::MAX - 1;

    fn is_blocked(self) -> bool {
        self.class == Self::BLOCKED
    }

    fn has_failed_as_owner(self) -> bool {
        self.class == u8::MAX
    }

    /// For addresses that move together; `None` if the member may not own all of them.
    fn of<'a>(
        cluster: &ClusterState<'_>,
        member: Candidate<'_>,
        vips: impl Iterator<Item = (IpAddr, &'a VipSpec)> + Clone,
    ) -> Option<Self> {
        let report = member.report;
        let mut worst = Self::default();
        for (address, vip) in vips.clone() {
            let eligibility = cluster.fit(member, address, vip);
            if eligibility != Eligibility::Eligible && !cluster.is_new_follower(member.id, report, address, vip) {
                let hooks = report.hooks.required.get(&address).filter(|_| eligibility == Eligibility::FailedHook);
                let succeeded = Reverse(hooks.map(|hooks| hooks.succeeded).unwrap_or_default());
                worst = worst.max(Self { class: eligibility.rank()?, succeeded, soft_weight: 0 });
            }
        }
        if worst.class > 0 {
            let named = report
                .ranking_checks
                .iter()
                .filter(|(name, _)| vips.clone().any(|(_, vip)| vip.checks.contains(*name)));
            worst.soft_weight =
                named.map(|(_, rank)| if let CheckRank::Soft(weight) = rank { u64::from(*weight) } else { 0 }).sum();
        }
        Some(worst)
    }
}

/// The checks of an address that fail on a member without excluding it.
fn ranking_checks<'a>(report: &'a Report, vip: &'a VipSpec) -> impl Iterator<Item = (&'a String, CheckRank)> {
    report.ranking_checks.iter().filter(|(name, _)| vip.checks.contains(*name)).map(|(name, rank)| (name, *rank))
}

/// The input of the assignment.
#[derive(Clone, Debug)]
pub struct ClusterState<'a> {
    /// The configuration that `spec` is from.
    pub config: ConfigId,
    pub spec: &'a Spec,
    pub admin: &'a AdminState,
    pub members: Vec<MemberStatus<'a>>,
    /// The entries of the current table.
    pub entries: &'a BTreeMap<IpAddr, Entry>,
    /// Destinations of units that are currently moving; they count as owned there.
    pub destinations: &'a BTreeMap<IpAddr, MemberId>,
    /// Units that an operator has just pinned. Other pins wait until their member is mature.
    pub ordered_moves: &'a BTreeSet<IpAddr>,
    /// The configuration has changed so recently that voluntary moves wait for members that are not ready for it.
    pub is_changing: bool,
}

/// Addresses that share an owner: one address and those that follow it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Unit {
    /// The address that the others follow.
    pub primary: IpAddr,
    /// The primary address, then its followers.
    pub addresses: Vec<IpAddr>,
}

/// The owner chosen for a unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Assignment {
    pub owner: Option<MemberId>,
    pub reason: Reason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// An operator moved it there.
    Pinned,
    Preferred,
    /// Its current owner keeps it.
    Unchanged,
    /// Its owner is silent and may still hold it.
    OwnerSuspect,
    /// Required hooks have failed since they last succeeded on this member.
    LastSuccess,
    /// Its ports are blocked on some member, and none is known to do better than this one.
    BlockedPorts,
    /// The member with the lowest load relative to its weight.
    Balance,
    /// No member is eligible.
    NoCandidate,
    /// A host outside the cluster answers for it.
    Conflict,
    /// Members' configurations give it different names.
    NameMismatch,
}

/// A voluntary move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    pub primary: IpAddr,
    pub from: MemberId,
    pub to: MemberId,
    pub reason: Reason,
}

/// Groups each address with its followers.
pub fn units(spec: &Spec) -> Vec<Unit> {
    let mut units: BTreeMap<IpAddr, Vec<IpAddr>> = BTreeMap::new();
    for (address, vip) in &spec.vips {
        let primary = match vip.placement {
            Placement::Follows(primary) if spec.vips.contains_key(&primary) => primary,
            _ => *address,
        };
        let unit = units.entry(primary).or_insert_with(|| vec![primary]);
        if primary != *address {
            unit.push(*address);
        }
    }
    units.into_iter().map(|(primary, addresses)| Unit { primary, addresses }).collect()
}

impl ClusterState<'_> {
    pub fn eligibility(&self, member: &MemberStatus<'_>, address: IpAddr) -> Eligibility {
        self.member_obstacle(member).unwrap_or_else(|| self.address_eligibility(member, address))
    }

    /// Whether the member may own the unit, and no other member can serve it better.
    pub fn is_best(&self, member: &MemberStatus<'_>, unit: &Unit) -> bool {
        let addresses = self.deciding(unit);
        let rank = |member: &MemberStatus<'_>| self.rank(member, addresses);
        rank(member).is_some() && rank(member) == self.members.iter().filter_map(rank).min()
    }

    /// The address of a unit that the member serves worst, and how. The first of equal ones.
    pub fn weakest(&self, member: &MemberStatus<'_>, unit: &Unit) -> (IpAddr, Eligibility) {
        let mut address = unit.primary;
        if unit.addresses.len() > 1 {
            let goodness = |address: &&IpAddr| self.rank(member, &[**address]).map(Reverse);
            address = *self.deciding(unit).iter().min_by_key(goodness).unwrap_or(&address);
        }
        (address, self.eligibility(member, address))
    }

    /// The addresses that decide about a unit's owner: all, or the primary one if no member may own all.
    fn deciding<'u>(&self, unit: &'u Unit) -> &'u [IpAddr] {
        let has_owner = self.members.iter().any(|member| self.rank(member, &unit.addresses).is_some());
        if has_owner { &unit.addresses } else { std::slice::from_ref(&unit.primary) }
    }

    fn rank(&self, member: &MemberStatus<'_>, addresses: &[IpAddr]) -> Option<Rank> {
        let spec = self.spec.members.get(&member.id).filter(|_| self.member_obstacle(member).is_none())?;
        let vips = addresses.iter().filter_map(|address| Some((*address, self.spec.vips.get(address)?)));
        Rank::of(self, Candidate { id: member.id, spec, report: member.report? }, vips)
    }

    /// Whether a member must keep its addresses for now: it is silent, or a new leader lacks its report.
    fn is_suspect(&self, index: usize) -> bool {
        let member = &self.members[index];
        let silent =
            member.liveness == Liveness::Alive && self.member_obstacle(member) == Some(Eligibility::Unreported);
        member.liveness == Liveness::Suspect || silent
    }

    /// The reason that makes a member ineligible for every address, if there is one.
    fn member_obstacle(&self, member: &MemberStatus<'_>) -> Option<Eligibility> {
        let Some(spec) = self.spec.members.get(&member.id) else {
            return Some(Eligibility::NotMember);
        };
        if spec.witness {
            return Some(Eligibility::Witness);
        }
        if member.liveness != Liveness::Alive {
            return Some(Eligibility::Absent);
        }
        if member.leaving || self.admin.drained.contains(&member.id) {
            return Some(Eligibility::Draining);
        }
        member.report.is_none().then_some(Eligibility::Unreported)
    }

    /// The eligibility of a member if it were eligible in general.
    pub(crate) fn address_eligibility(&self, member: &MemberStatus<'_>, address: IpAddr) -> Eligibility {
        let (Some(spec), Some(vip), Some(report)) =
            (self.spec.members.get(&member.id), self.spec.vips.get(&address), member.report)
        else {
            return Eligibility::Unreported;
        };
        self.fit(Candidate { id: member.id, spec, report }, address, vip)
    }

    /// The most severe difference that live members report for the address.
    pub fn difference(&self, address: IpAddr) -> Option<Difference> {
        let alive = self.members.iter().filter(|member| member.liveness == Liveness::Alive);
        let differences = alive.filter_map(|member| member.report?.differences.get(&address).copied());
        differences.max_by_key(|difference| match difference {
            Difference::Name => 2,
            Difference::Services => 1,
            Difference::Preference => 0,
        })
    }

    /// Chooses the owner of every unit, without voluntary moves.
    pub fn assign(&self, units: &[Unit]) -> Vec<Assignment> {
        Balancer::new(self, units).assign()
    }

    /// Voluntary moves, most urgent first, of at most `limit` addresses but at least one unit.
    pub fn rebalance(&self, units: &[Unit], limit: usize) -> Vec<Move> {
        self.assign_and_rebalance(units, limit, |_| true).1.unwrap_or_default()
    }

    /// Both in one: the moves only if `may_move` agrees to the assignment.
    pub fn assign_and_rebalance(
        &self,
        units: &[Unit],
        limit: usize,
        may_move: impl FnOnce(&[Assignment]) -> bool,
    ) -> (Vec<Assignment>, Option<Vec<Move>>) {
        let mut balancer = Balancer::new(self, units);
        let assignments = balancer.assign();
        let moves = may_move(&assignments).then(|| balancer.rebalance(&assignments, limit));
        (assignments, moves)
    }
}

/// The eligibility for one address, as far as the member's own report decides it.
fn fit(member: &MemberSpec, report: &Report, vip: &VipSpec, address: IpAddr) -> Eligibility {
    let eligibility = fit_without_hooks(member, report, vip, address);
    let gave_up = report.hooks.required.get(&address).is_some_and(|hooks| hooks.gave_up);
    if gave_up && eligibility.rank().is_some() { Eligibility::FailedHook } else { eligibility }
}

fn fit_without_hooks(member: &MemberSpec, report: &Report, vip: &VipSpec, address: IpAddr) -> Eligibility {
    if let Some(label) = vip.labels.iter().find(|label| !member.labels.contains(*label)) {
        return Eligibility::MissingLabel(label.clone());
    }
    if !report.failed_checks.is_empty()
        && let Some(check) =
            vip.checks.intersection(&report.failed_checks).find(|check| report.check_counts(check, address))
    {
        return Eligibility::FailedCheck(check.clone());
    }
    if let Some(reason) = report.unservable.get(&address) {
        return Eligibility::Unservable(*reason);
    }
    let reach = report.impaired.get(&address).map_or(Eligibility::Eligible, |why| Eligibility::Impaired(*why));
    let reach = report.blocked_port(address).map_or(reach, Eligibility::Blocked);
    if report.ranking_checks.is_empty() {
        return reach;
    }
    let failed = ranking_checks(report, vip).filter(|(name, _)| report.check_counts(name, address));
    match failed.max_by_key(|(_, rank)| *rank == CheckRank::Owner) {
        Some((name, CheckRank::Owner)) => Eligibility::FailedOwnerCheck(name.clone()),
        Some((name, _)) if reach.rank() == Some(0) => Eligibility::FailedSoftCheck(name.clone()),
        _ => reach,
    }
}

/// The cluster's state with members as indices and sets of members as bits.
struct Balancer<'a> {
    cluster: &'a ClusterState<'a>,
    units: Vec<UnitState<'a>>,
    /// Number of addresses per member.
    load: Vec<u64>,
    weight: Vec<u64>,
    /// Members to which addresses may move back.
    mature: u64,
    /// Members that must keep their addresses for now.
    suspect: u64,
    /// Members that are eligible in general.
    able: u64,
    /// The same members, with their indices.
    able_members: Vec<(usize, Candidate<'a>)>,
    has_setbacks: bool,
    has_blocked_ports: bool,
}

struct UnitState<'a> {
    unit: &'a Unit,
    size: u64,
    /// The members that can serve it best.
    eligible: u64,
    /// None of them reaches its clients with certainty. Then it stays with its owner.
    impaired: bool,
    current: Option<usize>,
    /// The owner must keep it for now.
    suspect: bool,
    /// The members disagree about its preference, which may be changing. Then it stays with its owner, too.
    disputed: bool,
    excluded: Option<Reason>,
    /// It rests with this member, because its required hooks fail.
    resting_place: Option<usize>,
    /// The same because its ports are blocked.
    refuge: Option<usize>,
    pin: Option<usize>,
    preference: Option<usize>,
}

fn has(bits: u64, index: usize) -> bool {
    bits >> index & 1 == 1
}

impl<'a> Balancer<'a> {
    fn new(cluster: &'a ClusterState<'a>, units: &'a [Unit]) -> Self {
        let index: BTreeMap<MemberId, usize> =
            cluster.members.iter().enumerate().map(|(index, member)| (member.id, index)).collect();
        let able = |member: &MemberStatus<'_>| cluster.member_obstacle(member).is_none();
        let able_members = cluster.members.iter().enumerate().filter(|(_, member)| able(member));
        let bits = |holds: &dyn Fn(usize) -> bool| {
            (0..cluster.members.len()).filter(|index| holds(*index)).fold(0, |bits, index| bits | 1 << index)
        };
        // Moves that ignored a member until its new checks have run would have to be corrected then.
        let is_tested = |member: &MemberStatus<'_>| {
            !cluster.is_changing || member.report.is_none_or(|report| report.untested_checks.is_empty())
        };
        let candidate = |member: &MemberStatus<'a>| {
            Some(Candidate { id: member.id, spec: cluster.spec.members.get(&member.id)?, report: member.report? })
        };
        let differs = cluster.members.iter().any(|member| member.report.is_some_and(|r| !r.differences.is_empty()));
        // Only differences that a member reported have to be looked up per unit, and usually there are none.
        let mut balancer = Self {
            cluster,
            units: Vec::with_capacity(units.len()),
            load: vec![0; cluster.members.len()],
            weight: cluster
                .members
                .iter()
                .map(|member| cluster.spec.members.get(&member.id).map_or(0, |spec| u64::from(spec.weight)))
                .collect(),
            mature: bits(&|index| cluster.members[index].mature && is_tested(&cluster.members[index])),
            suspect: bits(&|index| cluster.is_suspect(index)),
            able: bits(&|index| able(&cluster.members[index])),
            able_members: able_members.filter_map(|(index, member)| Some((index, candidate(member)?))).collect(),
            has_setbacks: cluster.has_setbacks(),
            has_blocked_ports: cluster.has_blocked_ports(),
        };
        let (mut entries, mut vips) = (Ascending::new(cluster.entries), Ascending::new(&cluster.spec.vips));
        for unit in units {
            let known = (entries.get(unit.primary), vips.get(unit.primary));
            let state = balancer.unit_state(unit, known, &index, differs);
            if let Some(current) = state.current {
                balancer.load[current] += state.size;
            }
            balancer.units.push(state);
        }
        balancer
    }

    /// The state of a unit, of which the entry and the configuration of its primary address are known.
    fn unit_state(
        &self,
        unit: &'a Unit,
        (entry, vip): (Option<&Entry>, Option<&VipSpec>),
        index: &BTreeMap<MemberId, usize>,
        differs: bool,
    ) -> UnitState<'a> {
        let cluster = self.cluster;
        let owner = entry.and_then(|entry| entry.owner).or_else(|| cluster.destinations.get(&unit.primary).copied());
        let owner = owner.or_else(|| cluster.owner_of_followers(unit));
        let current = owner.and_then(|owner| index.get(&owner).copied());
        let difference = if differs { cluster.difference(unit.primary) } else { None };
        let preference = match vip.map(|vip| vip.placement) {
            Some(Placement::Preferred(member)) if difference != Some(Difference::Preference) => {
                index.get(&member).copied()
            }
            _ => None,
        };
        let excluded = if entry.is_some_and(|entry| entry.conflict.is_some()) {
            Some(Reason::Conflict)
        } else if difference == Some(Difference::Name) && cluster.has_two_names(unit.primary) {
            Some(Reason::NameMismatch)
        } else {
            None
        };
        let (best, rank) = self.eligible_members(unit, vip);
        let eligible = match current {
            Some(current) if best != 0 && !has(best, current) => self.successors(unit, current, best),
            _ => best,
        };
        let pin = cluster.admin.pins.get(&unit.primary).and_then(|member| index.get(member).copied());
        // A member that has just returned gets its pinned addresses back only if their owner has to give them up.
        let may_stay = current.is_some_and(|current| has(eligible, current));
        let is_due = |pin: &usize| {
            cluster.members[*pin].mature || current == Some(*pin) || cluster.ordered_moves.contains(&unit.primary)
        };
        let pin = pin.filter(|pin| !may_stay || is_due(pin));
        // The operator may know that the hooks work on that member.
        let pin_has_turn = pin.is_some_and(|pin| has(best, pin)) && !rank.is_some_and(Rank::has_failed_as_owner);
        let may_rest = self.has_setbacks && !pin_has_turn;
        let resting_place = may_rest.then(|| cluster.resting_place(unit, owner, rank)).flatten();
        let has_open_pin = pin_has_turn && !rank.is_some_and(Rank::is_blocked);
        let refuge = current.filter(|_| self.has_blocked_ports && !has_open_pin);
        let refuge = refuge.and_then(|current| cluster.refuge(unit, &cluster.members[current], rank));
        UnitState {
            unit,
            size: unit.addresses.len() as u64,
            eligible,
            impaired: rank.is_none_or(|rank| rank.class > Rank::SOFT),
            suspect: current.is_some_and(|current| has(self.suspect, current)),
            current,
            disputed: difference == Some(Difference::Preference),
            excluded,
            resting_place: resting_place.and_then(|member| index.get(&member).copied()),
            refuge: refuge.and_then(|member| index.get(&member).copied()),
            pin,
            preference,
        }
    }

    /// Of the best members, those that may take a unit from an owner with a worse rank. The owner if there are none.
    fn successors(&self, unit: &Unit, owner: usize, best: u64) -> u64 {
        let status = &self.cluster.members[owner];
        let fails_softly = self.cluster.rank(status, &unit.addresses).is_some_and(|rank| rank.class == Rank::SOFT);
        let Some(of_owner) = status.report.filter(|_| fails_softly) else { return best };
        let challengers = self.able_members.iter().filter(|(index, _)| has(best, *index));
        let better = challengers.filter(|(_, challenger)| self.cluster.outranks(challenger.report, of_owner, unit));
        match better.fold(0, |bits, (index, _)| bits | 1 << index) {
            0 => 1 << owner,
            better => better,
        }
    }

    /// The members that can serve all of a unit best, and their rank. If none may own all of it, those that
    /// can serve its primary address best: a follower that cannot be served there gets no owner.
    fn eligible_members(&self, unit: &Unit, primary: Option<&VipSpec>) -> (u64, Option<Rank>) {
        let Some(primary) = primary.map(|vip| (unit.primary, vip)) else { return (0, None) };
        let followers = unit.addresses.iter().filter(|address| **address != unit.primary);
        let followers = followers.filter_map(|address| Some((*address, self.cluster.spec.vips.get(address)?)));
        let all = std::iter::once(primary).chain(followers);
        match self.best_members(all) {
            (0, _) if unit.addresses.len() > 1 => self.best_members(std::iter::once(primary)),
            members => members,
        }
    }

    /// Of the members that may own all of these addresses, those with the lowest rank.
    fn best_members<'b>(&self, vips: impl Iterator<Item = (IpAddr, &'b VipSpec)> + Clone) -> (u64, Option<Rank>) {
        let (mut lowest, mut members) = (None, 0);
        for (index, member) in &self.able_members {
            let Some(worst) = Rank::of(self.cluster, *member, vips.clone()) else { continue };
            if lowest.is_none_or(|lowest| worst < lowest) {
                (lowest, members) = (Some(worst), 0);
            }
            if Some(worst) == lowest {
                members |= 1 << index;
            }
        }
        (members, lowest)
    }

    fn assign(&mut self) -> Vec<Assignment> {
        let mut assignments: Vec<Option<Assignment>> = vec![None; self.units.len()];
        let mut open = Vec::new();
        for (number, assignment) in assignments.iter_mut().enumerate() {
            *assignment = self.fixed_assignment(number);
            match assignment {
                Some(assignment) => self.set_owner(number, assignment.owner),
                None => open.push(number),
            }
        }
        // Units with the fewest eligible members choose first, large ones before small ones; otherwise those
        // members would already be full.
        open.sort_by_key(|number| {
            let state = &self.units[*number];
            (state.eligible.count_ones(), Reverse(state.size), state.unit.primary)
        });
        for number in open {
            let owner = self.least_loaded(number).map(|index| self.cluster.members[index].id);
            self.set_owner(number, owner);
            let reason = if owner.is_some() { Reason::Balance } else { Reason::NoCandidate };
            assignments[number] = Some(Assignment { owner, reason });
        }
        assignments.into_iter().flatten().collect()
    }

    /// The assignment of a unit for which there is no choice to make.
    fn fixed_assignment(&self, number: usize) -> Option<Assignment> {
        let state = &self.units[number];
        let id = |index: usize| Some(self.cluster.members[index].id);
        if let Some(reason) = state.excluded {
            return Some(Assignment { owner: None, reason });
        }
        if state.suspect {
            return Some(Assignment { owner: state.current.and_then(id), reason: Reason::OwnerSuspect });
        }
        if let Some(place) = state.resting_place {
            return Some(Assignment { owner: id(place), reason: Reason::LastSuccess });
        }
        if let Some(refuge) = state.refuge {
            return Some(Assignment { owner: id(refuge), reason: Reason::BlockedPorts });
        }
        let eligible = |index: &Option<usize>| index.filter(|index| has(state.eligible, *index));
        if let Some(pin) = eligible(&state.pin) {
            return Some(Assignment { owner: id(pin), reason: Reason::Pinned });
        }
        let preferred = eligible(&state.preference);
        match (eligible(&state.current), preferred) {
            (Some(current), Some(preferred)) if current == preferred => {
                Some(Assignment { owner: id(current), reason: Reason::Preferred })
            }
            (Some(current), _) => Some(Assignment { owner: id(current), reason: Reason::Unchanged }),
            (None, Some(preferred)) => Some(Assignment { owner: id(preferred), reason: Reason::Preferred }),
            (None, None) => None,
        }
    }

    fn set_owner(&mut self, number: usize, to: Option<MemberId>) {
        let to = to.and_then(|to| self.cluster.members.iter().position(|member| member.id == to));
        let state = &mut self.units[number];
        if let Some(from) = std::mem::replace(&mut state.current, to) {
            self.load[from] -= state.size;
        }
        if let Some(to) = to {
            self.load[to] += state.size;
        }
    }

    /// The eligible member whose load, including the unit, is lowest relative to its weight; mature members
    /// take precedence.
    fn least_loaded(&self, number: usize) -> Option<usize> {
        let state = &self.units[number];
        let mature = state.eligible & self.mature;
        let among = if mature == 0 { state.eligible } else { mature };
        (0..self.load.len()).filter(|index| has(among, *index)).min_by(|a, b| {
            let load = |index: &usize, other: &usize| (self.load[*index] + state.size) * self.weight[*other];
            load(a, b).cmp(&load(b, a)).then_with(|| self.id(*a).cmp(&self.id(*b)))
        })
    }

    fn id(&self, index: usize) -> MemberId {
        self.cluster.members[index].id
    }

    fn rebalance(&mut self, assignments: &[Assignment], limit: usize) -> Vec<Move> {
        let mut moves = Vec::new();
        let mut budget = limit as u64;
        for (number, assignment) in assignments.iter().enumerate() {
            let state = &self.units[number];
            let Some(preferred) = state.preference.filter(|index| has(state.eligible & self.mature, *index)) else {
                continue;
            };
            if assignment.reason == Reason::Unchanged && state.current != Some(preferred) && !state.impaired {
                if !self.take_budget(&mut budget, number, limit) {
                    return moves;
                }
                moves.extend(self.move_unit(number, preferred, Reason::Preferred));
            }
        }
        // A member that is not mature yet will get its share later. Balancing without it would move some
        // addresses twice.
        if self.able & !self.mature == 0 && !self.cluster.is_spreading_addresses() {
            self.balance(assignments, &mut budget, limit, &mut moves);
        }
        moves
    }

    /// Whether another unit fits into the batch. The first one always does.
    fn take_budget(&self, budget: &mut u64, number: usize, limit: usize) -> bool {
        let size = self.units[number].size;
        if *budget < size && *budget < limit as u64 {
            return false;
        }
        *budget = budget.saturating_sub(size);
        true
    }

    fn move_unit(&mut self, number: usize, to: usize, reason: Reason) -> Option<Move> {
        let state = &self.units[number];
        let moved = Move { primary: state.unit.primary, from: self.id(state.current?), to: self.id(to), reason };
        self.set_owner(number, Some(moved.to));
        Some(moved)
    }

    fn balance(&mut self, assignments: &[Assignment], budget: &mut u64, limit: usize, moves: &mut Vec<Move>) {
        let mut movable: Vec<Vec<usize>> = vec![Vec::new(); self.load.len()];
        for (number, assignment) in assignments.iter().enumerate().rev() {
            let state = &self.units[number];
            let at_preferred = state.preference.is_some_and(|preferred| state.current == Some(preferred));
            if let Some(current) = state.current
                && !at_preferred
                && !state.impaired
                && !state.disputed
                && matches!(assignment.reason, Reason::Unchanged | Reason::Balance)
            {
                movable[current].push(number);
            }
        }
        // The addresses that have arrived last move first, so that those in long use stay.
        if self.best_move(&movable).is_some() {
            let since = |number: &usize| self.cluster.entries.get(&self.units[*number].unit.primary).map(|at| at.since);
            movable.iter_mut().for_each(|numbers| numbers.sort_by_cached_key(since));
        }
        while let Some((donor, slot, receiver)) = self.best_move(&movable) {
            let number = movable[donor][slot];
            if !self.take_budget(budget, number, limit) {
                return;
            }
            movable[donor].remove(slot);
            moves.extend(self.move_unit(number, receiver, Reason::Balance));
        }
    }

    /// The next move from the most loaded member that can give to the least loaded one that can take, if it
    /// is an improvement.
    fn best_move(&self, movable: &[Vec<usize>]) -> Option<(usize, usize, usize)> {
        let mut donors: Vec<usize> = (0..self.load.len()).filter(|index| !movable[*index].is_empty()).collect();
        donors.sort_by(|a, b| {
            (self.load[*b] * self.weight[*a])
                .cmp(&(self.load[*a] * self.weight[*b]))
                .then_with(|| self.id(*a).cmp(&self.id(*b)))
        });
        let mut receivers: Vec<usize> =
            (0..self.load.len()).filter(|index| has(self.able & self.mature, *index)).collect();
        receivers.sort_by(|a, b| {
            ((self.load[*a] + 1) * self.weight[*b])
                .cmp(&((self.load[*b] + 1) * self.weight[*a]))
                .then_with(|| self.id(*a).cmp(&self.id(*b)))
        });
        for donor in donors {
            for receiver in receivers.iter().copied().filter(|receiver| *receiver != donor) {
                // From the end of the list: the latest arrival, and of those the lowest address.
                let slot = movable[donor].iter().rposition(|number| {
                    let state = &self.units[*number];
                    has(state.eligible, receiver) && self.improves(donor, receiver, state.size)
                });
                if let Some(slot) = slot {
                    return Some((donor, slot, receiver));
                }
            }
        }
        None
    }

    /// Whether the receiver, with the unit, is less loaded relative to its weight than the donor is now.
    fn improves(&self, donor: usize, receiver: usize, size: u64) -> bool {
        (self.load[receiver] + size) * self.weight[donor] < self.load[donor] * self.weight[receiver]
    }
}
