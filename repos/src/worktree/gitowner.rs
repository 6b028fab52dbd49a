//! Finds the process that may hold the `index.lock` of a working copy.
//!
//! git writes no process id into the lock, and while an editor is open for `git commit -a` it does not even
//! keep the file open. So every git process that works in the tree counts as a possible owner, and one that
//! may not be examined does too, unless the lock is this user's and the process is another's. Processes of other
//! containers are not visible here; therefore a lock must also have a certain age before it counts as abandoned.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The owner of `lock` in the tree at `tree`, as "process 12 (git)". `None` if there is none.
pub(crate) fn find(tree: &Path, lock: &Path) -> std::io::Result<Option<String>> {
    let tree = tree.canonicalize()?;
    let lock = lock.canonicalize()?;
    // Another owner says nothing about the creator, since NFS may have mapped root to it.
    let creator = Some(lock.metadata()?.uid()).filter(|owner| *owner == nix::unistd::geteuid().as_raw());
    // With `hidepid` the processes of other users are not listed, and any of them may be the owner.
    std::fs::read("/proc/1/comm")?;
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let Some(id) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let process = Process { dir: entry.path() };
        if process.is_git_in(&tree, creator) || process.has_open(&lock) {
            return Ok(Some(format!("process {id} ({})", process.command())));
        }
    }
    Ok(None)
}

/// A directory `/proc/<id>`. The process may end at any time, and its files are then missing or empty.
struct Process {
    dir: PathBuf,
}

impl Process {
    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir.join(name)).unwrap_or_default()
    }

    /// The program's name. Its arguments may contain a URL with a password.
    fn command(&self) -> String {
        String::from_utf8_lossy(&self.read("comm")).trim_end().to_owned()
    }

    /// True if that is unknown.
    fn may_run_as(&self, user: u32) -> bool {
        let status = String::from_utf8_lossy_owned(self.read("status"));
        let users = status.lines().find_map(|line| line.strip_prefix("Uid:"));
        users.is_none_or(|users| users.split_whitespace().any(|one| one.parse() == Ok(user)))
    }

    /// `creator` is the user who has created the lock, if that is known.
    fn is_git_in(&self, tree: &Path, creator: Option<u32>) -> bool {
        // The monitor of file changes runs for ever and takes no lock.
        if !self.read("comm").starts_with(b"git") || contains(&self.read("cmdline"), b"fsmonitor--daemon") {
            return false;
        }
        match std::fs::read_link(self.dir.join("cwd")) {
            Ok(directory) if directory.starts_with(tree) => true,
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                creator.is_none_or(|user| self.may_run_as(user))
            }
            // `--git-dir` or GIT_DIR may name the tree from elsewhere.
            _ => ["cmdline", "environ"].iter().any(|name| contains(&self.read(name), tree.as_os_str().as_bytes())),
        }
    }

    fn has_open(&self, lock: &Path) -> bool {
        let files = std::fs::read_dir(self.dir.join("fd")).into_iter().flatten().flatten();
        files.into_iter().any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target == lock))
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[ignore = "child process"]
    fn find_owners() {
        let tree = tempfile::tempdir_in("/tmp").unwrap();
        let lock = tree.path().join("index.lock");
        std::fs::write(&lock, "").unwrap();
        assert_eq!(find(tree.path(), &lock).unwrap(), None);
        assert!(find(tree.path(), Path::new("/etc/passwd")).unwrap().is_some(), "root's git may own root's file");
    }

    #[test]
    #[ignore = "release tier"]
    fn git_of_another_user_owns_no_lock_of_ours() {
        tiers::needs(&[tiers::Need::Root]);
        let mut git = Command::new("git");
        let mut git = git.args(["hash-object", "--stdin"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        // The user may not be able to reach the build directory.
        let mut child = Command::new("/proc/self/exe");
        child.args(tiers::child_arguments("worktree::gitowner::tests::find_owners")).uid(65533).gid(65533);
        tiers::assert_child_passes(&mut child);
        assert!(git.wait().unwrap().success());
    }
}
