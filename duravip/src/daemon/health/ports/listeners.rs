//! Where services of this node accept TCP connections, according to the kernel. A connection from the node itself
//! could not tell a stopped service from a firewall, and needs the address.
//!
//! ```text
//! /proc/net/tcp: NUMBER: ADDRESS:PORT PEER:PORT STATE SENDING:WAITING …, in hexadecimal; listeners come first
//! ```

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const LISTEN: &str = "0A";
/// With more connections waiting, a service counts as hanging. Clients notice that only once its backlog is full.
const MAX_WAITING: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeSet<SocketAddr>);

impl Listeners {
    /// Blocks. A table that cannot be read has no listeners, so it ends no block.
    pub(super) fn read() -> Self {
        let mut accepting = BTreeSet::new();
        for table in ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().flat_map(File::open) {
            let lines = BufReader::new(table).lines().skip(1).map_while(Result::ok);
            let listeners = lines.map_while(|line| parse_listener(&line));
            accepting.extend(listeners.filter(|(_, waiting)| *waiting <= MAX_WAITING).map(|(endpoint, _)| endpoint));
        }
        Self(accepting)
    }

    /// A listener for all IPv6 addresses takes IPv4, too, by default.
    pub(super) fn accept(&self, ip: IpAddr, port: u16) -> bool {
        self.has(ip, port)
            || self.has(Ipv6Addr::UNSPECIFIED, port)
            || ip.is_ipv4() && self.has(Ipv4Addr::UNSPECIFIED, port)
    }

    fn has(&self, ip: impl Into<IpAddr>, port: u16) -> bool {
        self.0.contains(&SocketAddr::new(ip.into(), port))
    }
}

/// Returns the endpoint, and the number of connections that wait there.
fn parse_listener(line: &str) -> Option<(SocketAddr, u32)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTEN, queues, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    let endpoint = SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?);
    Some((endpoint, u32::from_str_radix(queues.split_once(':')?.1, 16).ok()?))
}

/// The kernel prints each four bytes as a number in its own byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..text.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(text.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => Some(v4.into()),
        Err(bytes) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn hanging_service_accepts_nothing() {
        let service = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = service.local_addr().unwrap();
        lab::eventually("the listener", || Listeners::read().accept(endpoint.ip(), endpoint.port()).then_some(()));
        assert!(!Listeners::read().accept([192, 0, 2, 1].into(), endpoint.port()));
        let _clients: Vec<TcpStream> = (0..=MAX_WAITING).map(|_| TcpStream::connect(endpoint).unwrap()).collect();
        lab::eventually("the queue", || (!Listeners::read().accept(endpoint.ip(), endpoint.port())).then_some(()));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn ipv6_listener_is_parsed() {
        let line = "0: B80D0120000000000000000001000000:0050 0:0000 0A 00000000:00000011 00:00000000";
        assert_eq!(parse_listener(line), Some(("[2001:db8::1]:80".parse().unwrap(), 17)));
    }
}
