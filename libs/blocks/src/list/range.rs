//! The forms of a block or range within a line.

use std::net::Ipv6Addr;

use super::{EntryError, split_range};
use crate::address::{Address, Block, Family};

/// A range of addresses, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) family: Family,
    pub(super) first: u128,
    pub(super) last: u128,
}

impl Range {
    pub(super) fn blocks(self) -> Vec<Block> {
        split_range(self.family, self.first, self.last)
    }

    pub(super) fn is_single_address(self) -> bool {
        self.first == self.last
    }
}

impl From<Block> for Range {
    fn from(block: Block) -> Self {
        Self { family: block.family(), first: block.first(), last: block.last() }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(48).collect()
}

pub(super) fn no_block(text: &str) -> EntryError {
    EntryError::NoBlock(shortened(text))
}

/// Parses an address, a block, a prefix of one, or a range without blanks.
pub(super) fn parse(text: &str) -> Result<Range, EntryError> {
    if let Ok(block) = text.parse::<Block>() {
        return Ok(block.into());
    }
    if let Some(address) = padded(text) {
        return Ok(Block::from(address).into());
    }
    if let Some((first, last)) = text.split_once(['-', '–']) {
        return between(first.trim_end(), last.trim_start());
    }
    if text.contains(':') {
        return parse_v6_prefix(text);
    }
    parse_v4_prefix(text)
}

/// Parses a whole address.
pub(super) fn address(text: &str) -> Option<Address> {
    text.parse().ok().or_else(|| padded(text))
}

/// Parses `192.000.002.001`. Only if all numbers have three digits are they certainly not octal.
fn padded(text: &str) -> Option<Address> {
    let parts: Vec<&str> = text.split('.').collect();
    let is_padded = parts.len() == 4 && parts.iter().all(|part| part.len() == 3 && is_number(part));
    let octet = |bits: u32, part: &&str| Some(bits << 8 | u32::from(part.parse::<u8>().ok()?));
    if is_padded { parts.iter().try_fold(0, octet).map(Address::V4) } else { None }
}

/// The network of an address with a separate netmask or prefix length.
pub(super) fn with_length(address: Range, length: &str) -> Option<Range> {
    if !address.is_single_address() {
        return None;
    }
    match (length.parse::<Address>(), length.parse::<u8>()) {
        (Ok(Address::V4(mask)), _) if address.family == Family::V4 => masked(address.first as u32, mask),
        (_, Ok(length)) if length <= address.family.bits() => {
            Some(Block::new(address.family, address.first, length).into())
        }
        _ => None,
    }
}

/// The range from the start of `first` to the end of `last`, each of which may be a prefix. A single number
/// replaces the last one of `first`: `172.16-31`, `192.0.2.1-99`.
pub(super) fn between(first: &str, last: &str) -> Result<Range, EntryError> {
    let invalid = || EntryError::Range(shortened(&format!("{first}-{last}")));
    if is_number(first) && is_number(last) {
        return Err(EntryError::BareNumber(shortened(first)));
    }
    let completed = match first.trim_end_matches('.').rsplit_once('.') {
        Some((head, _)) if is_number(last) => format!("{head}.{last}"),
        _ => last.to_owned(),
    };
    let end = |text: &str| if is_number(text) { octets(text).ok_or_else(|| no_block(text)) } else { parse_end(text) };
    let (start, end) = (end(first)?, end(&completed)?);
    if start.family != end.family || start.first > end.last {
        return Err(invalid());
    }
    Ok(Range { family: start.family, first: start.first, last: end.last })
}

/// One end of a range, which is not a range itself.
fn parse_end(text: &str) -> Result<Range, EntryError> {
    if text.contains(['-', '–', '/']) { Err(no_block(text)) } else { parse(text) }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses `10.1`, `10.1/12`, `127/8`, `192.168.`, `192.0.2.*` and `192.0.2.0/255.255.255.0`.
fn parse_v4_prefix(text: &str) -> Result<Range, EntryError> {
    if let Some((address, mask)) = text.split_once('/') {
        let whole = octets(address).ok_or_else(|| no_block(text))?;
        return match mask.parse::<Address>() {
            Ok(Address::V4(mask)) => masked(whole.first as u32, mask).ok_or_else(|| no_block(text)),
            _ => Ok(format!("{}/{mask}", Address::V4(whole.first as u32)).parse::<Block>()?.into()),
        };
    }
    if is_number(text) {
        return Err(EntryError::BareNumber(shortened(text)));
    }
    octets(text).ok_or_else(|| no_block(text))
}

/// One to four octets; those that are missing, or `*`, can have any value.
fn octets(text: &str) -> Option<Range> {
    let (mut first, mut known) = (0_u32, 0);
    let text = text.trim_suffix('.');
    let mut parts = text.split('.');
    for part in parts.by_ref() {
        if part == "*" {
            break;
        }
        if known == 4 || !is_number(part) || (part.len() > 1 && part.starts_with('0')) {
            return None;
        }
        first = first << 8 | u32::from(part.parse::<u8>().ok()?);
        known += 1;
    }
    if known == 0 || parts.any(|part| part != "*") {
        return None;
    }
    let host = 32 - 8 * known;
    let first = first.checked_shl(host).unwrap_or(0);
    Some(Block::new(Family::V4, first.into(), (8 * known) as u8).into())
}

/// The block of an address and its netmask, also when the mask's bits are inverted as in access lists.
pub(super) fn masked(address: u32, mask: u32) -> Option<Range> {
    let length = [mask, !mask].into_iter().find_map(|mask| {
        let ones = mask.leading_ones();
        (mask.checked_shl(ones).unwrap_or(0) == 0 && ones > 0).then_some(ones as u8)
    })?;
    Some(Block::new(Family::V4, address.into(), length).into())
}

/// Parses the first words of an IPv6 address: `2001:db8:c000/36`, `2001:db8:def7:4242`.
fn parse_v6_prefix(text: &str) -> Result<Range, EntryError> {
    let (words, length) = text.split_once('/').map_or((text, None), |(words, length)| (words, Some(length)));
    let words = words.trim_suffix(':');
    let number = words.split(':').count();
    // A first word of four digits tells a prefix from a time such as 12:30:45.
    let address: Ipv6Addr = match number {
        2..=7 if words.find(':') == Some(4) => format!("{words}::").parse().map_err(|_| no_block(text))?,
        _ => return Err(no_block(text)),
    };
    let length = length.map_or_else(|| (16 * number).to_string(), str::to_owned);
    Ok(format!("{address}/{length}").parse::<Block>()?.into())
}
