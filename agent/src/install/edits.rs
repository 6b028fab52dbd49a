//! Installed files that were edited by hand: where the actual state differs from the accepted plan.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use agent_core::work::files::Clash;
use agent_core::{InstallEntry, MachinePath};

use super::adopt::Known;
use super::inventory::{Inventory, below};
use super::{InstallError, Installer, access, change, decide};

/// The files of a service that an update checks for edits. For further ones it relies on the last scan, so that its cost does
/// not grow with them.
const CHECKED_IN_UPDATE: usize = 1000;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Returned(Vec<access::Stamp>);

impl Installer {
    /// The installed files that were edited by hand. Those that were not touched since the last call are not
    /// read.
    pub(crate) fn edited(&mut self) -> Vec<MachinePath> {
        self.edited_at(SystemTime::now())
    }

    pub(super) fn edited_at(&mut self, now: SystemTime) -> Vec<MachinePath> {
        let paths = self.inventory.files.keys().chain(self.inventory.edits.keys());
        edited_among(paths, &self.inventory, &mut self.seen, now)
    }

    /// Returns the files of these entries that are edited once the present installation has written its own. `scanned` is the
    /// last result of [`edited`](Self::edited).
    pub(crate) fn lasting_edits(&mut self, entries: &[InstallEntry], scanned: &[MachinePath]) -> Vec<MachinePath> {
        let mut paths: BTreeSet<&MachinePath> = scanned.iter().collect();
        paths.extend(entries.iter().flat_map(|entry| self.inventory.paths_of(entry)).take(CHECKED_IN_UPDATE));
        for changed in self.current().into_iter().flat_map(|plan| plan.services.values()) {
            paths.retain(|path| !changed.contains(*path));
        }
        for path in self.inventory.adopted.keys() {
            if paths.contains(path)
                && access::state(path).is_ok_and(|there| self.inventory.is_adopted(path, there.as_ref()))
            {
                paths.remove(path);
            }
        }
        paths.retain(|path| !is_lost(path));
        paths.retain(|path| self.inventory.is_of(path, entries));
        let mut edited = edited_among(paths, &self.inventory, &mut self.seen, SystemTime::now());
        edited.extend(self.edited_since_written(entries));
        edited
    }

    /// Returns the files of these entries that the present installation has changed, and that were edited afterwards.
    fn edited_since_written(&self, entries: &[InstallEntry]) -> Vec<MachinePath> {
        let Some(plan) = self.current() else { return Vec::new() };
        let changed = plan.services.values().flatten();
        let own = changed.filter(|path| plan.inventory.is_of(path, entries)).take(CHECKED_IN_UPDATE);
        own.filter(|path| !is_lost(path) && is_edited(path, &plan.inventory)).cloned().collect()
    }

    /// The installed files that a reboot has removed.
    pub(crate) fn lost(&self) -> BTreeSet<MachinePath> {
        self.inventory.files.keys().filter(|path| is_lost(path)).cloned().collect()
    }

    /// The files that must be absent and are there. The result differs for each file that comes back.
    pub(crate) fn returned(&mut self) -> Returned {
        Returned(self.inventory.absent.keys().filter_map(|path| access::stamp(path).ok().flatten()).collect())
    }

    /// What `eccfg adopt` has to know about the files below these directories.
    pub(crate) fn known(&mut self, directories: &[MachinePath]) -> Known {
        let edited =
            self.edited().into_iter().filter(|path| directories.iter().any(|outer| change::is_within(path, outer)));
        let accepted = |path: MachinePath| {
            let state = self.inventory.files.get(&path)?.state.clone();
            Some((path, state))
        };
        let mut installed = BTreeSet::new();
        for directory in directories {
            installed.extend(below(&self.inventory.files, directory).map(|(path, _)| path.clone()));
            // A file with edits cannot be committed.
            installed.extend(below(&self.inventory.edits, directory).map(|(path, _)| path.clone()));
        }
        let secret = self.inventory.files.iter().filter(|(_, file)| !file.secrets.is_empty());
        Known {
            secret: secret.map(|(path, _)| path.clone()).collect(),
            edited: edited.filter_map(accepted).collect(),
            in_the_way: BTreeSet::new(),
            installed,
        }
    }

    /// Records that the present edits of these files are committed, or forgets that.
    pub(crate) fn mark_adopted(&mut self, paths: &[MachinePath], is_adopted: bool) -> Result<(), InstallError> {
        self.blocked_before_adoption.clone_from(&self.blocked);
        for path in paths.iter().filter(|path| self.inventory.files.contains_key(*path)) {
            match access::state(path).ok().filter(|_| is_adopted) {
                Some(state) => self.inventory.adopted.insert(path.clone(), state),
                None => self.inventory.adopted.remove(path),
            };
            self.is_stored = false;
        }
        self.store()
    }

    /// Lets the next plan replace the edits of the files that these entries install. Returns the edited files.
    pub(crate) fn discard_edits_of(&mut self, entries: &[InstallEntry]) -> Vec<MachinePath> {
        let mut edited = self.edited();
        edited.retain(|path| self.inventory.is_of(path, entries));
        self.discarded.extend(edited.iter().cloned());
        edited
    }

    /// Whether this is a file that is installed or that a service waits for, or a directory with one.
    pub(crate) fn has_installed(&self, path: &str) -> bool {
        let waited_for = self.waiting.values().flat_map(|waiting| waiting.paths(Clash::Replaced));
        self.inventory
            .files
            .keys()
            .chain(self.inventory.edits.keys())
            .chain(waited_for)
            .any(|installed| change::is_within(installed, path))
    }

    /// Lets the next plan replace edits of these files, or of all below these directories. Returns the edited
    /// files.
    pub(crate) fn discard_edits(&mut self, paths: &[MachinePath]) -> Vec<MachinePath> {
        let mut edited = self.edited();
        let is_named = |path: &str| paths.iter().any(|directory| change::is_within(path, directory));
        edited.retain(|path| is_named(path));
        self.discarded.extend(edited.iter().cloned());
        edited.extend(self.discard_own(|_, path, clash| clash == Clash::Replaced && is_named(path)));
        edited
    }
}

fn is_edited(path: &str, inventory: &Inventory) -> bool {
    match inventory.files.get(path) {
        Some(installed) => decide::is_edited(path, installed),
        None => inventory.edits.get(path).is_some_and(|edited| decide::edits::has_drifted(path, edited)),
    }
}

fn is_lost(path: &str) -> bool {
    decide::is_volatile(path) && matches!(access::stamp(path), Ok(None))
}

/// Reads only the files that have changed since they were `seen`.
fn edited_among<'a>(
    paths: impl IntoIterator<Item = &'a MachinePath>,
    inventory: &Inventory,
    seen: &mut BTreeMap<MachinePath, (Option<access::Stamp>, bool)>,
    now: SystemTime,
) -> Vec<MachinePath> {
    let mut edited = Vec::new();
    for path in paths {
        let stamp = access::stamp(path).ok().flatten();
        let known = seen.get(path).filter(|(seen, _)| *seen == stamp).map(|(_, is_edited)| *is_edited);
        let is_edited = known.unwrap_or_else(|| is_edited(path, inventory));
        if known.is_none() && !stamp.is_some_and(|stamp| stamp.is_racy(now)) {
            seen.insert(path.clone(), (stamp, is_edited));
        }
        if is_edited {
            edited.push(path.clone());
        }
    }
    edited
}
