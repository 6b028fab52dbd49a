//! The previous release, 0.6.0, from which tests upgrade, and the recorded data of all releases.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::ok;

/// The commit of the previous release.
pub const COMMIT: &str = "a406114b";
/// The cluster version of the previous release.
pub const CLUSTER_VERSION: u32 = 6;

/// Returns the `eccluster` of the previous release. The first build takes minutes, so this is for the release tier.
pub fn program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let build = tiers::checkout().join("tests/compat/released/build");
        ok(Command::new(build).arg(COMMIT)).trim_end().into()
    });
    &PROGRAM
}

/// Returns the directory with the data that the release of this commit wrote, and with its answers.
pub fn recorded(commit: &str) -> PathBuf {
    tiers::checkout().join("tests/compat/released").join(commit)
}
