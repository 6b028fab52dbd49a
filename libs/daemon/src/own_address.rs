//! The addresses of this machine, for its `address` in `cluster.toml`.
//!
//! A server sees only where a connection comes from, which may be a load balancer. So the machine says at its enrolment
//! which address it has, and notices itself when it no longer has it.
//!
//! Non-goals: host names. They follow the machine through DNS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ec_wire::ServerUrl;
use ec_wire::symptoms::Symptom;
use futures::future::join_all;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tokio::net::{UdpSocket, lookup_host};

use crate::proxy::{self, Proxy};

/// In a request to enrol: the result of [`towards`].
pub const X_NODE_ADDRESSES: &str = "x-node-addresses";
/// The code of the symptom. Its subject is the address.
pub const OUTDATED: &str = "address-outdated";

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The addresses that a message names. A machine may have thousands.
const NAMED: usize = 4;

/// The addresses from which this machine would connect to these servers, with commas. Sends nothing to them.
pub async fn towards(servers: &[ServerUrl]) -> String {
    if let Some(proxy) = proxy::current() {
        return behind(&proxy).await.to_string();
    }
    let mut sources = Vec::new();
    for destination in join_all(servers.iter().map(resolve)).await.into_iter().flatten() {
        if let Some(source) = source_for(destination).await.map(|source| source.to_string())
            && !sources.contains(&source)
        {
            sources.push(source);
        }
    }
    sources.join(",")
}

/// Returns the address from which this machine connects to its proxy, or the [`primary`] one if the proxy is local.
/// There is always one, because a server would otherwise take the proxy's address for the node's.
async fn behind(proxy: &Proxy) -> IpAddr {
    for destination in lookup(proxy.authority()).await {
        if let Some(source) = source_for(destination).await.filter(is_for_others) {
            return source;
        }
    }
    primary().unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the address at which others most likely reach this machine: the first one of the interface with the default
/// route, or else of any interface that works. IPv4 is preferred.
pub fn primary() -> Option<IpAddr> {
    let routed = default_interface();
    let mut candidates = Vec::new();
    for interface in nix::ifaddrs::getifaddrs().ok()? {
        let Some(ip) = interface.address.as_ref().and_then(ip_of).filter(is_for_others) else { continue };
        if interface.flags.contains(InterfaceFlags::IFF_RUNNING) {
            let lacks_route = routed.as_ref() != Some(&interface.interface_name);
            let is_on_loopback = interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
            let rank = (lacks_route, is_on_loopback, ip.is_ipv6());
            candidates.push((rank, ip));
        }
    }
    candidates.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, ip)| ip)
}

/// The kernel lists the route with the lowest metric first.
fn default_interface() -> Option<String> {
    let tables = ["/proc/net/route", "/proc/net/ipv6_route"].map(std::fs::read_to_string);
    for route in tables.iter().flatten().flat_map(|table| table.lines()) {
        match route.split_whitespace().collect::<Vec<_>>()[..] {
            // IPv4 has the mask in the eighth column.
            [interface, _, _, _, _, _, _, "00000000", _, _, _] => return Some(interface.to_owned()),
            // IPv6 has the prefix length in the second column. Its default route on `lo` rejects all packets.
            [_, "00", .., interface] if interface != "lo" => return Some(interface.to_owned()),
            _ => {}
        }
    }
    None
}

/// Whether other machines can use this address.
pub(crate) fn is_for_others(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

/// Returns no address if the lookup fails or times out.
pub async fn resolve(server: &ServerUrl) -> Vec<SocketAddr> {
    lookup(&server.authority()).await
}

async fn lookup(authority: &str) -> Vec<SocketAddr> {
    match tokio::time::timeout(LOOKUP_TIMEOUT, lookup_host(authority)).await {
        Ok(Ok(found)) => found.collect(),
        _ => Vec::new(),
    }
}

/// Returns the address from which this machine would connect. Connecting a datagram socket only chooses a route.
pub async fn source_for(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(destination).await.ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

/// A symptom if no interface of this machine has the address that `cluster.toml` gives it. Blocks.
pub fn check(address: IpAddr) -> Option<Symptom> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let own: Vec<IpAddr> = interfaces.filter_map(|interface| ip_of(&interface.address?)).collect();
    judge(address, &own)
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
}

fn judge(address: IpAddr, own: &[IpAddr]) -> Option<Symptom> {
    let address = address.to_canonical();
    if address.is_loopback() || own.contains(&address) {
        return None;
    }
    let alike = own.iter().filter(|own| own.is_ipv4() == address.is_ipv4() && !own.is_loopback());
    let named: Vec<String> = alike.take(NAMED).map(ToString::to_string).collect();
    let instead = if named.is_empty() { String::new() } else { format!("; it has {}", named.join(", ")) };
    let message = format!("the machine does not have its address {address} of global/cluster.toml{instead}");
    Some(Symptom::new(OUTDATED, address.to_string(), message))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_missing_address_is_outdated() {
        let own = ["127.0.0.1", "10.0.0.7", "fe80::1"].map(|address| address.parse::<IpAddr>().unwrap());
        let message = |address: &str| judge(address.parse().unwrap(), &own).map(|symptom| symptom.message);
        assert_eq!(message("10.0.0.7"), None);
        assert_eq!(message("127.0.0.9"), None);
        let expected = "the machine does not have its address 10.0.0.4 of global/cluster.toml; it has 10.0.0.7";
        assert_eq!(message("10.0.0.4").as_deref(), Some(expected));
    }

    #[tokio::test]
    async fn each_source_address_is_named_once() {
        let servers = ["127.0.0.1:1", "127.0.0.1:2"].map(|server| server.parse::<ServerUrl>().unwrap());
        assert_eq!(towards(&servers).await, "127.0.0.1");
    }
}
