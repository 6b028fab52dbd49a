//! Recipes: the keys of a service of `agent.toml` for programs that many machines run. `use = "nginx"` gives
//! the service every key of the recipe that it does not set itself.
//!
//! A recipe is one TOML file with these keys. Those in this directory are part of the program; a machine has
//! more in `recipes/` beside its `agent.toml`, and a file there replaces the recipe of the same name.
//! Distributions differ in paths and names, so a recipe may have tables `[on.SYSTEM]` with the keys that
//! differ there. The server knows the marks `runs_commands` of the program's own recipes without a node that uses
//! them.
//!
//! Invariants: `agent.toml` never uses a recipe of the repository, nor `services.toml` one of the machine. Values keep
//! the location that they were written at, so every error about them names the recipe's file and line.
//!
//! In its strings, `<service>` stands for the name of the service.
//!
//! Non-goals: other variables, conditions and recipes that use others. A service that needs them sets its own keys.

pub mod system;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::location::shortened;
use crate::{Document, Item, Location, Mistake, Mistakes, Table, Value, hint, layers};
use ec_wire::error::Chain;
use ec_wire::names;

/// The directory of a machine's own recipes, beside `agent.toml`.
pub const DIRECTORY: &str = "recipes";
/// The tables with what differs between systems.
const SYSTEMS: &str = "on";

/// The key of a service whose files can run commands: changing them needs the `control` permission.
const RUNS_COMMANDS: &str = "runs_commands";

/// Repositories had a directory `bin` before this recipe. It needs `control` only where a service installs it.
const SCRIPTS: &str = "scripts";

/// Stands for the name of the service that uses a recipe.
const SERVICE: &str = "<service>";

/// Names and texts, in the order of the names.
const BUILT_IN: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/recipes.rs"));

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recipe {
    pub name: String,
    /// `None` for one that is part of the program.
    pub file: Option<PathBuf>,
    /// As it was written.
    pub data: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read {}", path.display())]
pub struct RecipeError {
    path: PathBuf,
    source: io::Error,
}

/// The recipes that a machine has.
#[derive(Debug, Clone, Default)]
pub struct Recipes {
    /// `None`: only those of the program.
    directory: Option<PathBuf>,
    committed: Vec<Recipe>,
}

impl Recipes {
    /// `config` is the directory of `agent.toml`.
    pub fn of_machine(config: &Path) -> Self {
        Self { directory: Some(config.join(DIRECTORY)), ..Self::default() }
    }

    /// Of several with one name, the first counts.
    pub(crate) fn of_repository(committed: Vec<Recipe>) -> Self {
        Self { directory: None, committed }
    }

    /// The recipe of this name; `None` if there is none.
    pub fn find(&self, name: &str) -> Result<Option<Recipe>, RecipeError> {
        if names::item_name_error(name).is_some() {
            return Ok(None);
        }
        if let Some(directory) = &self.directory {
            let path = directory.join(format!("{name}.toml"));
            match std::fs::read(&path) {
                Ok(data) => return Ok(Some(Recipe { name: name.to_owned(), file: Some(path), data })),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(RecipeError { path, source }),
            }
        }
        if let Some(recipe) = self.committed.iter().find(|recipe| recipe.name == name) {
            return Ok(Some(recipe.clone()));
        }
        let built_in = BUILT_IN.iter().find(|(known, _)| *known == name);
        Ok(built_in.map(|(name, text)| Recipe { name: (*name).to_owned(), file: None, data: (*text).into() }))
    }

    /// The names of all recipes, in their order.
    pub fn names(&self) -> Result<Vec<String>, RecipeError> {
        let mut names: Vec<String> = BUILT_IN.iter().map(|(name, _)| (*name).to_owned()).collect();
        if let Some(directory) = &self.directory {
            let failed = |source| RecipeError { path: directory.clone(), source };
            match std::fs::read_dir(directory) {
                Ok(entries) => {
                    for entry in entries {
                        let file_name = entry.map_err(failed)?.file_name();
                        let name = file_name.to_str().and_then(|name| name.strip_suffix(".toml"));
                        names.extend(name.filter(|name| names::item_name_error(name).is_none()).map(str::to_owned));
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(failed(source)),
            }
        }
        names.extend(self.committed.iter().map(|recipe| recipe.name.clone()));
        names.sort();
        names.dedup();
        Ok(names)
    }
}

impl Recipe {
    /// The first line, if it is a comment: it says what the recipe is for.
    pub fn title(&self) -> String {
        let first = self.data.split(|byte| *byte == b'\n').next().unwrap_or_default();
        String::from_utf8_lossy(first).trim_start().strip_prefix('#').unwrap_or_default().trim().to_owned()
    }

    /// The keys for a system with these names, the most specific name first.
    fn keys(&self, systems: &[String]) -> Result<Table, Mistakes> {
        let file = match &self.file {
            Some(path) => path.display().to_string(),
            None => format!("recipe {}", self.name),
        };
        let mut root = Document::parse(&file, &self.data)?.root;
        let mut mistakes = Mistakes::new();
        if let Some(used) = root.entries.get("use") {
            mistakes.push(Mistake::at_location(&used.location(), "a recipe cannot use another one"));
        }
        let Some(item) = root.entries.shift_remove(SYSTEMS) else { return mistakes.into_result(root) };
        let location = item.location();
        let Value::Table(tables) = item.value else {
            mistakes.push(Mistake::at_location(&location, "expected tables such as [on.fedora]"));
            return Err(mistakes);
        };
        for system in systems.iter().rev() {
            match tables.entries.get(system).map(|item| (item.location(), &item.value)) {
                Some((_, Value::Table(table))) => layers::merge(&mut root, table),
                Some((location, _)) => mistakes.push(Mistake::at_location(&location, "expected a table")),
                None => {}
            }
        }
        layers::clear_unset(&mut root);
        mistakes.into_result(root)
    }
}

/// A recipe of the program whose files can run commands.
#[derive(Debug, Clone)]
pub struct Marked {
    pub name: &'static str,
    pub data: Vec<String>,
}

/// The directories of the layers that the marked recipes of the program install, except that of `scripts`.
pub fn directories_with_commands() -> &'static BTreeMap<String, Marked> {
    static DIRECTORIES: OnceLock<BTreeMap<String, Marked>> = OnceLock::new();
    DIRECTORIES.get_or_init(|| {
        let mut directories = BTreeMap::new();
        for (name, text) in BUILT_IN.iter().filter(|(name, _)| *name != SCRIPTS) {
            let Ok(Document { root, .. }) = Document::parse(name, text.as_bytes()) else { continue };
            if root.entries.get(RUNS_COMMANDS).is_some_and(|item| item.value == Value::Boolean(true)) {
                let marked = Marked { name, data: data_of(&root) };
                directories.extend(installed(&root).into_iter().map(|from| (from, marked.clone())));
            }
        }
        directories
    })
}

fn data_of(recipe: &Table) -> Vec<String> {
    let Some(Value::Array(items)) = recipe.entries.get("data").map(|item| &item.value) else { return Vec::new() };
    let text = |item: &Item| if let Value::String(text) = &item.value { Some(text.clone()) } else { None };
    items.iter().filter_map(text).collect()
}

/// What a recipe installs, on any system.
fn installed(table: &Table) -> Vec<String> {
    let mut found = Vec::new();
    for (key, item) in &table.entries {
        match &item.value {
            Value::Array(entries) if key == "install" => {
                found.extend(entries.iter().filter_map(table_of).filter_map(from_of));
            }
            Value::Table(inner) => found.extend(installed(inner)),
            _ => {}
        }
    }
    found
}

/// Adds the keys of the recipes that the services of an `agent.toml` use.
pub(crate) fn complete(document: &mut Document) -> Result<(), Mistakes> {
    // A document without a directory is none of a machine, but that of a test or of a text in memory.
    let directory = Path::new(&*document.file).parent().filter(|directory| !directory.is_empty());
    let recipes = directory.map(Recipes::of_machine).unwrap_or_default();
    complete_for(document, &recipes, &system::names())
}

pub(crate) fn complete_for(document: &mut Document, recipes: &Recipes, systems: &[String]) -> Result<(), Mistakes> {
    let mut mistakes = Mistakes::new();
    let services = document.root.entries.get_mut("service").map(|item| &mut item.value);
    let Some(Value::Array(services)) = services else { return Ok(()) };
    for service in services {
        let Value::Table(service) = &mut service.value else { continue };
        let Some(used) = service.entries.get("use").cloned() else { continue };
        // A value of another type is refused with all others.
        let Value::String(name) = &used.value else { continue };
        let at = used.value_location();
        match recipes.find(name) {
            Ok(Some(recipe)) => match recipe.keys(systems) {
                Ok(keys) => add_missing(service, keys, &recipe.name, &used),
                Err(more) => mistakes.extend(more),
            },
            Ok(None) => mistakes.push(unknown(name, recipes, &at)),
            Err(error) => mistakes.push(Mistake::at_location(&at, Chain(&error).to_string())),
        }
    }
    // Services may use the same recipe.
    mistakes.sorted().into_result(())
}

fn unknown(name: &str, recipes: &Recipes, at: &Location) -> Mistake {
    let names = recipes.names().unwrap_or_default();
    let near = hint::nearest(name, names.iter().map(String::as_str));
    let hint = match (near, &recipes.directory) {
        (Some(near), _) => format!("did you mean \"{near}\"?"),
        (None, Some(directory)) => {
            format!("`eccfg recipes` lists them; a new one is a file in {}", directory.display())
        }
        (None, None) => "`eccfg recipes` lists them".to_owned(),
    };
    Mistake::at_location(at, format!("there is no recipe \"{}\"", shortened(name))).with_hint(hint)
}

/// Adds what the service does not set, its name included. An entry of `install` that has the same `from` as
/// one of the recipe is completed by that one, so that a mode can be changed without repeating the rest.
fn add_missing(service: &mut Table, mut keys: Table, name: &str, used: &Item) {
    let own_name = match service.entries.get("name").map(|item| &item.value) {
        Some(Value::String(own)) => own.as_str(),
        _ => name,
    };
    for item in keys.entries.values_mut() {
        insert_name(&mut item.value, own_name);
    }
    if let (Some(own), Some(given)) = (service.entries.get_mut("install"), keys.entries.get("install"))
        && let (Value::Array(own), Value::Array(given)) = (&mut own.value, &given.value)
    {
        for entry in own {
            let Value::Table(entry) = &mut entry.value else { continue };
            let Some(from) = from_of(entry) else { continue };
            let same = given.iter().filter_map(table_of).find(|table| from_of(table).as_ref() == Some(&from));
            insert_missing(entry, same.cloned().unwrap_or_default());
        }
    }
    if let (Some(own), Some(given)) = (service.entries.get_mut("commands"), keys.entries.get("commands"))
        && let (Value::Table(own), Value::Table(given)) = (&mut own.value, &given.value)
    {
        add_commands(own, given);
    }
    insert_missing(service, keys);
    let name = Item { value: Value::String(name.to_owned()), ..used.clone() };
    service.entries.entry("name".to_owned()).or_insert(name);
}

/// A command with its own `run` replaces that of the recipe. Any other is completed by it.
fn add_commands(own: &mut Table, given: &Table) {
    for (name, command) in &given.entries {
        let written = own.entries.entry(name.clone()).or_insert_with(|| command.clone());
        if let (Value::Table(keys), Some(command)) = (&mut written.value, table_of(command))
            && !keys.entries.contains_key("run")
        {
            insert_missing(keys, command.clone());
        }
    }
}

fn insert_name(value: &mut Value, name: &str) {
    match value {
        Value::String(text) => *text = text.replace(SERVICE, name),
        Value::Array(items) => items.iter_mut().for_each(|item| insert_name(&mut item.value, name)),
        Value::Table(table) => table.entries.values_mut().for_each(|item| insert_name(&mut item.value, name)),
        _ => {}
    }
}

fn table_of(item: &Item) -> Option<&Table> {
    match &item.value {
        Value::Table(table) => Some(table),
        _ => None,
    }
}

fn from_of(entry: &Table) -> Option<String> {
    match &entry.entries.get("from")?.value {
        Value::String(from) => Some(from.trim_end_matches('/').to_owned()),
        _ => None,
    }
}

fn insert_missing(table: &mut Table, from: Table) {
    for (key, item) in from.entries {
        table.entries.entry(key).or_insert(item);
    }
}

#[cfg(test)]
mod tests;
