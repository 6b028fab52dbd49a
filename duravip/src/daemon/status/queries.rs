//! The answers of the status commands, as JSON. They are evaluated on a copy of the core, outside the event
//! loop. All keys and texts are part of the `--json` output.

use std::collections::BTreeMap;
use std::net::IpAddr;

use duravip_core::assign::{Eligibility, Reason};
use duravip_core::{ConfigId, Difference, Explanation, Member, MemberId, Placement, Problem, Time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A query that only the leader can answer completely.
#[derive(Debug, Serialize, Deserialize)]
pub enum StatusQuery {
    /// All members and addresses.
    Show,
    /// Why an address has its owner.
    Explain(IpAddr),
    /// What would move if a member were lost.
    Without(String),
    /// Where the other members are, for a witness that may have an older `cluster.toml`. Any member answers; those of
    /// the first release do not know it.
    Endpoints,
}

/// A member's name, or its id if the name is unknown.
pub fn name(member: &Member, id: MemberId) -> String {
    let named = |spec: &duravip_core::Spec| spec.members.get(&id).map(|member| member.name.clone());
    named(&member.table().spec).unwrap_or_else(|| id.to_string())
}

/// Evaluates a query on a copy of the core, as far as this member can.
pub fn evaluate(member: &Member, now: Time, query: &StatusQuery) -> Value {
    match query {
        StatusQuery::Show => show(member, now),
        StatusQuery::Explain(address) => explain(member, now, *address),
        StatusQuery::Without(lost) => simulate(member, now, lost),
        // The core does not know them.
        StatusQuery::Endpoints => Value::Null,
    }
}

/// Whether this member leads, and can answer completely.
pub fn leads(member: &Member) -> bool {
    member.leadership().is_some_and(|term| term.leader == member.id())
}

fn show(member: &Member, now: Time) -> Value {
    let table = member.table();
    let explanations = member.explain_all(now);
    let explained: BTreeMap<IpAddr, &Explanation> =
        explanations.iter().flatten().map(|explanation| (explanation.address, explanation)).collect();
    let vips: Vec<Value> =
        table.spec.vips.keys().map(|address| vip(member, *address, explained.get(address).copied())).collect();
    json!({
        "complete": explanations.is_some(),
        "at_rest": member.is_converged(now),
        "members": members(member),
        "vips": vips,
    })
}

/// The members in the table.
pub fn members(member: &Member) -> Vec<Value> {
    let table = member.table();
    let leader = member.leadership().map(|term| term.leader);
    let electorate = table.header.electorate.all_voters();
    let configurations = member.configurations().unwrap_or_default();
    let one = |(id, spec): (&MemberId, &duravip_core::MemberSpec)| {
        let status = table.header.view.get(id).copied().unwrap_or_default();
        json!({
            "name": spec.name,
            "present": status.present,
            "leader": leader == Some(*id),
            "voter": electorate.contains(id),
            "witness": spec.witness,
            "drained": table.header.admin.drained.contains(id),
            "weight": spec.weight,
            "labels": spec.labels,
            "departures": status.departures,
            "addresses": table.owned_by(*id).count(),
            "configuration": configurations.get(id).map(configuration_text),
        })
    };
    table.spec.members.iter().map(one).collect()
}

/// Names a configuration by its revision and commit, or in a plain directory by its content.
pub fn configuration_text(id: &ConfigId) -> String {
    let commit = hex::encode(&id.commit[..4]);
    let (_, revision) = cluster::epoch::parts(id.revision);
    if revision == 0 { commit } else { format!("r{revision} {commit}") }
}

fn vip(member: &Member, address: IpAddr, explained: Option<&Explanation>) -> Value {
    let table = member.table();
    let entry = table.entries.get(&address).copied().unwrap_or_default();
    let spec = &table.spec.vips[&address];
    let state = match explained {
        Some(explanation) if explanation.problem.is_none() && entry.owner.is_none() => {
            state_text(Some(Problem::Unowned))
        }
        Some(explanation) => state_text(explanation.problem),
        None if entry.conflict.is_some() => state_text(Some(Problem::Conflict)),
        None => UNKNOWN,
    };
    let candidates: Vec<String> = explained
        .iter()
        .flat_map(|explanation| &explanation.eligibility)
        .filter(|(_, eligibility)| *eligibility == Eligibility::Eligible)
        .map(|(id, _)| name(member, *id))
        .collect();
    json!({
        "address": address,
        "name": spec.name,
        "owner": entry.owner.map(|owner| name(member, owner)),
        "state": state,
        "why": explained.map(|explanation| reason_text(explanation.reason)),
        "pinned": table.header.admin.pins.contains_key(&address),
        "candidates": candidates,
        "follows": match spec.placement { Placement::Follows(other) => Some(other), _ => None },
        "preference": match spec.placement { Placement::Preferred(other) => Some(name(member, other)), _ => None },
        "since": entry.since.to_string(),
        "here": member.holds(address),
    })
}

fn explain(member: &Member, now: Time, address: IpAddr) -> Value {
    let Some(explanation) = member.explain(now, address) else { return Value::Null };
    let verdicts: BTreeMap<String, String> =
        explanation.eligibility.iter().map(|(id, eligibility)| (name(member, *id), eligibility.to_string())).collect();
    json!({
        "address": address,
        "lead": explanation.primary,
        "owner": explanation.owner.map(|owner| name(member, owner)),
        "target": explanation.assignment.map(|target| name(member, target)),
        "state": state_text(explanation.problem),
        "why": reason_text(explanation.reason),
        "members": verdicts,
        "difference": explanation.difference.map(|difference| match difference {
            Difference::Name => "BROKEN: members disagree about its name",
            Difference::Services => "UNSAFE: members disagree about its services",
            Difference::Preference => "conflict: members prefer different nodes, so it is placed as if none were preferred",
        }),
    })
}

fn simulate(member: &Member, now: Time, lost: &str) -> Value {
    let Some(changes) = member.simulate_loss(now, MemberId::from_name(lost)) else { return Value::Null };
    let change = |change: &duravip_core::Change| {
        json!({
            "address": change.address,
            "from": change.from.map(|id| name(member, id)),
            "to": change.to.map(|id| name(member, id)),
            "why": reason_text(change.reason),
        })
    };
    json!({ "without": lost, "moves": changes.iter().map(change).collect::<Vec<_>>() })
}

/// The state of an address that only the leader knows, while it does not answer.
pub const UNKNOWN: &str = "unknown";

/// Whether another host uses an address, as `show` and `explain` have it. The first release names no state.
pub fn is_in_conflict(vip: &Value) -> bool {
    vip["state"] == state_text(Some(Problem::Conflict)) || vip["why"] == reason_text(Reason::Conflict)
}

/// The state of an address, for commands and hooks.
pub fn state_text(problem: Option<Problem>) -> &'static str {
    match problem {
        None => "safe",
        Some(Problem::Unsafe) => "UNSAFE",
        Some(Problem::Broken) => "BROKEN",
        Some(Problem::Conflict) => "conflict",
        Some(Problem::Unowned) => "unowned",
        Some(Problem::Unreachable) => "unreachable",
    }
}

/// A description of the reason.
pub fn reason_text(reason: Reason) -> &'static str {
    match reason {
        Reason::Pinned => "moved there by an operator",
        Reason::Preferred => "preferred there",
        Reason::Unchanged => "it is there, and nothing asks for a move",
        Reason::OwnerSuspect => "its owner is silent and may still have it",
        Reason::Balance => "that member had the least for its weight",
        Reason::NoCandidate => "no member may have it",
        Reason::Conflict => "a host outside the cluster answers for it",
        Reason::NameMismatch => "members disagree about its name",
    }
}
