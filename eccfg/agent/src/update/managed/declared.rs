//! The services that one tree declares for this node.

use std::collections::BTreeSet;

use cluster_api::changes::WORKING_COPY;
use cluster_api::spec::DeclaredBy;
use cluster_documents::recipes::system;
use cluster_documents::schema::prerequisites::OnRemoval;
use cluster_documents::services::{Entry, FILE, NodeServices};
use cluster_documents::{ConfError, Files, Finding};
use cluster_plan::services::Catalog;

use crate::install::OwnKeys;
use crate::services::Service;
use crate::services::systemd::UnitCommand;

#[derive(Clone, Debug, Default)]
pub(super) struct Declared {
    pub(super) document: NodeServices,
    pub(super) services: Vec<Service>,
    /// The node's layers in each tree that a service comes from.
    pub(super) layers: BTreeSet<Vec<String>>,
    /// The paths of the document's layers, and of the recipes.
    pub(super) sources: Vec<String>,
}

impl Declared {
    pub(super) fn read(files: &dyn Files, node: &str) -> Result<Declared, ConfError> {
        let catalog = Catalog::new(files);
        let document = NodeServices::clone(&*catalog.services(node, &system::names())?);
        let layers = catalog.layers(node)?.directories().to_vec();
        let mut services = Vec::new();
        for entry in document.entries.values() {
            services.push(Service { is_idle: lacks_files(files, &layers, entry)?, ..service_of(entry)? });
        }
        Ok(Declared { document, services, layers: [layers].into(), sources: catalog.sources(node)? })
    }

    pub(super) fn get(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Replaces one service, or what belongs to the working copy, by that of another tree.
    pub(super) fn take_from(&mut self, other: &Self, name: &str) {
        if name == WORKING_COPY {
            self.document.metrics = other.document.metrics;
            self.document.maintenance.clone_from(&other.document.maintenance);
            return;
        }
        self.document.entries.remove(name);
        self.services.retain(|service| service.name != name);
        if let Some((entry, service)) = other.document.entries.get(name).zip(other.get(name)) {
            self.document.entries.insert(name.to_owned(), entry.clone());
            self.services.insert(self.services.partition_point(|one| one.name.as_str() < name), service.clone());
            self.layers.extend(other.layers.iter().cloned());
        }
    }

    /// The services that have other places, commands or prerequisites in another tree, or get their first or lose their last
    /// file. Keys such as `health` need no reload.
    pub(super) fn changed_plans(&self, other: &Declared) -> BTreeSet<String> {
        let plan = |declared: &Declared, name: &str| {
            let service = declared.get(name)?.clone();
            let lists = [service.check, service.reload, service.verify, service.packages, service.units];
            Some((lists, service.prerequisites, service.install, service.declaration.paths, service.is_idle))
        };
        let mut names: BTreeSet<String> =
            self.services.iter().chain(&other.services).map(|one| one.name.clone()).collect();
        names.retain(|name| plan(self, name) != plan(other, name));
        // One that has no file on either side has nothing to load.
        names.retain(|name| self.get(name).into_iter().chain(other.get(name)).any(|service| !service.is_idle));
        names
    }
}

fn service_of(Entry { service: document, written }: &Entry) -> Result<Service, ConfError> {
    let own = |at: usize| match written.install.iter().flatten().nth(at) {
        Some(entry) => OwnKeys { mode: entry.mode.is_some(), owner: entry.owner.is_some() },
        None => OwnKeys::default(),
    };
    let mut service = Service::from_document(document, own)
        .map_err(|error| ConfError::Refused(Finding::whole(FILE, error.to_string()).into()))?;
    service.declaration.origin = DeclaredBy::Repository;
    service.packages.clone_from(&document.packages);
    service.prerequisites.clone_from(&document.prerequisites);
    service.retires = document.on_removal == OnRemoval::Retire;
    let is_of_system = !service.reload.iter().any(|word| word == "--user");
    let reloaded = UnitCommand::for_watching(&service.reload).filter(|_| is_of_system).map(|command| command.units);
    service.units = document.units.clone().or(reloaded).unwrap_or_default();
    Ok(service)
}

/// Whether a service installs directories, and the layers have nothing in them.
fn lacks_files(files: &dyn Files, layers: &[String], entry: &Entry) -> Result<bool, ConfError> {
    let is_for_git = |path: &String| path.rsplit('/').next().is_some_and(|name| name.starts_with(".git"));
    for install in &entry.service.install {
        for layer in layers {
            if !files.list(&format!("{layer}/{}", install.from))?.iter().all(is_for_git) {
                return Ok(false);
            }
        }
    }
    Ok(!entry.service.install.is_empty() && entry.service.paths.is_empty())
}
