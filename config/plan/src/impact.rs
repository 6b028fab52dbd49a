//! What a change means for one node, by names alone: the services and daemons that it changes, and those that it misses.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::{DocumentKind, FilesError};
use config_templates::rendered_name;

use crate::change::changed_names;
use crate::daemons::Tasks;
use crate::tree::{NodeTree, name_in_layer};
use crate::{CLUSTER_FILE, Change, FileDiff, NodeSpec, PlanDiff, Usage};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Impact {
    /// As [`Change::services_on`] returns them.
    pub services: BTreeSet<String>,
    /// One of them reads the working copy.
    pub changes_reader: bool,
    /// Which of `duravip` and `logd` have work on the node, and get another configuration.
    pub daemons: BTreeSet<String>,
    /// Those of them that have no work afterwards, and so need not run.
    pub idle_daemons: BTreeSet<String>,
    /// By service: a file of a more specific layer that takes the place of a changed one.
    pub overridden: BTreeMap<String, String>,
    /// A file in one of the node's layers has changed. A program that no service declares may read it.
    pub is_in_layers: bool,
}

impl<'a> Change<'a> {
    pub fn impact_on(&self, spec: &NodeSpec) -> Result<Impact, FilesError> {
        let diff = self.diff_or_whole(spec)?;
        let tree = self.after().tree(&spec.name, &spec.subcluster);
        let mut daemons = BTreeSet::new();
        let mut idle_daemons = BTreeSet::new();
        for kind in [DocumentKind::Duravip, DocumentKind::Logd] {
            if self.reconfigures(kind, &diff, spec, &tree) {
                let name = kind.file_name().trim_end_matches(".toml");
                daemons.insert(name.to_owned());
                if !has_work(kind, spec, &tree) {
                    idle_daemons.insert(name.to_owned());
                }
            }
        }
        let services = changed_names(&diff, self.changed());
        let mut all = diff.services().into_iter().map(|diff| diff.service());
        Ok(Impact {
            changes_reader: all.any(|service| !service.declared.paths.is_empty() && services.contains(service.name())),
            services,
            daemons,
            idle_daemons,
            overridden: overridden(&diff, self.changed()),
            is_in_layers: self.changed().iter().any(|path| is_in_layers(&tree, path)),
        })
    }

    /// Whether a changed file is in one of a node's layers.
    pub fn is_in_layers(&self, spec: &NodeSpec) -> bool {
        let tree = self.after().tree(&spec.name, &spec.subcluster);
        self.changed().iter().any(|path| is_in_layers(&tree, path))
    }

    /// A member that leaves DuraVIP still has to hand its addresses and its vote over.
    fn reconfigures(&self, kind: DocumentKind, diff: &PlanDiff<'_>, spec: &NodeSpec, after: &NodeTree<'a>) -> bool {
        let has_other_document = diff.daemons().iter().any(|daemon| daemon.after.kind == kind && daemon.differs());
        let may_have_other_members = kind == DocumentKind::Duravip && self.changed().contains(CLUSTER_FILE);
        if !has_other_document && !may_have_other_members {
            return false;
        }
        has_work(kind, spec, after)
            || self.before().is_ok_and(|before| has_work(kind, spec, &before.tree(&spec.name, &spec.subcluster)))
    }
}

fn has_work(kind: DocumentKind, spec: &NodeSpec, tree: &NodeTree<'_>) -> bool {
    let renderer = tree.renderer();
    let conf = renderer.conf();
    let takes_part =
        kind != DocumentKind::Duravip || conf.cluster().nodes.get(&spec.name).is_some_and(|node| node.duravip);
    takes_part && conf.document(kind).is_ok_and(|document| Tasks::of(kind, document.root()).concern(&spec.name))
}

/// Returns, by service, a file that stays as it is although a less specific layer has changed the file of that name.
pub(crate) fn overridden(diff: &PlanDiff<'_>, changed: &BTreeSet<String>) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for plan in &diff.after.services {
        let former = diff.before.services.iter().find(|former| former.service == plan.service);
        for file in plan.with_usage(Usage::Installed).filter(|file| !changed.contains(&file.source.path)) {
            if !changed.iter().any(|path| is_version_of(path, &file.name()) && exists_in_layers(&plan.tree, path)) {
                continue;
            }
            // A template can include the file that it overrides.
            let before = former.and_then(|former| former.files.as_ref().ok()?.get(&file.key)).cloned();
            if (FileDiff { before, after: Some(file.clone()) }).differs().is_ok_and(|differs| !differs) {
                found.entry(plan.service.name().to_owned()).or_insert_with(|| file.source.path.clone());
            }
        }
    }
    found
}

/// Whether a path of the working copy has this name in its layer, as a file or as a template.
fn is_version_of(path: &str, name: &str) -> bool {
    name_in_layer(path).is_some_and(|own| rendered_name(own).unwrap_or(own) == name)
}

fn exists_in_layers(tree: &NodeTree<'_>, path: &str) -> bool {
    is_in_layers(tree, path) && matches!(tree.files.kind(path), Ok(Some(_)))
}

fn is_in_layers(tree: &NodeTree<'_>, path: &str) -> bool {
    path.split_once('/').is_some_and(|(layer, _)| tree.layers.directories().iter().any(|own| own == layer))
}
