//! A change of a tree, and what it does to the plans of nodes.
//!
//! A comparison costs what changes. First [`Scope`] finds the names that the changed paths can touch, without listing
//! anything. Then both plans are made for these names alone. Where a whole directory had to be listed, [`PlanDiff`] skips
//! the files that turn out to have the same source and no changed input.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use config_documents::services::is_source;
use config_documents::{DocumentKind, Files, FilesError};
use ec_wire::changes::WORKING_COPY;

use crate::daemons::DAEMONS;
use crate::planner::{Node, Part};
use crate::tree::{NodeTree, name_in_layer};
use crate::{CLUSTER_FILE, DaemonDiff, Names, NodeSpec, PlanDiff, PlanError, Planner, Scope, ServiceDiff, blocks};

/// A change of a subcluster's tree, with the nodes that get it.
#[derive(Clone, Copy)]
pub struct Comparison<'a> {
    pub subcluster: &'a str,
    pub nodes: &'a [NodeSpec],
    pub before: &'a dyn Files,
    pub after: &'a dyn Files,
    /// The paths of the working copy at which the trees differ.
    pub changed: &'a BTreeSet<String>,
}

impl<'a> Comparison<'a> {
    pub(crate) fn change(self) -> Result<Change<'a>, PlanError> {
        Change::new(self.before, self.after, self.changed)
    }
}

/// Two trees, and the paths at which they differ.
pub struct Change<'a> {
    after: Planner<'a>,
    former_files: &'a dyn Files,
    /// Most changes touch nothing, and need no former plan.
    before: OnceCell<Result<Planner<'a>, PlanError>>,
    changed: &'a BTreeSet<String>,
    /// Whether nodes may have other layers or other services, apart from what variables do.
    may_redeclare: bool,
    touched: RefCell<HashMap<SharedDirectory, Rc<Names>>>,
}

/// A directory as all nodes have it whose existing layers are these.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct SharedDirectory {
    pub(crate) layers: Vec<String>,
    pub(crate) from: String,
}

impl<'a> Change<'a> {
    /// Fails if the `cluster.toml` after the change cannot be used.
    pub fn new(before: &'a dyn Files, after: &'a dyn Files, changed: &'a BTreeSet<String>) -> Result<Self, PlanError> {
        Ok(Self::leading_to(Planner::new(after)?, before, changed))
    }

    /// Like [`Change::new`], for a caller that has the planner of the later tree.
    pub fn leading_to(after: Planner<'a>, before: &'a dyn Files, changed: &'a BTreeSet<String>) -> Self {
        let may_redeclare = may_redeclare(changed);
        let touched = RefCell::default();
        Self { after, former_files: before, before: OnceCell::new(), changed, may_redeclare, touched }
    }

    pub fn after(&self) -> &Planner<'a> {
        &self.after
    }

    /// Fails if the `cluster.toml` before the change cannot be used.
    pub fn before(&self) -> Result<&Planner<'a>, PlanError> {
        self.before.get_or_init(|| Planner::new(self.former_files)).as_ref().map_err(PlanError::clone)
    }

    /// Compares the parts of a node's plans that the changed paths can touch.
    pub fn diff(&self, spec: &NodeSpec) -> Result<PlanDiff<'a>, PlanError> {
        let after = self.after.node(spec);
        let mut scope = self.touched(&after)?;
        let mut daemons = self.touched_daemons(&after.tree);
        let reads_working_copy = after.services.iter().any(|service| !service.declared.paths.is_empty());
        let may_redeclare = self.may_redeclare_on(&after);
        if !may_redeclare && !reads_working_copy && scope.is_empty() && daemons.is_empty() {
            return Ok(PlanDiff::default());
        }

        let former_planner = self.before()?;
        let before = former_planner.node(spec);
        // Without a worker, both sides would have the reported services, and look the same.
        if let Some(error @ PlanError::NoWorker { .. }) = after.mistake.as_ref().or(before.mistake.as_ref()) {
            return Err(error.clone());
        }
        let has_other_layers = before.tree.layers != after.tree.layers;
        for (node, other) in [(&before, &after), (&after, &before)] {
            for service in &node.services {
                if has_other_layers || !other.services.contains(service) {
                    scope.add_service(service);
                }
            }
        }
        if has_other_layers {
            daemons = DAEMONS.to_vec();
        }
        if may_redeclare {
            scope.add_declared_paths(&after.services);
        }
        scope.add_neighbours(&[before.services.as_slice(), &after.services].concat());

        let part = Part { scope: &scope, readable: self.changed, daemons: &daemons };
        let before = former_planner.plan_part(before, &part);
        let after = self.after.plan_part(after, &part);
        Ok(PlanDiff { before, after, changed: Some(self.changed) })
    }

    /// Like [`Change::diff`]. If the tree before had no plans, the node gets its whole plan anew.
    pub fn diff_or_whole(&self, spec: &NodeSpec) -> Result<PlanDiff<'a>, FilesError> {
        match self.diff(spec) {
            Ok(diff) => Ok(diff),
            Err(error) => {
                error.mistakes()?;
                Ok(PlanDiff::new(crate::Plan::default(), self.after.plan(spec)))
            }
        }
    }

    /// Returns the services whose plans differ on a node. [`WORKING_COPY`] stands for what the daemons read.
    pub fn services_on(&self, spec: &NodeSpec) -> Result<BTreeSet<String>, FilesError> {
        Ok(changed_names(&self.diff_or_whole(spec)?, self.changed))
    }

    pub(crate) fn changed(&self) -> &'a BTreeSet<String> {
        self.changed
    }

    /// Whether a node may have other layers or other services than before.
    pub(crate) fn may_redeclare_on(&self, after: &Node<'a>) -> bool {
        self.may_redeclare || first_changed(&after.variable_inputs, self.changed).is_some()
    }

    fn touched(&self, node: &Node<'a>) -> Result<Scope, FilesError> {
        let mut scope = Scope::default();
        let named = node.services.iter().flat_map(|service| service.blocks());
        let touched = named.filter(|name| blocks::is_touched(&node.tree, name, self.changed));
        scope.add(blocks::FROM, Rc::new(Names::Only(touched.map(str::to_owned).collect())));
        if node.services.iter().all(|service| service.declared.directories.is_empty()) {
            return Ok(scope);
        }
        let layers = self.after.existing_layers(&node.tree, self.changed)?;
        let mut known = self.touched.borrow_mut();
        for from in node.services.iter().flat_map(|service| service.declared.sources()) {
            let names = known.entry(SharedDirectory { layers: layers.clone(), from: from.to_owned() });
            let names = names.or_insert_with(|| Rc::new(self.after.touched_in(&node.tree, from, self.changed)));
            scope.add(from, Rc::clone(names));
        }
        Ok(scope)
    }

    fn touched_daemons(&self, tree: &NodeTree<'a>) -> Vec<DocumentKind> {
        let mut touched = Vec::new();
        for kind in DAEMONS {
            if tree.layers.layers_of(kind.file_name()).any(|path| self.changed.contains(&path)) {
                touched.push(kind);
            }
        }
        touched
    }
}

/// Returns the services that differ, and [`WORKING_COPY`] if a document does.
pub(crate) fn changed_names(diff: &PlanDiff<'_>, changed: &BTreeSet<String>) -> BTreeSet<String> {
    let differing = diff.services().into_iter().filter(ServiceDiff::differs);
    let mut names: BTreeSet<String> = differing.map(|service| service.service().name().to_owned()).collect();
    let changes_list = changed.iter().any(|path| is_list_of_cidr(path));
    if changes_list || diff.has_other_settings() || diff.daemons().iter().any(DaemonDiff::differs) {
        names.insert(WORKING_COPY.to_owned());
    }
    names
}

pub(crate) fn is_list_of_cidr(path: &str) -> bool {
    path.split_once('/').is_some_and(|(_, name)| name.starts_with("cidr/"))
}

/// Returns the first of a node's inputs that is among the changed paths.
pub(crate) fn first_changed<'p>(inputs: &'p [String], changed: &BTreeSet<String>) -> Option<&'p str> {
    inputs.iter().find(|path| changed.contains(*path)).map(String::as_str)
}

/// Whether a change of these paths may give nodes other layers or other services.
pub(crate) fn may_redeclare(changed: &BTreeSet<String>) -> bool {
    changed.contains(CLUSTER_FILE) || changed.iter().any(|path| declares_services(path))
}

/// Whether a path of the working copy is a `services.toml` or a recipe.
pub(crate) fn declares_services(path: &str) -> bool {
    name_in_layer(path).is_some_and(is_source)
}
