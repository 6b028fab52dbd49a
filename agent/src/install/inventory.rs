//! The accepted plan of this machine, with the files that it has displaced: `installed.json` in the agent's data
//! directory.
//!
//! A file that differs from its entry was edited by hand. Without the inventory every file counts as one that
//! was there before, and is saved before it is replaced. Unknown fields are ignored, so that another build
//! can add some.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::Path;

use agent_core::{InstallEntry, MachinePath, TreePath};
use serde::{Deserialize, Serialize};

use super::access::{FileState, NewDirectory};
use super::lines::EditedFile;
use super::originals::OriginalFile;
use crate::with_spare;

pub(super) const FILE: &str = "installed.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// By path.
    #[serde(default)]
    pub(crate) files: BTreeMap<MachinePath, InstalledFile>,
    /// The directories that the agent has created. It removes them when they are empty again.
    #[serde(default)]
    pub(crate) directories: BTreeSet<MachinePath>,
    /// What the machine had at a path before the agent first installed something there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) former: BTreeMap<MachinePath, OriginalFile>,
    /// The directories whose places files have taken. They come back with their owners and modes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) displaced: BTreeMap<MachinePath, Displaced>,
    /// Edits that `eccfg adopt` has committed. They block no update, although the commit may merge them with others.
    /// `None` is a deletion, which may uncover the file of another layer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) adopted: BTreeMap<MachinePath, Option<FileState>>,
    /// The paths at which `.files.toml` allows no file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) absent: BTreeMap<MachinePath, AbsentFile>,
    /// The files of the machine in which `edits` own lines.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) edits: BTreeMap<MachinePath, EditedFile>,
    /// Files with secrets that no service has any more. They are removed when no way back needs them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) abandoned: BTreeSet<MachinePath>,
}

/// The entry of `install` that an absent file belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AbsentFile {
    pub(crate) from: String,
    pub(crate) to: String,
}

impl AbsentFile {
    pub(crate) fn belongs_to(&self, entry: &InstallEntry) -> bool {
        self.from == entry.install.from && self.to == entry.install.to
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstalledFile {
    /// The entry of `install` that the file belongs to.
    pub(crate) from: String,
    pub(crate) to: String,
    /// The file of the working copy that it was made from.
    pub(crate) layer: TreePath,
    /// The secrets in it, as `NAME@VERSION`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) secrets: BTreeSet<String>,
    #[serde(flatten)]
    pub(crate) state: FileState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Displaced {
    #[serde(flatten)]
    pub(crate) directory: NewDirectory,
    /// The agent has not created it, and so does not remove it when it is empty.
    pub(crate) is_foreign: bool,
}

impl InstalledFile {
    /// Whether `links` has made it, and no directory of the layers.
    pub(super) fn is_declared_link(&self) -> bool {
        self.from.is_empty()
    }

    /// True if `agent.toml` still has the entry.
    pub(crate) fn belongs_to(&self, entry: &InstallEntry) -> bool {
        (&self.from, &self.to) == (&entry.install.from, &entry.install.to)
    }
}

impl Inventory {
    /// Without a readable copy, the inventory is empty: the files are then saved before they are replaced.
    pub(super) fn load(data: &Path) -> Inventory {
        with_spare::load(&data.join(FILE))
    }

    /// Whether a file is installed at a path, or has edits.
    pub(super) fn has(&self, path: &str) -> bool {
        self.files.contains_key(path) || self.edits.contains_key(path)
    }

    /// Whether `eccfg adopt` has committed a file as it is now. `there` is `None` for a missing file.
    pub(super) fn is_adopted(&self, path: &str, there: Option<&FileState>) -> bool {
        self.adopted.get(path).is_some_and(|adopted| adopted.as_ref() == there)
    }

    /// Whether one of these entries has the file at a path. Several services can install below one directory.
    pub(super) fn is_of(&self, path: &str, entries: &[InstallEntry]) -> bool {
        let has_file = |entry: &InstallEntry| match self.files.get(path) {
            Some(file) => file.belongs_to(entry),
            None => entry.is_declared_path() && self.edits.contains_key(path),
        };
        entries.iter().any(|entry| has_file(entry) && entry.install.covers(path))
    }

    /// Returns the paths at which an entry of `install` has a file or edits, or allows no file.
    pub(super) fn paths_of<'a>(&'a self, entry: &'a InstallEntry) -> impl Iterator<Item = &'a MachinePath> {
        let files =
            below(&self.files, &entry.install.to).filter(|(_, file)| file.belongs_to(entry)).map(|(path, _)| path);
        let absent = self.absent.iter().filter(|(_, file)| file.belongs_to(entry)).map(|(path, _)| path);
        let edited = below(&self.edits, &entry.install.to).filter(|_| entry.is_declared_path()).map(|(path, _)| path);
        files.chain(absent).chain(edited).filter(|path| entry.install.covers(path))
    }

    /// Replaces the entries of one part of the inventory by those of another. Returns false if that changes nothing.
    /// Idempotent.
    pub(super) fn replace(&mut self, old: &Inventory, new: &Inventory) -> bool {
        let is_other = self.directories != new.directories;
        self.directories.clone_from(&new.directories);
        is_other
            | replace(&mut self.files, &old.files, &new.files)
            | replace(&mut self.absent, &old.absent, &new.absent)
            | replace(&mut self.edits, &old.edits, &new.edits)
            | replace(&mut self.former, &old.former, &new.former)
            | replace(&mut self.displaced, &old.displaced, &new.displaced)
    }

    pub(super) fn store(&self, data: &Path) -> Result<(), ec_daemon::os::files::FileError> {
        with_spare::store(&data.join(FILE), self)
    }
}

fn replace<T: Clone + PartialEq>(
    all: &mut BTreeMap<MachinePath, T>,
    old: &BTreeMap<MachinePath, T>,
    new: &BTreeMap<MachinePath, T>,
) -> bool {
    let mut is_other = false;
    for path in old.keys().filter(|path| !new.contains_key(*path)) {
        is_other |= all.remove(path).is_some();
    }
    for (path, entry) in new {
        is_other |= all.insert(path.clone(), entry.clone()).as_ref() != Some(entry);
    }
    is_other
}

/// The entries below a directory.
pub(super) fn below<'a, T>(
    all: &'a BTreeMap<MachinePath, T>,
    directory: &str,
) -> impl Iterator<Item = (&'a MachinePath, &'a T)> + use<'a, T> {
    // `0` follows `/`.
    let bound = |end: char| Bound::Excluded(MachinePath::new(format!("{directory}{end}")));
    all.range((bound('/'), bound('0')))
}

/// The directories above a path, outermost first.
pub(super) fn above(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').filter(|(end, _)| *end > 0).map(|(end, _)| &path[..end])
}
