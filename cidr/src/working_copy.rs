//! Recognizes lists that a commit brought into a working copy, which `cidr run --conf` follows like any
//! directory.
//!
//! The index of a git repository has the id of every file's committed content. A file that a program
//! downloaded into the working copy has another one, and is trusted as little as in a plain directory.

use std::path::Path;

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};

const ID_BYTES: usize = 20;
/// The nested repository of a working copy.
const GLOBAL: &str = "global/";

/// True if `content` is what the working copy `dir` has committed at `path`. Blocks on the disk.
pub fn is_committed(dir: &Path, path: &str, content: &[u8]) -> bool {
    let (repository, path) = match path.strip_prefix(GLOBAL) {
        Some(path) => (dir.join(GLOBAL), path),
        None => (dir.to_path_buf(), path),
    };
    std::fs::read(repository.join(".git/index")).is_ok_and(|index| has_entry(&index, path, &blob_id(content)))
}

fn blob_id(content: &[u8]) -> [u8; ID_BYTES] {
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(format!("blob {}\0", content.len()).as_bytes());
    hash.update(content);
    hash.finish().as_ref().try_into().expect("SHA-1 has 20 bytes")
}

/// Searches an index of version 2 or 3 for `id · flags u16 · [more flags u16] · path · NUL`.
fn has_entry(index: &[u8], path: &str, id: &[u8; ID_BYTES]) -> bool {
    let path = [path.as_bytes(), b"\0"].concat();
    let has_id =
        |at: usize, flags: usize| at.checked_sub(flags + ID_BYTES).is_some_and(|start| index[start..].starts_with(id));
    index.windows(path.len()).enumerate().any(|(at, found)| found == path && (has_id(at, 2) || has_id(at, 4)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::process::Command;

    use super::*;

    #[test]
    fn committed_content_is_told_from_downloads() {
        let dir = tempfile::tempdir().unwrap();
        let (path, inner) = ("default/cidr/lists/drop", "cidr/lists/drop");
        for (repository, path) in [(dir.path().to_path_buf(), path), (dir.path().join("global"), inner)] {
            std::fs::create_dir_all(repository.join(path).parent().unwrap()).unwrap();
            std::fs::write(repository.join(path), "198.51.100.0/24\n").unwrap();
            for arguments in [&["init", "-q"][..], &["add", path]] {
                let git = Command::new("git").current_dir(&repository).args(arguments).status();
                assert!(git.unwrap().success());
            }
        }
        let is_committed = |path: &str, content: &str| is_committed(dir.path(), path, content.as_bytes());
        assert!(is_committed(path, "198.51.100.0/24\n") && is_committed("global/cidr/lists/drop", "198.51.100.0/24\n"));
        assert!(!is_committed(path, "198.51.100.0/24") && !is_committed("n1/cidr/lists/drop", "198.51.100.0/24\n"));
        assert!(!super::is_committed(&dir.path().join("default"), path, b"198.51.100.0/24\n"), "not a repository");
    }
}
