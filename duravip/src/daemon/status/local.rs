//! What a member can say without its leader: which members it hears, what is wrong with the way to them, and
//! what is wrong on this machine. Without a majority nothing else answers the question why no address is
//! served.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use duravip_core::{ConfigId, MemberSpec, Time};
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use crate::daemon::inbox::Snapshot;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::peers::transport::Contact;
use crate::daemon::status;

/// A member that should send something and has not for so long is missing. Candidates ask each other for
/// votes several times per second.
const SILENT: Duration = Duration::from_secs(2);
/// A wrong key is reported for this long after the last datagram with it.
const WRONG_KEY: Duration = Duration::from_secs(30);
/// Less free space than this is worth a warning.
const LEAST_BYTES: u64 = 1 << 20;

/// Whether this member should hear from all others: as the leader, and while there is none.
fn hears_all(snapshot: &Snapshot) -> bool {
    snapshot.member.leadership().is_none_or(|term| term.leader == snapshot.member.id())
}

fn is_silent(contact: &Contact, now: Time) -> bool {
    contact.heard_at.is_none_or(|at| now.since(at) >= SILENT)
}

/// The members that are not heard, by name; empty if this member need not hear them.
pub fn missing(snapshot: &Snapshot, config: &NodeConfig, now: Time) -> Vec<String> {
    if !hears_all(snapshot) {
        return Vec::new();
    }
    let silent = snapshot.contacts.iter().filter(|(_, contact)| is_silent(contact, now));
    let mut names: Vec<String> = silent.filter_map(|(member, _)| config.names.get(member).cloned()).collect();
    names.sort();
    names
}

/// What is wrong with the other members, and with this machine's disk.
pub fn warnings(snapshot: &Snapshot, config: &NodeConfig, data: &Path, now: Time) -> Vec<String> {
    let mut warnings = Vec::new();
    for (member, contact) in &snapshot.contacts {
        let (Some(name), Some(endpoint)) = (config.names.get(member), config.peers.get(member)) else { continue };
        let port = endpoint.port;
        if contact.wrong_key_at.is_some_and(|at| now.since(at) < WRONG_KEY) && is_silent(contact, now) {
            let why = if contact.lacks_key { format!(": none was derived over TCP {port} yet") } else { String::new() };
            warnings.push(format!("{name}: {} datagrams with a wrong key{why}", contact.wrong_key));
        } else if hears_all(snapshot) && is_silent(contact, now) {
            let since = contact.heard_at.map(|at| format!(" for {} s", now.since(at).as_secs())).unwrap_or_default();
            warnings.push(format!("nothing heard from {name} on UDP {port}{since}"));
        }
    }
    for member in snapshot.member.deaf_members() {
        let name = status::name(&snapshot.member, member);
        warnings.push(format!("{name} gets short messages and no long ones: check the MTU on the way to it"));
    }
    if snapshot.unsaved {
        warnings.push(format!("silent, since the state cannot be written to {}", data.display()));
    }
    let free = statvfs(data).map(|disk| disk.blocks_available() * disk.fragment_size());
    if free.is_ok_and(|free| free < LEAST_BYTES) {
        warnings.push(format!("the disk with {} is full", data.display()));
    }
    let (own, common) = (config.core.id, snapshot.member.table().config);
    if own != common && common != ConfigId::NONE && !config.core.external_witness {
        let (own, common) = (status::configuration_text(&own), status::configuration_text(&common));
        warnings.push(format!("this node has the configuration {own}, and the cluster follows {common}"));
    }
    warnings
}

/// The members as this one hears them.
pub fn members(snapshot: &Snapshot, config: &NodeConfig, now: Time) -> Value {
    let mut members = status::members(&snapshot.member);
    if members.is_empty() {
        // It has never had a table.
        let one = |member: &MemberSpec| {
            json!({
                "name": member.name, "leader": false, "voter": true, "witness": member.witness, "drained": false,
                "weight": member.weight, "labels": member.labels, "departures": 0,
            })
        };
        members = config.core.spec.members.values().map(one).collect();
    }
    let missing = missing(snapshot, config, now);
    for member in &mut members {
        let present = !missing.iter().any(|name| member["name"] == **name);
        member["present"] = json!(present);
        member["addresses"] = json!(0);
    }
    json!(members)
}

/// Without a leader the owners in the table are those of the past.
pub fn forget_owners(shown: &mut Value) {
    for vip in shown["vips"].as_array_mut().into_iter().flatten() {
        vip["last_owner"] = vip["owner"].take();
    }
}

/// Adds the addresses of this node's configuration that the table does not have: before the first leader it
/// is empty.
pub fn add_configured(shown: &mut Value, config: &NodeConfig) {
    let Some(vips) = shown["vips"].as_array_mut() else { return };
    let known: BTreeSet<String> = vips.iter().filter_map(|vip| vip["address"].as_str().map(str::to_owned)).collect();
    let missing = config.core.spec.vips.iter().filter(|(address, _)| !known.contains(&address.to_string()));
    vips.extend(missing.map(|(address, spec)| {
        json!({
            "address": address, "name": spec.name, "owner": null, "state": status::UNKNOWN, "why": null,
            "pinned": false, "candidates": [], "follows": null, "preference": null, "since": null,
        })
    }));
}

/// The members that the leader does not hear. Other members cannot tell: only leaders exchange heartbeats.
pub fn gone_members(leader: &Value, node: &str, members: &Value) -> Vec<String> {
    let Some(leader) = leader.as_str().filter(|leader| *leader != node) else { return Vec::new() };
    let gone = members.as_array().into_iter().flatten().filter(|member| member["present"] == false);
    gone.filter_map(|member| Some(format!("the leader {leader} hears nothing from {}", member["name"].as_str()?)))
        .collect()
}

fn no_majority(snapshot: &Snapshot, config: &NodeConfig, now: Time) -> String {
    if let Some(term) = snapshot.member.leadership() {
        return format!(
            "only the leader {} knows, and it does not answer",
            status::name(&snapshot.member, term.leader)
        );
    }
    match missing(snapshot, config, now) {
        missing if missing.is_empty() => "there is no leader; an election takes less than a second".into(),
        missing => format!("no majority is heard: {} missing", missing.join(" and ")),
    }
}

/// Explains an address by what this member knows.
pub fn explain_without_leader(snapshot: &Snapshot, config: &NodeConfig, address: IpAddr, now: Time) -> Value {
    let table = snapshot.member.table();
    let missing = missing(snapshot, config, now);
    let verdict = |name: &String| {
        let text = if missing.contains(name) { "not heard" } else { "heard" };
        (name.clone(), text.to_owned())
    };
    let names: BTreeMap<String, String> = config.names.values().map(verdict).collect();
    json!({
        "address": address,
        "lead": address,
        "owner": null,
        "last_owner": table.owner(address).map(|owner| status::name(&snapshot.member, owner)),
        "target": null,
        "why": no_majority(snapshot, config, now),
        "members": names,
        "difference": null,
    })
}

/// Explains an address that only this node's configuration has.
pub fn explain_unadopted(node: &str, own: &str, address: IpAddr, members: &Value) -> Value {
    let configuration = |member: &Value| {
        let name = member["name"].as_str()?.to_owned();
        let known = member["configuration"].as_str().map(|text| format!("has the configuration {text}"));
        Some((name, known.unwrap_or_else(|| "its configuration is not known".into())))
    };
    let verdicts: BTreeMap<String, String> =
        members.as_array().into_iter().flatten().filter_map(configuration).collect();
    json!({
        "address": address,
        "lead": address,
        "owner": null,
        "target": null,
        "why": format!("{node} has it in its configuration ({own}), which most members do not have"),
        "members": verdicts,
        "difference": null,
    })
}

/// Names the members with each configuration, if they differ.
pub fn differing_configurations(members: &Value) -> Option<String> {
    let mut by_configuration: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members.as_array().into_iter().flatten().filter(|member| member["witness"] != true) {
        if let (Some(configuration), Some(name)) = (member["configuration"].as_str(), member["name"].as_str()) {
            by_configuration.entry(configuration).or_default().push(name);
        }
    }
    let parts = by_configuration.iter().map(|(configuration, names)| format!("{} {configuration}", names.join(", ")));
    let parts: Vec<String> = parts.collect();
    (parts.len() > 1).then(|| format!("the members have different configurations: {}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_configurations_name_their_members() {
        let member = |name: &str, configuration: &str| json!({ "name": name, "configuration": configuration });
        let same = json!([member("n1", "r3 aa"), member("n2", "r3 aa")]);
        assert_eq!(differing_configurations(&same), None);
        let differing = json!([member("n1", "r3 aa"), member("n2", "r4 bb"), member("n3", "r3 aa"), { "name": "old" }]);
        let expected = "the members have different configurations: n1, n3 r3 aa; n2 r4 bb";
        assert_eq!(differing_configurations(&differing).as_deref(), Some(expected));
    }
}
