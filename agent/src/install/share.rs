//! The shares of single services in one installation, so that some can be rolled back while the others stay.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::Compared;
use agent_core::{InstallEntry, MachinePath};

use super::change::is_within;
use super::inventory::{InstalledFile, Inventory, above, below};
use super::plan::{Change, ChangeSet};
use super::{BEGUN, InstallError, Installer, sync};
use crate::with_spare;

impl Installer {
    /// Says what the present installation changes. `former` and `entries` are those of `install` before and after it.
    pub(crate) fn describe(&self, former: &[InstallEntry], entries: &[InstallEntry]) -> Compared {
        let Some(plan) = self.current() else { return Compared::default() };
        let mut shares_paths: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (one, other) in plan.exchanges(former, entries).into_iter().filter(|(one, other)| one != other) {
            shares_paths.entry(one.to_owned()).or_default().insert(other.to_owned());
            shares_paths.entry(other.to_owned()).or_default().insert(one.to_owned());
        }
        let installed = plan.services.keys().cloned().collect();
        let mut added: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for change in plan.changes.iter().filter(|change| !plan.earlier.files.contains_key(&change.path)) {
            let file = plan.inventory.files.get(&change.path);
            if let Some(service) = file.and_then(|file| service_of(&change.path, file, entries)) {
                added.entry(service.to_owned()).or_default().push(change.path.clone());
            }
        }
        Compared {
            installed,
            added,
            removed: plan.removed(),
            emptied: plan.emptied.clone(),
            replaced_edits: plan.replaced_edits(former),
            lost_originals: plan.lost_originals.clone(),
            shares_paths,
            ..Compared::default()
        }
    }

    /// Takes the restored files of these entries out of the installation. Idempotent.
    pub(super) fn forget_part(&mut self, entries: &[InstallEntry]) -> Result<(), InstallError> {
        if let Some(plan) = &mut self.unrecorded {
            *plan = plan.split(entries).1;
        }
        let Some(journal) = &self.begun else { return Ok(()) };
        let (restored, rest) = journal.plan.split(entries);
        let restored = journal.with_plan(restored);
        let rest = journal.with_plan(rest);
        sync(&restored)?;
        // An agent that was killed when the update ended may have recorded the new ones already.
        self.is_stored &= !self.inventory.replace(&restored.plan.inventory, &restored.plan.earlier);
        self.store()?;
        with_spare::store_bytes(&self.data.join(BEGUN), &rest.to_bytes())?;
        self.begun = Some(rest);
        Ok(())
    }
}

impl ChangeSet {
    /// Returns the files that leave the machine, by service.
    fn removed(&self) -> BTreeMap<String, Vec<MachinePath>> {
        let leaving = self.changes.iter().filter(|change| change.before.is_some() && change.after.is_none());
        let leaving: BTreeSet<&MachinePath> = leaving.map(|change| &change.path).collect();
        let mut removed = BTreeMap::new();
        for (service, paths) in &self.services {
            removed.insert(service.clone(), paths.iter().filter(|path| leaving.contains(path)).cloned().collect());
        }
        removed
    }

    /// Returns the part that changes the files of these entries, and the rest.
    pub(super) fn split(&self, entries: &[InstallEntry]) -> (ChangeSet, ChangeSet) {
        let is_named = |service: &str| entries.iter().any(|entry| entry.service == service);
        let mut own: BTreeSet<&str> = BTreeSet::new();
        let mut others: BTreeSet<&str> = BTreeSet::new();
        for (service, paths) in &self.services {
            let all = if is_named(service) { &mut own } else { &mut others };
            all.extend(paths.iter().map(|path| path.as_str()));
        }
        // Some entries of the inventory change without their files.
        for entry in entries {
            own.extend(self.earlier.paths_of(entry).chain(self.inventory.paths_of(entry)).map(|path| path.as_str()));
        }

        // A directory stays as long as another service has a file in it.
        let above_own: BTreeSet<&str> = own.iter().flat_map(|path| above(path).chain([*path])).collect();
        let above_others: BTreeSet<&str> = others.iter().flat_map(|path| above(path)).collect();
        let is_own = |path: &str| {
            let is_below_own = above(path).any(|outer| own.contains(outer));
            own.contains(path) || is_below_own || (above_own.contains(path) && !above_others.contains(path))
        };
        (self.only(&is_own, &is_named), self.only(&|path| !is_own(path), &|service| !is_named(service)))
    }

    fn only(&self, has_path: &dyn Fn(&str) -> bool, has_service: &dyn Fn(&str) -> bool) -> ChangeSet {
        let mut part = self.clone();
        part.changes.retain(|change| has_path(&change.path));
        part.directories.retain(|directory| has_path(&directory.path));
        part.replaced_directories.retain(|directory| has_path(&directory.path));
        part.roots.retain(|root| part.changes.iter().any(|change| is_within(&change.path, root)));
        part.whole.retain(|root| part.roots.contains(root));
        part.services.retain(|service, _| has_service(service));
        part.emptied.retain(|service| has_service(service));
        part.lost_originals.retain(|service, _| has_service(service));
        part.narrowed.retain(|path, _| has_path(path));
        part.earlier.retain(has_path);
        part.inventory.retain(has_path);
        // Both sides list all directories, and not only those that change.
        part.inventory.directories.retain(|path| has_path(path));
        part.inventory.directories.extend(self.earlier.directories.iter().filter(|path| !has_path(path)).cloned());
        part
    }

    /// Returns the edited files that it changes, by the service that has them in these entries.
    fn replaced_edits(&self, former: &[InstallEntry]) -> BTreeMap<String, BTreeSet<MachinePath>> {
        let mut replaced: BTreeMap<String, BTreeSet<MachinePath>> = BTreeMap::new();
        for Change { path, before, .. } in self.changes.iter().filter(|change| change.is_foreign) {
            let Some((file, there)) = self.earlier.files.get(path).zip(before.as_ref()) else { continue };
            if let Some(service) = service_of(path, file, former).filter(|_| !there.is_same(&file.state, path)) {
                replaced.entry(service.to_owned()).or_default().insert(path.clone());
            }
        }
        replaced
    }

    /// Returns pairs of services of which one takes a place of the other, or that change one `whole` directory.
    fn exchanges<'a>(&'a self, former: &'a [InstallEntry], entries: &'a [InstallEntry]) -> Vec<(&'a str, &'a str)> {
        let mut pairs = Vec::new();
        for (path, file) in &self.inventory.files {
            let outer = above(path).chain([path.as_str()]).filter_map(|other| self.earlier.files.get_key_value(other));
            for (other, given) in outer.chain(below(&self.earlier.files, path)) {
                pairs.extend(service_of(path, file, entries).zip(service_of(other, given, former)));
            }
        }
        for root in &self.whole {
            let inside = self.services.iter().filter(|(_, paths)| paths.iter().any(|path| is_within(path, root)));
            let services: Vec<&str> = inside.map(|(service, _)| service.as_str()).collect();
            pairs.extend(services.windows(2).map(|pair| (pair[0], pair[1])));
        }
        pairs
    }
}

fn service_of<'a>(path: &str, file: &InstalledFile, entries: &'a [InstallEntry]) -> Option<&'a str> {
    let entry = entries.iter().find(|entry| file.belongs_to(entry) && entry.install.covers(path))?;
    Some(&entry.service)
}

impl Inventory {
    /// Keeps the entries at some paths, and all directories.
    fn retain(&mut self, has_path: &dyn Fn(&str) -> bool) {
        self.files.retain(|path, _| has_path(path));
        self.absent.retain(|path, _| has_path(path));
        self.edits.retain(|path, _| has_path(path));
        self.former.retain(|path, _| has_path(path));
        self.displaced.retain(|path, _| has_path(path));
    }
}
