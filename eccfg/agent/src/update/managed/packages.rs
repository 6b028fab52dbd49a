//! The packages of a service, and what they bring.
//!
//! Invariant: the machine that has passed `verify` is the machine that boots. So each unit that an installation enables
//! is either started or disabled. The state before an installation is durable, so that holds after a power cut, too.

use std::collections::{BTreeMap, BTreeSet};

use cluster_documents::schema::prerequisites::Package;

use super::Managed;
use super::state::{Displaced, Installation, State};
use super::units::{is_running, load_units, show, systemctl};
use crate::os::packages::{self, Order};
use crate::os::{self, Obstacle, enabled};
use crate::services::Service;
use crate::services::systemd::Unit;

/// What an update knows about the packages of one service.
pub(super) struct Need<'a> {
    pub(super) service: &'a Service,
    /// The entries of the accepted plan.
    pub(super) former: &'a [String],
    pub(super) is_revert: bool,
    pub(super) has_new_sources: bool,
}

impl Managed {
    /// `all` are the services after the update. Returns true if a package was installed.
    pub(super) async fn provide_packages(&mut self, need: &Need<'_>, all: &[Service]) -> Result<bool, Obstacle> {
        let service = need.service;
        let order = Order {
            packages: need.due().await?,
            removable: service.prerequisites.replaces.iter().cloned().collect(),
            fixed: named_by(all),
            refreshes: service.prerequisites.sources.is_some(),
            timeout: self.settings.package_time,
        };
        if order.packages.is_empty() && !need.has_new_sources {
            return Ok(false);
        }
        let order = Order { removable: &order.removable - &order.fixed, ..order };
        self.begin_installation(&service.name).await?;
        let installed = self.install(service, order).await;
        self.forget_if_busy(installed.as_ref().err());
        self.end_installation(all).await?;
        installed
    }

    /// Completes an installation during which the machine or the agent has ended.
    pub(super) async fn resume_installation(&mut self, all: &[Service]) -> Result<(), Obstacle> {
        if self.state.get().installation.is_some() {
            let timeout = self.settings.package_time;
            os::perform(move || packages::must_be_idle(timeout).and_then(|()| packages::repair(timeout))).await?;
            self.end_installation(all).await?;
        }
        Ok(())
    }

    /// Brings back the packages that a service has replaced.
    pub(super) async fn restore_packages(&mut self, service: &str) -> Result<(), Obstacle> {
        let Some(replacement) = self.state.get().replacements.remove(service) else { return Ok(()) };
        let fixed = named_by(&self.services.0);
        let order = Order { removable: &replacement.added - &fixed, fixed, ..Order::default() };
        let timeout = self.settings.package_time;
        let restore = move || {
            packages::repair(timeout)?;
            let packages = packages::missing(&Vec::from_iter(replacement.removed));
            let order = Order { packages, timeout, ..order };
            if order.packages.is_empty() { Ok(()) } else { order.install(&order.simulate()?) }
        };
        self.begin_installation(service).await?;
        let restored = os::perform(restore).await;
        self.forget_if_busy(restored.as_ref().err());
        self.end_installation(&self.services.0.clone()).await?;
        restored?;
        self.state.change(|state| drop(state.replacements.remove(service)));
        Ok(())
    }

    async fn begin_installation(&self, service: &str) -> Result<(), Obstacle> {
        let (enabled, database) = os::perform(|| Ok((enabled::units(), packages::manager().database()))).await?;
        let begun = Installation { service: service.to_owned(), enabled, versions: database.versions };
        self.state.change(|state| state.installation = Some(begun));
        Ok(())
    }

    /// While another program installs, what changes is not ours.
    fn forget_if_busy(&self, obstacle: Option<&Obstacle>) {
        if matches!(obstacle, Some(Obstacle::Busy)) {
            self.state.change(|state| state.installation = None);
        }
    }

    async fn install(&self, service: &Service, order: Order) -> Result<bool, Obstacle> {
        let simulated = order.clone();
        let simulate = move || packages::repair(simulated.timeout).and_then(|()| simulated.simulate());
        let effects = os::perform(simulate).await?;
        // A service without files does not start, so it must not remove what does its work so far.
        if order.packages.is_empty() || (service.is_idle && !effects.removed.is_empty()) {
            return Ok(false);
        }
        self.note_replaced(service, effects.removed.clone()).await?;
        tracing::info!(service = service.name, packages = order.packages.join(" "), "installing packages");
        os::perform(move || order.install(&effects)).await?;
        Ok(true)
    }

    /// Their units run on until the service starts, because no maintainer script can stop them.
    async fn note_replaced(&self, service: &Service, removed: BTreeSet<String>) -> Result<(), Obstacle> {
        if removed.is_empty() {
            return Ok(());
        }
        let owners = owners_of_units(removed.clone()).await?;
        let names: Vec<String> = owners.into_keys().filter(|name| !name.contains("@.")).collect();
        let units = show(&names).await;
        self.state.change(|state| {
            state.replacements.entry(service.name.clone()).or_default().removed.extend(removed);
            for (name, unit) in units {
                let displaced = Displaced::of(&service.name, &unit);
                if displaced.was_running || displaced.was_enabled {
                    state.displaced.entry(name).or_insert(displaced);
                }
            }
        });
        Ok(())
    }

    /// Compares packages and units with those before the installation.
    async fn end_installation(&mut self, all: &[Service]) -> Result<(), Obstacle> {
        let Some(before) = self.state.get().installation else { return Ok(()) };
        let (enabled, after) = os::perform(|| Ok((enabled::units(), packages::manager().database()))).await?;
        let is_changed = |name: &&String| before.versions.get(*name) != after.versions.get(*name);
        let changed: BTreeSet<String> = after.versions.keys().filter(is_changed).cloned().collect();
        let mut new_units = &enabled - &before.enabled;
        let State { units: known, displaced, .. } = self.state.get();
        new_units.retain(|name| !displaced.contains_key(name));
        new_units.retain(|name| !known.iter().any(|(known, unit)| unit.is_settled && is_same_unit(known, name)));
        if !changed.is_empty() || !new_units.is_empty() {
            load_units().await;
        }
        if !new_units.is_empty() {
            let owners = owners_of_units(&changed | &after.unfinished).await?;
            // Another program may have enabled a unit meanwhile.
            new_units.retain(|name| owners.contains_key(&enabled::file_of(name)));
            self.sort_units(&before.service, new_units, &owners, all).await;
        }

        let is_upgraded = |name: &String| changed.contains(name) && before.versions.contains_key(name);
        let upgraded = all.iter().filter(|service| named_by(std::slice::from_ref(service)).iter().any(is_upgraded));
        let added = changed.iter().filter(|name| !before.versions.contains_key(*name));
        self.state.change(|state| {
            state.upgraded.extend(upgraded.map(|service| service.name.clone()));
            if let Some(replacement) = state.replacements.get_mut(&before.service) {
                replacement.added.extend(added.cloned());
            }
            state.broken.clone_from(&after.unfinished);
            state.installation = None;
        });
        Ok(())
    }

    /// Decides about the units that an installation has enabled. `owners` has the package of each unit file.
    async fn sort_units(
        &mut self,
        service: &str,
        new: BTreeSet<String>,
        owners: &BTreeMap<String, String>,
        all: &[Service],
    ) {
        let named = named_by(all);
        let owner = |unit: &str| owners.get(&enabled::file_of(unit));
        let is_declared = |unit: &str| all.iter().flat_map(|one| &one.units).any(|name| is_same_unit(name, unit));
        let mut started: BTreeSet<String> = new.clone();
        started.retain(|unit| is_declared(unit) || owner(unit).is_some_and(|package| named.contains(package)));
        let declared = all.iter().filter(|one| one.name == service).flat_map(|one| one.units.clone());
        let needed = needed_by(started.iter().cloned().chain(declared).collect(), &(&new - &started)).await;
        let own_package = all.iter().find(|one| one.name == service).and_then(|one| one.packages.first());

        let mut disabled = Vec::new();
        for unit in &new {
            let is_needed = needed.contains(unit);
            // The timer of a dependency, such as logrotate's, belongs to the machine.
            if unit.ends_with(".timer") && !started.contains(unit) {
                systemctl(&["start", "--", unit]).await;
                started.insert(unit.clone());
                continue;
            }
            let package = if is_needed { own_package.map(|entry| Package::of(entry).name) } else { None };
            if let Some(package) = package.or(owner(unit).map(String::as_str)) {
                self.state.change(|state| state.brought.entry(package.to_owned()).or_default().extend([unit.clone()]));
            }
            // A reboot must not start it before the files of its service are accepted.
            systemctl(&["disable", "--", unit]).await;
            if is_needed {
                started.insert(unit.clone());
            } else if !started.contains(unit) {
                disabled.push(unit.as_str());
            }
        }
        let started: Vec<&str> = started.iter().map(String::as_str).filter(|unit| !is_declared(unit)).collect();
        for (units, fate) in [(started, "also started"), (disabled, "disabled, because no service needs them")] {
            if !units.is_empty() {
                self.remarks.push(format!("units from the packages of {service}, {fate}: {}", units.join(", ")));
            }
        }
    }
}

impl Need<'_> {
    /// Returns the entries to install. An installed package gets another version only from a commit that names it anew,
    /// and no lower one from a revert.
    async fn due(&self) -> Result<Vec<String>, Obstacle> {
        let mut entries = self.service.packages.clone();
        if entries.is_empty() {
            return Ok(entries);
        }
        let former = self.former.to_vec();
        let is_revert = self.is_revert;
        os::perform(move || {
            let manager = packages::manager();
            let database = manager.database();
            entries.retain(|entry| !database.has(entry, manager));
            entries.retain(|entry| {
                let Package { name, version, .. } = Package::of(entry);
                let Some((installed, named)) = database.versions.get(name).zip(version) else { return true };
                let is_way_back = is_revert && manager.is_lower(named, installed);
                !former.contains(entry) && !is_way_back
            });
            Ok(entries)
        })
        .await
    }
}

fn named_by(services: &[Service]) -> BTreeSet<String> {
    services.iter().flat_map(|service| &service.packages).map(|entry| Package::of(entry).name.to_owned()).collect()
}

/// A name without a type is that of a service.
pub(super) fn is_same_unit(one: &str, other: &str) -> bool {
    one.strip_suffix(".service").unwrap_or(one) == other.strip_suffix(".service").unwrap_or(other)
}

/// Returns the unit files of installed packages, each with its package.
async fn owners_of_units(names: BTreeSet<String>) -> Result<BTreeMap<String, String>, Obstacle> {
    os::perform(move || {
        let manager = packages::manager();
        let mut owners = BTreeMap::new();
        for package in names {
            for path in manager.files_of(&package).into_iter().filter(|path| enabled::is_unit_file(path)) {
                let name = path.rsplit_once("/systemd/system/").map_or("", |(_, name)| name);
                if !name.contains('/') && !name.ends_with(".d") && !name.ends_with(".wants") {
                    owners.insert(name.to_owned(), package.clone());
                }
            }
        }
        Ok(owners)
    })
    .await
}

/// Returns those of `candidates` that some units depend on, or that start them, also through further candidates.
async fn needed_by(mut open: Vec<String>, candidates: &BTreeSet<String>) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    while !open.is_empty() {
        for (_, unit) in show(&std::mem::take(&mut open)).await {
            let others = ["Wants", "Requires", "BindsTo", "TriggeredBy"].map(|property| unit.get(property)).join(" ");
            for name in others.split_whitespace().filter(|name| candidates.contains(*name)) {
                if needed.insert(name.to_owned()) {
                    open.push(name.to_owned());
                }
            }
        }
    }
    needed
}

impl Displaced {
    pub(super) fn of(service: &str, unit: &Unit) -> Self {
        Self {
            service: service.to_owned(),
            was_running: is_running(unit),
            was_enabled: unit.get("UnitFileState") == "enabled",
            is_stopped: false,
        }
    }
}
