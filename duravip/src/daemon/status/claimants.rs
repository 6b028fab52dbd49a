//! Who uses an address in conflict, for the operator. That is often a machine of the cluster itself, on which
//! keepalived still runs.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use duravip_core::MemberId;
use nix::sys::socket::SockProtocol;

use crate::daemon::addresses::watcher::mac_text;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::peers::transport::Contact;
use crate::effects::netlink::Socket;
use crate::effects::probe::probe;
use crate::effects::{interfaces, neighbours};

/// A host that uses an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimant {
    mac: [u8; 6],
    /// The member that it is.
    node: Option<String>,
}

/// The addresses in conflict, and the owners of those that have one.
pub type Contested = BTreeMap<IpAddr, Option<String>>;

/// The hosts that use these addresses beside their owners: `node`, which is this one, or those that answer on
/// the segment.
pub fn claimants(
    node: &str,
    config: &NodeConfig,
    members: &BTreeMap<MemberId, Contact>,
    addresses: &Contested,
) -> BTreeMap<IpAddr, Claimant> {
    if addresses.is_empty() {
        return BTreeMap::new();
    }
    find(node, config, members, addresses).unwrap_or_else(|error| {
        tracing::debug!(%error, "the other hosts of the network cannot be listed");
        BTreeMap::new()
    })
}

fn find(
    node: &str,
    config: &NodeConfig,
    members: &BTreeMap<MemberId, Contact>,
    addresses: &Contested,
) -> io::Result<BTreeMap<IpAddr, Claimant>> {
    let mut socket = Socket::open(SockProtocol::NetlinkRoute, 0)?;
    let interfaces = interfaces::all(&mut socket)?;
    let mut answering = BTreeMap::new();
    for interface in interfaces.values().filter(|interface| interface.is_among(&config.interfaces) && interface.up) {
        let is_there = |address: &&IpAddr| {
            config.attachments.get(address).is_some_and(|attachment| interface.has_name(&attachment.interface))
        };
        answering.extend(probe(interface, &addresses.keys().filter(is_there).copied().collect())?);
    }
    let known = neighbours::all(&mut socket)?;
    let member_with = |mac: [u8; 6]| {
        let has = |contact: &Contact| {
            let endpoint = contact.endpoint.map(|endpoint| endpoint.ip());
            known.iter().any(|(_, host)| host.mac == mac && Some(host.address) == endpoint)
        };
        let member = members.iter().find(|(_, contact)| has(contact));
        member.and_then(|(member, _)| config.names.get(member).cloned())
    };
    let others = answering.into_iter().filter_map(|(address, macs)| {
        let owner = addresses.get(&address)?;
        // The owner answers, too, unless it is this node.
        if owner.as_ref().is_some_and(|owner| owner != node) && macs.len() < 2 {
            return None;
        }
        let mut hosts = macs.into_iter().map(|mac| Claimant { mac, node: member_with(mac) });
        Some((address, hosts.find(|host| host.node.is_none() || host.node != *owner)?))
    });
    let mut found: BTreeMap<IpAddr, Claimant> = others.collect();
    for interface in interfaces.values() {
        let here = interface.own.iter().map(|(own, _)| *own).filter(|own| addresses.contains_key(own));
        let mac = interface.mac.unwrap_or_default();
        found.extend(here.map(|own| (own, Claimant { mac, node: Some(node.to_owned()) })));
    }
    Ok(found)
}

/// What commands show of the host: its hardware address, and the member that it is.
pub fn name_claimant(claimant: Option<&Claimant>) -> (Option<String>, Option<String>) {
    (claimant.map(|claimant| mac_text(claimant.mac)), claimant.and_then(|claimant| claimant.node.clone()))
}
