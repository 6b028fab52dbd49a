//! Removes what a command has created, unless it succeeds: a command that fails leaves a machine as it was.
//!
//! Invariants: a path that existed when the guard learned of it is never touched, except that an empty
//! directory is emptied again. A path that did not exist is removed with everything in it, and so are missing
//! parent directories, if they are empty.
//!
//! Non-goals: restoring files that a command has replaced. Commands check before that nothing is in their
//! way.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The paths that a command may create. Dropping it removes them, so that a cancelled command cleans up too.
#[derive(Debug, Default)]
#[must_use = "dropping it removes the files"]
pub struct NewFiles {
    undo: Vec<(PathBuf, Undo)>,
    kept: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Undo {
    /// It did not exist.
    Remove,
    /// A missing parent. Other processes may use it by now.
    RemoveIfEmpty,
    /// It was an empty directory.
    Clear,
}

impl NewFiles {
    /// Notes a path that the command may create from now on.
    pub fn expect(&mut self, path: &Path) {
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if let Some(parent) = path.parent() {
                    self.expect_dir(parent);
                }
                self.undo.push((path.to_owned(), Undo::Remove));
            }
            Ok(found) if found.is_dir() && is_empty(path) => self.undo.push((path.to_owned(), Undo::Clear)),
            _ => {}
        }
    }

    /// Notes a directory that the command may create with its parents, and that other processes may use.
    pub fn expect_dir(&mut self, dir: &Path) {
        let missing = |dir: &&Path| !dir.is_empty() && fs::symlink_metadata(dir).is_err();
        let mut missing: Vec<_> = dir.ancestors().take_while(missing).map(Path::to_owned).collect();
        missing.reverse();
        self.undo.extend(missing.into_iter().map(|dir| (dir, Undo::RemoveIfEmpty)));
    }

    /// The files stay, until [`NewFiles::discard`].
    pub fn keep(&mut self) {
        self.kept = true;
    }

    /// The files are removed when this is dropped, as before [`NewFiles::keep`].
    pub fn discard(&mut self) {
        self.kept = false;
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        for (path, undo) in self.undo.iter().rev() {
            let undone = match undo {
                Undo::Remove => remove(path),
                Undo::Clear => clear(path),
                Undo::RemoveIfEmpty => {
                    // Fails if it is in use, which is intended.
                    let _ = fs::remove_dir(path);
                    Ok(())
                }
            };
            if let Err(error) = undone
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "a file of the failed command is left behind");
            }
        }
    }
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

fn clear(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| remove(&entry?.path()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_new_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("empty")).unwrap();
        fs::create_dir_all(path("full")).unwrap();
        fs::write(path("full/old"), "old").unwrap();
        let create = |files: &mut NewFiles| {
            for name in ["a/b/new", "empty", "full", "full/old", "full/new", "never"] {
                files.expect(&path(name));
            }
            fs::create_dir_all(path("a/b/new/deep")).unwrap();
            fs::write(path("empty/x"), "").unwrap();
            fs::write(path("full/new"), "").unwrap();
        };
        let mut files = NewFiles::default();
        create(&mut files);
        drop(files);
        assert!(!path("a").exists() && path("empty").exists() && !path("empty/x").exists());
        assert!(path("full/old").exists() && !path("full/new").exists());

        let mut files = NewFiles::default();
        create(&mut files);
        files.keep();
        drop(files);
        assert!(path("a/b/new/deep").exists() && path("empty/x").exists() && path("full/new").exists());
    }

    #[test]
    fn parent_in_use_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = NewFiles::default();
        files.expect(&dir.path().join("etc/identity"));
        fs::create_dir_all(dir.path().join("etc/identity")).unwrap();
        fs::write(dir.path().join("etc/of-another"), "").unwrap();
        drop(files);
        assert!(dir.path().join("etc/of-another").exists() && !dir.path().join("etc/identity").exists());
    }
}
