//! The address filters of the collection `ansible.utils`. What is no address gives `false`, and drops out of a list.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use minijinja::Value;

use super::super::super::addresses::{ipmath, ipsubnet, moved, nth};
use super::super::python::{Result, error, is_list, items, list, none, text, try_list};
use super::{Call, Entry};

/// What IANA lists as not globally reachable.
const PRIVATE: &str = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 \
    192.0.2.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 ::/127 ::ffff:0:0/96 \
    64:ff9b:1::/48 100::/64 2001::/23 2001:db8::/32 fc00::/7 fe80::/10";

pub(super) const FILTERS: &[Entry] = &[
    ("ipaddr", "query", |call| ipaddr(call.value, &call.text_or("query", "")?, |_| true)),
    ("ipv4", "query", |call| ipaddr(call.value, &call.text_or("query", "")?, IpAddr::is_ipv4)),
    ("ipv6", "query", |call| ipaddr(call.value, &call.text_or("query", "")?, IpAddr::is_ipv6)),
    ("ipwrap", "", |call| ipwrap(call.value)),
    ("ipmath", "amount", |call| ipmath(call.subject()?, call.integer_or("amount", 0)?).map(Value::from)),
    ("ipsubnet", "query index", subnet),
    ("nthhost", "query", |call| {
        let index = call.text("query")?.parse().map_err(error)?;
        Ok(or_false(parse(&call.subject()?).and_then(|net| nth(&net, index).ok())))
    }),
    ("network_in_network", "test", |call| is_within(&call.text("test")?, &call.subject()?)),
];

pub(super) const TESTS: &[Entry] = &[
    ("ip_address", "", |call| Ok(call.subject()?.parse::<IpAddr>().is_ok().into())),
    ("ipv4_address", "", |call| Ok(call.subject()?.parse::<Ipv4Addr>().is_ok().into())),
    ("ipv6_address", "", |call| Ok(call.subject()?.parse::<std::net::Ipv6Addr>().is_ok().into())),
    ("in_network", "network", |call| is_within(&call.subject()?, &call.text("network")?)),
];

/// An address, which may have a prefix length or a mask. A number is an address, too.
fn parse(text: &str) -> Option<IpNet> {
    let address = |text: &str| text.parse().ok().or_else(|| Some(IpAddr::V4(text.parse::<u32>().ok()?.into())));
    let Some((host, prefix)) = text.split_once('/') else { return address(text).map(IpNet::from) };
    IpNet::new(address(host)?, prefix.parse().ok().or_else(|| ipnet::ip_mask_to_prefix(prefix.parse().ok()?).ok())?)
        .ok()
}

fn or_false(value: Option<impl ToString>) -> Value {
    value.map_or(false.into(), |value| value.to_string().into())
}

fn is_within(inner: &str, outer: &str) -> Result {
    Ok(parse(outer).zip(parse(inner)).is_some_and(|(outer, inner)| outer.contains(&inner)).into())
}

fn ipaddr(value: &Value, query: &str, is_wanted: fn(&IpAddr) -> bool) -> Result {
    if is_list(value) {
        let answers = items(value)?.iter().map(|item| ipaddr(item, query, is_wanted)).collect::<Result<Vec<_>>>()?;
        return Ok(list(answers.into_iter().filter(Value::is_true)));
    }
    let written = text(value)?;
    let net = parse(&written).filter(|net| value.is_true() && is_wanted(&net.addr()));
    net.map_or(Ok(false.into()), |net| answer(net, &written, query))
}

fn answer(net: IpNet, written: &str, query: &str) -> Result {
    let (address, host_bits) = (net.addr(), u32::from(net.max_prefix_len() - net.prefix_len()));
    let has_broadcast = host_bits > 1;
    let is_host = address != net.network() || !has_broadcast;
    let is_in = |nets: &str| nets.split_whitespace().filter_map(parse).any(|outer| outer.contains(&address));
    let shown = |value: &dyn ToString| Value::from(value.to_string());
    let shown_if = |holds: bool, value: &dyn ToString| if holds { shown(value) } else { none() };
    let first = moved(net.network(), has_broadcast.into()).unwrap_or(address);
    let last = moved(net.broadcast(), -i64::from(has_broadcast)).unwrap_or(address);
    let size = || 1_u128.checked_shl(host_bits).ok_or_else(|| error("the size has more than 128 bits"));
    Ok(match query {
        "" if written.contains('/') => shown(&net),
        "" => shown(&address),
        "address" | "ip" => shown_if(is_host || address.is_ipv6(), &address),
        "host" => shown_if(is_host, &net),
        "address/prefix" | "host/prefix" | "gateway" => or_false((first..=last).contains(&address).then_some(net)),
        "cidr" => shown(&net),
        "net" => shown_if(host_bits > 0 && address == net.network(), &net),
        "subnet" | "network/prefix" => shown(&net.trunc()),
        "network" | "network_id" => shown(&net.network()),
        "netmask" => shown(&net.netmask()),
        "hostmask" | "wildcard" => shown(&net.hostmask()),
        "broadcast" => shown_if(has_broadcast, &net.broadcast()),
        "first_usable" => shown_if(host_bits > 0, &first),
        "last_usable" => shown_if(host_bits > 0, &last),
        "range_usable" => shown_if(host_bits > 0, &format!("{first}-{last}")),
        "prefix" => net.prefix_len().into(),
        "size" => size()?.into(),
        "version" => if address.is_ipv4() { 4 } else { 6 }.into(),
        "bool" => true.into(),
        "type" => if host_bits == 0 || address != net.network() { "address" } else { "network" }.into(),
        "private" => shown_if(is_in(PRIVATE), &written),
        "public" => shown_if(!is_in(PRIVATE) && !address.is_multicast(), &written),
        "loopback" | "lo" => shown_if(address.is_loopback(), &written),
        "multicast" => shown_if(address.is_multicast(), &written),
        "unicast" => shown_if(!address.is_multicast(), &written),
        "link-local" => shown_if(is_in("169.254.0.0/16 fe80::/10"), &written),
        "revdns" => reverse_name(address).into(),
        "wrap" => ipwrap(&written.into())?,
        "int" if !written.contains('/') => match address {
            IpAddr::V4(address) => u32::from(address).into(),
            IpAddr::V6(address) => u128::from(address).into(),
        },
        _ => match (query.parse(), parse(query)) {
            (Ok(_), _) if host_bits == 0 => answer(net, written, "")?,
            (Ok(index), _) => or_false(nth(&net, index).ok().map(|host| format!("{host}/{}", net.prefix_len()))),
            (_, Some(outer)) => shown_if(outer.contains(&net), &written),
            _ => {
                return Err(error(format!(
                    "ipaddr has no query \"{query}\"; compute it from address, network, netmask and prefix"
                )));
            }
        },
    })
}

fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{}.in-addr.arpa.", Ipv4Addr::from(u32::from(address).swap_bytes())),
        IpAddr::V6(address) => {
            hex::encode(address.octets()).chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa."
        }
    }
}

fn ipwrap(value: &Value) -> Result {
    if is_list(value) {
        return try_list(items(value)?.iter().map(ipwrap));
    }
    let written = text(value)?;
    Ok(match parse(&written) {
        Some(IpNet::V6(net)) if written.contains('/') => format!("[{}]/{}", net.addr(), net.prefix_len()).into(),
        Some(IpNet::V6(net)) => format!("[{}]", net.addr()).into(),
        Some(net) if written.contains('/') => net.to_string().into(),
        _ => value.clone(),
    })
}

/// Of a network: the number of its subnets, or one of them. Of an address: a network around it.
fn subnet(call: &Call<'_>) -> Result {
    let Some(net) = parse(&call.subject()?).map(|net| net.trunc()) else { return Ok(false.into()) };
    let Some(prefix) = call.get("query") else { return Ok(net.to_string().into()) };
    let prefix: u8 = text(prefix)?.parse().map_err(|_| error("ipsubnet takes a prefix length"))?;
    let index = call.get("index").map(|index| text(index)?.parse::<i64>().map_err(error)).transpose()?;
    if net.prefix_len() == net.max_prefix_len() {
        let index = index.unwrap_or(0);
        let length = u8::try_from(index.saturating_add(if index < 0 { net.prefix_len() } else { prefix }.into())).ok();
        return Ok(or_false(length.and_then(|length| IpNet::new(net.addr(), length).ok()).map(|outer| outer.trunc())));
    }
    let bits = prefix.checked_sub(net.prefix_len()).filter(|bits| *bits < 127 && prefix <= net.max_prefix_len());
    let count = 1_i128 << bits.ok_or_else(|| error(format!("{net} has no subnets of /{prefix}")))?;
    let Some(index) = index.map(i128::from) else { return Ok(count.to_string().into()) };
    let index = u32::try_from(if index < 0 { index + count } else { index }).map_err(error)?;
    Ok(or_false(ipsubnet(net.to_string(), prefix, Some(index)).ok()))
}
