//! Adapts a commit's tree to the [`Files`] trait of [`config_documents`], for the gate and for effective
//! documents.
//!
//! Symbolic links are listed without content: the gate refuses documents that are links, so none has to be
//! followed.

use std::borrow::Borrow;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::{FileKind, Files, FilesError};
use repos::{Mode, Oid, Reader, RepoPath, Store};

use crate::entry::RepoName;

/// The path of a repository's file in a working copy.
pub(crate) fn in_working_copy(repo: &RepoName, path: &impl std::fmt::Display) -> String {
    if repo.is_global() { format!("{repo}/{path}") } else { path.to_string() }
}

/// The repository that has a file of a subcluster's working copy, and its path there.
pub fn in_repository<'p>(subcluster: &RepoName, path: &'p str) -> (RepoName, &'p str) {
    path.strip_prefix("global/").map_or_else(|| (subcluster.clone(), path), |inner| (RepoName::global(), inner))
}

/// The text of a document in a tree. `None` if there is no such file, or if it is too large or not UTF-8.
pub(crate) fn text_at(reader: &Reader, tree: Oid, path: &RepoPath) -> Result<Option<String>, repos::Error> {
    let Some(entry) = reader.entry(tree, path)?.filter(|entry| entry.mode.is_file()) else { return Ok(None) };
    match reader.blob(entry.id, MAX_DOCUMENT_BYTES) {
        Ok(data) => Ok(String::from_utf8(data).ok()),
        Err(repos::Error::TooLarge { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The files of one tree, read through an owned or a borrowed reader.
pub struct TreeFiles<R = Reader> {
    reader: R,
    tree: Oid,
    limit_bytes: u64,
    /// The directories that were read: the gate looks up the same ones for hundreds of nodes.
    directories: RefCell<HashMap<Oid, Arc<Directory>>>,
}

/// The entries of a directory whose names are UTF-8.
type Directory = BTreeMap<String, (Mode, Oid)>;

impl<R: Borrow<Reader>> TreeFiles<R> {
    pub fn new(reader: R, tree: Oid) -> Self {
        Self { reader, tree, limit_bytes: MAX_DOCUMENT_BYTES, directories: RefCell::default() }
    }

    /// Also reads files that are larger than a document.
    pub(crate) fn with_limit(self, limit_bytes: u64) -> Self {
        Self { limit_bytes, ..self }
    }

    /// The files of a commit; none for [`Oid::NULL`].
    pub fn of_commit(reader: R, commit: Oid) -> Result<Self, repos::Error> {
        let tree = if commit.is_null() { Oid::EMPTY_TREE } else { reader.borrow().tree_of(commit)? };
        Ok(Self::new(reader, tree))
    }

    /// The names of the files and directories at the root.
    pub(crate) fn root_names(&self) -> Result<Vec<String>, repos::Error> {
        Ok(self.directory(self.tree)?.keys().cloned().collect())
    }

    fn directory(&self, id: Oid) -> Result<Arc<Directory>, repos::Error> {
        if let Some(known) = self.directories.borrow().get(&id) {
            return Ok(known.clone());
        }
        let entries = self.reader.borrow().list(id, None, false)?;
        let named = entries.iter().filter_map(|entry| Some((entry.path.as_str()?.to_owned(), (entry.mode, entry.id))));
        let directory = Arc::new(named.collect::<Directory>());
        self.directories.borrow_mut().insert(id, directory.clone());
        Ok(directory)
    }

    fn entry(&self, path: &str) -> Result<Option<(Mode, Oid)>, repos::Error> {
        let mut at = (Mode::Dir, self.tree);
        for name in path.split('/') {
            if at.0 != Mode::Dir {
                return Ok(None);
            }
            match self.directory(at.1)?.get(name) {
                Some(entry) => at = *entry,
                None => return Ok(None),
            }
        }
        Ok(Some(at))
    }

    fn walk(&self, id: Oid, prefix: &str, found: &mut Vec<String>) -> Result<(), repos::Error> {
        for (name, (mode, id)) in self.directory(id)?.iter() {
            let path = format!("{prefix}{name}");
            match mode {
                Mode::Dir => self.walk(*id, &format!("{path}/"), found)?,
                mode if mode.is_blob() => found.push(path),
                _ => {}
            }
        }
        Ok(())
    }
}

impl<R: Borrow<Reader>> Files for TreeFiles<R> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        let read = || match self.entry(path)? {
            Some((mode, id)) if mode.is_file() => self.reader.borrow().blob(id, self.limit_bytes).map(Some),
            _ => Ok(None),
        };
        read().map_err(|error| match error {
            repos::Error::TooLarge { .. } => FilesError::too_large(path),
            error => FilesError::new(path, error),
        })
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let directory = directory.trim_end_matches('/');
        let mut found = Vec::new();
        let mut list = || match self.entry(directory)? {
            _ if directory.is_empty() => self.walk(self.tree, "", &mut found),
            Some((Mode::Dir, id)) => self.walk(id, &format!("{directory}/"), &mut found),
            _ => Ok(()),
        };
        list().map_err(|error: repos::Error| FilesError::new(directory, error))?;
        found.sort();
        Ok(found)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        let kind = || match self.entry(path)? {
            Some((Mode::Symlink, id)) => {
                let target = self.reader.borrow().blob(id, MAX_DOCUMENT_BYTES)?;
                Ok(Some(FileKind::Link(target)))
            }
            Some((mode, _)) if mode.is_file() => Ok(Some(FileKind::File { executable: mode == Mode::Exec })),
            _ => Ok(None),
        };
        kind().map_err(|error: repos::Error| FilesError::new(path, error))
    }
}

/// The files of a commit that will probably not be read: the store is opened on first access.
pub struct LazyFiles {
    store: Store,
    commit: Oid,
    opened: OnceCell<Box<TreeFiles>>,
}

impl LazyFiles {
    pub fn new(store: Store, commit: Oid) -> Self {
        Self { store, commit, opened: OnceCell::new() }
    }

    fn open(&self, path: &str) -> Result<&TreeFiles, FilesError> {
        if self.opened.get().is_none() {
            let open = || TreeFiles::of_commit(self.store.reader()?, self.commit);
            let files = open().map_err(|error| FilesError::new(path, error))?;
            // The cell is not shared between threads, so it is still empty.
            let _ = self.opened.set(Box::new(files));
        }
        Ok(self.opened.get().expect("it was just filled"))
    }
}

impl Files for LazyFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.open(path)?.read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.open(directory)?.list(directory)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.open(path)?.kind(path)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use repos::{Content, Draft, RepoPath, TreeChange};

    use super::*;

    #[test]
    fn links_are_listed_without_content() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::init(&dir.path().join("r.git")).unwrap();
        let mut draft = Draft::new(&store).unwrap();
        let put = |path: &str, mode, text: &'static str| TreeChange::Put {
            path: RepoPath::new(path).unwrap(),
            mode: Some(mode),
            content: Content::Bytes(Bytes::from_static(text.as_bytes())),
        };
        let changes = [put("d/file", Mode::File, "content"), put("d/link", Mode::Symlink, "file")];
        let tree = draft.apply(Oid::EMPTY_TREE, &changes).unwrap();
        let files = TreeFiles::<&Reader>::new(&draft, tree);
        assert_eq!(files.read("d/file").unwrap().as_deref(), Some(b"content".as_slice()));
        for absent in ["d/link", "d", "none", "../x", ""] {
            assert_eq!(files.read(absent).unwrap(), None, "{absent:?}");
        }
        assert_eq!(files.kind("d/link").unwrap(), Some(FileKind::Link(b"file".to_vec())));
        assert_eq!(files.kind("d/file").unwrap(), Some(FileKind::File { executable: false }));
        assert_eq!(files.kind("d").unwrap(), None);
        assert_eq!(files.list("").unwrap(), ["d/file", "d/link"]);
        assert_eq!(files.list("d/").unwrap(), ["d/file", "d/link"]);
        assert_eq!(files.list("d/file").unwrap(), [] as [&str; 0]);
        let nothing = LazyFiles::new(store, Oid::NULL);
        assert_eq!(nothing.list("").unwrap(), [] as [&str; 0]);
    }
}
