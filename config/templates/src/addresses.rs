//! Network arithmetic for templates: the part of Ansible's `ipaddr` filters that configuration files use.

use std::net::IpAddr;

use ipnet::IpNet;
use minijinja::{Environment, Error, ErrorKind, Value};

pub(super) fn add(environment: &mut Environment<'_>) {
    environment.add_filter("ipaddr", ipaddr);
    environment.add_filter("ipmath", ipmath);
    environment.add_filter("ipsubnet", ipsubnet);
    environment.add_filter("ipv4", |text: String| Ok::<_, Error>(matching(&text, network(&text)?.addr().is_ipv4())));
    environment.add_filter("ipv6", |text: String| Ok::<_, Error>(matching(&text, network(&text)?.addr().is_ipv6())));
}

fn refused(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// The text itself or `false`, so that a filter can also stand in a condition.
fn matching(text: &str, matches: bool) -> Value {
    if matches { Value::from(text) } else { Value::from(false) }
}

/// An address with or without a prefix length.
fn network(text: &str) -> Result<IpNet, Error> {
    let alone = || text.parse::<IpAddr>().ok().map(IpNet::from);
    with_prefix(text).or_else(alone).ok_or_else(|| refused(format!("\"{text}\" is not an address or network")))
}

/// Parses an address with a prefix length. An octet may have leading zeros, as in stored templates, and is decimal.
fn with_prefix(text: &str) -> Option<IpNet> {
    let octets: Vec<&str> = text.split('.').map(without_leading_zeros).collect();
    octets.join(".").parse().ok()
}

fn without_leading_zeros(mut number: &str) -> &str {
    while let [b'0', b'0'..=b'9', ..] = number.as_bytes() {
        number = &number[1..];
    }
    number
}

/// A part of an address with its prefix length, the address at an index in its network, or whether it is in
/// another network.
fn ipaddr(text: String, query: Option<Value>) -> Result<Value, Error> {
    let network = network(&text)?;
    let Some(query) = query else { return Ok(Value::from(text)) };
    // Ansible's documentation writes indices as strings.
    if let Some(index) = query.as_i64().or_else(|| query.as_str()?.parse().ok()) {
        return nth(&network, index).map(|address| Value::from(format!("{address}/{}", network.prefix_len())));
    }
    let query = query.as_str().unwrap_or_default();
    Ok(Value::from(match query {
        "address" => network.addr().to_string(),
        "network" => network.network().to_string(),
        "netmask" => network.netmask().to_string(),
        "broadcast" => network.broadcast().to_string(),
        "net" | "subnet" => network.trunc().to_string(),
        "host" => network.to_string(),
        "prefix" => return Ok(Value::from(network.prefix_len())),
        other => {
            let outer = with_prefix(other).ok_or_else(|| {
                let known = "address, network, netmask, broadcast, net, host, prefix, a number or a network";
                refused(format!("ipaddr(\"{other}\"): it takes {known}"))
            })?;
            return Ok(matching(&text, outer.contains(&network)));
        }
    }))
}

/// The address at an index in a network; negative indices count from its end.
pub(super) fn nth(network: &IpNet, index: i64) -> Result<IpAddr, Error> {
    let base = if index < 0 { network.broadcast() } else { network.network() };
    // -1 is the last address.
    let offset = if index < 0 { index + 1 } else { index };
    moved(base, offset)
        .filter(|address| network.contains(address))
        .ok_or_else(|| refused(format!("{} has no address {index}", network.trunc())))
}

pub(super) fn moved(address: IpAddr, offset: i64) -> Option<IpAddr> {
    match address {
        IpAddr::V4(address) => {
            let number = i64::from(u32::from(address)).checked_add(offset)?;
            Some(IpAddr::V4(u32::try_from(number).ok()?.into()))
        }
        IpAddr::V6(address) => Some(IpAddr::V6(u128::from(address).checked_add_signed(i128::from(offset))?.into())),
    }
}

pub(super) fn ipmath(text: String, offset: i64) -> Result<String, Error> {
    let address = network(&text)?.addr();
    let moved = moved(address, offset).ok_or_else(|| refused(format!("there is no address {address} + {offset}")))?;
    Ok(moved.to_string())
}

/// The subnet with this prefix length and index.
pub(super) fn ipsubnet(text: String, prefix: u8, index: Option<u32>) -> Result<String, Error> {
    let outer = network(&text)?;
    let index = index.unwrap_or(0);
    let bits = prefix.checked_sub(outer.prefix_len()).filter(|_| prefix <= outer.max_prefix_len());
    if bits.is_none_or(|bits| u128::from(index) >> bits.min(127) != 0) {
        return Err(refused(format!("{} has no subnet {index} of /{prefix}", outer.trunc())));
    }
    // A subnet of /0 is the whole network, with index 0: a shift by all bits gives 0 as well.
    let shift = u32::from(outer.max_prefix_len() - prefix);
    let base = match outer.network() {
        IpAddr::V4(base) => IpAddr::V4((u32::from(base) | index.checked_shl(shift).unwrap_or(0)).into()),
        IpAddr::V6(base) => IpAddr::V6((u128::from(base) | u128::from(index).checked_shl(shift).unwrap_or(0)).into()),
    };
    Ok(format!("{base}/{prefix}"))
}
