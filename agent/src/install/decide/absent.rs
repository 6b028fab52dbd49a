//! Files that `.files.toml` says must be absent.
//!
//! Such a file is saved and removed whenever it is found. It counts as the machine's former file, so a revert
//! of the rule brings it back.

use agent_core::{InstallEntry, MachinePath};

use super::super::access;
use super::super::inventory::AbsentFile;
use super::super::plan::NotInstallable;
use super::{Decision, Facts};

impl<'a> Facts<'a> {
    fn entry_of_absent(self, path: &str, file: &AbsentFile) -> Option<&'a InstallEntry> {
        self.entries.iter().find(|entry| file.belongs_to(entry) && entry.install.covers(path))
    }
}

impl Decision<'_> {
    /// Follows the removal of the installed files that leave.
    pub(super) fn keep_absent(&mut self) -> Result<(), NotInstallable> {
        let Facts { wanted, inventory, .. } = self.facts;
        for (path, file) in inventory.absent.iter().filter(|(path, _)| !wanted.absent.contains_key(*path)) {
            if wanted.covers(path) {
                self.release(path, file);
            } else {
                self.keep_away(path, file)?;
            }
        }
        wanted.absent.iter().try_for_each(|(path, file)| self.keep_away(path, file))
    }

    fn keep_away(&mut self, path: &str, file: &AbsentFile) -> Result<(), NotInstallable> {
        let Some(entry) = self.facts.entry_of_absent(path, file) else { return Ok(()) };
        let accepted = self.facts.inventory.absent.get(path);
        if accepted != Some(file) {
            self.plan.earlier.absent.extend(accepted.map(|file| (MachinePath::new(path), file.clone())));
            self.plan.inventory.absent.insert(MachinePath::new(path), file.clone());
            self.note(entry, path);
        }
        if self.facts.inventory.files.contains_key(path) {
            return Ok(());
        }
        // A directory stays, and so does what is behind a link.
        let there = match access::state(path) {
            Err(error) if error.is_obstacle() => None,
            there => there?,
        };
        if there.is_some() {
            self.set_former(path, there.as_ref());
            self.change(entry, path, there, None, true);
        }
        Ok(())
    }

    /// The rule has gone.
    fn release(&mut self, path: &str, file: &AbsentFile) {
        self.plan.earlier.absent.insert(MachinePath::new(path), file.clone());
        let Some(entry) = self.facts.entry_of_absent(path, file) else { return };
        self.note(entry, path);
        let is_free = !self.facts.wanted.files.contains_key(path) && matches!(access::state(path), Ok(None));
        if let Some(former) = self.returning(path).filter(|_| is_free && self.facts.undone.covers(path)) {
            self.restore(entry, path, None, former, false);
        }
    }
}
