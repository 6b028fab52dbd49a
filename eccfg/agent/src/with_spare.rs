//! The JSON files of the data directory whose loss would make the agent report something false.
//!
//! Each has a copy, `NAME.spare.json`, which is read only if the file itself is missing or damaged. The copy is overwritten in
//! place and not synced, so it costs no wait for the disk. A failed write leaves it unreadable rather than outdated.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cluster_daemon::os::files::{self, FileError};
use serde::Serialize;
use serde::de::DeserializeOwned;

const MODE: u32 = 0o600;

/// Returns the default if neither the file nor its copy can be read, as at the agent's first start.
pub(crate) fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    if let Some(value) = read(path) {
        return value;
    }
    let Some(value) = read(&spare_of(path)) else { return T::default() };
    tracing::warn!(path = %path.display(), "the file is missing or damaged, so the agent uses its spare copy");
    value
}

/// Replaces the file atomically and durably, and then writes its copy. Blocks.
pub(crate) fn store(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let text = serde_json::to_vec(value).expect("its maps have strings as keys");
    files::write_atomic(path, &text, MODE)?;
    let spare = spare_of(path);
    if let Err(error) = overwrite(&spare, &text) {
        tracing::warn!(path = %spare.display(), %error, "cannot write the spare copy");
    }
    Ok(())
}

fn spare_of(path: &Path) -> PathBuf {
    path.with_extension("spare.json")
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let parsed = std::fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?));
    match parsed {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the file");
            None
        }
    }
}

fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(MODE).open(path)?.write_all(text)
}
