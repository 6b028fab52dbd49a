//! The services of `agent.toml`: which of them a change affects, and what is run for each.

pub(super) mod activated;
pub(super) mod health;
pub mod isolate;
pub(super) mod leftover;
pub(super) mod probation;
pub(super) mod running;
pub(super) mod states;
pub(super) mod step;
pub(super) mod systemd;
pub(super) mod turns;
pub(super) mod verify;

use std::time::Duration;

use cluster_api::spec::{DeclaredBy, DeclaredService};
use cluster_documents::schema::agent;
use cluster_documents::schema::prerequisites::Prerequisites;
use globset::{GlobSet, GlobSetBuilder};

use super::install::{OwnKeys, Target};

/// A `[[service]]` of `agent.toml`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Service {
    pub(crate) name: String,
    /// The paths of the working copy whose changes affect the service.
    pub(crate) paths: GlobSet,
    /// What the servers know of it.
    pub(crate) declaration: DeclaredService,
    /// The files that are installed for it.
    pub(crate) install: Vec<Target>,
    /// Run on the staged tree before the exchange; empty if there is no check.
    pub(crate) check: Vec<String>,
    /// Run after the exchange; empty if the service notices changes by itself.
    pub(crate) reload: Vec<String>,
    /// Run after the reload; empty if there is nothing to verify.
    pub(crate) verify: Vec<String>,
    /// `None` if it is not watched between changes.
    pub(crate) watch: Option<agent::Watch>,
    /// After the reload the node must still reach a server that it reached before.
    pub(crate) stay_connected: bool,
    /// The installed files can run commands.
    pub(crate) runs_commands: bool,
    /// How long `verify` has to hold; 0: it runs once.
    pub(crate) settle: Duration,
    /// When a command is killed.
    pub(crate) timeout: Duration,
    /// The minimum time between two updates that affect the service. The first change of a burst is applied
    /// at once, the others together.
    pub(crate) debounce: Duration,
    /// The services that reload before it.
    pub(crate) after: Vec<String>,
    /// Only a service of `services.toml` has these.
    pub(crate) packages: Vec<String>,
    pub(crate) units: Vec<String>,
    pub(crate) prerequisites: Prerequisites,
    /// `on_removal = "retire"`.
    pub(crate) retires: bool,
    /// It is one of `services.toml` that has no file, and so must not be started.
    pub(crate) is_idle: bool,
}

/// The services of a node, in declared order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Services(pub(crate) Vec<Service>);

impl Services {
    /// In the order that `after` asks for. A cycle across `agent.toml` and `services.toml` keeps the declared order.
    pub(crate) fn ordered(&self) -> Services {
        let keys: Vec<_> = self.0.iter().map(|service| (service.name.as_str(), service.after.as_slice())).collect();
        let (ordered, stuck) = cluster_documents::schema::service_order::order(&keys);
        Services(ordered.into_iter().chain(stuck).map(|at| self.0[at].clone()).collect())
    }

    /// All directories that files are installed into.
    pub(crate) fn install_targets(&self) -> Vec<Target> {
        self.0.iter().flat_map(|service| service.install.clone()).collect()
    }

    /// What the servers need to know to make this node's plan.
    pub(crate) fn declarations(&self) -> Vec<DeclaredService> {
        self.0.iter().map(|service| service.declaration.clone()).collect()
    }

    /// The services of these names, in declared order. A name that is no longer declared is skipped: there is
    /// nothing to run.
    pub(crate) fn named<'a>(&'a self, names: &[String]) -> Vec<&'a Service> {
        self.0.iter().filter(|service| names.contains(&service.name)).collect()
    }
}

impl Service {
    /// Whether a user without rights can make `health` fail, by changing their own home. Such a failure is never
    /// blamed on a commit, or that user could have the cluster revert another one's departure.
    pub(crate) fn health_depends_on_users(&self) -> bool {
        self.watch.as_ref().and_then(|watch| watch.health.as_deref()).is_some_and(super::recipe_steps::is_of_logins)
    }

    /// True if the service reads this path of the working copy.
    pub(crate) fn owns(&self, path: &str) -> bool {
        self.paths.is_match(path)
    }

    /// True if the service has steps after the exchange. They must run even if the agent is restarted in
    /// between.
    pub(crate) fn is_active(&self) -> bool {
        let starts_units = !self.units.is_empty() || !self.packages.is_empty();
        !self.reload.is_empty() || !self.verify.is_empty() || starts_units || !self.prerequisites.is_empty()
    }
}

impl Services {
    /// Compiles the document's patterns. Each one is valid, but together they may exceed what a matcher can
    /// hold. `own` has the keys that an entry of `install` sets itself, by the positions of its service and of the entry.
    pub(crate) fn from_document(
        document: &agent::Agent,
        own: impl Fn(usize, usize) -> OwnKeys,
    ) -> Result<Services, globset::Error> {
        let service = |(at, service)| Service::from_document(service, |entry| own(at, entry));
        document.services.iter().enumerate().map(service).collect::<Result<_, _>>().map(Services)
    }
}

impl Service {
    pub(crate) fn from_document(
        document: &agent::Service,
        own: impl Fn(usize) -> OwnKeys,
    ) -> Result<Service, globset::Error> {
        let mut paths = GlobSetBuilder::new();
        for pattern in &document.paths {
            paths.add(pattern.glob().clone());
        }
        let target = |(at, install): (usize, &agent::Install)| Target {
            service: document.name.clone(),
            install: install.clone(),
            own: own(at),
        };
        let explicit_modes: Vec<bool> = (0..document.install.len()).map(|at| own(at).mode).collect();
        Ok(Service {
            name: document.name.clone(),
            paths: paths.build()?,
            declaration: cluster_plan::declare(document, DeclaredBy::Machine, &explicit_modes),
            install: document.install.iter().enumerate().map(target).collect(),
            check: document.check.clone().unwrap_or_default(),
            reload: document.reload.clone().unwrap_or_default(),
            verify: document.verify.clone().unwrap_or_default(),
            watch: document.watch.clone(),
            stay_connected: document.stay_connected,
            runs_commands: document.runs_commands,
            settle: document.settle.get(),
            timeout: document.timeout.get(),
            debounce: document.debounce.get(),
            after: document.after.clone(),
            ..Service::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, patterns: &[&str]) -> Service {
        let document = agent::Service {
            name: name.into(),
            paths: patterns.iter().map(|pattern| pattern.parse().unwrap()).collect(),
            packages: Vec::new(),
            units: None,
            after: Vec::new(),
            prerequisites: Default::default(),
            on_removal: Default::default(),
            install: Vec::new(),
            check: None,
            reload: None,
            verify: None,
            watch: None,
            stay_connected: false,
            runs_commands: false,
            data: Vec::new(),
            settle: Default::default(),
            timeout: Default::default(),
            debounce: Default::default(),
        };
        Service::from_document(&document, |_| OwnKeys::default()).unwrap()
    }

    #[test]
    fn service_owns_the_paths_of_its_patterns() {
        let service = service("a", &["default/*.conf", "n1/a/**"]);
        assert!(service.owns("default/a.conf") && service.owns("n1/a/x/y"));
        assert!(!service.owns("default/deep/a.conf"));
    }
}
