//! The trees of a working copy as files: as they were committed, and with the local edits that a commit
//! would send.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cluster::documents::{Checkout, FileKind, Files, FilesError, Overlay};
use repos::worktree::WorkingCopy;
use repos::{Mode, Oid, Reader, RepoPath};

use crate::error::UpdateError;

/// The files of a working copy as they were committed.
pub struct CommittedFiles {
    /// The innermost first.
    mounts: Vec<Mount>,
    /// Every file by its path in the working copy, once one was searched for by more than its path.
    listed: OnceCell<BTreeMap<String, (usize, Mode, Oid)>>,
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
        for mount in wc.mounts() {
            if let Some(base) = wc.base(&mount.name)? {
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
        Ok(Self { mounts, listed: OnceCell::new() })
    }

    fn listed(&self) -> Result<&BTreeMap<String, (usize, Mode, Oid)>, repos::Error> {
        if let Some(listed) = self.listed.get() {
            return Ok(listed);
        }
        let mut files = BTreeMap::new();
        for (number, mount) in self.mounts.iter().enumerate() {
            for entry in mount.reader.list(mount.tree, None, true)? {
                let Some(inside) = entry.path.as_str().filter(|_| entry.mode.is_blob()) else { continue };
                let path = if mount.at.is_empty() { inside.to_owned() } else { format!("{}/{inside}", mount.at) };
                // A mount hides what the outer tree has there.
                files.entry(path).or_insert((number, entry.mode, entry.id));
            }
        }
        Ok(self.listed.get_or_init(|| files))
    }
}

impl Files for CommittedFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        let inside = |at: &str| if at.is_empty() { Some(path) } else { path.strip_prefix(at)?.strip_prefix('/') };
        let Some((mount, inside)) = self.mounts.iter().find_map(|mount| Some((mount, inside(&mount.at)?))) else {
            return Ok(None);
        };
        let Ok(name) = RepoPath::new(inside) else { return Ok(None) };
        let read = || match mount.reader.entry(mount.tree, &name)? {
            Some(entry) if entry.mode.is_file() => mount.reader.blob(entry.id, u64::MAX).map(Some),
            _ => Ok(None),
        };
        read().map_err(|error: repos::Error| FilesError::new(path, error))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let directory = directory.trim_end_matches('/');
        let listed = self.listed().map_err(|error| FilesError::new(directory, error))?;
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let below = listed.range(prefix.clone()..).map(|(path, _)| path).take_while(|path| path.starts_with(&prefix));
        Ok(below.cloned().collect())
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        let kind = || match self.listed()?.get(path) {
            Some((mount, Mode::Symlink, id)) => {
                Ok(Some(FileKind::Link(self.mounts[*mount].reader.blob(*id, u64::MAX)?)))
            }
            Some((_, mode, _)) => Ok(Some(FileKind::File { executable: *mode == Mode::Exec })),
            None => Ok(None),
        };
        kind().map_err(|error: repos::Error| FilesError::new(path, error))
    }
}

/// The committed files with local edits over them, whose paths are `edited`. Files that git ignores are left out.
pub fn with_edits<'a>(
    committed: &'a CommittedFiles,
    root: &Path,
    edited: &'a BTreeSet<String>,
) -> Overlay<'a, &'a CommittedFiles, Checkout> {
    Overlay::new(committed, Checkout::new(root), edited.iter().map(String::as_str))
}
