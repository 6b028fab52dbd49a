//! Which files of a tree the plan of a service is made of.

use std::collections::BTreeSet;

use config_documents::{Files, FilesError, SearchPath};
use config_templates::FILE_RULES;
use ec_wire::spec::DeclaredService;

use crate::control::data::DataNames;
use crate::control::working_copy::ReadPaths;
use crate::error::unless_mistake;
use crate::listing::is_shared;
use crate::{CLUSTER_FILE, Names, PlanError, PlannedFile, Planner, Usage};

/// Answers for the nodes of one subcluster.
pub struct Inputs<'a> {
    subcluster: &'a str,
    planner: Planner<'a>,
    data: DataNames<'a>,
}

impl<'a> Inputs<'a> {
    pub fn new(files: &'a dyn Files, subcluster: &'a str) -> Result<Self, PlanError> {
        Ok(Self { subcluster, planner: Planner::new(files)?, data: DataNames::new(files) })
    }

    pub fn layers(&self, node: &str) -> SearchPath {
        self.planner.layers(node)
    }

    /// Returns those of `paths` that the service's files on a node depend on, apart from its data.
    pub fn controlled(
        &self,
        node: &str,
        service: &DeclaredService,
        paths: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, PlanError> {
        let tree = self.planner.tree(node, self.subcluster);
        let mut found = BTreeSet::new();
        let read = ReadPaths::new(self.planner.files, service, &self.data.patterns)?;
        for path in paths {
            if read.controls(path)? {
                found.insert(path.clone());
            }
        }
        for directory in &service.directories {
            let rules = tree.renderer().conf().layers(&format!("{}/{FILE_RULES}", directory.from))?;
            for rules in &rules {
                found.extend(paths.get(rules).cloned());
                found.extend(tree.inputs_among(rules, paths));
            }
            for file in self.planner.directory_files(&tree, directory, 0, &Names::All)? {
                if file.key.usage == Usage::Installed && !self.data.includes(service, &file)? {
                    found.extend(sources_among(node, &file, paths));
                }
            }
        }
        Ok(found)
    }

    /// Returns those of `sources` that a block is made of on a node, and those of `inputs` that it depends on. A block with a
    /// mistake has none.
    pub fn of_block(
        &self,
        node: &str,
        name: &str,
        sources: &BTreeSet<String>,
        inputs: &BTreeSet<String>,
    ) -> Result<Vec<String>, FilesError> {
        let file = unless_mistake(crate::blocks::file(&self.planner.tree(node, self.subcluster), name))?;
        let Some(file) = file else { return Ok(Vec::new()) };
        let mut found = sources_among(node, &file, inputs);
        found.extend(sources.get(&file.source.path).cloned());
        Ok(found)
    }

    /// Returns the files in the service's directories that it does not install, because its entries name others.
    pub fn left_out(&self, node: &str, service: &DeclaredService) -> Result<BTreeSet<String>, PlanError> {
        let mut left_out = BTreeSet::new();
        if service.directories.iter().all(|directory| directory.files.is_none()) {
            return Ok(left_out);
        }
        let tree = self.planner.tree(node, self.subcluster);
        let mut installed = BTreeSet::new();
        for directory in &service.directories {
            for file in self.planner.directory_files(&tree, directory, 0, &Names::All)? {
                let set = if file.key.usage == Usage::LeftOut { &mut left_out } else { &mut installed };
                set.insert(file.source.path);
            }
        }
        Ok(&left_out - &installed)
    }
}

/// Returns those of `paths` that a file is made of.
fn sources_among(node: &str, file: &PlannedFile<'_>, paths: &BTreeSet<String>) -> Vec<String> {
    let source = &file.source.path;
    let mut found: Vec<String> = paths.get(source).cloned().into_iter().collect();
    // The node has the file of a group only because `cluster.toml` says so.
    let layer = source.split('/').next().unwrap_or_default();
    if layer != node && !is_shared(layer) {
        found.extend(paths.get(CLUSTER_FILE).cloned());
    }
    if file.is_template() {
        found.extend(file.tree.inputs_among(source, paths));
    }
    found
}
