//! Which node a directory of data belongs to. On shared storage, a node can reach the directory of another one, whose
//! lines and counts it would deliver under its own name.

use std::path::{Path, PathBuf};

use ec_wire::error::Chain;

use super::files;

/// In the directory: the name of its node, and a line break.
const NODE_FILE: &str = "node";

#[derive(Debug, thiserror::Error)]
#[error(
    "{} has the data of the node {owner}, not of {node}; to take over {owner}'s data, run a second daemon with \
     --node {owner} and that node's identity; if the node was renamed, delete {}",
    dir.display(), dir.join(NODE_FILE).display()
)]
pub struct OtherOwner {
    dir: PathBuf,
    owner: String,
    node: String,
}

/// Refuses the directory of another node, and adopts one that names no node. The caller has locked it.
pub fn claim(dir: &Path, node: &str) -> Result<(), OtherOwner> {
    let path = dir.join(NODE_FILE);
    let owner = files::read_text(&path).unwrap_or_default().trim().to_owned();
    if owner == node {
        return Ok(());
    }
    if !owner.is_empty() {
        return Err(OtherOwner { dir: dir.into(), owner, node: node.into() });
    }
    // A daemon has to start on a full disk, because it may be what frees it.
    if let Err(error) = files::write_atomic(&path, format!("{node}\n").as_bytes(), 0o644) {
        tracing::warn!(error = %Chain(&error), "the data directory does not name its node before the next start");
    }
    Ok(())
}
