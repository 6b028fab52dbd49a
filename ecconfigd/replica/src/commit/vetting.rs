//! Records for which services a revision without `control` was judged.
//!
//! A node that enrols later, or a service that is declared later, may use its files in a way that nothing has judged.
//! `core/review.rs` finds those.

use std::collections::{BTreeMap, BTreeSet};

use cluster_api::spec::{DeclaredBy, NodeSpec};
use cluster_documents::{MemoryFiles, Mounted, SearchPath, conf, services};
use repos::{Change, Oid};

use super::build::BatchBuilder;
use crate::entry::{DiagnosisChange, Op, RepoName, VettingRecord};
use crate::tree_files::LazyFiles;

/// Paths with `control` that a record names. Further ones count as changed without it.
const MAX_CONTROLLED: usize = 1000;

impl BatchBuilder {
    /// `None` if the client has `control` for all changes, and declares no services.
    pub(super) fn vetting(&self, repo: &RepoName, commit: Oid, changes: &[Change]) -> Option<Op> {
        let (with, without): (Vec<_>, Vec<_>) = changes.iter().partition(|change| self.client.controls(repo, change));
        let vetted = |record| Op::Diagnosis(DiagnosisChange::Vetted { repo: repo.clone(), commit, record });
        if !self.view.supports_plans() {
            return None;
        }
        if without.is_empty() {
            let declares =
                |change: &Change| change.path.as_str().is_some_and(|path| VettingRecord::is_authoritative(repo, path));
            return changes.iter().any(declares).then(|| vetted(VettingRecord::default()));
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
        let mut of_declarations = BTreeMap::new();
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
            for name in declared_names(node) {
                let fingerprint =
                    *of_declarations.entry(name).or_insert_with(|| VettingRecord::fingerprint_of_declaration(name));
                for (_, judged) in services.iter_mut().filter(|(layer, _)| layers.directories().contains(layer)) {
                    judged.insert(fingerprint);
                }
            }
        }
        let controlled = with.iter().take(MAX_CONTROLLED).map(|change| change.path.to_string()).collect();
        Some(vetted(VettingRecord { services, controlled }))
    }
}

/// Returns the services that `services.toml` declares on a node. The document's own name stands for its other tables.
fn declared_names(node: &NodeSpec) -> impl Iterator<Item = &str> {
    let declared = node.declarations.services.iter().filter(|service| service.origin == DeclaredBy::Repository);
    let other_tables = node.declarations.systems.is_some().then_some(services::FILE);
    declared.map(|service| service.name.as_str()).chain(other_tables)
}
