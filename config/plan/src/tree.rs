//! A tree as one node sees it. Plans reach the renderer only through this file.

use std::cell::{Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use config_documents::{ConfError, FileKind, Files, SearchPath};
use config_templates::{EXTENSION, LayerFile, RULES_FILE, Renderer};

use crate::PlanError;

/// The files of a tree, and the renderer of one node.
pub(crate) struct NodeTree<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) layers: SearchPath,
    renderer: RefCell<Renderer<'a>>,
}

impl<'a> NodeTree<'a> {
    pub(crate) fn new(files: &'a dyn Files, renderer: Renderer<'a>) -> Rc<Self> {
        let layers = renderer.conf().search_path().clone();
        Rc::new(Self { files, layers, renderer: RefCell::new(renderer) })
    }

    /// Returns the renderer, for questions that evaluate no template.
    pub(crate) fn renderer(&self) -> Ref<'_, Renderer<'a>> {
        self.renderer.borrow()
    }

    /// Does work that evaluates templates, and tells the tree's mistakes from the troubles of this machine.
    pub(crate) fn evaluate<T>(
        &self,
        work: impl FnOnce(&mut Renderer<'a>) -> Result<T, ConfError>,
    ) -> Result<T, PlanError> {
        let mut renderer = self.renderer.borrow_mut();
        match work(&mut renderer) {
            Ok(value) => Ok(value),
            Err(error) if renderer.is_worth_retrying() => Err(PlanError::from(error).temporary()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns what these paths of the working copy are to the node: their names in its layers.
    pub(crate) fn names_of<'p>(&self, paths: &'p BTreeSet<String>) -> BTreeSet<&'p str> {
        self.renderer().changed_names(paths)
    }

    /// Whether a template, a `vars.yml` or a `.files.toml` may read one of these names. There are no false negatives.
    pub(crate) fn may_read(&self, path: &str, names: &BTreeSet<&str>) -> bool {
        // A file that cannot be scanned fails when it is rendered.
        self.renderer().may_read(path, names).unwrap_or(true)
    }

    /// Whether such a file may show the text of one of these paths. The file that switches the dialect has no text that
    /// a template could show.
    pub(crate) fn is_input(&self, path: &str, paths: &BTreeSet<String>) -> bool {
        let names = self.renderer().changed_names(paths.iter().filter(|path| *path != RULES_FILE));
        self.may_read(path, &names)
    }

    /// Returns those of `paths` that a template or a `.files.toml` may read.
    pub(crate) fn inputs_among(&self, reader: &str, paths: &BTreeSet<String>) -> Vec<String> {
        if !self.is_input(reader, paths) {
            return Vec::new();
        }
        paths.iter().filter(|path| self.is_input(reader, &BTreeSet::from([(*path).clone()]))).cloned().collect()
    }
}

/// Returns the rest of a path below a directory.
pub(crate) fn below<'p>(path: &'p str, directory: &str) -> Option<&'p str> {
    path.strip_prefix(directory)?.strip_prefix('/')
}

/// Whether a path is a directory or lies below it.
pub(crate) fn is_within(path: &str, directory: &str) -> bool {
    path == directory || below(path, directory).is_some()
}

/// Returns the path of a working copy without its layer: `nginx/a.conf` for `default/nginx/a.conf`.
pub(crate) fn name_in_layer(path: &str) -> Option<&str> {
    path.split_once('/').map(|(_, name)| name)
}

/// Returns a path and the directories above it, outermost first.
pub(crate) fn with_parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}

/// Returns the file or the template that the node's layers have for a name, before any rules.
pub(crate) fn most_specific(tree: &NodeTree<'_>, name: &str) -> Result<Option<LayerFile>, PlanError> {
    for layer in tree.layers.directories() {
        let template = format!("{layer}/{name}{EXTENSION}");
        if let Some(kind @ FileKind::File { .. }) = tree.files.kind(&template)? {
            return Ok(Some(LayerFile::new(template, kind)));
        }
        let plain = format!("{layer}/{name}");
        if let Some(kind) = tree.files.kind(&plain)? {
            return Ok(Some(LayerFile::new(plain, kind)));
        }
    }
    Ok(None)
}
