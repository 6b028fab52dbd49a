//! The part of a node's plan that changed paths can touch. A comparison reads only that part, so it costs what changes.
//!
//! Invariant: a file outside of the scope is the same before and after the change.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use config_templates::{FILE_RULES, RULES_FILE, rendered_name};
use ec_wire::spec::InstalledDirectory;

use crate::tree::{NodeTree, below, is_within, name_in_layer};
use crate::{PlanError, Service, blocks, generated};

/// Names in one directory of the layers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Names {
    All,
    Only(BTreeSet<String>),
}

/// The touched names, by directory of the layers. A directory without any is missing.
#[derive(Debug, Clone, Default)]
pub struct Scope(BTreeMap<String, Rc<Names>>);

impl Names {
    pub(crate) fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(name),
        }
    }
}

impl Scope {
    pub fn of(&self, from: &str) -> Option<&Names> {
        self.0.get(from).map(Rc::as_ref)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, from: &str, names: Rc<Names>) {
        let joined = match (self.of(from), &*names) {
            (_, Names::Only(new)) if new.is_empty() => return,
            (Some(Names::All), _) => return,
            (Some(Names::Only(known)), Names::Only(new)) => Rc::new(Names::Only(known | new)),
            _ => names,
        };
        self.0.insert(from.to_owned(), joined);
    }

    pub(crate) fn add_service(&mut self, service: &Service) {
        for from in service.declared.sources() {
            self.add(from, Rc::new(Names::All));
        }
        self.add(blocks::FROM, Rc::new(Names::Only(service.blocks().map(str::to_owned).collect())));
    }

    /// Adds the names that would be installed at a path which one of the services edits, or makes a link.
    pub(crate) fn add_declared_paths(&mut self, services: &[Rc<Service>]) {
        let declared = services.iter().filter_map(|service| service.declared_files());
        let paths: Vec<&str> = declared.flat_map(|declared| declared.paths()).collect();
        for directory in services.iter().flat_map(|service| &service.declared.directories) {
            let Some(destination) = &directory.destination else { continue };
            let names = paths.iter().filter_map(|path| below(path, &destination.to));
            self.add(&directory.from, Rc::new(Names::Only(names.map(str::to_owned).collect())));
        }
    }

    /// Adds the names with which the touched ones could collide on the machine.
    pub(crate) fn add_neighbours(&mut self, services: &[Rc<Service>]) {
        let directories: Vec<_> = services.iter().flat_map(|service| &service.declared.directories).collect();
        let touched = self.clone();
        for directory in &directories {
            let Some(names) = touched.of(&directory.from) else { continue };
            for other in directories.iter().filter(|other| *other != directory) {
                if let Some(neighbours) = neighbours(directory, names, other) {
                    self.add(&other.from, Rc::new(neighbours));
                }
            }
        }
    }
}

/// Returns the names of `other` that lie where these names of `directory` do. `None` if their places do not overlap.
fn neighbours(directory: &InstalledDirectory, names: &Names, other: &InstalledDirectory) -> Option<Names> {
    let own_to = &directory.destination.as_ref()?.to;
    let other_to = &other.destination.as_ref()?.to;
    if !is_within(own_to, other_to) && !is_within(other_to, own_to) {
        return None;
    }
    let Names::Only(names) = names else { return Some(Names::All) };
    let mut found = BTreeSet::new();
    for name in names {
        let path = format!("{own_to}/{name}");
        if is_within(other_to, &path) {
            return Some(Names::All);
        }
        found.extend(below(&path, other_to).map(str::to_owned));
    }
    Some(Names::Only(found))
}

/// Finds the names that changed paths touch on one node, as long as it has the same layers.
pub(crate) struct Touched<'t, 'a> {
    pub(crate) tree: &'t NodeTree<'a>,
    pub(crate) changed: &'t BTreeSet<String>,
    /// The paths of all templates that the node installs, if the caller knows them. That saves listing directories.
    pub(crate) templates: Option<&'t BTreeSet<String>>,
}

impl Touched<'_, '_> {
    pub(crate) fn in_directory(&self, from: &str) -> Names {
        // These few files depend on declarations, variables and secrets.
        if generated::is_directory(from) {
            return Names::All;
        }
        // Planning the whole directory reports the error.
        self.try_in_directory(from).unwrap_or(Names::All)
    }

    fn try_in_directory(&self, from: &str) -> Result<Names, PlanError> {
        let changed = self.tree.names_of(self.changed);
        let mut touched = BTreeSet::new();
        if changed.is_empty() {
            return Ok(Names::Only(touched));
        }
        let rules = format!("{from}/{FILE_RULES}");
        if self.changed.contains(RULES_FILE) || changed.contains(rules.as_str()) {
            return Ok(Names::All);
        }
        for name in changed.iter().filter_map(|name| below(name, from)) {
            // A link keeps the ending of a template.
            touched.insert(name.to_owned());
            touched.extend(rendered_name(name).map(str::to_owned));
        }
        for path in self.templates_in(from)? {
            let name = name_in_layer(&path).and_then(|name| rendered_name(below(name, from)?));
            if let Some(name) = name
                && !touched.contains(name)
                && self.tree.may_read(&path, &changed)
            {
                touched.insert(name.to_owned());
            }
        }
        if self.affects_file_rules(from, &changed, &touched)? {
            return Ok(Names::All);
        }
        Ok(Names::Only(touched))
    }

    fn templates_in(&self, from: &str) -> Result<Vec<String>, PlanError> {
        let Some(known) = self.templates else { return Ok(self.tree.renderer().templates_in(from)?) };
        let mut paths = Vec::new();
        for directory in self.tree.layers.layers_of(from) {
            paths.extend(paths_below(known, &directory).cloned());
        }
        Ok(paths)
    }

    /// Whether the rules of a `.files.toml` may give other results, or are about a touched file. Such a file can have
    /// any name on the node.
    fn affects_file_rules(
        &self,
        from: &str,
        changed: &BTreeSet<&str>,
        touched: &BTreeSet<String>,
    ) -> Result<bool, PlanError> {
        let renderer = self.tree.renderer();
        if !renderer.has_file_rules(from)? {
            return Ok(false);
        }
        for path in renderer.conf().layers(&format!("{from}/{FILE_RULES}"))? {
            if self.tree.may_read(&path, changed) {
                return Ok(true);
            }
        }
        Ok(renderer.ruled_names(from)?.iter().any(|name| touched.contains(name)))
    }
}

/// Returns those of some paths that lie below a directory.
pub(crate) fn paths_below<'p>(
    paths: &'p BTreeSet<String>,
    directory: &str,
) -> impl Iterator<Item = &'p String> + use<'p> {
    // `0` follows `/`.
    paths.range(format!("{directory}/")..format!("{directory}0"))
}
