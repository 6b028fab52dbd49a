//! A JSON file in the data directory with what checks or ports have shown. A member serves without it, too.

use std::path::{Path, PathBuf};

use ec_daemon::os::files;
use ec_wire::error::Chain;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::daemon::status::troubles::Troubles;

/// 10,240 addresses take up to a megabyte for each check.
const LIMIT_BYTES: u64 = 64 << 20;

#[derive(Debug, Clone)]
pub(super) struct RecordFile {
    path: PathBuf,
    name: &'static str,
}

impl RecordFile {
    pub(super) fn new(dir: &Path, name: &'static str) -> Self {
        Self { path: dir.join(name), name }
    }

    /// Returns an empty record if the file is missing or damaged.
    pub(super) fn load<T: DeserializeOwned + Default>(&self) -> T {
        self.read().unwrap_or_else(|error| {
            tracing::warn!(path = %self.path.display(), "the record is ignored: {error:#}");
            T::default()
        })
    }

    fn read<T: DeserializeOwned + Default>(&self) -> anyhow::Result<T> {
        let Some(bytes) = files::read_limited(&self.path, LIMIT_BYTES)? else { return Ok(T::default()) };
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// Returns whether the record is on disk. A failure is a warning until the next success.
    pub(super) fn save(&self, record: &impl Serialize, troubles: &Troubles) -> bool {
        let bytes = serde_json::to_vec(record).expect("its keys are names and addresses");
        let written = tokio::task::block_in_place(|| files::write_atomic(&self.path, &bytes, 0o600));
        let name = self.name;
        let error = written.as_ref().err();
        let warning = error.map(|error| format!("a restart forgets what the {name} have shown: {}", Chain(error)));
        troubles.set(&format!("unsaved-{name}"), warning);
        written.is_ok()
    }
}
