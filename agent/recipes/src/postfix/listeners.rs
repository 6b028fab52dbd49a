//! Where Postfix should listen. A reload opens and closes ports, but ignores `inet_interfaces` and `inet_protocols`.
//!
//! The files are compared with the sockets and not with the former files, which Postfix may never have loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs as _};

use agent_machine::files;
use agent_machine::sockets::{self, Listener};

use super::config::{Config, words};

/// True if each port that stays has the addresses that it should have.
pub(super) fn can_reload(config: &Config, listeners: &[Listener]) -> bool {
    let mut wanted: BTreeMap<u16, BTreeSet<IpAddr>> = BTreeMap::new();
    for service in config.inet_services() {
        if let Some(port) = port_of(service) {
            wanted.entry(port).or_default().extend(hosts_of(config, service));
        }
    }
    let mut actual: BTreeMap<u16, BTreeSet<IpAddr>> = BTreeMap::new();
    for listener in listeners.iter().filter(|listener| wanted.contains_key(&listener.address.port())) {
        actual.entry(listener.address.port()).or_default().insert(listener.address.ip());
    }
    // If no port stays, nothing shows which settings Postfix was started with.
    actual.is_empty() == wanted.is_empty() && actual.iter().all(|(port, hosts)| wanted.get(port) == Some(hosts))
}

pub(super) fn port_of(service: &str) -> Option<u16> {
    let name = service.rsplit(':').next()?;
    let in_line = |line: &str| {
        let fields: Vec<&str> = line.split('#').next()?.split_whitespace().collect();
        fields.get(1)?.strip_suffix("/tcp").filter(|_| fields.contains(&name))?.parse::<u16>().ok()
    };
    name.parse().ok().or_else(|| files::text("/etc/services").lines().find_map(in_line))
}

pub(super) fn hosts_of(config: &Config, service: &str) -> BTreeSet<IpAddr> {
    let own = service.rsplit_once(':').map(|(host, _)| host).filter(|host| !host.is_empty());
    let has = |protocol: &str| words(config.get("inet_protocols")).any(|word| word == protocol || word == "all");
    let has_ipv6 = has("ipv6") && sockets::has_ipv6();
    let hosts = words(own.unwrap_or(config.get("inet_interfaces"))).flat_map(resolve);
    hosts.filter(|host| if host.is_ipv4() { has("ipv4") } else { has_ipv6 }).collect()
}

fn resolve(host: &str) -> Vec<IpAddr> {
    match host.trim_matches(['[', ']']) {
        "all" => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
        "loopback-only" => sockets::own_addresses().into_iter().filter(IpAddr::is_loopback).collect(),
        host => (host, 0_u16).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_addresses_need_a_restart() {
        let listeners = [Listener { address: "0.0.0.0:25".parse().unwrap(), has_backlog: false }];
        for (change, expected) in [
            ("", true),
            ("587/inet/command = smtpd", true),
            ("inet_interfaces = 127.0.0.1", false),
            ("inet_protocols = ipv6", false),
        ] {
            let text = format!("inet_interfaces = all\ninet_protocols = ipv4\n25/inet/command = smtpd\n{change}");
            assert_eq!(can_reload(&Config::parse(&text), &listeners), expected, "{change}");
        }
    }
}
