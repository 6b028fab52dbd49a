//! The services that a tree declares for managed nodes.
//!
//! A report only says that a machine is managed, which system it has, and which names its own `agent.toml` has taken.

pub mod accepted;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use config_documents::services::variables::{Rendered, Written};
use config_documents::services::{NodeServices, sources_in};
use config_documents::{ConfError, Effective, Files, SearchPath};
use config_templates::{RULES_FILE, Renderer, VARIABLES, YAML_VARIABLES, facts};

use crate::tree::{NodeTree, name_in_layer};
use crate::{CLUSTER_FILE, PlanError};

/// Answers for the nodes of one tree. Nodes with the same sources and the same values of their variables cost as much as
/// one, and nodes that are not managed cost nothing.
pub struct Catalog<'a> {
    files: &'a dyn Files,
    /// `None` if `cluster.toml` cannot be used.
    renderer: Option<Renderer<'a>>,
    /// By layer.
    sources: RefCell<HashMap<String, Vec<String>>>,
    /// By sources.
    written: RefCell<HashMap<Vec<String>, Rc<Written>>>,
    loaded: RefCell<HashMap<Key, Rc<NodeServices>>>,
}

/// All that the services of a node depend on.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    sources: Vec<String>,
    systems: Vec<String>,
    results: Rc<[Rendered]>,
}

impl<'a> Catalog<'a> {
    pub fn new(files: &'a dyn Files) -> Self {
        Self::with(files, Renderer::new(files, "", None).ok())
    }

    pub(crate) fn with(files: &'a dyn Files, renderer: Option<Renderer<'a>>) -> Self {
        Self { files, renderer, sources: RefCell::default(), written: RefCell::default(), loaded: RefCell::default() }
    }

    pub fn layers(&self, node: &str) -> Result<SearchPath, ConfError> {
        Ok(self.tree(node)?.layers.clone())
    }

    /// The files that declare a node's services, most specific first.
    pub fn sources(&self, node: &str) -> Result<Vec<String>, ConfError> {
        self.sources_of(&self.layers(node)?)
    }

    /// What a node would have if it were managed.
    pub fn services(&self, node: &str, systems: &[String]) -> Result<Rc<NodeServices>, ConfError> {
        Ok(self.services_in(&*self.tree(node)?, systems)?)
    }

    /// Returns the paths that can change a node's services through variables, whether or not they exist. Empty if its
    /// `services.toml` has no templates. Renders nothing.
    pub fn variable_inputs(&self, node: &str) -> Result<Vec<String>, ConfError> {
        Ok(self.variable_inputs_in(&*self.tree(node)?))
    }

    /// Returns a node's merged `services.toml`, before it is rendered.
    pub fn written(&self, node: &str) -> Result<Rc<Written>, ConfError> {
        self.written_in(&self.layers(node)?)
    }

    pub(crate) fn services_in(&self, tree: &NodeTree<'_>, systems: &[String]) -> Result<Rc<NodeServices>, PlanError> {
        let written = self.written_in(&tree.layers)?;
        let results = tree.evaluate(|renderer| renderer.render_declared(&written.templates))?;
        let key = Key { sources: self.sources_of(&tree.layers)?, systems: systems.to_vec(), results };
        if let Some(known) = self.loaded.borrow().get(&key) {
            return Ok(Rc::clone(known));
        }
        let merged = written.with_results(&key.results);
        let services = Rc::new(NodeServices::resolve(&merged, self.files, &tree.layers, systems)?);
        self.loaded.borrow_mut().insert(key, Rc::clone(&services));
        Ok(services)
    }

    pub(crate) fn variable_inputs_in(&self, tree: &NodeTree<'_>) -> Vec<String> {
        // No variable can correct a document that cannot be parsed.
        if !self.written_in(&tree.layers).is_ok_and(|written| !written.templates.is_empty()) {
            return Vec::new();
        }
        let renderer = tree.renderer();
        let conf = renderer.conf();
        let mut paths = renderer.inputs_of_declared();
        if !conf.cluster().groups_of(conf.node()).is_empty() {
            paths.push(CLUSTER_FILE.to_owned());
        }
        paths
    }

    pub(crate) fn written_in(&self, layers: &SearchPath) -> Result<Rc<Written>, ConfError> {
        let sources = self.sources_of(layers)?;
        if let Some(known) = self.written.borrow().get(&sources) {
            return Ok(Rc::clone(known));
        }
        let written = Rc::new(Written::read(self.files, layers)?);
        self.written.borrow_mut().insert(sources, Rc::clone(&written));
        Ok(written)
    }

    fn sources_of(&self, layers: &SearchPath) -> Result<Vec<String>, ConfError> {
        let mut known = self.sources.borrow_mut();
        let mut found = Vec::new();
        for layer in layers.directories() {
            if !known.contains_key(layer) {
                known.insert(layer.clone(), sources_in(self.files, layer)?);
            }
            found.extend(known[layer].iter().cloned());
        }
        Ok(found)
    }

    fn tree(&self, node: &str) -> Result<Rc<NodeTree<'a>>, ConfError> {
        let renderer = match &self.renderer {
            // No declaration depends on the subcluster.
            Some(first) => first.for_node(node, "default"),
            None => Renderer::new(self.files, node, None)?,
        };
        Ok(NodeTree::new(self.files, renderer))
    }
}

/// Whether a path of the working copy may be among the [`Catalog::variable_inputs`] of some node.
pub fn may_be_variable_input(path: &str) -> bool {
    matches!(path, CLUSTER_FILE | RULES_FILE)
        || matches!(name_in_layer(path), Some(VARIABLES | YAML_VARIABLES | facts::FILE))
}

/// Returns a node's merged `services.toml` with the results of its templates.
pub(crate) fn rendered(tree: &NodeTree<'_>) -> Result<Effective, PlanError> {
    let written = Written::read(tree.files, &tree.layers)?;
    let results = tree.evaluate(|renderer| renderer.render_declared(&written.templates))?;
    Ok(written.with_results(&results))
}
