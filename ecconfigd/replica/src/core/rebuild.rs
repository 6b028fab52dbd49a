//! Empties the data directory of a server that begins anew under another Raft id.
//!
//! The running server only writes `rebuild.json`, and stops. Its next start moves the log, the state and the
//! repositories into the quarantine. That is repeated after a crash, since the file is removed last.

use std::path::{Path, PathBuf};

use ec_daemon::os::files;
use serde::{Deserialize, Serialize};

use super::data_dir::{self, Identity};
use crate::entry::NodeName;
use crate::error::{Error, Result};
use crate::state::quarantine;

const ORDER: &str = "rebuild.json";
const ORDER_LIMIT_BYTES: u64 = 1 << 16;
/// What follows from the log. The node's identity and settings stay.
const REPLICATED: [&str; 7] = ["raft", "state.redb", "snapshot", "repos", "uploads", "audit", "out.json"];

#[derive(Serialize, Deserialize)]
struct Order {
    raft_id: u64,
    /// Within the data directory.
    quarantine: PathBuf,
}

/// Returns where the data will be. Blocks.
pub(crate) fn order(data: &Path, raft_id: u64) -> Result<PathBuf> {
    let name = format!("rebuilt-{raft_id}");
    let dir = quarantine::create_dir(data, &name).map_err(Error::internal)?;
    // The diagnosis names this link, since it does not know the number of the incident.
    let incident = Path::new(dir.file_name().unwrap_or_default());
    files::symlink_atomic(incident, &dir.with_file_name(name)).map_err(Error::internal)?;
    let order = Order { raft_id, quarantine: dir.strip_prefix(data).map_err(Error::internal)?.to_owned() };
    let json = serde_json::to_vec_pretty(&order).map_err(Error::internal)?;
    files::write_atomic(&data.join(ORDER), &json, 0o600).map_err(Error::internal)?;
    Ok(dir)
}

/// Carries out the order, if there is one. Blocks.
pub(crate) fn finish(data: &Path, node: &NodeName) -> Result<()> {
    let path = data.join(ORDER);
    let Some(json) = files::read_limited(&path, ORDER_LIMIT_BYTES).map_err(Error::internal)? else { return Ok(()) };
    let damaged = |error| Error::Internal(format!("{} is damaged: {error}", path.display()));
    let Order { raft_id, quarantine } = serde_json::from_slice(&json).map_err(damaged)?;
    let quarantine = data.join(quarantine);
    files::create_dirs(&quarantine, 0o700).map_err(Error::internal)?;
    for name in REPLICATED {
        if data.join(name).exists() && !quarantine.join(name).exists() {
            files::rename(&data.join(name), &quarantine.join(name)).map_err(Error::internal)?;
        }
    }
    data_dir::create_identity(&data.join("raft"), &Identity { version: 1, raft_id, node: node.to_string() })?;
    files::sync_dir(data).and_then(|()| files::remove(&path)).map_err(Error::internal)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn interrupted_rebuild_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        let node = "n1".parse().unwrap();
        data_dir::write_identity(data, &Identity { version: 1, raft_id: 1, node: "n1".into() }).unwrap();
        fs::write(data.join("state.redb"), "old").unwrap();
        let quarantine = order(data, 4).unwrap();
        let written = fs::read(data.join(ORDER)).unwrap();
        // A crash after the first move, and another one before the order is removed.
        fs::rename(data.join("raft"), quarantine.join("raft")).unwrap();
        finish(data, &node).unwrap();
        fs::write(data.join(ORDER), written).unwrap();
        finish(data, &node).unwrap();
        assert_eq!(data_dir::read_identity(data).unwrap().raft_id, 4);
        assert_eq!(data_dir::read_identity(&quarantine).unwrap().raft_id, 1);
        assert!(
            quarantine.join("state.redb").exists() && !data.join("state.redb").exists() && !data.join(ORDER).exists()
        );
    }
}
