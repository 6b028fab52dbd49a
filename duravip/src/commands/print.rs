//! Formats the daemon's replies for people.

use std::fmt::Write as _;

use ec_wire::columns::table;
use ec_wire::daemons::duravip::{
    AddressState, Debugging, Done, Explanation, History, HistoryEntry, Host, Member, Membership, Move, Neighbours,
    Overview, Simulation, Status, Vip,
};

use crate::daemon::status::moved::{Drained, Moved};
use crate::daemon::status::recovery::Recovered;

pub fn show(answer: &Overview) -> String {
    let row = |vip: &Vip| {
        let here = if vip.here { " (here)" } else { "" };
        let owner = match &vip.last_owner {
            Some(Some(last)) => format!("was {last}"),
            _ => or_dash(&vip.owner),
        };
        vec![vip.address.clone(), or_dash(&vip.name), format!("{owner}{here}"), vip.state.to_string()]
    };
    let vips = &answer.ownership.vips;
    let mut text = head(&answer.status, answer.ownership.at_rest == Some(false));
    text += &table(&["ADDRESS", "NAME", "OWNER", "STATE"], vips.iter().map(row));
    for vip in vips {
        text.extend(claim(&vip.address, &vip.owner, &vip.claimed_by, &vip.claimed_by_node));
    }
    text + &failed_hooks(&answer.ownership.failed_hooks)
}

pub fn tables(answer: &Overview) -> String {
    let row = |vip: &Vip| {
        let starred = |name: &String| if vip.owner.as_ref() == Some(name) { format!("{name}*") } else { name.clone() };
        let candidates: Vec<String> = vip.candidates.iter().map(starred).collect();
        vec![
            vip.address.clone(),
            or_dash(&vip.name),
            or_dash(&vip.owner),
            vip.state.to_string(),
            or_dash(&vip.since),
            candidates.join(","),
            or_dash(&vip.why),
        ]
    };
    let Overview { status, ownership } = answer;
    let titles = ["ADDRESS", "NAME", "OWNER", "STATE", "SINCE", "CANDIDATES", "WHY"];
    let addresses = table(&titles, ownership.vips.iter().map(row)) + &failed_hooks(&ownership.failed_hooks);
    format!("{}{}\n{addresses}", head(status, ownership.at_rest == Some(false)), member_table(&ownership.members))
}

pub fn members(answer: &Membership) -> String {
    head(&answer.status, false) + &member_table(&answer.members) + &measurements(&answer.status)
}

fn measurements(status: &Status) -> String {
    let millis = |us: u64| format!("{:.1} ms", us as f64 / 1000.0);
    let sync = status.sync_us.map(|us| format!("a sync takes {}\n", millis(us)));
    let trips =
        status.round_trips_us.iter().map(|(node, us)| format!("a round trip to {node} takes {}\n", millis(*us)));
    sync.into_iter().chain(trips).collect()
}

pub fn arp(answer: &Neighbours) -> String {
    let row =
        |host: &Host| vec![or_dash(&host.node), or_dash(&host.interface), or_dash(&host.mac), host.addresses.join(",")];
    table(&["NODE", "INTERFACE", "HARDWARE ADDRESS", "ADDRESSES"], answer.hosts.iter().map(row))
}

pub fn explain(answer: &Explanation) -> String {
    let [owner, target, why] = [&answer.owner, &answer.target, &answer.why].map(or_dash);
    let mut lines = format!("{}: owner {owner}, belongs to {target}: {why}\n", answer.address);
    if answer.lead != answer.address {
        let _ = writeln!(lines, "it follows {}", answer.lead);
    }
    if answer.state == Some(AddressState::Pending) {
        lines.push_str("pending: a required hook or a check of the owner has yet to succeed\n");
    }
    if let Some(difference) = &answer.difference {
        let _ = writeln!(lines, "{difference}");
    }
    lines.extend(claim(&answer.address, &answer.owner, &answer.claimed_by, &answer.claimed_by_node));
    for (node, verdict) in &answer.members {
        let _ = writeln!(lines, "  {node}: {verdict}");
    }
    lines + &failed_hooks(&answer.failed_hooks)
}

pub fn moves(answer: &Simulation) -> String {
    let row = |one: &Move| vec![one.address.clone(), or_dash(&one.from), or_dash(&one.to), one.why.clone()];
    let summary = format!("without {}: {} addresses move\n", answer.without, answer.moves.len());
    if answer.moves.is_empty() {
        return summary;
    }
    summary + &table(&["ADDRESS", "FROM", "TO", "WHY"], answer.moves.iter().map(row))
}

pub fn history(answer: &History) -> String {
    let line = |entry: &HistoryEntry| format!("{}  {:10}  {}\n", entry.time, entry.what, entry.detail);
    answer.entries.iter().map(line).collect()
}

pub fn debugging(answer: Debugging) -> String {
    format!("debug {}\n", if answer.debug { "on" } else { "off" })
}

pub fn done(answer: &Done) -> String {
    format!("done, in version {}\n", answer.version.as_deref().unwrap_or("?"))
}

pub fn drained(answer: &Drained) -> String {
    let warning =
        |address| format!("warning: no other member may own {address}, so it is not served until `duravip undrain`\n");
    done(&answer.done) + &answer.unowned.iter().map(warning).collect::<String>()
}

pub fn moved(answer: &Moved) -> String {
    let line = |Move { address, from, to, .. }: &Move| {
        let verb = if answer.arrived { "has moved" } else { "is moving" };
        match from {
            _ if from == to => format!("{address} stays on {}, and is pinned there\n", or_dash(to)),
            Some(from) => format!("{address} {verb} from {from} to {}, and is pinned there\n", or_dash(to)),
            None => format!("{address} {verb} to {}, and is pinned there\n", or_dash(to)),
        }
    };
    if answer.moves.is_empty() { done(&answer.done) } else { answer.moves.iter().map(line).collect() }
}

pub fn recovered(answer: &Recovered) -> String {
    format!("a new generation has begun without {}\nwarning: {}\n", answer.lost.join(" and "), answer.warning)
}

fn failed_hooks(failures: &[String]) -> String {
    failures.iter().map(|failure| format!("hook failed for {failure}\n")).collect()
}

fn or_dash(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or_else(|| "-".into(), ToString::to_string)
}

fn head(status: &Status, addresses_move: bool) -> String {
    let mut lines = format!(
        "{}: leader {}, term {}, version {}, stable for {} s\n",
        status.node,
        or_dash(&status.leader),
        or_dash(&status.term),
        status.version,
        status.stable_s.owners,
    );
    if status.leader.is_none() {
        let _ = match status.missing.is_empty() {
            true if !status.warnings.is_empty() => writeln!(lines, "there is no leader"),
            true => writeln!(lines, "there is no leader; an election takes less than a second"),
            false => writeln!(lines, "no majority is reachable: {} missing", status.missing.join(" and ")),
        };
    }
    if addresses_move {
        lines.push_str("addresses are on their way, or will be given back soon\n");
    }
    if status.two_owners_possible {
        let others = status.serves_apart_with.as_ref().map(|members| members.join(","));
        let _ = writeln!(lines, "two owners possible: serving without a majority, with {}", or_dash(&others));
    }
    for (check, _) in status.checks.iter().filter(|(_, passes)| !**passes) {
        let _ = writeln!(lines, "check {check}: fails");
    }
    for warning in &status.warnings {
        let _ = writeln!(lines, "warning: {warning}");
    }
    lines
}

fn member_table(members: &[Member]) -> String {
    let row = |member: &Member| {
        let roles = [(member.leader, "leads"), (member.witness, "witness"), (member.drained, "drained")];
        let notes: Vec<&str> = roles.iter().filter(|(applies, _)| *applies).map(|(_, word)| *word).collect();
        let state = if member.present { "here" } else { "gone" };
        vec![
            member.name.clone(),
            state.into(),
            member.addresses.to_string(),
            member.weight.to_string(),
            notes.join(","),
        ]
    };
    table(&["NODE", "STATE", "ADDRESSES", "WEIGHT", ""], members.iter().map(row))
}

/// The host that uses an address in conflict, and the way out.
fn claim(
    address: &str,
    owner: &Option<String>,
    mac: &Option<Option<String>>,
    node: &Option<Option<String>>,
) -> Option<String> {
    let mac = mac.as_ref()?.as_ref()?;
    let node = node.clone().flatten().map(|node| format!(" ({node})")).unwrap_or_default();
    if let Some(owner) = owner {
        return Some(format!(
            "{address} is in use by {mac}{node}, too: clients may reach that host instead of {owner}\n"
        ));
    }
    Some(format!(
        "{address} is in use by {mac}{node}, and gets an owner when that host has released it; `duravip take {address}` does not wait\n"
    ))
}
