//! The node's interfaces, and the addresses that the node itself has there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use super::address;
use super::netlink::{Received, Socket, attribute_list, attributes as attributes_of, number};

const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const IFINFOMSG_BYTES: usize = 16;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_PROP_LIST: u16 = 52;
const IFLA_ALT_IFNAME: u16 = 53;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFF_UP: u32 = 1;
const IFF_LOOPBACK: u32 = 8;
/// It has a carrier.
const IFF_LOWER_UP: u32 = 0x10000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The kernel's index. An interface that is created again under the same name gets a new one.
    pub index: u32,
    pub name: String,
    /// What `ip link` shows as `altname`.
    pub alternative_names: Vec<String>,
    /// The hardware address of an Ethernet interface.
    pub mac: Option<[u8; 6]>,
    /// Up, with a carrier.
    pub up: bool,
    pub loopback: bool,
    /// The kind of a virtual interface, such as `vlan`.
    pub kind: Option<String>,
    /// It is a port of a bridge or bond, which gets its frames.
    pub is_port: bool,
    /// The kernel answers ARP requests there only for the addresses of this interface, and not for local routes
    /// (`arp_ignore`, which kube-proxy and LVS need).
    pub ignores_routes: bool,
    /// The node's own addresses there, with their prefix lengths; managed ones are not included.
    pub own: Vec<(IpAddr, u8)>,
}

impl Interface {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.alternative_names)
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.names().any(|own| own == name)
    }

    pub fn is_among(&self, names: &BTreeSet<String>) -> bool {
        self.names().any(|own| names.contains(own))
    }

    /// It has no segment. Its addresses are reached through the routes that a routing daemon announces.
    pub fn is_routed(&self) -> bool {
        self.loopback || self.kind.as_deref() == Some("dummy")
    }

    /// Whether Linux may answer on this interface for an address that it has on another one. Bridges are
    /// excluded, since they carry the traffic of containers and virtual machines, and interfaces that only
    /// connect such.
    pub fn is_way_in(&self) -> bool {
        let link_local = |address: &IpAddr| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        let has_address = self.own.iter().any(|(own, _)| !link_local(own));
        (self.kind.is_none() || has_address) && !self.loopback && !self.carries_others() && self.mac.is_some()
    }

    /// Whether frames of other machines pass through it.
    pub fn carries_others(&self) -> bool {
        self.is_port || self.kind.as_deref() == Some("bridge")
    }

    /// Selects the source address for a request about `address`: one of the same family, preferably in the
    /// same network.
    pub fn source_for(&self, address: IpAddr) -> Option<IpAddr> {
        let same_family = |own: &&(IpAddr, u8)| own.0.is_ipv4() == address.is_ipv4();
        let near = self.own.iter().filter(same_family).find(|(own, prefix)| share_network(*own, address, *prefix));
        near.or_else(|| self.own.iter().find(same_family)).map(|(own, _)| *own)
    }
}

/// Finds an interface by any of its names.
pub fn by_name<'a>(interfaces: &'a BTreeMap<String, Interface>, name: &str) -> Option<&'a Interface> {
    interfaces.get(name).or_else(|| interfaces.values().find(|interface| interface.has_name(name)))
}

/// Whether the interface with this index acts as an IPv6 router at the moment.
pub fn forwards_ipv6(index: u32) -> bool {
    let Ok(name) = nix::net::if_::if_indextoname(index) else { return false };
    is_set(&format!("/proc/sys/net/ipv6/conf/{}/forwarding", name.to_string_lossy()))
}

fn is_set(setting: &str) -> bool {
    std::fs::read_to_string(setting).is_ok_and(|value| value.trim() != "0")
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.trim_suffix(&[0])).into_owned()
}

/// Whether two addresses have a prefix of this length in common.
pub fn share_network(a: IpAddr, b: IpAddr, prefix_length: u8) -> bool {
    let (a, b, width) = match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (u128::from(a.to_bits()), u128::from(b.to_bits()), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits(), b.to_bits(), 128),
        _ => return false,
    };
    let shift = width - u32::from(prefix_length).min(width);
    a.checked_shr(shift).unwrap_or(0) == b.checked_shr(shift).unwrap_or(0)
}

/// Lists all interfaces by name.
pub fn all(socket: &mut Socket) -> io::Result<BTreeMap<String, Interface>> {
    let mut interfaces = BTreeMap::new();
    for link in socket.dump(RTM_GETLINK, &[0; IFINFOMSG_BYTES])? {
        if let Some(interface) = read_link(&link) {
            interfaces.insert(interface.name.clone(), interface);
        }
    }
    let ignores_arp = |name: &str| is_set(&format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore"));
    let everywhere = ignores_arp("all");
    for interface in interfaces.values_mut() {
        interface.ignores_routes = everywhere || ignores_arp(&interface.name);
    }
    for known in address::dump(socket)? {
        if !known.managed
            && let Some(interface) = interfaces.values_mut().find(|interface| interface.index == known.index)
        {
            interface.own.push((known.address, known.prefix_length));
        }
    }
    Ok(interfaces)
}

/// The index of the interface if a link message reports it as down or without a carrier.
pub(super) fn read_down(link: &Received) -> Option<u32> {
    let index = number(link.payload.get(4..)?)?;
    let flags = number(link.payload.get(8..)?)?;
    (!is_up(flags)).then_some(index)
}

fn is_up(flags: u32) -> bool {
    flags & IFF_UP != 0 && flags & IFF_LOWER_UP != 0
}

fn read_link(link: &Received) -> Option<Interface> {
    if link.kind != RTM_NEWLINK {
        return None;
    }
    let index = number(link.payload.get(4..)?)?;
    let flags = number(link.payload.get(8..)?)?;
    let attributes = link.attributes(IFINFOMSG_BYTES);
    let name = text_of(attributes.get(&IFLA_IFNAME)?);
    let properties = attribute_list(attributes.get(&IFLA_PROP_LIST).copied().unwrap_or_default());
    let mac = attributes.get(&IFLA_ADDRESS).and_then(|bytes| <[u8; 6]>::try_from(*bytes).ok());
    let information = attributes.get(&IFLA_LINKINFO).map(|nested| attributes_of(nested)).unwrap_or_default();
    let text = |kind: u16| information.get(&kind).copied().map(text_of);
    // An interface of a VRF has a master, too, and keeps its frames.
    let is_port = attributes.contains_key(&IFLA_MASTER) && text(IFLA_INFO_SLAVE_KIND).as_deref() != Some("vrf");
    Some(Interface {
        index,
        name,
        alternative_names: properties
            .filter(|(kind, _)| *kind == IFLA_ALT_IFNAME)
            .map(|(_, name)| text_of(name))
            .collect(),
        mac,
        up: is_up(flags),
        loopback: flags & IFF_LOOPBACK != 0,
        kind: text(IFLA_INFO_KIND),
        is_port,
        ignores_routes: false,
        own: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn share_network_compares_prefixes() {
        let share = |a: &str, b: &str, length| share_network(a.parse().unwrap(), b.parse().unwrap(), length);
        assert!(share("10.1.1.1", "10.1.1.200", 24) && !share("10.1.1.1", "10.1.2.1", 24));
        assert!(share("10.1.1.1", "192.0.2.1", 0));
        assert!(share("fd00::1", "fd00::ffff", 64) && !share("fd00::1", "fd00::2", 128));
        assert!(!share("10.1.1.1", "fd00::1", 0));
    }

    #[test]
    fn the_loopback_interface_is_listed() {
        let mut socket = Socket::open(nix::sys::socket::SockProtocol::NetlinkRoute, 0).unwrap();
        let interfaces = all(&mut socket).unwrap();
        assert!(interfaces["lo"].loopback, "{interfaces:?}");
    }
}
