//! git's own lock on the index, held during an update to keep plain git out.
//!
//! A git process that is killed leaves its lock behind, and git works again only after someone has removed
//! it. A node has no one who would notice. So a lock without a living owner is moved out of the way, and kept
//! if it has content: that is the index which the dead process was about to write.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{self, AtFlags, RenameFlags};

use super::error::{At, Result, WorktreeError};
use super::fs_at;
use super::gitowner;
use super::tree::{Tree, TreeMount};

/// Holds `index.lock` in all `.git` directories of a tree, which keeps plain git out.
pub(crate) struct GitLocks {
    dirs: Vec<Arc<OwnedFd>>,
}

/// Identifies our locks after a crash.
pub(crate) const LOCK_MARK: &[u8] = b"eccfg\n";
const LOCK_RETRY: Duration = Duration::from_millis(2);
/// A younger lock is never abandoned. git holds it for milliseconds, except while an editor is open, and then
/// its process is found.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

impl GitLocks {
    pub(crate) fn take(tree: &Tree, wait: Duration) -> Result<GitLocks> {
        let mut locks = GitLocks { dirs: Vec::new() };
        let deadline = Instant::now() + wait;
        for mount in &tree.mounts {
            let path = lock_path(mount);
            loop {
                match fs_at::create_at(&*mount.git, b"index.lock", LOCK_MARK, 0o644) {
                    Ok(_) => break,
                    Err(err) if err.kind() == std::io::ErrorKind::AlreadyExists => wait_or_clear(mount, deadline)?,
                    Err(err) => return Err(err).at("create", &path),
                }
            }
            locks.dirs.push(Arc::clone(&mount.git));
        }
        Ok(locks)
    }

    /// Locks both trees of an update, which are live in turn.
    pub(crate) fn take_both(live: &Tree, spare: &Tree, wait: Duration) -> Result<GitLocks> {
        // A process that died at the very end of an update has left its locks in the spare tree.
        GitLocks::clear_stale(spare)?;
        let mut locks = GitLocks::take(live, wait)?;
        locks.dirs.append(&mut GitLocks::take(spare, wait)?.dirs);
        Ok(locks)
    }

    /// Waits until no git process holds a lock. Called before the work of an update begins, which would be in
    /// vain otherwise.
    pub(crate) fn require_free(tree: &Tree, wait: Duration) -> Result<()> {
        let deadline = Instant::now() + wait;
        for mount in &tree.mounts {
            while fs_at::try_lstat_at(&mount.git, b"index.lock").at("examine", &lock_path(mount))?.is_some() {
                wait_or_clear(mount, deadline)?;
            }
        }
        Ok(())
    }

    /// Removes our locks after a crash; true if there were any.
    pub(crate) fn clear_stale(tree: &Tree) -> Result<bool> {
        let mut found = false;
        for mount in &tree.mounts {
            if fs_at::try_read_at(&mount.git, b"index.lock")
                .at("read", &lock_path(mount))?
                .is_some_and(|mark| mark == LOCK_MARK)
            {
                let _ = fs::unlinkat(&mount.git, "index.lock", AtFlags::empty());
                found = true;
            }
        }
        Ok(found)
    }
}

impl Drop for GitLocks {
    fn drop(&mut self) {
        for git in &self.dirs {
            let _ = fs::unlinkat(git, "index.lock", AtFlags::empty());
        }
    }
}

fn lock_path(mount: &TreeMount) -> PathBuf {
    mount.path.join(".git/index.lock")
}

/// Waits a moment for git's lock. After the deadline it is removed if its owner is dead, else this fails.
fn wait_or_clear(mount: &TreeMount, deadline: Instant) -> Result<()> {
    if Instant::now() >= deadline {
        return clear_abandoned(mount);
    }
    std::thread::sleep(LOCK_RETRY);
    Ok(())
}

/// Moves a lock away whose owner is dead. Fails if a process may hold it.
fn clear_abandoned(mount: &TreeMount) -> Result<()> {
    let path = lock_path(mount);
    let Some(lock) = fs_at::try_lstat_at(&mount.git, b"index.lock").at("examine", &path)? else { return Ok(()) };
    let busy = |holder| WorktreeError::GitBusy { lock: path.clone(), holder };
    match gitowner::find(&mount.path, &path) {
        Ok(None) => {}
        Ok(holder) => return Err(busy(holder)),
        // The lock has gone meanwhile, or there is no /proc to look for its owner.
        Err(err) if fs_at::is_absent(&err) && !path.exists() => return Ok(()),
        Err(_) => return Err(busy(None)),
    }
    // The difference in either direction: the clock may have been set back since.
    let age = Duration::from_nanos((fs_at::now_ns() - lock.mtime_ns).unsigned_abs());
    if age < ABANDONED_AFTER {
        return Err(busy(None));
    }
    let kept = format!("index.abandoned-{}", lock.mtime_ns);
    fs::renameat(&mount.git, "index.lock", &mount.git, &kept).at("move", &path)?;
    let moved = fs_at::lstat_at(&mount.git, kept.as_bytes()).at("examine", &path)?;
    if moved.ino != lock.ino {
        // Another git process took the lock in between: it gets it back, unless a third one has it now.
        let _ = fs::renameat_with(&mount.git, &kept, &mount.git, "index.lock", RenameFlags::NOREPLACE);
        return Err(busy(None));
    }
    if lock.size == 0 {
        fs::unlinkat(&mount.git, &kept, AtFlags::empty()).at("remove", &path)?;
        tracing::warn!(lock = %path.display(), ?age, "removed a lock that a dead git process had left behind");
    } else {
        let kept = path.with_file_name(kept);
        tracing::warn!(lock = %path.display(), ?age, kept = %kept.display(), "moved a lock away that a dead git process had left behind");
    }
    Ok(())
}
