//! What the agent has installed on this machine: `installed.json` in its data directory.
//!
//! A file that differs from its entry was edited by hand. Without the inventory every file counts as one that
//! was there before, and is saved before it is replaced. Unknown fields are ignored, so that another build
//! can add some.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::access::FileState;
use super::wanted::Target;

pub(super) const FILE: &str = "installed.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// By path.
    #[serde(default)]
    pub(crate) files: BTreeMap<String, InstalledFile>,
    /// The directories that the agent has created. It removes them when they are empty again.
    #[serde(default)]
    pub(crate) directories: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstalledFile {
    /// The entry of `install` that the file belongs to.
    pub(crate) from: String,
    pub(crate) to: String,
    /// The file of the working copy that it was made from.
    pub(crate) layer: String,
    #[serde(flatten)]
    pub(crate) state: FileState,
}

impl InstalledFile {
    /// True if `agent.toml` still has the entry.
    pub(crate) fn belongs_to(&self, target: &Target) -> bool {
        (&self.from, &self.to) == (&target.install.from, &target.install.to)
    }
}

impl Inventory {
    /// An unreadable inventory counts as an empty one: the files are then saved before they are replaced.
    pub(super) fn load(data: &Path) -> Inventory {
        let path = data.join(FILE);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Inventory::default(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot read what was installed");
                return Inventory::default();
            }
        };
        serde_json::from_slice(&text).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "cannot read what was installed");
            Inventory::default()
        })
    }

    pub(super) fn store(&self, data: &Path) -> Result<(), cluster::os::files::FileError> {
        let text = serde_json::to_vec_pretty(self).expect("names, numbers and texts are valid JSON");
        cluster::os::files::write_atomic(&data.join(FILE), &text, 0o600)
    }
}
