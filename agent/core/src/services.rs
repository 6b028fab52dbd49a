//! What a node gets from its revisions, as far as the steps depend on it. The planner makes it from the node's spec. The
//! contents of files stay with the installer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config_documents::reload::UnitReload;
use config_documents::schema::agent::{Install, Watch};
use config_documents::schema::declared_files::DeclaredFiles;
use config_documents::schema::downloads::Download;
use config_documents::schema::prerequisites::{Package, Prerequisites, Setup, Stage};
use config_documents::schema::service_order;
use config_documents::schema::values::PathGlob;
use config_documents::services::{MaintenanceCommand, Metrics};
use ec_wire::changes::WORKING_COPY;
use ec_wire::spec::{DeclaredBy, DeclaredService};

use crate::{MachinePath, TreePath};

#[derive(Clone, Debug, Default)]
pub struct Services {
    /// In the order of their reloads.
    services: Vec<Arc<Service>>,
    /// The node's layers in each tree that a service of `services.toml` comes from.
    pub layers: BTreeSet<Vec<String>>,
    /// By held service that has no files in its own tree: the node's layers in that tree.
    former_layers: BTreeMap<String, BTreeSet<Vec<String>>>,
    pub metrics: Metrics,
    pub maintenance: Option<MaintenanceCommand>,
}

/// An entry of `agent.toml` or `services.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// What the planner and the servers know of it.
    pub declaration: DeclaredService,
    /// The paths of the working copy that it reads.
    pub paths: Vec<PathGlob>,
    /// Its directories, and an entry for each path of `declared_files`.
    pub install: Vec<InstallEntry>,
    /// Each command is empty if the service has none.
    pub check: Vec<String>,
    pub reload: Vec<String>,
    pub verify: Vec<String>,
    /// `reload`, if it names units.
    pub unit_reload: Option<UnitReload>,
    /// The units that `reload` names.
    pub reloaded_units: Vec<String>,
    /// The built-in recipe whose step `reload` is.
    pub reloading_recipe: Option<ServiceRecipe>,
    /// What can say whether its program has loaded the files.
    pub prover: Option<Prover>,
    /// The built-in recipe whose spool has to be watched.
    pub spool_recipe: Option<String>,
    /// `None` if it is not watched between changes.
    pub watch: Option<Watch>,
    /// A user without permissions can make `health` fail, by changing their own home. Such a failure is never blamed on
    /// a commit, or that user could have the cluster revert another one's departure.
    pub health_depends_on_users: bool,
    /// After the reload the node must still reach a server that it reached before.
    pub stay_connected: bool,
    /// How long `verify` has to hold. With 0 it runs once.
    pub settle: Duration,
    /// The same after a reload that has restarted nothing.
    pub reload_settle: Duration,
    /// When a command is killed.
    pub timeout: Duration,
    /// The minimum time between two updates that affect the service.
    pub debounce: Duration,
    /// The services that reload before it.
    pub after: Vec<String>,

    // Only a service of `services.toml` has the rest.
    /// Its links include the `to` of each download.
    pub declared_files: DeclaredFiles,
    pub packages: Vec<String>,
    /// The units that the agent starts and enables.
    pub units: Vec<String>,
    pub prerequisites: Prerequisites,
    /// Its `directories` are those of a built-in recipe, so no user has chosen their owner and mode.
    pub has_default_directories: bool,
    /// What the planner knows of its `sources`.
    pub sources: Option<DeclaredService>,
    /// `on_removal = "retire"`.
    pub retires: bool,
    /// It installs directories, and the plan has no file in them.
    pub lacks_files: bool,
    /// It lacks files, and has no edit or link either. So it must not be started.
    pub is_idle: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceRecipe {
    pub name: String,
    pub properties: RecipeProperties,
}

/// What can say whether files are in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prover {
    /// Proves the units of any service.
    Units,
    /// Proves the kernel parameters of any service.
    Kernel,
    /// This built-in recipe asks its program.
    Recipe(String),
}

/// What the steps have to know about a built-in recipe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecipeProperties {
    /// It downloads images before an update, and has to tell its files from the machine's.
    pub runs_containers: bool,
    /// Its reload does nothing but restart units.
    pub only_restarts: bool,
    /// Its `verify` fails until the program uses the new files.
    pub verifies_reload: bool,
    /// Its program refuses work when its spool lacks space.
    pub has_spool: bool,
    /// See [`Service::health_depends_on_users`].
    pub health_depends_on_users: bool,
}

/// An entry of a service's `install`, or one path that it edits or makes a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallEntry {
    pub service: String,
    pub install: Install,
    pub own: OwnKeys,
}

/// Which keys the service's own entry sets, and not its recipe or a default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnKeys {
    pub mode: bool,
    pub owner: bool,
}

impl InstallEntry {
    /// Whether it stands for an edited file or a link. It then has no `from`, and covers only that path.
    pub fn is_declared_path(&self) -> bool {
        self.install.from.is_empty()
    }

    /// Whether it stands for the edited file or the link at this path.
    pub fn declares(&self, path: &str) -> bool {
        self.is_declared_path() && self.install.covers(path)
    }
}

impl Services {
    /// Orders the services as `after` asks. A cycle across `agent.toml` and `services.toml` keeps the given order.
    pub fn new(services: Vec<Arc<Service>>) -> Self {
        let keys: Vec<_> = services.iter().map(|service| (service.name.as_str(), service.after.as_slice())).collect();
        let (ordered, stuck) = service_order::order(&keys);
        let services = ordered.into_iter().chain(stuck).map(|at| Arc::clone(&services[at])).collect();
        Self { services, ..Self::default() }
    }

    pub fn services(&self) -> &[Arc<Service>] {
        &self.services
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Returns the entries of `install` of all services.
    pub fn entries(&self) -> Vec<InstallEntry> {
        self.services.iter().flat_map(|service| service.install.clone()).collect()
    }

    /// Returns this plan with one service as another tree has it. The working copy stands for the other tables.
    #[must_use]
    pub fn with_held(&self, name: &str, other: &Self) -> Self {
        if name == WORKING_COPY {
            return Self { metrics: other.metrics, maintenance: other.maintenance.clone(), ..self.clone() };
        }
        if self.get(name).is_some_and(|service| !service.is_managed()) {
            return self.clone();
        }
        let mut services = self.services.clone();
        services.retain(|service| service.name != name);
        services.extend(other.get(name).cloned());
        let mut plan = self.with_services(services);
        if other.get(name).is_some() {
            plan.layers.extend(other.layers.iter().cloned());
        }
        if !other.runs(name) {
            plan.former_layers.insert(name.to_owned(), other.layers.clone());
        }
        plan
    }

    /// Whether the node reads a layer in `later` that it has not read when this plan was made for a service.
    pub(crate) fn gains_layer(&self, service: &str, later: &Self) -> bool {
        let read = self.former_layers.get(service).unwrap_or(&self.layers);
        later.layers.iter().flatten().any(|layer| !read.iter().flatten().any(|known| known == layer))
    }

    pub(crate) fn with_services(&self, services: Vec<Arc<Service>>) -> Self {
        Self { services: Self::new(services).services, ..self.clone() }
    }

    /// Returns the services of `services.toml`.
    pub(crate) fn managed(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().filter(|service| service.is_managed())
    }

    /// Returns the services that are not idle.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().filter(|service| !service.is_idle)
    }

    pub(crate) fn runs(&self, name: &str) -> bool {
        self.get(name).is_some_and(|service| !service.is_idle)
    }

    /// Whether the services and the other tables are the same in every key.
    pub(crate) fn is_declared_like(&self, other: &Self) -> bool {
        let is_same = |service: &Arc<Service>| {
            let Some(its) = other.get(&service.name) else { return false };
            **its == Service { is_idle: its.is_idle, lacks_files: its.lacks_files, ..Service::clone(service) }
        };
        let has_same_tables = self.metrics == other.metrics && self.maintenance == other.maintenance;
        has_same_tables && self.services.len() == other.services.len() && self.services.iter().all(is_same)
    }

    /// Whether nothing in it comes from `services.toml`.
    pub(crate) fn is_all_local(&self) -> bool {
        self.managed().next().is_none() && self.metrics == Metrics::default() && self.maintenance.is_none()
    }

    /// Returns the names of the packages that its services name.
    pub(crate) fn packages(&self) -> BTreeSet<String> {
        self.services.iter().flat_map(|service| service.package_names()).map(str::to_owned).collect()
    }

    /// Returns the names of the packages that its services remove.
    pub(crate) fn removed_packages(&self) -> BTreeSet<String> {
        self.services.iter().flat_map(|service| service.prerequisites.removes.clone()).collect()
    }
}

impl Service {
    /// Whether `services.toml` declares it.
    pub fn is_managed(&self) -> bool {
        self.declaration.origin == DeclaredBy::Repository
    }

    pub fn reads(&self, path: &TreePath) -> bool {
        self.paths.iter().any(|pattern| pattern.matches(path))
    }

    /// Returns the command that probes it, if it is watched.
    pub(crate) fn health(&self) -> Option<&[String]> {
        self.watch.as_ref()?.health.as_deref()
    }

    /// Returns its entries of `install`, without those of edits and links.
    pub fn directories(&self) -> Vec<InstallEntry> {
        self.install.iter().filter(|entry| !entry.is_declared_path()).cloned().collect()
    }

    /// Whether it installs the same directory of the layers at the same place, or has the same single path.
    pub(crate) fn has_entry(&self, other: &InstallEntry) -> bool {
        if other.is_declared_path() {
            return self.install.iter().any(|own| own.install == other.install);
        }
        self.install.iter().any(|own| own.install.from == other.install.from && own.install.to == other.install.to)
    }

    /// Whether it has steps after the installation. They must run even if the agent is restarted in between.
    pub fn loads(&self) -> bool {
        let starts_units = !self.units.is_empty() || !self.packages.is_empty();
        !self.reload.is_empty() || !self.verify.is_empty() || starts_units || !self.prerequisites.is_empty()
    }

    /// Whether it has the same places, commands and prerequisites. Keys such as `health` need no reload.
    pub(crate) fn loads_like(&self, other: &Self) -> bool {
        let has_same_commands = self.check == other.check && self.reload == other.reload && self.verify == other.verify;
        let has_same_places =
            self.install == other.install && self.declared_files == other.declared_files && self.paths == other.paths;
        has_same_commands && has_same_places && self.units == other.units && self.needs_like(other)
    }

    /// Whether it needs the same of the machine.
    pub(crate) fn needs_like(&self, other: &Self) -> bool {
        let has_same_prerequisites = self.prerequisites_without_downloads() == other.prerequisites_without_downloads()
            && self.has_default_directories == other.has_default_directories;
        self.packages == other.packages && has_same_prerequisites && self.is_idle == other.is_idle
    }

    /// A download counts only through its link, so that a new URL or token alone reloads nothing.
    fn prerequisites_without_downloads(&self) -> Prerequisites {
        let mut prerequisites = self.prerequisites.clone();
        prerequisites.fetch.clear();
        prerequisites
    }

    /// Whether it links to the release that a download of `other` gives.
    pub(crate) fn has_link_of(&self, other: &Self, download: &Download) -> bool {
        self.declared_files.links.get(&download.to) == other.declared_files.links.get(&download.to)
    }

    pub(crate) fn setups(&self, stage: Stage) -> impl Iterator<Item = &Setup> {
        self.prerequisites.setup.iter().filter(move |setup| setup.stage() == stage)
    }

    /// Returns the `creates` of its set-up commands.
    pub(crate) fn created_paths(&self) -> impl Iterator<Item = MachinePath> {
        self.prerequisites.setup.iter().filter_map(|setup| setup.creates.as_deref()).map(MachinePath::new)
    }

    /// Returns the paths of `creates` that must exist between updates. A revert may have left a migration out.
    pub(crate) fn lasting_paths(&self) -> impl Iterator<Item = MachinePath> {
        let setups = self.prerequisites.setup.iter().filter(|setup| !setup.on_change);
        setups.filter_map(|setup| setup.creates.as_deref()).map(MachinePath::new)
    }

    /// Whether it has a release or a path of `creates` that a retry can restore.
    pub(crate) fn is_repairable(&self) -> bool {
        !self.prerequisites.fetch.is_empty() || self.lasting_paths().next().is_some()
    }

    pub fn runs_containers(&self) -> bool {
        self.reloading_recipe.as_ref().is_some_and(|recipe| recipe.properties.runs_containers)
    }

    /// Returns the verb of a `reload` that does nothing but pass it to systemd.
    pub(crate) fn plain_verb(&self) -> Option<&str> {
        self.unit_reload.as_ref().filter(|reload| reload.is_plain()).map(|reload| reload.verb.as_str())
    }

    /// Whether `reload` starts no running unit anew.
    pub(crate) fn only_signals(&self) -> bool {
        self.plain_verb() == Some("reload")
    }

    /// Whether `reload` does nothing but restart units.
    pub fn only_restarts(&self) -> bool {
        self.plain_verb().is_some_and(|verb| verb.ends_with("restart"))
            || self.reloading_recipe.as_ref().is_some_and(|recipe| recipe.properties.only_restarts)
    }

    /// Whether both reload one unit, which then reads the files of both.
    pub(crate) fn shares_unit(&self, other: &Self) -> bool {
        self.reloaded_units.iter().any(|own| other.reloaded_units.iter().any(|unit| is_same_unit(own, unit)))
    }

    pub(crate) fn package_names(&self) -> impl Iterator<Item = &str> {
        self.packages.iter().map(|entry| Package::of(entry).name)
    }
}

/// A name without a type is that of a service.
pub fn is_same_unit(one: &str, other: &str) -> bool {
    one.trim_suffix(".service") == other.trim_suffix(".service")
}
