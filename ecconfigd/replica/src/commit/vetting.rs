//! Records for which services a revision without `control` was judged.
//!
//! A node that enrols later, or a service that is declared later, may use its files in a way that nothing has judged.
//! `access/review.rs` finds those.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::{MemoryFiles, Mounted, SearchPath, conf};
use config_plan::services::{Catalog, may_be_variable_input};
use repos::{Change, Oid};

use super::build::BatchBuilder;
use crate::entry::{DiagnosisChange, Op, RepoName, VettingRecord};
use crate::revisions;
use crate::tree_files::{LazyFiles, in_working_copy};

/// Paths with `control` that a record names. Further ones count as changed without it.
const MAX_CONTROLLED: usize = 1000;

impl BatchBuilder {
    /// `None` if the client has `control` for all changes, and declares no services.
    pub(super) fn vetting(&self, repo: &RepoName, commit: Oid, changes: &[Change]) -> Option<Op> {
        let (with, without): (Vec<_>, Vec<_>) = changes.iter().partition(|change| self.client.controls(repo, change));
        let vetted = |record| Op::Diagnosis(DiagnosisChange::Vetted { repo: repo.clone(), commit, record });
        if without.is_empty() {
            return declares_services(repo, changes).then(|| vetted(VettingRecord::default()));
        }
        let layer = |change: &&Change| VettingRecord::layer_of(repo, &change.path.to_string()).to_owned();
        let mut services: BTreeMap<String, BTreeSet<u64>> =
            without.iter().map(|change| (layer(change), BTreeSet::new())).collect();
        let global = self.view.repos.get(&RepoName::global())?;
        let global = LazyFiles::new(global.store.clone(), global.record.head.commit);
        // Most commits change only the layers that all nodes have.
        let needs_groups = services.keys().any(|layer| !matches!(layer.as_str(), "default" | "global"));
        let files = Mounted { subcluster: MemoryFiles::default(), global };
        let cluster = needs_groups.then(|| conf::read_cluster(&files).ok()).flatten().unwrap_or_default();
        let mut fingerprints = BTreeMap::new();
        let nodes = self.view.specs(repo);
        for node in &nodes {
            let layers = SearchPath::of_node(&node.name, cluster.groups_of(&node.name));
            for service in node.declarations.controlled() {
                let fingerprint = *fingerprints.entry(service).or_insert_with(|| VettingRecord::fingerprint(service));
                for (layer, judged) in &mut services {
                    if !service.paths.is_empty() || layers.directories().contains(layer) {
                        judged.insert(fingerprint);
                    }
                }
            }
        }
        // The templates are those before the commit, so it must leave them alone.
        let changes_variables =
            without.iter().any(|change| may_be_variable_input(&in_working_copy(repo, &change.path)));
        if changes_variables && !declares_services(repo, changes) {
            for subcluster in self.view.targets.keys().filter(|name| repo.is_global() || *name == repo) {
                self.add_templates(subcluster, &mut services);
            }
        }
        let controlled = with.iter().take(MAX_CONTROLLED).map(|change| change.path.to_string()).collect();
        Some(vetted(VettingRecord { services, controlled }))
    }

    /// Adds to each layer the templates in the `services.toml` of its managed nodes. What cannot be read stays unjudged.
    fn add_templates(&self, subcluster: &RepoName, by_layer: &mut BTreeMap<String, BTreeSet<u64>>) {
        let Ok(files) = revisions::files(&self.view, subcluster, &self.view.target_heads(subcluster)) else { return };
        let catalog = Catalog::new(&files);
        for node in self.view.specs(subcluster).iter().filter(|node| node.declarations.systems.is_some()) {
            let Ok(layers) = catalog.layers(&node.name) else { continue };
            let Ok(written) = catalog.written(&node.name) else { continue };
            for layer in layers.directories() {
                let Some(judged) = by_layer.get_mut(layer) else { continue };
                judged.extend(written.templates.iter().map(|one| VettingRecord::fingerprint_of_template(&one.text)));
            }
        }
    }
}

fn declares_services(repo: &RepoName, changes: &[Change]) -> bool {
    changes.iter().any(|change| change.path.as_str().is_some_and(|path| VettingRecord::is_authoritative(repo, path)))
}
