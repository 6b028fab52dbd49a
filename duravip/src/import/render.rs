//! Writes the translation as `duravip.toml`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use config_documents::schema::values::Network;
use ec_wire::units::HumanDuration;

use super::checks::Check;
use super::{Address, Instance, Translation};
use crate::effects::address::longest_prefix;
use crate::effects::route::NetworkRoute;

pub(super) fn document(translation: &Translation<'_>) -> String {
    let mut text = String::new();
    if translation.stays() {
        text.push_str("rebalance = \"manual\"\n");
    }
    if let Some(mature) = &translation.mature {
        let _ = writeln!(text, "mature = \"{mature}\"");
    }
    for (network, address) in topologies(&translation.instances) {
        let _ = writeln!(text, "\n[topology.\"{network}\"]\ninterface = {}", quoted(&address.interface));
        text.extend(address.prefix_length.map(|length| format!("prefix_length = {length}\n")));
    }
    for instance in &translation.instances {
        vips(&mut text, instance, translation.node);
    }
    for (name, check) in &translation.checks.translated {
        self::check(&mut text, name, check);
    }
    for (name, hook) in &translation.hooks {
        let _ = writeln!(text, "\n[hooks.{}]\ngroup = true", key(name));
        list(&mut text, "acquired", hook.acquired.iter().flatten());
        list(&mut text, "released", hook.released.iter().flatten());
    }
    text.trim_start().to_owned()
}

/// One topology per network, with the address whose settings it has. An address to which other settings would apply
/// gets one of its own.
fn topologies(instances: &[Instance]) -> BTreeMap<Network, &Address> {
    let addresses = instances.iter().flat_map(|instance| &instance.addresses);
    let mut topologies: BTreeMap<Network, &Address> = BTreeMap::new();
    for address in addresses.clone().rev() {
        let usual = if address.address.is_ipv4() { 24 } else { 64 };
        topologies.extend(topology(address, address.prefix_length.unwrap_or(usual)));
    }
    for address in addresses {
        let containing = topologies.iter().filter(|(network, _)| network.contains(address.address));
        let applied = containing.max_by_key(|(network, _)| network.prefix_length()).map(|(_, other)| *other);
        if applied
            .is_none_or(|other| (&other.interface, other.prefix_length) != (&address.interface, address.prefix_length))
        {
            topologies.extend(topology(address, longest_prefix(address.address)));
        }
    }
    topologies
}

fn topology(address: &Address, length: u8) -> Option<(Network, &Address)> {
    let first = NetworkRoute::of(0, address.address, length).network;
    Some((format!("{first}/{length}").parse().ok()?, address))
}

fn vips(text: &mut String, instance: &Instance, node: &str) {
    let Some((first, followers)) = instance.addresses.split_first() else { return };
    let _ = writeln!(text, "\n[vip.\"{}\"]\nname = {}", first.address, quoted(&instance.name));
    if instance.is_preferred() {
        let _ = writeln!(text, "preference = {}", quoted(node));
    }
    list(text, "checks", &instance.checks);
    list(text, "hooks", &instance.hooks);
    for follower in followers {
        let _ = writeln!(text, "\n[vip.\"{}\"]\nfollow = \"{}\"", follower.address, first.address);
    }
}

/// keepalived's defaults differ: one result decides, and a run may take as long as the interval.
fn check(text: &mut String, name: &str, check: &Check) {
    let _ = writeln!(text, "\n[check.{}]", key(name));
    let negation = ["sh", "-c", "! \"$@\"", "reverse"].map(str::to_owned);
    list(text, "exec", negation.iter().filter(|_| check.reverse).chain(&check.exec));
    let interval = check.interval.unwrap_or(HumanDuration::from_secs(1));
    let _ = writeln!(text, "interval = \"{interval}\"\ntimeout = \"{}\"", check.timeout.unwrap_or(interval));
    let (rise, fall) = if check.reverse { (check.fall, check.rise) } else { (check.rise, check.fall) };
    let _ = writeln!(text, "rise = {}\nfall = {}", rise.unwrap_or(1), fall.unwrap_or(1));
    if check.weight > 0 {
        let _ = writeln!(text, "soft = true\nweight = {}", check.weight);
    }
}

/// Writes a list of strings, unless it is empty.
fn list<'a>(text: &mut String, key: &str, values: impl IntoIterator<Item = &'a String>) {
    let values: Vec<String> = values.into_iter().map(|value| quoted(value)).collect();
    if !values.is_empty() {
        let _ = writeln!(text, "{key} = [{}]", values.join(", "));
    }
}

fn key(name: &str) -> String {
    if name.contains('.') { quoted(name) } else { name.to_owned() }
}

/// Strings have the same form in TOML and in JSON, except for DEL.
fn quoted(value: &str) -> String {
    serde_json::to_string(value).unwrap_or_default().replace('\x7f', "\\u007f")
}
