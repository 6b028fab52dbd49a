//! Lists of blocks with a longest-prefix match. [`ec_blocks::list`] parses their files.
//!
//! Entries are sorted by first address and link to the smallest enclosing block. Two blocks are either nested
//! or disjoint, so the last entry that starts at or before an address is inside every block that contains the
//! address. A lookup is therefore a search and a few steps up.
//!
//! With a million entries, a binary search would spend its time waiting for memory, step after step. So a
//! static B-tree over the first addresses leads to the entry: its upper levels stay in the cache, a node is
//! compared without branches, and many addresses are searched together. An entry takes 16 bytes for IPv4 and
//! 32 for IPv6, and equal texts are stored once.

use std::collections::BTreeMap;
use std::sync::Arc;

use ec_blocks::list::{self, ListError};
use ec_blocks::{Address, Block, Family};

use crate::key::Key;

/// The entry has no enclosing block.
const NONE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
struct Entry<K> {
    first: K,
    /// Index of the smallest enclosing block.
    parent: u32,
    /// Index of the text, times two, plus one if the block is excluded.
    text: u32,
    length: u8,
}

/// Keys of a node: for IPv4, a cache line.
const NODE_KEYS: usize = 16;
/// Entries below a key of the lowest level: a cache line, too.
const LEAF_ENTRIES: usize = 4;

/// Keys that are searched together, so that the processor does not wait for each.
const SEARCHED_TOGETHER: usize = 32;

/// The entries of one family.
#[derive(Debug)]
struct Table<K> {
    entries: Vec<Entry<K>>,
    /// The first key of each leaf, then of each node of the level before, up to a single node.
    levels: Vec<Vec<K>>,
}

impl<K: Key> Table<K> {
    /// Takes entries in any order. Of equal blocks, the last one counts.
    fn new(mut entries: Vec<Entry<K>>) -> Self {
        entries.sort_by_key(|entry| (entry.first, entry.length));
        entries.reverse();
        entries.dedup_by_key(|entry| (entry.first, entry.length));
        entries.reverse();
        // Indexes of the blocks that contain the current position of the sweep, largest first.
        let mut open: Vec<u32> = Vec::new();
        for at in 0..entries.len() {
            let first = entries[at].first;
            while open.last().is_some_and(|parent| !holds(&entries[*parent as usize], first)) {
                open.pop();
            }
            entries[at].parent = open.last().copied().unwrap_or(NONE);
            open.push(at as u32);
        }
        entries.shrink_to_fit();
        let mut levels = vec![entries.iter().step_by(LEAF_ENTRIES).map(|entry| entry.first).collect::<Vec<K>>()];
        while let Some(level) = levels.last().filter(|level| level.len() > NODE_KEYS) {
            let above = level.iter().step_by(NODE_KEYS).copied().collect();
            levels.push(above);
        }
        Self { entries, levels }
    }

    /// The index of the last entry that starts at or before each key; 0 if none does. Level by level, because
    /// the processor reads the nodes of several keys at once.
    fn last_up_to<const N: usize>(&self, keys: &[K; N]) -> [usize; N] {
        let mut places = [0; N];
        for level in self.levels.iter().rev() {
            for (place, key) in places.iter_mut().zip(keys) {
                let from = *place * NODE_KEYS;
                *place = from + up_to::<_, _, NODE_KEYS>(&level[from..], |first| *first, *key).saturating_sub(1);
            }
        }
        for (place, key) in places.iter_mut().zip(keys) {
            let from = *place * LEAF_ENTRIES;
            let entries = self.entries.get(from..).unwrap_or_default();
            *place = from + up_to::<_, _, LEAF_ENTRIES>(entries, |entry| entry.first, *key).saturating_sub(1);
        }
        places
    }

    /// The longest prefix of at most `length` bits that contains the key.
    fn find_longest(&self, key: K, length: u8) -> Option<&Entry<K>> {
        let [last] = self.last_up_to(&[key]);
        self.enclosing(last, key, length)
    }

    /// The same, from the last entry that starts at or before the key.
    fn enclosing(&self, last: usize, key: K, length: u8) -> Option<&Entry<K>> {
        let mut entry = self.entries.get(last)?;
        while entry.length > length || !holds(entry, key) {
            entry = self.entries.get(entry.parent as usize)?;
        }
        Some(entry)
    }
}

/// The number of items whose first key is at most `key`, among the first `N`.
#[inline]
fn up_to<T, K: Key, const N: usize>(items: &[T], first: impl Fn(&T) -> K, key: K) -> usize {
    // As wide as the keys of IPv4, so that several are compared at once.
    let is_up_to = |item: &T| u32::from(first(item) <= key);
    // Of a full node, the compiler knows the length.
    let count: u32 = match items.first_chunk::<N>() {
        Some(full) => full.iter().map(is_up_to).sum(),
        None => items.iter().map(is_up_to).sum(),
    };
    count as usize
}

fn holds<K: Key>(entry: &Entry<K>, key: K) -> bool {
    let host = K::BITS - entry.length;
    entry.first.shift_right(host) == key.shift_right(host)
}

#[derive(Debug)]
pub struct List {
    v4: Table<u32>,
    v6: Table<u128>,
    texts: Vec<Box<str>>,
    source: u64,
    refused: usize,
}

#[derive(Debug)]
pub struct ParsedList {
    /// The valid entries.
    pub list: List,
    /// The first errors.
    pub errors: Vec<ListError>,
}

/// The result of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Match<'a> {
    /// The longest prefix that contains the address.
    pub block: Block,
    /// The text of the entry, or an empty string.
    pub text: &'a str,
}

impl List {
    /// Parses a list. Invalid lines are skipped and reported.
    pub fn parse(content: &[u8]) -> ParsedList {
        let parsed = list::parse(content);
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for list::Entry { block, text, excluded } in parsed.entries {
            let (text, length) = (text << 1 | u32::from(excluded), block.length());
            match block.family() {
                Family::V4 => v4.push(Entry { first: block.first() as u32, parent: NONE, text, length }),
                Family::V6 => v6.push(Entry { first: block.first(), parent: NONE, text, length }),
            }
        }
        let (v4, v6, source) = (Table::new(v4), Table::new(v6), Self::digest(content));
        ParsedList {
            list: Self { v4, v6, texts: parsed.texts, source, refused: parsed.refused },
            errors: parsed.errors,
        }
    }

    /// Finds the longest prefix that contains an address. Returns none if there is none or it is excluded.
    pub fn lookup(&self, address: Address) -> Option<Match<'_>> {
        match address {
            Address::V4(bits) => self.matched(Family::V4, self.v4.find_longest(bits, u32::BITS as u8)),
            Address::V6(bits) => self.matched(Family::V6, self.v6.find_longest(bits, u128::BITS as u8)),
        }
    }

    /// [`lookup`](Self::lookup) for many addresses, in a third of the time.
    pub fn lookup_all(&self, addresses: &[Address]) -> Vec<Option<Match<'_>>> {
        let mut found = Vec::with_capacity(addresses.len());
        for addresses in addresses.chunks(SEARCHED_TOGETHER) {
            let mut keys = [0; SEARCHED_TOGETHER];
            for (key, address) in keys.iter_mut().zip(addresses) {
                *key = if let Address::V4(bits) = address { *bits } else { 0 };
            }
            let last = self.v4.last_up_to(&keys);
            found.extend(addresses.iter().zip(last).map(|(address, last)| match address {
                Address::V4(bits) => self.matched(Family::V4, self.v4.enclosing(last, *bits, u32::BITS as u8)),
                Address::V6(_) => self.lookup(*address),
            }));
        }
        found
    }

    fn matched<K: Key>(&self, family: Family, entry: Option<&Entry<K>>) -> Option<Match<'_>> {
        let Entry { first, text, length, .. } = entry.filter(|entry| entry.text & 1 == 0)?;
        let block = Block::new(family, first.to_u128(), *length);
        Some(Match { block, text: &self.texts[(text >> 1) as usize] })
    }

    /// True if one entry contains the whole block, and no exception does.
    pub fn covers(&self, block: &Block) -> bool {
        let text = match block.family() {
            Family::V4 => self.v4.find_longest(block.first() as u32, block.length()).map(|entry| entry.text),
            Family::V6 => self.v6.find_longest(block.first(), block.length()).map(|entry| entry.text),
        };
        text.is_some_and(|text| text & 1 == 0)
    }

    /// A digest that detects changes of a file. It is not cryptographic.
    pub fn digest(content: &[u8]) -> u64 {
        let (front, back) = content.split_at(content.len() / 2);
        u64::from(crc32c::crc32c(front)) << 32 | u64::from(crc32c::crc32c(back)) ^ content.len() as u64
    }

    /// The digest of the parsed content.
    pub const fn source_digest(&self) -> u64 {
        self.source
    }

    /// The number of lines that were refused.
    pub const fn refused(&self) -> usize {
        self.refused
    }

    /// The number of blocks of both families, including excluded ones.
    pub fn len(&self) -> usize {
        self.v4.entries.len() + self.v6.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The blocks of both families in ascending order, with true for excluded ones.
    pub fn blocks(&self) -> impl Iterator<Item = (Block, bool)> {
        let v4 =
            self.v4.entries.iter().map(|entry| (Block::new(Family::V4, entry.first.into(), entry.length), entry.text));
        let v6 = self.v6.entries.iter().map(|entry| (Block::new(Family::V6, entry.first, entry.length), entry.text));
        v4.chain(v6).map(|(block, text)| (block, text & 1 == 1))
    }
}

/// All lists by name. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Lists {
    lists: BTreeMap<String, Arc<List>>,
}

impl Lists {
    /// Adds or replaces a list.
    pub fn insert(&mut self, name: impl Into<String>, list: Arc<List>) {
        self.lists.insert(name.into(), list);
    }

    /// The lists in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<List>)> {
        self.lists.iter().map(|(name, list)| (name.as_str(), list))
    }

    pub fn get(&self, name: &str) -> Option<&Arc<List>> {
        self.lists.get(name)
    }

    /// The matches of all lists that contain the address, in the order of their names.
    pub fn lookup(&self, address: Address) -> impl Iterator<Item = (&str, Match<'_>)> {
        self.lists.iter().filter_map(move |(name, list)| Some((name.as_str(), list.lookup(address)?)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn found(list: &List, address: &str) -> Option<(String, String)> {
        list.lookup(address.parse().unwrap()).map(|found| (found.block.to_string(), found.text.to_owned()))
    }

    #[test]
    fn most_specific_block_has_precedence() {
        let parsed = List::parse(b"10.1.2.0/24 small\n10.1 a /16\n!10.1.2.7\n2001:db8::/32 six\nnonsense\n");
        assert_eq!((parsed.errors.len(), parsed.list.refused()), (1, 1));
        let list = parsed.list;
        let pair = |block: &str, text: &str| Some((block.to_owned(), text.to_owned()));
        assert_eq!(found(&list, "10.1.2.3"), pair("10.1.2.0/24", "small"));
        assert_eq!(found(&list, "10.1.3.3"), pair("10.1.0.0/16", "a /16"));
        assert_eq!(found(&list, "10.1.2.7"), None);
        assert_eq!(found(&list, "2001:db8::7"), pair("2001:db8::/32", "six"));
        assert_eq!(found(&list, "9.9.9.9"), None);
        let covers = |block: &str| list.covers(&block.parse().unwrap());
        assert_eq!(["10.1.2.0/25", "10.1.0.0/17", "10.1.2.7", "10.0.0.0/15"].map(covers), [true, true, false, false]);
        let mut lists = Lists::default();
        lists.insert("a", Arc::new(list));
        lists.insert("b", Arc::new(List::parse(b"10.0.0.0/8").list));
        let names: Vec<&str> = lists.lookup("10.1.2.7".parse().unwrap()).map(|(name, _)| name).collect();
        assert_eq!(names, ["b"]);
    }

    /// The first 96 bits of the IPv6 addresses.
    const START_V6: u128 = 0x2001_0db8 << 96;
    /// Addresses from here on are on both sides of 128.0.0.0.
    const START: u32 = (1 << 31) - 2_048;

    proptest! {
        #[test]
        fn lookups_match_a_linear_scan(
            entries in proptest::collection::vec((0_u32..4_096, 20_u8..=32, any::<bool>()), 0..60),
            lookups in proptest::collection::vec(0_u32..4_200, 40),
            // Entries below all others, so that the tree has one to four levels.
            others in prop_oneof![0_u32..20, 100_u32..160, 2_000_u32..2_100],
            is_v6 in any::<bool>(),
        ) {
            let address = |bits: u32| if is_v6 { Address::V6(START_V6 | u128::from(bits)) } else { Address::V4(bits) };
            let (mut text, mut blocks) = (String::new(), Vec::<(Block, bool)>::new());
            for number in 0..others {
                text += &format!("{}\n", address((1 << 30) + (number << 9)));
            }
            for (bits, length, excluded) in entries {
                let address = address(START + bits);
                let length = if is_v6 { 96 + length } else { length };
                let block = Block::new(address.family(), address.number(), length);
                text += &format!("{}{block} {block}\n", if excluded { "!" } else { "" });
                blocks.retain(|(known, _)| *known != block);
                blocks.push((block, excluded));
            }
            let list = List::parse(text.as_bytes()).list;
            prop_assert_eq!(list.refused(), 0);
            let addresses: Vec<Address> = lookups.into_iter().map(|bits| address(START + bits)).collect();
            for (address, together) in addresses.iter().copied().zip(list.lookup_all(&addresses)) {
                let parents = blocks.iter().filter(|(block, _)| block.contains(&address.into()));
                let expected = parents.max_by_key(|(block, _)| block.length()).filter(|(_, excluded)| !excluded).map(|(block, _)| *block);
                prop_assert_eq!(list.lookup(address).map(|found| found.block), expected);
                prop_assert_eq!(together, list.lookup(address));
            }
        }
    }
}
