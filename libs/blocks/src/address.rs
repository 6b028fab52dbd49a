//! Addresses and blocks in canonical form: an IPv4-mapped IPv6 address is the IPv4 address.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub enum Family {
    #[display("IPv4")]
    V4,
    #[display("IPv6")]
    V6,
}

impl Family {
    /// Width of an address in bits.
    #[inline]
    pub const fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }
}

/// An address in canonical form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", IpAddr::from(*self))]
pub enum Address {
    /// IPv4, also when it was written as IPv4-mapped IPv6.
    V4(u32),
    V6(u128),
}

impl Address {
    #[inline]
    pub const fn family(self) -> Family {
        match self {
            Self::V4(_) => Family::V4,
            Self::V6(_) => Family::V6,
        }
    }

    /// The address with this integer; for IPv4, its lower 32 bits.
    pub const fn from_number(family: Family, number: u128) -> Self {
        match family {
            Family::V4 => Self::V4(number as u32),
            Family::V6 => Self::V6(number),
        }
    }

    /// The address as an integer.
    #[inline]
    pub const fn number(self) -> u128 {
        match self {
            Self::V4(bits) => bits as u128,
            Self::V6(bits) => bits,
        }
    }
}

impl From<IpAddr> for Address {
    fn from(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.to_bits()),
            IpAddr::V6(ip) => Self::V6(ip.to_bits()),
        }
    }
}

impl From<Address> for IpAddr {
    fn from(address: Address) -> Self {
        match address {
            Address::V4(bits) => Self::V4(Ipv4Addr::from_bits(bits)),
            Address::V6(bits) => Self::V6(Ipv6Addr::from_bits(bits)),
        }
    }
}

impl FromStr for Address {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse::<IpAddr>().map(Self::from)
    }
}

/// A CIDR block such as `10.0.0.0/8`. Its host bits are always zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Block {
    family: Family,
    first: u128,
    length: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The part before the slash, truncated.
    #[error("\"{0}\" is not an IPv4 or IPv6 address")]
    Address(String),
    /// The prefix length is missing, not a number, or longer than an address.
    #[error("a prefix of {family} has 0 to {} bits, not \"{text}\"", family.bits())]
    Length { family: Family, text: String },
}

impl Block {
    /// The block whose addresses begin with the `length` bits of `prefix`.
    #[inline]
    pub fn from_prefix(family: Family, prefix: u128, length: u8) -> Self {
        let host = u32::from(family.bits() - length);
        Self { family, first: prefix.checked_shl(host).unwrap_or(0), length }
    }

    /// The block of prefix length `length` that contains `number`. A longer length than the family's is
    /// clamped.
    pub fn new(family: Family, number: u128, length: u8) -> Self {
        let length = length.min(family.bits());
        Self { family, first: number & !host_mask(family, length), length }
    }

    #[inline]
    pub const fn family(&self) -> Family {
        self.family
    }

    /// The prefix length in bits.
    #[inline]
    pub const fn length(&self) -> u8 {
        self.length
    }

    /// The lowest address as an integer.
    #[inline]
    pub const fn first(&self) -> u128 {
        self.first
    }

    /// The highest address as an integer.
    #[inline]
    pub fn last(&self) -> u128 {
        self.first | host_mask(self.family, self.length)
    }

    /// True if every address of `other` is in this block.
    #[inline]
    pub fn contains(&self, other: &Self) -> bool {
        self.family == other.family && self.first <= other.first && other.last() <= self.last()
    }
}

/// The networks of RFC 1918, that of carrier-grade NAT, and IPv6's unique local addresses.
pub fn private_networks() -> [Block; 5] {
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"]
        .map(|block| block.parse().expect("the block is constant"))
}

fn host_mask(family: Family, length: u8) -> u128 {
    let host = u32::from(family.bits() - length);
    if host == 128 { u128::MAX } else { (1 << host) - 1 }
}

impl From<Address> for Block {
    fn from(address: Address) -> Self {
        Self { family: address.family(), first: address.number(), length: address.family().bits() }
    }
}

impl FromStr for Block {
    type Err = BlockError;

    fn from_str(text: &str) -> Result<Self, BlockError> {
        let (address, length) = text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let ip: IpAddr = address.parse().map_err(|_| BlockError::Address(address.chars().take(48).collect()))?;
        let family = if ip.is_ipv4() { Family::V4 } else { Family::V6 };
        let invalid_length = || BlockError::Length { family, text: length.unwrap_or("").chars().take(8).collect() };
        let bits = match length {
            None => family.bits(),
            Some(digits) if digits.len() <= 3 && digits.bytes().all(|b| b.is_ascii_digit()) => {
                digits.parse::<u8>().ok().filter(|bits| *bits <= family.bits()).ok_or_else(invalid_length)?
            }
            Some(_) => return Err(invalid_length()),
        };
        // ::ffff:0:0/96 and the blocks inside it are IPv4. Shorter prefixes also cover other addresses, so
        // they stay IPv6.
        match (ip, Address::from(ip)) {
            (IpAddr::V6(_), Address::V4(bits4)) if bits >= 96 => {
                Ok(Self::new(Family::V4, u128::from(bits4), bits - 96))
            }
            (IpAddr::V6(ip), _) => Ok(Self::new(Family::V6, ip.to_bits(), bits)),
            (IpAddr::V4(_), address) => Ok(Self::new(Family::V4, address.number(), bits)),
        }
    }
}

impl fmt::Display for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.family {
            Family::V4 => write!(f, "{}/{}", Ipv4Addr::from_bits(self.first as u32), self.length),
            Family::V6 => write!(f, "{}/{}", Ipv6Addr::from_bits(self.first), self.length),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn blocks_print_in_canonical_form() {
        for (text, printed) in [
            ("10.79.18.1", "10.79.18.1/32"),
            ("10.79.18.1/8", "10.0.0.0/8"),
            ("0.0.0.0/0", "0.0.0.0/0"),
            ("::ffff:10.1.2.3", "10.1.2.3/32"),
            ("::ffff:10.1.2.3/104", "10.0.0.0/8"),
            ("::ffff:0:0/96", "0.0.0.0/0"),
            ("::ffff:0:0/95", "::fffe:0:0/95"),
            ("2001:DB8::/32", "2001:db8::/32"),
            ("::/0", "::/0"),
        ] {
            assert_eq!(text.parse::<Block>().unwrap().to_string(), printed, "{text}");
        }
        for text in ["", "10.0.0", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/+8", "::/129", "spam", "10.0.0.0/8/8"] {
            assert!(text.parse::<Block>().is_err(), "{text}");
        }
    }
}
