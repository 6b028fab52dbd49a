//! The nodes' addresses in `global/cluster.toml`, and which of them a commit sets.

use std::collections::BTreeMap;

use config_documents::{MemoryFiles, Mounted, conf};
use repos::{Oid, Reader};

use crate::entry::NodeName;
use crate::error::{Error, Result};
use crate::tree_files::TreeFiles;

/// The document's path in `global`.
pub const FILE: &str = crate::cluster_toml::FILE;

/// The nodes that the document names, each with its address if it has one.
pub type Addresses = BTreeMap<NodeName, Option<String>>;

/// Reads them at a commit of `global`. Blocks.
pub fn at(reader: &Reader, commit: Oid) -> Result<Addresses> {
    let global = TreeFiles::of_commit(reader, commit).map_err(Error::internal)?;
    let cluster =
        conf::read_cluster(&Mounted { subcluster: MemoryFiles::default(), global }).map_err(Error::internal)?;
    let nodes = cluster.nodes.into_values();
    Ok(nodes.filter_map(|node| Some((node.name.parse().ok()?, node.address.map(|host| host.to_string())))).collect())
}

/// The addresses that `new` has and `old` has not. Blocks.
pub fn set_between(reader: &Reader, old: Oid, new: Oid) -> Result<Vec<(NodeName, String)>> {
    if file_at(reader, old).map_err(Error::internal)? == file_at(reader, new).map_err(Error::internal)? {
        return Ok(Vec::new());
    }
    // The commit that repairs an unreadable document sets all of its addresses.
    let before = at(reader, old).unwrap_or_default();
    let changed = at(reader, new)?.into_iter().filter(|(node, address)| before.get(node) != Some(address));
    Ok(changed.filter_map(|(node, address)| Some((node, address?))).collect())
}

fn file_at(reader: &Reader, commit: Oid) -> repos::Result<Option<Oid>> {
    if commit.is_null() {
        return Ok(None);
    }
    let path = FILE.parse().expect("the name of a file is a path");
    Ok(reader.entry(reader.tree_of(commit)?, &path)?.map(|entry| entry.id))
}
