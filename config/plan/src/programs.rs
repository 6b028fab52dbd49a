//! A directory belongs to its program, whichever service brings a file there.
//!
//! The directory of a program is the `install.to` of a built-in recipe that reloads something. A service whose first
//! entry installs to it stands for that program on its node. Another service with a file there is a *guest*. A change of
//! that file is a change of the program's service too, and needs the permissions that the program's own files need.
//!
//! Invariant: only declarations decide, so servers and agents agree about the services of `agent.toml` too.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use config_documents::recipes::Recipes;
use ec_wire::spec::DeclaredService;
use serde::Deserialize;

use crate::LayerPath;
use crate::tree::{below, is_within};

/// Recipes install to these, but they have the files of many programs.
const SHARED: [&str; 4] = ["/etc", "/etc/sysconfig", "/etc/systemd/system", "/etc/containers/systemd"];
/// In a recipe, this stands for the name of the service.
const SERVICE: &str = "<service>";

/// The directories of programs, on all systems.
static DIRECTORIES: LazyLock<Vec<RecipeDirectory>> = LazyLock::new(read_recipes);

/// Returns the name that a guest's file would have among the program's own files. `None` if the path of the machine lies
/// in no directory of that program.
pub fn name_in_program(program: &DeclaredService, guest: &DeclaredService, path: &str) -> Option<LayerPath> {
    let directory = directories(program).find(|one| is_within(path, one.to) && is_guest(guest, program, one.to))?;
    let name = below(path, directory.to).unwrap_or_default();
    Some(LayerPath { from: directory.from.to_owned(), name: name.to_owned() })
}

/// Whether a service stands for a program.
pub(crate) fn is_program(service: &DeclaredService) -> bool {
    directories(service).next().is_some()
}

/// Whether the entries of a service's `install` can bring a file into a directory of a program.
pub(crate) fn may_be_guest(guest: &DeclaredService, program: &DeclaredService) -> bool {
    for directory in directories(program).filter(|one| is_guest(guest, program, one.to)) {
        if installed(guest).any(|one| is_within(one.to, directory.to) || is_within(directory.to, one.to)) {
            return true;
        }
    }
    false
}

/// An entry of a service's `install`.
#[derive(Clone, Copy)]
pub(crate) struct Directory<'s> {
    pub(crate) from: &'s str,
    pub(crate) to: &'s str,
}

/// Returns the entries of a service whose destinations are known.
pub(crate) fn installed(service: &DeclaredService) -> impl Iterator<Item = Directory<'_>> {
    let entries = service.directories.iter();
    entries.filter_map(|entry| Some(Directory { from: &entry.from, to: &entry.destination.as_ref()?.to }))
}

/// Returns the directories of programs that a service installs to. A further entry, such as an application's
/// file for `/etc/sysctl.d`, counts only if it is a recipe's.
fn directories(service: &DeclaredService) -> impl Iterator<Item = Directory<'_>> {
    let first = installed(service)
        .take(1)
        .filter(|one| DIRECTORIES.iter().any(|known| known.to == one.to) || is_of_recipe(service, *one));
    first.chain(installed(service).skip(1).filter(|one| is_of_recipe(service, *one)))
}

/// A service that installs the directory as the recipe does has the program's own files.
fn is_guest(service: &DeclaredService, program: &DeclaredService, to: &str) -> bool {
    service.name != program.name && !installed(service).any(|one| one.to == to && is_of_recipe(service, one))
}

fn is_of_recipe(service: &DeclaredService, directory: Directory<'_>) -> bool {
    let name = &service.name;
    DIRECTORIES.iter().any(|known| fits(&known.to, name, directory.to) && fits(&known.from, name, directory.from))
}

/// Whether a string of a recipe becomes this text in the service with this name.
fn fits(pattern: &str, service: &str, text: &str) -> bool {
    match pattern.split_once(SERVICE) {
        Some((start, end)) => text.strip_circumfix(start, end) == Some(service),
        None => pattern == text,
    }
}

/// The keys of a recipe that name its directories.
#[derive(Deserialize)]
struct RecipeKeys {
    #[serde(default)]
    install: Vec<RecipeDirectory>,
    reload: Option<Vec<String>>,
    #[serde(default)]
    on: BTreeMap<String, RecipeKeys>,
}

#[derive(Deserialize)]
struct RecipeDirectory {
    from: String,
    to: String,
}

fn read_recipes() -> Vec<RecipeDirectory> {
    let recipes = Recipes::default();
    let mut directories = Vec::new();
    for name in recipes.names().expect("built-in recipes are not read from a disk") {
        let recipe = recipes.find(&name).ok().flatten().expect("the recipe was just listed");
        let keys: RecipeKeys = toml::from_str(&String::from_utf8_lossy(&recipe.data)).expect("it is built in");
        if keys.reload.is_some() {
            directories.extend(keys.install);
            directories.extend(keys.on.into_values().flat_map(|system| system.install));
        }
    }
    directories.retain(|directory| !SHARED.contains(&directory.to.as_str()));
    directories
}
