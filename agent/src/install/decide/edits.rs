//! Decides what `edits` do to files that stay the machine's. Only a file whose edits change is read.
//!
//! | desired edit | its lines | |
//! |---|---|---|
//! | as accepted | changed by hand | they stay, until an operator discards the change |
//! | otherwise | as accepted, or as desired | the edit is undone, and its new version is applied |
//! | otherwise | changed by hand | the update is refused; a revert saves the file and goes on |
//! | none, and the service is forgotten | anything | they stay |

use std::collections::BTreeSet;

use agent_core::{InstallEntry, MachinePath};

use super::super::access::{self, AccessError, FileState, Kind, hash};
use super::super::inventory::InstalledFile;
use super::super::lines::{self, EditedFile, LineError, Rule, Text};
use super::super::plan::NotInstallable;
use super::{Decision, Facts};

/// A file or link with its content.
type File = (FileState, Vec<u8>);

impl<'a> Decision<'a> {
    /// Follows the removal of the installed files that leave.
    pub(super) fn edit_files(&mut self) -> Result<(), NotInstallable> {
        let Facts { wanted, inventory, entries, .. } = self.facts;
        let accepted = inventory.edits.keys().filter(|path| wanted.covers(path));
        for path in accepted.chain(wanted.edits.keys()).collect::<BTreeSet<_>>() {
            let known = inventory.edits.get(path);
            let desired = wanted.edits.get(path).map(Vec::as_slice).unwrap_or_default();
            if known.is_some_and(|known| known.rules() == desired) && !self.facts.discarded.contains(path) {
                continue;
            }
            self.plan.earlier.edits.extend(known.map(|known| (path.clone(), known.clone())));
            let entry = entries.iter().find(|entry| entry.declares(path));
            // Otherwise the service is forgotten, or another file takes the place of this one.
            if let Some(entry) = entry.filter(|_| !wanted.files.contains_key(path)) {
                self.edit_file(entry, path, known.or(wanted.recalled_edits.get(path)), desired)?;
            }
        }
        Ok(())
    }

    fn edit_file(
        &mut self,
        entry: &'a InstallEntry,
        path: &MachinePath,
        known: Option<&EditedFile>,
        desired: &[Rule],
    ) -> Result<(), NotInstallable> {
        let refused = |why| NotInstallable::Lines { path: path.to_string(), service: entry.service.clone(), why };
        let none = EditedFile::default();
        let accepted = known.unwrap_or(&none);
        self.note(entry, path);
        let found = match access::read(path) {
            Err(AccessError::Kind { path: other, .. }) if other == path.as_str() => Err(LineError::NoText),
            read => read?.ok_or(LineError::Missing),
        };
        let (there, mut text) = match found.and_then(|file| self.text_of(path, file, accepted)) {
            Ok(read) => read,
            // Nothing is left to undo.
            Err(_) if desired.is_empty() => return Ok(()),
            Err(why) => return Err(refused(why)),
        };

        // Deal with the lines that were changed by hand.
        let is_discarded = self.facts.discarded.contains(path);
        let mut repaired = if is_discarded { accepted.drifted(&text) } else { accepted.in_the_way(&text, desired) };
        if !repaired.is_empty() && !is_discarded && !self.facts.undone.concerns(&entry.service) {
            self.edited.insert(path.clone(), entry.service.clone());
            return Ok(());
        }
        let drops_hand_work = !repaired.is_empty();
        repaired.retain(|old| desired.iter().any(|new| new.name == old.name));
        lines::repair(&mut text, &repaired).map_err(refused)?;

        let edited = lines::transition(&mut text, accepted, desired).map_err(refused)?;
        let data = text.encode().map_err(refused)?;
        if !desired.is_empty() {
            self.plan.inventory.edits.insert(path.clone(), edited);
        }
        let after = with_content(self.originals.get(path).map_or(&there, |(state, _)| state), &data);
        if after != there {
            self.restored.push(data);
            self.change(entry, path, Some(there), Some(after), known.is_none() || drops_hand_work);
        }
        Ok(())
    }

    /// Returns the state of a file, and the text to which its edits apply.
    fn text_of(&self, path: &str, there: File, accepted: &EditedFile) -> Result<(FileState, Text), LineError> {
        let (state, data) = self.originals.get(path).unwrap_or(&there);
        if let Kind::Link { target } = &state.kind {
            return Err(LineError::Link(target.clone()));
        }
        let text = Text::decode(data, accepted.encoding)?;
        Ok((there.0, text))
    }

    /// A file that goes from installed to edited stays as it is. If it is a declared link, or its installation is reverted,
    /// the edits apply to what the machine had before.
    pub(super) fn hand_over(&mut self, path: &str, installed: &InstalledFile) {
        let Facts { undone, saved, kept, .. } = self.facts;
        if let Some(former) = self.returning(path).filter(|_| installed.is_declared_link() || undone.covers(path))
            && matches!(former.state.kind, Kind::File { .. })
            && let Some(data) = saved.find(path, &former.state).or_else(|| kept.find(&former.state))
        {
            self.originals.insert(MachinePath::new(path), (former.state.clone(), data));
        }
        self.set_former(path, None);
    }
}

/// Returns the state of a regular file with another content.
pub(in crate::install) fn with_content(state: &FileState, data: &[u8]) -> FileState {
    match state.kind {
        Kind::File { mode, .. } => FileState { kind: Kind::File { sha256: hash(data), mode }, ..*state },
        Kind::Link { .. } => state.clone(),
    }
}

/// Whether lines of the edits of a file were changed by hand. What cannot be read is reported by the next update.
pub(in crate::install) fn has_drifted(path: &str, edited: &EditedFile) -> bool {
    match access::read(path) {
        Ok(Some((FileState { kind: Kind::File { .. }, .. }, data))) => {
            !Text::decode(&data, edited.encoding).is_ok_and(|text| edited.drifted(&text).is_empty())
        }
        Ok(_) => true,
        Err(error) => error.is_obstacle(),
    }
}
