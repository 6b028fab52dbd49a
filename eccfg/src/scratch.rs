//! Temporary directories for the content of repositories. By default, all users could read those.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

pub(crate) fn directory() -> std::io::Result<TempDir> {
    tempfile::Builder::new().prefix("eccfg-").permissions(Permissions::from_mode(0o700)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_enters_a_scratch_directory() {
        let directory = directory().expect("a directory");
        assert_eq!(directory.path().metadata().expect("it exists").permissions().mode() & 0o777, 0o700);
    }
}
