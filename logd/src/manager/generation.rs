//! Notices an archive that was restored from an older copy. Such a copy has the right identity.
//!
//! ```text
//! ROOT/.archive-ID         the generation as 20 digits; empty stands for 0
//! STATE/generation.json    the name of that file, and the generation that it has at least
//! ```
//!
//! Invariants:
//! * The number in the archive is durable before the one in the state, so a crash never looks like a restore.
//! * The number grows only with new lines, so a copy that has all lines is never too old.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ec_daemon::os::files;
use serde::{Deserialize, Serialize};

const STATE_FILE: &str = "generation.json";

/// The two files. All methods block.
#[derive(Debug)]
pub(super) struct Generation {
    marker: PathBuf,
    state: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Expected {
    marker: String,
    generation: u64,
}

impl Generation {
    pub(super) fn new(marker: PathBuf, state_dir: &Path) -> Self {
        Self { marker, state: state_dir.join(STATE_FILE) }
    }

    /// True if the archive is older than what this manager has written.
    pub(super) fn is_behind(&self) -> bool {
        self.found().is_ok_and(|found| found < self.expected())
    }

    /// Begins the next generation. Afterwards the archive is not behind.
    pub(super) fn advance(&self) -> io::Result<()> {
        let generation = self.found()?.max(self.expected()).saturating_add(1);
        // The file is never created here: the file system may just have been unmounted.
        let marker = OpenOptions::new().write(true).open(&self.marker)?;
        marker.write_all_at(format!("{generation:020}\n").as_bytes(), 0)?;
        marker.sync_data()?;
        self.store(generation)
    }

    /// Takes the archive's generation for the present one, once its gap is recorded.
    pub(super) fn accept(&self) -> io::Result<()> {
        self.advance().or_else(|_| self.store(self.found()?))
    }

    fn found(&self) -> io::Result<u64> {
        Ok(files::read_text(&self.marker)?.trim().parse().unwrap_or(0))
    }

    fn expected(&self) -> u64 {
        let text = files::read_text(&self.state).unwrap_or_default();
        match serde_json::from_str::<Expected>(&text) {
            Ok(expected) if expected.marker == self.marker_name() => expected.generation,
            _ => 0,
        }
    }

    fn store(&self, generation: u64) -> io::Result<()> {
        let json = serde_json::to_vec(&Expected { marker: self.marker_name(), generation })?;
        files::write_atomic(&self.state, &json, 0o644).map_err(io::Error::other)
    }

    fn marker_name(&self) -> String {
        self.marker.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}
