//! Builds new objects in memory.
//!
//! A [`Draft`] sees the objects of its store and its own. Several commits can be chained in one draft.
//! Nothing is written: [`Draft::into_pack`] returns exactly what the draft made, and dropping a draft leaves
//! no trace.
//!
//! The pack includes objects that the store happens to have already. A store also has unreachable objects,
//! and another replica, which got its objects in another way, may lack them: a pack must bring everything
//! that its commits newly use. Unchanged entries of an edited tree are not written again, so only the content
//! of a file that existed before at another path is sent twice.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use flate2::{Compress, Compression};
use serde::{Deserialize, Serialize};

use crate::edit::{EditError, TreeEditor};
use crate::gix;
use crate::object;
use crate::pack::{self, MAX_DELTA_BYTES, PackWriter, REF_DELTA, entry_header};
use crate::reader::{Mode, ObjectKind, Reader, Signature, damaged, odb_error, valid_entry};
use crate::tree;
use crate::versions::older_versions;
use crate::{Error, Oid, PackError, RepoPath, Result, Store};

/// One edit of a tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeChange {
    /// Creates or replaces a file and its parent directories. It is an error if the path is a directory.
    Put {
        path: RepoPath,
        /// `File`, `Exec` or `Symlink`. `None` keeps the mode of an existing file, or creates a `File`.
        mode: Option<Mode>,
        /// For a symbolic link, its target.
        content: Content,
    },
    /// Removes a file, or a directory recursively. The path must exist.
    Delete { path: RepoPath },
    /// Moves a file or a directory. `to` must not exist.
    Rename { from: RepoPath, to: RepoPath },
    /// Changes the mode of a file and keeps its content.
    Chmod {
        path: RepoPath,
        /// `File` or `Exec`.
        mode: Mode,
    },
}

/// The content of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Bytes(Bytes),
    /// A blob that the draft can read.
    Blob(Oid),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewCommit {
    pub tree: Oid,
    pub parents: Vec<Oid>,
    pub author: Signature,
    pub committer: Signature,
    /// A newline is added at its end if it has none.
    pub message: String,
}

/// Why [`Draft::apply`] refused a change.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The change does not fit the tree.
    #[error("{path}: {problem}")]
    Change {
        /// The path that the change names.
        path: RepoPath,
        problem: ApplyProblem,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] Error),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyProblem {
    /// There is nothing to delete, rename or change.
    #[error("there is no such file or directory")]
    NotFound,
    #[error("is a directory")]
    IsADirectory,
    /// A parent directory is a file.
    #[error("{0} is a file, not a directory")]
    NotADirectory(RepoPath),
    #[error("exists already")]
    Exists,
    #[error("cannot be moved into itself")]
    IntoItself,
    #[error("mode {0} is not for files")]
    Mode(Mode),
    #[error("blob {0} is missing")]
    MissingBlob(Oid),
}

/// New objects in memory on top of a store. Dereferences to a [`Reader`] that sees them.
#[derive(derive_more::Deref)]
pub struct Draft {
    reader: Reader,
}

#[derive(Default)]
pub(crate) struct NewObjects {
    objects: HashMap<Oid, (ObjectKind, Bytes)>,
    /// In order of creation, so that the same draft always makes the same pack.
    order: Vec<Oid>,
}

impl NewObjects {
    pub(crate) fn get(&self, id: Oid) -> Option<(ObjectKind, &Bytes)> {
        self.objects.get(&id).map(|(kind, data)| (*kind, data))
    }

    /// Marks the present state for [`roll_back`](Self::roll_back).
    pub(crate) fn savepoint(&self) -> usize {
        self.order.len()
    }

    /// The objects that `tips` reach, in order of creation, and as a set.
    fn reached_from(&self, tips: &[Oid]) -> Result<(Vec<Oid>, HashSet<Oid>)> {
        let reached = reachable(self, tips)?;
        Ok((self.order.iter().copied().filter(|id| reached.contains(id)).collect(), reached))
    }

    /// Drops the objects that were added since the savepoint.
    pub(crate) fn roll_back(&mut self, savepoint: usize) {
        for id in self.order.drain(savepoint..) {
            self.objects.remove(&id);
        }
    }
}

impl Draft {
    pub fn new(store: &Store) -> Result<Draft> {
        Ok(Draft::from_reader(store.reader()?))
    }

    /// An empty draft on what a reader sees, for instance a quarantine's.
    pub fn from_reader(reader: Reader) -> Draft {
        Draft { reader }
    }

    pub(crate) fn reader_mut(&mut self) -> &mut Reader {
        &mut self.reader
    }

    pub fn write_blob(&mut self, data: &[u8]) -> Result<Oid> {
        self.write(ObjectKind::Blob, Bytes::copy_from_slice(data))
    }

    pub(crate) fn write(&mut self, kind: ObjectKind, data: Bytes) -> Result<Oid> {
        let id = id_of(kind, &data)?;
        self.insert(id, kind, data);
        Ok(id)
    }

    pub(crate) fn insert(&mut self, id: Oid, kind: ObjectKind, data: Bytes) {
        let new_objects = self.reader.new_objects.get_mut();
        if let Entry::Vacant(slot) = new_objects.objects.entry(id) {
            slot.insert((kind, data));
            new_objects.order.push(id);
        }
    }

    /// Applies the changes in order and returns the new tree. `tree` may be [`Oid::EMPTY_TREE`]. Atomic: if
    /// one change does not fit, none is applied.
    pub fn apply(&mut self, tree: Oid, changes: &[TreeChange]) -> Result<Oid, ApplyError> {
        let mut editor = TreeEditor::new(&self.reader, tree)?;
        let mut blobs = Vec::new();
        for change in changes {
            apply_change(&mut editor, change, &mut blobs)?;
        }
        let (root, trees) = editor.finish();
        for (id, data) in blobs {
            self.insert(id, ObjectKind::Blob, data);
        }
        for (id, data) in trees {
            self.insert(id, ObjectKind::Tree, data.into());
        }
        Ok(root)
    }

    pub fn commit(&mut self, commit: &NewCommit) -> Result<Oid> {
        self.write(ObjectKind::Commit, object::write_commit(commit).into())
    }

    /// A self-contained pack of exactly the objects that the draft made, unreachable ones included. `None` if
    /// there are none.
    pub fn into_pack(self) -> Result<Option<Vec<u8>>> {
        let new_objects = self.reader.new_objects.borrow();
        self.pack(&new_objects, &new_objects.order, &HashMap::new())
    }

    /// Like [`Draft::into_pack`], but only what is reachable from `tips`, and without consuming the draft:
    /// the objects of refused candidates stay out.
    pub fn pack_of(&self, tips: &[Oid]) -> Result<Option<Vec<u8>>> {
        let new_objects = self.reader.new_objects.borrow();
        self.pack(&new_objects, &new_objects.reached_from(tips)?.0, &HashMap::new())
    }

    /// Like [`Draft::pack_of`], but a large file or directory is a delta on its previous version, if that is
    /// smaller. Such a pack can be installed where the parents of the commits are.
    pub fn delta_pack_of(&self, tips: &[Oid]) -> Result<Option<Vec<u8>>> {
        let new_objects = self.reader.new_objects.borrow();
        let (wanted, reached) = new_objects.reached_from(tips)?;
        let is_large = |id: &Oid| new_objects.get(*id).is_some_and(|(_, data)| data.len() >= MIN_LARGE_BYTES);
        let older =
            if wanted.iter().any(is_large) { older_versions(&self.reader, tips, &reached)? } else { HashMap::new() };
        self.pack(&new_objects, &wanted, &older)
    }

    /// `older`: what objects may be deltas on. The store has it, or it precedes them in the pack.
    fn pack(&self, new_objects: &NewObjects, wanted: &[Oid], older: &HashMap<Oid, Oid>) -> Result<Option<Vec<u8>>> {
        if wanted.is_empty() {
            return Ok(None);
        }
        let storing = |source| Error::Pack(PackError::Io { action: "write", source });
        let mut writer = PackWriter::new(Vec::new(), wanted.len() as u32).map_err(storing)?;
        let mut written = HashSet::new();
        // Commits first, as git orders its packs: a walk over history then reads the pack front to back.
        for kind in [ObjectKind::Commit, ObjectKind::Tag, ObjectKind::Tree, ObjectKind::Blob] {
            let objects = wanted.iter().filter_map(|id| Some((*id, new_objects.get(*id)?)));
            for (id, (_, data)) in objects.filter(|(_, (is, _))| *is == kind) {
                let base = older.get(&id).filter(|_| data.len() >= MIN_LARGE_BYTES);
                let base = base.filter(|base| written.contains(*base) || new_objects.get(**base).is_none());
                match base.map_or(Ok(None), |base| self.delta(*base, kind, data))? {
                    Some(entry) => writer.entry(&entry).map_err(storing)?,
                    None => writer.object(kind, data).map_err(storing)?,
                };
                written.insert(id);
            }
        }
        Ok(Some(writer.finish().map_err(storing)?.1))
    }

    /// The entry of an object as a delta, if that is much smaller.
    fn delta(&self, base: Oid, kind: ObjectKind, data: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut old = Vec::new();
        // Nothing new may depend on a damaged object.
        let has_base = |old: &mut Vec<u8>| self.reader.find(base, old).is_ok_and(|found| found == Some(kind));
        if data.len() as u64 > MAX_DELTA_BYTES || !has_base(&mut old) {
            return Ok(None);
        }
        let Some(delta) = pack::make_delta(&old, data) else { return Ok(None) };
        let mut entry = Vec::new();
        entry_header(REF_DELTA, delta.len() as u64, &mut entry);
        entry.extend_from_slice(base.as_bytes());
        pack::deflate(&mut Compress::new(Compression::fast(), true), &delta, &mut entry)
            .map_err(|source| PackError::Io { action: "write", source })?;
        Ok(Some(entry))
    }
}

/// Smaller objects take next to no time to compress and to send, and packs without deltas none to unpack.
const MIN_LARGE_BYTES: usize = 64 << 10;

pub(crate) fn id_of(kind: ObjectKind, data: &[u8]) -> Result<Oid> {
    gix::objs::compute_hash(gix::hash::Kind::Sha1, kind.into(), data).map(Oid::from).map_err(odb_error(Oid::NULL))
}

/// The new objects that are reachable from `tips`. The walk ends at any other object: it was in the store
/// before, and so was everything that it reaches.
fn reachable(new_objects: &NewObjects, tips: &[Oid]) -> Result<HashSet<Oid>> {
    let mut reached = HashSet::new();
    let mut todo = tips.to_vec();
    while let Some(id) = todo.pop() {
        let Some((kind, data)) = new_objects.get(id) else { continue };
        if !reached.insert(id) {
            continue;
        }
        match kind {
            ObjectKind::Commit => {
                let links = object::links(data).ok_or_else(|| damaged(id, "it is not a commit"))?;
                todo.push(links.tree);
                todo.extend(links.parents);
            }
            ObjectKind::Tree => {
                for entry in tree::entries(data) {
                    todo.push(valid_entry(id, entry)?.0.id);
                }
            }
            ObjectKind::Tag => todo.extend(object::tag_target(data).map(|(target, _)| target)),
            ObjectKind::Blob => {}
        }
    }
    Ok(reached)
}

fn apply_change(
    editor: &mut TreeEditor<'_>,
    change: &TreeChange,
    blobs: &mut Vec<(Oid, Bytes)>,
) -> Result<(), ApplyError> {
    let at = |path: &RepoPath| {
        let path = path.clone();
        move |failure: EditError| match failure {
            EditError::Problem(problem) => ApplyError::Change { path, problem },
            EditError::Store(err) => ApplyError::Store(err),
        }
    };
    match change {
        TreeChange::Put { path, mode, content: Content::Bytes(data) } => {
            let id = id_of(ObjectKind::Blob, data)?;
            if editor.put(path, *mode, id).map_err(at(path))? {
                blobs.push((id, data.clone()));
            }
            Ok(())
        }
        TreeChange::Put { path, mode, content: Content::Blob(id) } => {
            if !editor.has_blob(*id)? {
                return Err(at(path)(EditError::Problem(ApplyProblem::MissingBlob(*id))));
            }
            editor.put(path, *mode, *id).map(|_| ()).map_err(at(path))
        }
        TreeChange::Delete { path } => editor.delete(path).map(|_| ()).map_err(at(path)),
        TreeChange::Rename { from, to } => editor.rename(from, to).map_err(|(path, failure)| at(&path)(failure)),
        TreeChange::Chmod { path, mode } => editor.chmod(path, *mode).map_err(at(path)),
    }
}
