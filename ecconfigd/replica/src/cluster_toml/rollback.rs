//! Recognises a rollback of `cluster.toml` that has kept some entries, and so matches no earlier text.
//!
//! All of it blocks.

use config_plan::rollback::Entries;
use repos::{Oid, Reader, RepoPath};

use super::FILE;
use crate::tree_files::text_at;

/// What a step from one tree to another does to the entries.
pub(crate) struct EntriesChange {
    before: Entries,
    after: Entries,
}

impl EntriesChange {
    pub(crate) fn between(reader: &Reader, before: Oid, after: Oid) -> Result<Self, repos::Error> {
        Ok(Self { before: entries(reader, before)?, after: entries(reader, after)? })
    }

    /// Whether it is what a rollback to this tree does.
    pub(crate) fn returns_to(&self, reader: &Reader, tree: Oid) -> Result<bool, repos::Error> {
        Ok(entries(reader, tree)?.is_restored_by(&self.before, &self.after))
    }

    /// Whether both change the entry of the same node.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let nodes = self.before.differences(&self.after);
        !nodes.is_disjoint(&other.before.differences(&other.after))
    }
}

fn entries(reader: &Reader, tree: Oid) -> Result<Entries, repos::Error> {
    let path: RepoPath = FILE.parse().expect("the name of a file is a path");
    Ok(Entries::parse(&text_at(reader, tree, &path)?.unwrap_or_default()))
}
