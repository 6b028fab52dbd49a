//! Which addresses a server may connect to: public ones, and those that an operator has listed.
//!
//! A name of a public host can resolve to this machine, its neighbours or a cloud's metadata service, where a
//! request from a server would have permissions that its author has not.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use config_documents::schema::values::Network;

/// Whether a connection to the address may be made.
pub fn is_allowed(address: IpAddr, listed: &[Network]) -> bool {
    let address = address.to_canonical();
    is_public(address) || listed.iter().any(|network| network.contains(address))
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

/// By the IANA registry of special-purpose addresses.
fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    let is_shared = a == 100 && (64..128).contains(&b);
    let is_for_protocols = (a, b, c) == (192, 0, 0) || (a, b, c) == (192, 88, 99);
    let is_for_tests = a == 198 && (b == 18 || b == 19);
    !(a == 0
        || a >= 240
        || address.is_private()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_multicast()
        || address.is_documentation()
        || is_shared
        || is_for_protocols
        || is_for_tests)
}

/// Only 2000::/3 is in use for public addresses. Translators map parts of it, and 64:ff9b::/96, to IPv4.
fn is_public_v6(address: Ipv6Addr) -> bool {
    let [a, b, c, d, e, f, g, h] = address.segments();
    let v4 = |high: u16, low: u16| Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match (a, b) {
        (0x64, 0xff9b) if (c, d, e, f) == (0, 0, 0, 0) => is_public_v4(v4(g, h)),
        (0x2002, _) => is_public_v4(v4(b, c)),
        // Teredo, benchmarks, ORCHID, documentation.
        (0x2001, 0..0x200) | (0x2001, 0xdb8) => false,
        (0x3fff, 0..0x1000) => false,
        _ => a & 0xe000 == 0x2000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_listed_addresses_are_allowed() {
        let listed = ["10.1.0.0/16", "fd00:1::/32"].map(|network| network.parse().expect("a network"));
        for (address, allowed) in [
            ("93.184.216.34", true),
            ("192.0.1.1", true),
            ("2606:4700::1111", true),
            ("10.1.2.3", true),
            ("fd00:1::5", true),
            ("::ffff:10.1.2.3", true),
            ("10.2.0.1", false),
            ("127.0.0.1", false),
            ("127.9.9.9", false),
            ("::ffff:127.0.0.1", false),
            ("0.0.0.0", false),
            ("169.254.169.254", false),
            ("172.16.0.1", false),
            ("192.168.1.1", false),
            ("100.64.0.1", false),
            ("192.0.0.8", false),
            ("198.18.0.1", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("::", false),
            ("::1", false),
            ("fe80::1", false),
            ("fd00:2::1", false),
            ("ff02::1", false),
            ("2001:db8::1", false),
            ("64:ff9b::7f00:1", false),
            ("64:ff9b::5db8:d822", true),
            ("2002:7f00:1::", false),
        ] {
            let parsed = address.parse().expect("an address");
            assert_eq!(is_allowed(parsed, &listed), allowed, "{address}");
        }
    }
}
