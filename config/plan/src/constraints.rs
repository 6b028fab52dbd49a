//! The changes of a service that decide when its node gets a rollout, and whether it may be pinned.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::FilesError;
use config_documents::schema::databases::role_of_password;
use config_documents::schema::logins::{self, People, Rights};
use config_documents::schema::migration::Migration;

use crate::{Change, FileDiff, NodeSpec, PlannedFile, ServiceDiff, ServicePlan, generated};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Constraint {
    /// The node runs a migration, which the other nodes of the service rely on.
    Migration,
    /// A role of its database gets another password, which the clients need at the same moment.
    Password,
    /// The node loses the service, which another one may have to take over before.
    Departure,
}

impl Change<'_> {
    /// Returns the services of a node that have such a change.
    pub fn constraints_on(&self, spec: &NodeSpec) -> Result<BTreeMap<String, Constraint>, FilesError> {
        let mut constraints = BTreeMap::new();
        // Passwords are generated files. All other constraints come from declarations.
        let node = self.after().node(spec);
        let mut sources = node.services.iter().flat_map(|service| service.declared.sources());
        if !self.may_redeclare_on(&node) && !sources.any(generated::is_directory) {
            return Ok(constraints);
        }

        let diff = self.diff_or_whole(spec)?;
        for service in diff.services() {
            let name = service.service().name();
            let stays = diff.after.services.iter().any(|plan| plan.service.name() == name);
            let constraint = if stays { constraint_of(&service) } else { Some(Constraint::Departure) };
            constraints.extend(constraint.map(|constraint| (name.to_owned(), constraint)));
        }
        Ok(constraints)
    }

    /// Returns the rights on a node that people lose by the change of this service.
    pub fn lost_rights(&self, spec: &NodeSpec, service: &str) -> Result<Rights, FilesError> {
        let diff = self.diff_or_whole(spec)?;
        let services = diff.services();
        let named = services.iter().filter(|one| one.service().name() == service && one.after.is_some());
        let files: Vec<FileDiff<'_>> = named.flat_map(ServiceDiff::files).collect();
        let before = people(files.iter().filter_map(|file| file.before.as_deref()));
        let after = people(files.iter().filter_map(|file| file.after.as_deref()));
        Ok(before.zip(after).map(|(before, after)| logins::lost_rights(&before, &after)).unwrap_or_default())
    }
}

fn constraint_of(service: &ServiceDiff<'_, '_>) -> Option<Constraint> {
    if !migrations(service.after).is_subset(&migrations(service.before)) {
        return Some(Constraint::Migration);
    }
    service.files().iter().any(is_other_password).then_some(Constraint::Password)
}

fn migrations(plan: Option<&ServicePlan<'_>>) -> BTreeSet<Migration> {
    let entry = plan.and_then(|plan| plan.service.entry.as_ref());
    entry.map(|entry| Migration::all_of(&entry.service.prerequisites)).unwrap_or_default()
}

fn is_other_password(file: &FileDiff<'_>) -> bool {
    let is_password = file.file().path().is_some_and(|path| role_of_password(&path).is_some());
    is_password && file.sides().count() == 2 && file.differs().unwrap_or(true)
}

/// Returns the people whom some files list for the recipe `logins`. `None` if its check would refuse a list.
fn people<'f, 'a: 'f>(files: impl Iterator<Item = &'f PlannedFile<'a>>) -> Option<People> {
    let mut people = People::new();
    for file in files {
        if file.destination.as_ref().is_some_and(|place| place.to == logins::DIRECTORY) && !file.source.is_absent {
            people.extend(toml::from_slice::<People>(&file.content().ok()?.data).ok()?);
        }
    }
    Some(people)
}
