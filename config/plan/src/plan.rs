//! The plan of a node: all that it gets from a tree.

use std::collections::BTreeMap;
use std::rc::Rc;

use config_documents::services::{MaintenanceCommand, Metrics};
use config_documents::{DocumentKind, Effective, SearchPath};

use crate::tree::NodeTree;
use crate::{FileKey, LayerPath, Patterns, PlanError, PlannedFile, Service, Usage, generated};

/// What a node gets from a tree. A plan inside a [`PlanDiff`](crate::PlanDiff) has only the files and documents that the
/// change can touch.
#[derive(Default)]
pub struct Plan<'a> {
    /// The directories in which the node looks files up. `None` for a tree that has no plans.
    pub layers: Option<SearchPath>,
    /// Those of `agent.toml`, then those of `services.toml`.
    pub services: Vec<ServicePlan<'a>>,
    pub daemons: Vec<DaemonPlan<'a>>,
    pub settings: Settings,
    /// Why `services.toml` cannot be used. The node then keeps the services that it has reported.
    pub mistake: Option<PlanError>,
    /// The paths that can change `services.toml` through variables, whether or not they exist. Empty if it has no templates.
    pub variable_inputs: Vec<String>,
}

/// The tables of `services.toml` that belong to no service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub metrics: Metrics,
    pub maintenance: Option<MaintenanceCommand>,
}

/// The files of a service.
pub type Files<'a> = BTreeMap<FileKey, Rc<PlannedFile<'a>>>;

/// What one service gets. An error here does not affect the other services.
pub struct ServicePlan<'a> {
    pub service: Rc<Service>,
    pub files: Result<Files<'a>, PlanError>,
    /// The error follows from a destination in `agent.toml`. One machine's own file must not refuse commits for all.
    pub is_error_local: bool,
    pub(crate) tree: Rc<NodeTree<'a>>,
}

impl Plan<'_> {
    /// Whether a service edits this file of the machine.
    pub(crate) fn edits(&self, path: &str) -> bool {
        self.services.iter().filter_map(|plan| plan.service.declared_files()).any(|declared| declared.is_edited(path))
    }
}

impl<'a> ServicePlan<'a> {
    /// Returns the files with this usage. A service whose plan cannot be made has none.
    pub fn with_usage(&self, usage: Usage) -> impl Iterator<Item = &Rc<PlannedFile<'a>>> {
        self.files.iter().flat_map(BTreeMap::values).filter(move |file| file.key.usage == usage)
    }

    /// Whether it installs directories, and none of them has a file for it.
    pub(crate) fn lacks_all_files(&self) -> Result<bool, PlanError> {
        let installs = !self.service.declared.directories.is_empty() && !self.service.is_sources();
        Ok(installs && self.any_file()?.is_none())
    }

    /// Returns one of the files that it installs. That includes the files which a limited plan leaves out, so it may list
    /// the directories. A rule that a file must be absent is no file.
    pub fn any_file(&self) -> Result<Option<LayerPath>, PlanError> {
        self.find_name(false)
    }

    /// Like [`any_file`](Self::any_file), where a file that must be absent counts too.
    pub fn any_name(&self) -> Result<Option<LayerPath>, PlanError> {
        self.find_name(true)
    }

    fn find_name(&self, counts_absent: bool) -> Result<Option<LayerPath>, PlanError> {
        if let Some(file) = self.with_usage(Usage::Installed).find(|file| counts_absent || !file.source.is_absent) {
            return Ok(Some(LayerPath { from: file.key.from.clone(), name: file.key.name.clone() }));
        }
        let patterns = Patterns::default();
        for directory in &self.service.declared.directories {
            if generated::is_directory(&directory.from) {
                let first = generated::files(&self.tree, directory)?.into_iter().next();
                return Ok(first.map(|file| LayerPath { from: file.key.from, name: file.key.name }));
            }
            for (name, source) in self.tree.evaluate(|renderer| renderer.install_set(&directory.from))? {
                let is_named = directory.files.as_ref().is_none_or(|named| patterns.any(named, &name));
                if is_named && (counts_absent || !source.is_absent) {
                    return Ok(Some(LayerPath { from: directory.from.clone(), name }));
                }
            }
        }
        Ok(None)
    }
}

/// The document of one of our daemons.
pub struct DaemonPlan<'a> {
    pub kind: DocumentKind,
    pub(crate) tree: Rc<NodeTree<'a>>,
}

impl DaemonPlan<'_> {
    /// Returns the paths of its existing layers, least specific first.
    pub fn sources(&self) -> Result<Vec<String>, PlanError> {
        Ok(self.tree.renderer().conf().layers(self.kind.file_name())?)
    }

    /// Merges its layers.
    pub fn document(&self) -> Result<Effective, PlanError> {
        Ok(self.tree.renderer().conf().document(self.kind)?)
    }

    /// Returns the merged document without comments. A document with mistakes has no text: no daemon uses it.
    pub fn text(&self) -> Option<String> {
        self.document().ok().map(|document| document.to_toml(false))
    }
}
