//! Copies of files that the agent replaces and that it has not installed: what was there before the first
//! installation, and edits by hand that an operator discards or that are made during an update.
//!
//! They have their paths below `saved/` in the agent's data directory, and their owners and modes. None is
//! ever replaced.

use std::io;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Path, PathBuf};

use super::access::{self, AccessError, FileState, Kind};

#[derive(Clone, Debug)]
pub(super) struct Saved {
    root: PathBuf,
}

impl Saved {
    pub(super) fn new(data: &Path) -> Saved {
        Saved { root: data.join("saved") }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Saves what is at `place` as that of `path`. Idempotent.
    pub(super) fn keep(&self, path: &str, place: &str) -> Result<(), AccessError> {
        access::read(place)?.map_or(Ok(()), |(state, data)| self.add(path, &state, &data))
    }

    /// Saves a file or link as that of `path`. Idempotent.
    pub(super) fn add(&self, path: &str, state: &FileState, data: &[u8]) -> Result<(), AccessError> {
        let copy = self.write(path, state, data).map_err(AccessError::io("save", path))?;
        tracing::info!(path, copy = %copy.display(), "saved a file");
        Ok(())
    }

    /// The content of a saved file; `None` if its copy was removed or changed. A link needs none.
    pub(super) fn find(&self, path: &str, state: &FileState) -> Option<Vec<u8>> {
        let Kind::File { sha256, .. } = &state.kind else { return Some(Vec::new()) };
        self.copies(path).iter().filter_map(|copy| std::fs::read(copy).ok()).find(|data| access::hash(data) == *sha256)
    }

    /// The regular files that may be copies of a path.
    pub(super) fn copies(&self, path: &str) -> Vec<PathBuf> {
        let (above, name) = access::split(path);
        let numbered = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with(name);
        let entries = std::fs::read_dir(self.directory(above)).into_iter().flatten().filter_map(Result::ok);
        let files = entries.filter(numbered).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        files.map(|entry| entry.path()).collect()
    }

    /// All regular files.
    pub(super) fn all(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut directories = vec![self.root.clone()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok) {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                    Ok(kind) if kind.is_file() => found.push(entry.path()),
                    _ => {}
                }
            }
        }
        found
    }

    /// The directory for copies from this one. Where a copy of a file has its name, it gets another.
    fn directory(&self, path: &str) -> PathBuf {
        let mut directory = self.root.clone();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            directory.push(name);
            let mut number = 0;
            while directory.symlink_metadata().is_ok_and(|there| !there.is_dir()) {
                number += 1;
                directory.set_file_name(format!("{name}.{number}"));
            }
        }
        directory
    }

    fn write(&self, path: &str, state: &FileState, data: &[u8]) -> io::Result<PathBuf> {
        let (above, name) = access::split(path);
        let parent = &self.directory(above);
        let first = parent.join(name);
        ec_daemon::os::files::create_dirs(parent, 0o700).map_err(io::Error::other)?;
        let mut copy = first.clone();
        let mut number = 0;
        while copy.symlink_metadata().is_ok() {
            let is_same = match &state.kind {
                Kind::File { .. } => std::fs::read(&copy).is_ok_and(|saved| saved == data),
                Kind::Link { target } => std::fs::read_link(&copy).is_ok_and(|saved| saved == Path::new(target)),
            };
            if is_same {
                return Ok(copy);
            }
            number += 1;
            copy = PathBuf::from(format!("{}.{number}", first.display()));
        }
        match &state.kind {
            Kind::File { mode, .. } => ec_daemon::os::files::write_new(&copy, data, *mode & 0o777)
                .inspect_err(|_| drop(std::fs::remove_file(&copy)))
                .map_err(io::Error::other)?,
            Kind::Link { target } => symlink(target, &copy)?,
        }
        // The copy is readable for the agent either way.
        let _ = lchown(&copy, Some(state.uid), Some(state.gid));
        ec_daemon::os::files::sync_dir(parent).map_err(io::Error::other)?;
        Ok(copy)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn no_copy_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let file = root.join("etc.conf");
        let path = file.to_str().unwrap();
        let saved = Saved::new(&root);
        for content in ["one", "one", "two", "two", "one"] {
            std::fs::write(&file, content).unwrap();
            saved.keep(path, path).unwrap();
        }
        let copy = root.join("saved").join(path.trim_start_matches('/'));
        let second = PathBuf::from(format!("{}.1", copy.display()));
        assert_eq!(
            (std::fs::read(&copy).unwrap(), std::fs::read(&second).unwrap()),
            (b"one".to_vec(), b"two".to_vec())
        );
        assert_eq!(std::fs::read_dir(copy.parent().unwrap()).unwrap().count(), 2);
    }

    #[test]
    fn file_and_directory_of_one_name_are_saved() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let file = root.join("etc.conf");
        std::fs::write(&file, "text").unwrap();
        let saved = Saved::new(&root);
        for path in ["/etc/app", "/etc/app/inner", "/etc/app"] {
            saved.keep(path, file.to_str().unwrap()).unwrap();
        }
        for copy in ["etc/app", "etc/app.1/inner"] {
            assert_eq!(std::fs::read_to_string(root.join("saved").join(copy)).unwrap(), "text", "{copy}");
        }
    }
}
