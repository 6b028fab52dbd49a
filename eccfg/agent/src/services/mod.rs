//! How the commands of services run, and how services are watched.

pub(super) mod command;
pub(super) mod health;
pub mod isolate;
pub(super) mod leftover;
pub(super) mod running;
pub(super) mod systemd;
pub(super) mod turns;
pub(super) mod verify;

use cluster_api::spec::{DeclaredBy, DeclaredService};
use cluster_documents::schema::agent;
use cluster_documents::schema::prerequisites::OnRemoval;
use cluster_documents::services::Entry;
use eccfg_agent_core::{InstallEntry, OwnKeys, Service};

use self::systemd::UnitCommand;
use crate::recipe_steps::is_of_logins;

/// Returns a service of `agent.toml`. `own` has the keys that an entry of `install` sets itself, by its position.
pub(crate) fn local_service(document: &agent::Service, own: impl Fn(usize) -> OwnKeys) -> Service {
    let explicit_modes: Vec<bool> = (0..document.install.len()).map(|at| own(at).mode).collect();
    service_of(document, cluster_plan::declare(document, DeclaredBy::Machine, &explicit_modes), own)
}

/// Returns a service of `services.toml`, as a plan has it.
pub(crate) fn service_of_entry(Entry { service: document, written }: &Entry, declaration: DeclaredService) -> Service {
    let own = |at: usize| match written.install.iter().flatten().nth(at) {
        Some(entry) => OwnKeys { mode: entry.mode.is_some(), owner: entry.owner.is_some() },
        None => OwnKeys::default(),
    };
    let service = service_of(document, declaration, own);
    let is_of_user = service.reload.iter().any(|word| word == "--user");
    let reloaded = if is_of_user { Vec::new() } else { service.reloaded_units.clone() };
    Service {
        packages: document.packages.clone(),
        units: document.units.clone().unwrap_or(reloaded),
        prerequisites: document.prerequisites.clone(),
        retires: document.on_removal == OnRemoval::Retire,
        ..service
    }
}

fn service_of(document: &agent::Service, declaration: DeclaredService, own: impl Fn(usize) -> OwnKeys) -> Service {
    let name = &document.name;
    let entry = |(at, install): (usize, &agent::Install)| InstallEntry {
        service: name.clone(),
        install: install.clone(),
        own: own(at),
    };
    let reload = document.reload.clone().unwrap_or_default();
    let health = document.watch.as_ref().and_then(|watch| watch.health.as_deref());
    Service {
        name: name.clone(),
        declaration,
        paths: document.paths.clone(),
        install: document.install.iter().enumerate().map(entry).collect(),
        check: document.check.clone().unwrap_or_default(),
        reloaded_units: UnitCommand::for_watching(&reload).map(|command| command.units).unwrap_or_default(),
        reload,
        verify: document.verify.clone().unwrap_or_default(),
        watch: document.watch.clone(),
        health_depends_on_users: health.is_some_and(is_of_logins),
        stay_connected: document.stay_connected,
        settle: document.settle.get(),
        timeout: document.timeout.get(),
        debounce: document.debounce.get(),
        after: document.after.clone(),
        ..Service::default()
    }
}
