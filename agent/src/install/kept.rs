//! Journals that outlive their update, in `way-back/` of the agent's data directory. They have the earlier files as
//! finished bytes, so going back renders nothing and fetches nothing.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_core::work::files::Undone;
use agent_core::{InstallEntry, MachinePath, Revisions};
use ec_daemon::os::files::{self, FileError};

use super::access::FileState;
use super::journal::{Journal, JournalError};
use super::plan::ChangeSet;
use super::wanted::{Wanted, WantedFile};
use super::{BEGUN, InstallError, Installer, NotInstallable, Preview, decide};
use crate::with_spare;

const DIRECTORY: &str = "way-back";

/// The contents of files in the kept journals and their spare copies, which are read at the first request.
pub(super) struct KeptContents {
    directory: PathBuf,
    journals: OnceCell<Vec<Journal>>,
}

impl KeptContents {
    pub(super) fn new(data: &Path) -> Self {
        Self { directory: data.join(DIRECTORY), journals: OnceCell::new() }
    }

    pub(super) fn find(&self, state: &FileState) -> Option<Vec<u8>> {
        let journals = self.journals.get_or_init(|| {
            let files = self.directory.read_dir().into_iter().flatten().filter_map(Result::ok);
            files.filter_map(|file| Journal::load_copy(&file.path()).ok()?).collect()
        });
        journals.iter().find(|journal| journal.has(state)).map(|journal| journal.content(state).to_vec())
    }
}

impl Installer {
    fn kept_journal(&self, number: u64) -> PathBuf {
        self.data.join(DIRECTORY).join(number.to_string())
    }

    /// Keeps the journal of the installation that has ended, or removes it.
    pub(super) fn retire_journal(&self) -> Result<(), FileError> {
        let Some(journal) = &self.begun else { return Ok(()) };
        let begun = self.data.join(BEGUN);
        let Some(number) = journal.plan.kept_as else { return with_spare::remove(&begun) };
        if !begun.exists() {
            // It was deleted during the update.
            with_spare::store_bytes(&begun, &journal.to_bytes())?;
        }
        files::create_dirs(&self.data.join(DIRECTORY), 0o700)?;
        with_spare::rename(&begun, &self.kept_journal(number))
    }

    /// Removes the kept journals that have none of these numbers.
    pub(crate) fn keep_only(&self, numbers: &BTreeSet<u64>) {
        let kept = self.data.join(DIRECTORY).read_dir().into_iter().flatten().filter_map(Result::ok);
        for entry in kept {
            let number = entry.path().file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if !number.is_some_and(|number| numbers.contains(&number)) {
                // If the removal fails, the next call repeats it.
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }

    /// Returns the files that an installation has added to the inventory without writing them, unless they have changed since.
    fn still_adopted(&self, plan: &ChangeSet) -> BTreeSet<MachinePath> {
        let written: BTreeSet<_> = plan.changes.iter().map(|change| &change.path).collect();
        let mut adopted = BTreeSet::new();
        for (path, file) in &plan.inventory.files {
            let is_adopted = !written.contains(path) && !plan.earlier.files.contains_key(path);
            let is_current = self.inventory.files.get(path).is_some_and(|present| present.state == file.state);
            if is_adopted && is_current && !decide::is_edited(path, file) {
                adopted.insert(path.clone());
            }
        }
        adopted
    }

    /// Plans the return of the files that a kept installation has changed. `from` are the revisions before it. Other
    /// files stay as later installations have left them, and so do those of the `spared` services. `has_journal` says that the
    /// installation has left a journal, or may have.
    pub(crate) fn plan_return(
        &mut self,
        number: u64,
        has_journal: bool,
        from: &Revisions,
        entries: &[InstallEntry],
        spared: &[String],
    ) -> Result<Result<Option<Preview>, NotInstallable>, InstallError> {
        self.abandon();
        let kept = self.kept_journal(number);
        let journal = match Journal::load(&kept) {
            Ok(Some(journal)) => journal,
            Ok(None) if !has_journal => return Ok(Ok(None)),
            Ok(None) | Err(JournalError::Lost(_)) => return Ok(Err(NotInstallable::LostJournal(kept))),
            Err(error) => return Err(error.into()),
        };
        let (earlier, later) = (&journal.plan.earlier.files, &journal.plan.inventory.files);
        let mut scope: BTreeSet<_> = later.keys().filter(|path| !earlier.contains_key(*path)).cloned().collect();
        let mut wanted = Wanted { given_back: self.still_adopted(&journal.plan), ..Wanted::default() };
        for (path, installed) in earlier {
            let Some(entry) = entries.iter().find(|entry| installed.belongs_to(entry) && entry.install.covers(path))
            else {
                continue;
            };
            if !journal.has(&installed.state) {
                // The update has forgotten the file, or it had been edited into its new state before.
                if !later.contains_key(path) && !self.inventory.files.contains_key(path) {
                    wanted.recalled.insert(path.clone(), installed.clone());
                }
                continue;
            }
            let file = WantedFile {
                service: entry.service.clone(),
                from: installed.from.clone(),
                to: installed.to.clone(),
                layer: installed.layer.clone(),
                state: installed.state.clone(),
                data: journal.content(&installed.state).to_vec(),
                is_template: false,
                secrets: installed.secrets.clone(),
            };
            wanted.files.insert(path.clone(), file);
            scope.insert(path.clone());
        }
        wanted.absent.clone_from(&journal.plan.earlier.absent);
        scope.extend(wanted.absent.keys().chain(journal.plan.inventory.absent.keys()).cloned());
        let has_entry = |path: &str| entries.iter().any(|entry| entry.declares(path));
        for (path, edited) in journal.plan.earlier.edits.iter().filter(|(path, _)| has_entry(path)) {
            wanted.edits.insert(path.clone(), edited.rules());
            if !journal.plan.services.values().any(|paths| paths.contains(path)) || later.contains_key(path) {
                wanted.recalled_edits.insert(path.clone(), edited.clone());
            }
        }
        scope.extend(wanted.edits.keys().chain(journal.plan.inventory.edits.keys()).cloned());
        for entry in entries.iter().filter(|entry| spared.contains(&entry.service)) {
            for inventory in [&journal.plan.earlier, &journal.plan.inventory] {
                for path in inventory.paths_of(entry) {
                    scope.remove(path);
                    wanted.files.remove(path);
                    wanted.absent.remove(path);
                    wanted.edits.remove(path);
                    wanted.recalled.remove(path);
                }
            }
        }
        wanted.scope = Some(scope);
        wanted.recalled_former.clone_from(&journal.plan.earlier.former);
        wanted.recalled_former.retain(|path, _| wanted.recalled.contains_key(path));
        let undone = Undone { is_everything: true, after: from.clone(), ..Undone::default() };
        self.plan_wanted(wanted, &undone, entries, from, None)
    }
}
