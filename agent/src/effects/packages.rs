//! Installs and removes packages, and finds out what an installation removes and brings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_core::Installation;
use agent_core::work::prerequisites::{
    Brought, InstalledVersion, LackingPackage, Obstacle, Order, PackageWork, Removals, Represented,
};
use agent_core::work::units::UnitState;
use agent_machine::packages::{self, Copies, Transaction};
use agent_machine::systemd::states::{instances_of, show, states};
use agent_machine::{enabled, perform};
use config_documents::schema::prerequisites::Package;

use super::Effects;
use super::units::daemon_reload;

impl Effects {
    pub(super) async fn change_packages(&self, work: PackageWork) -> Result<(), Obstacle> {
        let timeout = self.package_time;
        let copies = self.copies();
        match work {
            PackageWork::Reinstall(order) => self.installing(move || reinstall(order, timeout)).await,
            PackageWork::MarkWanted(names) => perform(move || packages::mark_wanted(&names, timeout)).await,
            PackageWork::Remove(packages) => {
                tracing::info!(packages = packages.join(" "), "removing packages");
                let transaction = self.transaction(Order { packages, ..Order::default() });
                perform(move || transaction.remove()).await?;
                daemon_reload().await;
                Ok(())
            }
            PackageWork::Restore { order, is_offline } => {
                self.installing(move || restore(order, is_offline, &copies, timeout)).await
            }
            PackageWork::DiscardCopy(name) => perform(move || copies.discard(&name)).await,
            PackageWork::Complete => {
                self.installing(move || packages::must_be_idle(timeout).and_then(|()| packages::repair(timeout))).await
            }
        }
    }

    pub(super) async fn install_packages(&self, order: Order, replaces: bool) -> Result<Vec<String>, Obstacle> {
        tracing::info!(packages = order.packages.join(" "), "installing packages");
        let transaction = self.transaction(order);
        self.installing(move || transaction.install(replaces)).await
    }

    pub(super) fn transaction(&self, order: Order) -> Transaction {
        Transaction { order, timeout: self.package_time }
    }

    pub(super) fn copies(&self) -> Copies {
        Copies::new(&self.data, self.package_time)
    }

    /// Runs work that blocks, and may bring files.
    async fn installing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Obstacle> + Send + 'static,
    ) -> Result<T, Obstacle> {
        self.generating(self.underway.entries.clone(), perform(work)).await
    }
}

/// Blocks.
pub(super) fn snapshot(service: String) -> Installation {
    let versions = packages::manager().database().versions;
    Installation { service, enabled: enabled::units(), versions, ..Installation::default() }
}

/// Blocks.
pub(super) fn unknown(names: Vec<String>) -> BTreeSet<String> {
    names.into_iter().filter(|name| !packages::manager().is_listed(name)).collect()
}

/// Blocks.
pub(super) fn lacking(entries: Vec<String>) -> Vec<LackingPackage> {
    if entries.is_empty() {
        return Vec::new();
    }
    let manager = packages::manager();
    let database = manager.database();
    let mut lacking = Vec::new();
    for entry in entries.into_iter().filter(|entry| !database.has(entry, manager)) {
        let Package { name, version, .. } = Package::of(&entry);
        let installed = match database.versions.get(name).zip(version) {
            None if database.unfinished.contains(name) => InstalledVersion::Unfinished,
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
pub(super) fn resolve(names: BTreeSet<String>) -> Represented {
    let database = packages::manager().database();
    let mut by_name = BTreeMap::new();
    for name in names {
        let packages = packages::represented_by(&name, &database);
        by_name.insert(name, packages);
    }
    Represented(by_name)
}

pub(super) async fn simulate(transaction: Transaction) -> Result<Removals, Obstacle> {
    let simulate = move || packages::repair(transaction.timeout).and_then(|()| transaction.simulate());
    let packages = perform(simulate).await?.removed;
    Ok(Removals { units: units_of(packages.clone()).await?, packages })
}

/// Returns the units of installed packages, with the instances of their templates.
pub(super) async fn units_of(packages: BTreeSet<String>) -> Result<Vec<UnitState>, Obstacle> {
    let mut names = Vec::new();
    for name in owners_of_units(packages).await?.into_keys() {
        if name.contains("@.") {
            names.extend(instances_of(&name).await);
        } else {
            names.push(name);
        }
    }
    Ok(states(&names).await)
}

/// Blocks.
fn reinstall(order: Order, timeout: Duration) -> Result<(), Obstacle> {
    packages::repair(timeout)?;
    let packages = lacking_names(&order);
    if packages.is_empty() {
        return Ok(());
    }
    let transaction = Transaction { order: Order { packages, ..order }, timeout };
    for warning in transaction.install(!transaction.simulate()?.removed.is_empty())? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Blocks. The sources supply what the copies cannot, such as a dependency that has left since.
fn restore(order: Order, is_offline: bool, copies: &Copies, timeout: Duration) -> Result<(), Obstacle> {
    let names = lacking_names(&order);
    if names.is_empty() {
        return Ok(());
    }
    copies.install(&names)?;
    let result = if is_offline || lacking_names(&order).is_empty() { Ok(()) } else { reinstall(order, timeout) };
    copies.restore_configuration(&names);
    result
}

/// Blocks.
fn lacking_names(order: &Order) -> Vec<String> {
    lacking(order.packages.clone()).into_iter().map(|package| package.entry).collect()
}

pub(super) async fn compare(before: &Installation, mut units: Vec<String>) -> Result<Brought, Obstacle> {
    let (enabled, after) = perform(|| Ok((enabled::units(), packages::manager().database()))).await?;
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
    perform(move || {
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
