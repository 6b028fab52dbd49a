//! Judges changed sources, which an installation may not need.
//!
//! Invariant: the key of another source refuses no update.

use std::io;
use std::path::Path;

use agent_core::MachinePath;
use tempfile::TempDir;

use super::run::Ran;
use super::{Obstacle, Transaction, manager, unreachable};

impl Transaction {
    /// `refreshed` has read all sources of the machine.
    pub(super) fn judge_sources(&self, refreshed: Option<Ran>) -> Result<(), Obstacle> {
        let Some(ran) = refreshed else { return Ok(()) };
        if self.order.judged_sources.is_empty() || !has_unreadable_source(&ran) {
            return Ok(());
        }
        if has_unsigned_source(&ran) { self.judge_keys() } else { Err(self.refusal(&ran)) }
    }

    /// Reads the changed sources alone, because the messages do not say which file declares a source.
    pub(super) fn judge_keys(&self) -> Result<(), Obstacle> {
        if self.order.judged_sources.is_empty() {
            return Ok(());
        }
        let directory = directory_with(&self.order.judged_sources)
            .map_err(|error| Obstacle::Temporary(format!("cannot copy the sources: {error}")))?;
        let ran = self.run(&manager().refreshing_only(directory.path()))?;
        if has_unsigned_source(&ran) { Err(self.refusal(&ran)) } else { Ok(()) }
    }

    fn refusal(&self, ran: &Ran) -> Obstacle {
        Obstacle::Refused { why: self.reason(ran), output: ran.tail() }
    }
}

/// A source that cannot be reached does not count. It may be back when a package is needed.
fn has_unreadable_source(ran: &Ran) -> bool {
    if ran.output.lines().any(|line| manager().is_wrong_key(line)) {
        return true;
    }
    !ran.is_success() && !ran.has_timed_out() && unreachable(manager(), ran).is_none()
}

fn has_unsigned_source(ran: &Ran) -> bool {
    ran.output.lines().any(|line| manager().is_unsigned(line))
}

fn directory_with(files: &[MachinePath]) -> io::Result<TempDir> {
    let directory = tempfile::tempdir()?;
    for file in files {
        let file: &Path = file.as_ref();
        std::fs::copy(file, directory.path().join(file.file_name().unwrap_or_default()))?;
    }
    Ok(directory)
}
