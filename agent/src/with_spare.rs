//! The files of the data directory whose loss would make the agent report something false.
//!
//! Each has a copy, such as `state.spare.json`, which is read only if the file itself is missing or damaged. The copy is
//! overwritten in place and not synced, so it costs no wait for the disk. A crash or an older agent can leave it outdated until
//! the next start.

use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub(crate) use ec_client::agent_files::exists_with_spare as exists;
use ec_client::agent_files::spare_of;
use ec_daemon::os::files::{self, FileError};
use nix::unistd::{Uid, geteuid};
use rustix::fs::StatVfs;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

const MODE: u32 = 0o600;
/// A copy is written only if this many times its size is free. It must not take the space that an update or its rollback needs.
const FREE_SPACE_FACTOR: u64 = 10;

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
    store_bytes(path, &text)
}

/// Like [`store`], for a file that is not JSON.
pub(crate) fn store_bytes(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    files::write_atomic(path, bytes, MODE)?;
    write_spare(path, bytes);
    Ok(())
}

/// Whether a JSON file is intact, and its copy is missing or differs.
pub(crate) fn is_ahead_of_spare(path: &Path) -> bool {
    let Some((_, text)) = read::<IgnoredAny>(path) else { return false };
    !std::fs::read(spare_of(path)).is_ok_and(|spare| spare == text)
}

/// Removes both durably. The copy goes first, because it would bring the file back.
pub(crate) fn remove(path: &Path) -> Result<(), FileError> {
    let spare = spare_of(path);
    unless_missing(std::fs::remove_file(&spare), "remove", spare)?;
    files::remove(path)
}

/// Renames both durably, the copy first.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    let spare = spare_of(from);
    unless_missing(std::fs::rename(&spare, spare_of(to)), "rename", spare)?;
    files::rename(from, to)
}

fn unless_missing(result: io::Result<()>, action: &'static str, path: PathBuf) -> Result<(), FileError> {
    match result {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(FileError::Io { action, path, source }),
        _ => Ok(()),
    }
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

/// Writes only the copy. A failure is logged, because the file itself suffices.
pub(crate) fn write_spare(path: &Path, text: &[u8]) {
    let spare = spare_of(path);
    if let Err(error) = overwrite(&spare, text) {
        tracing::warn!(path = %spare.display(), %error, "cannot write the spare copy");
        let _ = std::fs::remove_file(spare);
    }
}

fn overwrite(spare: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(MODE).open(spare)?;
    if text.len() as u64 > largest_copy(&rustix::fs::fstatvfs(&file)?, geteuid()) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    file.write_all(text)
}

/// In bytes. Only root can use the reserved blocks.
fn largest_copy(disk: &StatVfs, user: Uid) -> u64 {
    let free_blocks = if user.is_root() { disk.f_bfree } else { disk.f_bavail };
    free_blocks.saturating_mul(disk.f_frsize) / FREE_SPACE_FACTOR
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

    #[test]
    fn file_is_ahead_of_an_empty_copy() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join("list.json");
        store(&path, &[1]).unwrap();
        assert!(!is_ahead_of_spare(&path));

        // A power failure can leave this.
        std::fs::write(spare_of(&path), "").unwrap();
        assert!(is_ahead_of_spare(&path));
    }

    #[test]
    fn only_root_uses_the_reserve_for_copies() {
        let disk = StatVfs { f_bavail: 0, f_bfree: 100, f_frsize: 4096, ..rustix::fs::statvfs("/").unwrap() };
        assert_eq!(largest_copy(&disk, Uid::from_raw(0)), 40_960);
        assert_eq!(largest_copy(&disk, Uid::from_raw(1000)), 0);
    }
}
