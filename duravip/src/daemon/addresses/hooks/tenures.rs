//! The tenures whose `released` has not run yet, on disk for the next process.
//!
//! ```text
//! tenures: {"version": 1, "tenures": [duravip_core::Tenure, …]} in JSON, replaced atomically; absent if there are none
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use duravip_core::{BindingKey, Tenure};
use ec_daemon::os::files::{self, FileError};
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
/// 10,240 addresses take a few megabytes for each table of hooks.
const LIMIT_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub enum TenuresError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is damaged", path.display())]
    Damaged { path: PathBuf, source: serde_json::Error },
    #[error("{} has version {version}, this build knows {VERSION}", path.display())]
    Version { path: PathBuf, version: u32 },
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    version: u32,
    tenures: Vec<T>,
}

#[derive(Debug)]
pub struct Tenures {
    path: PathBuf,
    pub open: BTreeMap<BindingKey, Tenure>,
}

impl Tenures {
    pub fn in_dir(dir: &Path) -> Self {
        Self { path: dir.join("tenures"), open: BTreeMap::new() }
    }

    /// Reads those of the previous process.
    pub fn load(&mut self) -> Result<(), TenuresError> {
        let Some(bytes) = files::read_limited(&self.path, LIMIT_BYTES)? else { return Ok(()) };
        let Stored::<Tenure> { version, tenures } =
            serde_json::from_slice(&bytes).map_err(|source| self.damaged(source))?;
        if version != VERSION {
            return Err(TenuresError::Version { path: self.path.clone(), version });
        }
        self.open = tenures.into_iter().map(|tenure| (tenure.binding.key(), tenure)).collect();
        Ok(())
    }

    /// Durable when this returns.
    pub fn save(&self) -> Result<(), TenuresError> {
        if self.open.is_empty() {
            return Ok(files::remove(&self.path)?);
        }
        let stored = Stored { version: VERSION, tenures: self.open.values().collect() };
        let bytes = serde_json::to_vec(&stored).map_err(|source| self.damaged(source))?;
        Ok(files::write_atomic(&self.path, &bytes, 0o600)?)
    }

    fn damaged(&self, source: serde_json::Error) -> TenuresError {
        TenuresError::Damaged { path: self.path.clone(), source }
    }
}
