//! Blocks and lists as the elements of sets, which must not overlap.

use std::collections::BTreeSet;
use std::fmt;

use cidr_engine::lists::List;
use cidr_engine::{Address, Block, Family, Timestamp};

/// The end of what published lists have.
pub const FOREVER: Timestamp = Timestamp::MAX - 1;

/// Published lists name these and the private networks because they do not belong on the Internet. Behind it, they are
/// the own network.
const MULTICAST: [&str; 2] = ["224.0.0.0/3", "ff00::/8"];

/// Addresses that are blocked until the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    pub family: Family,
    pub first: u128,
    pub last: u128,
    pub until: Timestamp,
}

impl Range {
    pub fn of(block: Block, until: Timestamp) -> Self {
        Self { family: block.family(), first: block.first(), last: block.last(), until }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, last] = [self.first, self.last].map(|number| Address::from_number(self.family, number));
        if first == last { first.fmt(f) } else { write!(f, "{first}-{last}") }
    }
}

fn parse(blocks: &[&str]) -> Vec<Block> {
    blocks.iter().map(|block| block.parse().expect("the block is constant")).collect()
}

/// The addresses of the ranges without the spared ones, in ascending order, each with its latest end.
pub fn union(ranges: impl Iterator<Item = Range>, spared: &[Block]) -> Vec<Range> {
    let holes = spared.iter().map(|block| Layer { range: Range::of(*block, 0), height: Timestamp::MAX, is_hole: true });
    topmost(ranges.map(|range| Layer { range, height: range.until, is_hole: false }).chain(holes).collect())
}

/// The addresses of published lists, without their exceptions, private networks and the protected addresses.
pub fn of_lists<'a>(lists: impl Iterator<Item = &'a List>, never: &[Block]) -> Vec<Range> {
    let layer = |(block, is_hole): (Block, bool)| Layer {
        range: Range::of(block, FOREVER),
        height: block.length().into(),
        is_hole,
    };
    let listed = lists.flat_map(|list| topmost(list.blocks().map(layer).collect()));
    union(listed, &[never, &ec_blocks::private_networks(), &parse(&MULTICAST)].concat())
}

struct Layer {
    range: Range,
    /// Where layers overlap, the highest one counts.
    height: i64,
    is_hole: bool,
}

/// The visible parts of the layers that are no holes.
fn topmost(layers: Vec<Layer>) -> Vec<Range> {
    // A layer begins before its first address, and ends behind its last one.
    let edges = layers.iter().enumerate().flat_map(|(index, Layer { range, .. })| {
        [(range.family, range.first, false, index), (range.family, range.last, true, index)]
    });
    let mut edges: Vec<_> = edges.collect();
    edges.sort_unstable();
    let (mut open, mut visible) = (BTreeSet::<(i64, usize)>::new(), Vec::<Range>::new());
    // The first address that is not decided, and the layer that the address before it belongs to.
    let (mut next, mut previous) = (None, None);
    for (_, address, is_end, index) in edges {
        let last = if is_end { Some(address) } else { address.checked_sub(1) };
        if let (Some(&(_, top)), Some(first), Some(last)) = (open.last(), next, last)
            && first <= last
        {
            match visible.last_mut() {
                _ if layers[top].is_hole => {}
                Some(range) if previous == Some(top) => range.last = last,
                _ => visible.push(Range { first, last, ..layers[top].range }),
            }
            previous = Some(top);
        }
        let key = (layers[index].height, index);
        next = if is_end { address.checked_add(1) } else { Some(address) };
        _ = if is_end { open.remove(&key) } else { open.insert(key) };
    }
    visible
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lists_lose_exceptions_and_private_networks() {
        let text = "8.0.0.0/6\n!9.0.0.0/8\n9.9.9.9\n192.168.7.0/24\n203.0.113.0/24\nfe00::/7\n";
        let ranges =
            of_lists([&List::parse(text.as_bytes()).list].into_iter(), &parse(&["203.0.113.0/25", "fe80::/10"]));
        let ranges: Vec<String> = ranges.iter().map(Range::to_string).collect();
        let v4 = ["8.0.0.0-8.255.255.255", "9.9.9.9", "11.0.0.0-11.255.255.255", "203.0.113.128-203.0.113.255"];
        assert_eq!(ranges[..4], v4);
        assert!(ranges.len() == 6 && ranges[5].starts_with("fec0::-feff:"), "{ranges:?}");
    }

    fn block() -> impl Strategy<Value = Block> {
        // At the end of all addresses, behind which there is no number.
        (0_u128..64, 122_u8..=128).prop_map(|(number, length)| Block::new(Family::V6, u128::MAX - number, length))
    }

    proptest! {
        #[test]
        fn every_address_has_its_latest_end(
            blocks in proptest::collection::vec((block(), 1_i64..5), 0..8),
            spared in proptest::collection::vec(block(), 0..3),
        ) {
            let ranges = union(blocks.iter().map(|(block, until)| Range::of(*block, *until)), &spared);
            for number in u128::MAX - 64..=u128::MAX {
                let address = Block::from(Address::V6(number));
                let ends = blocks.iter().filter(|(block, _)| block.contains(&address)).map(|(_, until)| *until);
                let expected = ends.max().filter(|_| !spared.iter().any(|block| block.contains(&address)));
                let found = ranges.iter().filter(|range| (range.first..=range.last).contains(&number));
                prop_assert_eq!(found.map(|range| range.until).collect::<Vec<_>>(), Vec::from_iter(expected));
            }
        }
    }
}
