//! Which file of the layers counts for each name in an installed directory, after `.files.toml`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use config_documents::{FileKind, Files, FilesError};
use config_templates::{EXTENSION, FILE_RULES, LayerFile};

use crate::scope::paths_below;
use crate::tree::{NodeTree, with_parents};
use crate::{Names, PlanError};

/// From this many names on, listing the whole directory is cheaper than looking each one up.
const MANY_NAMES: usize = 100;

/// The files of a directory, by their names on the node.
pub(crate) type Listing = Rc<BTreeMap<String, LayerFile>>;

/// Lists the directories of one tree. Consecutive nodes mostly have the same files, so the last listing of each
/// directory is kept.
#[derive(Default)]
pub(crate) struct Listings {
    last: RefCell<HashMap<String, Known>>,
    /// Whether a directory of a group or a node has any file.
    existing: RefCell<HashMap<String, bool>>,
}

struct Known {
    layers: Vec<String>,
    names: Names,
    listing: Listing,
}

impl Listings {
    /// Returns the files with these names, and those that lie above or below one of them.
    pub(crate) fn list(&self, tree: &NodeTree<'_>, from: &str, names: &Names) -> Result<Listing, PlanError> {
        // Rules can give each node other files.
        if tree.renderer().has_file_rules(from)? {
            let mut ruled = tree.renderer().ruled_names(from)?;
            ruled.push(FILE_RULES.to_owned());
            return list(tree, from, names, &ruled);
        }
        let layers = self.layers_with(tree, from)?;
        if let Some(known) = self.last.borrow().get(from)
            && known.layers == layers
            && known.names == *names
        {
            return Ok(Rc::clone(&known.listing));
        }
        let listing = list(tree, from, names, &[])?;
        let known = Known { layers, names: names.clone(), listing: Rc::clone(&listing) };
        self.last.borrow_mut().insert(from.to_owned(), known);
        Ok(listing)
    }

    /// Returns the layers of the node's groups and of the node that have a directory. All nodes share the other layers.
    fn layers_with(&self, tree: &NodeTree<'_>, from: &str) -> Result<Vec<String>, FilesError> {
        let mut layers = Vec::new();
        for layer in tree.layers.directories() {
            if is_shared(layer) || self.exists(tree.files, &format!("{layer}/{from}"))? {
                layers.push(layer.clone());
            }
        }
        Ok(layers)
    }

    /// Whether a directory of the tree has any file.
    pub(crate) fn exists(&self, files: &dyn Files, directory: &str) -> Result<bool, FilesError> {
        if let Some(known) = self.existing.borrow().get(directory) {
            return Ok(*known);
        }
        let exists = !files.list(directory)?.is_empty();
        self.existing.borrow_mut().insert(directory.to_owned(), exists);
        Ok(exists)
    }
}

/// Whether all nodes have a layer.
pub(crate) fn is_shared(layer: &str) -> bool {
    layer == "default" || layer == ec_wire::GLOBAL
}

/// `ruled` are the names that `.files.toml` needs to give its results.
fn list(tree: &NodeTree<'_>, from: &str, names: &Names, ruled: &[String]) -> Result<Listing, PlanError> {
    let Names::Only(names) = names else { return tree.evaluate(|renderer| renderer.install_set(from)).map(Rc::new) };
    let few = Few { files: tree.files, names, ruled };
    let files = if names.len() < MANY_NAMES { &few } else { tree.files };
    let mut set = tree.evaluate(|renderer| renderer.install_set_among(files, from))?;
    set.retain(|name, _| is_related(name, names));
    Ok(Rc::new(set))
}

/// Whether a name is one of `names`, or lies above or below one.
fn is_related(name: &str, names: &BTreeSet<String>) -> bool {
    with_parents(name).any(|outer| names.contains(outer)) || paths_below(names, name).next().is_some()
}

/// A tree whose directories seem to have only some names, and what could collide with these.
struct Few<'a> {
    files: &'a dyn Files,
    names: &'a BTreeSet<String>,
    ruled: &'a [String],
}

impl Files for Few<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.files.read(path)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.files.kind(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let mut found = BTreeSet::new();
        let mut candidates: BTreeSet<&str> = self.ruled.iter().map(String::as_str).collect();
        for name in self.names {
            found.extend(self.files.list(&format!("{directory}/{name}"))?);
            candidates.extend(with_parents(name));
        }
        for name in candidates {
            for path in [format!("{directory}/{name}"), format!("{directory}/{name}{EXTENSION}")] {
                if self.files.kind(&path)?.is_some() {
                    found.insert(path);
                }
            }
        }
        Ok(found.into_iter().collect())
    }
}
