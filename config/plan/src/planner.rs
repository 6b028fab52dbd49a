//! Makes the plans of nodes from one tree. What one node's plan has read is kept for the next one.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use config_documents::services::NodeServices;
use config_documents::{DocumentKind, Files, FilesError, SearchPath};
use config_templates::{LayerFile, Renderer, facts};
use ec_wire::spec::{DeclaredBy, InstalledDirectory};

use crate::daemons::DAEMONS;
use crate::listing::{Listings, is_shared};
use crate::scope::{Touched, paths_below};
use crate::services::Catalog;
use crate::tree::NodeTree;
use crate::{
    DaemonPlan, FileKey, LayerPath, Names, NodeSpec, Patterns, Plan, PlanError, PlannedFile, PlannedFiles, Scope,
    Service, ServicePlan, Settings, Usage, blocks, conflicts, generated,
};

/// A tree that is laid out like a working copy.
pub struct Planner<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) listings: Listings,
    pub(crate) patterns: Patterns,
    /// See [`Planner::with_templates`].
    templates: Option<&'a BTreeSet<String>>,
    renderer: Renderer<'a>,
    pub(crate) catalog: Catalog<'a>,
    /// The services of each document that the catalog has loaded, by the document's address. The catalog keeps it alive.
    converted: RefCell<HashMap<*const NodeServices, Vec<Rc<Service>>>>,
}

/// A node at a tree, before any file is listed.
pub(crate) struct Node<'a> {
    pub(crate) tree: Rc<NodeTree<'a>>,
    pub(crate) services: Vec<Rc<Service>>,
    settings: Settings,
    pub(crate) mistake: Option<PlanError>,
    /// See [`Plan::variable_inputs`].
    pub(crate) variable_inputs: Vec<String>,
}

/// The part of a plan that is made.
pub(crate) struct Part<'p> {
    pub(crate) scope: &'p Scope,
    /// The paths of the working copy among which `paths` selects.
    pub(crate) readable: &'p BTreeSet<String>,
    pub(crate) daemons: &'p [DocumentKind],
}

impl<'a> Planner<'a> {
    /// Fails if `cluster.toml` cannot be used. Then no node has a plan.
    pub fn new(files: &'a dyn Files) -> Result<Self, PlanError> {
        Ok(Self::with(files, Renderer::new(files, "", None)?))
    }

    /// Like [`Planner::new`]. It also fails if `cluster.toml` contradicts the certificate of this node.
    pub fn on_node(files: &'a dyn Files, node: &str, subcluster: Option<&str>) -> Result<Self, PlanError> {
        Ok(Self::with(files, Renderer::new(files, node, subcluster)?))
    }

    fn with(files: &'a dyn Files, renderer: Renderer<'a>) -> Self {
        Self {
            files,
            listings: Listings::default(),
            patterns: Patterns::default(),
            templates: None,
            catalog: Catalog::with(files, Some(renderer.for_node("", "default"))),
            renderer,
            converted: RefCell::default(),
        }
    }

    /// Names the paths of all templates that the only planned node has installed. A comparison then lists no directory.
    #[must_use]
    pub fn with_templates(mut self, templates: &'a BTreeSet<String>) -> Self {
        self.templates = Some(templates);
        self
    }

    /// Returns the whole plan of a node.
    pub fn plan(&self, spec: &NodeSpec) -> Plan<'a> {
        let node = self.node(spec);
        let mut scope = Scope::default();
        for service in &node.services {
            scope.add_service(service);
        }
        let readers = node.services.iter().any(|service| !service.declared.paths.is_empty());
        let readable = if readers { self.files.list("") } else { Ok(Vec::new()) };
        let paths = readable.iter().flatten().cloned().collect();
        let mut plan = self.plan_part(node, &Part { scope: &scope, readable: &paths, daemons: &DAEMONS });
        if let Err(error) = readable.map_err(PlanError::from) {
            for reader in plan.services.iter_mut().filter(|plan| !plan.service.declared.paths.is_empty()) {
                reader.files = Err(error.clone());
            }
        }
        plan
    }

    /// Returns the plan of a node with only these files, and without the daemons' documents.
    pub fn plan_only(&self, spec: &NodeSpec, files: &[LayerPath]) -> Plan<'a> {
        let mut scope = Scope::default();
        for file in files {
            scope.add(&file.from, Rc::new(Names::Only([file.name.clone()].into())));
        }
        self.plan_part(self.node(spec), &Part { scope: &scope, readable: &BTreeSet::new(), daemons: &[] })
    }

    /// Returns the services of a node, without their files.
    pub fn services(&self, spec: &NodeSpec) -> Vec<Rc<Service>> {
        self.node(spec).services
    }

    /// Returns [`Plan::variable_inputs`] without rendering anything.
    pub fn variable_inputs(&self, spec: &NodeSpec) -> Vec<String> {
        if spec.declarations.systems.is_none() {
            return Vec::new();
        }
        self.catalog.variable_inputs_in(&self.tree(&spec.name, &spec.subcluster))
    }

    /// Returns the variables that a node's `services.toml` reads and that are templates, each with its text.
    pub(crate) fn declared_expressions(&self, spec: &NodeSpec) -> Result<BTreeSet<String>, PlanError> {
        let tree = self.tree(&spec.name, &spec.subcluster);
        let written = self.catalog.written_in(&tree.layers)?;
        tree.evaluate(|renderer| renderer.expressions_of_declared(&written.templates))
    }

    /// Whether the tree has no facts of a node, and the node's `services.toml` has variables and a mistake.
    pub fn may_lack_facts(&self, spec: &NodeSpec) -> bool {
        let has_no_facts = matches!(self.files.kind(&format!("{}/{}", spec.name, facts::FILE)), Ok(None));
        has_no_facts && !self.variable_inputs(spec).is_empty() && self.node(spec).mistake.is_some()
    }

    /// Returns the directories in which a node looks files up.
    pub fn layers(&self, node: &str) -> SearchPath {
        SearchPath::of_node(node, self.renderer.conf().cluster().groups_of(node))
    }

    /// Returns the names that a change of these paths touches on a node whose layers and services stay the same.
    pub fn touched(&self, spec: &NodeSpec, changed: &BTreeSet<String>) -> Scope {
        let node = self.node(spec);
        let mut scope = Scope::default();
        for from in node.services.iter().flat_map(|service| service.declared.sources()) {
            scope.add(from, Rc::new(self.touched_in(&node.tree, from, changed)));
        }
        scope
    }

    pub(crate) fn touched_in(&self, tree: &NodeTree<'a>, from: &str, changed: &BTreeSet<String>) -> Names {
        Touched { tree, changed, templates: self.templates }.in_directory(from)
    }

    /// Returns the layers of a node that this tree has, or had before these paths changed.
    pub(crate) fn existing_layers(
        &self,
        tree: &NodeTree<'a>,
        changed: &BTreeSet<String>,
    ) -> Result<Vec<String>, FilesError> {
        let mut layers = Vec::new();
        for layer in tree.layers.directories() {
            if is_shared(layer)
                || paths_below(changed, layer).next().is_some()
                || self.listings.exists(tree.files, layer)?
            {
                layers.push(layer.clone());
            }
        }
        Ok(layers)
    }

    pub(crate) fn tree(&self, node: &str, subcluster: &str) -> Rc<NodeTree<'a>> {
        NodeTree::new(self.files, self.renderer.for_node(node, subcluster))
    }

    /// Finds the services of a node. Those of `services.toml` come from this tree, and not from the node's report, so a
    /// commit is judged with the services that it declares itself.
    pub(crate) fn node(&self, spec: &NodeSpec) -> Node<'a> {
        let tree = self.tree(&spec.name, &spec.subcluster);
        let reported = &spec.declarations.services;
        let mut node = Node {
            tree,
            services: Vec::new(),
            settings: Settings::default(),
            mistake: None,
            variable_inputs: Vec::new(),
        };
        let mut document = None;
        if let Some(systems) = &spec.declarations.systems {
            node.variable_inputs = self.catalog.variable_inputs_in(&node.tree);
            match self.catalog.services_in(&node.tree, systems) {
                Ok(loaded) => document = Some(loaded),
                Err(error) => node.mistake = Some(error),
            }
        }
        for declared in reported {
            if document.is_none() || declared.origin != DeclaredBy::Repository {
                node.services.push(Rc::new(Service::reported(declared)));
            }
        }
        let Some(document) = document else { return node };
        node.settings = Settings { metrics: document.metrics, maintenance: document.maintenance.clone() };
        for service in self.services_of(&document) {
            // An entry of `agent.toml` replaces the one of the same name.
            if !reported.iter().any(|own| own.origin == DeclaredBy::Machine && own.name == service.name()) {
                node.services.push(service);
            }
        }
        node
    }

    fn services_of(&self, document: &Rc<NodeServices>) -> Vec<Rc<Service>> {
        let mut converted = self.converted.borrow_mut();
        let services = converted.entry(Rc::as_ptr(document));
        services.or_insert_with(|| document.entries.values().flat_map(Service::all_of).map(Rc::new).collect()).clone()
    }

    pub(crate) fn plan_part(&self, node: Node<'a>, part: &Part<'_>) -> Plan<'a> {
        let Node { tree, services, settings, mistake, variable_inputs } = node;
        let mut plans = Vec::new();
        for service in services {
            let files = self.files_of(&tree, &service, part);
            plans.push(ServicePlan { service, files, is_error_local: false, tree: Rc::clone(&tree) });
        }
        conflicts::refuse(&mut plans);
        let daemons = part.daemons.iter().map(|kind| DaemonPlan { kind: *kind, tree: Rc::clone(&tree) }).collect();
        Plan { layers: Some(tree.layers.clone()), services: plans, daemons, settings, mistake, variable_inputs }
    }

    fn files_of(
        &self,
        tree: &Rc<NodeTree<'a>>,
        service: &Service,
        part: &Part<'_>,
    ) -> Result<PlannedFiles<'a>, PlanError> {
        let directories = &service.declared.directories;
        let mut files = self.read_files(tree, &service.declared.paths, part.readable)?;
        for (index, directory) in directories.iter().enumerate() {
            let Some(names) = part.scope.of(&directory.from) else { continue };
            let repetition = directories[..index].iter().filter(|earlier| earlier.from == directory.from).count();
            files.extend(self.directory_files(tree, directory, repetition, names)?);
        }
        let planned_blocks = part.scope.of(blocks::FROM);
        for name in service.blocks().filter(|name| planned_blocks.is_some_and(|names| names.contains(name))) {
            files.push(blocks::file(tree, name)?);
        }
        Ok(files.into_iter().map(|file| (file.key.clone(), Rc::new(file))).collect())
    }

    pub(crate) fn directory_files(
        &self,
        tree: &Rc<NodeTree<'a>>,
        directory: &InstalledDirectory,
        repetition: usize,
        names: &Names,
    ) -> Result<Vec<PlannedFile<'a>>, PlanError> {
        if generated::is_directory(&directory.from) {
            return generated::files(tree, directory);
        }
        let destination = directory.destination.clone().map(Rc::new);
        let mut files = Vec::new();
        for (name, source) in self.listings.list(tree, &directory.from, names)?.iter() {
            let is_named = directory.files.as_ref().is_none_or(|patterns| self.patterns.any(patterns, name));
            let usage = if is_named { Usage::Installed } else { Usage::LeftOut };
            let key = FileKey { usage, from: directory.from.clone(), name: name.clone(), repetition };
            files.push(PlannedFile::new(tree, key, source.clone(), destination.clone().filter(|_| is_named)));
        }
        Ok(files)
    }

    fn read_files(
        &self,
        tree: &Rc<NodeTree<'a>>,
        patterns: &[String],
        readable: &BTreeSet<String>,
    ) -> Result<Vec<PlannedFile<'a>>, PlanError> {
        let mut files = Vec::new();
        if patterns.is_empty() {
            return Ok(files);
        }
        for path in readable.iter().filter(|path| self.patterns.any(patterns, path)) {
            let Some(kind) = self.files.kind(path)? else { continue };
            let key = FileKey { usage: Usage::Read, from: String::new(), name: path.clone(), repetition: 0 };
            files.push(PlannedFile::new(tree, key, LayerFile::new(path.clone(), kind), None));
        }
        Ok(files)
    }
}
