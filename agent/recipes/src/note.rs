//! What one step leaves for a later one. Notes describe running processes and the running kernel, so they end with a
//! reboot. Every reader also works without its note.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use agent_machine::program::print;
use ec_wire::error::Chain;
use serde::Serialize;
use serde::de::DeserializeOwned;

const DIRECTORY: &str = "/run/eccluster-recipes";

/// Creates the directory of the notes if it is missing. Returns it, unless this user may not create it.
pub fn notes_directory() -> Option<&'static Path> {
    let _ = std::fs::DirBuilder::new().mode(0o700).create(DIRECTORY);
    Some(Path::new(DIRECTORY)).filter(|directory| directory.is_dir())
}

pub(crate) struct Note(PathBuf);

impl Note {
    pub(crate) fn new(name: &str) -> Note {
        Note(Path::new(DIRECTORY).join(name))
    }

    pub(crate) fn read<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&std::fs::read(&self.0).ok()?).ok()
    }

    pub(crate) fn write(&self, value: &impl Serialize) {
        notes_directory();
        let text = serde_json::to_vec(value).expect("notes have only strings as keys");
        if let Err(error) = ec_daemon::os::files::write_atomic(&self.0, &text, 0o600) {
            print(&format!("warning: {}", Chain(&error)));
        }
    }

    pub(crate) fn remove(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
