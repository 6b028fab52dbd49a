//! Syncs everything that an update wrote, together.
//!
//! Syncing a new file waits for a commit of the file system's journal. If the pages of all files are
//! submitted before the first wait, they share one commit; synced one after the other, each file waits for
//! its own. So an update collects its files and syncs them together right before the exchange.
//!
//! # Guarantees
//! * After a `kill -9` nothing needs to be on disk, because the kernel has it. The journal and the id of the
//!   tree show recovery how far the update was.
//! * After power loss the path has the old tree or the new one, complete. So the new tree and the journal
//!   that says "ready" are synced before the exchange. The exchange itself and the cleared journal are synced
//!   before the displaced tree is modified ([`Inner::settle`]). In between, either tree may reappear, and
//!   both are complete. The same holds for the second exchange, which reinstates the displaced tree.
//! * The spare tree is not synced while it is patched. Its manifests are valid only until the machine
//!   restarts ([`boot_id`]); after that the spare tree is rebuilt.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

use super::error::{At, Result};
use super::inner::{CachedTree, Inner};
use crate::store::syncfs_reports_errors;

/// Files to sync.
#[derive(Default)]
pub(crate) struct PendingSync {
    files: Vec<OwnedFd>,
    /// Not all that has changed is in `files`: sync the whole file system.
    many: bool,
    /// The first error of the files that were synced early.
    failure: Option<io::Error>,
}

/// Up to this many files are synced individually. With more, one `syncfs` is cheaper, and descriptors are
/// limited.
const SYNC_EACH: usize = 32;
/// Concurrent waits let the disk flush once for several files. A file system without a journal writes several
/// blocks per file, one after the other.
const THREADS: usize = 8;

impl PendingSync {
    /// Adds a file, or a directory in which names changed.
    pub(crate) fn push(&mut self, fd: OwnedFd) {
        if self.files.len() == SYNC_EACH {
            self.close_files();
        }
        self.files.push(fd);
    }

    /// Adds a path that was replaced or removed, with the directories above it. They are not open any more.
    pub(crate) fn push_closed(&mut self, dir: &OwnedFd, path: &[u8]) {
        self.many = true;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        // A link and a removed file cannot be opened, and have no data.
        if let Ok(file) = fs::openat(dir, path, flags, Mode::empty()) {
            self.push(file);
        }
    }

    fn push_path(&mut self, path: &Path) -> io::Result<()> {
        match std::fs::File::open(path) {
            Ok(file) => self.push(file.into()),
            // A concurrent repack removed it, after syncing the pack that replaces it.
            Err(err) if err.kind() == io::ErrorKind::NotFound => {}
            Err(err) => return Err(err),
        }
        Ok(())
    }

    /// Leaves the open files to `syncfs`. If that would not report their write errors, they are synced now.
    fn close_files(&mut self) {
        if self.failure.is_none() && !syncfs_reports_errors() {
            self.failure = sync_each(&self.files).err();
        }
        self.files.clear();
        self.many = true;
    }

    fn sync(self, root: &OwnedFd) -> io::Result<()> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        if self.many {
            fs::syncfs(root)?;
            if syncfs_reports_errors() {
                return Ok(());
            }
        }
        sync_each(&self.files)
    }
}

fn sync_each(files: &[OwnedFd]) -> io::Result<()> {
    files.iter().for_each(start_writing);
    let wait = |part: &[OwnedFd]| part.iter().try_for_each(fs::fdatasync);
    if files.len() <= 1 {
        return Ok(wait(files)?);
    }
    std::thread::scope(|scope| {
        let mut parts = files.chunks(files.len().div_ceil(THREADS));
        let own = parts.next().unwrap_or_default();
        let threads: Vec<_> = parts.map(|part| scope.spawn(move || wait(part))).collect();
        wait(own)?;
        threads.into_iter().try_for_each(|t| t.join().unwrap_or(Err(Errno::IO)))
    })?;
    Ok(())
}

/// Starts writing a file's pages to disk without waiting. The following sync reports failures.
fn start_writing(file: &OwnedFd) {
    #[allow(unsafe_code)] // Neither rustix nor nix has this call; it takes a descriptor and plain numbers.
    // SAFETY: the descriptor stays open while `file` is borrowed, and the kernel does not write to our
    // memory.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

impl Inner {
    /// After power loss, late edits in a displaced tree are found with its manifests. A patched one could be torn.
    pub(crate) fn sync_manifests(&self, tree: &CachedTree) -> Result<()> {
        let mut files = Vec::new();
        for mount in 0..tree.manifests.len() {
            let name = Self::manifest_name(&tree.id, mount);
            let opened = fs::openat(&self.state_fd, name.as_str(), OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
            files.push(opened.map_err(io::Error::from).at("open", &self.state_dir.join(name))?);
        }
        sync_each(&files).at("sync", &self.state_dir)
    }

    /// Syncs everything that was written, with the packs that the stores have installed.
    pub(crate) fn sync_all(&self, mut to_sync: PendingSync) -> Result<()> {
        for store in &self.stores {
            let unsynced = store.take_unsynced()?;
            if unsynced.is_empty() {
                continue;
            }
            let packs = store.objects_dir().join("pack");
            for path in unsynced.iter().chain([&packs]) {
                to_sync.push_path(path).at("open", path)?;
            }
        }
        to_sync.sync(&self.state_fd).at("sync", &self.root).inspect_err(|error| {
            // The kernel reports a write error only once, so a later sync of these stores would succeed
            // wrongly.
            self.stores.iter().for_each(|store| store.note_failed_sync(error));
        })
    }

    /// Syncs the directories that contain the two trees, which makes the exchange durable.
    pub(crate) fn sync_names(&self) -> Result<()> {
        fs::fsync(&self.parent_fd).at("sync", &self.root)?;
        fs::fsync(&self.state_fd).at("sync", &self.state_dir)
    }
}

/// Identifies the time between two restarts of the machine; the same in all containers on it. All zeroes
/// where it is not available, in which case restarts are not detected.
pub(crate) fn boot_id() -> &'static [u8; 16] {
    static ID: OnceLock<[u8; 16]> = OnceLock::new();
    ID.get_or_init(|| {
        let text = super::fault::boot_id()
            .or_else(|| std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok())
            .unwrap_or_default();
        let mut id = [0; 16];
        let _ = hex::decode_to_slice(text.trim().replace('-', ""), &mut id);
        id
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs::File;

    use super::*;
    use crate::store::tests::pretend_old_kernel;

    /// A device stands for a file whose sync fails.
    const FAILING: &str = "/dev/null";

    fn open(path: impl AsRef<Path>) -> OwnedFd {
        File::open(path).unwrap().into()
    }

    #[test]
    fn old_kernel_reports_each_of_many_files() {
        let dir = tempfile::tempdir().unwrap();
        let sync_with_failure_at = |position: Option<usize>| {
            let mut pending = PendingSync::default();
            for number in 0..3 * SYNC_EACH {
                pending.push(if Some(number) == position { open(FAILING) } else { open(&dir) });
            }
            pending.sync(&open(&dir)).map_err(|error| error.kind())
        };
        pretend_old_kernel();
        assert_eq!(sync_with_failure_at(None), Ok(()));
        for position in [0, SYNC_EACH, 3 * SYNC_EACH - 1] {
            assert_eq!(sync_with_failure_at(Some(position)), Err(io::ErrorKind::InvalidInput), "{position}");
        }
    }

    #[test]
    fn old_kernel_reports_a_closed_file() {
        let dir = tempfile::tempdir().unwrap();
        pretend_old_kernel();
        let mut pending = PendingSync::default();
        pending.push_closed(&open(&dir), FAILING.as_bytes());
        assert_eq!(pending.sync(&open(&dir)).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
