//! The answers of the status commands. They are evaluated on a copy of the core, outside the event loop. All
//! texts are part of the `--json` output.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use duravip_core::assign::{Eligibility, Reason};
use duravip_core::{ConfigId, Difference, Explanation, Member, MemberId, Placement, Problem, Time};
use ec_wire::daemons::duravip::{self as answers, AddressState, Move, Ownership, Simulation, Vip};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::daemon::addresses::watcher::list;

/// A query that only the leader can answer completely.
#[derive(Debug, Serialize, Deserialize)]
pub enum StatusQuery {
    /// All members and addresses.
    Show,
    /// Why an address has its owner.
    Explain(IpAddr),
    /// What would move if a member were lost.
    Without(String),
    /// Where the other members are, for a witness that may have an older `cluster.toml`. Any member answers.
    Endpoints,
    /// Which members a survivor has configured, and which it hears. Any member answers.
    Survivor,
    /// Which checks have passed. Any member answers.
    Vouchers,
    /// Whether the member gets through to these ports of virtual addresses.
    Connect(Vec<SocketAddr>),
}

/// The other members that the leader hears.
pub fn present_peers(member: &Member) -> Vec<MemberId> {
    let view = member.table().header.view.iter();
    view.filter(|(id, seen)| seen.present && **id != member.id()).map(|(id, _)| *id).collect()
}

/// A member's name, or its id if the name is unknown.
pub fn name(member: &Member, id: MemberId) -> String {
    let named = |spec: &duravip_core::Spec| spec.members.get(&id).map(|member| member.name.clone());
    named(&member.table().spec).unwrap_or_else(|| id.to_string())
}

/// Evaluates a query on a copy of the core, as far as this member can. Null if it has no answer.
pub fn evaluate(member: &Member, now: Time, query: &StatusQuery) -> Value {
    match query {
        StatusQuery::Show => json!(show(member, now)),
        StatusQuery::Explain(address) => json!(explain(member, now, *address)),
        StatusQuery::Without(lost) => json!(simulate(member, now, lost)),
        // The core does not know them.
        StatusQuery::Endpoints | StatusQuery::Survivor | StatusQuery::Vouchers | StatusQuery::Connect(_) => Value::Null,
    }
}

/// Whether this member leads, and can answer completely.
pub fn leads(member: &Member) -> bool {
    member.leadership().is_some_and(|term| term.leader == member.id())
}

/// All members and addresses, as far as this member knows them.
pub(super) fn show(member: &Member, now: Time) -> Ownership {
    let table = member.table();
    let explanations = member.explain_all(now);
    let explained: BTreeMap<IpAddr, &Explanation> =
        explanations.iter().flatten().map(|explanation| (explanation.address, explanation)).collect();
    let vips = table.spec.vips.keys().map(|address| vip(member, *address, explained.get(address).copied())).collect();
    Ownership {
        complete: explanations.is_some(),
        at_rest: member.is_converged(now),
        members: members(member),
        vips,
        failed_hooks: failed_hooks(member, now, |_| true),
    }
}

/// Describes the failed hooks of some addresses. Those with the same failure share a line.
pub(super) fn failed_hooks(member: &Member, now: Time, is_wanted: impl Fn(IpAddr) -> bool) -> Vec<String> {
    let mut groups: BTreeMap<(String, &str), Vec<IpAddr>> = BTreeMap::new();
    for (id, address, why) in member.failed_hooks(now).into_iter().filter(|(_, address, _)| is_wanted(*address)) {
        groups.entry((name(member, id), why)).or_default().push(address);
    }
    groups.iter().map(|((node, why), addresses)| format!("{} on {node}: {why}", list(addresses))).collect()
}

/// The members in the table.
pub fn members(member: &Member) -> Vec<answers::Member> {
    let table = member.table();
    let leader = member.leadership().map(|term| term.leader);
    let electorate = table.header.electorate.all_voters();
    let configurations = member.configurations().unwrap_or_default();
    let one = |(id, spec): (&MemberId, &duravip_core::MemberSpec)| {
        let status = table.header.view.get(id).copied().unwrap_or_default();
        answers::Member {
            name: spec.name.clone(),
            present: status.present,
            leader: leader == Some(*id),
            voter: electorate.contains(id),
            witness: spec.witness,
            drained: table.header.admin.drained.contains(id),
            weight: spec.weight,
            labels: spec.labels.iter().cloned().collect(),
            departures: status.departures,
            addresses: table.owned_by(*id).count() as u64,
            configuration: Some(configurations.get(id).map(configuration_text)),
            is_only_configured: false,
        }
    };
    table.spec.members.iter().map(one).collect()
}

/// Names a configuration by its revision and commit, or in a plain directory by its content.
pub fn configuration_text(id: &ConfigId) -> String {
    let commit = hex::encode(&id.commit[..4]);
    let (_, revision) = ec_wire::epoch::parts(id.revision);
    if revision == 0 { commit } else { format!("r{revision} {commit}") }
}

fn vip(member: &Member, address: IpAddr, explained: Option<&Explanation>) -> Vip {
    let table = member.table();
    let entry = table.entries.get(&address).copied().unwrap_or_default();
    let spec = &table.spec.vips[&address];
    let state = match explained {
        Some(explanation) if explanation.problem.is_none() && entry.owner.is_none() => AddressState::Unowned,
        Some(explanation) => state(explanation.problem).clone(),
        None if entry.conflict.is_some() => AddressState::Conflict,
        None => AddressState::Unknown,
    };
    let candidates: Vec<String> = explained
        .iter()
        .flat_map(|explanation| &explanation.eligibility)
        .filter(|(_, eligibility)| *eligibility == Eligibility::Eligible)
        .map(|(id, _)| name(member, *id))
        .collect();
    Vip {
        address: address.to_string(),
        name: spec.name.clone(),
        owner: entry.owner.map(|owner| name(member, owner)),
        state,
        why: explained.map(|explanation| reason_text(explanation.reason).into()),
        pinned: table.header.admin.pins.contains_key(&address),
        candidates,
        follows: if let Placement::Follows(other) = spec.placement { Some(other.to_string()) } else { None },
        preference: if let Placement::Preferred(other) = spec.placement { Some(name(member, other)) } else { None },
        since: Some(entry.since.to_string()),
        here: member.holds(address),
        ..Vip::default()
    }
}

fn explain(member: &Member, now: Time, address: IpAddr) -> Option<answers::Explanation> {
    let explanation = member.explain(now, address)?;
    let verdicts = explanation.eligibility.iter().map(|(id, eligibility)| {
        let other = explanation.decided_by.get(id).map(|other| format!(" (for {other}, which moves with it)"));
        (name(member, *id), format!("{eligibility}{}", other.unwrap_or_default()))
    });
    let eligible = explanation.eligibility.iter().filter(|(_, eligibility)| eligibility.rank().is_some());
    let lead_of = |address| match member.table().spec.vips.get(&address).map(|vip| vip.placement) {
        Some(Placement::Follows(primary)) => primary,
        _ => address,
    };
    Some(answers::Explanation {
        address: address.to_string(),
        lead: explanation.primary.to_string(),
        owner: explanation.owner.map(|owner| name(member, owner)),
        target: explanation.assignment.map(|target| name(member, target)),
        state: Some(state(explanation.problem).clone()),
        why: Some(reason_text(explanation.reason).into()),
        members: verdicts.collect(),
        difference: explanation.difference.map(|difference| difference_text(difference).into()),
        eligible: Some(eligible.map(|(id, _)| name(member, *id)).collect()),
        failed_hooks: failed_hooks(member, now, |other| lead_of(other) == explanation.primary),
        ..answers::Explanation::default()
    })
}

fn difference_text(difference: Difference) -> &'static str {
    match difference {
        Difference::Name => "BROKEN: members disagree about its name",
        Difference::Services => "UNSAFE: members disagree about its services",
        Difference::Preference => "conflict: members prefer different nodes, so it is placed as if none were preferred",
    }
}

fn simulate(member: &Member, now: Time, lost: &str) -> Option<Simulation> {
    let changes = member.simulate_loss(now, MemberId::from_name(lost))?;
    let change = |change: &duravip_core::Change| Move {
        address: change.address.to_string(),
        from: change.from.map(|id| name(member, id)),
        to: change.to.map(|id| name(member, id)),
        why: reason_text(change.reason).into(),
    };
    Some(Simulation { without: lost.into(), moves: changes.iter().map(change).collect() })
}

fn state(problem: Option<Problem>) -> &'static AddressState {
    match problem {
        None => &AddressState::Safe,
        Some(Problem::Unsafe) => &AddressState::Unsafe,
        Some(Problem::Broken) => &AddressState::Broken,
        Some(Problem::Conflict) => &AddressState::Conflict,
        Some(Problem::Unowned) => &AddressState::Unowned,
        Some(Problem::Unreachable) => &AddressState::Unreachable,
        Some(Problem::Pending) => &AddressState::Pending,
        Some(Problem::Failing) => &AddressState::Failing,
    }
}

/// The state of an address, for commands and hooks.
pub fn state_text(problem: Option<Problem>) -> &'static str {
    state(problem).as_str()
}

/// A description of the reason.
pub fn reason_text(reason: Reason) -> &'static str {
    match reason {
        Reason::Pinned => "moved there by an operator",
        Reason::Preferred => "preferred there",
        Reason::Unchanged => "the address stays with its current owner",
        Reason::OwnerSuspect => "its owner is silent and may still have it",
        Reason::LastSuccess => "its required hook last succeeded there, and has failed since",
        Reason::BlockedPorts => "one of its ports is blocked on a member, and no other is known to do better",
        Reason::Balance => "that member had the fewest addresses for its weight",
        Reason::NoCandidate => "no member may have it",
        Reason::Conflict => "a host outside the cluster answers for it",
        Reason::NameMismatch => "members disagree about its name",
    }
}
