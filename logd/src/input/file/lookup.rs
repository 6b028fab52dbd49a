//! Finds the few followed files that a new one may be related to. Comparing it with all of them would make the cost
//! grow with the square of their number.
//!
//! Invariant: there are no false negatives. Callers check each file that they get.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::Tailer;
use super::position::Inode;
use super::tailed::TailedFile;

#[derive(Default)]
pub(super) struct Lookup {
    /// The files that have, or had, another name than their first.
    moved: BTreeSet<Inode>,
    /// The files by their first bytes. `None` while no file is new.
    by_head: Option<BTreeMap<Vec<u8>, BTreeSet<Inode>>>,
}

impl Lookup {
    pub(super) fn of(files: &BTreeMap<Inode, TailedFile>) -> Self {
        let has_new = files.values().any(|file| file.is_new);
        let mut lookup = Self { moved: BTreeSet::new(), by_head: has_new.then(BTreeMap::new) };
        files.iter().for_each(|(inode, file)| lookup.add(*inode, file));
        lookup
    }

    fn add(&mut self, inode: Inode, file: &TailedFile) {
        if file.renamed.is_some() || file.former_path.is_some() || file.path != file.original_path {
            self.moved.insert(inode);
        }
        if let Some(by_head) = self.by_head.as_mut().filter(|_| !file.head.is_empty()) {
            by_head.entry(file.head.clone()).or_default().insert(inode);
        }
    }
}

impl Tailer {
    /// To be called when a file was read or replaced, outside of the matching of the pattern.
    pub(super) fn update_lookup(&mut self, inode: Inode) {
        let Some(file) = self.files.get(&inode) else { return };
        if file.is_new && self.lookup.by_head.is_none() {
            self.lookup = Lookup::of(&self.files);
        } else {
            self.lookup.add(inode, file);
        }
    }

    /// The files that may be a former generation of another one.
    pub(super) fn moved_files(&self) -> impl Iterator<Item = (&Inode, &TailedFile)> {
        self.lookup.moved.iter().filter_map(|inode| self.files.get_key_value(inode))
    }

    /// The files whose first bytes equal those of a new file, as far as both go.
    pub(super) fn files_beginning_like<'a>(
        &'a self,
        head: &'a [u8],
    ) -> impl Iterator<Item = (&'a Inode, &'a TailedFile)> {
        let inodes = self.lookup.by_head.iter().flat_map(move |by_head| {
            let shorter = (1..head.len()).filter_map(move |bytes| by_head.get(&head[..bytes]));
            let from_head = by_head.range::<[u8], _>((Bound::Included(head), Bound::Unbounded));
            let longer = from_head.take_while(move |(other, _)| other.starts_with(head)).map(|(_, inodes)| inodes);
            shorter.chain(longer).flatten()
        });
        inodes.filter_map(|inode| self.files.get_key_value(inode))
    }
}
