//! How the commands of services run, and how services are watched.

pub(super) mod command;
pub(super) mod crashes;
pub(super) mod health;
pub mod isolate;
pub(super) mod leftover;
pub(super) mod proofs;
pub(super) mod running;
pub(super) mod turns;
pub(super) mod verify;

use std::time::Duration;

use agent_core::Prover;
use agent_core::{InstallEntry, OwnKeys, Service, ServiceRecipe};
use config_documents::schema::agent;
use config_documents::schema::prerequisites::OnRemoval;
use config_documents::services::Entry;
use config_plan::reload::{UnitReload, managed_units, recipe_of};
use ec_wire::spec::DeclaredService;

use crate::downloads;
use crate::install::declared_entry;

/// Returns a service of `services.toml`, as a plan has it.
pub(crate) fn service_of_entry(Entry { service: document, written }: &Entry, declaration: DeclaredService) -> Service {
    let own = |at: usize| match written.install.iter().flatten().nth(at) {
        Some(entry) => OwnKeys { mode: entry.mode.is_some(), owner: entry.owner.is_some() },
        None => OwnKeys::default(),
    };
    let mut service = service_of(document, declaration, written.r#use.as_deref(), own);
    let mut declared_files = document.declared_files.clone();
    for download in &document.prerequisites.fetch {
        declared_files.links.insert(download.to.clone(), downloads::target(download).display().to_string());
    }
    service.install.extend(declared_files.paths().into_iter().map(|path| declared_entry(&document.name, path)));
    Service {
        declared_files,
        packages: document.packages.clone(),
        units: managed_units(document.units.as_deref(), &service.reload),
        prerequisites: document.prerequisites.clone(),
        has_default_directories: written.directories.is_none() && written.r#use.as_deref() == Some("application"),
        retires: document.on_removal == OnRemoval::Retire,
        ..service
    }
}

/// `used` is the service's key `use`. `own` has the keys that an entry of `install` sets itself, by its position.
pub(crate) fn service_of(
    document: &agent::Service,
    declaration: DeclaredService,
    used: Option<&str>,
    own: impl Fn(usize) -> OwnKeys,
) -> Service {
    let name = &document.name;
    let entry = |(at, install): (usize, &agent::Install)| InstallEntry {
        service: name.clone(),
        install: install.clone(),
        own: own(at),
    };
    let reload = document.reload.clone().unwrap_or_default();
    let health = document.watch.as_ref().and_then(|watch| watch.health.as_deref());
    let unit_reload = UnitReload::parse(&reload);
    let reloading_recipe = recipe_in(&reload);
    let prover = prover(document, reloading_recipe.as_ref(), unit_reload.as_ref(), used);
    let probing_recipe = health.and_then(recipe_in);
    let spool_recipe = probing_recipe.iter().chain(&reloading_recipe).find(|recipe| recipe.properties.has_spool);
    Service {
        name: name.clone(),
        declaration,
        paths: document.paths.clone(),
        install: document.install.iter().enumerate().map(entry).collect(),
        check: document.check.clone().unwrap_or_default(),
        reloaded_units: unit_reload.iter().flat_map(|command| command.units.clone()).collect(),
        unit_reload,
        spool_recipe: document.watch.as_ref().and(spool_recipe).map(|recipe| recipe.name.clone()),
        reloading_recipe,
        reload,
        verify: document.verify.clone().unwrap_or_default(),
        watch: document.watch.clone(),
        health_depends_on_users: probing_recipe.is_some_and(|recipe| recipe.properties.health_depends_on_users),
        prover,
        stay_connected: document.stay_connected,
        settle: document.settle.get(),
        reload_settle: reload_settle(document),
        timeout: document.timeout.get(),
        debounce: document.debounce.get(),
        after: document.after.clone(),
        ..Service::default()
    }
}

/// No time has to pass if `verify` can tell the old processes from the new ones, unless the user has asked for it.
fn reload_settle(document: &agent::Service) -> Duration {
    let verifying = document.verify.as_deref().and_then(recipe_in);
    let is_proven = verifying.is_some_and(|recipe| recipe.properties.verifies_reload);
    if is_proven && document.settle == agent::DEFAULT_SETTLE { verify::NO_SETTLE } else { document.settle.get() }
}

/// Returns the built-in recipe whose step a command is.
fn recipe_in(command: &[String]) -> Option<ServiceRecipe> {
    let name = recipe_of(command)?;
    let properties = agent_recipes::find(name).map(|recipe| recipe.properties()).unwrap_or_default();
    Some(ServiceRecipe { name: name.to_owned(), properties })
}

/// The proof of a recipe also applies if the service has its own `verify`, as long as it reloads that program.
fn prover(
    document: &agent::Service,
    reloading: Option<&ServiceRecipe>,
    unit_reload: Option<&UnitReload>,
    used: Option<&str>,
) -> Option<Prover> {
    let stepping = reloading.map(|recipe| recipe.name.as_str()).or_else(|| recipe_of(document.verify.as_deref()?));
    let units = unit_reload.filter(|reload| !reload.is_for_user()).map_or(&[][..], |reload| &reload.units);
    let recipe = stepping.or(used.filter(|used| units.iter().any(|unit| unit.trim_end_matches(".service") == *used)))?;
    // The proof of units applies to all services.
    agent_recipes::prover(recipe).filter(|prover| *prover != Prover::Units)
}
