//! Reads objects.
//!
//! A [`Reader`] is one thread's view of a store. It sees every pack that was installed before the call, also
//! after the reader was made, and is not disturbed by a concurrent repack. On top of the store it may see
//! objects that exist only in memory, those of a [`Draft`](crate::Draft). Every object is checked against its
//! id when it is read: a corrupt disk causes errors, never wrong content.

use std::cell::{OnceCell, RefCell};
use std::collections::HashSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::Decompress;
use gix::objs::Find;
use gix_pack::cache::lru::{MemoryCappedHashmap, StaticLinkedList};
use serde::{Deserialize, Serialize};

use crate::commit_index::CommitIndex;
use crate::draft::NewObjects;
use crate::gix;
use crate::memtable::{self, Memtable};
use crate::object::{self, CommitLinks};
use crate::pack;
use crate::path::join_bytes;
use crate::revisions::Revisions;
use crate::tree;
use crate::{Error, Oid, RepoPath, Result};

/// The mode of a tree entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
// Six octal digits, as git prints a mode.
#[display("{:06o}", self.to_git())]
pub enum Mode {
    /// 100644.
    File,
    /// 100755.
    Exec,
    /// 120000.
    Symlink,
    /// 40000.
    Dir,
    /// 160000: a commit of another repository.
    Submodule,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectKind {
    Commit,
    Tree,
    Blob,
    Tag,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub kind: ObjectKind,
    /// The content, without git's header.
    pub data: Vec<u8>,
}

/// The author or committer of a commit, with the time.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signature {
    /// Characters that git cannot store are dropped when it is written; likewise in `email`.
    pub name: String,
    pub email: String,
    /// Seconds since 1970-01-01 UTC.
    pub time_s: i64,
    /// The time zone in minutes east of UTC.
    pub offset_min: i32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitInfo {
    pub id: Oid,
    pub tree: Oid,
    pub parents: Vec<Oid>,
    pub author: Signature,
    pub committer: Signature,
    /// Bytes that are not UTF-8 are replaced.
    pub message: String,
}

/// An entry of a tree, with its full path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub path: RepoPath,
    pub mode: Mode,
    pub id: Oid,
}

/// A file of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// `File`, `Exec` or `Symlink`.
    pub mode: Mode,
    pub id: Oid,
    /// The content; for a symbolic link, its target.
    pub data: Vec<u8>,
}

/// One thread's view of a store. Cheap to make; `Send`, but not `Sync`.
pub struct Reader {
    /// The objects of a draft. Looked up first.
    pub(crate) new_objects: RefCell<NewObjects>,
    /// The pack of a quarantine.
    received: Option<gix::odb::HandleArc>,
    /// Created on first use: it has a zlib state and a list of all packs, and many readers need only the memtable.
    odb: OnceCell<gix::odb::HandleArc>,
    store: Arc<gix::odb::Store>,
    /// Installed objects that are in no pack yet.
    memtable: Arc<Memtable>,
    /// Shared with the store: how many reads found a damaged object.
    damaged_reads: Arc<AtomicU64>,
    commit_index: Arc<CommitIndex>,
    /// Only servers know the revisions.
    pub(crate) revisions: Option<Box<dyn Revisions>>,
}

/// Deltas share a few bases, mostly trees. Caching these unpacked is what makes history walks fast.
const PACK_CACHE_BYTES: usize = 8 << 20;

/// Far more than any tag needs.
pub(crate) const TAG_LIMIT_BYTES: u64 = 1 << 20;
/// The longest chain of tags that name tags.
const MAX_TAG_DEPTH: usize = 16;

impl Mode {
    /// The numeric mode, such as 0o100644.
    pub fn to_git(self) -> u32 {
        match self {
            Mode::File => 0o100644,
            Mode::Exec => 0o100755,
            Mode::Symlink => 0o120000,
            Mode::Dir => 0o040000,
            Mode::Submodule => 0o160000,
        }
    }

    /// The mode for git's number. As in git, permission bits of files other than the owner's executable bit
    /// are ignored.
    pub fn from_git(number: u32) -> Option<Mode> {
        Some(match number & 0o170000 {
            0o100000 if number & 0o100 != 0 => Mode::Exec,
            0o100000 => Mode::File,
            0o120000 => Mode::Symlink,
            0o040000 => Mode::Dir,
            0o160000 => Mode::Submodule,
            _ => return None,
        })
    }

    pub fn is_file(self) -> bool {
        matches!(self, Mode::File | Mode::Exec)
    }

    /// True for entries whose object is a blob: files and symbolic links.
    pub fn is_blob(self) -> bool {
        matches!(self, Mode::File | Mode::Exec | Mode::Symlink)
    }
}

/// The text is not the mode of a tree entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("“{0}” is not a mode: 100644, 100755 or 120000 is wanted")]
pub struct ParseModeError(pub String);

impl std::str::FromStr for Mode {
    type Err = ParseModeError;

    /// Parses six octal digits: `100644`.
    fn from_str(text: &str) -> Result<Self, ParseModeError> {
        let number = u32::from_str_radix(text, 8).ok();
        number
            .and_then(|number| Mode::from_git(number).filter(|mode| mode.to_git() == number))
            .ok_or_else(|| ParseModeError(text.to_owned()))
    }
}

impl ObjectKind {
    /// Git's name for the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            ObjectKind::Commit => "commit",
            ObjectKind::Tree => "tree",
            ObjectKind::Blob => "blob",
            ObjectKind::Tag => "tag",
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<gix::objs::Kind> for ObjectKind {
    fn from(kind: gix::objs::Kind) -> Self {
        match kind {
            gix::objs::Kind::Commit => ObjectKind::Commit,
            gix::objs::Kind::Tree => ObjectKind::Tree,
            gix::objs::Kind::Blob => ObjectKind::Blob,
            gix::objs::Kind::Tag => ObjectKind::Tag,
        }
    }
}

impl From<ObjectKind> for gix::objs::Kind {
    fn from(kind: ObjectKind) -> Self {
        match kind {
            ObjectKind::Commit => gix::objs::Kind::Commit,
            ObjectKind::Tree => gix::objs::Kind::Tree,
            ObjectKind::Blob => gix::objs::Kind::Blob,
            ObjectKind::Tag => gix::objs::Kind::Tag,
        }
    }
}

/// Lets gix's own algorithms read through this reader, drafts and quarantines included.
impl Find for Reader {
    fn try_find<'a>(&self, id: &gix::hash::oid, buffer: &'a mut Vec<u8>) -> gix::Result<Option<gix::objs::Data<'a>>> {
        match self.find(Oid::from(id), buffer) {
            Ok(Some(kind)) => {
                Ok(Some(gix::objs::Data { kind: kind.into(), object_hash: gix::hash::Kind::Sha1, data: buffer }))
            }
            Ok(None) => Ok(None),
            Err(err) => Err(gix::Error::from_error(err)),
        }
    }
}

impl Reader {
    pub(crate) fn of(
        store: Arc<gix::odb::Store>,
        memtable: Arc<Memtable>,
        damaged_reads: Arc<AtomicU64>,
        commit_index: Arc<CommitIndex>,
    ) -> Reader {
        Reader {
            new_objects: RefCell::default(),
            received: None,
            odb: OnceCell::new(),
            store,
            memtable,
            damaged_reads,
            commit_index,
            revisions: None,
        }
    }

    /// Adds the pack of a quarantine.
    pub(crate) fn with_received(mut self, received: &Arc<gix::odb::Store>) -> Reader {
        // All its trees are read, and their bases are too many for the short list of other readers.
        let cache = || -> Box<gix::odb::cache::PackCache> { Box::new(MemoryCappedHashmap::new(PACK_CACHE_BYTES)) };
        let mut received = received.to_cache_arc().with_pack_cache(cache);
        // It holds exactly one pack, which never changes.
        received.refresh_never();
        self.received = Some(received);
        self
    }

    /// Compares the commit of each revision with the revision before it. See [`predecessor`](Self::predecessor).
    pub fn with_revisions(mut self, revisions: Box<dyn Revisions>) -> Reader {
        self.revisions = Some(revisions);
        self
    }

    /// True if the object exists. The empty tree always does.
    pub fn contains(&self, id: Oid) -> bool {
        id == Oid::EMPTY_TREE || self.new_objects.borrow().get(id).is_some() || self.is_stored(id)
    }

    /// True if the object came with the pack of this reader's quarantine, or is in its draft.
    pub fn is_received(&self, id: Oid) -> bool {
        self.new_objects.borrow().get(id).is_some() || self.received.as_ref().is_some_and(|odb| self.exists_in(odb, id))
    }

    fn odb(&self) -> &gix::odb::HandleArc {
        self.odb.get_or_init(|| handle(&self.store))
    }

    fn is_stored(&self, id: Oid) -> bool {
        if self.memtable.header(id).is_some() {
            return true;
        }
        let odbs = self.received.iter().chain([self.odb()]);
        odbs.into_iter().any(|odb| self.exists_in(odb, id))
    }

    /// An object that cannot be looked up counts as missing.
    fn exists_in(&self, odb: &gix::odb::HandleArc, id: Oid) -> bool {
        self.guarded(id, || gix::objs::Exists::exists(odb, id.as_ref()).map_err(odb_error(id))).unwrap_or(false)
    }

    /// Runs a search for an object. An object that no readable index has is missing, so that callers fetch it again.
    ///
    /// gix fails such a search instead, as long as any index is unreadable. A power loss can leave one behind.
    fn search<T>(
        &self,
        odb: &gix::odb::HandleArc,
        id: Oid,
        work: impl FnOnce() -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        match self.guarded(id, work) {
            Err(Error::Odb { .. }) if !self.exists_in(odb, id) => Ok(None),
            found => found,
        }
    }

    /// Calls gix's object database. It maps files that may be corrupt, so a panic in it becomes an error of
    /// this call alone.
    fn guarded<T>(&self, id: Oid, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let done = catch_unwind(AssertUnwindSafe(work));
        let done = done.unwrap_or_else(|_| Err(damaged(id, "the pack or file that has it is malformed")));
        done.inspect_err(|_| {
            self.damaged_reads.fetch_add(1, Ordering::Relaxed);
        })
    }

    /// Finds an object in a database and checks it against its id.
    fn find_in(&self, odb: &gix::odb::HandleArc, id: Oid, buffer: &mut Vec<u8>) -> Result<Option<ObjectKind>> {
        self.search(odb, id, || {
            let found = Find::try_find(odb, id.as_ref(), buffer).map_err(odb_error(id))?;
            let Some(kind) = found.map(|data| data.kind) else { return Ok(None) };
            let name = gix::objs::compute_hash(gix::hash::Kind::Sha1, kind, buffer).map_err(odb_error(id))?;
            if Oid::from(name) == id {
                Ok(Some(kind.into()))
            } else {
                Err(damaged(id, "its content does not match its id"))
            }
        })
    }

    /// Reads an object's content into `buffer`; `None` if it does not exist.
    pub(crate) fn find(&self, id: Oid, buffer: &mut Vec<u8>) -> Result<Option<ObjectKind>> {
        buffer.clear();
        if let Some((kind, data)) = self.new_objects.borrow().get(id) {
            buffer.extend_from_slice(data);
            return Ok(Some(kind));
        }
        if let Some(received) = &self.received
            && let Some(kind) = self.find_in(received, id, buffer)?
        {
            return Ok(Some(kind));
        }
        // The memtable before the packs: an object leaves it only after its pack is visible.
        if let Some(object) = self.memtable.get(id) {
            self.unpack_buffered(id, &object, buffer)?;
            return Ok(Some(object.kind));
        }
        if let Some(kind) = self.find_in(self.odb(), id, buffer)? {
            return Ok(Some(kind));
        }
        if id == Oid::EMPTY_TREE {
            return Ok(Some(ObjectKind::Tree));
        }
        // gix also reports "not found" if the pack that it was about to open was removed by a repack. A fresh
        // handle knows the pack that replaced it.
        self.find_in(&handle(&self.store), id, buffer)
    }

    /// Reads an object of the memtable. For an older version, that may take a few deltas.
    fn unpack_buffered(&self, id: Oid, object: &memtable::Object, buffer: &mut Vec<u8>) -> Result<()> {
        if let Some(data) = &object.data {
            buffer.extend_from_slice(data);
            return Ok(());
        }
        let malformed = || damaged(id, "its entry in memory is malformed");
        let unpacked = pack::unpack(&object.entry, &mut Decompress::new(true)).ok_or_else(malformed)?;
        *buffer = match object.base {
            None => unpacked,
            Some(base) => {
                let mut below = Vec::new();
                self.find(base, &mut below)?.ok_or(Error::Missing { id: base })?;
                pack::apply_delta(&below, &unpacked).ok_or_else(malformed)?
            }
        };
        Ok(())
    }

    /// Like `find`, but the object must exist and be of this kind.
    pub(crate) fn expect(&self, id: Oid, expected: ObjectKind, buffer: &mut Vec<u8>) -> Result<()> {
        match self.find(id, buffer)? {
            Some(kind) if kind == expected => Ok(()),
            Some(actual) => Err(Error::WrongKind { id, expected, actual }),
            None => Err(Error::Missing { id }),
        }
    }

    pub(crate) fn tree_data(&self, id: Oid) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        self.expect(id, ObjectKind::Tree, &mut data)?;
        Ok(data)
    }

    /// Parents, tree and time of a commit.
    pub(crate) fn links(&self, id: Oid, buffer: &mut Vec<u8>) -> Result<CommitLinks> {
        if let Some(known) = self.commit_index.get(id) {
            return Ok(known.links.clone());
        }
        self.expect(id, ObjectKind::Commit, buffer)?;
        object::links(buffer).ok_or_else(|| damaged(id, "it is not a commit"))
    }

    /// Reads any object that is not larger than `limit_bytes`.
    pub fn object(&self, id: Oid, limit_bytes: u64) -> Result<Object> {
        if limit_bytes < u64::MAX
            && let Some((_, size_bytes)) = self.header(id)?
            && size_bytes > limit_bytes
        {
            return Err(Error::TooLarge { id, size_bytes, limit_bytes });
        }
        let mut data = Vec::new();
        let kind = self.find(id, &mut data)?.ok_or(Error::Missing { id })?;
        Ok(Object { kind, data })
    }

    /// Kind and size of an object, without unpacking it; `None` if it does not exist.
    pub fn header(&self, id: Oid) -> Result<Option<(ObjectKind, u64)>> {
        if let Some((kind, data)) = self.new_objects.borrow().get(id) {
            return Ok(Some((kind, data.len() as u64)));
        }
        if let Some(header) = self.memtable.header(id) {
            return Ok(Some(header));
        }
        for odb in self.received.iter().chain([self.odb()]) {
            let header = || gix::odb::Header::try_header(odb, id.as_ref()).map_err(odb_error(id));
            if let Some(header) = self.search(odb, id, header)? {
                return Ok(Some((header.kind().into(), header.size())));
            }
        }
        Ok((id == Oid::EMPTY_TREE).then_some((ObjectKind::Tree, 0)))
    }

    /// Follows annotated tags from `id` to the object that they name. Any other object is returned as it is.
    pub fn peel(&self, id: Oid) -> Result<(Oid, ObjectKind)> {
        self.tag_chain(id).map(|(_, end, kind)| (end, kind))
    }

    /// The tags from `id` on, the object that the last one names, and its kind.
    pub(crate) fn tag_chain(&self, id: Oid) -> Result<(Vec<Oid>, Oid, ObjectKind)> {
        let (mut tags, mut at) = (Vec::new(), id);
        while tags.len() < MAX_TAG_DEPTH {
            let (kind, _) = self.header(at)?.ok_or(Error::Missing { id: at })?;
            if kind != ObjectKind::Tag {
                return Ok((tags, at, kind));
            }
            let tag = self.object(at, TAG_LIMIT_BYTES)?;
            tags.push(at);
            at = object::tag_target(&tag.data).ok_or_else(|| damaged(at, "it is not a tag"))?.0;
        }
        Err(damaged(id, "its chain of tags is too long"))
    }

    pub fn commit(&self, id: Oid) -> Result<CommitInfo> {
        let mut data = Vec::new();
        self.expect(id, ObjectKind::Commit, &mut data)?;
        object::commit_info(id, &data).ok_or_else(|| damaged(id, "it is not a commit"))
    }

    /// Whether a commit may have something else at `path` than its first parent.
    pub(crate) fn may_change(&self, commit: Oid, path: &RepoPath) -> bool {
        self.commit_index.get(commit).is_none_or(|commit| commit.may_change(path.as_bytes()))
    }

    pub fn tree_of(&self, commit: Oid) -> Result<Oid> {
        Ok(self.links(commit, &mut Vec::new())?.tree)
    }

    /// The entry at `path` in `tree`.
    pub fn entry(&self, tree: Oid, path: &RepoPath) -> Result<Option<Entry>> {
        let mut buffer = Vec::new();
        let mut at = (Mode::Dir, tree);
        for name in path.components() {
            if at.0 != Mode::Dir {
                return Ok(None);
            }
            self.expect(at.1, ObjectKind::Tree, &mut buffer)?;
            match find_entry(at.1, &buffer, name)? {
                Some(found) => at = found,
                None => return Ok(None),
            }
        }
        Ok(Some(Entry { path: path.clone(), mode: at.0, id: at.1 }))
    }

    /// The entries below `prefix` (`None`: the root) in tree order. Empty if `prefix` does not exist; the
    /// entry itself if it is a file. With `recursive`, directories are replaced by their contents.
    pub fn list(&self, tree: Oid, prefix: Option<&RepoPath>, recursive: bool) -> Result<Vec<Entry>> {
        let mut out = Vec::new();
        let (root, directory) = match prefix {
            None => (tree, Vec::new()),
            Some(prefix) => match self.entry(tree, prefix)? {
                None => return Ok(out),
                Some(entry) if entry.mode != Mode::Dir => return Ok(vec![entry]),
                Some(entry) => (entry.id, prefix.as_bytes().to_vec()),
            },
        };
        self.list_into(root, &directory, recursive, &mut out)?;
        Ok(out)
    }

    fn list_into(&self, tree: Oid, directory: &[u8], recursive: bool, out: &mut Vec<Entry>) -> Result<()> {
        let data = self.tree_data(tree)?;
        for entry in tree::entries(&data) {
            let (entry, mode) = valid_entry(tree, entry)?;
            let path = join_bytes(directory, entry.name);
            if recursive && mode == Mode::Dir {
                self.list_into(entry.id, &path, true, out)?;
            } else {
                out.push(Entry { path: RepoPath::from_tree(path), mode, id: entry.id });
            }
        }
        Ok(())
    }

    pub fn blob(&self, id: Oid, limit_bytes: u64) -> Result<Vec<u8>> {
        let object = self.object(id, limit_bytes)?;
        match object.kind {
            ObjectKind::Blob => Ok(object.data),
            actual => Err(Error::WrongKind { id, expected: ObjectKind::Blob, actual }),
        }
    }

    /// The file or symbolic link at `path` in a commit; `None` if there is none.
    pub fn read(&self, commit: Oid, path: &RepoPath, limit_bytes: u64) -> Result<Option<File>> {
        match self.entry(self.tree_of(commit)?, path)? {
            Some(entry) if entry.mode.is_blob() => {
                Ok(Some(File { mode: entry.mode, id: entry.id, data: self.blob(entry.id, limit_bytes)? }))
            }
            _ => Ok(None),
        }
    }

    /// The commit whose id begins with these hexadecimal digits, if exactly one does.
    ///
    /// Fails while an index is unreadable, because its pack may have another such commit.
    pub fn commit_by_prefix(&self, hex: &str) -> Result<Option<Oid>> {
        if let Ok(id) = hex.parse::<Oid>() {
            return Ok(self.header(id)?.filter(|(kind, _)| *kind == ObjectKind::Commit).map(|_| id));
        }
        let Ok(prefix) = gix::hash::Prefix::from_hex(hex) else { return Ok(None) };
        let buffered = self.memtable.commits_with_prefix(hex);
        let mut candidates = HashSet::new();
        let lookup = || self.odb().lookup_prefix(prefix, Some(&mut candidates)).map_err(odb_error(Oid::NULL));
        self.guarded(Oid::NULL, lookup)?;
        let mut found = None;
        let candidates: HashSet<Oid> = candidates.into_iter().map(Oid::from).chain(buffered).collect();
        for id in candidates {
            if self.header(id)?.is_some_and(|(kind, _)| kind == ObjectKind::Commit) && found.replace(id).is_some() {
                return Ok(None);
            }
        }
        Ok(found)
    }
}

fn handle(store: &Arc<gix::odb::Store>) -> gix::odb::HandleArc {
    store.to_cache_arc().with_pack_cache(|| Box::new(StaticLinkedList::<64>::new(PACK_CACHE_BYTES)))
}

pub(crate) fn odb_error(id: Oid) -> impl Fn(gix::Error) -> Error {
    move |err| Error::Odb { id, source: err.to_string().into() }
}

pub(crate) fn damaged(id: Oid, reason: &str) -> Error {
    Error::Damaged { id, reason: reason.to_owned() }
}

/// A valid entry of `tree`, or the error that it is damaged.
pub(crate) fn valid_entry<'a>(
    tree: Oid,
    entry: Result<tree::RawEntry<'a>, tree::Malformed>,
) -> Result<(tree::RawEntry<'a>, Mode)> {
    let entry = entry.map_err(|_| damaged(tree, "it is not a tree"))?;
    let mode = entry.mode().ok_or_else(|| damaged(tree, "an entry has an unknown mode"))?;
    Ok((entry, mode))
}

fn find_entry(tree: Oid, data: &[u8], name: &[u8]) -> Result<Option<(Mode, Oid)>> {
    for entry in tree::entries(data) {
        let (entry, mode) = valid_entry(tree, entry)?;
        if entry.name == name {
            return Ok(Some((mode, entry.id)));
        }
    }
    Ok(None)
}
