//! A set of addresses. Every event is compared with the protected ones, of which a provider's list can have thousands.

use cidr_engine::Block;
use cidr_engine::lists::List;

/// Invariant: the blocks ascend, and none contains another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockSet(Vec<Block>);

impl FromIterator<Block> for BlockSet {
    fn from_iter<I: IntoIterator<Item = Block>>(blocks: I) -> Self {
        let mut blocks = Vec::from_iter(blocks);
        blocks.sort_unstable();
        blocks.dedup_by(|later, earlier| earlier.contains(later));
        Self(blocks)
    }
}

impl BlockSet {
    /// Returns the addresses of a list without its exceptions. The most specific entry decides.
    pub fn of_list(list: &List) -> Self {
        let mut exceptions =
            Vec::from_iter(list.blocks().filter_map(|(block, is_exception)| is_exception.then_some(block)));
        exceptions.sort_unstable();
        let mut listed = Vec::new();
        for (block, _) in list.blocks().filter(|(_, is_exception)| !is_exception) {
            let later = &exceptions[exceptions.partition_point(|exception| *exception < block)..];
            let inside: Self = later.iter().copied().take_while(|exception| block.contains(exception)).collect();
            listed.extend(inside.remainder_of(block));
        }
        Self::from_iter(listed)
    }

    pub fn blocks(&self) -> &[Block] {
        &self.0
    }

    /// Returns the first block of the set that has an address in common with a block.
    pub fn overlap(&self, block: &Block) -> Option<Block> {
        let index = self.0.partition_point(|own| (own.family(), own.last()) < (block.family(), block.first()));
        self.0.get(index).copied().filter(|own| own.contains(block) || block.contains(own))
    }

    /// True if one block of the set has all addresses of a block.
    pub fn covers(&self, block: &Block) -> bool {
        self.overlap(block).is_some_and(|own| own.contains(block))
    }

    /// Returns the parts of a block that are not in the set, in ascending order.
    pub fn remainder_of(&self, block: Block) -> Vec<Block> {
        match self.overlap(&block) {
            None => vec![block],
            Some(own) if own.contains(&block) => Vec::new(),
            Some(_) => {
                let lower = Block::new(block.family(), block.first(), block.length() + 1);
                let upper = Block::new(block.family(), block.last(), block.length() + 1);
                [self.remainder_of(lower), self.remainder_of(upper)].concat()
            }
        }
    }
}
