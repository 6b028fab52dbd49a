//! What a member can say without its leader: which members it hears, what is wrong with the way to them, and
//! what is wrong on this machine. Without a majority nothing else answers the question why no address is
//! served.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use duravip_core::{ConfigId, MemberSpec, Time};
use ec_wire::daemons::duravip::{Explanation, Member, Vip};
use nix::sys::statvfs::statvfs;

use crate::daemon::inbox::Snapshot;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::peers::roster::Roster;
use crate::daemon::peers::transport::Contact;
use crate::daemon::status;
use crate::daemon::status::troubles::Warning;
use crate::effects::address_manager::Mode;

/// A member that should send something and has not for so long is missing. Candidates ask each other for
/// votes several times per second.
const SILENT: Duration = Duration::from_secs(2);
/// A wrong key is reported for this long after the last datagram with it.
const WRONG_KEY: Duration = Duration::from_secs(30);
/// Less free space than this is worth a warning.
const LEAST_BYTES: u64 = 1 << 20;

/// With slower syncs, an election after a restart takes noticeably longer.
const SLOW_SYNC: Duration = Duration::from_millis(150);
/// A new leader needs two round trips within half a lease.
const ROUND_TRIPS_PER_LEASE: u32 = 5;

/// Whether this member should hear from all others: as the leader, and while there is none.
fn hears_all(snapshot: &Snapshot) -> bool {
    snapshot.member.leadership().is_none_or(|term| term.leader == snapshot.member.id())
}

fn is_silent(contact: &Contact, now: Time) -> bool {
    contact.heard_at.is_none_or(|at| now.since(at) >= SILENT)
}

/// Whether anything has just arrived in a member's name, even with a wrong key.
pub(super) fn shows_life(contact: &Contact, now: Time) -> bool {
    !is_silent(contact, now) || contact.wrong_key_at.is_some_and(|at| now.since(at) < SILENT)
}

/// The members and voters that are not heard, by name; empty if this member need not hear them.
pub fn missing(snapshot: &Snapshot, config: &NodeConfig, roster: &Roster, now: Time) -> Vec<String> {
    if !hears_all(snapshot) {
        return Vec::new();
    }
    let mut expected = snapshot.member.voters();
    expected.extend(config.names.keys());
    expected.remove(&config.me);
    expected.retain(|member| snapshot.contacts.get(member).is_none_or(|contact| is_silent(contact, now)));
    roster.names(expected)
}

/// What an operator can do for a member that waits for voters which are no longer configured, or that is no voter.
pub fn way_on(snapshot: &Snapshot, roster: &Roster) -> Option<String> {
    let member = &snapshot.member;
    if !member.has_majority() && !member.voters().contains(&member.id()) {
        let voters = roster.names(member.voters()).join(" and ");
        return Some(format!("this node is no voter, and serves nothing until {voters} make it one"));
    }
    let lost = roster.names(member.lost_voters().ok()?).join(" and ");
    Some(format!(
        "this node waits for {lost}, whose votes count until a majority has agreed to the deletion; \
         if they are lost for good, run `duravip recover`"
    ))
}

/// What is wrong with the other members and their configurations.
pub fn warnings(snapshot: &Snapshot, config: &NodeConfig, now: Time) -> Vec<String> {
    let mut warnings = Vec::new();
    for (member, contact) in &snapshot.contacts {
        let (Some(name), Some(endpoint)) = (config.names.get(member), config.peers.get(member)) else { continue };
        let port = endpoint.port;
        if contact.wrong_key_at.is_some_and(|at| now.since(at) < WRONG_KEY) && is_silent(contact, now) {
            warnings.push(if contact.lacks_key {
                format!("{name} is ignored: no key was derived with it over TCP {port} yet")
            } else {
                format!("{name}: {} datagrams with a wrong key", contact.wrong_key)
            });
        } else if hears_all(snapshot) && is_silent(contact, now) {
            let since = contact.heard_at.map(|at| format!(" for {} s", now.since(at).as_secs())).unwrap_or_default();
            warnings.push(format!("nothing received from {name} on UDP {port}{since}"));
        }
    }
    let (own, common) = (config.core.id, snapshot.member.table().config);
    if own != common && common != ConfigId::NONE && !config.core.external_witness {
        let (own, common) = (status::configuration_text(&own), status::configuration_text(&common));
        warnings.push(format!("this node has the configuration {own}, and the cluster follows {common}"));
    }
    warnings
}

/// What is wrong with this machine's disk and network, and does not end by itself.
pub fn troubles(snapshot: &Snapshot, config: &NodeConfig, data: &Path) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for member in snapshot.member.deaf_members() {
        let name = status::name(&snapshot.member, member);
        let warning = format!("{name} gets short messages and no long ones: check the MTU on the way to it");
        warnings.push((format!("mtu-{name}"), warning));
    }
    if snapshot.unsaved {
        warnings.push(("state".into(), format!("silent, since the state cannot be written to {}", data.display())));
    }
    warnings.extend(slow_hardware(snapshot, config, data));
    let free = statvfs(data).map(|disk| disk.blocks_available() * disk.fragment_size());
    if free.is_ok_and(|free| free < LEAST_BYTES) {
        warnings.push(("disk".into(), format!("the disk with {} is full", data.display())));
    }
    let mut on_loopback = config.attachments.iter().filter(|(address, to)| address.is_ipv4() && to.interface == "lo");
    if on_loopback.any(|(_, to)| matches!(to.mode, Mode::Route | Mode::Spread)) {
        let warning = "with this plumb, a routing daemon does not find the addresses on lo";
        warnings.push(("plumb".into(), warning.into()));
    }
    warnings
}

/// A slow disk, and members that are too far away for the lease.
fn slow_hardware(snapshot: &Snapshot, config: &NodeConfig, data: &Path) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if let Some(sync) = snapshot.sync_time.filter(|sync| *sync >= SLOW_SYNC) {
        let warning = format!(
            "the disk with {} is slow: a sync takes {} ms, which delays starts, hooks and changes of the members",
            data.display(),
            sync.as_millis()
        );
        warnings.push(("slow-disk".into(), warning));
    }
    let lease = snapshot.member.table().header.timing.unwrap_or(config.core.timing).lease();
    for (member, round_trip) in &snapshot.round_trips {
        let needed = *round_trip * ROUND_TRIPS_PER_LEASE;
        let Some(name) = config.names.get(member).filter(|_| needed > lease) else { continue };
        let warning = format!(
            "a round trip to {name} takes {} ms, so a majority that needs both may have no leader: \
             set dead_after to more than {}ms",
            round_trip.as_millis(),
            needed.as_millis()
        );
        warnings.push((format!("far-{name}"), warning));
    }
    warnings
}

/// The round trips in microseconds, by the members' names.
pub fn round_trips_us(snapshot: &Snapshot, config: &NodeConfig) -> BTreeMap<String, u64> {
    let measured = snapshot.round_trips.iter();
    measured.filter_map(|(member, took)| Some((config.names.get(member)?.clone(), took.as_micros() as u64))).collect()
}

/// The members as this one hears them.
pub fn members(snapshot: &Snapshot, config: &NodeConfig, roster: &Roster, now: Time) -> Vec<Member> {
    let mut members = status::members(&snapshot.member);
    if members.is_empty() {
        // It has never had a table.
        members = config.core.spec.members.values().map(configured_member).collect();
    }
    let missing = missing(snapshot, config, roster, now);
    for member in &mut members {
        member.present = !missing.contains(&member.name);
        member.addresses = 0;
    }
    members
}

fn configured_member(spec: &MemberSpec) -> Member {
    Member {
        name: spec.name.clone(),
        voter: true,
        witness: spec.witness,
        weight: spec.weight,
        labels: spec.labels.iter().cloned().collect(),
        is_only_configured: true,
        ..Member::default()
    }
}

/// Without a leader the owners in the table are those of the past.
pub fn forget_owners(vips: &mut [Vip]) {
    for vip in vips {
        vip.last_owner = Some(vip.owner.take());
    }
}

/// Adds the addresses of this node's configuration that the table does not have: before the first leader it
/// is empty.
pub fn add_configured(vips: &mut Vec<Vip>, config: &NodeConfig) {
    let known: BTreeSet<String> = vips.iter().map(|vip| vip.address.clone()).collect();
    for (address, spec) in &config.core.spec.vips {
        let address = address.to_string();
        if !known.contains(&address) {
            vips.push(Vip { address, name: spec.name.clone(), ..Vip::default() });
        }
    }
}

/// The members that the leader does not hear. Other members cannot tell: only leaders exchange heartbeats.
pub fn gone_members(leader: Option<&str>, node: &str, members: &[Member]) -> Vec<String> {
    let Some(leader) = leader.filter(|leader| *leader != node) else { return Vec::new() };
    let gone = members.iter().filter(|member| !member.present);
    gone.map(|member| format!("the leader {leader} receives nothing from {}", member.name)).collect()
}

fn no_majority(snapshot: &Snapshot, config: &NodeConfig, roster: &Roster, now: Time) -> String {
    if let Some(term) = snapshot.member.leadership() {
        return format!(
            "only the leader {} knows, and it does not answer",
            status::name(&snapshot.member, term.leader)
        );
    }
    match missing(snapshot, config, roster, now) {
        missing if missing.is_empty() => way_on(snapshot, roster)
            .unwrap_or_else(|| "there is no leader; an election takes less than a second".into()),
        missing => format!("no majority is reachable: {} missing", missing.join(" and ")),
    }
}

/// Explains an address by what this member knows.
pub fn explain_without_leader(
    snapshot: &Snapshot,
    config: &NodeConfig,
    roster: &Roster,
    address: IpAddr,
    now: Time,
) -> Explanation {
    let table = snapshot.member.table();
    let missing = missing(snapshot, config, roster, now);
    let verdict = |name: &String| {
        let text = if missing.contains(name) { "not heard" } else { "heard" };
        (name.clone(), text.to_owned())
    };
    Explanation {
        address: address.to_string(),
        lead: address.to_string(),
        last_owner: Some(table.owner(address).map(|owner| status::name(&snapshot.member, owner))),
        why: Some(no_majority(snapshot, config, roster, now)),
        members: config.names.values().map(verdict).collect(),
        ..Explanation::default()
    }
}

/// Explains an address that only this node's configuration has.
pub fn explain_unadopted(node: &str, own: &str, address: IpAddr, members: &[Member]) -> Explanation {
    let verdict = |member: &Member| {
        let known = member.configuration().map(|text| format!("has the configuration {text}"));
        (member.name.clone(), known.unwrap_or_else(|| "its configuration is not known".into()))
    };
    Explanation {
        address: address.to_string(),
        lead: address.to_string(),
        why: Some(format!("{node} has it in its configuration ({own}), which most members do not have")),
        members: members.iter().map(verdict).collect(),
        ..Explanation::default()
    }
}

/// Names the members with each configuration, if they differ.
pub fn differing_configurations(members: &[Member]) -> Option<String> {
    let mut by_configuration: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members.iter().filter(|member| !member.witness) {
        if let Some(configuration) = member.configuration() {
            by_configuration.entry(configuration).or_default().push(&member.name);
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
        let member = |name: &str, configuration: &str| Member {
            name: name.into(),
            configuration: Some(Some(configuration.into())),
            ..Member::default()
        };
        let same = [member("n1", "r3 aa"), member("n2", "r3 aa")];
        assert_eq!(differing_configurations(&same), None);
        let old = Member { name: "old".into(), ..Member::default() };
        let differing = [member("n1", "r3 aa"), member("n2", "r4 bb"), member("n3", "r3 aa"), old];
        let expected = "the members have different configurations: n1, n3 r3 aa; n2 r4 bb";
        assert_eq!(differing_configurations(&differing).as_deref(), Some(expected));
    }
}
