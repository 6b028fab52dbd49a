//! Files and directories that take each other's places.
//!
//! The agent removes what it has installed. What else is in the way is saved and removed only by a revert or after an
//! operator has discarded it: a commit must not wipe a directory of the machine, nor replace one of its links to a
//! directory.

use std::collections::BTreeMap;

use agent_core::{InstallEntry, MachinePath};
use rustix::fs::{self, FileType};

use super::Decision;
use crate::install::access::{self, AccessError, FileState, Kind, NewDirectory};
use crate::install::change::is_within;
use crate::install::inventory::{Displaced, InstalledFile, above, below};
use crate::install::plan::NotInstallable;
use crate::install::wanted::Permissions;

impl<'a> Decision<'a> {
    /// Plans the removal of what keeps a file from being written at a path. Returns the file that is there itself.
    pub(super) fn make_way(
        &mut self,
        entry: &'a InstallEntry,
        path: &str,
        is_forced: bool,
    ) -> Result<Option<FileState>, NotInstallable> {
        let obstacle = match access::state(path) {
            Err(error) if error.is_obstacle() => error,
            there => return Ok(there?),
        };
        // An edit refuses the update later, with all others.
        if above(path).any(|directory| self.removed.contains(directory) || self.edited.contains_key(directory)) {
            return Ok(None);
        }
        let to = &entry.install.to;
        let mut inside = above(path).filter(|directory| directory.len() > to.len());
        let file_above = inside.find_map(|directory| Some((directory, access::state(directory).ok()??)));
        let is_directory = matches!(access::directory(path), Ok(Some(_)));
        match file_above {
            Some((directory, state)) if is_forced || matches!(state.kind, Kind::File { .. }) => {
                self.change(entry, directory, Some(state), None, true);
            }
            // A declared link replaces only an empty directory.
            None if is_directory && entry.is_declared_path() => self.clear(entry, path, path, false)?,
            None if is_directory && (is_forced || self.is_own_directory(path)) => {
                self.clear(entry, path, path, is_forced)?;
            }
            _ => return Err(obstacle.into()),
        }
        Ok(None)
    }

    fn is_own_directory(&self, path: &str) -> bool {
        let inventory = self.facts.inventory;
        inventory.directories.contains(path) || below(&inventory.files, path).next().is_some()
    }

    /// Plans the removal of a directory at or below the path of a new file.
    fn clear(
        &mut self,
        entry: &'a InstallEntry,
        file: &str,
        path: &str,
        is_forced: bool,
    ) -> Result<(), NotInstallable> {
        let Some(directory) = access::directory(path)? else { return Ok(()) };
        let stat = fs::fstat(&directory).map_err(AccessError::io("read", path))?;
        let old = NewDirectory {
            path: MachinePath::new(path),
            uid: stat.st_uid,
            gid: stat.st_gid,
            mode: stat.st_mode & 0o7777,
        };
        self.plan.replaced_directories.push(old);
        for (name, kind) in access::entries(directory).map_err(AccessError::io("read", path))? {
            let inner = format!("{path}/{}", name.to_string_lossy());
            if kind == FileType::Directory {
                self.clear(entry, file, &inner, is_forced)?;
            } else if self.removed.contains(inner.as_str()) || self.edited.contains_key(inner.as_str()) {
                continue;
            } else if is_forced {
                let there = access::state(&inner)?;
                self.change(entry, &inner, there, None, true);
            } else {
                return Err(NotInstallable::Occupied { path: file.to_owned(), other: inner });
            }
        }
        Ok(())
    }

    /// Plans the return of the empty directories whose places the leaving links have taken.
    pub(super) fn return_empty_directories(&mut self) {
        let inventory = self.facts.inventory;
        let is_link = |path: &&MachinePath| inventory.files.get(*path).is_some_and(InstalledFile::is_declared_link);
        for path in self.removed.iter().filter(is_link) {
            let is_planned = self.plan.directories.iter().any(|directory| directory.path == *path);
            if let Some(displaced) = inventory.displaced.get(path).filter(|_| !is_planned) {
                self.plan.directories.push(displaced.directory.clone());
            }
        }
    }

    /// Records the directories that the plan creates and replaces.
    pub(super) fn record_directories(&mut self) {
        let (inventory, plan) = (self.facts.inventory, &mut self.plan);
        plan.earlier.directories.clone_from(&inventory.directories);
        plan.inventory.directories.clone_from(&inventory.directories);
        for directory in plan.replaced_directories.iter().chain(&plan.directories) {
            let displaced = inventory.displaced.get_key_value(&directory.path);
            plan.earlier.displaced.extend(displaced.map(|(path, displaced)| (path.clone(), displaced.clone())));
        }
        for old in &plan.replaced_directories {
            let is_foreign = !plan.inventory.directories.remove(&old.path);
            plan.inventory.displaced.insert(old.path.clone(), Displaced { directory: old.clone(), is_foreign });
        }
        let is_own = |path: &MachinePath| inventory.displaced.get(path).is_none_or(|displaced| !displaced.is_foreign);
        plan.inventory.directories.extend(plan.directories.iter().map(|new| new.path.clone()).filter(is_own));
    }

    /// The directories that have to be created for the new files, outermost first.
    pub(super) fn missing_directories(&self) -> Result<Vec<NewDirectory>, NotInstallable> {
        let is_missing = |directory: &str| -> Result<bool, AccessError> {
            let is_replaced = above(directory).chain([directory]).any(|path| self.removed.contains(path));
            Ok(is_replaced || access::directory(directory)?.is_none())
        };
        let mut missing: BTreeMap<&str, NewDirectory> = BTreeMap::new();
        for (path, entry) in &self.written {
            for directory in above(path).rev() {
                if missing.contains_key(directory) || !is_missing(directory)? {
                    break;
                }
                if let Some(displaced) = self.facts.inventory.displaced.get(directory) {
                    missing.insert(directory, displaced.directory.clone());
                    continue;
                }
                let permissions = Permissions::of(entry)?;
                // What is above the entry's own directory belongs to the machine.
                let (uid, gid, mode) = match is_within(directory, &entry.install.to) {
                    true => (permissions.uid, permissions.gid, permissions.directory_mode()),
                    false => (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw(), 0o755),
                };
                missing.insert(directory, NewDirectory { path: MachinePath::new(directory), uid, gid, mode });
            }
        }
        Ok(missing.into_values().collect())
    }
}
