//! Which services and files a revert changes, and which former files it brings back.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::Undone;
use agent_core::{InstallEntry, MachinePath, Migration, ServiceRevert, TreePath};
use config_documents::Files;
use config_documents::schema::prerequisites::Prerequisites;
use config_plan::{Change, PlanError, PlannedFile, ServiceDiff, ServicePlan, Usage};
use ec_wire::spec::{DeclaredBy, InstalledDirectory, NodeSpec};

use super::InstallError;
use super::inventory::Inventory;
use super::originals::OriginalFile;

/// The services whose plans differ, each with what that would mean in a revert.
pub(crate) type ChangedServices = BTreeMap<String, ServiceRevert>;

/// Whether a file comes back when the reverts remove its successor. After a deletion it does only if they reach back to
/// the commit that has displaced it.
pub(super) fn brings_back(undone: &Undone, former: &OriginalFile) -> bool {
    let is_reached = |(repo, after)| former.since.get(repo).is_some_and(|revision| after < revision);
    !former.is_deleted || undone.after.iter().any(is_reached)
}

/// Adds all files of entries whose declarations are reverted.
pub(super) fn with_withdrawn(undone: &Undone, withdrawn: &[InstallEntry], inventory: &Inventory) -> Undone {
    let mut undone = undone.clone();
    for entry in withdrawn {
        undone.paths.extend(inventory.paths_of(entry).cloned());
        // A plain commit can give up an edit or a link, and must not replace the service's files that were edited by hand.
        if !entry.is_declared_path() {
            undone.services.insert(entry.service.clone());
        }
    }
    undone
}

/// Compares the plans of a node in two trees, which differ at the `changed` paths.
pub(crate) fn changed_services(
    before: &dyn Files,
    after: &dyn Files,
    changed: &BTreeSet<TreePath>,
    spec: &NodeSpec,
) -> Result<ChangedServices, InstallError> {
    let changed = changed.iter().map(ToString::to_string).collect();
    // Without a `cluster.toml` that can be used, no service has a plan. The update says so.
    let Ok(change) = Change::new(before, after, &changed) else { return Ok(ChangedServices::new()) };
    let diff = change.diff_or_whole(spec).map_err(|error| InstallError::Template(PlanError::from(error)))?;
    let mut found = ChangedServices::new();
    for service in diff.services().into_iter().filter(ServiceDiff::differs) {
        let revert = found.entry(service.service().name().to_owned()).or_default();
        revert.withdraws |= diff.after.mistake.is_none() && loses_a_directory(&service);
        revert.files.extend(service.changed_declared_paths().into_iter().map(MachinePath::new));
        note_releases(revert, &prerequisites_of(service.before), &prerequisites_of(service.after));
        for file in service.files().iter().filter(|file| file.file().key.usage == Usage::Installed) {
            if file.differs().unwrap_or(true) {
                revert.files.extend(file.sides().filter_map(PlannedFile::path).map(MachinePath::new));
            }
        }
    }
    Ok(found)
}

/// Adds the links of the downloads that change, and the migrations that come back.
fn note_releases(revert: &mut ServiceRevert, before: &Prerequisites, after: &Prerequisites) {
    for download in before.fetch.iter().chain(&after.fetch) {
        if before.fetch.contains(download) != after.fetch.contains(download) {
            revert.files.insert(MachinePath::new(&download.to));
        }
    }
    revert.migrations.extend(&Migration::all_of(after) - &Migration::all_of(before));
}

fn prerequisites_of(plan: Option<&ServicePlan<'_>>) -> Prerequisites {
    let entry = plan.and_then(|plan| plan.service.entry.as_ref());
    entry.map(|entry| entry.service.prerequisites.clone()).unwrap_or_default()
}

/// Whether a service of `services.toml` leaves, or one of its entries of `install` does.
fn loses_a_directory(service: &ServiceDiff<'_, '_>) -> bool {
    let before = service.before.map(|plan| &plan.service.declared);
    let Some(before) = before.filter(|before| before.origin == DeclaredBy::Repository) else { return false };
    let Some(after) = service.after.map(|plan| &plan.service.declared) else { return true };
    !before.directories.iter().all(|old| after.directories.iter().any(|new| is_at_same_place(old, new)))
}

fn is_at_same_place(one: &InstalledDirectory, other: &InstalledDirectory) -> bool {
    let places = one.destination.as_ref().zip(other.destination.as_ref());
    one.from == other.from && places.is_some_and(|(one, other)| one.to == other.to)
}
