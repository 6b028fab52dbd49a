//! The part of an installation that takes earlier commits back. There no edit blocks, and former files return.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::spec::NodeSpec;
use cluster_documents::Files;
use cluster_plan::{Change, PlanError, PlannedFile, ServiceDiff, Usage};
use eccfg_agent_core::Revisions;

use super::InstallError;
use super::former::Former;
use super::inventory::Inventory;
use super::wanted::Target;

/// The services whose plans differ, each with the paths of the machine whose files do.
pub(crate) type ChangedFiles = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Undone {
    /// The paths of the machine whose files the reverts change.
    pub(crate) paths: BTreeSet<String>,
    /// The services whose plans they change.
    pub(crate) services: BTreeSet<String>,
    /// The whole installation takes an earlier one back.
    pub(crate) is_everything: bool,
    /// They take back changes after these revisions.
    pub(crate) after: Revisions,
    /// The services that may lose all files, however long they have had them: they are no longer declared, or a restore
    /// has made their revision numbers meaningless.
    pub(crate) may_empty: BTreeSet<String>,
}

impl Undone {
    pub(super) fn covers(&self, path: &str) -> bool {
        self.is_everything || self.paths.contains(path)
    }

    pub(super) fn concerns(&self, service: &str) -> bool {
        self.is_everything || self.services.contains(service)
    }

    /// Whether a file comes back when the reverts remove its successor. After a deletion it does only if they reach back
    /// to the commit that has displaced it.
    pub(super) fn brings_back(&self, former: &Former) -> bool {
        !former.is_deleted || self.reaches_before(&former.since)
    }

    /// Whether the reverts return to a time at which a service had no files on this node. Otherwise emptying it
    /// would let another commit through, such as a mistake that the node has refused, and whose correction they undo.
    pub(super) fn precedes_files_of(&self, service: &str, inventory: &Inventory) -> bool {
        let Some(since) = inventory.has_files_since.get(service) else { return true };
        self.is_everything || self.may_empty.contains(service) || self.reaches_before(since)
    }

    pub(super) fn reaches_before(&self, revisions: &Revisions) -> bool {
        self.after.iter().any(|(repo, after)| revisions.get(repo).is_some_and(|revision| after < revision))
    }

    /// Adds all files of entries whose declarations are reverted.
    pub(super) fn with_withdrawn(&self, withdrawn: &[Target], inventory: &Inventory) -> Self {
        let mut undone = self.clone();
        for target in withdrawn {
            undone.paths.extend(inventory.paths_of(target).cloned());
            undone.services.insert(target.service.clone());
        }
        undone
    }
}

/// Compares the plans of a node in two trees, which differ at the `changed` paths.
pub(crate) fn changed_files(
    before: &dyn Files,
    after: &dyn Files,
    changed: &BTreeSet<String>,
    spec: &NodeSpec,
) -> Result<ChangedFiles, InstallError> {
    // Without a `cluster.toml` that can be used, no service has a plan. The update says so.
    let Ok(change) = Change::new(before, after, changed) else { return Ok(ChangedFiles::new()) };
    let diff = change.diff_or_whole(spec).map_err(|error| InstallError::Template(PlanError::from(error)))?;
    let mut found = ChangedFiles::new();
    for service in diff.services().into_iter().filter(ServiceDiff::differs) {
        let paths = found.entry(service.service().name().to_owned()).or_default();
        for file in service.files().iter().filter(|file| file.file().key.usage == Usage::Installed) {
            if file.differs().unwrap_or(true) {
                paths.extend(file.sides().filter_map(PlannedFile::path));
            }
        }
    }
    Ok(found)
}
