//! Restarts a daemon only for the settings that it reads at its start, and reloads it for all others.
//!
//! A note has a hash of those settings as the running process has read them. Without one, the daemon is restarted.

use std::path::Path;
use std::time::Duration;

use agent_machine::error::Result;
use agent_machine::{files, processes};
use sha2::{Digest as _, Sha256};

use crate::step::Step;

const TOPIC: &str = "startup";

pub(crate) struct Startup {
    /// The name of the daemon's process.
    pub(crate) process: &'static str,
    /// The file or directory with its configuration.
    pub(crate) path: &'static str,
    /// Whether a line of the file with this name counts only at the start.
    pub(crate) needs_restart: fn(&str, &str) -> bool,
}

impl Startup {
    /// For a check: notes the settings of a daemon that was started by others, as at boot.
    pub(crate) fn remember(&self, step: &Step) {
        let Some(started) = self.started() else { return };
        let (path, time) = (files::before_update(Path::new(self.path)), processes::time_at(started));
        if files::below(&path).iter().all(|file| files::modified(file).is_some_and(|modified| modified <= time)) {
            step.note(TOPIC).write(&(started, self.hash(&path)));
        }
    }

    pub(crate) fn load(&self, step: &Step, can_reload: bool) -> Result {
        let (note, hash) = (step.note(TOPIC), self.hash(Path::new(self.path)));
        let noted = note.read::<(Duration, String)>();
        let is_same = noted.is_some_and(|(started, its)| Some(started) == self.started() && its == hash);
        step.load(!(is_same && can_reload))?;
        if let Some(started) = self.started() {
            note.write(&(started, hash));
        }
        Ok(())
    }

    fn started(&self) -> Option<Duration> {
        processes::named(&[self.process]).first().map(|process| process.started)
    }

    fn hash(&self, path: &Path) -> String {
        let mut hash = Sha256::new();
        for file in files::below(path) {
            for line in files::text(&file).lines().map(str::trim) {
                if !line.is_empty() && !line.starts_with('#') && (self.needs_restart)(files::name(&file), line) {
                    hash.update(format!("{line}\n"));
                }
            }
        }
        hex::encode(hash.finalize())
    }
}
