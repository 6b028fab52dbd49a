//! `services.toml` and the repository's recipes: each changed file by itself, and the result on each node.
//!
//! Every node counts, since any may become managed. A file that was no valid declaration before may belong to another
//! program, so its mistakes are notes.
//!
//! Non-goal: rendering a document with variables. Only managed nodes need values for those, so [`plans`](super::plans)
//! checks the result.

use std::collections::BTreeSet;

use super::nodes::in_repo;
use super::plans::{changed_paths, former_of, with_former_tree};
use super::{Collector, Context, Files, FilesError, GLOBAL, Mistake, Proposal, ProposedRepo};
use crate::CLUSTER_FILE;
use crate::services::Catalog;
use crate::tree::name_in_layer;
use config_documents::services::variables::Written;
use config_documents::services::{FILE, check_source, is_source};
use config_documents::{ConfError, Document, FileKind, MemoryFiles, Mistakes, Mounted, conf};
use config_templates::{Renderer, rendered_name};

/// The gate does not know a node's system. A document passes if it is complete on one of these.
const SYSTEMS: [&str; 2] = ["debian", "fedora"];

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    let nothing = MemoryFiles::default();
    let no_global = ProposedRepo { files: &nothing, before: None, changes: Vec::new() };
    let global = proposal.repos.get(GLOBAL).unwrap_or(&no_global);
    for (subcluster, own) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let changed = changed_paths(own, Some(global));
        let files = Mounted { subcluster: own.files, global: global.files };
        let former = Mounted { subcluster: former_of(own, &nothing), global: former_of(global, &nothing) };
        let mut checker = Checker { proposal, subcluster, files: &files, former: &former, collector: &mut *collector };
        let mut layers = BTreeSet::new();
        for path in &changed {
            if let Some((layer, _)) = path.split_once('/').filter(|(_, name)| is_source(name)) {
                checker.file(path)?;
                layers.insert(layer);
            }
        }
        let is_affected = !layers.is_empty() || changed.contains(CLUSTER_FILE);
        if is_affected && checker.collector.is_empty() {
            checker.nodes(layers)?;
        }
    }
    Ok(())
}

/// Refuses a new `services.toml.j2`. No node reads it, so renaming the document to that would remove all its services.
pub(super) fn check_templates(
    proposal: &Proposal<'_>,
    context: Context<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let nothing = MemoryFiles::default();
    let no_global = ProposedRepo { files: &nothing, before: None, changes: Vec::new() };
    let global = proposal.repos.get(GLOBAL).unwrap_or(&no_global);
    for (subcluster, own) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let mut templates = changed_paths(own, Some(global));
        templates.retain(|path| name_in_layer(path).and_then(rendered_name) == Some(FILE));
        if templates.is_empty() {
            continue;
        }
        let files = Mounted { subcluster: own.files, global: global.files };
        let former_own = with_former_tree(own, context.former_trees.get(subcluster).copied());
        let former_global = with_former_tree(global, context.former_trees.get(GLOBAL).copied());
        let former =
            Mounted { subcluster: former_of(&former_own, &nothing), global: former_of(&former_global, &nothing) };
        for path in &templates {
            if former.kind(path)?.is_none() && files.kind(path)?.is_some() {
                let message = format!("{FILE} cannot be a template, and no node would read this file");
                let hint = format!("call it {FILE}, and write `variables = true` in its first line");
                collector.add(in_repo(subcluster, Mistake::whole(path, message).with_hint(hint)));
            }
        }
    }
    Ok(())
}

struct Checker<'a> {
    proposal: &'a Proposal<'a>,
    subcluster: &'a str,
    files: &'a dyn Files,
    former: &'a dyn Files,
    collector: &'a mut Collector,
}

impl Checker<'_> {
    fn file(&mut self, path: &str) -> Result<(), FilesError> {
        if let Some(FileKind::Link(_)) = self.files.kind(path)? {
            self.note(Mistake::whole(path, "managed nodes do not follow this link"));
        }
        let Some(data) = read(self.files, path)? else { return Ok(()) };
        let former = read(self.former, path)?;
        let mut mistakes = check_source(path, &data).err().unwrap_or_default();
        if mistakes.is_empty() {
            mistakes.extend(self.invalid_templates(path, &data)?);
        }
        let is_empty = |data: &[u8]| Document::parse(path, data).is_ok_and(|parsed| parsed.root == Default::default());
        if is_empty(&data) && former.as_ref().is_some_and(|former| !is_empty(former)) {
            let mistake = Mistake::whole(path, "the document has no entries left");
            mistakes.push(mistake.with_hint("if that is intended, delete the file"));
        }
        let is_foreign = former.is_some_and(|former| check_source(path, &former).is_err());
        for mistake in mistakes {
            if is_foreign { self.note(mistake) } else { self.collector.add(in_repo(self.subcluster, mistake)) }
        }
        Ok(())
    }

    fn invalid_templates(&self, path: &str, data: &[u8]) -> Result<Mistakes, FilesError> {
        let Ok(document) = Document::parse(path, data) else { return Ok(Mistakes::new()) };
        let templates = Written::of_layer(document).templates;
        // An invalid `cluster.toml` is reported with the documents.
        let Ok(renderer) = Renderer::new(self.files, "", None) else { return Ok(Mistakes::new()) };
        match renderer.parse_declared(&templates) {
            Err(ConfError::Refused(mistakes)) => Ok(mistakes),
            Err(ConfError::Files(error)) => Err(error),
            _ => Ok(Mistakes::new()),
        }
    }

    /// `unused` begins as the layers with changed declarations.
    fn nodes(&mut self, mut unused: BTreeSet<&str>) -> Result<(), FilesError> {
        // An invalid `cluster.toml` is reported with the documents.
        let Ok(cluster) = conf::read_cluster(self.files) else { return Ok(()) };
        let registered = self.proposal.nodes.iter().filter(|node| node.subcluster == self.subcluster);
        let mut nodes: BTreeSet<String> = registered.map(|node| node.name.clone()).collect();
        nodes.extend(cluster.nodes_of(self.subcluster).map(|node| node.name.clone()));
        let (now, before) = (Catalog::new(self.files), Catalog::new(self.former));
        for node in &nodes {
            if let Ok(layers) = now.layers(node) {
                unused.retain(|layer| !layers.directories().iter().any(|used| used == layer));
            }
            let mistakes = mistakes_of(&now, node)?;
            if mistakes.is_empty() || !mistakes_of(&before, node)?.is_empty() || self.has_foreign_source(&now, node)? {
                continue;
            }
            for mistake in mistakes {
                self.collector.add_for(in_repo(self.subcluster, mistake), std::slice::from_ref(node));
            }
        }
        // The other layers of a later node may complete these.
        for layer in unused {
            mistakes_of(&now, layer)?.into_iter().for_each(|mistake| self.note(mistake));
        }
        Ok(())
    }

    fn has_foreign_source(&self, catalog: &Catalog<'_>, node: &str) -> Result<bool, FilesError> {
        for path in catalog.sources(node).unwrap_or_default() {
            if read(self.files, &path)?.is_some_and(|data| check_source(&path, &data).is_err()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn note(&mut self, mistake: Mistake) {
        self.collector.note(in_repo(self.subcluster, mistake));
    }
}

/// A file that is too large is a mistake of the nodes' documents.
fn read(files: &dyn Files, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
    files.read(path).or_else(|error| if error.is_too_large() { Ok(None) } else { Err(error) })
}

fn mistakes_of(catalog: &Catalog<'_>, node: &str) -> Result<Vec<Mistake>, FilesError> {
    let mut found = Vec::new();
    if catalog.variable_inputs(node).is_ok_and(|inputs| !inputs.is_empty()) {
        return Ok(found);
    }
    for system in SYSTEMS.into_iter().rev() {
        match catalog.services(node, &[system.to_owned()]) {
            Err(ConfError::Refused(mistakes)) => found = mistakes.into_iter().collect(),
            Err(ConfError::Files(error)) => return Err(error),
            _ => return Ok(Vec::new()),
        }
    }
    Ok(found)
}
