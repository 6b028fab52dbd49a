//! Where processes listen. So a probe needs no setting for the service's ports, and never reaches another program.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ec_daemon::os::sockets::{tcp_listeners, udp_listeners};

use super::processes::{self, Process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    pub address: SocketAddr,
    /// Clients wait to be accepted.
    pub has_backlog: bool,
}

/// Only root sees the sockets of other users' processes.
pub fn are_visible() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Those on the loopback interface first, then by port.
pub fn tcp(processes: &[Process]) -> Vec<Listener> {
    owned(tcp_listeners().map(|socket| (socket.inode, Listener::new(socket.local_address, socket.rx_queue))), processes)
}

/// The TCP ports on which these units listen.
pub fn ports_of_units(units: &[String]) -> BTreeSet<u16> {
    tcp(&processes::of_units(units)).iter().map(|listener| listener.address.port()).collect()
}

pub fn udp(processes: &[Process]) -> Vec<Listener> {
    owned(udp_listeners().map(|socket| (socket.inode, Listener::new(socket.local_address, socket.rx_queue))), processes)
}

/// The paths of all Unix sockets. procfs would cut a path at a blank.
pub fn unix_paths() -> io::Result<Vec<String>> {
    let table = std::fs::read_to_string("/proc/self/net/unix")?;
    // No field before the path has a slash.
    Ok(table.lines().filter_map(|line| line.find('/').map(|at| line[at..].to_owned())).collect())
}

pub fn has_ipv6() -> bool {
    Path::new("/proc/net/tcp6").exists()
}

/// Selects the listeners whose inode one of the processes has open.
fn owned(listeners: impl Iterator<Item = (u64, Listener)>, processes: &[Process]) -> Vec<Listener> {
    // Children inherit their listeners, and have a descriptor for each client.
    let parents = processes.iter().filter(|process| !process.is_child_of(processes));
    let inodes: BTreeSet<u64> = parents.flat_map(Process::socket_inodes).collect();
    let mut found: Vec<Listener> =
        listeners.filter(|(inode, _)| inodes.contains(inode)).map(|(_, listener)| listener).collect();
    found.sort_by_key(|listener| {
        let host = listener.address.ip();
        (!host.is_loopback() && !host.is_unspecified(), listener.address.port(), host)
    });
    found.dedup();
    found
}

/// The addresses of this machine's interfaces.
pub fn own_addresses() -> Vec<IpAddr> {
    let mut found = Vec::new();
    for address in nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address) {
        found.extend(address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip())));
        found.extend(address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())));
    }
    found
}

impl Listener {
    fn new(address: SocketAddr, queued: u32) -> Self {
        Self { address: SocketAddr::new(address.ip().to_canonical(), address.port()), has_backlog: queued > 0 }
    }

    /// Where to connect. `None` for a virtual address that another machine has now.
    pub fn reachable(&self) -> Option<SocketAddr> {
        let host = match self.address.ip() {
            IpAddr::V4(host) if host.is_unspecified() => IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
            IpAddr::V6(host) if host.is_unspecified() => IpAddr::V6(std::net::Ipv6Addr::LOCALHOST),
            IpAddr::V6(host) if host.is_unicast_link_local() => return None,
            host => host,
        };
        let is_here = (host.is_ipv4() && host.is_loopback()) || own_addresses().contains(&host);
        is_here.then(|| SocketAddr::new(host, self.address.port()))
    }
}
