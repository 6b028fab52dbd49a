//! Which files of a plan have secrets, and which of these uses no grant allows.
//!
//! Only templates that may read a secret are rendered for this, so a tree without secrets costs two look-ups.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use config_documents::{Files, FilesError, Mistake, secrets};
use config_templates::{LayerFile, PlannedContent, rendered_name};
use ec_wire::spec::{DeclaredService, InstalledDirectory};

use crate::credentials::{has_unit_name, is_unit};
use crate::error::unless_mistake;
use crate::tree::{is_within, name_in_layer};
use crate::{Comparison, FileDiff, Names, NodeSpec, PlanError, PlannedFile, Planner, Usage, download_secrets};

/// A file of a plan that has secrets.
#[derive(Debug, PartialEq, Eq)]
pub struct SecretFile {
    /// The directory of the layers.
    pub from: String,
    /// Below that directory.
    pub name: String,
    pub source: LayerFile,
    pub content: Rc<PlannedContent>,
}

/// Finds the files with secrets in the plans of one tree.
pub struct SecretSearch {
    /// The paths of the secrets' files.
    references: BTreeSet<String>,
}

impl SecretSearch {
    pub fn new(files: &dyn Files) -> Result<Self, FilesError> {
        secrets::paths(files).map(Self::of)
    }

    pub(crate) fn of(references: BTreeSet<String>) -> Self {
        Self { references }
    }

    /// Whether the tree has no secret.
    pub fn is_empty(&self) -> bool {
        self.references.is_empty()
    }

    /// Returns the files with secrets that a service installs on a node. A directory with a mistake has none.
    pub fn in_service(
        &self,
        planner: &Planner<'_>,
        node: &NodeSpec,
        service: &DeclaredService,
    ) -> Result<Vec<SecretFile>, FilesError> {
        let mut found = Vec::new();
        for directory in &service.directories {
            found.extend(self.in_directory(planner, node, directory)?);
        }
        Ok(found)
    }

    /// Like [`SecretSearch::in_service`], for one directory.
    pub fn in_directory(
        &self,
        planner: &Planner<'_>,
        node: &NodeSpec,
        directory: &InstalledDirectory,
    ) -> Result<Vec<SecretFile>, FilesError> {
        let mut found = Vec::new();
        if self.is_empty() {
            return Ok(found);
        }
        let tree = planner.tree(&node.name, &node.subcluster);
        for file in unless_lasting_mistake(&directory.from, planner.directory_files(&tree, directory, 0, &Names::All))?
            .unwrap_or_default()
        {
            found.extend(self.in_file(&file)?);
        }
        Ok(found)
    }

    /// Answers without rendering. There are no false negatives.
    pub(crate) fn may_have_secret(&self, file: &PlannedFile<'_>) -> bool {
        if file.is_generated() {
            return true;
        }
        file.key.usage == Usage::Installed
            && file.is_template()
            && file.tree.is_input(&file.source.path, &self.references)
    }

    /// `None` if the file has no secret. A template that cannot be rendered is not installed, and so has none.
    pub(crate) fn in_file(&self, file: &PlannedFile<'_>) -> Result<Option<SecretFile>, FilesError> {
        if !self.may_have_secret(file) {
            return Ok(None);
        }
        let content = unless_lasting_mistake(&file.source.path, file.content())?;
        let Some(content) = content.filter(|content| !content.secrets.is_empty()) else { return Ok(None) };
        let from = file.key.from.clone();
        Ok(Some(SecretFile { from, name: file.key.name.clone(), source: file.source.clone(), content }))
    }
}

/// Returns the templates of a tree that give one of these nodes a unit with a secret.
pub fn in_units(files: &dyn Files, nodes: &[NodeSpec]) -> Result<BTreeSet<String>, FilesError> {
    let mut found = BTreeSet::new();
    let search = SecretSearch::new(files)?;
    if search.is_empty() {
        return Ok(found);
    }
    let mut templates = files.list("")?;
    templates.retain(|path| rendered_name(path).is_some() && has_unit_name(path));
    if templates.is_empty() {
        return Ok(found);
    }
    let Some(planner) = unless_mistake(Planner::new(files))? else { return Ok(found) };
    for node in nodes {
        let tree = planner.tree(&node.name, &node.subcluster);
        let services = planner.services(node);
        for directory in services.iter().flat_map(|service| &service.declared.directories) {
            let is_inside = |path: &String| name_in_layer(path).is_some_and(|name| is_within(name, &directory.from));
            if !templates.iter().any(is_inside) {
                continue;
            }
            for file in unless_mistake(planner.directory_files(&tree, directory, 0, &Names::All))?.unwrap_or_default() {
                let is_open = templates.contains(&file.source.path) && !found.contains(&file.source.path);
                if is_open && search.may_have_secret(&file) && !exposed_lines(&file).is_empty() {
                    found.insert(file.source.path.clone());
                }
            }
        }
    }
    Ok(found)
}

/// Returns the lines with a secret, if a template gives a unit. A template that fails is not installed, and so has none.
pub(crate) fn exposed_lines(file: &PlannedFile<'_>) -> BTreeSet<String> {
    let name = file.name();
    if !has_unit_name(&name) {
        return BTreeSet::new();
    }
    let Some(content) = file.content().ok().filter(|content| !content.secrets.is_empty()) else {
        return BTreeSet::new();
    };
    let text = String::from_utf8_lossy(&content.data);
    if !is_unit(&name, &text) {
        return BTreeSet::new();
    }
    text.lines().filter(|line| line.contains("<secret ")).map(str::to_owned).collect()
}

/// The uses of secrets in a file that no grant allows after a change.
#[derive(Default)]
pub(crate) struct Refusals {
    /// The change has made these, so the gate refuses it.
    pub(crate) new: Vec<Mistake>,
    /// The same template was refused these secrets before.
    pub(crate) old: Vec<Mistake>,
}

impl Refusals {
    /// Renders the file if it is a template.
    pub(crate) fn of(file: &FileDiff<'_>, service: &str) -> Self {
        let mut refusals = Self::default();
        let Some(after) = &file.after else { return refusals };
        let before = file.before.as_ref().filter(|before| before.source.path == after.source.path);
        for (secret, mistake) in after.secret_refusals(service) {
            if before.is_some_and(|before| before.secret_refusals(service).contains_key(&secret)) {
                refusals.old.push(mistake);
            } else {
                refusals.new.push(mistake);
            }
        }
        refusals
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.old.is_empty()
    }
}

/// A node with more time may make what has timed out here. So a timeout does not prove that there is no secret.
fn unless_lasting_mistake<T>(path: &str, result: Result<T, PlanError>) -> Result<Option<T>, FilesError> {
    match result {
        Err(error) if error.is_worth_retrying() => Err(FilesError::new(path, error)),
        result => unless_mistake(result),
    }
}

/// Returns the uses of secrets that a change makes and no grant allows. Nodes are left out after the deadline: the
/// servers would not give them the value either.
pub fn ungranted(comparison: Comparison<'_>, deadline: Instant) -> Result<Vec<Mistake>, FilesError> {
    let mut mistakes = ungranted_in_files(comparison, deadline)?;
    mistakes.extend(download_secrets::newly_refused(comparison, deadline)?);
    Ok(mistakes)
}

fn ungranted_in_files(comparison: Comparison<'_>, deadline: Instant) -> Result<Vec<Mistake>, FilesError> {
    if comparison.nodes.iter().all(|node| node.declarations.is_empty()) {
        return Ok(Vec::new());
    }
    let after = SecretSearch::new(comparison.after)?;
    if after.is_empty() {
        return Ok(Vec::new());
    }
    let Some(change) = unless_mistake(comparison.change())? else { return Ok(Vec::new()) };
    let mut found: BTreeMap<Mistake, BTreeSet<&str>> = BTreeMap::new();
    for node in comparison.nodes.iter().take_while(|_| Instant::now() < deadline) {
        for service in change.diff_or_whole(node)?.services() {
            let name = service.service().name();
            for file in service.files() {
                let Some(later) = &file.after else { continue };
                if after.in_file(later)?.is_none() {
                    continue;
                }
                for mistake in Refusals::of(&file, name).new {
                    found.entry(mistake).or_default().insert(&node.name);
                }
            }
        }
    }
    Ok(found.into_iter().map(|(mistake, nodes)| mistake.on_nodes(nodes)).collect())
}
