//! Recovery after a crash.
//!
//! This runs under the lock, before any other operation. If the exchange happened, the update in the journal
//! is completed, otherwise it is rolled back. The live tree is complete in both cases, because only the
//! exchange (and, for metadata, the redo log) modifies it.

use std::collections::HashSet;

use super::error::{At, Result};
use super::fs_at;
use super::gitdir;
use super::gitlock::GitLocks;
use super::inner::{CachedTree, Inner, SPARE};
use super::journal::{Journal, Seen, Spare};
use super::manifest::{DiskFile, Entry, Manifest};
use super::metadata::REDO;
use super::objects::blob_oid;
use super::settle::Displaced;
use super::tree::{Tree, hash};
use super::types::Scan;

impl Inner {
    /// Completes or rolls back an interrupted update. Cheap if there is none.
    pub(crate) fn recover(&self) -> Result<()> {
        let live = self.live()?;
        // We hold the lock of the working copy, so an `index.lock` of ours is left over from a dead process.
        let interrupted = GitLocks::clear_stale(&live)?;
        let Some(journal) = self.read_journal()? else {
            if interrupted {
                fs_at::remove_all_at(&self.state_fd, REDO.as_bytes()).at("remove", &self.state_dir.join(REDO))?;
            }
            return Ok(());
        };
        tracing::info!(root = %self.root.display(), "completing an interrupted update");
        if let Ok(spare) = Tree::open(&self.spare_path(), self.mounts()) {
            GitLocks::clear_stale(&spare)?;
        }
        *self.cache() = super::inner::Cache::default();
        match journal {
            Journal::Staging(spare) => self.recover_spare(&spare),
            Journal::Ready { staged, live: old, seen, discarded, seen_ns, spare } => {
                if live.id()?.as_deref() != Some(staged.as_str()) {
                    return self.recover_spare(&spare);
                }
                self.settle_after_crash(&staged, &old.unwrap_or_default(), &seen, &discarded, seen_ns, &spare)?;
                // After the first exchange, settling has left a journal that asks for the second one.
                if spare.is_displaced { self.sweep_replaced().map(|_| ()) } else { self.recover() }
            }
            Journal::Metadata { files } => self.redo(&files),
        }
    }

    /// Deals with a spare tree that was being patched, and was not exchanged.
    fn recover_spare(&self, spare: &Spare) -> Result<()> {
        if spare.is_displaced { self.resume_reinstating(spare) } else { self.roll_back(spare) }
    }

    /// Rolls back an update whose exchange did not happen: the half-patched spare tree is removed. Late edits
    /// in it are saved first.
    pub(crate) fn roll_back(&self, spare: &Spare) -> Result<()> {
        if let (Some(id), Ok(tree)) = (&spare.id, Tree::open(&self.spare_path(), self.mounts())) {
            let touched: Vec<HashSet<Vec<u8>>> =
                spare.touched.iter().map(|list| list.iter().filter_map(|p| hex::decode(p).ok()).collect()).collect();
            let is_ours = |i: usize, path: &[u8]| touched.get(i).is_some_and(|set| set.contains(path));
            if let Some(mut manifests) = self.load_manifests(id)? {
                self.sweep_tree(&tree, &mut manifests, None, &is_ours)?;
            } else {
                self.rescue(&tree, id, &is_ours)?;
            }
        }
        fs_at::remove_all_at(&self.state_fd, SPARE.as_bytes()).at("remove", &self.spare_path())?;
        self.empty_trash()?;
        self.clear_journal(false)?;
        let id = self.live()?.id()?.unwrap_or_default();
        self.prune_manifests(&[&id])
    }

    /// Saves late edits from a spare tree that cannot be trusted, because the machine was restarted: files
    /// that were not synced may be missing or truncated. So nothing is carried into the live tree, and files
    /// that are empty, unchanged, equal to the live one or known to the store are skipped.
    pub(crate) fn rescue(&self, tree: &Tree, id: &str, is_ours: &dyn Fn(usize, &[u8]) -> bool) -> Result<()> {
        let Some(manifests) = self.old_manifests(id)? else { return Ok(()) };
        let live = self.live()?;
        for (i, mount) in tree.mounts.iter().enumerate() {
            let reader = self.stores[i].reader()?;
            let (_, diffs) = mount.rescan_diffs(&manifests[i], None, &|_| false)?;
            let (mut cursor, mut live) = (mount.cursor(), live.mounts[i].cursor());
            for path in diffs.iter().filter(|path| !is_ours(i, path)) {
                let full = self.full_path(i, path);
                let shared = live.try_lstat(path).at("examine", full.as_path())?;
                let found = cursor.parent(path).and_then(|(dir, name)| fs_at::read_content_at(dir, name));
                let (stat, data) = match found {
                    // Removed, or something without content.
                    Err(err) if fs_at::is_absent(&err) || err.kind() == std::io::ErrorKind::InvalidInput => continue,
                    other => other.at("read", full.as_path())?,
                };
                let oid = blob_oid(&data);
                if shared.is_some_and(|there| there.ino == stat.ino)
                    || data.iter().all(|byte| *byte == 0)
                    || manifests[i].get(path).and_then(|entry| entry.on_disk?.oid) == Some(oid)
                    || reader.contains(oid)
                    || hash(&mut live, path).ok().flatten().and_then(|there| there.oid) == Some(oid)
                {
                    continue;
                }
                let reason = "found in the previous tree after the machine was started anew; it may be incomplete";
                self.with_saved(|s| s.save(&full, stat.kind(), stat.perm(), Some(&data), reason))?;
            }
        }
        Ok(())
    }

    /// Completes an update whose exchange happened. The displaced tree is at the path of the spare tree.
    fn settle_after_crash(
        &self,
        live_id: &str,
        old_id: &str,
        seen: &[Vec<Seen>],
        discarded: &[Vec<String>],
        seen_ns: i64,
        staged_from: &Spare,
    ) -> Result<()> {
        let tree = Tree::open(&self.spare_path(), self.mounts())?;
        let states = self.states(&tree)?;
        let mut manifests = self.cached_manifests(&tree, &states, None)?;
        for (manifest, seen) in manifests.iter_mut().zip(seen) {
            add_seen(manifest, seen);
        }
        let live_tree = self.live()?;
        let live_states = self.states(&live_tree)?;
        let mut live = Vec::new();
        for (mount, manifest) in live_tree.mounts.iter().zip(self.cached_manifests(&live_tree, &live_states, None)?) {
            live.push(mount.rescan(&manifest, None, &|_| false)?);
        }
        // The journal was written last before the exchange: older files in the live tree are as they were
        // staged.
        let staged_ns = fs_at::try_lstat_at(&self.state_fd, b"journal")
            .at("examine", &self.state_dir.join("journal"))?
            .map_or(seen_ns, |stat| stat.mtime_ns);
        let mut git_staged = Vec::new();
        for mount in &live_tree.mounts {
            let mut files = gitdir::user_files(&mount.git).at("list", &mount.path)?;
            files.retain(|_, stat| stat.ctime_ns <= staged_ns);
            git_staged.push(files);
        }
        let mut git_seen = Vec::new();
        let mut mains = Vec::new();
        for mount in &tree.mounts {
            let mut files = gitdir::user_files(&mount.git).at("list", &mount.path)?;
            files.retain(|_, stat| stat.ctime_ns <= seen_ns);
            git_seen.push(files);
            // The branch was verified after git's index was locked, right before the exchange.
            mains.push(gitdir::read_ref(&mount.git, gitdir::MAIN).at("read", &mount.path)?);
        }
        let discarded = discarded
            .iter()
            .map(|list| list.iter().filter_map(|p| Some(hex::decode(p).ok()?.into())).collect())
            .collect();
        let displaced = Displaced {
            tree,
            id: old_id.into(),
            seen: manifests,
            git_seen,
            git_staged,
            mains,
            discarded,
            discarded_is_saved: false,
            is_original: !staged_from.is_displaced,
            sync: true,
            scan: Scan::Full,
        };
        self.settle(displaced, live_id.into(), live, None).map(|_| ())
    }

    /// Caches the manifests of the spare tree, also on disk for other processes.
    pub(crate) fn cache_spare(&self, id: &str, manifests: &[Manifest]) -> Result<()> {
        let spare = CachedTree { id: id.into(), manifests: manifests.to_vec() };
        self.write_manifests(&spare)?;
        self.cache().spare = Some(spare);
        Ok(())
    }
}

fn add_seen(manifest: &mut Manifest, seen: &[Seen]) {
    let mut changes: Vec<Entry> = seen
        .iter()
        .filter_map(|s| {
            let path: Vec<u8> = hex::decode(&s.path).ok()?;
            let on_disk = s.on_disk.map(|(stat, oid)| DiskFile { stat, oid: Some(oid), shared: false });
            Some(Entry { base: manifest.base(&path), path: path.into(), on_disk })
        })
        .collect();
    changes.sort_by(|a, b| a.path.cmp(&b.path));
    manifest.patch(changes);
}
