//! Which blocks the addresses on the nodes' interfaces exempt.

use std::sync::Arc;

use cidr_engine::Block;

use crate::block_set::BlockSet;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Those of this machine. It never drops a network that it is in, where it may have neighbours that it needs.
    pub own: BlockSet,
    /// Those of all nodes. Each exempts only itself, because any node can report any address.
    pub all: Arc<BlockSet>,
}

impl NodeAddresses {
    /// Returns the address that keeps a whole block out of force on this node.
    pub fn exempting(&self, block: &Block) -> Option<Block> {
        if self.all.covers(block) { Some(*block) } else { self.own.overlap(block) }
    }

    pub fn exempts(&self, block: &Block) -> bool {
        self.exempting(block).is_some()
    }

    /// Returns the parts of a block that are in effect, in ascending order.
    pub fn remainder_of(&self, block: Block) -> Vec<Block> {
        if self.exempts(&block) { Vec::new() } else { self.all.remainder_of(block) }
    }
}
