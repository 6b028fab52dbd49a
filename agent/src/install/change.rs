//! Brings the files of an installation to their new state, or back to the old one.
//!
//! Both are idempotent and may follow each other after an interruption at any point. A file that is in
//! neither state was edited meanwhile: it is saved before it is replaced. If the installation changes only some of its
//! lines, those are changed in the file as it is now.

use agent_core::MachinePath;

use super::access::{self, AccessError, FileState, Kind, Ownership};
use super::decide::edits::with_content;
use super::journal::Journal;
use super::labels::Labels;
use super::lines::{self, EditedFile, Text};
use super::plan::Change;
use super::saved::Saved;
use super::whole;
use crate::fault;

/// The state that the files are brought to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Old,
    New,
}

/// Changes files at their real paths or in another place.
pub(super) struct Changer<'a> {
    pub(super) journal: &'a Journal,
    /// `None` where changes are only tried.
    saved: Option<&'a Saved>,
    ownership: Ownership,
    labels: Labels,
}

impl<'a> Changer<'a> {
    pub(super) fn new(journal: &'a Journal, saved: Option<&'a Saved>, ownership: Ownership) -> Self {
        Changer { journal, saved, ownership, labels: Labels::of(&journal.plan) }
    }

    /// Brings all files to one side.
    pub(super) fn bring_to(&self, side: Side) -> Result<(), AccessError> {
        for root in &self.journal.plan.whole {
            whole::exchange(self, root, side)?;
        }
        let is_single = |path: &str| !self.journal.plan.whole.iter().any(|root| is_within(path, root));
        self.change(side, &is_single, &str::to_owned)
    }

    /// Changes the paths that `applies` selects, one by one. `place_of` says where a path is.
    pub(super) fn change(
        &self,
        side: Side,
        applies: &dyn Fn(&str) -> bool,
        place_of: &dyn Fn(&str) -> String,
    ) -> Result<(), AccessError> {
        let plan = &self.journal.plan;
        let changes = |is_removal: bool| {
            plan.changes.iter().filter(move |change| change.after.is_none() == is_removal && applies(&change.path))
        };
        let (removals, writes) = (changes(true), changes(false));
        let (first, old, new, last) = match side {
            Side::New => (removals, &plan.replaced_directories, &plan.directories, writes),
            Side::Old => (writes, &plan.directories, &plan.replaced_directories, removals),
        };
        for change in first {
            self.set(change, side, &place_of(&change.path))?;
        }
        for directory in old.iter().rev().filter(|directory| applies(&directory.path)) {
            match access::remove_directory(&place_of(&directory.path)) {
                // A file has taken the place of a directory above it already.
                Err(error) if error.is_obstacle() => {}
                // A directory that has other files stays.
                removed => drop(removed?),
            }
        }
        for directory in new.iter().filter(|directory| applies(&directory.path)) {
            let label = self.labels.of_directory(&directory.path);
            let directory =
                access::NewDirectory { path: MachinePath::new(place_of(&directory.path)), ..directory.clone() };
            access::make_directory(&directory, self.ownership, label)?;
            fault::point("agent.installing");
        }
        for change in last {
            self.set(change, side, &place_of(&change.path))?;
        }
        Ok(())
    }

    fn set(&self, change: &Change, side: Side, place: &str) -> Result<(), AccessError> {
        let (wanted, other) = match side {
            Side::New => (&change.after, &change.before),
            Side::Old => (&change.before, &change.after),
        };
        let there = match (access::state(place), wanted) {
            // A directory has taken the place of the file already, or the other way round.
            (Err(error), None) if error.is_obstacle() => return Ok(()),
            // A rollback has to end: other services wait for their files.
            (Err(error), Some(state)) if error.is_obstacle() && side == Side::Old => {
                tracing::warn!(path = %change.path, error = %error, "a file cannot be restored");
                return self.saved.map_or(Ok(()), |saved| saved.add(&change.path, state, self.journal.content(state)));
            }
            (there, _) => there?,
        };
        access::remove_temporary(place)?;
        if there == *wanted {
            return Ok(());
        }
        if there != *other {
            if let Some((state, data)) = self.rebased(&change.path, side, place) {
                let is_done = there.as_ref() == Some(&state);
                return if is_done { Ok(()) } else { access::put(place, &state, &data, self.ownership, None) };
            }
            self.save(&change.path, place)?;
        }
        match wanted {
            Some(state) => self.put(&change.path, place, state)?,
            None => access::remove(place)?,
        }
        fault::point("agent.installing");
        Ok(())
    }

    /// Returns a file that another program has changed, with the edits of one side. `None` if they do not apply to it.
    fn rebased(&self, path: &str, side: Side, place: &str) -> Option<(FileState, Vec<u8>)> {
        let plan = Some(&self.journal.plan).filter(|plan| plan.only_edits(path))?;
        let (from, to) = match side {
            Side::New => (&plan.earlier, &plan.inventory),
            Side::Old => (&plan.inventory, &plan.earlier),
        };
        let accepted = from.edits.get(path).cloned().unwrap_or_default();
        let desired = to.edits.get(path).map(EditedFile::rules).unwrap_or_default();
        let (state, data) = access::read(place).ok()?.filter(|(state, _)| matches!(state.kind, Kind::File { .. }))?;
        let mut text = Text::decode(&data, accepted.encoding).ok()?;
        lines::transition(&mut text, &accepted, &desired).ok()?;
        let data = text.encode().ok()?;
        Some((with_content(&state, &data), data))
    }

    fn put(&self, path: &str, place: &str, state: &FileState) -> Result<(), AccessError> {
        // An edited file keeps the label that it has.
        let label = self.labels.of_file(path, state).filter(|_| !self.journal.plan.only_edits(path));
        access::put(place, state, self.journal.content(state), self.ownership, label)
    }

    pub(super) fn save(&self, path: &str, place: &str) -> Result<(), AccessError> {
        self.saved.map_or(Ok(()), |saved| saved.keep(path, place))
    }
}

/// True if a path is a directory or something below it.
pub(super) fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
