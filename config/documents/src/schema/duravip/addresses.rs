//! Resolves the addresses of `duravip.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::follow::Follows;
use super::raw::RawVip;
use super::{Duravip, MAX_VIPS, Placement, Vip};
use crate::hint;
use crate::location::{KeyPath, quoted_key, shortened};
use crate::schema::values::{Address, Host, Network};
use crate::schema::{Checker, Context};
use ec_wire::names;

/// Every member connects to each port of an address.
const MAX_PORTS: usize = 16;

/// What addresses refer to in the rest of their document.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct References {
    networks: BTreeSet<Network>,
    checks: BTreeSet<String>,
    hooks: BTreeSet<String>,
}

impl References {
    pub(super) fn of(document: &Duravip) -> Self {
        Self {
            networks: document.topologies.keys().copied().collect(),
            checks: document.checks.keys().cloned().collect(),
            hooks: document.hooks.keys().cloned().collect(),
        }
    }

    fn network_of(&self, address: IpAddr) -> Option<Network> {
        let containing = self.networks.iter().copied().filter(|network| network.contains(address));
        containing.max_by_key(|network| network.prefix_length())
    }
}

pub(super) fn by_address(raw: Option<BTreeMap<Address, RawVip>>) -> BTreeMap<IpAddr, RawVip> {
    raw.unwrap_or_default().into_iter().map(|(address, vip)| (address.0, vip)).collect()
}

/// Resolves addresses, which may be a part of the document's: `follows` has all of them.
pub(super) fn resolve(
    raw: &BTreeMap<IpAddr, RawVip>,
    follows: &Follows<'_>,
    references: &References,
    context: &Context<'_>,
    check: &mut Checker<'_>,
) -> BTreeMap<IpAddr, Vip> {
    if raw.len() > MAX_VIPS {
        check.refuse(&KeyPath::keys(["vip"]), format!("{} addresses are more than the limit of {MAX_VIPS}", raw.len()));
    }
    // A node's own address must never be managed: releasing it would disconnect the node.
    let own: BTreeMap<IpAddr, &str> = context
        .cluster
        .nodes
        .values()
        .filter_map(|node| match node.address {
            Some(Host::Ip(ip)) => Some((ip, node.name.as_str())),
            _ => None,
        })
        .collect();
    let mut vips = BTreeMap::new();
    for (address, written) in raw {
        let path = KeyPath::keys(["vip", &address.to_string()]);
        check_address(*address, &own, &path, check);
        let topology = references.network_of(*address);
        if topology.is_none() {
            let message = format!("{address} is in no topology");
            check.refuse_with_hint(&path, message, "a [topology.\"NETWORK\"] sets the interface that carries it");
        }
        check_lists(written, references, &path, check);
        let placement = resolve_placement(*address, written, follows, &path, context, check);
        // The mistake above makes the caller discard the result.
        let Some(topology) = topology else { continue };
        vips.insert(
            *address,
            Vip {
                address: *address,
                name: written.name.clone(),
                topology,
                placement,
                services: written.services.iter().flatten().cloned().collect(),
                checks: written.checks.iter().flatten().cloned().collect(),
                labels: written.labels.iter().flatten().cloned().collect(),
                hooks: written.hooks.iter().flatten().cloned().collect(),
                ports: written.ports.iter().flatten().copied().collect(),
            },
        );
    }
    vips
}

fn check_address(address: IpAddr, own: &BTreeMap<IpAddr, &str>, path: &KeyPath, check: &mut Checker<'_>) {
    if let Some(node) = own.get(&address) {
        check.refuse(path, format!("{address} is the node {node}'s own address, which cannot be a virtual address"));
    }
    let broadcast = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    let mapped = matches!(address, IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some());
    if address.is_unspecified() || address.is_multicast() || broadcast || mapped {
        check.refuse(path, format!("{address} is not an address that a node can own"));
    }
}

fn check_lists(raw: &RawVip, references: &References, path: &KeyPath, check: &mut Checker<'_>) {
    if raw.name.as_deref().is_some_and(|name| names::item_name_error(name).is_some() || name.parse::<IpAddr>().is_ok())
    {
        check.refuse(&path.key("name"), "a name has letters, digits and - _ . and is not an address");
    }
    check_names(raw.checks.as_deref(), "check", &references.checks, &path.key("checks"), check);
    check_names(raw.hooks.as_deref(), "hooks", &references.hooks, &path.key("hooks"), check);
    check_ports(raw.ports.as_deref().unwrap_or_default(), &path.key("ports"), check);
}

fn check_ports(ports: &[u16], path: &KeyPath, check: &mut Checker<'_>) {
    if let Some(index) = ports.iter().position(|port| *port == 0) {
        check.refuse(&path.index(index), "a port must be between 1 and 65535");
    }
    if ports.len() > MAX_PORTS {
        check.refuse(path, format!("{} ports are more than the limit of {MAX_PORTS}", ports.len()));
    }
}

/// Refuses the names that `table` does not have.
fn check_names(
    names: Option<&[String]>,
    table: &str,
    known: &BTreeSet<String>,
    path: &KeyPath,
    check: &mut Checker<'_>,
) {
    for (index, name) in names.into_iter().flatten().enumerate() {
        if known.contains(name) {
            continue;
        }
        let path = path.index(index);
        let message = format!("there is no [{table}.{}]", quoted_key(&shortened(name)));
        match hint::nearest(name, known.iter().map(String::as_str)) {
            Some(near) => check.refuse_with_hint(&path, message, format!("did you mean \"{near}\"?")),
            None => check.refuse(&path, message),
        }
    }
}

fn resolve_placement(
    address: IpAddr,
    raw: &RawVip,
    follows: &Follows<'_>,
    path: &KeyPath,
    context: &Context<'_>,
    check: &mut Checker<'_>,
) -> Placement {
    if let Some(preference) = &raw.preference {
        check_preference(preference, &path.key("preference"), context, check);
    }
    let Some(target) = &raw.follow else {
        return raw.preference.clone().map_or(Placement::Elected, Placement::Preferred);
    };
    if raw.preference.is_some() {
        let message = "an address that follows another cannot have a preference of its own";
        check.refuse_with_hint(&path.key("preference"), message, "set it for the address that this one follows");
    }
    match follows.leader_of(address) {
        Ok(leader) => Placement::Follows(leader),
        Err(error) => {
            let reason = error.to_string();
            // The search compares all names, so it is not made for each address of a long chain.
            let is_known = follows.by_name().contains_key(target.as_str());
            match if is_known { None } else { hint::nearest(target, follows.by_name().keys().copied()) } {
                Some(near) => check.refuse_with_hint(&path.key("follow"), reason, format!("did you mean \"{near}\"?")),
                None => check.refuse(&path.key("follow"), reason),
            }
            Placement::Elected
        }
    }
}

fn check_preference(node: &str, path: &KeyPath, context: &Context<'_>, check: &mut Checker<'_>) {
    if !context.knows(node) {
        check.unknown_node(path, node, context);
    } else if context.cluster.nodes.get(node).is_some_and(|node| node.witness) {
        check.refuse(path, format!("{node} is a witness and never owns an address"));
    } else if context.cluster.nodes.get(node).is_some_and(|node| !node.duravip) {
        check.refuse(path, format!("{node} has duravip = false in global/cluster.toml and never owns an address"));
    } else if context.is_foreign(node) {
        // No error, or a subcluster could not begin as the copy of another one.
        let message = format!("{node} belongs to another subcluster: the preference has no effect");
        check.note_about_unknown(path, message, format!("name a node of {}", context.subcluster));
    }
}
