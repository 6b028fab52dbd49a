//! Everything that the journal needs from the system: files, directories, locks, the clock.
//!
//! This is the seam for the crash tests. They stop the process after every call, cut the last write at every
//! byte, and lose or reorder what was not synced (`simulation`). The traits have no more than the journal
//! needs, and a power loss can follow every call.

#[cfg(test)]
pub(crate) mod simulation;
mod system;

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ec_lock::{LockError, Owner};

pub use system::System;

/// A lock that is released when it is dropped.
pub trait LockGuard: Send + Sync + Debug {}

/// The file system and the clock.
pub trait Fs: Send + Sync + Debug {
    /// Creates a directory and its missing parents, durably.
    fn create_dirs(&self, dir: &Path) -> io::Result<()>;
    /// The names in a directory, unordered.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a file; an error if it exists.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn FsFile>>;
    /// Opens an existing file.
    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn FsFile>>;
    /// Renames a file and replaces an existing target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks the directory for one writer; the error names the current owner.
    fn lock_dir(&self, dir: &Path, owner: &Owner) -> Result<Box<dyn LockGuard>, LockError>;
    /// Takes a short lock and waits for other processes to release it.
    fn lock_file(&self, path: &Path) -> io::Result<Box<dyn LockGuard>>;
    /// An id that changes with every boot, and so whenever the page cache is lost.
    fn boot_id(&self) -> String;
    /// Microseconds since 1970.
    fn now_us(&self) -> u64;
    /// Random bytes that are unique for all practical purposes.
    fn random(&self) -> [u8; 16];
}

/// An open file.
pub trait FsFile: Send + Sync + Debug {
    /// Writes some of the bytes at an offset and returns how many.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// Reads some bytes at an offset and returns how many; 0 at the end.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Makes the content and the length durable, but not the name.
    fn sync_data(&self) -> io::Result<()>;
    /// Truncates or extends the file.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    fn length(&self) -> io::Result<u64>;
    /// Makes writes fail once another machine has taken over; see [`ec_lock::fence`].
    fn fence(&self) {}
}

/// Writes all bytes, with as many calls as it takes.
pub(crate) fn write_all_at(file: &dyn FsFile, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write_at(bytes, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                bytes = &bytes[written..];
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Fills the buffer up to the end of the file and returns the number of bytes read.
pub(crate) fn read_full_at(file: &dyn FsFile, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
