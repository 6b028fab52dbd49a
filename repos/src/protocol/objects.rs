//! A cache of parsed objects for the duration of one request.
//!
//! A fetch reads few trees, but the same ones repeatedly: the trees of a commit and of its child differ in a
//! handful of directories. So parsed trees are cached up to a limit. The links of commits are small and are
//! all kept, up to the limit on visited commits.

use std::cell::{OnceCell, RefCell};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use super::{Error, Result};
use crate::object::{self, CommitLinks};
use crate::serving::Serving;
use crate::{Mode, Object, ObjectKind, Oid, Reader, Store, tree};

/// The limit of the tree cache. 16 MB hold the trees of some hundred thousand files. A full cache is emptied,
/// because the walk has moved on by then.
const TREE_CACHE_BYTES: usize = 16 << 20;
/// The first commits that a request visits are the newest ones, and kept for others.
const MAX_NEWEST: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TreeEntry {
    pub(crate) kind: EntryKind,
    pub(crate) id: Oid,
    name: (u32, u32),
}

/// What an entry means for sending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Tree,
    Blob,
    /// A commit of another repository, never sent.
    Submodule,
}

#[derive(Debug)]
pub(crate) struct Tree {
    data: Vec<u8>,
    pub(crate) entries: Vec<TreeEntry>,
}

impl Tree {
    pub(crate) fn name(&self, entry: &TreeEntry) -> &[u8] {
        &self.data[entry.name.0 as usize..entry.name.1 as usize]
    }

    /// Compares two entries, possibly of different trees, in tree order.
    pub(crate) fn order(&self, entry: &TreeEntry, other: &Tree, other_entry: &TreeEntry) -> Ordering {
        let is_tree = |entry: &TreeEntry| entry.kind == EntryKind::Tree;
        tree::order(self.name(entry), is_tree(entry), other.name(other_entry), is_tree(other_entry))
    }
}

/// The objects of one store, as one request sees them.
pub(crate) struct Objects {
    store: Store,
    /// Made for the first object that is in no memory: a list of references needs none.
    reader: OnceCell<Reader>,
    links: RefCell<HashMap<Oid, Arc<CommitLinks>>>,
    trees: RefCell<TreeCache>,
    /// Reused for every object.
    buffer: RefCell<Vec<u8>>,
    max_commits: usize,
}

#[derive(Default)]
struct TreeCache {
    by_id: HashMap<Oid, Rc<Tree>>,
    bytes: usize,
}

impl Objects {
    /// `max_commits` limits how many commits the request may visit.
    pub(crate) fn new(store: &Store, max_commits: usize) -> Self {
        Objects {
            store: store.clone(),
            reader: OnceCell::new(),
            links: RefCell::default(),
            trees: RefCell::default(),
            buffer: RefCell::default(),
            max_commits,
        }
    }

    fn reader(&self) -> Result<&Reader> {
        if let Some(reader) = self.reader.get() {
            return Ok(reader);
        }
        let reader = self.store.reader().map_err(Error::store)?;
        Ok(self.reader.get_or_init(|| reader))
    }

    /// What the store keeps in memory for requests like this one.
    pub(crate) fn serving(&self) -> &Serving {
        self.store.serving()
    }

    /// The unpacked size of an object, which must exist.
    pub(crate) fn size(&self, id: Oid) -> Result<u64> {
        let header = self.reader()?.header(id).map_err(Error::store)?;
        // The slow path also finds an object that a concurrent repack is moving to another pack.
        header.map_or_else(|| Ok(self.object(id)?.data.len() as u64), |(_, bytes)| Ok(bytes))
    }

    /// The kind of an object; `None` if it does not exist.
    pub(crate) fn kind(&self, id: Oid) -> Result<Option<ObjectKind>> {
        match self.kind_quick(id)? {
            Some(kind) => Ok(Some(kind)),
            // The slow path also finds an object that a concurrent repack is moving to another pack.
            None => self.reader()?.find(id, &mut self.buffer.borrow_mut()).map_err(Error::store),
        }
    }

    /// Like [`kind`](Self::kind) but faster: during a repack an existing object may be missed. Good enough
    /// for haves, most of which do not exist here.
    pub(crate) fn kind_quick(&self, id: Oid) -> Result<Option<ObjectKind>> {
        if self.links.borrow().contains_key(&id) || self.serving().commit(id).is_some() {
            return Ok(Some(ObjectKind::Commit));
        }
        Ok(self.reader()?.header(id).map_err(Error::store)?.map(|(kind, _)| kind))
    }

    /// Tree, parents and time of a commit. It is an error if `id` is no commit.
    pub(crate) fn links(&self, id: Oid) -> Result<Arc<CommitLinks>> {
        if let Some(links) = self.links.borrow().get(&id) {
            return Ok(links.clone());
        }
        let links = match self.serving().commit(id) {
            Some(links) => links,
            None => {
                let links = self.reader()?.links(id, &mut self.buffer.borrow_mut()).map_err(Error::store)?;
                let links = Arc::new(links);
                if self.links.borrow().len() < MAX_NEWEST {
                    self.serving().remember_commit(id, links.clone());
                }
                links
            }
        };
        let mut known = self.links.borrow_mut();
        if known.len() >= self.max_commits {
            return Err(Error::TooLarge { what: "the request spans too many commits", limit: self.max_commits as u64 });
        }
        known.insert(id, links.clone());
        Ok(links)
    }

    pub(crate) fn tree(&self, id: Oid) -> Result<Rc<Tree>> {
        if let Some(tree) = self.trees.borrow().by_id.get(&id) {
            return Ok(tree.clone());
        }
        let data = self.reader()?.tree_data(id).map_err(Error::store)?;
        let tree = Rc::new(parse_tree(data).ok_or_else(|| damaged(id, "tree"))?);
        let mut cache = self.trees.borrow_mut();
        let bytes = tree.data.len() + tree.entries.len() * size_of::<TreeEntry>() + 100;
        if cache.bytes + bytes > TREE_CACHE_BYTES {
            *cache = TreeCache::default();
        }
        cache.bytes += bytes;
        cache.by_id.insert(id, tree.clone());
        Ok(tree)
    }

    /// Peels tags. Returns the tags on the way, the outermost first, and the object at the end; `None` if one
    /// of them does not exist.
    pub(crate) fn peel(&self, id: Oid) -> Result<Option<(Vec<Oid>, Oid, ObjectKind)>> {
        let mut tags = Vec::new();
        let mut at = id;
        loop {
            match self.kind(at)? {
                None => return Ok(None),
                Some(ObjectKind::Tag) => {
                    let mut buffer = self.buffer.borrow_mut();
                    self.reader()?.expect(at, ObjectKind::Tag, &mut buffer).map_err(Error::store)?;
                    let (target, _) = object::tag_target(&buffer).ok_or_else(|| damaged(at, "tag"))?;
                    tags.push(at);
                    at = target;
                }
                Some(kind) => return Ok(Some((tags, at, kind))),
            }
        }
    }

    /// The object that an annotated tag points at; `None` for any other object.
    pub(crate) fn peeled(&self, id: Oid) -> Result<Option<Oid>> {
        if let Some(known) = self.serving().peeled(id) {
            return Ok(known);
        }
        let Some((tags, end, _)) = self.peel(id)? else { return Ok(None) };
        let target = (!tags.is_empty()).then_some(end);
        self.serving().remember_peeled(id, target);
        Ok(target)
    }

    pub(crate) fn object(&self, id: Oid) -> Result<Object> {
        self.reader()?.object(id, u64::MAX).map_err(Error::store)
    }
}

fn damaged(id: Oid, kind: &str) -> Error {
    Error::store(crate::Error::Damaged { id, reason: format!("it is no readable {kind}") })
}

fn parse_tree(data: Vec<u8>) -> Option<Tree> {
    let mut entries = Vec::with_capacity(data.len() / 36 + 1);
    for entry in tree::entries(&data) {
        let entry = entry.ok()?;
        let begin = u32::try_from(data.subslice_range(entry.name)?.start).ok()?;
        let end = begin + u32::try_from(entry.name.len()).ok()?;
        let kind = match Mode::from_git(entry.mode) {
            Some(Mode::Dir) => EntryKind::Tree,
            Some(Mode::Submodule) => EntryKind::Submodule,
            _ => EntryKind::Blob,
        };
        entries.push(TreeEntry { kind, id: entry.id, name: (begin, end) });
    }
    Some(Tree { data, entries })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn tree(entries: &[(&str, &str)]) -> Tree {
        let mut data = Vec::new();
        for (mode, name) in entries {
            data.extend_from_slice(format!("{mode} {name}\0").as_bytes());
            data.extend_from_slice(&[7; 20]);
        }
        parse_tree(data).unwrap()
    }

    #[test]
    fn tree_entries_compare_in_git_order() {
        let one = tree(&[("100644", "a.b"), ("40000", "a"), ("100644", "a0"), ("160000", "b")]);
        for pair in one.entries.windows(2) {
            assert_eq!(one.order(&pair[0], &one, &pair[1]), Ordering::Less);
        }
        let kinds: Vec<_> = one.entries.iter().map(|entry| entry.kind).collect();
        assert_eq!(kinds, [EntryKind::Blob, EntryKind::Tree, EntryKind::Blob, EntryKind::Submodule]);
        assert_eq!(one.name(&one.entries[0]), b"a.b");
        // A file and a directory of the same name are different entries.
        let other = tree(&[("100644", "a")]);
        assert_ne!(one.order(&one.entries[1], &other, &other.entries[0]), Ordering::Equal);
    }

    #[test]
    fn truncated_trees_are_refused() {
        assert!(parse_tree(b"100644 a\0short".to_vec()).is_none());
    }
}
