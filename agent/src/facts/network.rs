//! The facts about interfaces, addresses and default routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use config_plan::templates::facts::{interface_key, is_known, is_word};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use serde_json::{Value, json};

use super::{Facts, facts_of, read};

/// Such interfaces come and go with containers and virtual machines. They count only if they have an IPv4 address.
const TRANSIENT: [&str; 5] = ["veth", "vnet", "tap", "cali", "lxc"];
/// In the flags of an IPv6 address.
const TEMPORARY: u32 = 1;

#[derive(Default)]
struct Interface {
    /// The facts of the interface that its default address repeats.
    link: Facts,
    is_active: bool,
    ipv4: Vec<Value>,
    ipv6: Vec<Value>,
}

pub(super) fn gather(virtual_addresses: &BTreeSet<IpAddr>) -> Facts {
    let interfaces = interfaces(virtual_addresses);
    let all = |family: fn(&Interface) -> &Vec<Value>| {
        let addresses = interfaces.values().flat_map(family).filter_map(|entry| entry["address"].as_str());
        addresses.filter(|address| !address.starts_with("127.") && *address != "::1").collect::<Vec<_>>()
    };
    let default = |route: Option<(String, IpAddr)>| {
        route.and_then(|(name, gateway)| default_address(&name, interfaces.get(&name)?, gateway))
    };
    let mut facts = facts_of(json!({
        "interfaces": interfaces.keys().collect::<Vec<_>>(),
        "all_ipv4_addresses": all(|interface| &interface.ipv4),
        "all_ipv6_addresses": all(|interface| &interface.ipv6),
        "default_ipv4": default(ipv4_route()).unwrap_or_default(),
        "default_ipv6": default(ipv6_route()).unwrap_or_default(),
    }));
    for (name, Interface { mut link, is_active, ipv4, ipv6 }) in interfaces {
        link.extend(facts_of(json!({
            "device": name,
            "active": is_active,
            "ipv4": ipv4.first(),
            "ipv4_secondaries": ipv4.get(1..).filter(|rest| !rest.is_empty()),
            "ipv6": Some(ipv6).filter(|all| !all.is_empty()),
        })));
        facts.insert(interface_key(&name), link.into());
    }
    facts
}

fn interfaces(virtual_addresses: &BTreeSet<IpAddr>) -> BTreeMap<String, Interface> {
    let mut all: BTreeMap<String, Interface> = BTreeMap::new();
    let is_own = |(address, _): &(IpAddr, Value)| !virtual_addresses.contains(address);
    for entry in getifaddrs().into_iter().flatten() {
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let interface = all.entry(name.to_owned()).or_default();
        interface.is_active = entry.flags.contains(InterfaceFlags::IFF_RUNNING);
        interface.ipv4.extend(ipv4_address(&entry).filter(is_own).map(|(_, facts)| facts));
        if let Some(link) = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr) {
            let is_loopback = entry.flags.contains(InterfaceFlags::IFF_LOOPBACK);
            interface.link = facts_of(json!({
                "macaddress": (!is_loopback).then(|| link.to_string()),
                "mtu": read(&format!("/sys/class/net/{name}/mtu")).trim().parse::<u32>().ok(),
                "type": if is_loopback { "loopback" } else { "ether" },
            }));
        }
    }
    for row in rows("/proc/net/if_inet6", 6) {
        all.entry(row[5].clone()).or_default().ipv6.extend(ipv6_address(&row).filter(is_own).map(|(_, facts)| facts));
    }
    all.retain(|name, interface| {
        interface.ipv6.sort_by_key(|entry| (entry["scope"].to_string(), entry["address"].to_string()));
        let is_transient = interface.ipv4.is_empty() && TRANSIENT.iter().any(|start| name.starts_with(start));
        is_word(name) && !is_known(&interface_key(name)) && !is_transient
    });
    all
}

fn ipv4_address(entry: &InterfaceAddress) -> Option<(IpAddr, Value)> {
    let ip = |address: &Option<SockaddrStorage>| Some(address.as_ref()?.as_sockaddr_in()?.ip());
    let (address, netmask) = (ip(&entry.address)?, ip(&entry.netmask)?);
    let broadcast = ip(&entry.broadcast).filter(|broadcast| *broadcast != address && !broadcast.is_unspecified());
    let facts = json!({
        "address": address,
        "broadcast": broadcast.map(|broadcast| broadcast.to_string()).unwrap_or_default(),
        "netmask": netmask,
        "network": address & netmask,
        "prefix": netmask.to_bits().count_ones().to_string(),
    });
    Some((address.into(), facts))
}

/// A row has the address, the index of the interface, the prefix length, the scope and the flags.
fn ipv6_address(row: &[String]) -> Option<(IpAddr, Value)> {
    let address = ipv6(&row[0])?;
    let scope = match number(&row[3])? {
        0x10 => "host",
        0x20 => "link",
        0x40 => "site",
        _ => "global",
    };
    let facts = json!({ "address": address, "prefix": number(&row[2])?.to_string(), "scope": scope });
    (number(&row[4])? & TEMPORARY == 0).then_some((address, facts))
}

fn default_address(name: &str, interface: &Interface, gateway: IpAddr) -> Option<Facts> {
    let addresses = if gateway.is_ipv4() { &interface.ipv4 } else { &interface.ipv6 };
    let mut facts = facts_of(addresses.first()?.clone());
    facts.extend(interface.link.clone());
    facts.extend(facts_of(json!({
        "interface": name,
        "alias": gateway.is_ipv4().then_some(name),
        "gateway": (!gateway.is_unspecified()).then_some(gateway),
    })));
    Some(facts)
}

/// The interface and the gateway of the default route with the lowest metric.
///
/// Many kernels print a metric of 2^31 or more as a negative number. procfs would then refuse the whole table.
fn ipv4_route() -> Option<(String, IpAddr)> {
    let routes = rows("/proc/net/route", 8).into_iter().filter(|row| number(&row[7]) == Some(0));
    let row = routes.min_by_key(|row| row[6].parse::<u32>().ok())?;
    Some((row[0].clone(), Ipv4Addr::from(number(&row[2])?.to_ne_bytes()).into()))
}

fn ipv6_route() -> Option<(String, IpAddr)> {
    let routes = rows("/proc/net/ipv6_route", 10).into_iter().filter(|row| row[1] == "00" && row[9] != "lo");
    let row = routes.min_by_key(|row| number(&row[5]))?;
    Some((row[9].clone(), ipv6(&row[4])?))
}

/// The lines of a table of the kernel that have at least these columns.
fn rows(path: &str, columns: usize) -> Vec<Vec<String>> {
    let row = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    read(path).lines().map(row).filter(|row| row.len() >= columns).collect()
}

fn number(hexadecimal: &str) -> Option<u32> {
    u32::from_str_radix(hexadecimal, 16).ok()
}

fn ipv6(hexadecimal: &str) -> Option<IpAddr> {
    Some(Ipv6Addr::from_bits(u128::from_str_radix(hexadecimal, 16).ok()?).into())
}
