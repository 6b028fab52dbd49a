//! What the client that waits for an update learns about packages.
//!
//! The warnings are made when the update ends. Until then, another service may still need a unit that was disabled.

use std::collections::BTreeSet;

use config_documents::schema::prerequisites::Package;

use super::Plans;
use crate::halt::despite_obstacle;
use crate::machine::{Context, Unreported};
use crate::work::prerequisites::{InstalledVersion, LackingPackage};
use crate::{Halt, Service, Unmet};

/// Also covers the installations of earlier updates that have failed, because no rollback has undone them.
pub(super) async fn report(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    let mut concerned: BTreeSet<String> = cx.memory.unreported.keys().cloned().collect();
    concerned.extend(plans.transition.reverted.services.keys().cloned());
    concerned.retain(|service| !plans.holds(service));

    for service in &concerned {
        let Unreported { disabled, mut warnings } = cx.memory.unreported.remove(service).unwrap_or_default();
        let unneeded = disabled.iter().filter(|(unit, _)| !cx.ledger.footprint.needs_unit(unit, &plans.to));
        let names: Vec<String> = unneeded.map(|(unit, package)| format!("{unit} of {package}")).collect();
        if !names.is_empty() {
            warnings.push(format!("new units are disabled, because no service needs them: {}", names.join(", ")));
        }
        for warning in warnings {
            cx.memory.remarks.push(format!("{service}: {warning}"));
            cx.account.warn_and_log(service, "packages", warning);
        }
    }
    for service in concerned.iter().filter_map(|name| plans.to.get(name)) {
        despite_obstacle(check_versions(cx, service).await, "the versions of packages are not checked")?;
    }
    Ok(())
}

async fn check_versions(cx: &mut Context<'_>, service: &Service) -> Result<(), Unmet> {
    let mut pinned = service.packages.clone();
    pinned.retain(|entry| Package::of(entry).version.is_some());
    if pinned.is_empty() {
        return Ok(());
    }
    for LackingPackage { entry, installed } in cx.lacking_packages(&pinned).await? {
        if let InstalledVersion::Higher(version) = installed {
            let package = Package::of(&entry).name;
            let warning = format!("the newer version {version} of {package} stays, although the service names {entry}");
            cx.account.warn_and_log(&service.name, "packages", warning);
        }
    }
    Ok(())
}
