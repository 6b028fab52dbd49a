//! What an update does to the files of the machine, or why it cannot. [`super::decide`] makes the plan.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use agent_core::MachinePath;
use serde::{Deserialize, Serialize};

use super::access::{AccessError, FileState, NewDirectory};
use super::inventory::Inventory;
use super::lines::LineError;
use super::wanted::WantedError;

/// The change of one path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) path: MachinePath,
    /// `None`: there is no file.
    pub(crate) before: Option<FileState>,
    pub(crate) after: Option<FileState>,
    /// True if the agent has not installed what is there.
    pub(crate) is_foreign: bool,
}

/// What an update does to the files of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeSet {
    /// One for each path.
    pub(crate) changes: Vec<Change>,
    /// Outermost first.
    pub(crate) directories: Vec<NewDirectory>,
    /// The directories whose place a file takes, outermost first.
    #[serde(default)]
    pub(crate) replaced_directories: Vec<NewDirectory>,
    /// The directories of `agent.toml` in which something changes.
    pub(crate) roots: BTreeSet<MachinePath>,
    /// Those of them that are exchanged as a whole.
    pub(crate) whole: BTreeSet<MachinePath>,
    /// The entries of the inventory that the update changes, as they are before it.
    pub(crate) earlier: Inventory,
    /// The same after it.
    pub(crate) inventory: Inventory,
    /// The services whose plans or files change, each with these paths.
    #[serde(default)]
    pub(crate) services: BTreeMap<String, BTreeSet<MachinePath>>,
    /// Those of them that lose their last file.
    #[serde(default)]
    pub(crate) emptied: BTreeSet<String>,
    /// New files that keep the narrower mode of those which they replace.
    #[serde(default)]
    pub(crate) narrowed: BTreeMap<MachinePath, u32>,
    /// By service: the former files that should come back, and have no saved copy.
    #[serde(default)]
    pub(crate) lost_originals: BTreeMap<String, BTreeSet<MachinePath>>,
    /// Adopted files that a return leaves to the machine again.
    #[serde(default)]
    pub(crate) given_back: BTreeSet<MachinePath>,
    /// The number under which the journal is kept after the update, for the way back.
    #[serde(default)]
    pub(crate) kept_as: Option<u64>,
}

impl ChangeSet {
    /// Whether it changes only lines of a file, which is the machine's before and after it.
    pub(super) fn only_edits(&self, path: &str) -> bool {
        let sides = [&self.earlier, &self.inventory];
        sides.iter().any(|side| side.edits.contains_key(path))
            && !sides.iter().any(|side| side.files.contains_key(path))
    }
}

/// Why an update cannot be installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotInstallable {
    /// The paths that were edited by hand, and that the update changes. `service` has the first one.
    #[error("{}", edited_message(paths))]
    Edited { paths: Vec<String>, service: String },
    #[error("{service} takes over {path} from {holder}, which is held back")]
    Taken { path: String, service: String, holder: String },
    #[error("{service} cannot edit {path}: {why}")]
    Lines { path: String, service: String, why: LineError },
    #[error("{other} installs {path}, so {service} cannot have it in `edits` or `links`")]
    Claimed { path: String, service: String, other: String },
    #[error("{path} is a directory with {other}, which the agent has not installed; move that away")]
    Occupied { path: String, other: String },
    #[error("{to} cannot be exchanged as a whole: {mount} is a mount point")]
    MountPoint { to: String, mount: String },
    /// Otherwise the permission to commit would include the permission to run commands.
    #[error("{0} belongs to the agent, which never installs its own files from a repository")]
    Own(String),
    /// In containers `/etc/hosts` is one.
    #[error("{0} is a mount point and cannot be replaced")]
    MountedFile(String),
    #[error("{0} is immutable or append-only (see lsattr), and cannot be changed")]
    Immutable(String),
    #[error("{path}, which had the previous files, is damaged or missing", path = .0.display())]
    LostJournal(PathBuf),
    #[error(transparent)]
    Wanted(#[from] WantedError),
    #[error(transparent)]
    Access(#[from] AccessError),
}

impl NotInstallable {
    /// True if the operator can make the same update possible without changing anything else.
    pub(crate) fn is_edit(&self) -> bool {
        matches!(self, NotInstallable::Edited { .. })
    }

    /// Returns the held service that the refused one waits for.
    pub(crate) fn holder(&self) -> Option<&str> {
        if let NotInstallable::Taken { holder, .. } = self { Some(holder) } else { None }
    }
}

fn edited_message(paths: &[String]) -> String {
    const SHOWN: usize = 5;
    let mut shown = paths.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
    if paths.len() > SHOWN {
        shown.push_str(&format!(" and {} more", paths.len() - SHOWN));
    }
    let (were, files) = if paths.len() == 1 { ("was", "file") } else { ("were", "files") };
    format!("{shown} {were} edited by hand, and the update changes the same {files}")
}
