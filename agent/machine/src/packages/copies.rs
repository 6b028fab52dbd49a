//! The downloaded copies of removed packages, with which the way back needs no network.
//!
//! Each package has a directory of its name, which appears only once its download is complete.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;

use super::run::Ran;
use super::{Obstacle, manager, run_in, unreachable};

/// In the agent's data directory.
const DIRECTORY: &str = "removed-packages";
/// No package has this name.
const DOWNLOAD: &str = ".download";
/// What apt and dnf print if a source answers, and lacks a file that its list names.
const MISSING_FILE: [&str; 4] = ["404  Not Found", "File not found", "Status code: 404", "Curl error (37)"];

pub struct Copies {
    directory: PathBuf,
    /// For each command.
    timeout: Duration,
}

impl Copies {
    pub fn new(data: &Path, timeout: Duration) -> Self {
        Self { directory: data.join(DIRECTORY), timeout }
    }

    /// Downloads an installed package, unless it has a copy. Returns a warning if no source has the package.
    pub fn save(&self, name: &str) -> Result<Vec<String>, Obstacle> {
        let manager = manager();
        if !self.files_of(name).is_empty() {
            return Ok(Vec::new());
        }
        let version = manager.database().versions.remove(name).unwrap_or_default();
        let [installed, later] = manager.downloading(name, &version);

        // The lists may be old, or missing.
        let mut failures = Vec::new();
        for line in [installed.clone(), manager.refreshing(), installed, later] {
            let ran = self.run_in_empty_directory(&line)?;
            if ran.is_success() && !self.files_of(DOWNLOAD).is_empty() {
                self.keep_download(name).map_err(temporary)?;
                return Ok(Vec::new());
            }
            failures.push(ran);
        }
        self.discard(DOWNLOAD)?;

        // Only the downloads after the refresh say whether the package's own source is down.
        if let Some(lines) = failures[2..].iter().find_map(outage) {
            return Err(Obstacle::Unreachable(format!("{name} cannot be downloaded before its removal: {lines}")));
        }
        Ok(vec![format!("no source has {name}, so a revert cannot install it again")])
    }

    /// Installs those of the packages that have a copy. The caller finds out whether that has succeeded.
    pub fn install(&self, names: &[String]) -> Result<(), Obstacle> {
        let files: Vec<String> = names.iter().flat_map(|name| self.files_of(name)).collect();
        if files.is_empty() {
            return Ok(());
        }
        let ran = run_in(&self.directory, manager(), &manager().installing_files(&files), self.timeout)?;
        if !ran.is_success() {
            tracing::warn!(output = ran.tail(), "the saved copies of packages are not installed");
        }
        Ok(())
    }

    /// Gives the edited configuration files their names back that the removal of these packages has renamed.
    pub fn restore_configuration(&self, names: &[String]) {
        for name in names {
            let Ok(saved) = self.directory.join(name).metadata() else { continue };
            for (path, renamed) in manager().renamed_configuration(name) {
                // An older one is left from another removal.
                let is_of_removal = Path::new(&renamed).metadata().is_ok_and(|file| file.ctime() >= saved.mtime());
                if is_of_removal && let Err(error) = files::rename(Path::new(&renamed), Path::new(&path)) {
                    tracing::warn!(error = %Chain(&error), "the configuration of {name} is not restored");
                }
            }
        }
    }

    pub fn discard(&self, name: &str) -> Result<(), Obstacle> {
        let directory = self.directory.join(name);
        match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Obstacle::Temporary(format!("cannot remove {}: {error}", directory.display())))
            }
            _ => Ok(()),
        }
    }

    fn run_in_empty_directory(&self, line: &str) -> Result<Ran, Obstacle> {
        let download = self.directory.join(DOWNLOAD);
        self.discard(DOWNLOAD)?;
        files::create_dirs(&download, 0o700).map_err(temporary)?;
        run_in(&download, manager(), line, self.timeout)
    }

    fn keep_download(&self, name: &str) -> Result<(), FileError> {
        for file in self.files_of(DOWNLOAD) {
            // If this fails and the file is lost, the way back uses the sources.
            let _ = std::fs::File::open(self.directory.join(file)).and_then(|file| file.sync_all());
        }
        files::rename(&self.directory.join(DOWNLOAD), &self.directory.join(name))
    }

    /// Returns paths relative to the directory of all copies.
    fn files_of(&self, name: &str) -> Vec<String> {
        let entries = self.directory.join(name).read_dir().into_iter().flatten().flatten();
        entries.map(|entry| format!("./{name}/{}", entry.file_name().to_string_lossy())).collect()
    }
}

/// Returns what a download has printed about a source that does not answer.
fn outage(ran: &Ran) -> Option<String> {
    if ran.has_timed_out() {
        return Some("timed out".to_owned());
    }
    unreachable(manager(), ran).filter(|_| !MISSING_FILE.iter().any(|mark| ran.output.contains(mark)))
}

fn temporary(error: FileError) -> Obstacle {
    Obstacle::Temporary(Chain(&error).to_string())
}
