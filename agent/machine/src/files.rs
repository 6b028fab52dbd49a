//! Finds and reads the files of a service.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ec_daemon::os::files::write_atomic;
use ec_wire::error::Chain;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use crate::Obstacle;

/// Empty if the file cannot be read, or is no regular file. A service's user may have put a link to a device there.
pub fn text(path: impl AsRef<Path>) -> String {
    if !path.as_ref().is_file() {
        return String::new();
    }
    String::from_utf8_lossy_owned(std::fs::read(path).unwrap_or_default())
}

pub fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|metadata| metadata.modified()).ok()
}

/// True if not every user may read it, as with a file that has a secret.
pub fn is_private(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.mode() & 0o004 == 0)
}

/// Sorted. Empty if the directory cannot be read.
pub fn entries(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    let listed = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = listed.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// The file itself, or all files below the directory.
pub fn below(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() && !path.is_symlink() {
        entries(path).iter().flat_map(|entry| below(entry)).collect()
    } else {
        vec![path.to_owned()]
    }
}

pub fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// The existing paths that a shell would find for an absolute pattern.
pub fn matching(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern {
        let glob = part.to_str().filter(|part| is_pattern(part)).and_then(|part| globset::Glob::new(part).ok());
        if let Some(matcher) = glob.map(|glob| glob.compile_matcher()) {
            found = found.iter().flat_map(entries).collect();
            found.retain(|path| !name(path).starts_with('.') && matcher.is_match(name(path)));
        } else {
            found.iter_mut().for_each(|path| path.push(part));
        }
    }
    found.retain(|path| path.exists());
    found
}

/// Where a check, which sees the new files, finds the present version of one: in the agent's view of the machine.
pub fn before_update(path: &Path) -> PathBuf {
    format!("/proc/{}/root{}", std::os::unix::process::parent_id(), path.display()).into()
}

/// Returns those of the paths that are the same file as one of the targets, once links are followed.
pub fn leading_to(paths: &BTreeSet<PathBuf>, targets: impl IntoIterator<Item = impl AsRef<Path>>) -> BTreeSet<PathBuf> {
    let targets: BTreeSet<PathBuf> = targets.into_iter().map(|target| resolved(target.as_ref())).collect();
    paths.iter().filter(|path| targets.contains(&resolved(path))).cloned().collect()
}

/// Identifies contents without revealing them.
pub fn digest(contents: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut hash = Sha256::new();
    for content in contents {
        hash.update(content);
        hash.update([0]);
    }
    hex::encode(hash.finalize())
}

/// Reads a file of JSON. Returns the default if it is missing or damaged.
pub fn read_record<T: DeserializeOwned + Default>(path: &Path) -> T {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

pub fn write_record(path: &Path, record: &impl Serialize) -> Result<(), Obstacle> {
    let text = serde_json::to_vec(record).expect("its maps have strings as keys");
    write_atomic(path, &text, 0o600).map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))
}

/// A path that does not exist stays as it is.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
