//! Makes the data directory of a restored cluster.

use std::fs::File;
use std::io::Seek as _;
use std::path::Path;

use ec_wire::EntryRange;
use ec_wire::sync::blocking;
use openraft::storage::RaftLogStorage;

use crate::core::data_dir::{self, Identity, Setup};
use crate::core::{Core, CoreLimits};
use crate::entry::{NodeName, SnapshotFile};
use crate::error::{Error, Result};
use crate::raft::log::LogStore;
use crate::raft::{Entry, TypeConfig, Vote};
use crate::state::{NewGroup, State, StateError};

impl Core {
    /// Prepares an empty data directory, or one that a killed restore left. Blocks.
    pub fn begin_restore(data: &Path) -> Result<()> {
        data_dir::begin(data, Setup::Restore)
    }

    /// Whether a restore has begun in this directory, and not finished. Blocks.
    pub fn has_unfinished_restore(data: &Path) -> bool {
        data_dir::is_unfinished(data, Setup::Restore)
    }

    /// Applies log entries to the state before them, whose objects are in the repositories. Returns the new state as a
    /// snapshot. Blocks.
    pub fn replay(data: &Path, state: File, entries: &[Entry]) -> std::result::Result<File, StateError> {
        let restored = State::open(data, 1)?;
        restored.install_snapshot(SnapshotFile { file: state })?;
        restored.apply(entries)?;
        let io = |source| StateError::Io { action: "write", path: data.to_owned(), source };
        let mut file = tempfile::tempfile_in(data).map_err(io)?;
        restored.copy()?.write(&mut file)?;
        file.rewind().map_err(io)?;
        Ok(file)
    }

    /// Installs the state whose objects are in the repositories.
    /// `lost` are the entries of the audit log that the backup lacks by its own account.
    pub async fn install_restored(
        data: &Path,
        node: &NodeName,
        group: &NewGroup,
        state: File,
        lost: Vec<EntryRange>,
    ) -> Result<()> {
        let raft = data.join("raft");
        let identity = Identity { version: 1, raft_id: group.raft_id, node: node.to_string() };
        let (dir, segment_bytes) = (raft.clone(), CoreLimits::default().segment_bytes);
        let log = blocking(move || {
            data_dir::create_identity(&dir, &identity)?;
            LogStore::open(&dir, segment_bytes).map_err(Error::internal)
        });
        let mut log = log.await.map_err(Error::internal)??;
        // As if this server had led when the log was compacted.
        let vote = Vote::new_committed(group.last.leader_id.term, group.raft_id);
        RaftLogStorage::<TypeConfig>::save_vote(&mut log, &vote).await.map_err(Error::internal)?;
        RaftLogStorage::<TypeConfig>::purge(&mut log, group.last).await.map_err(Error::internal)?;
        log.close().await.map_err(Error::internal)?;
        let data = data.to_owned();
        let installed = blocking(move || {
            let restored = State::open(&data, 1)?;
            restored.install_snapshot(SnapshotFile { file: state })?;
            if let Some((repo, missing)) = restored.missing_objects().first() {
                return Err(Error::Invalid(format!("the backup lacks {} commits of {repo}", missing.len())));
            }
            if let Some(missing) =
                restored.missing_audit_parts()?.iter().find(|missing| !lost.contains(&missing.entries()))
            {
                let first = missing.first;
                return Err(Error::Invalid(format!("the backup lacks the audit log from entry {first} on")));
            }
            Ok(())
        });
        installed.await.map_err(Error::internal)?
    }

    /// Ends the restore: from now on the directory holds a cluster. Blocks.
    pub fn finish_restore(data: &Path) -> Result<()> {
        data_dir::finish_bootstrap(data)
    }
}
