//! Directory locks: one process per data directory; a second one gets the name of the first.
//!
//! The lock is a `flock` on `<dir>/lock`. The kernel releases it however the process ends, so a stale lock
//! cannot block a start. The content of the file names the owner, but only for error messages. (Its boot id
//! tells whether the pid is of an earlier boot.)
//!
//! This is a separate crate because the journal locks its directories too, and must not import `cluster`.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

pub const LOCK_FILE: &str = "lock";

/// How long the lock of a process that has ended may still be held: until a child that it was starting runs its
/// own program.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The process that holds the lock of a directory or a socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Such as `ecconfigd`.
    pub program: String,
    /// The node that the process acts as.
    pub node: String,
    pub pid: u32,
    /// The kernel's boot id when the process took the lock.
    pub boot_id: String,
    /// When the process took the lock, RFC 3339 in UTC.
    pub since: String,
}

impl Owner {
    /// The current process.
    pub fn current(program: &str, node: &str) -> Self {
        let since = format!("{:.0}", jiff::Timestamp::now());
        Self { program: program.into(), node: node.into(), pid: std::process::id(), boot_id: boot_id(), since }
    }
}

impl Owner {
    fn has_ended(&self) -> bool {
        self.boot_id == boot_id() && !Path::new("/proc").join(self.pid.to_string()).exists()
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of node {} (pid {}, since {}", self.program, self.node, self.pid, self.since)?;
        if self.boot_id == boot_id() { f.write_str(")") } else { write!(f, ", boot {})", self.boot_id) }
    }
}

/// A directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("{} is in use by {}", dir.display(), owner.as_ref().map_or_else(|| "another process".into(), ToString::to_string))]
    Held {
        dir: PathBuf,
        /// `None` when the lock file has no valid content.
        owner: Option<Box<Owner>>,
    },
    /// The lock file could not be created, locked or written.
    #[error("cannot {action} {path}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

/// The lock of a directory; dropping it releases the lock.
#[derive(Debug)]
pub struct DirLock {
    _file: Flock<File>,
    dir: PathBuf,
}

impl DirLock {
    /// Locks a directory for `owner`. Does not wait for a running process: if one holds the lock, the error names it.
    pub fn acquire(dir: &Path, owner: &Owner) -> Result<Self, LockError> {
        Self::acquire_file(&dir.join(LOCK_FILE), dir, owner)
    }

    /// Like [`DirLock::acquire`], with the lock file at `path`: for directories that are replaced as a whole,
    /// whose lock must be outside of them.
    pub fn acquire_file(path: &Path, dir: &Path, owner: &Owner) -> Result<Self, LockError> {
        let io = |action| move |source| LockError::Io { action, path: path.into(), source };
        let begun = Instant::now();
        let mut file = loop {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o644)
                .open(path)
                .map_err(io("open"))?;
            let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(file) => file,
                Err((file, nix::Error::EWOULDBLOCK)) => match held(dir, file) {
                    LockError::Held { owner: Some(owner), .. }
                        if owner.has_ended() && begun.elapsed() < ORPHAN_TIMEOUT =>
                    {
                        std::thread::sleep(RETRY_INTERVAL);
                        continue;
                    }
                    error => return Err(error),
                },
                Err((_, errno)) => return Err(io("lock")(errno.into())),
            };
            // A command that failed removes the lock file that it created. A process that opened the file
            // before has locked one that no other can find.
            let locked = file.metadata().map_err(io("read"))?;
            if fs::metadata(path).is_ok_and(|found| (found.dev(), found.ino()) == (locked.dev(), locked.ino())) {
                break file;
            }
        };
        // Not atomic: a concurrent process may read an empty file, and then only cannot name the owner.
        let text = serde_json::to_string(owner).expect("an owner is plain strings and numbers");
        match file.set_len(0).and_then(|()| file.write_all(text.as_bytes())) {
            // The text is only for messages, and a daemon may be what frees the disk.
            Err(error) if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                return Err(io("write")(error));
            }
            _ => {}
        }
        Ok(Self { _file: file, dir: dir.into() })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

fn held(dir: &Path, mut file: File) -> LockError {
    let mut text = String::new();
    let read = file.rewind().and_then(|()| (&mut file).take(4096).read_to_string(&mut text));
    let owner = read.ok().and_then(|_| serde_json::from_str(&text).ok()).map(Box::new);
    LockError::Held { dir: dir.into(), owner }
}

/// Locks a file that this process writes. After a machine vanished, NFS gives its locks to the next process. If the
/// machine returns, its writes fail, but only to files that it had locked.
///
/// Best effort. Files on SMB are not locked: locks are mandatory there, and no other process could read the file.
pub fn fence(file: &File) {
    /// SMB, CIFS and SMB2.
    const MANDATORY: [u64; 3] = [0x517b, 0xff53_4d42, 0xfe53_4d42];
    let Ok(found) = nix::sys::statfs::fstatfs(file) else { return };
    let kind = found.filesystem_type().0 as u64 & 0xffff_ffff;
    if !MANDATORY.contains(&kind) {
        let _ = file.try_lock();
    }
}

/// The kernel's id of the current boot; empty when it is not available.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|id| id.trim().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn held_lock_names_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let first = DirLock::acquire(dir.path(), &Owner::current("ecconfigd", "n1")).unwrap();
        let error = DirLock::acquire(dir.path(), &Owner::current("eccfg", "n2")).unwrap_err();
        let text = error.to_string();
        for part in ["ecconfigd", "node n1", &format!("pid {}", std::process::id()), &dir.path().display().to_string()]
        {
            assert!(text.contains(part), "{text:?} lacks {part:?}");
        }
        let LockError::Held { owner: Some(owner), .. } = error else { panic!("not held: {text}") };
        assert_eq!(owner.boot_id, boot_id());
        drop(first);
        DirLock::acquire(dir.path(), &Owner::current("eccfg", "n2")).unwrap();
    }

    #[test]
    fn child_of_a_killed_process_does_not_block() {
        let dir = tempfile::tempdir().unwrap();
        // No process has this number.
        let killed = Owner { pid: u32::MAX, ..Owner::current("logd", "n1") };
        let orphaned = DirLock::acquire(dir.path(), &killed).unwrap();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| DirLock::acquire(dir.path(), &Owner::current("logd", "n1")));
            drop(orphaned);
            next.join().unwrap().unwrap();
        });
    }

    #[test]
    fn stale_lock_file_does_not_block() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(LOCK_FILE), b"{\"program\": \"half a line").unwrap();
        let lock = DirLock::acquire(dir.path(), &Owner::current("logd", "n1")).unwrap();
        assert_eq!(lock.dir(), dir.path());
    }
}
