//! Where processes listen. So a probe needs no setting for the service's ports, and never reaches another program.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use super::files;
use super::processes::{self, Process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) address: SocketAddr,
    /// Clients wait to be accepted.
    pub(crate) has_backlog: bool,
}

/// Only root sees the sockets of other users' processes.
pub(crate) fn are_visible() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Those on the loopback interface first, then by port.
pub(crate) fn tcp(processes: &[Process]) -> Vec<Listener> {
    // The kernel lists the listeners before the connections, which can be very many.
    let listening = |table: &'static str| rows(table).take_while(|row| row.state == "0A");
    owned(listening("tcp").chain(listening("tcp6")), processes)
}

/// The TCP ports on which these units listen.
pub(crate) fn ports_of_units(units: &[String]) -> BTreeSet<u16> {
    tcp(&processes::of_units(units)).iter().map(|listener| listener.address.port()).collect()
}

pub(crate) fn udp(processes: &[Process]) -> Vec<Listener> {
    owned(rows("udp").chain(rows("udp6")).filter(|row| row.state == "07"), processes)
}

struct Row {
    listener: Listener,
    state: String,
    /// What the link of a descriptor leads to.
    link: String,
}

fn rows(table: &'static str) -> impl Iterator<Item = Row> {
    let file = File::open(format!("/proc/net/{table}")).into_iter();
    file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok)).filter_map(|line| parse(&line))
}

fn parse(line: &str) -> Option<Row> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (host, port) = fields.get(1)?.split_once(':')?;
    // The address is printed in words of 32 bits, each in the machine's byte order.
    let mut bytes: Vec<u8> = Vec::new();
    for start in (0..host.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(host.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let host = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(short) => IpAddr::from(short),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?),
    };
    let address = SocketAddr::new(host.to_canonical(), u16::from_str_radix(port, 16).ok()?);
    let listener = Listener { address, has_backlog: !fields.get(4)?.ends_with(":00000000") };
    Some(Row { listener, state: fields[3].to_owned(), link: format!("socket:[{}]", fields.get(9)?) })
}

fn owned(rows: impl Iterator<Item = Row>, processes: &[Process]) -> Vec<Listener> {
    // Children inherit their listeners, and have a descriptor for each client.
    let parents = processes.iter().filter(|process| !process.is_child_of(processes));
    let descriptors = parents.flat_map(|process| files::entries(format!("/proc/{}/fd", process.id)));
    let links: BTreeSet<String> =
        descriptors.filter_map(|path| path.read_link().ok()).map(|link| link.display().to_string()).collect();
    let mut found: Vec<Listener> = rows.filter(|row| links.contains(&row.link)).map(|row| row.listener).collect();
    found.sort_by_key(|listener| {
        let host = listener.address.ip();
        (!host.is_loopback() && !host.is_unspecified(), listener.address.port(), host)
    });
    found.dedup();
    found
}

/// The addresses of this machine's interfaces.
pub(crate) fn own_addresses() -> Vec<IpAddr> {
    let mut found = Vec::new();
    for address in nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address) {
        found.extend(address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip())));
        found.extend(address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())));
    }
    found
}

impl Listener {
    /// Where to connect. `None` for a virtual address that another machine has now.
    pub(crate) fn reachable(&self) -> Option<SocketAddr> {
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
