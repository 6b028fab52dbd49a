//! Which member a data directory belongs to, and whether it holds a complete cluster.
//!
//! Bootstrap and restore create a marker file first and remove it last: a directory with the marker never held
//! a complete cluster, so both may start over in it.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::state::has_state;

pub const BOOTSTRAP_MARKER: &str = "bootstrap.unfinished";
/// The server's settings.
pub const CONFIG_FILE: &str = "ecconfigd.toml";
/// The backup from before an upgrade, with its key. It contains the CA's key, so only a voter may have it.
pub const WAY_BACK_DIR: &str = "before-upgrade";

/// Idempotent. Blocks.
pub fn remove_way_back(data: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(data.join(WAY_BACK_DIR)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
const IDENTITY: &str = "node.json";

/// A command that fills a data directory.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setup {
    Init,
    Restore,
}

impl Setup {
    /// The content of the marker. These bytes are a format: another build may find them.
    fn marker(self) -> &'static str {
        match self {
            Self::Init => "removed when `ecconfigd init` is complete\n",
            Self::Restore => "removed when `ecconfigd restore` is complete\n",
        }
    }
}

/// A node's identity in the Raft group: `node.json`, beside the log that it belongs to. Written once.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    pub(crate) version: u32,
    pub(crate) raft_id: u64,
    pub(crate) node: String,
}

/// The fields that every version of `node.json` has.
#[derive(Deserialize)]
struct Version {
    version: u32,
}

fn io(action: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    let text = format!("could not {action} {}", path.display());
    move |error| Error::Internal(format!("{text}: {error}"))
}

/// Prepares an empty data directory for bootstrap: removes what a killed one left, then writes marker and
/// identity.
pub(crate) fn begin_bootstrap(data: &Path, identity: &Identity) -> Result<()> {
    begin(data, Setup::Init)?;
    create_identity(&data.join("raft"), identity)
}

/// Removes what a killed bootstrap or restore left, and writes the marker, which names the command.
pub(crate) fn begin(data: &Path, command: Setup) -> Result<()> {
    let marker = data.join(BOOTSTRAP_MARKER);
    let raft = data.join("raft");
    if marker.exists() {
        for dir in ["raft", "repos", "uploads", "audit"] {
            ignore_missing(std::fs::remove_dir_all(data.join(dir))).map_err(io("clear", &data.join(dir)))?;
        }
        for file in ["state.redb", "snapshot"] {
            ignore_missing(std::fs::remove_file(data.join(file))).map_err(io("clear", &data.join(file)))?;
        }
    } else if has_state(data) || raft.exists() {
        return Err(Error::Exists { kind: "cluster".into(), name: data.display().to_string() });
    }
    std::fs::create_dir_all(data).map_err(io("create", data))?;
    ec_daemon::os::files::write_atomic(&marker, command.marker().as_bytes(), 0o600).map_err(Error::internal)
}

/// Whether this command has begun in the directory, and not finished.
pub(crate) fn is_unfinished(data: &Path, command: Setup) -> bool {
    std::fs::read_to_string(data.join(BOOTSTRAP_MARKER)).is_ok_and(|content| content == command.marker())
}

/// Removes the marker durably: from now on the directory holds a cluster.
pub(crate) fn finish_bootstrap(data: &Path) -> Result<()> {
    let marker = data.join(BOOTSTRAP_MARKER);
    std::fs::remove_file(&marker).map_err(io("remove", &marker))?;
    std::fs::File::open(data).and_then(|dir| dir.sync_all()).map_err(io("sync", data))
}

pub(crate) fn create_identity(raft: &Path, identity: &Identity) -> Result<()> {
    std::fs::create_dir_all(raft).map_err(io("create", raft))?;
    let json = serde_json::to_vec_pretty(identity).map_err(Error::internal)?;
    ec_daemon::os::files::write_atomic(&raft.join(IDENTITY), &json, 0o600).map_err(Error::internal)
}

/// Writes the identity of a joining node. Idempotent; refuses a directory that belongs to another member.
pub(crate) fn write_identity(data: &Path, identity: &Identity) -> Result<()> {
    let raft = data.join("raft");
    if raft.join(IDENTITY).exists() || has_state(data) {
        let present = read_identity(data)?;
        if present.raft_id == identity.raft_id && present.node == identity.node {
            return Ok(());
        }
        let name = format!("{} belongs to member {} ({})", data.display(), present.raft_id, present.node);
        return Err(Error::Exists { kind: "log".into(), name });
    }
    create_identity(&raft, identity)
}

fn ignore_missing(result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Reads the identity of the member that a directory belongs to.
pub(crate) fn read_identity(data: &Path) -> Result<Identity> {
    let path = data.join("raft").join(IDENTITY);
    if data.join(BOOTSTRAP_MARKER).exists() {
        let text = format!("{} holds an incomplete cluster: run init or restore again", data.display());
        return Err(Error::Invalid(text));
    }
    let json = match std::fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let text = format!("{} holds no cluster: run init or join first", data.display());
            return Err(Error::Invalid(text));
        }
        other => other.map_err(io("read", &path))?,
    };
    let damaged = |error| Error::Internal(format!("{} is damaged: {error}", path.display()));
    // Read the version first: a later version may have other fields, which `deny_unknown_fields` would report
    // instead.
    match serde_json::from_slice(&json).map_err(damaged)? {
        Version { version: 1 } => serde_json::from_slice(&json).map_err(damaged),
        Version { version } => {
            let text = format!("{} has version {version}, this build knows 1: run a newer ecconfigd", path.display());
            Err(Error::Invalid(text))
        }
    }
}
