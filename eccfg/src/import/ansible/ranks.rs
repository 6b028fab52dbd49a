//! Which of a host's sources wins: by Ansible's precedence, and by the order of layers.
//!
//! Ansible ranks by the kind of source first, and by the group second. Layers know only groups. So a host's own layer
//! repeats each value on which the two disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use indexmap::IndexMap;
use minijinja::Value;

use super::Result;
use super::inventory::{ALL, Inventory};
use super::sources::{Loader, Source, Sources};
use super::values::Variables;

/// The sources of all groups and hosts.
pub(super) struct Ranks<'a> {
    groups: BTreeMap<&'a str, Owned>,
    hosts: BTreeMap<&'a str, Owned>,
}

/// The sources of one group or host.
struct Owned {
    inline: Rc<Source>,
    /// For each directory with `group_vars` and `host_vars`.
    files: Vec<Sources>,
}

/// The value of a variable that wins.
pub(super) struct Winner<'s> {
    pub value: &'s Value,
    pub source: &'s Source,
}

pub(super) type Winners<'s> = IndexMap<&'s str, Winner<'s>>;

impl<'a> Ranks<'a> {
    /// `directories` are those of the inventories, and then that of the playbooks.
    pub fn read(inventory: &'a Inventory, directories: &[&Path], loader: &mut Loader) -> Result<Self> {
        let mut ranks = Self { groups: BTreeMap::new(), hosts: BTreeMap::new() };
        for (name, group) in &inventory.groups {
            ranks.groups.insert(name, Owned::read("group_vars", name, &group.variables, directories, loader)?);
        }
        for (name, variables) in &inventory.hosts {
            ranks.hosts.insert(name, Owned::read("host_vars", name, variables, directories, loader)?);
        }
        Ok(ranks)
    }

    pub fn sources(&self) -> Vec<&Source> {
        self.groups.values().chain(self.hosts.values()).flat_map(Owned::sources).collect()
    }

    /// The names that any source sets.
    pub fn names(&self) -> BTreeSet<&str> {
        self.sources().into_iter().flat_map(|source| source.variables.keys()).map(String::as_str).collect()
    }

    pub fn has_sources(&self, group: &str) -> bool {
        self.groups[group].sources().any(|source| source.is_locked || !source.variables.is_empty())
    }

    /// The sources of a host in Ansible's order. `groups` is ranked, and lacks `all`.
    pub fn of_host(&self, host: &str, groups: &[&str]) -> Vec<&Source> {
        let all = &self.groups[ALL];
        let groups: Vec<&Owned> = groups.iter().map(|group| &self.groups[*group]).collect();
        let mut sources = vec![&all.inline];
        sources.extend(groups.iter().map(|group| &group.inline));
        sources.extend(all.files.iter().flatten());
        for directory in 0..all.files.len() {
            sources.extend(groups.iter().flat_map(|group| &group.files[directory]));
        }
        sources.into_iter().map(Rc::as_ref).chain(self.hosts[host].sources()).collect()
    }

    pub fn layer_of_group(&self, group: &str) -> Variables {
        let winners = winners(self.groups[group].sources());
        winners.into_iter().map(|(name, winner)| (name.to_owned(), winner.value.clone())).collect()
    }

    /// Returns those of a host's values that the layers of its groups would not give it.
    pub fn layer_of_host(&self, of_host: &Winners<'_>, groups: &[&str]) -> Variables {
        let inherited = winners([ALL].iter().chain(groups).flat_map(|group| self.groups[*group].sources()));
        let mut variables = Variables::new();
        for (name, winner) in of_host {
            if !inherited.get(name).is_some_and(|other| std::ptr::eq(other.source, winner.source)) {
                variables.insert((*name).to_owned(), winner.value.clone());
            }
        }
        variables
    }
}

impl Owned {
    fn read(kind: &str, name: &str, inline: &Variables, directories: &[&Path], loader: &mut Loader) -> Result<Self> {
        let mut files = Vec::new();
        for directory in directories {
            let path = |extension: &str| -> PathBuf { directory.join(format!("{kind}/{name}{extension}")) };
            files.push(loader.first_of(&["", ".yml", ".yaml", ".json"].map(path), name)?);
        }
        Ok(Self { inline: loader.inline(name, inline)?, files })
    }

    fn sources(&self) -> impl Iterator<Item = &Source> {
        [&self.inline].into_iter().chain(self.files.iter().flatten()).map(Rc::as_ref)
    }
}

/// The later source wins.
pub(super) fn winners<'s>(sources: impl IntoIterator<Item = &'s Source>) -> Winners<'s> {
    let mut winners = Winners::new();
    for source in sources {
        winners.extend(source.variables.iter().map(|(name, value)| (name.as_str(), Winner { value, source })));
    }
    winners
}
