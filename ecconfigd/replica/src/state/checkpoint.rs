//! Checkpoints: making the applied entries durable outside the log.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;

use ec_wire::sync::locked;
use redb::{Durability, ReadTransaction, ReadableDatabase, ReadableTable};

use super::db::{LOCAL, Pending, Progress, State, StateError, refuse_poisoned};
use crate::entry::RepoName;
use crate::raft::LogId;

/// The prefix of a deleted repository's directory, until that is removed. No repository's name begins so.
const DELETED: &str = ".deleted-";

impl State {
    /// Makes all applied entries durable. Returns the last of them, and a transaction that reads exactly that
    /// state. Blocks, while other threads can apply entries most of the time.
    pub fn checkpoint(&self) -> Result<(Option<LogId>, ReadTransaction), StateError> {
        let lock = self.lock_checkpoint();
        self.checkpoint_locked(&lock)
    }

    /// Excludes other checkpoints. Concurrent ones would take work from each other's list, and the second
    /// would remove files that a snapshot of the first still reads.
    pub(super) fn lock_checkpoint(&self) -> MutexGuard<'_, ()> {
        locked(&self.checkpoint)
    }

    pub(super) fn checkpoint_locked(
        &self,
        _lock: &MutexGuard<'_, ()>,
    ) -> Result<(Option<LogId>, ReadTransaction), StateError> {
        // Two rounds: the first syncs most of the changes while other threads apply entries. The second,
        // under the apply lock, has only the changes since.
        let work = self.take_work();
        let first = self.sync_work(&work);
        let mut pending = locked(&self.apply);
        refuse_poisoned(&pending)?;
        let rest = take_work(&mut pending);
        // A failed sync may have dropped data that a later sync would not write, so there is no retry.
        if let Err(error) = first.and_then(|()| self.sync_work(&rest)).and_then(|()| self.commit_durably()) {
            pending.poisoned = Some(error.to_string());
            return Err(error);
        }
        let durable = self.view.load().applied;
        self.set_durable(durable);
        let read = self.db.load().begin_read()?;
        let deleted = work.deleted_repos.iter().chain(&rest.deleted_repos);
        // Under the lock, so that no repository of this name is created meanwhile.
        let deleted = deleted.map(|repo| self.set_repo_aside(repo)).collect::<Result<Vec<bool>, _>>()?;
        drop(pending);
        if deleted.contains(&true) {
            remove_deleted_repos(&self.data)?;
        }
        // Only now: after a crash before the commit, the log would need the uploads again.
        for path in work.finished_uploads.into_iter().chain(rest.finished_uploads) {
            remove_if_there(&path)?;
        }
        Ok((durable, read))
    }

    /// Records that all entries up to this one are durable. The caller holds the apply lock.
    pub(super) fn set_durable(&self, upto: Option<LogId>) {
        *locked(&self.progress) = Progress { durable: upto, ..Progress::default() };
    }

    fn take_work(&self) -> Pending {
        take_work(&mut locked(&self.apply))
    }

    /// Syncs packs and uploads, and writes git's refs. Refs come last: they must not point to objects that a
    /// crash loses.
    pub(super) fn sync_work(&self, work: &Pending) -> Result<(), StateError> {
        let view = self.view();
        for name in &work.packs {
            if let Some(repo) = view.repos.get(name) {
                repo.store.sync().map_err(|source| StateError::Repo { repo: name.clone(), source })?;
            }
        }
        for id in &work.uploads {
            let path = self.upload_path(*id);
            match std::fs::File::open(&path).and_then(|file| file.sync_data()) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                other => other.map_err(|source| StateError::Io { action: "sync", path, source })?,
            }
        }
        for path in &work.audit_parts {
            let directory = path.parent().unwrap_or(path);
            let synced =
                [path.as_path(), directory].into_iter().try_for_each(|path| std::fs::File::open(path)?.sync_all());
            synced.map_err(|source| StateError::Io { action: "sync", path: path.clone(), source })?;
        }
        for name in &work.refs {
            if let Some(repo) = view.repos.get(name) {
                let projected = repo.store.project_refs(&repo.refs, &repo.record.head_ref);
                projected.map_err(|source| StateError::Repo { repo: name.clone(), source })?;
            }
        }
        Ok(())
    }

    /// Syncs the packs of all repositories. Waits for syncs that are in progress.
    pub(super) fn sync_stores(&self) -> Result<(), StateError> {
        for (name, repo) in self.view().repos.iter() {
            repo.store.sync().map_err(|source| StateError::Repo { repo: name.clone(), source })?;
        }
        Ok(())
    }

    fn commit_durably(&self) -> Result<(), StateError> {
        let mut write = self.db.load().begin_write()?;
        write.set_durability(Durability::Immediate)?;
        // Lets redb recover after a crash without reading the whole file.
        write.set_quick_repair(true);
        {
            // The counter gives the transaction something to write that replicas do not compare.
            let mut local = write.open_table(LOCAL)?;
            let count = local.get("checkpoints")?.map_or(0, |count| count.value());
            local.insert("checkpoints", count + 1)?;
        }
        write.commit()?;
        Ok(())
    }

    /// Renames the directory of a repository that does not exist any more. The caller holds the apply lock.
    fn set_repo_aside(&self, repo: &RepoName) -> Result<bool, StateError> {
        if self.view().repos.contains_key(repo) {
            return Ok(false);
        }
        let path = self.data.join("repos").join(format!("{repo}.git"));
        match std::fs::rename(&path, self.data.join("repos").join(format!("{DELETED}{repo}"))) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            renamed => renamed.map(|()| true).map_err(|source| StateError::Io { action: "remove", path, source }),
        }
    }

    pub(super) fn remove_stale_uploads(&self) -> Result<(), StateError> {
        self.stale_uploads()?.iter().try_for_each(|path| remove_if_there(path))
    }

    /// Files without an upload in the state. They belong to entries that will be applied again and write them
    /// anew, or to none.
    pub(super) fn stale_uploads(&self) -> Result<Vec<PathBuf>, StateError> {
        let dir = self.data.join("uploads");
        let io = |source| StateError::Io { action: "list", path: dir.clone(), source };
        let known: BTreeSet<String> = self.upload_ids()?.into_iter().map(|(id, _)| format!("{id}.pack")).collect();
        let files = std::fs::read_dir(&dir).map_err(io)?.collect::<Result<Vec<_>, _>>().map_err(io)?;
        let stale = files.into_iter().filter(|file| !known.contains(file.file_name().to_string_lossy().as_ref()));
        Ok(stale.map(|file| file.path()).collect())
    }
}

/// Removes the directories of deleted repositories, also those that an earlier process left.
pub(super) fn remove_deleted_repos(data: &Path) -> Result<(), StateError> {
    let dir = data.join("repos");
    let io = |source| StateError::Io { action: "clean up", path: dir.clone(), source };
    for entry in std::fs::read_dir(&dir).map_err(io)? {
        let entry = entry.map_err(io)?;
        if entry.file_name().to_string_lossy().starts_with(DELETED) {
            std::fs::remove_dir_all(entry.path()).map_err(io)?;
        }
    }
    Ok(())
}

/// Takes the work, and leaves the failure of an earlier sync.
fn take_work(pending: &mut Pending) -> Pending {
    Pending {
        packs: std::mem::take(&mut pending.packs),
        refs: std::mem::take(&mut pending.refs),
        uploads: std::mem::take(&mut pending.uploads),
        finished_uploads: std::mem::take(&mut pending.finished_uploads),
        audit_parts: std::mem::take(&mut pending.audit_parts),
        deleted_repos: std::mem::take(&mut pending.deleted_repos),
        ..Pending::default()
    }
}

fn remove_if_there(path: &Path) -> Result<(), StateError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StateError::Io { action: "remove", path: path.to_owned(), source: error })
        }
        _ => Ok(()),
    }
}
