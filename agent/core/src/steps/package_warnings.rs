//! What the client that waits for an update learns about packages.
//!
//! The warnings are made when the update ends. Until then, another service may still need a unit that was disabled.

use std::collections::BTreeSet;

use config_documents::schema::prerequisites::Package;

use super::{Context, Step};
use crate::Service;
use crate::refusal::warning_step;
use crate::work::prerequisites::{InstalledVersion, LackingPackage, PackageWork};

/// What installations for one service have done.
#[derive(Default)]
pub(crate) struct Unreported {
    /// Each unit with its package.
    pub(super) disabled: BTreeSet<(String, String)>,
    /// Those of the package manager.
    pub(super) warnings: Vec<String>,
}

/// Also covers the installations of earlier updates that have failed, because no rollback has undone them.
pub(super) fn report(cx: &mut Context<'_>) -> Vec<Step> {
    let mut concerned: BTreeSet<String> = cx.memory.unreported.keys().cloned().collect();
    concerned.extend(cx.run.transition.reverted.services.keys().cloned());
    concerned.retain(|service| !cx.run.transition.to.held.contains_key(service));

    let mut steps = Vec::new();
    for service in concerned {
        let Unreported { disabled, mut warnings } = cx.memory.unreported.remove(&service).unwrap_or_default();
        let unneeded = disabled.iter().filter(|(unit, _)| !cx.ledger.footprint.needs_unit(unit, &cx.run.to));
        let names: Vec<String> = unneeded.map(|(unit, package)| format!("{unit} of {package}")).collect();
        if !names.is_empty() {
            warnings.push(format!("new units are disabled, because no service needs them: {}", names.join(", ")));
        }
        for warning in warnings {
            warn(cx, &service, &warning);
            cx.memory.remarks.push(format!("{service}: {warning}"));
        }
        steps.extend(cx.run.to.get(&service).and_then(|service| check_versions(service)));
    }
    steps
}

fn check_versions(service: &Service) -> Option<Step> {
    let mut pinned = service.packages.clone();
    pinned.retain(|entry| Package::of(entry).version.is_some());
    if pinned.is_empty() {
        return None;
    }
    let name = service.name.clone();
    Some(Step::of(&service.name, PackageWork::Lacking(pinned)).found(move |cx, lacking: Vec<LackingPackage>| {
        for LackingPackage { entry, installed } in lacking {
            if let InstalledVersion::Higher(version) = installed {
                let package = Package::of(&entry).name;
                let warning =
                    format!("the newer version {version} of {package} stays, although the service names {entry}");
                warn(cx, &name, &warning);
            }
        }
    }))
}

pub(super) fn warn(cx: &mut Context<'_>, service: &str, warning: &str) {
    tracing::warn!(service, "{warning}");
    cx.run.reports.push(warning_step(service, "packages", &[warning.to_owned()]));
}
