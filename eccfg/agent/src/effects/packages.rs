//! Installs packages, and finds out what an installation removes and brings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_documents::schema::prerequisites::Package;
use eccfg_agent_core::work::prerequisites::{
    Brought, InstalledVersion, LackingPackage, Obstacle, Order, PackageWork, Removals, Represented,
};
use eccfg_agent_core::{Event, Installation};

use super::units::{daemon_reload, show, states};
use crate::os::packages::{self, Transaction};
use crate::os::{self, enabled};

/// `timeout` is that of each command.
pub(super) async fn perform(work: PackageWork, timeout: Duration) -> Result<Event, Obstacle> {
    match work {
        PackageWork::Lacking(entries) if entries.is_empty() => return Ok(Event::Lacking(Vec::new())),
        PackageWork::Lacking(entries) => return os::perform(move || Ok(lacking(entries).into())).await,
        PackageWork::Resolve(names) => return os::perform(move || Ok(resolve(names).into())).await,
        PackageWork::Snapshot(service) => {
            let versions = || packages::manager().database().versions;
            return os::perform(move || {
                Ok(Installation { service, enabled: enabled::units(), versions: versions(), ..Installation::default() }
                    .into())
            })
            .await;
        }
        PackageWork::Simulate(order) => return Ok(simulate(Transaction { order, timeout }).await?.into()),
        PackageWork::Compare { before, units } => return Ok(compare(&before, units).await?.into()),
        PackageWork::Install { order, replaces } => {
            tracing::info!(packages = order.packages.join(" "), "installing packages");
            return os::perform(move || Transaction { order, timeout }.install(replaces)).await.map(Event::Remarks);
        }
        PackageWork::Reinstall(order) => {
            for warning in os::perform(move || reinstall(order, timeout)).await? {
                tracing::warn!("{warning}");
            }
        }
        PackageWork::Complete => {
            os::perform(move || packages::must_be_idle(timeout).and_then(|()| packages::repair(timeout))).await?;
        }
    }
    Ok(Event::Done)
}

/// Blocks.
fn lacking(entries: Vec<String>) -> Vec<LackingPackage> {
    let manager = packages::manager();
    let database = manager.database();
    let mut lacking = Vec::new();
    for entry in entries.into_iter().filter(|entry| !database.has(entry, manager)) {
        let Package { name, version, .. } = Package::of(&entry);
        let installed = match database.versions.get(name).zip(version) {
            None if database.provides(&entry) => InstalledVersion::Provider,
            None => InstalledVersion::None,
            Some((installed, named)) if manager.is_lower(named, installed) => {
                InstalledVersion::Higher(installed.clone())
            }
            Some(_) => InstalledVersion::Lower,
        };
        lacking.push(LackingPackage { entry, installed });
    }
    lacking
}

/// Blocks.
fn resolve(names: BTreeSet<String>) -> Represented {
    let database = packages::manager().database();
    let mut by_name = BTreeMap::new();
    for name in names {
        let packages = packages::represented_by(&name, &database);
        by_name.insert(name, packages);
    }
    Represented(by_name)
}

async fn simulate(transaction: Transaction) -> Result<Removals, Obstacle> {
    let simulate = move || packages::repair(transaction.timeout).and_then(|()| transaction.simulate());
    let packages = os::perform(simulate).await?.removed;
    let owners = owners_of_units(packages.clone()).await?;
    let names: Vec<String> = owners.into_keys().filter(|name| !name.contains("@.")).collect();
    Ok(Removals { packages, units: states(&names).await })
}

/// Blocks. Returns warnings.
fn reinstall(order: Order, timeout: Duration) -> Result<Vec<String>, Obstacle> {
    packages::repair(timeout)?;
    let packages: Vec<String> = lacking(order.packages.clone()).into_iter().map(|package| package.entry).collect();
    if packages.is_empty() {
        return Ok(Vec::new());
    }
    let transaction = Transaction { order: Order { packages, ..order }, timeout };
    transaction.install(!transaction.simulate()?.removed.is_empty())
}

async fn compare(before: &Installation, mut units: Vec<String>) -> Result<Brought, Obstacle> {
    let (enabled, after) = os::perform(|| Ok((enabled::units(), packages::manager().database()))).await?;
    let is_changed = |name: &&String| before.versions.get(*name) != after.versions.get(*name);
    let changed = after.versions.keys().filter(is_changed).cloned().collect();
    let mut brought = Brought { changed, unfinished: after.unfinished, ..Brought::default() };
    let new = &enabled - &before.enabled;
    if !brought.changed.is_empty() || !new.is_empty() {
        daemon_reload().await;
    }
    if new.is_empty() {
        return Ok(brought);
    }

    let owners = owners_of_units(&brought.changed | &brought.unfinished).await?;
    for unit in new {
        // Another program may have enabled a unit meanwhile.
        if let Some(package) = owners.get(&enabled::file_of(&unit)) {
            brought.units.insert(unit, package.clone());
        }
    }
    units.extend(brought.units.keys().cloned());
    for (name, unit) in show(&units).await {
        let properties = ["Wants", "Requires", "BindsTo", "TriggeredBy"].into_iter();
        let others = properties.flat_map(|property| unit.get(property).split_whitespace());
        let mut needs = enabled::required_by_script(unit.get("Id"));
        needs.extend(others.map(str::to_owned));
        brought.needs.insert(name, needs);
    }
    Ok(brought)
}

/// Returns the units of installed packages, each with its package.
async fn owners_of_units(names: BTreeSet<String>) -> Result<BTreeMap<String, String>, Obstacle> {
    os::perform(move || {
        let manager = packages::manager();
        let mut owners = BTreeMap::new();
        for package in names {
            for unit in manager.files_of(&package).iter().filter_map(|path| enabled::unit_of(path)) {
                owners.insert(unit, package.clone());
            }
        }
        Ok(owners)
    })
    .await
}
