//! Whether a managed node may use the services of a tree.
//!
//! Two kinds of files have to be [accepted] first: those that were [planted](super::review), and declarations from a
//! time when changing them needed no `control`. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::{ConfError, Files};
use config_plan::CLUSTER_FILE;
use config_plan::Service;
use config_plan::inputs::Inputs;
use config_plan::services::{Catalog, accepted};
use ec_wire::managed::{Clearance, UnreviewedFile};

use super::review::History;
use crate::core::Core;
use crate::entry::{Head, NodeName, NodeRecord, RepoName, VettingRecord};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads};
use crate::state::View;
use crate::tree_files::TreeFiles;

/// A fingerprint for which no change was judged.
const NO_SERVICE: u64 = 0;

impl Core {
    /// `asked` replaces the newest revisions, and `systems` what the node has reported.
    pub fn clearance(&self, node: &NodeName, asked: BTreeMap<RepoName, Head>, systems: &[String]) -> Result<Clearance> {
        self.with_histories(|view, histories| {
            let record = view.nodes.get(node).ok_or_else(|| Error::no_node(node))?;
            let reported = view.declarations.get(node).and_then(|declared| declared.systems.as_deref());
            let systems = if systems.is_empty() { reported.unwrap_or_default() } else { systems };
            let newest = view.target_heads(&record.subcluster);
            let heads: Heads = newest.clone().into_iter().chain(asked).collect();
            let case = Case { view, histories, node: record, heads: &heads };
            let accepted = case.accepted(&newest)?;
            let mut unreviewed = case.unreviewed(systems)?;
            unreviewed.retain(|file| !accepted.contains(&accepted::line(&file.path, &file.sha256)));
            Ok(Clearance { unreviewed, is_final: reported.is_some() && heads == newest })
        })
    }

    /// The names of the services that a node's agent has reported last.
    pub fn reported_services(&self, node: &NodeName) -> Vec<String> {
        let view = self.view();
        let services = view.declarations.get(node).into_iter().flat_map(|declared| declared.named());
        services.map(|service| service.name.clone()).collect()
    }
}

struct Case<'a> {
    view: &'a View,
    histories: &'a BTreeMap<RepoName, History>,
    node: &'a NodeRecord,
    heads: &'a Heads,
}

impl Case<'_> {
    /// The lines of the node's list on `main`, so that a running rollout need not end first.
    fn accepted(&self, newest: &Heads) -> Result<BTreeSet<String>> {
        let files = revisions::files(self.view, &self.node.subcluster, newest)?;
        let path = format!("{}/{}", self.node.name, accepted::FILE);
        if self.is_unapproved(&files, &path) {
            return Ok(BTreeSet::new());
        }
        let data = files.read(&path).map_err(Error::internal)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&data).lines().map(str::to_owned).collect())
    }

    fn unreviewed(&self, systems: &[String]) -> Result<Vec<UnreviewedFile>> {
        let mut files = revisions::files(self.view, &self.node.subcluster, self.heads)?;
        let found = self.paths(&files, systems).map_err(|error| match error {
            ConfError::Files(error) => Error::internal(error),
            invalid => Error::Invalid(invalid.to_string()),
        })?;
        // An installed file may be larger than a document. The gate has limited it.
        files.subcluster = TreeFiles::with_limit(files.subcluster, u64::MAX);
        files.global = TreeFiles::with_limit(files.global, u64::MAX);
        let mut unreviewed = Vec::new();
        for (path, service) in found {
            if let Some(sha256) = accepted::digest(&files, &path).map_err(Error::internal)? {
                unreviewed.push(UnreviewedFile { path, sha256, service });
            }
        }
        Ok(unreviewed)
    }

    /// Each with the service that uses it.
    fn paths(
        &self,
        files: &dyn Files,
        systems: &[String],
    ) -> std::result::Result<Vec<(String, Option<String>)>, ConfError> {
        let (catalog, node) = (Catalog::new(files), self.node.name.as_str());
        let sources = catalog.sources(node)?;
        let unapproved = sources.iter().filter(|path| self.is_unapproved(files, path));
        let mut found: Vec<_> = unapproved.map(|path| (path.clone(), None)).collect();
        let mut layers = sources.iter().filter_map(|path| path.split('/').next());
        let depends_on_groups = layers.any(|layer| ![node, "default", "global"].contains(&layer));
        let inputs = Inputs::new(files, self.node.subcluster.as_str())?;
        for planned in catalog.services(node, systems)?.entries.values().flat_map(Service::all_of) {
            let service = &planned.declared;
            let unjudged = self.unjudged(VettingRecord::fingerprint(service));
            let mut used = BTreeSet::new();
            if service.runs_commands && !unjudged.is_empty() {
                used = inputs.controlled(node, service, &unjudged)?;
            }
            for block in planned.blocks() {
                // Once an edit names the block's file, every change of that file has `control`.
                used.extend(inputs.of_block(node, block, &self.unjudged(NO_SERVICE), &unjudged)?);
            }
            used.extend(unjudged.get(CLUSTER_FILE).filter(|_| depends_on_groups).cloned());
            found.extend(used.into_iter().map(|path| (path, Some(service.name.clone()))));
        }
        // They name no service, so that they count whichever key of a declaration changes.
        found.extend(self.planted_variables(&catalog)?.into_iter().map(|path| (path, None)));
        // Its lines must not gain authority when `eccfg service accept` adds others.
        let list = format!("{node}/{}", accepted::FILE);
        if !found.is_empty() && self.is_unapproved(files, &list) {
            found.push((list, None));
        }
        Ok(found)
    }

    /// Returns the files of variables whose changes were not judged for a template of the node's `services.toml`.
    fn planted_variables(&self, catalog: &Catalog<'_>) -> std::result::Result<BTreeSet<String>, ConfError> {
        let node = self.node.name.as_str();
        let inputs = catalog.variable_inputs(node)?;
        let mut found = BTreeSet::new();
        for template in &catalog.written(node)?.templates {
            let unjudged = self.unjudged(VettingRecord::fingerprint_of_template(&template.text));
            found.extend(inputs.iter().filter(|path| unjudged.contains(*path)).cloned());
        }
        Ok(found)
    }

    fn unjudged(&self, fingerprint: u64) -> BTreeSet<String> {
        let of_repos = self.heads.iter().filter_map(|(repo, head)| Some((self.histories.get(repo)?, head.revision)));
        of_repos.flat_map(|(history, revision)| history.unjudged(revision, self.node, fingerprint)).collect()
    }

    fn is_unapproved(&self, files: &dyn Files, path: &str) -> bool {
        let mut histories = self.heads.keys().filter_map(|repo| self.histories.get(repo));
        histories.find_map(|history| history.inherited.get(path)).is_some_and(|approved| {
            !accepted::digest(files, path).ok().flatten().is_some_and(|digest| approved.contains(&digest))
        })
    }
}
