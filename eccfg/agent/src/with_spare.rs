//! The JSON files of the data directory whose loss would make the agent report something false.
//!
//! Each has a copy, `NAME.spare.json`, which is read only if the file itself is missing or damaged. The copy is overwritten in
//! place and not synced, so it costs no wait for the disk. A crash or an older agent can leave it outdated until the next start.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cluster_daemon::os::files::{self, FileError};
use serde::Serialize;
use serde::de::DeserializeOwned;

const MODE: u32 = 0o600;

/// Reads the file and renews its copy, or restores the file from the copy. Returns the default if neither can be read, as at
/// the agent's first start. Blocks.
pub(crate) fn load<T: Serialize + DeserializeOwned + Default>(path: &Path) -> T {
    if let Some(value) = read(path) {
        write_spare(path, &to_json(&value));
        return value;
    }
    let Some(value) = read(&spare_of(path)) else { return T::default() };
    tracing::warn!(path = %path.display(), "the file is missing or damaged, so the agent uses its spare copy");
    // If this fails, the next start uses the copy again.
    let _ = files::write_atomic(path, &to_json(&value), MODE);
    value
}

/// Replaces the file atomically and durably, and then writes its copy. Blocks.
pub(crate) fn store(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let text = to_json(value);
    files::write_atomic(path, &text, MODE)?;
    write_spare(path, &text);
    Ok(())
}

pub(crate) fn spare_of(path: &Path) -> PathBuf {
    path.with_extension("spare.json")
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("its maps have strings as keys")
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

pub(crate) fn write_spare(path: &Path, text: &[u8]) {
    let spare = spare_of(path);
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(MODE).open(&spare);
    if let Err(error) = opened.and_then(|mut file| file.write_all(text)) {
        tracing::warn!(path = %spare.display(), %error, "cannot write the spare copy");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_renews_either_copy() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join("list.json");
        store(&path, &[1]).unwrap();
        // An older agent writes only the file itself.
        std::fs::write(&path, "[2]").unwrap();
        assert_eq!(load::<Vec<u8>>(&path), [2]);

        std::fs::write(&path, "[").unwrap();
        assert_eq!(load::<Vec<u8>>(&path), [2]);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "[2]");
    }
}
