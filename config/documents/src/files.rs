//! Read access to trees of files.
//!
//! A tree is laid out like a working copy: `default/duravip.toml`, `n1/logd.toml`, `global/cluster.toml`.
//! Implementations of [`Files`] decide where the files are: a directory, two git commits, a cache.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ec_wire::units::HumanSize;

/// The largest document. 10,240 addresses with all their settings need a fifth of it; the limit bounds the
/// memory that a hostile commit can take.
pub const MAX_DOCUMENT_BYTES: u64 = 8 << 20;

/// An existing file or directory could not be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}")]
pub struct FilesError {
    pub path: String,
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

#[derive(Debug, thiserror::Error)]
#[error("the file is larger than {}, the limit of documents and templates", HumanSize::from_bytes(MAX_DOCUMENT_BYTES))]
struct TooLarge;

impl FilesError {
    pub fn new(path: &str, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { path: path.to_owned(), source: source.into() }
    }

    /// A file over [`MAX_DOCUMENT_BYTES`]. Unlike the other errors, this is a fault of the tree.
    pub fn too_large(path: &str) -> Self {
        Self::new(path, TooLarge)
    }

    pub fn is_too_large(&self) -> bool {
        self.source.is::<TooLarge>()
    }
}

/// What a path of a tree is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileKind {
    File {
        executable: bool,
    },
    /// A symbolic link with its target.
    Link(Vec<u8>),
}

/// A read-only tree of files, which must not change during a validation. Paths are relative, separated by
/// `/`, and have no `.` or `..`.
pub trait Files {
    /// The content of a file; `None` when it does not exist or is a directory.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError>;

    /// The paths of all files below a directory (`""` for all), sorted; empty when the directory does not
    /// exist. Names that are not UTF-8 are omitted, since no document can have one.
    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError>;

    /// The type of what is at a path; `None` when it does not exist or is a directory.
    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        Ok(self.read(path)?.map(|_| FileKind::File { executable: false }))
    }
}

impl<F: Files + ?Sized> Files for &F {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        (**self).read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        (**self).list(directory)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        (**self).kind(path)
    }
}

/// A directory on disk that is laid out like a working copy, without `.git`. Links to files are followed, since
/// administrators arrange such directories with them; [`Checkout`](super::Checkout) does not.
#[derive(Debug, Clone)]
pub struct DirFiles {
    root: PathBuf,
}

impl DirFiles {
    /// The directory need not exist yet.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    fn walk(&self, directory: &str, found: &mut Vec<String>) -> Result<(), FilesError> {
        let entries = match fs::read_dir(self.root.join(directory)) {
            Ok(entries) => entries,
            Err(error) if is_absent(&error) => return Ok(()),
            Err(error) => return Err(FilesError::new(directory, error)),
        };
        for entry in entries {
            let entry = entry.map_err(|error| FilesError::new(directory, error))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name == ".git" {
                continue;
            }
            let path = if directory.is_empty() { name } else { format!("{directory}/{name}") };
            // Links to directories are not followed: they may form a cycle.
            match entry.file_type().map_err(|error| FilesError::new(&path, error))? {
                kind if kind.is_dir() => self.walk(&path, found)?,
                kind if kind.is_file() => found.push(path),
                kind if kind.is_symlink() && self.root.join(&path).is_file() => found.push(path),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Files for DirFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        match fs::read(self.root.join(path)) {
            Ok(data) => Ok(Some(data)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(FilesError::new(path, error)),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let mut found = Vec::new();
        self.walk(directory.trim_end_matches('/'), &mut found)?;
        found.sort();
        Ok(found)
    }
}

fn is_absent(error: &io::Error) -> bool {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory | IsADirectory)
}

/// Files in memory, for tests and small snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryFiles(pub BTreeMap<String, Vec<u8>>);

impl MemoryFiles {
    pub fn from_texts<'a>(texts: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self(texts.into_iter().map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec())).collect())
    }
}

impl Files for MemoryFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        Ok(self.0.get(path).cloned())
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        Ok(self.0.keys().filter(|path| is_below(path, directory)).cloned().collect())
    }
}

fn is_below(path: &str, directory: &str) -> bool {
    let directory = directory.trim_end_matches('/');
    directory.is_empty() || path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

/// The files of one source, and at some paths those of another.
#[derive(Debug, Clone)]
pub struct Overlay<'a, B, T> {
    base: B,
    top: T,
    paths: BTreeSet<&'a str>,
}

impl<'a, B: Files, T: Files> Overlay<'a, B, T> {
    /// At `paths` there is what `top` has there, or nothing.
    pub fn new(base: B, top: T, paths: impl IntoIterator<Item = &'a str>) -> Self {
        Self { base, top, paths: paths.into_iter().collect() }
    }

    fn source(&self, path: &str) -> &dyn Files {
        if self.paths.contains(path) { &self.top } else { &self.base }
    }
}

impl<B: Files, T: Files> Files for Overlay<'_, B, T> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.source(path).read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let mut found = self.base.list(directory)?;
        found.retain(|path| !self.paths.contains(path.as_str()));
        for path in self.paths.iter().filter(|path| is_below(path, directory)) {
            if self.top.kind(path)?.is_some() {
                found.push((*path).to_owned());
            }
        }
        found.sort();
        Ok(found)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.source(path).kind(path)
    }
}

/// A subcluster's repository with the repository `global` mounted at `global/`, as in a working copy.
#[derive(Debug, Clone)]
pub struct Mounted<S, G> {
    pub subcluster: S,
    pub global: G,
}

impl<S: Files, G: Files> Files for Mounted<S, G> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        match path.strip_prefix("global/") {
            Some(inner) => self.global.read(inner),
            None => self.subcluster.read(path),
        }
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        match path.strip_prefix("global/") {
            Some(inner) => self.global.kind(inner),
            None => self.subcluster.kind(path),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let directory = directory.trim_end_matches('/');
        let global = |inner: &str| -> Result<Vec<String>, FilesError> {
            Ok(self.global.list(inner)?.into_iter().map(|path| format!("global/{path}")).collect())
        };
        if directory == "global" {
            return global("");
        }
        if let Some(inner) = directory.strip_prefix("global/") {
            return global(inner);
        }
        let mut found = self.subcluster.list(directory)?;
        if directory.is_empty() {
            found.retain(|path| !path.starts_with("global/"));
            found.extend(global("")?);
            found.sort();
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn directory_and_mounted_repositories_list_alike() {
        let own = MemoryFiles::from_texts([("default/a.toml", "a"), ("n1/sub/b.toml", "b")]);
        let global = MemoryFiles::from_texts([("cluster.toml", "c"), ("x/y.toml", "y")]);
        let mounted = Mounted { subcluster: own, global };

        let dir = tempfile::tempdir().unwrap();
        for path in mounted.list("").unwrap() {
            let target = dir.path().join(&path);
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::write(target, mounted.read(&path).unwrap().unwrap()).unwrap();
        }
        fs::create_dir_all(dir.path().join("global/.git")).unwrap();
        fs::write(dir.path().join("global/.git/HEAD"), "x").unwrap();
        let on_disk = DirFiles::new(dir.path());

        for directory in ["", "default", "global", "global/x", "n1", "n1/", "nothing", "defaul"] {
            assert_eq!(on_disk.list(directory).unwrap(), mounted.list(directory).unwrap(), "{directory:?}");
        }
        for path in ["default/a.toml", "global/x/y.toml", "default", "nothing", "default/a.toml/b"] {
            assert_eq!(on_disk.read(path).unwrap(), mounted.read(path).unwrap(), "{path:?}");
        }
        assert_eq!(
            mounted.list("").unwrap(),
            ["default/a.toml", "global/cluster.toml", "global/x/y.toml", "n1/sub/b.toml"]
        );
    }
}
