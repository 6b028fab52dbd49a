//! Routes. Host routes of type `local` carry addresses: Linux answers ARP requests for any address in the
//! table `local`, whether an interface has it or not, and the cost does not grow with their number. IPv4
//! only: neighbour discovery consults the interface's own addresses.
//!
//! Routes to whole networks let a node reply that has no address of its own there.

use std::io;
use std::net::IpAddr;

use super::address::{METRIC, PROTOCOL, family, from_octets, longest_prefix, octets};
use super::interfaces::share_network;
use super::netlink::{Batch, CREATE, EXCLUSIVE, REQUEST, Received, Socket, number};

const RTM_NEWROUTE: u16 = 24;
pub(super) const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;
const RTMSG_BYTES: usize = 12;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_PRIORITY: u16 = 6;
/// Asks for the route that matches, not for the path of a packet.
const RTM_F_FIB_MATCH: u32 = 0x2000;
const TABLE_LOCAL: u8 = 255;
const TABLE_MAIN: u8 = 254;
const SCOPE_HOST: u8 = 254;
const SCOPE_LINK: u8 = 253;
const TYPE_UNICAST: u8 = 1;
const TYPE_LOCAL: u8 = 2;

/// A route added by this program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagedRoute {
    pub index: u32,
    pub address: IpAddr,
}

/// A network that is reached through an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkRoute {
    pub index: u32,
    /// Its first address.
    pub network: IpAddr,
    pub prefix_length: u8,
}

impl NetworkRoute {
    /// The route to the network that an address belongs to.
    pub fn of(index: u32, address: IpAddr, prefix_length: u8) -> Self {
        let mut bytes = octets(address);
        for (number, byte) in bytes.iter_mut().enumerate() {
            let bits = u32::from(prefix_length).saturating_sub(number as u32 * 8).min(8);
            *byte &= 0xFF_u8.checked_shl(8 - bits).unwrap_or(0);
        }
        Self { index, network: from_octets(&bytes).unwrap_or(address), prefix_length }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        share_network(self.network, address, self.prefix_length)
    }

    fn write(&self, batch: &mut Batch, kind: u16, flags: u16) {
        let scope = if self.network.is_ipv4() { SCOPE_LINK } else { 0 };
        let header =
            [family(self.network), self.prefix_length, 0, 0, TABLE_MAIN, PROTOCOL, scope, TYPE_UNICAST, 0, 0, 0, 0];
        let mut message = batch.message(kind, REQUEST | flags, &header);
        message.put(RTA_DST, &octets(self.network)).number(RTA_OIF, self.index).number(RTA_PRIORITY, METRIC);
    }

    /// Appends a request to add the route; it fails if the route exists.
    pub fn add(&self, batch: &mut Batch) {
        self.write(batch, RTM_NEWROUTE, CREATE | EXCLUSIVE);
    }

    /// Appends a request to remove the route.
    pub fn remove(&self, batch: &mut Batch) {
        self.write(batch, RTM_DELROUTE, 0);
    }
}

/// Lists the routes to networks and gateways, each with whether this program added it. A default route
/// contains all addresses of its family.
pub fn dump_networks(socket: &mut Socket) -> io::Result<Vec<(NetworkRoute, bool)>> {
    let read = |message: &Received| {
        let header = message.payload.get(..RTMSG_BYTES)?;
        (header[7] == TYPE_UNICAST).then_some(())?;
        let attributes = message.attributes(RTMSG_BYTES);
        let any: IpAddr = match i32::from(header[0]) {
            libc::AF_INET => [0, 0, 0, 0].into(),
            libc::AF_INET6 => [0_u16; 8].into(),
            _ => return None,
        };
        let network = attributes.get(&RTA_DST).map_or(Some(any), |bytes| from_octets(bytes))?;
        // Without an interface it has several next hops.
        let index = attributes.get(&RTA_OIF).and_then(|value| number(value)).unwrap_or(0);
        Some((NetworkRoute { index, network, prefix_length: header[1] }, header[5] == PROTOCOL))
    };
    Ok(socket.dump(RTM_GETROUTE, &[0; RTMSG_BYTES])?.iter().filter_map(read).collect())
}

fn header(address: IpAddr) -> [u8; RTMSG_BYTES] {
    let length = if address.is_ipv4() { 32 } else { 128 };
    [family(address), length, 0, 0, TABLE_LOCAL, PROTOCOL, SCOPE_HOST, TYPE_LOCAL, 0, 0, 0, 0]
}

/// Appends a request to add a route.
pub fn add(batch: &mut Batch, index: u32, address: IpAddr) {
    let mut message = batch.message(RTM_NEWROUTE, REQUEST | CREATE | EXCLUSIVE, &header(address));
    message.put(RTA_DST, &octets(address)).number(RTA_OIF, index);
}

/// Appends a request to remove a route. Routes of another protocol do not match, and stay.
pub fn remove(batch: &mut Batch, index: u32, address: IpAddr) {
    let mut message = batch.message(RTM_DELROUTE, REQUEST, &header(address));
    message.put(RTA_DST, &octets(address)).number(RTA_OIF, index);
}

/// Whether the kernel has the local route of an address on this interface, and so accepts packets for it.
pub fn is_local(socket: &mut Socket, index: u32, address: IpAddr) -> bool {
    let mut header = vec![family(address), longest_prefix(address), 0, 0, 0, 0, 0, 0];
    header.extend(RTM_F_FIB_MATCH.to_ne_bytes());
    let mut request = Batch::default();
    request.message(RTM_GETROUTE, REQUEST, &header).put(RTA_DST, &octets(address)).number(RTA_OIF, index);
    // Without a matching route the answer is an error.
    socket.query(request).is_ok_and(|route| route.payload.get(7) == Some(&TYPE_LOCAL))
}

/// Lists the routes added by this program.
pub fn dump(socket: &mut Socket) -> io::Result<Vec<ManagedRoute>> {
    let mut filter = [0; RTMSG_BYTES];
    filter[0] = libc::AF_INET as u8;
    filter[4] = TABLE_LOCAL;
    Ok(socket.dump(RTM_GETROUTE, &filter)?.iter().filter_map(read).collect())
}

/// Parses a route message of a dump or an event; `None` for routes of others.
pub fn read(message: &Received) -> Option<ManagedRoute> {
    let header = message.payload.get(..RTMSG_BYTES)?;
    let managed = header[4] == TABLE_LOCAL && header[5] == PROTOCOL && header[7] == TYPE_LOCAL;
    managed.then_some(())?;
    let attributes = message.attributes(RTMSG_BYTES);
    let address = from_octets(attributes.get(&RTA_DST)?)?;
    Some(ManagedRoute { index: attributes.get(&RTA_OIF).and_then(|value| number(value))?, address })
}
