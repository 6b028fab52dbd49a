//! What stays on a machine after a service is removed, and what no revert can undo.

use std::collections::BTreeSet;

use config_documents::schema::agent;
use config_documents::schema::prerequisites::OnRemoval;

use crate::reload::{managed_units, recipe_of};
use crate::{PlanDiff, Service, ServiceDiff, ServicePlan, generated};

/// Whether the files of a service that a change removes leave the machine.
pub(super) fn takes_files_along(diff: &PlanDiff<'_>, removed: &Service) -> bool {
    let is_named = |plan: &&ServicePlan<'_>| plan.service.name() == removed.name();
    // A service that stays loses its `sources` with the key.
    if diff.after.services.iter().any(|plan| is_named(&plan)) {
        return removed.is_sources();
    }
    let mut declarations = diff.before.services.iter().filter(is_named).filter_map(declaration);
    declarations.any(|service| service.on_removal == OnRemoval::Retire)
}

/// Returns a remark that continues a sentence which begins with `services.toml`.
pub(super) fn remark(diff: ServiceDiff<'_, '_>) -> Option<String> {
    let name = diff.service().name();
    let before = diff.before.and_then(declaration);
    let Some(after) = diff.after.and_then(declaration) else { return before.map(removal) };
    let former = before.map(lasting).unwrap_or_default();
    let mut added = lasting(after);
    added.retain(|one| !former.contains(one));
    let gift = (!added.is_empty()).then(|| format!("gives {name} what a revert cannot undo: {}", added.join(", ")));
    let remarks: Vec<String> =
        gift.into_iter().chain(repeated_migrations(before, after)).chain(changed_removals(before, after)).collect();
    (!remarks.is_empty()).then(|| remarks.join(". It "))
}

/// Names the migrations that run again because a download changes. A new command counts as [`lasting`].
fn repeated_migrations(before: Option<&agent::Service>, after: &agent::Service) -> Vec<String> {
    let Some(before) = before.filter(|before| checksums(before) != checksums(after)) else { return Vec::new() };
    let mut remarks = Vec::new();
    for setup in after.prerequisites.setup.iter().filter(|setup| setup.on_change) {
        if before.prerequisites.setup.iter().any(|former| former.run == setup.run) {
            let command = setup.run.join(" ");
            remarks.push(format!("runs {command:?} for {} unless this is a revert, and its effects stay", after.name));
        }
    }
    remarks
}

fn checksums(service: &agent::Service) -> BTreeSet<&str> {
    service.prerequisites.fetch.iter().map(|download| download.sha256.as_str()).collect()
}

fn changed_removals(before: Option<&agent::Service>, after: &agent::Service) -> Vec<String> {
    let former = before.map(|service| service.prerequisites.removes.as_slice()).unwrap_or_default();
    let present = &after.prerequisites.removes;
    let mut remarks = Vec::new();
    for package in present.iter().filter(|package| !former.contains(package)) {
        remarks.push(format!("removes the package {package}"));
    }
    for package in former.iter().filter(|package| !present.contains(package)) {
        remarks.push(format!("reinstalls the package {package} only if this reverts its removal"));
    }
    remarks
}

fn removal(service: &agent::Service) -> String {
    let name = &service.name;
    let mut staying = lasting(service);
    let effect = if service.on_removal == OnRemoval::Retire {
        staying.push("its data".to_owned());
        retirement(service)
    } else {
        staying.insert(0, "its files without secrets".to_owned());
        if !service.declared_files.is_empty() {
            staying.insert(1, "its edits and links".to_owned());
        }
        format!("forgets {name}, which keeps running and stays enabled unless this reverts its first installation")
    };
    let mut remark = format!("{effect}. What stays: {}", staying.join(", "));
    let removed = service.prerequisites.removes.join(", ");
    if !removed.is_empty() && service.on_removal == OnRemoval::Retire {
        remark = format!("{remark}. What is reinstalled where the agent has removed it: {removed}");
    }
    let replaced = service.prerequisites.replaces.join(", ");
    if replaced.is_empty() || service.on_removal != OnRemoval::Retire {
        return remark;
    }
    format!("{remark}. What is restored, replacing packages that conflict with it: {replaced}")
}

fn retirement(service: &agent::Service) -> String {
    let name = &service.name;
    let reload = service.reload.as_deref().unwrap_or_default();
    if !managed_units(service.units.as_deref(), reload).is_empty() {
        format!("retires {name}, which is stopped and disabled")
    } else if recipe_of(reload).is_some() {
        format!("retires {name}, whose recipe undoes what its files have set up")
    } else {
        format!("retires {name}, which loses its files and may keep running, because it has no `units`")
    }
}

fn lasting(service: &agent::Service) -> Vec<String> {
    let needs = &service.prerequisites;
    let mut all: Vec<String> = service.packages.iter().map(|package| format!("the package {package}")).collect();
    all.extend(needs.groups.iter().map(|group| format!("the group {group}")));
    all.extend(needs.users.iter().map(|user| format!("the user {}", user.name)));
    all.extend(needs.directories.iter().map(|directory| format!("the directory {}", directory.path)));
    all.extend(needs.setup.iter().map(|setup| format!("the result of {:?}", setup.run.join(" "))));
    if service.install.iter().any(|entry| generated::is_directory(&entry.from)) {
        all.push("its roles and databases".to_owned());
    }
    all
}

fn declaration<'p>(plan: &'p ServicePlan<'_>) -> Option<&'p agent::Service> {
    plan.service.entry.as_ref().map(|entry| &entry.service)
}
