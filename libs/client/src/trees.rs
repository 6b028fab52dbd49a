//! The trees of a working copy as files: as they were committed, and with the local edits that a commit
//! would send.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config_documents::{Checkout, FileKind, Files, FilesError, Overlay};
use repos::worktree::WorkingCopy;
use repos::{Mode, Oid, Reader, RepoPath};

use crate::update::UpdateError;

/// The files of a working copy as they were committed.
pub struct CommittedFiles {
    /// The innermost first.
    mounts: Vec<Mount>,
    /// The files of the directories that were listed, by their paths in the working copy.
    listed: RefCell<BTreeMap<String, (Mode, Oid)>>,
}

struct Mount {
    /// The directory below the root; empty for the root.
    at: String,
    reader: Reader,
    tree: Oid,
}

impl CommittedFiles {
    /// The files of the revisions that the working copy is at.
    pub fn open(wc: &WorkingCopy) -> Result<Self, UpdateError> {
        let mut commits = BTreeMap::new();
        for (mount, base) in wc.mounts().iter().zip(wc.bases()?) {
            if let Some(base) = base {
                commits.insert(mount.name.clone(), base.commit);
            }
        }
        Self::at(wc, &commits)
    }

    /// The files of these commits, by repository. Their objects must be in the working copy's stores.
    pub fn at(wc: &WorkingCopy, commits: &BTreeMap<String, Oid>) -> Result<Self, UpdateError> {
        let mut mounts = Vec::new();
        for mount in wc.mounts() {
            let Some(commit) = commits.get(&mount.name) else { continue };
            let reader = wc.objects(&mount.name)?.reader()?;
            let tree = if commit.is_null() { Oid::EMPTY_TREE } else { reader.tree_of(*commit)? };
            mounts.push(Mount { at: mount.at.clone(), reader, tree });
        }
        mounts.sort_by_key(|mount| std::cmp::Reverse(mount.at.len()));
        Ok(Self { mounts, listed: RefCell::default() })
    }

    /// Returns the paths at which these files differ from those of other commits of the same working copy.
    pub fn paths_changed_since(&self, former: &Self) -> Result<BTreeSet<String>, repos::Error> {
        let mut paths = BTreeSet::new();
        for mount in &self.mounts {
            let former_tree = former.mounts.iter().find(|other| other.at == mount.at).map(|other| other.tree);
            for change in mount.reader.changes(former_tree, mount.tree)? {
                let Some(inside) = change.path.as_str() else { continue };
                paths.insert(if mount.at.is_empty() { inside.to_owned() } else { format!("{}/{inside}", mount.at) });
            }
        }
        Ok(paths)
    }

    /// The mount of a path, and the path inside of it. A mount hides what the outer tree has there.
    fn locate<'p>(&self, path: &'p str) -> Option<(&Mount, &'p str)> {
        self.mounts.iter().find_map(|mount| Some((mount, mount.inside(path)?)))
    }

    /// The file or link at a path.
    fn find(&self, path: &str) -> Result<Option<(&Reader, Mode, Oid)>, repos::Error> {
        let Some((mount, inside)) = self.locate(path) else { return Ok(None) };
        if let Some((mode, id)) = self.listed.borrow().get(path) {
            return Ok(Some((&mount.reader, *mode, *id)));
        }
        let Ok(name) = RepoPath::new(inside) else { return Ok(None) };
        let entry = mount.reader.entry(mount.tree, &name)?.filter(|entry| entry.mode.is_blob());
        Ok(entry.map(|entry| (&mount.reader, entry.mode, entry.id)))
    }

    fn list_below(&self, directory: &str) -> Result<Vec<String>, repos::Error> {
        let mut found = Vec::new();
        for mount in &self.mounts {
            let prefix = match mount.inside(directory).map(RepoPath::new) {
                _ if directory.is_empty() || directory == mount.at => None,
                Some(Ok(prefix)) => Some(prefix),
                _ => continue,
            };
            for entry in mount.reader.list(mount.tree, prefix.as_ref(), true)? {
                let Some(inside) = entry.path.as_str().filter(|_| entry.mode.is_blob()) else { continue };
                let path = if mount.at.is_empty() { inside.to_owned() } else { format!("{}/{inside}", mount.at) };
                if path != directory && self.locate(&path).is_some_and(|(own, _)| own.at == mount.at) {
                    self.listed.borrow_mut().insert(path.clone(), (entry.mode, entry.id));
                    found.push(path);
                }
            }
        }
        found.sort();
        Ok(found)
    }
}

impl Mount {
    fn inside<'p>(&self, path: &'p str) -> Option<&'p str> {
        if self.at.is_empty() { Some(path) } else { path.strip_prefix(&self.at)?.strip_prefix('/') }
    }
}

impl Files for CommittedFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        let read = || match self.find(path)? {
            Some((reader, mode, id)) if mode.is_file() => reader.blob(id, u64::MAX).map(Some),
            _ => Ok(None),
        };
        read().map_err(|error: repos::Error| FilesError::new(path, error))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.list_below(directory.trim_end_matches('/')).map_err(|error| FilesError::new(directory, error))
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        let kind = || match self.find(path)? {
            Some((reader, Mode::Symlink, id)) => Ok(Some(FileKind::Link(reader.blob(id, u64::MAX)?))),
            Some((_, mode, _)) => Ok(Some(FileKind::File { executable: mode == Mode::Exec })),
            None => Ok(None),
        };
        kind().map_err(|error: repos::Error| FilesError::new(path, error))
    }
}

/// Returns the paths of the local edits, new files included, unless they are [leftovers](crate::leftovers).
pub async fn edited_paths(wc: &WorkingCopy) -> Result<BTreeSet<String>, UpdateError> {
    let mut status = crate::update::status(wc).await?;
    crate::leftovers::take_from(&mut status);
    let changes = status.mounts.iter().flat_map(|mount| &mount.changes);
    Ok(changes.filter_map(|change| change.path.as_str().map(str::to_owned)).collect())
}

/// The committed files with local edits over them, whose paths are `edited`. Files that git ignores are left out.
pub fn with_edits<'a>(
    committed: &'a CommittedFiles,
    root: &Path,
    edited: &'a BTreeSet<String>,
) -> Overlay<'a, &'a CommittedFiles, Checkout> {
    Overlay::new(committed, Checkout::new(root), edited.iter().map(String::as_str))
}
