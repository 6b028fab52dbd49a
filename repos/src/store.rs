//! A repository on disk.
//!
//! A store is a bare git repository whose objects are in packs. Packs are only added, or replaced by one with
//! the same objects, so readers never block. Installing a pack is idempotent, which makes applying a log
//! entry idempotent. It is not synced: the log is the durable copy until [`Store::sync`] has returned. Small
//! packs from the log are not even written before that (see [`crate::memtable`]).
//!
//! New files are written to the store's own directory under `quarantine/` first, which is locked while the
//! store is open. After a crash the directory has no lock, and the next process that opens the store removes
//! it.

mod install;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use crate::commit_index::CommitIndex;
use crate::gix;
use crate::memtable::Memtable;
use crate::oid::PackId;
use crate::pack::{Oversized, Staged};
use crate::quarantine::Quarantine;
use crate::reader::Reader;
use crate::serving::Serving;
use crate::staging::{Staging, remove_stale};
use crate::sync::locked;
use crate::{Error, Oid, RefMap, RefName, Result};

/// The maximum number of packs. gix fails beyond it ("too few index slots"); repacking keeps the number far
/// below.
const PACK_SLOTS: u16 = 4096;
/// From this many files on, one `syncfs` is cheaper than an `fsync` of each.
const SYNC_ALL_FROM_FILES: usize = 32;
/// The packs of a smaller store are not worth mapping again.
const UNMAP_FROM_BYTES: u64 = 1 << 20;

/// A repository on disk. Clones share it; it can be used by all threads concurrently.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    root: PathBuf,
    objects: PathBuf,
    /// Replaced by a fresh one when a file that it may have mapped was replaced or removed because of damage.
    odb: Mutex<Arc<gix::odb::Store>>,
    /// How many reads found an object that did not match its id.
    damaged_reads: Arc<AtomicU64>,
    memtable: Arc<Memtable>,
    commit_index: Arc<CommitIndex>,
    serving: Serving,
    staging: Mutex<Option<Staging>>,
    /// The packs in quarantines, which were checked and indexed there.
    received: Mutex<HashMap<PackId, PathBuf>>,
    /// Packs that were installed since the last search for unreachable objects, also those that existed. Locked
    /// while one is installed. `None` before the first search: a store that is never pruned must not collect them.
    installed_since: Mutex<Option<HashSet<PackId>>>,
    names: AtomicU64,
    /// Installed files that may not be on disk yet.
    unsynced: Mutex<BTreeSet<PathBuf>>,
    syncing: Mutex<()>,
    /// Why a sync failed. The kernel may have dropped the dirty pages, so that a later sync would succeed without
    /// them.
    sync_failed: OnceLock<String>,
}

fn is_read_only(err: &std::io::Error) -> bool {
    matches!(err.kind(), std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem)
}

/// An installed pack.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackInfo {
    pub id: PackId,
    pub path: PathBuf,
    pub bytes: u64,
    pub objects: u32,
}

impl Store {
    /// Creates an empty repository, or opens an existing one.
    pub fn init(path: &Path) -> Result<Store> {
        for directory in ["objects/pack", "objects/info", "refs/heads", "refs/tags"] {
            let directory = path.join(directory);
            fs::create_dir_all(&directory).map_err(Error::io("create", &directory))?;
        }
        // git's own gc would drop objects that only the replicated state refers to.
        let config = "[core]\n\trepositoryformatversion = 0\n\tfilemode = true\n\tbare = true\n[gc]\n\tauto = 0\n[maintenance]\n\tauto = false\n";
        write_if_missing(&path.join("config"), config.as_bytes())?;
        write_if_missing(&path.join("HEAD"), b"ref: refs/heads/main\n")?;
        File::open(path).and_then(|directory| directory.sync_all()).map_err(Error::io("sync", path))?;
        Store::open(path)
    }

    /// Opens a repository and removes what crashed writers left behind.
    pub fn open(path: &Path) -> Result<Store> {
        let reason = |reason| Error::NotAStore { path: path.to_owned(), reason };
        let root = path.canonicalize().map_err(Error::io("open", path))?;
        if !root.join("HEAD").is_file() {
            return Err(reason("it has no HEAD"));
        }
        let objects = root.join("objects");
        if !objects.is_dir() {
            return Err(reason("it has no objects"));
        }
        Store::at(root, objects)
    }

    /// Opens an object directory without a repository, the shared one of working copies; creates it if it is
    /// missing. [`Store::project_refs`] does not work on it.
    pub fn open_objects(objects_dir: &Path) -> Result<Store> {
        for directory in ["pack", "info"] {
            let directory = objects_dir.join(directory);
            fs::create_dir_all(&directory).map_err(Error::io("create", &directory))?;
        }
        let objects = objects_dir.canonicalize().map_err(Error::io("open", objects_dir))?;
        Store::at(objects.clone(), objects)
    }

    fn at(root: PathBuf, objects: PathBuf) -> Result<Store> {
        // An object directory is shared with plain git: its files are not checked for orphans.
        let packs = (root != objects).then(|| objects.join("pack"));
        match remove_stale(&root.join("quarantine"), packs.as_deref()) {
            // A user without write access opens another user's working copy. Cleanup is left to the owner.
            Err(Error::Io { source, .. }) if is_read_only(&source) => {}
            other => other?,
        }
        let odb = open_odb(&objects, PACK_SLOTS).map_err(Error::io("open", &objects))?;
        let serving = Serving::new(&objects.join("pack"));
        Ok(Store {
            inner: Arc::new(Inner {
                root,
                objects,
                odb: Mutex::new(Arc::new(odb)),
                damaged_reads: Arc::default(),
                memtable: Arc::default(),
                commit_index: Arc::default(),
                serving,
                staging: Mutex::new(None),
                received: Mutex::default(),
                installed_since: Mutex::default(),
                names: AtomicU64::new(0),
                unsynced: Mutex::new(BTreeSet::new()),
                syncing: Mutex::new(()),
                sync_failed: OnceLock::new(),
            }),
        })
    }

    /// The repository's directory; for [`Store::open_objects`], the object directory.
    pub fn path(&self) -> &Path {
        &self.inner.root
    }

    pub fn objects_dir(&self) -> &Path {
        &self.inner.objects
    }

    /// A new view of the store, for one thread.
    pub fn reader(&self) -> Result<Reader> {
        let (odb, memtable) = (locked(&self.inner.odb).clone(), self.inner.memtable.clone());
        Ok(Reader::of(odb, memtable, self.inner.damaged_reads.clone(), self.inner.commit_index.clone()))
    }

    /// How many reads found an object that did not match its id: a reason to verify all of them.
    pub fn damaged_reads(&self) -> u64 {
        self.inner.damaged_reads.load(Ordering::Relaxed)
    }

    /// Releases the pages of packs that were read so far. A resident program should call this from time to time, or
    /// its memory grows with the history. Existing readers keep their mappings until they are dropped.
    pub fn unmap_packs(&self) -> Result<()> {
        if self.packs()?.iter().map(|info| info.bytes).sum::<u64>() >= UNMAP_FROM_BYTES {
            self.replace_odb()?;
            self.inner.serving.remap_packs();
        }
        Ok(())
    }

    /// Drops all mappings. Readers that are made from now on see the present files.
    pub(crate) fn reopen(&self) -> Result<()> {
        self.replace_odb()?;
        self.inner.serving.forget();
        Ok(())
    }

    fn replace_odb(&self) -> Result<()> {
        let objects = &self.inner.objects;
        let fresh = Arc::new(open_odb(objects, PACK_SLOTS).map_err(Error::io("open", objects))?);
        let former = std::mem::replace(&mut *locked(&self.inner.odb), fresh);
        // Outside of the lock, which every new reader takes.
        drop(former);
        Ok(())
    }

    pub(crate) fn serving(&self) -> &Serving {
        &self.inner.serving
    }

    /// An empty quarantine for a received pack.
    pub fn quarantine(&self) -> Result<Quarantine> {
        let recycled = locked(&self.inner.staging).as_mut().and_then(Staging::reuse_directory);
        match recycled {
            Some(directory) => Ok(Quarantine::reusing(self.clone(), directory)),
            None => Quarantine::new(self.clone(), self.staging_path("received")?),
        }
    }

    /// Recycles the emptied directory of a quarantine; false if it is not needed.
    pub(crate) fn recycle_directory(&self, directory: &Path) -> bool {
        locked(&self.inner.staging).as_mut().is_some_and(|staging| staging.recycle_directory(directory))
    }

    pub(crate) fn commit_index(&self) -> &CommitIndex {
        &self.inner.commit_index
    }

    pub(crate) fn memtable(&self) -> &Memtable {
        &self.inner.memtable
    }

    pub(crate) fn pack_path(&self, id: PackId, extension: &str) -> PathBuf {
        self.inner.objects.join("pack").join(id.file_name(extension))
    }

    fn add_unsynced(&self, id: PackId) {
        locked(&self.inner.unsynced).extend([self.pack_path(id, "pack"), self.pack_path(id, "idx")]);
    }

    pub(crate) fn installed_since(&self) -> &Mutex<Option<HashSet<PackId>>> {
        &self.inner.installed_since
    }

    /// Flushes the memtable and makes everything that was installed so far durable.
    ///
    /// After a failure this fails until the store is reopened: opening it again and installing the packs
    /// again repairs what was lost.
    pub fn sync(&self) -> Result<()> {
        // A concurrent second call would find an empty list and return before the first one's files are
        // durable.
        let _syncing = locked(&self.inner.syncing);
        self.refuse_after_failed_sync()?;
        self.flush_memtable()?;
        let files = std::mem::take(&mut *locked(&self.inner.unsynced));
        if files.is_empty() {
            return Ok(());
        }
        sync_files(&files, &self.inner.objects.join("pack")).inspect_err(|error| self.note_failed_sync(error))
    }

    /// Hands over the files that [`sync`](Self::sync) would sync. The caller must sync them and the directory
    /// `pack`, which is not always among them, and report a failure with
    /// [`note_failed_sync`](Self::note_failed_sync).
    pub(crate) fn take_unsynced(&self) -> Result<BTreeSet<PathBuf>> {
        self.refuse_after_failed_sync()?;
        Ok(std::mem::take(&mut *locked(&self.inner.unsynced)))
    }

    /// Records that files from [`take_unsynced`](Self::take_unsynced) may never reach the disk.
    pub(crate) fn note_failed_sync(&self, error: &dyn std::error::Error) {
        self.inner.sync_failed.get_or_init(|| error.source().unwrap_or(error).to_string());
    }

    pub(crate) fn refuse_after_failed_sync(&self) -> Result<()> {
        if let Some(reason) = self.inner.sync_failed.get() {
            return Err(Error::SyncFailed { path: self.inner.root.clone(), reason: reason.clone() });
        }
        Ok(())
    }

    /// Writes git's own references, so that plain `git` sees those of the replicated state. Each file is
    /// replaced atomically.
    pub fn project_refs(&self, refs: &RefMap, head: &RefName) -> Result<()> {
        let reader = self.reader()?;
        let mut packed = String::from("# pack-refs with: peeled fully-peeled sorted \n");
        for (name, id) in refs {
            packed.push_str(&format!("{id} {name}\n"));
            match reader.peel(*id) {
                Ok((peeled, _)) if peeled != *id => packed.push_str(&format!("^{peeled}\n")),
                // Only a projection: a missing object is reported by `verify`, not here.
                Ok(_) | Err(_) => {}
            }
        }
        self.replace("packed-refs", packed.as_bytes())?;
        self.replace("HEAD", format!("ref: {head}\n").as_bytes())?;
        // git prefers loose references to packed ones, and we write none.
        remove_loose(&self.inner.root.join("refs"), 0)
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.inner.root.join(name);
        if fs::read(&path).is_ok_and(|old| old == content) {
            return Ok(());
        }
        let staged = self.staging_path("ref")?;
        fs::write(&staged, content).map_err(Error::io("write", &staged))?;
        fs::rename(&staged, &path).map_err(Error::io("replace", &path))
    }

    pub fn packs(&self) -> Result<Vec<PackInfo>> {
        let directory = self.inner.objects.join("pack");
        let mut packs = Vec::new();
        for entry in fs::read_dir(&directory).map_err(Error::io("list", &directory))? {
            let path = entry.map_err(Error::io("list", &directory))?.path();
            let id = path.file_name().and_then(|name| name.to_str()?.strip_circumfix("pack-", ".idx")?.parse().ok());
            if let Some(id) = id
                && let Some(info) = pack_info(PackId(id), &path)
            {
                packs.push(info);
            }
        }
        packs.sort_unstable();
        Ok(packs)
    }

    /// A new path in the store's staging directory.
    pub(crate) fn staging_path(&self, what: &str) -> Result<PathBuf> {
        let mut staging = locked(&self.inner.staging);
        let directory = match &*staging {
            Some(staging) => staging.directory.clone(),
            None => staging.insert(Staging::new(&self.inner.root.join("quarantine"))?).directory.clone(),
        };
        Ok(directory.join(format!("{what}-{}", self.inner.names.fetch_add(1, Ordering::Relaxed))))
    }
}

/// Opens gix's object database over an object directory, for at most `slots` packs.
pub(crate) fn open_odb(objects: &Path, slots: u16) -> std::io::Result<gix::odb::Store> {
    let options = gix::odb::store::init::Options {
        slots: gix::odb::store::init::Slots::Limit(slots),
        ..gix::odb::store::init::Options::default()
    };
    gix::odb::Store::at_opts(objects.to_owned(), gix::hash::Kind::Sha1, &mut std::iter::empty(), options)
}

/// The result of [`Store::stage`]; `pack` is `None` if the pack is empty.
pub(crate) struct StagedPack {
    pub(crate) id: PackId,
    pub(crate) pack: Option<Staged>,
    /// Objects in it before it was completed.
    pub(crate) sent: u32,
    /// See `Scanned`.
    pub(crate) oversized: Vec<Oversized>,
    /// The objects of any kind that are larger than a commit or tag may be.
    pub(crate) over_message_limit: Vec<Oid>,
}

/// Removes what was written for a pack that could not be published. Best effort: the whole directory is
/// removed when the store is closed.
pub(crate) fn discard_staged(stem: &Path) {
    let _ = (fs::remove_file(stem.with_extension("pack")), fs::remove_file(stem.with_extension("idx")));
}

fn write_if_missing(path: &Path, content: &[u8]) -> Result<()> {
    if path.exists() {
        return Ok(());
    }
    let temporary = path.with_extension(format!("new-{}", std::process::id()));
    let synced = File::create(&temporary).and_then(|mut file| file.write_all(content).and_then(|()| file.sync_all()));
    synced.map_err(Error::io("write", &temporary))?;
    fs::rename(&temporary, path).map_err(Error::io("create", path))
}

/// Syncs files and their directory. A missing file was merged into a pack that was synced first.
pub(crate) fn sync_files(files: &BTreeSet<PathBuf>, directory: &Path) -> Result<()> {
    let directory_file = File::open(directory).map_err(Error::io("open", directory))?;
    if files.len() >= SYNC_ALL_FROM_FILES {
        rustix::fs::syncfs(&directory_file).map_err(|err| Error::io("sync", directory)(err.into()))?;
        if syncfs_reports_errors() {
            return Ok(());
        }
    }
    for path in files.iter().filter(|path| *path != directory) {
        match File::open(path) {
            Ok(file) => file.sync_all().map_err(Error::io("sync", path))?,
            Err(err) if err.kind() == std::io::ErrorKind::NotFound => {}
            Err(err) => return Err(Error::io("open", path)(err)),
        }
    }
    directory_file.sync_all().map_err(Error::io("sync", directory))
}

/// Before Linux 5.8, `syncfs` succeeds even if a file could not be written. Only a sync of that file reports it.
pub(crate) fn syncfs_reports_errors() -> bool {
    let Ok(system) = nix::sys::utsname::uname() else { return false };
    let release = system.release().to_string_lossy();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    version >= vec![5, 8]
}

/// Deeper than git's own references; anything below is foreign and left alone.
const MAX_REF_DEPTH: usize = 32;

fn remove_loose(directory: &Path, depth: usize) -> Result<()> {
    for entry in fs::read_dir(directory).map_err(Error::io("list", directory))? {
        let entry = entry.map_err(Error::io("list", directory))?;
        let path = entry.path();
        let kind = entry.file_type().map_err(Error::io("examine", &path))?;
        if kind.is_dir() && depth < MAX_REF_DEPTH {
            remove_loose(&path, depth + 1)?;
        } else if kind.is_file() {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}

fn pack_info(id: PackId, index: &Path) -> Option<PackInfo> {
    use std::os::unix::fs::FileExt;
    let path = index.with_extension("pack");
    let bytes = fs::metadata(&path).ok()?.len();
    // The last entry of the fanout table is the total number of objects.
    let mut count = [0; 4];
    File::open(index).and_then(|file| file.read_exact_at(&mut count, 8 + 255 * 4)).ok()?;
    Some(PackInfo { id, path, bytes, objects: u32::from_be_bytes(count) })
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Makes the kernel report itself to this thread as Linux 2.6.
    pub(crate) fn pretend_old_kernel() {
        #[allow(unsafe_code)] // nix has it behind a feature for one call.
        // SAFETY: the call takes a number.
        let _ = unsafe { libc::personality(libc::UNAME26.unsigned_abs().into()) };
    }

    #[test]
    fn only_a_pruned_store_remembers_installed_packs() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::init(dir.path()).unwrap();
        let install = |text: &[u8]| {
            let mut writer = crate::pack::PackWriter::new(Vec::new(), 1).unwrap();
            writer.object(crate::ObjectKind::Blob, text).unwrap();
            store.install_pack(&writer.finish().unwrap().1).unwrap()
        };
        install(b"before");
        assert_eq!(*locked(store.installed_since()), None);
        store.find_unreachable(&[]).unwrap();
        let id = install(b"after");
        assert_eq!(*locked(store.installed_since()), Some(HashSet::from([id])));
    }

    #[test]
    fn old_kernel_syncs_each_of_many_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut files: BTreeSet<PathBuf> = (0..SYNC_ALL_FROM_FILES).map(|n| dir.path().join(n.to_string())).collect();
        files.iter().for_each(|path| fs::write(path, "pack").unwrap());
        pretend_old_kernel();
        sync_files(&files, dir.path()).unwrap();
        // A device stands for a file whose sync fails.
        files.insert("/dev/null".into());
        let error = sync_files(&files, dir.path()).unwrap_err();
        assert!(error.to_string().contains("/dev/null"), "{error}");
    }
}
