//! Where services of this node accept TCP connections, according to the kernel. A connection from the node itself
//! could not tell a stopped service from a firewall, and needs the address.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ec_daemon::os::sockets::tcp_listeners;

/// With more connections waiting, a service counts as hanging. Clients notice that only once its backlog is full.
const MAX_WAITING: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeSet<SocketAddr>);

impl Listeners {
    /// Blocks. A table that cannot be read has no listeners, so it ends no block.
    pub(super) fn read() -> Self {
        let accepting = tcp_listeners().filter(|socket| socket.rx_queue <= MAX_WAITING);
        let endpoints = accepting.map(|socket| socket.local_address);
        Self(endpoints.map(|endpoint| SocketAddr::new(endpoint.ip().to_canonical(), endpoint.port())).collect())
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
}
