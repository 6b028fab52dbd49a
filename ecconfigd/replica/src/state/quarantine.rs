//! The quarantine for damaged data: kept for an operator's analysis, and bounded, because that may never
//! happen.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

const DIR: &str = "damaged";
/// The number of incidents that are kept.
const MAX_INCIDENTS: usize = 4;
/// Limit of their size. The newest one is kept even if it is larger.
const MAX_BYTES: u64 = 1 << 30;

/// Creates a directory for data that is about to be moved into the quarantine, and removes the oldest ones
/// over the limits.
pub(crate) fn create_dir(data: &Path, what: &str) -> io::Result<PathBuf> {
    let dir = data.join(DIR);
    // Damaged data may still hold secrets.
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let mut kept = incidents(&dir)?;
    let number = kept.last().map_or(0, |(number, _)| *number) + 1;
    let new = dir.join(format!("{number:06}-{what}"));
    fs::create_dir(&new)?;
    kept.reverse();
    let mut bytes = 0;
    for (at, (_, path)) in kept.iter().enumerate() {
        bytes += size(path);
        // The new directory counts as well, and `kept` begins with the newest.
        if at + 2 > MAX_INCIDENTS || (at > 0 && bytes > MAX_BYTES) {
            tracing::info!(path = %path.display(), "removed old damaged data");
            fs::remove_dir_all(path)?;
        }
    }
    Ok(new)
}

/// The incidents with their numbers, oldest first.
fn incidents(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if let Some(number) = name.split('-').next().and_then(|number| number.parse().ok()) {
            found.push((number, path));
        }
    }
    found.sort_unstable();
    Ok(found)
}

fn size(path: &Path) -> u64 {
    let Ok(meta) = fs::symlink_metadata(path) else { return 0 };
    if !meta.is_dir() {
        return meta.len();
    }
    fs::read_dir(path).map_or(0, |entries| entries.flatten().map(|entry| size(&entry.path())).sum())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_newest_incidents_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        for number in 1..=7 {
            let new = create_dir(dir.path(), "state").unwrap();
            assert!(new.ends_with(format!("{number:06}-state")), "{new:?}");
            fs::write(new.join("state.redb"), b"x").unwrap();
        }
        let kept: Vec<u64> = incidents(&dir.path().join(DIR)).unwrap().into_iter().map(|(number, _)| number).collect();
        assert_eq!(kept, [4, 5, 6, 7]);
    }
}
