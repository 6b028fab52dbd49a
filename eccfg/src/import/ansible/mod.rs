//! Turns an Ansible inventory, its `group_vars` and `host_vars`, and the variables of roles into layers.
//!
//! Invariants:
//! * Each host gets the values that ansible-core 2.18 gives it from these sources.
//! * Whatever may change a value and is not understood is named, in a note or an error.
//! * No document and no note has a value from a vault.
//!
//! Non-goals: plays, tasks, templates, and dynamic inventories.

mod config;
mod files;
mod ini;
mod inventory;
mod layers;
mod literal;
mod magic;
mod patterns;
mod plays;
mod ranks;
mod roles;
mod sources;
mod uses;
mod values;
mod vault;
mod verify;

use std::path::{Path, PathBuf};

use config_documents::Mistake;

use self::config::Config;
use self::files::refused;
use self::inventory::Inventory;
pub use self::layers::Layers;
use self::plays::Plays;
use self::ranks::Ranks;
use self::sources::Loader;
use self::vault::Vaults;
pub use self::verify::Listing;
use crate::environment::Environment;

type Result<T> = std::result::Result<T, Box<Mistake>>;

/// What to import. All paths are absolute.
pub struct Project {
    /// The directory of `ansible.cfg` and the playbooks.
    pub directory: PathBuf,
    /// A file or a directory. Without it, the inventory is that of `ansible.cfg`, or has a usual name.
    pub inventory: Option<PathBuf>,
    pub vault_password_file: Option<PathBuf>,
    pub environment: Environment,
}

pub fn import(project: &Project) -> Result<Layers> {
    let mut notes = Vec::new();
    let config = Config::read(project, &mut notes)?;
    let inventory = Inventory::read(&config.inventories, &mut notes)?;
    if inventory.hosts.is_empty() {
        return Err(refused(&config.inventories[0], "the inventory has no hosts"));
    }

    let mut loader = Loader::new(Vaults::new(project.vault_password_file.clone()));
    let mut directories: Vec<&Path> = config.inventories.iter().map(|path| files::directory_of(path)).collect();
    directories.push(&project.directory);
    let ranks = Ranks::read(&inventory, &directories, &mut loader)?;
    let roles = roles::read(&config.role_paths, &mut loader)?;
    let plays = Plays::scan(&project.directory, &directories, &roles)?;

    let unread: Vec<&PathBuf> = plays.vaults.iter().filter(|path| !loader.has_read(path)).collect();
    let (vaults, of_files) = loader.finish();
    notes.extend(of_files);
    notes.extend(roles::notes(&roles, &ranks.names()));
    notes.extend(plays.notes());
    for name in ["ansible_ssh_port", "ansible_ssh_user"].into_iter().filter(|name| ranks.names().contains(name)) {
        notes.push(format!("Ansible derives {} from {name}, and templates here do not", name.replace("_ssh", "")));
    }
    let read = layers::Input { inventory: &inventory, ranks: &ranks, roles: &roles, plays: &plays };
    notes.extend(uses::notes(&read));
    let mut layers = Layers::new(&read, config.inventories, vaults.into_secrets(), notes)?;
    layers.doubts.extend(unread.iter().map(|path| {
        format!(
            "{} is a vault that only a play or a task loads, so any value that it replaces is wrong",
            path.display()
        )
    }));
    Ok(layers)
}
