//! What a working copy knows about its cluster. Its servers, CA, node and subcluster are stored beside the trees
//! (`client.toml` and `ca.pem` in its state directory), but never a secret.

use std::path::PathBuf;

use ec_daemon::identity::are_other_cas_of_cluster;
use ec_daemon::os::files::{self, FileError};
use repos::worktree::WorkingCopy;
use serde::{Deserialize, Serialize};

/// What a working copy stores about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyMetadata {
    /// In the order to try.
    pub servers: Vec<String>,
    /// The repository at the root.
    pub subcluster: String,
    /// The node that the working copy belongs to. A workstation's belongs to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The user who created it; the default for a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
}

const METADATA_FILE: &str = "client.toml";
const CA_FILE: &str = "ca.pem";

#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("cannot read {path}", path = .path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{path} is damaged", path = .path.display())]
    Damaged { path: PathBuf, source: Box<toml::de::Error> },
    #[error("the working copy's metadata cannot be written")]
    Write(#[source] FileError),
}

impl CopyMetadata {
    /// The metadata of `wc`; the default if another program made the working copy.
    pub fn load(wc: &WorkingCopy) -> Result<CopyMetadata, MetadataError> {
        let path = wc.state_dir().join(METADATA_FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(CopyMetadata::default()),
            Err(source) => return Err(MetadataError::Read { path, source }),
        };
        toml::from_str(&text).map_err(|error| MetadataError::Damaged { path, source: Box::new(error) })
    }

    /// Stores the metadata and the CA.
    pub fn store(&self, wc: &WorkingCopy, ca_pem: &[u8]) -> Result<(), MetadataError> {
        let text = toml::to_string(self).expect("texts and lists of texts are valid TOML");
        for (name, bytes) in [(CA_FILE, ca_pem), (METADATA_FILE, text.as_bytes())] {
            let path = wc.state_dir().join(name);
            files::write_atomic(&path, bytes, 0o644).map_err(MetadataError::Write)?;
        }
        Ok(())
    }
}

/// The file with the CA that `wc` trusts.
pub fn ca_file(wc: &WorkingCopy) -> PathBuf {
    wc.state_dir().join(CA_FILE)
}

/// Makes `wc`, and git in it, trust the CAs of `ca_pem` if its cluster has replaced the stored one by them. A failure is
/// only logged: the user may not be allowed to write there.
pub fn follow_ca(wc: &WorkingCopy, ca_pem: &str) {
    let path = ca_file(wc);
    let Ok(stored) = std::fs::read_to_string(&path) else { return };
    if are_other_cas_of_cluster(&stored, ca_pem)
        && let Err(error) = files::write_atomic(&path, ca_pem.as_bytes(), 0o644)
    {
        tracing::debug!(%error, "the working copy keeps its previous CA");
    }
}
