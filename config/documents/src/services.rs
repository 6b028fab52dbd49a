//! `services.toml`: the services that a repository declares for managed nodes, with the keys of `agent.toml`.
//!
//! It is no [`DocumentKind`](super::DocumentKind), because repositories from before cluster version 3 may have files of
//! this name that belong to other programs.

mod command_sources;
pub mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ec_wire::units::HumanDuration;
use serde::Deserialize;

use self::command_sources::CommandSources;
use super::recipes::{self, Recipes};
use super::schema::agent::{self, Agent, RawService, Service};
use super::schema::cluster::Cluster;
use super::schema::{self, Checker, Context};
use super::{ConfError, Document, Effective, Files, Item, KeyPath, Location, Mistake, Mistakes, Position};
use super::{SearchPath, Table, Value, decode, effective};

/// Its name in a layer.
pub const FILE: &str = "services.toml";
/// The directory of a layer that has the repository's own recipes.
pub const RECIPES: &str = ".recipes";
/// An upgrade of all packages takes minutes, and is harmed by an early end.
const MAINTENANCE_TIMEOUT: HumanDuration = HumanDuration::from_secs(3600);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    /// [`variables`] reads it from each layer.
    #[serde(rename = "variables")]
    _variables: Option<bool>,
    service: Option<BTreeMap<String, RawService>>,
    metrics: Option<Metrics>,
    maintenance: Option<RawMaintenance>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMaintenance {
    run: Option<Vec<String>>,
    timeout: Option<HumanDuration>,
}

/// What `eccfg node maintain` runs on a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MaintenanceCommand {
    pub run: Vec<String>,
    pub timeout: HumanDuration,
}

/// Where the programs without a port of their own serve `/metrics`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metrics {
    pub agent: Option<SocketAddr>,
    pub duravip: Option<SocketAddr>,
}

/// The effective document of a node, completed by recipes.
#[derive(Debug, Clone, Default)]
pub struct NodeServices {
    pub entries: BTreeMap<String, Entry>,
    pub metrics: Metrics,
    pub maintenance: Option<MaintenanceCommand>,
    /// By service. They are no part of an [`Entry`], because a declaration that moves to another file stays the same.
    sources: BTreeMap<String, CommandSources>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub service: Service,
    /// Without the keys of its recipe.
    pub written: RawService,
}

/// Whether a file of a layer declares services: the document, or a recipe.
pub fn is_source(name_in_layer: &str) -> bool {
    name_in_layer == FILE || recipe_name(name_in_layer).is_some()
}

fn recipe_name(name_in_layer: &str) -> Option<&str> {
    name_in_layer.strip_prefix(RECIPES)?.strip_circumfix('/', ".toml").filter(|name| !name.contains('/'))
}

/// The paths of the files that declare services in one layer.
pub fn sources_in(files: &dyn Files, layer: &str) -> Result<Vec<String>, ConfError> {
    let mut paths = files.list(&format!("{layer}/{RECIPES}"))?;
    paths.retain(|path| is_source(&path[layer.len() + 1..]));
    let document = format!("{layer}/{FILE}");
    if files.kind(&document)?.is_some() {
        paths.push(document);
    }
    Ok(paths)
}

/// Validates one such file by itself. `path` is that in a working copy.
pub fn check_source(path: &str, data: &[u8]) -> Result<(), Mistakes> {
    let mut document = Document::parse(path, data)?;
    let anchor = Location { file: document.file.clone(), at: Position::START };
    if path.split_once('/').is_some_and(|(_, name)| name == FILE) {
        variables::remove_templates(&mut document.root);
        return decode::check_layer::<Raw>(&document.root, &anchor).into_result(());
    }
    let mut mistakes = Mistakes::new();
    if let Some(Value::Table(systems)) = document.root.entries.shift_remove("on").map(|item| item.value) {
        for system in systems.entries.values() {
            if let Value::Table(keys) = &system.value {
                mistakes.extend(decode::check_layer::<RawService>(keys, &anchor));
            }
        }
    }
    mistakes.extend(decode::check_layer::<RawService>(&document.root, &anchor));
    mistakes.into_result(())
}

impl NodeServices {
    /// `systems` are the names of the node's operating system, for which recipes have keys of their own. Only a plan
    /// renders the strings of a file with `variables = true`.
    pub fn load(files: &dyn Files, layers: &SearchPath, systems: &[String]) -> Result<Self, ConfError> {
        Self::resolve(&effective::document(files, layers, FILE)?, files, layers, systems)
    }

    /// The same for a merged document. The layers have its recipes.
    pub fn resolve(
        merged: &Effective,
        files: &dyn Files,
        layers: &SearchPath,
        systems: &[String],
    ) -> Result<Self, ConfError> {
        let raw: Raw = merged.decode()?;
        let written = raw.service.unwrap_or_default();
        let mut document = as_agent_toml(merged, &written)?;
        recipes::complete_for(&mut document, &recipes_of(files, layers)?, systems)?;
        let sources = written.keys().cloned().zip(CommandSources::of_services(&document)).collect();
        let cluster = Cluster::default();
        let context = Context { cluster: &cluster, subcluster: "default", node: None };
        let resolved = schema::resolve::<Agent>(&Effective::from_document(document), &context);
        let agent = resolved.map_err(|mistakes| with_names(mistakes, &written))?;
        let pairs = written.into_iter().zip(agent.services);
        let entries = pairs.map(|((name, written), service)| (name, Entry { service, written })).collect();
        let maintenance = raw.maintenance.map(|raw| resolve_maintenance(raw, merged)).transpose()?;
        Ok(Self { entries, metrics: raw.metrics.unwrap_or_default(), maintenance, sources })
    }

    /// Returns the files that declare a command of a service. Running the command needs `control` over them.
    pub fn sources_of(&self, service: &str, command: &str) -> Vec<String> {
        self.sources.get(service).map(|sources| sources.of(command)).unwrap_or_default()
    }

    /// The services that only one of the two has, or that differ in any key. The other tables are named by the document.
    pub fn differing(&self, other: &Self) -> BTreeSet<String> {
        let names = self.entries.keys().chain(other.entries.keys());
        let differing = names.filter(|name| self.entries.get(*name) != other.entries.get(*name)).cloned();
        let has_other_tables = self.metrics != other.metrics || self.maintenance != other.maintenance;
        differing.chain(has_other_tables.then(|| FILE.to_owned())).collect()
    }
}

fn resolve_maintenance(raw: RawMaintenance, merged: &Effective) -> Result<MaintenanceCommand, Mistakes> {
    let path = KeyPath::keys(["maintenance"]);
    let mut check = Checker::new(merged);
    if raw.run.is_none() {
        check.missing(&path, "run");
    }
    agent::check_argv(raw.run.as_deref(), &path.key("run"), &mut check);
    let timeout = raw.timeout.unwrap_or(MAINTENANCE_TIMEOUT);
    if timeout.get().as_secs() == 0 {
        check.refuse(&path.key("timeout"), "timeout must be at least 1s");
    }
    check.finish().into_result(MaintenanceCommand { run: raw.run.unwrap_or_default(), timeout })
}

/// The services as an array in the order of their names. Values keep their locations.
fn as_agent_toml(merged: &Effective, written: &BTreeMap<String, RawService>) -> Result<Document, Mistakes> {
    let all = KeyPath::keys(["service"]);
    let mut services = Vec::new();
    for (name, raw) in written {
        if raw.name.is_some() {
            return Err(merged.mistake(&all.key(name).key("name"), "a service has the name of its table").into());
        }
        let mut service = merged.get(&all.key(name)).expect("it was decoded from there").clone();
        let named = Item { value: Value::String(name.clone()), ..service.clone() };
        if let Value::Table(keys) = &mut service.value {
            keys.entries.insert("name".into(), named);
        }
        services.push(service);
    }
    let mut root = Table::default();
    if let Some(item) = merged.get(&all) {
        root.entries.insert("service".into(), Item { value: Value::Array(services), ..item.clone() });
    }
    Ok(Document { file: FILE.into(), root })
}

/// Replaces `service[2]` in the keys of mistakes by what the user has written.
fn with_names(mistakes: Mistakes, written: &BTreeMap<String, RawService>) -> Mistakes {
    let all = KeyPath::keys(["service"]);
    let mut mistakes: Vec<Mistake> = mistakes.into_iter().collect();
    for (index, name) in written.keys().enumerate() {
        for mistake in &mut mistakes {
            if let Some(rest) = mistake.key.strip_prefix(&all.index(index).to_string()) {
                mistake.key = format!("{}{rest}", all.key(name));
            }
        }
    }
    mistakes.into()
}

/// The recipes of the program and of these layers. The most specific file of a name counts as a whole.
pub fn recipes_of(files: &dyn Files, layers: &SearchPath) -> Result<Recipes, ConfError> {
    let mut own = Vec::new();
    for layer in layers.directories() {
        for path in files.list(&format!("{layer}/{RECIPES}"))? {
            if let Some(name) = recipe_name(&path[layer.len() + 1..])
                && let Some(data) = files.read(&path)?
            {
                own.push(recipes::Recipe { name: name.to_owned(), file: Some(path.as_str().into()), data });
            }
        }
    }
    Ok(Recipes::of_repository(own))
}
