//! The released states, whose programs and data every later state has to work with.

use std::path::PathBuf;
use std::process::Command;

use crate::ok;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release {
    pub commit: &'static str,
    /// The newest cluster version that it knows.
    pub cluster_version: u32,
}

pub const FIRST: Release = Release { commit: "775c8bc", cluster_version: 1 };
pub const SECOND: Release = Release { commit: "f418dec9", cluster_version: 2 };
pub const THIRD: Release = Release { commit: "69845c69", cluster_version: 3 };
pub const FOURTH: Release = Release { commit: "a4b17069", cluster_version: 4 };
pub const FIFTH: Release = Release { commit: "6fb209cc", cluster_version: 5 };
pub const SIXTH: Release = Release { commit: "a406114b", cluster_version: 6 };
pub const ALL: [Release; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH];

impl Release {
    /// The directory with the data that it wrote, and with its answers and options.
    pub fn recorded(self) -> PathBuf {
        tiers::checkout().join("tests/compat/released").join(self.commit)
    }

    /// Its `eccluster`, built from its commit. The first call takes minutes, so this is for the release tier.
    pub fn program(self) -> PathBuf {
        let build = tiers::checkout().join("tests/compat/released/build");
        ok(Command::new(build).arg(self.commit)).trim_end().into()
    }
}
