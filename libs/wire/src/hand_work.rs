//! What was done by hand in the directories of a node's services: edits of installed files, and the machine's own files.
//!
//! A node sends this on request. No server stores it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::Head;

/// Selects files, and says where they would be committed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct HandWorkQuery {
    /// Only this service. By default, those with edits, and those that wait for files of the machine.
    pub service: Option<String>,
    /// Only these files or directories of the machine.
    pub paths: Vec<String>,
    /// The layer for new files. By default `default`, or the node's own if the service waits for files of the machine.
    pub layer: Option<String>,
    /// All files belong in the node's own layer, also the edited ones.
    pub own_layer: bool,
}

/// The differences between the directories of one service and the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct HandWork {
    /// The service's name.
    pub service: String,
    /// The revisions that the files were compared with, by repository.
    pub revisions: BTreeMap<String, Head>,
    /// The files that can be adopted.
    pub files: Vec<HandFile>,
    /// The files that are neither shown nor adopted, each with the reason.
    pub left_out: BTreeMap<String, String>,
    /// One of those is, or may be, in the way of an update.
    pub misses_edit: bool,
    /// The other files that the waiting update adds or replaces.
    pub incoming: Vec<String>,
}

/// A file that differs from the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct HandFile {
    /// On the machine.
    pub path: String,
    /// The path in the working copy that it would be committed as.
    pub to: String,
    /// The path in the working copy that the repository's version is made from.
    pub source: Option<String>,
    /// That is a template.
    pub is_rendered: bool,
    /// The agent has installed an earlier version.
    pub is_edit: bool,
    /// The update that waits would replace or remove it.
    pub is_in_the_way: bool,
    /// Absent if it was deleted by hand.
    pub on_node: Option<FileVersion>,
    /// Absent if the repository gives the node no such file.
    pub committed: Option<FileVersion>,
}

/// The content of a file, or the target of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FileVersion {
    /// As in git: `100644`, `100755` or `120000`.
    pub mode: String,
    /// The bytes.
    pub base64: String,
}

impl FileVersion {
    pub fn new(mode: String, data: &[u8]) -> Self {
        Self { mode, base64: STANDARD.encode(data) }
    }

    /// `None` if the encoding is invalid.
    pub fn data(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.base64).ok()
    }
}
