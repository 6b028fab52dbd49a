//! `duravip.toml`: virtual addresses, the nodes that may own them, and failover.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::location::KeyPath;
use crate::schema::values::{Host, Network};
use crate::schema::{Checker, Context, DocumentKind, Schema};
use ec_wire::units::HumanDuration;

mod addresses;
mod checks;
mod follow;
mod hooks;
mod layered;
pub mod owners;
mod raw;

use addresses::References;
pub use checks::{Check, Probe};
use follow::Follows;
pub use hooks::Hook;
pub use layered::Examiner;
pub use raw::{NoQuorum, Plumb, RawCheck, RawDuravip, RawHook, RawMember, RawTopology, RawVip, Rebalance};

/// The number of addresses for which the daemon guarantees its failover time.
pub const MAX_VIPS: usize = 10_240;

#[derive(Debug, Clone, PartialEq)]
pub struct Duravip {
    pub no_quorum: NoQuorum,
    /// The duration L of the ownership lease.
    pub dead_after: HumanDuration,
    /// The interval h of heartbeats, less than a sixth of the lease.
    pub heartbeat: HumanDuration,
    pub plumb: Plumb,
    /// The time that a node must be in the view before it gets addresses again.
    pub mature: HumanDuration,
    /// True: announce addresses by broadcast; false: only to known neighbours and the gateway.
    pub arp_all_hosts: bool,
    pub rebalance: Rebalance,
    pub topologies: BTreeMap<Network, Topology>,
    pub vips: BTreeMap<IpAddr, Vip>,
    /// Members that are absent have weight 1.
    pub weights: BTreeMap<String, u32>,
    /// By name.
    pub checks: BTreeMap<String, Check>,
    /// The hooks of all addresses.
    pub hook: Hook,
    /// The hooks of the addresses that name them.
    pub hooks: BTreeMap<String, Hook>,
    /// How long a node is avoided after a required hook or a check of the owner has failed there.
    pub retry_after: HumanDuration,
}

/// The interface that carries a network's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    pub interface: String,
    /// That of the network to which replies go through the interface.
    pub prefix_length: u8,
    /// Of these hosts one must answer on the interface. Without any, every neighbour or gateway counts.
    pub reach: Vec<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub address: IpAddr,
    pub name: Option<String>,
    /// The network with the longest prefix that contains the address.
    pub topology: Network,
    pub placement: Placement,
    /// The services that use the address.
    pub services: BTreeSet<String>,
    /// Checks that a node must pass to own it.
    pub checks: BTreeSet<String>,
    /// Labels that a node must have, all of them, to own it.
    pub labels: BTreeSet<String>,
    /// Its entries of `hooks`.
    pub hooks: BTreeSet<String>,
    /// The TCP ports at which the other members connect to it.
    pub ports: BTreeSet<u16>,
}

/// How the owner of an address is chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// By the assignment alone.
    Elected,
    /// This node whenever it is up, else by the assignment.
    Preferred(String),
    /// The owner of this address, which is not a follower itself; both move in the same step.
    Follows(IpAddr),
}

impl Duravip {
    pub fn weight_of(&self, member: &str) -> u32 {
        self.weights.get(member).copied().unwrap_or(1)
    }
}

impl Schema for Duravip {
    const KIND: DocumentKind = DocumentKind::Duravip;
    type Raw = RawDuravip;

    fn resolve(mut raw: RawDuravip, context: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let written = addresses::by_address(raw.vip.take());
        let settings = resolve_settings(raw, !written.is_empty(), context, check);
        let references = References::of(&settings);
        let vips = addresses::resolve(&written, &Follows::new(&written), &references, context, check);
        Self { vips, ..settings }
    }
}

/// Everything but the addresses.
fn resolve_settings(raw: RawDuravip, has_vips: bool, context: &Context<'_>, check: &mut Checker<'_>) -> Duravip {
    let (dead_after, heartbeat) = resolve_timing(raw.dead_after, raw.heartbeat, check);
    if has_vips {
        check_electorate(raw.no_quorum, context, check);
        check_members(context, check);
    }
    let retry_after = raw.retry_after.unwrap_or(HumanDuration::from_secs(300));
    if retry_after < HumanDuration::from_secs(1) {
        check.refuse(&KeyPath::keys(["retry_after"]), "retry_after must be at least 1s");
    }
    Duravip {
        no_quorum: raw.no_quorum.unwrap_or_default(),
        dead_after,
        heartbeat,
        plumb: raw.plumb.unwrap_or_default(),
        mature: raw.mature.unwrap_or(HumanDuration::from_secs(5)),
        arp_all_hosts: raw.arp_all_hosts.unwrap_or(true),
        rebalance: raw.rebalance.unwrap_or_default(),
        topologies: resolve_topologies(raw.topology.unwrap_or_default(), check),
        vips: BTreeMap::new(),
        weights: resolve_members(raw.member.unwrap_or_default(), context, check),
        checks: checks::resolve(raw.check.unwrap_or_default(), check),
        hook: hooks::resolve(raw.hook.unwrap_or_default(), &KeyPath::keys(["hook"]), check),
        hooks: hooks::resolve_named(raw.hooks.unwrap_or_default(), check),
        retry_after,
    }
}

/// The lease and the heartbeat's interval. The protocol gives no guarantees if the interval is a sixth of the
/// lease or more.
fn resolve_timing(
    dead_after: Option<HumanDuration>,
    heartbeat: Option<HumanDuration>,
    check: &mut Checker<'_>,
) -> (HumanDuration, HumanDuration) {
    let shortest = HumanDuration::from_millis(40);
    let longest = HumanDuration::from_secs(60);
    let lease = dead_after.unwrap_or(HumanDuration::from_millis(300));
    if lease < shortest || lease > longest {
        check.refuse(
            &KeyPath::keys(["dead_after"]),
            format!("dead_after = \"{lease}\" must be between {shortest} and {longest}"),
        );
    }
    let Some(beat) = heartbeat else {
        return (lease, (lease.get() / 8).into());
    };
    let path = KeyPath::keys(["heartbeat"]);
    if beat.get() * 6 >= lease.get() {
        let sixth = HumanDuration::from_millis(lease.as_millis() / 6);
        let message = format!("heartbeat = \"{beat}\" must be less than a sixth of dead_after = \"{lease}\" ({sixth})");
        let default: HumanDuration = (lease.get() / 8).into();
        check.refuse_with_hint(&path, message, format!("the default is an eighth: {default}"));
    } else if beat < HumanDuration::from_millis(1) {
        check.refuse(&path, "heartbeat must be at least 1ms");
    }
    (lease, beat)
}

/// Two voters have a quorum only together, so the operator must choose what the remaining one does when the
/// other fails.
fn check_electorate(no_quorum: Option<NoQuorum>, context: &Context<'_>, check: &mut Checker<'_>) {
    let voters: Vec<&str> = context.cluster.members_of(context.subcluster).map(|node| node.name.as_str()).collect();
    let path = KeyPath::keys(["no_quorum"]);
    if voters.len() == 2 && no_quorum.is_none() {
        let message = format!(
            "with two members ({} and {}) neither has a quorum when the other fails, so no_quorum must be set",
            voters[0], voters[1]
        );
        let hint = "\"stop\": no addresses until both are up; \"serve\": both keep theirs, an address may have two owners; \
                    \"probe\": the remaining one takes addresses that answer no probe; or add a third node with witness = true";
        check.refuse_with_hint(&path, message, hint);
    }
    if voters.len() > 2 && no_quorum == Some(NoQuorum::Probe) {
        let message = format!("no_quorum = \"probe\" is for two members, and there are {}", voters.len());
        check.refuse_with_hint(&path, message, "three or more members have a quorum: use \"stop\" or \"serve\"");
    }
}

/// Members must have distinct addresses at which they reach each other.
fn check_members(context: &Context<'_>, check: &mut Checker<'_>) {
    let members: Vec<_> = context.cluster.members_of(context.subcluster).collect();
    if members.len() < 2 {
        return;
    }
    let mut seen: BTreeMap<(&Host, u16), &str> = BTreeMap::new();
    for node in members {
        let path = KeyPath::keys(["vip"]);
        let Some(address) = &node.address else {
            let message = format!("the member {} has no address in global/cluster.toml", node.name);
            check.refuse_with_hint(&path, message, "members connect to each other at these addresses");
            continue;
        };
        if let Some(other) = seen.insert((address, node.ports.duravip), &node.name) {
            let message =
                format!("the members {other} and {} have the same address and port in global/cluster.toml", node.name);
            check.refuse_with_hint(&path, message, "give one of them another address or ports = { duravip = … }");
        }
    }
}

fn resolve_topologies(raw: BTreeMap<Network, RawTopology>, check: &mut Checker<'_>) -> BTreeMap<Network, Topology> {
    let mut topologies = BTreeMap::new();
    for (network, raw) in raw {
        let path = KeyPath::keys(["topology", &network.to_string()]);
        let interface = raw.interface.unwrap_or_default();
        if interface.is_empty() {
            check.missing(&path, "interface");
        } else if let Some(reason) = refuse_interface(&interface) {
            check.refuse(&path.key("interface"), reason);
        }
        let longest = network.longest_prefix();
        let prefix_length = raw.prefix_length.unwrap_or(longest);
        if prefix_length > longest || prefix_length == 0 {
            check.refuse(
                &path.key("prefix_length"),
                format!("prefix_length must be between 1 and {longest} for {network}"),
            );
        }
        let reach: Vec<IpAddr> = raw.reach.into_iter().flatten().map(|address| address.0).collect();
        if let Some(other) = reach.iter().position(|address| address.is_unspecified() || address.is_multicast()) {
            check.refuse(&path.key("reach").index(other), "expected the address of a host on the segment");
        }
        topologies.insert(network, Topology { interface, prefix_length, reach });
    }
    topologies
}

/// The kernel's rules for names of interfaces. Only alternative names are longer than 15 bytes.
fn refuse_interface(name: &str) -> Option<String> {
    let bad = name.len() > 127
        || matches!(name, "." | "..")
        || name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
    bad.then(|| {
        format!(
            "\"{}\" is not a valid name of an interface (1 to 127 characters without / and :)",
            crate::location::shortened(name)
        )
    })
}

fn resolve_members(
    raw: BTreeMap<String, RawMember>,
    context: &Context<'_>,
    check: &mut Checker<'_>,
) -> BTreeMap<String, u32> {
    let mut weights = BTreeMap::new();
    for (name, raw) in raw {
        let path = KeyPath::keys(["member", &name]);
        if !context.knows(&name) {
            check.unknown_node(&path, &name, context);
        }
        if raw.weight.is_some_and(|weight| weight > 1_000) {
            check.refuse(&path.key("weight"), "weight must be between 0 (no addresses by assignment) and 1000");
        }
        weights.insert(name, raw.weight.unwrap_or(1));
    }
    weights
}
