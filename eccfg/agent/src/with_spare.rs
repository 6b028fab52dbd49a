//! The JSON files of the data directory whose loss would make the agent report something false.
//!
//! Each has a copy, `NAME.spare.json`, which is read only if the file itself is missing or damaged. The copy is overwritten in
//! place and not synced, so it costs no wait for the disk. A crash or an older agent can leave it outdated until the next start.

use std::convert::Infallible;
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
pub(crate) fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    let Ok(value) = load_with(path, |path| Ok::<_, Infallible>(read(path)));
    value
}

/// Like [`load`]. `read_file` returns a file's value and its bytes, or nothing if the file is missing or damaged.
pub(crate) fn load_with<T: Default, E>(
    path: &Path,
    read_file: impl Fn(&Path) -> Result<Option<(T, Vec<u8>)>, E>,
) -> Result<T, E> {
    if let Some((value, text)) = read_file(path)? {
        write_spare(path, &text);
        return Ok(value);
    }
    let Some((value, text)) = read_file(&spare_of(path))? else { return Ok(T::default()) };
    tracing::warn!(path = %path.display(), "the file is missing or damaged, so the agent uses its spare copy");
    // If this fails, the next start uses the copy again.
    let _ = files::write_atomic(path, &text, MODE);
    Ok(value)
}

/// Replaces the file atomically and durably, and then writes its copy. Blocks.
pub(crate) fn store(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let text = serde_json::to_vec(value).expect("its maps have strings as keys");
    files::write_atomic(path, &text, MODE)?;
    write_spare(path, &text);
    Ok(())
}

fn spare_of(path: &Path) -> PathBuf {
    path.with_extension("spare.json")
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<(T, Vec<u8>)> {
    let parsed = std::fs::read(path).and_then(|text| Ok((serde_json::from_slice(&text)?, text)));
    match parsed {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the file");
            None
        }
    }
}

fn write_spare(path: &Path, text: &[u8]) {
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
