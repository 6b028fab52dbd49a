//! Makes another repository the outer one of a working copy, for a node that was moved to another subcluster.
//!
//! No file of the tree changes. The former commit stays the base, as revision 0 of the new repository, so the next
//! update is an ordinary one: it is staged, checked, exchanged, and can be rolled back. For that, both repositories
//! share one store, which gets the new name as a symbolic link.
//!
//! Invariant: `copy.json` changes last, so a remount that was interrupted is repeated from the start.

use std::path::Path;

use super::copy::WorkingCopy;
use super::error::{At, Result};
use super::inner::{Inner, store_path};
use super::types::StageOptions;
use super::{fs_at, gitdir};

impl WorkingCopy {
    /// Returns this working copy with the repository `repo` at its root. The caller sets git's remote. Other programs
    /// have to open the working copy again.
    pub fn remount(self, repo: &str) -> Result<WorkingCopy> {
        if self.mounts().iter().any(|mount| mount.name == repo) {
            return Ok(self);
        }
        Inner::open(self.root())?.remount(repo)?;
        WorkingCopy::open(self.root())
    }
}

impl Inner {
    fn remount(&self, repo: &str) -> Result<()> {
        let _lock = self.lock(StageOptions::default().lock_wait)?;
        self.recover()?;
        let mut settings = self.settings.clone();
        let mount = &mut settings.mounts[0];
        let former = std::mem::replace(&mut mount.name, repo.to_owned());
        if let Some(server) = mount.remote_url.strip_suffix(&format!("/{former}.git")) {
            mount.remote_url = format!("{server}/{repo}.git");
        }
        link_store(&store_path(&self.state_dir, &former), &store_path(&self.state_dir, repo))?;

        let live = self.live()?;
        let outer = &live.mounts[0];
        let mut state = outer.state()?;
        if let Some(base) = &mut state.base {
            repo.clone_into(&mut base.repo);
            base.revision = 0;
        }
        gitdir::write_file(&outer.git, b"eccfg/state", &gitdir::encode_state(&state), &settings.ownership)
            .at("write", &outer.path.join(".git/eccfg/state"))?;

        let file = self.state_dir.join("copy.json");
        let bytes = serde_json::to_vec_pretty(&settings).map_err(std::io::Error::other).at("encode", &file)?;
        // The link has to be on the disk before the file that names it.
        let objects = self.state_dir.join("objects");
        std::fs::File::open(&objects).and_then(|dir| dir.sync_all()).at("sync", &objects)?;
        fs_at::write_atomic_at(&self.state_fd, b"copy.json", &bytes, 0o644, true).at("write", &file)
    }
}

/// The new name exists if the node returns to an earlier subcluster. All names lead to the first store.
fn link_store(former: &Path, new: &Path) -> Result<()> {
    if new.exists() {
        return Ok(());
    }
    let store = former.canonicalize().at("find", former)?;
    std::os::unix::fs::symlink(store.file_name().unwrap_or_default(), new).at("create", new)
}
