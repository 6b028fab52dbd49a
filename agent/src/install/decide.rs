//! Decides what an update does to the files of the machine. It reads them and changes nothing.
//!
//! For every path there are up to three states: desired (what the layers want), accepted (what was installed), and
//! actual (what is there). A service has changed wherever the first two differ, also if nothing has to be written.
//!
//! | desired | actual | |
//! |---|---|---|
//! | as actual | | nothing is written |
//! | as accepted | edited | the edit stays |
//! | otherwise | as accepted | replaced |
//! | otherwise | edited | the update is refused; a revert saves the edit and replaces it |
//! | otherwise, nothing was accepted | anything | saved, then replaced; see [`own`](super::own) |
//! | nothing | as accepted | removed; a revert restores the [former](super::former) file |
//! | nothing, `agent.toml` no longer has the entry or the name | anything | it stays, and is forgotten |
//! | nothing, by `leave` or because the file is edited now | anything | the same |

mod absent;
pub(super) mod edits;
mod obstacles;

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::Undone;
use agent_core::{InstallEntry, MachinePath, Revisions};

use super::access::{self, AccessError, FileState, Kind};
use super::change::is_within;
use super::inventory::{InstalledFile, Inventory, above, below};
use super::kept::KeptContents;
use super::originals::OriginalFile;
use super::origins::{Digest, Origins};
use super::plan::{Change, ChangeSet, NotInstallable};
use super::saved::Saved;
use super::undone::brings_back;
use super::wanted::{Wanted, WantedFile};
use super::{adopt, mounts};

/// A reboot empties these, so a missing file there is no edit.
const VOLATILE: [&str; 2] = ["/run", "/var/run"];

/// What a decision depends on, beside the files of the machine.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) wanted: &'a Wanted,
    pub(super) inventory: &'a Inventory,
    pub(super) origins: &'a Origins,
    pub(super) entries: &'a [InstallEntry],
    /// The agent's directories.
    pub(super) own: &'a [String],
    /// Paths whose edits an operator has discarded.
    pub(super) discarded: &'a BTreeSet<MachinePath>,
    pub(super) undone: &'a Undone,
    /// Those of the update.
    pub(super) revisions: &'a Revisions,
    /// The update cannot have the adopted edits, so it must not replace them.
    pub(super) precedes_adoption: bool,
    pub(super) saved: &'a Saved,
    pub(super) kept: &'a KeptContents,
}

/// A plan while it is made.
struct Decision<'a> {
    facts: Facts<'a>,
    plan: ChangeSet,
    /// The edits that block the update, each with its service.
    edited: BTreeMap<MachinePath, String>,
    removed: BTreeSet<MachinePath>,
    /// The paths that are written, each with its entry of `agent.toml`.
    written: Vec<(MachinePath, &'a InstallEntry)>,
    /// The contents of former files that come back, and of edited files.
    restored: Vec<Vec<u8>>,
    /// The former files that come back with edits, each with its content.
    originals: BTreeMap<MachinePath, (FileState, Vec<u8>)>,
}

/// Returns the plan, and the contents that it needs beside those of the wanted files.
pub(super) fn decide(facts: Facts<'_>) -> Result<(ChangeSet, Vec<Vec<u8>>), NotInstallable> {
    // Also a link above one of the directories, which a file could replace.
    let is_own = |path: &&MachinePath| facts.own.iter().any(|own| is_within(path, own) || is_within(own, path));
    let Wanted { files, absent, edits, .. } = facts.wanted;
    if let Some(path) = files.keys().chain(absent.keys()).chain(edits.keys()).find(is_own) {
        return Err(NotInstallable::Own(path.to_string()));
    }
    let (plan, edited, removed, written, restored, originals) = Default::default();
    let mut decision = Decision { facts, plan, edited, removed, written, restored, originals };
    // Removals first: a directory may take the place of a file, and a file that of a directory.
    let leaving = facts.leaving();
    for (path, installed) in &leaving {
        decision.remove(path, installed)?;
    }
    decision.note_emptied();
    decision.keep_absent()?;
    for (path, installed) in leaving.iter().filter(|(path, _)| facts.undone.covers(path)) {
        decision.restore_above(path, installed)?;
        decision.restore_below(path, installed);
    }
    for (path, file) in &facts.wanted.files {
        decision.install(path, file)?;
    }
    decision.edit_files()?;
    decision.finish()
}

impl<'a> Facts<'a> {
    /// The accepted files that the desired plan does not have.
    fn leaving(self) -> Vec<(&'a MachinePath, &'a InstalledFile)> {
        let is_leaving = |(path, _): &(&MachinePath, &InstalledFile)| !self.wanted.files.contains_key(*path);
        match &self.wanted.scope {
            Some(scope) => {
                scope.iter().filter_map(|path| self.inventory.files.get_key_value(path)).filter(is_leaving).collect()
            }
            None => self.inventory.files.iter().filter(is_leaving).collect(),
        }
    }

    fn entry_of(self, installed: &InstalledFile) -> Option<&'a InstallEntry> {
        self.entries.iter().find(|entry| installed.belongs_to(entry) && !entry.is_declared_path())
    }

    fn is_of_service(self, installed: &InstalledFile, service: &str) -> bool {
        self.entry_of(installed).is_some_and(|entry| entry.service == service)
    }

    /// Whether the desired plan has a file above or below a path.
    fn is_needed_otherwise(self, path: &str) -> bool {
        let stays = |other: &str| self.inventory.files.contains_key(other) && !self.wanted.covers(other);
        above(path).any(|other| self.wanted.files.contains_key(other) || stays(other))
            || below(&self.wanted.files, path).next().is_some()
            || below(&self.inventory.files, path).any(|(other, _)| stays(other))
    }

    /// Whether an edit gives way to a change of the plan. None may block a service for which the update has a revert.
    fn may_replace(self, entry: &InstallEntry, path: &str, there: Option<&FileState>) -> bool {
        let is_adopted = self.inventory.is_adopted(path, there);
        self.discarded.contains(path) || self.undone.concerns(&entry.service) || (is_adopted && !self.precedes_adoption)
    }
}

impl<'a> Decision<'a> {
    fn remove(&mut self, path: &str, installed: &InstalledFile) -> Result<(), NotInstallable> {
        self.plan.earlier.files.insert(MachinePath::new(path), installed.clone());
        if self.facts.wanted.edits.contains_key(path) {
            self.hand_over(path, installed);
            return Ok(());
        }
        let is_its = |entry: &&InstallEntry| installed.belongs_to(entry) && entry.install.covers(path);
        let is_given_back = self.facts.wanted.given_back.contains(path) && !installed.is_declared_link();
        let Some(entry) = self.facts.entries.iter().find(is_its).filter(|_| !is_given_back) else {
            self.set_former(path, None);
            return Ok(());
        };
        let undone = self.facts.undone;
        // A retired container would start again with the machine's former file, so that file stays among the saved ones.
        let would_start = undone.retired_containers.contains(&entry.service) && agent_recipes::starts_containers(path);
        let restores = undone.covers(path) && !would_start;
        // The servers refuse such a deletion, but older commits have it.
        if config_plan::is_essential(path) && !restores && !self.facts.wanted.absent.contains_key(path) {
            self.set_former(path, None);
            return Ok(());
        }
        self.note(entry, path);
        // What an operator has put in the file's place stays.
        let there = match access::state(path) {
            Err(error) if error.is_obstacle() => return Ok(()),
            there => there?,
        };
        let is_edited = there.is_some() && !is_same(path, there.as_ref(), Some(&installed.state));
        if is_edited && !self.facts.may_replace(entry, path, there.as_ref()) {
            self.edited.insert(MachinePath::new(path), entry.service.clone());
            return Ok(());
        }
        match self.returning(path).filter(|_| restores) {
            Some(former) => self.restore(entry, path, there, former, is_edited),
            None => self.change(entry, path, there, None, is_edited),
        }
        let facts = self.facts;
        if !restores {
            let emptied = above(path).chain([path]).filter(|path| !facts.is_needed_otherwise(path));
            emptied.for_each(|path| self.set_deleted(path, true));
        }
        Ok(())
    }

    /// Records whether a plain commit has left nothing in the place of a former file.
    fn set_deleted(&mut self, path: &str, is_deleted: bool) {
        if let Some(former) = self.facts.inventory.former.get(path).filter(|former| former.is_deleted != is_deleted) {
            self.plan.earlier.former.insert(MachinePath::new(path), former.clone());
            self.plan.inventory.former.insert(MachinePath::new(path), OriginalFile { is_deleted, ..former.clone() });
        }
    }

    /// The former file of a path, if the update brings it back.
    fn returning(&self, path: &str) -> Option<&'a OriginalFile> {
        let former = self.facts.inventory.former.get(path).filter(|_| !self.facts.wanted.absent.contains_key(path))?;
        (brings_back(self.facts.undone, former) && !self.facts.is_needed_otherwise(path)).then_some(former)
    }

    fn restore(
        &mut self,
        entry: &'a InstallEntry,
        path: &str,
        there: Option<FileState>,
        former: &OriginalFile,
        is_edited: bool,
    ) {
        self.set_former(path, None);
        if there.as_ref() == Some(&former.state) {
            return;
        }
        let Facts { saved, kept, .. } = self.facts;
        // The machine needed some file here, so without the original the present one stays.
        let Some(data) = saved.find(path, &former.state).or_else(|| kept.find(&former.state)) else {
            tracing::warn!(path, "the file from before the first installation is no longer among the saved ones");
            self.plan.lost_originals.entry(entry.service.clone()).or_default().insert(MachinePath::new(path));
            return;
        };
        self.restored.push(data);
        self.change(entry, path, there, Some(former.state.clone()), is_edited);
    }

    /// Restores a former file whose place a directory of this path has taken.
    fn restore_above(&mut self, path: &str, installed: &InstalledFile) -> Result<(), NotInstallable> {
        let Some(entry) = self.facts.entry_of(installed) else { return Ok(()) };
        let is_open = |directory: &&str| {
            !self.plan.earlier.former.contains_key(*directory) && !self.facts.wanted.files.contains_key(*directory)
        };
        let found = above(path).filter(is_open).find_map(|directory| Some((directory, self.returning(directory)?)));
        let Some((directory, former)) = found else { return Ok(()) };
        let there = self.make_way(entry, directory, true)?;
        self.restore(entry, directory, there, former, true);
        Ok(())
    }

    /// Restores the former files of a directory whose place the file of this path has taken.
    fn restore_below(&mut self, path: &str, installed: &InstalledFile) {
        let facts = self.facts;
        let Some(entry) = facts.entry_of(installed).filter(|_| self.removed.contains(path)) else { return };
        for (inner, _) in below(&facts.inventory.former, path) {
            if let Some(former) = self.returning(inner).filter(|_| !facts.wanted.files.contains_key(inner)) {
                self.restore(entry, inner, None, former, false);
            }
        }
    }

    /// Follows the removal of the installed files that leave.
    fn note_emptied(&mut self) {
        let Facts { wanted, inventory, .. } = self.facts;
        for (service, paths) in &self.plan.services {
            if paths.iter().all(|path| inventory.files.get(path).is_some_and(InstalledFile::is_declared_link)) {
                continue;
            }
            let is_its = |installed| self.facts.is_of_service(installed, service);
            let has_files = wanted.files.values().any(|file| file.service == *service && !file.is_declared_link())
                || inventory.files.iter().any(|(path, installed)| !wanted.covers(path) && is_its(installed));
            if !has_files {
                self.plan.emptied.insert(service.clone());
            }
        }
    }

    fn install(&mut self, path: &str, file: &WantedFile) -> Result<(), NotInstallable> {
        let facts = self.facts;
        let is_its = |entry: &&InstallEntry| {
            (&entry.install.from, &entry.install.to) == (&file.from, &file.to) && entry.install.covers(path)
        };
        let entry = facts.entries.iter().find(is_its).expect("each file belongs to an entry");
        let Some(installed) = facts.inventory.files.get(path) else { return self.install_first(entry, path, file) };
        let desired = self.desired(entry, path, file);
        let is_accepted = installed.state.is_same(&desired, path);
        let record = file.installed(desired.clone());
        if record != *installed {
            self.plan.earlier.files.insert(MachinePath::new(path), installed.clone());
            self.plan.inventory.files.insert(MachinePath::new(path), record);
        }
        // Another version is another plan, even with the same value.
        if !is_accepted || installed.secrets != file.secrets {
            self.note(entry, path);
        }
        // `None` is an obstacle, which is an edit, too.
        let there = match access::state(path) {
            Err(error) if error.is_obstacle() => None,
            there => Some(there?),
        };
        let is = |state: &FileState| there.as_ref().is_some_and(|there| is_same(path, there.as_ref(), Some(state)));
        let is_lost = matches!(there, Some(None)) && is_volatile(path);
        let is_edited = !is(&installed.state) && !is_lost;
        if is(&desired) || (is_edited && is_accepted && !facts.discarded.contains(path)) {
            return Ok(());
        }
        if is_edited && !facts.may_replace(entry, path, there.as_ref().and_then(Option::as_ref)) {
            self.edited.insert(MachinePath::new(path), entry.service.clone());
            return Ok(());
        }
        let there = there.map_or_else(|| self.make_way(entry, path, true), Ok)?;
        self.change(entry, path, there, Some(desired), is_edited);
        Ok(())
    }

    /// Installs a file at a path that the accepted plan does not have.
    fn install_first(&mut self, entry: &'a InstallEntry, path: &str, file: &WantedFile) -> Result<(), NotInstallable> {
        let (is_revert, first_change) = (self.facts.undone.covers(path), self.plan.changes.len());
        if is_revert {
            above(path).chain([path]).for_each(|path| self.set_deleted(path, false));
        }
        let there = self.make_way(entry, path, is_revert)?;
        // Whatever gives way to it here is the machine's.
        let displaced =
            self.plan.changes[first_change..].iter().map(|change| (change.path.clone(), change.before.clone()));
        for (path, state) in displaced.chain([(MachinePath::new(path), there.clone())]).collect::<Vec<_>>() {
            if state.is_some() {
                self.set_former(&path, state.as_ref());
            }
        }
        let is_taken_over = there.as_ref().is_some_and(|there| {
            let is_agreed =
                adopt::is_same(path, &file.state, there) || self.facts.origins.is_discarded(path, &Digest::of(there));
            let has_other_writers =
                there.uid != file.state.uid || matches!(there.kind, Kind::File { mode, .. } if mode & 0o020 != 0);
            is_agreed && (self.facts.wanted.keeps_owners || !has_other_writers)
        });
        if let Some(former) = self.plan.inventory.former.get_mut(path) {
            former.is_taken_over |= is_taken_over;
        }
        let desired = self.desired(entry, path, file);
        if let Kind::File { mode, .. } = desired.kind
            && desired != file.state
        {
            self.plan.narrowed.insert(MachinePath::new(path), mode);
        }
        self.plan.inventory.files.insert(MachinePath::new(path), file.installed(desired.clone()));
        self.note(entry, path);
        if !is_same(path, there.as_ref(), Some(&desired)) {
            self.change(entry, path, there, Some(desired), true);
        }
        Ok(())
    }

    fn desired(&self, entry: &InstallEntry, path: &str, file: &WantedFile) -> FileState {
        let former = self.plan.inventory.former.get(path).or(self.facts.inventory.former.get(path));
        former.map_or_else(|| file.state.clone(), |former| former.successor(file, entry))
    }

    fn set_former(&mut self, path: &str, state: Option<&FileState>) {
        if let Some(earlier) = self.facts.inventory.former.get(path) {
            self.plan.earlier.former.insert(MachinePath::new(path), earlier.clone());
        }
        if let Some(state) = state {
            let former = OriginalFile {
                state: state.clone(),
                since: self.facts.revisions.clone(),
                is_deleted: false,
                is_taken_over: false,
            };
            self.plan.inventory.former.insert(MachinePath::new(path), former);
        }
    }

    /// `is_foreign`: the agent has not installed what is there.
    fn change(
        &mut self,
        entry: &'a InstallEntry,
        path: &str,
        before: Option<FileState>,
        after: Option<FileState>,
        is_foreign: bool,
    ) {
        if before.is_none() && after.is_none() {
            return;
        }
        match after {
            Some(_) => self.written.push((MachinePath::new(path), entry)),
            None => drop(self.removed.insert(MachinePath::new(path))),
        }
        self.note(entry, path);
        self.plan.roots.insert(MachinePath::new(&entry.install.to));
        // A former file that was equal to the first installed one has not been saved yet.
        let is_former = self.facts.inventory.former.get(path).map(|former| &former.state) == before.as_ref();
        let is_foreign = before.is_some() && (is_foreign || is_former);
        self.plan.changes.push(Change { path: MachinePath::new(path), before, after, is_foreign });
    }

    fn note(&mut self, entry: &InstallEntry, path: &str) {
        self.plan.services.entry(entry.service.clone()).or_default().insert(MachinePath::new(path));
    }

    fn finish(mut self) -> Result<(ChangeSet, Vec<Vec<u8>>), NotInstallable> {
        if let Some(service) = self.edited.values().next().cloned() {
            self.edited.retain(|_, other| *other == service);
            return Err(NotInstallable::Edited { paths: self.edited.into_keys().map(String::from).collect(), service });
        }
        self.plan.directories = self.missing_directories()?;
        self.return_empty_directories();
        self.record_directories();
        let (Facts { entries, own, .. }, mut plan) = (self.facts, self.plan);
        for root in &plan.roots {
            let mounts = mounts::at_or_below(root).map_err(AccessError::io("read", mounts::TABLE))?;
            if let Some(change) =
                plan.changes.iter().find(|change| mounts.iter().any(|mount| mount == change.path.as_str()))
            {
                return Err(NotInstallable::MountedFile(change.path.to_string()));
            }
        }
        plan.whole = whole_directories(&plan.roots, entries)?;
        if let Some(directory) = own.iter().find(|own| plan.whole.iter().any(|root| is_within(own, root))) {
            return Err(NotInstallable::Own(directory.clone()));
        }
        Ok((plan, self.restored))
    }
}

pub(super) fn is_volatile(path: &str) -> bool {
    VOLATILE.iter().any(|directory| is_within(path, directory))
}

fn is_same(path: &str, one: Option<&FileState>, other: Option<&FileState>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.is_same(other, path),
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// The directories that are exchanged as a whole. One that does not exist yet has nothing to be exchanged
/// with.
fn whole_directories(
    roots: &BTreeSet<MachinePath>,
    entries: &[InstallEntry],
) -> Result<BTreeSet<MachinePath>, NotInstallable> {
    let mut whole = BTreeSet::new();
    for entry in entries.iter().filter(|entry| entry.install.whole && roots.contains(entry.install.to.as_str())) {
        let to = &entry.install.to;
        if access::directory(to)?.is_none() {
            continue;
        }
        if let Some(mount) = mounts::at_or_below(to).map_err(AccessError::io("read", mounts::TABLE))?.into_iter().next()
        {
            return Err(NotInstallable::MountPoint { to: to.clone(), mount });
        }
        whole.insert(MachinePath::new(to));
    }
    Ok(whole)
}

/// What was edited by hand since it was installed.
pub(crate) fn is_edited(path: &str, installed: &InstalledFile) -> bool {
    // What cannot be read is reported by the next update.
    match access::state(path) {
        Ok(there) => !is_same(path, there.as_ref(), Some(&installed.state)),
        Err(error) => error.is_obstacle(),
    }
}
