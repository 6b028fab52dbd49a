//! Quarantine for received packs.
//!
//! A received pack is written beside the store, not into it. Its objects can be read and checked through the
//! quarantine's reader; the store sees them only once the pack is installed. Dropping the quarantine removes
//! the files.

use std::collections::HashSet;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::check::{CheckError, TreeRules};
use crate::gix;
use crate::oid::PackId;
use crate::pack::Oversized;
use crate::path::{MAX_PATH_BYTES, join_bytes};
use crate::reader::{Mode, ObjectKind, Reader};
use crate::store::open_odb;
use crate::{Error, Oid, PackError, RepoPath, Result, Store, tree};

/// Limits on a received pack. The defaults leave a configuration repository ample reserve.
#[derive(Debug, Clone)]
pub struct PackLimits {
    /// The size of the pack as it is received.
    pub max_bytes: u64,
    pub max_objects: u32,
    /// The unpacked size of a single object. Four such objects are in memory while deltas are resolved.
    pub max_object_bytes: u64,
    /// The size of a commit or tag that the store does not have yet. Nothing parses a larger one.
    pub max_message_bytes: u64,
    /// The unpacked size of all objects: bounds the time for resolving deltas.
    pub max_unpacked_bytes: u64,
    /// The length of the longest delta chain. A few objects of the largest size may be in memory for it, and
    /// the deltas of a chain may be as large together.
    pub max_delta_depth: u32,
    /// Refuse deltas on objects of the store: their results contain what the sender may not be allowed to read.
    pub is_self_contained: bool,
}

impl Default for PackLimits {
    fn default() -> Self {
        PackLimits {
            // The 200 MB push that the design names, and as much again.
            max_bytes: 512 << 20,
            // About 50 MB of memory for the scanned entries.
            max_objects: 1_000_000,
            max_object_bytes: 64 << 20,
            // A client must be able to fetch whatever a server has accepted.
            max_message_bytes: u64::MAX,
            // Some 20 seconds of one core.
            max_unpacked_bytes: 8 << 30,
            // git packs with chains of 50 and accepts 4095.
            max_delta_depth: 4095,
            is_self_contained: false,
        }
    }
}

impl PackLimits {
    /// For packs from our own log: they passed the limits before they were proposed.
    pub fn unlimited() -> PackLimits {
        PackLimits {
            max_bytes: u64::MAX,
            max_objects: u32::MAX,
            max_object_bytes: u64::MAX,
            max_message_bytes: u64::MAX,
            max_unpacked_bytes: u64::MAX,
            max_delta_depth: u32::MAX,
            is_self_contained: false,
        }
    }

    /// The size of read and write buffers: most packs are small and should not pay for large ones.
    pub(crate) fn buffer_len(&self) -> usize {
        self.max_bytes.clamp(1 << 10, 64 << 10) as usize
    }
}

/// Larger packs are removed by a background thread: freeing their blocks takes some file systems long, and
/// the caller that drops a quarantine may be serving a request.
const REMOVE_INLINE_BYTES: u64 = 1 << 20;

/// Slots for packs in gix's object database; a quarantine never has more than one pack.
const ONE_PACK: u16 = 4;

/// The result of [`Quarantine::receive`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// Objects in the pack, including the bases that completed a thin one.
    pub objects: u32,
    /// Objects in the pack as it was sent.
    pub sent: u32,
    /// The self-contained pack; `None` if it was empty.
    pub pack_path: Option<PathBuf>,
    /// The size of `pack_path`.
    pub bytes: u64,
}

/// A staging area for one pack that is not trusted yet.
pub struct Quarantine {
    store: Store,
    directory: PathBuf,
    pack: Option<PathBuf>,
    id: Option<PackId>,
    /// The size of `pack`.
    bytes: u64,
    odb: Option<Arc<gix::odb::Store>>,
}

/// The path of a file in one of the commits: by its id, or by its size if that is not known. Errors count as "not
/// found": the path is only for a message. The trees were not checked: they may be deep, and contain each other.
fn path_in(reader: &Reader, tips: &[Oid], id: Option<Oid>, size_bytes: u64) -> Option<String> {
    // An imported repository may have thousands of tags.
    const MAX_TIPS: usize = 20;
    const MAX_TREES: usize = 10_000;
    let is_it = |found: Oid| match id {
        Some(id) => found == id,
        None => reader.header(found).is_ok_and(|header| header == Some((ObjectKind::Blob, size_bytes))),
    };
    let roots = tips.iter().take(MAX_TIPS).filter_map(|tip| reader.tree_of(reader.peel(*tip).ok()?.0).ok());
    let mut pending: Vec<(Oid, Vec<u8>)> = roots.map(|root| (root, Vec::new())).collect();
    let mut seen = HashSet::new();
    while let Some((tree, directory)) = pending.pop().filter(|_| seen.len() < MAX_TREES) {
        if !seen.insert(tree) || directory.len() > MAX_PATH_BYTES {
            continue;
        }
        let data = reader.tree_data(tree).ok()?;
        for entry in tree::entries(&data).flatten() {
            let path = join_bytes(&directory, entry.name);
            if entry.mode() == Some(Mode::Dir) {
                if pending.len() < MAX_TREES {
                    pending.push((entry.id, path));
                }
            } else if is_it(entry.id) {
                return Some(RepoPath::from_tree(path).to_string());
            }
        }
    }
    None
}

impl Drop for Quarantine {
    fn drop(&mut self) {
        self.forget_pack();
        let directory = std::mem::take(&mut self.directory);
        let files = QuarantineFiles { store: self.store.clone(), directory, _odb: self.odb.take() };
        if self.bytes > REMOVE_INLINE_BYTES {
            // If no thread can be started, the closure is dropped right here and removes the files.
            let thread = std::thread::Builder::new().name("quarantine".into());
            drop(thread.spawn(move || drop(files)));
        }
    }
}

/// The files of a dropped quarantine. Dropping it removes them, or recycles the emptied directory.
struct QuarantineFiles {
    store: Store,
    directory: PathBuf,
    /// Has the pack mapped. The file system frees the blocks when this is closed, so it is closed here.
    _odb: Option<Arc<gix::odb::Store>>,
}

impl Drop for QuarantineFiles {
    fn drop(&mut self) {
        if remove_files_in(&self.directory.join("pack")).is_ok() && self.store.recycle_directory(&self.directory) {
            return;
        }
        if let Err(err) = fs::remove_dir_all(&self.directory) {
            tracing::debug!(directory = %self.directory.display(), %err, "could not remove a quarantine; it is removed when the store is closed");
        }
    }
}

impl Quarantine {
    pub(crate) fn new(store: Store, directory: PathBuf) -> Result<Quarantine> {
        let packs = directory.join("pack");
        fs::create_dir_all(&packs).map_err(Error::io("create", &packs))?;
        Ok(Quarantine::reusing(store, directory))
    }

    /// Uses a recycled directory, which contains nothing but an empty `pack`.
    pub(crate) fn reusing(store: Store, directory: PathBuf) -> Quarantine {
        Quarantine { store, directory, pack: None, id: None, bytes: 0, odb: None }
    }

    /// Receives a pack: streams it to disk, checks every object, completes a thin pack. Bytes after the pack
    /// are an error. A quarantine holds one pack; receiving again replaces it.
    pub fn receive(&mut self, pack: &mut dyn Read, limits: &PackLimits) -> Result<Received, PackError> {
        self.receive_for(&[], pack, limits)
    }

    /// Like [`receive`](Self::receive) for a push of `tips`: a file that is too large is refused by its path in
    /// them.
    pub(crate) fn receive_for(
        &mut self,
        tips: &[Oid],
        pack: &mut dyn Read,
        limits: &PackLimits,
    ) -> Result<Received, PackError> {
        let (received, oversized) = self.receive_any(pack, limits)?;
        let Some((id, size_bytes)) = oversized.first().copied() else { return Ok(received) };
        let path = self.reader().ok().and_then(|reader| path_in(&reader, tips, id, size_bytes));
        let path = path.unwrap_or_else(|| match id {
            Some(id) => format!("the file {id} of an older commit"),
            None => "a file of an older commit".to_owned(),
        });
        Err(PackError::LargeFile { path, size_bytes, limit_bytes: limits.max_object_bytes })
    }

    fn forget_pack(&mut self) {
        if let Some(id) = self.id.take() {
            self.store.set_received(id, None);
        }
    }

    /// Also returns the files that are too large.
    fn receive_any(
        &mut self,
        pack: &mut dyn Read,
        limits: &PackLimits,
    ) -> Result<(Received, Vec<Oversized>), PackError> {
        let packs = self.directory.join("pack");
        let store_failed = |err: Error| PackError::Io { action: "store", source: std::io::Error::other(err) };
        let stored = self.store.reader().map_err(store_failed)?;
        let bases = (!limits.is_self_contained).then_some(&stored);
        self.odb = None;
        self.forget_pack();
        if let Some(old) = self.pack.take() {
            let storing = |source| PackError::Io { action: "store", source };
            fs::remove_file(old.with_extension("idx")).and_then(|()| fs::remove_file(old)).map_err(storing)?;
        }
        let staged = self.store.stage(pack, &packs.join("incoming"), limits, bases)?;
        let (oversized, sent) = (staged.oversized, staged.sent);
        let large = staged.over_message_limit;
        let Some(staged) = staged.pack else {
            return Ok((Received { objects: 0, sent: 0, pack_path: None, bytes: 0 }, oversized));
        };
        let storing = |source| PackError::Io { action: "store", source };
        let pack_path = packs.join(staged.id.file_name("pack"));
        fs::rename(&staged.pack, &pack_path).map_err(storing)?;
        fs::rename(&staged.index, pack_path.with_extension("idx")).map_err(storing)?;
        self.odb = Some(Arc::new(open_odb(&self.directory, ONE_PACK).map_err(storing)?));
        (self.pack, self.bytes, self.id) = (Some(pack_path.clone()), staged.bytes, Some(staged.id));
        self.store.set_received(staged.id, Some(&pack_path));
        if let Some((id, size_bytes)) = self.first_new_message(&large, &stored).map_err(store_failed)? {
            return Err(PackError::LargeMessage { id: Some(id), size_bytes, limit_bytes: limits.max_message_bytes });
        }
        let received = Received { objects: staged.objects, sent, pack_path: Some(pack_path), bytes: staged.bytes };
        Ok((received, oversized))
    }

    /// Returns the first commit or tag among received objects that is not `stored`, with its size. Reads only headers.
    fn first_new_message(&self, ids: &[Oid], stored: &Reader) -> Result<Option<(Oid, u64)>> {
        if ids.is_empty() {
            return Ok(None);
        }
        let reader = self.reader()?;
        for id in ids.iter().copied().filter(|id| !stored.contains(*id)) {
            if let Some((ObjectKind::Commit | ObjectKind::Tag, size_bytes)) = reader.header(id)? {
                return Ok(Some((id, size_bytes)));
            }
        }
        Ok(None)
    }

    /// A reader that sees the store and the received pack.
    pub fn reader(&self) -> Result<Reader> {
        let reader = self.store.reader()?;
        Ok(match &self.odb {
            Some(odb) => reader.with_received(odb),
            None => reader,
        })
    }

    /// Checks what `new_tips` add to `old_tips`: every object exists and has the right kind, and no tree is
    /// unsafe to check out. Tips may be tags; null ids are ignored.
    pub fn check_new(&self, old_tips: &[Oid], new_tips: &[Oid], rules: &TreeRules) -> Result<(), CheckError> {
        self.reader()?.check_new(old_tips, new_tips, rules)
    }

    /// The received pack, for a log entry or [`Store::install_pack_file`].
    pub fn pack_file(&self) -> Option<&Path> {
        self.pack.as_deref()
    }

    pub fn store(&self) -> &Store {
        &self.store
    }
}

fn remove_files_in(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        fs::remove_file(entry?.path())?;
    }
    Ok(())
}
