//! Ports that the programs under test open themselves.

use std::net::{IpAddr, SocketAddr};

/// Reserves a port of this address until the process ends: no other program gets it by chance, neither as a free
/// one nor for a connection. The socket is bound and never listens, so a program that asks for this very port can
/// listen there, if it sets `SO_REUSEADDR` as servers do.
pub fn reserve_port(ip: impl Into<IpAddr>) -> SocketAddr {
    let ip = ip.into();
    let socket = if ip.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() };
    let socket = socket.unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(SocketAddr::new(ip, 0)).unwrap();
    let address = socket.local_addr().unwrap();
    std::mem::forget(socket);
    address
}
