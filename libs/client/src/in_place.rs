//! Finds the services that read a node's working copy in place. The agent does not lock them out at an upgrade, and
//! `eccluster leave` does not delete their files.
//!
//! Non-goal: a program that no service declares is not found.

use std::path::Path;

use config_documents::Checkout;
use config_plan::{NodeSpec, PlanError, Planner, ServicePlan, Usage};

#[derive(Debug, PartialEq, Eq)]
pub struct Reader {
    pub service: String,
    pub evidence: Evidence,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The service has the key `paths`.
    Paths,
    /// This file or link of the service names the working copy.
    NamedIn(String),
}

/// Searches the plan of the working copy at `root`. Fails unless the whole plan is known. Blocks.
pub fn find(root: &Path, spec: &NodeSpec) -> Result<Vec<Reader>, PlanError> {
    let files = Checkout::new(root);
    let plan = Planner::new(&files)?.plan(spec);
    if let Some(mistake) = plan.mistake {
        return Err(mistake);
    }
    let root = root.to_string_lossy();
    let mut readers = Vec::new();
    for plan in &plan.services {
        let service = plan.service.name();
        if !plan.service.declared.paths.is_empty() {
            readers.push(Reader { service: service.to_owned(), evidence: Evidence::Paths });
        }
        for path in machine_paths(plan)? {
            if text_at(Path::new(&path)).contains(&*root) {
                readers.push(Reader { service: service.to_owned(), evidence: Evidence::NamedIn(path) });
            }
        }
    }
    Ok(readers)
}

/// Returns the paths of a service's installed files, edits and links.
fn machine_paths(plan: &ServicePlan<'_>) -> Result<Vec<String>, PlanError> {
    if let Err(error) = &plan.files {
        return Err(error.clone());
    }
    let mut paths: Vec<String> = plan.with_usage(Usage::Installed).filter_map(|file| file.path()).collect();
    if let Some(declared) = plan.service.declared_files() {
        paths.extend(declared.paths().into_iter().map(str::to_owned));
    }
    Ok(paths)
}

/// Returns the target of a link, or the content of a file. Empty for anything else.
fn text_at(path: &Path) -> String {
    if let Ok(target) = path.read_link() {
        return target.to_string_lossy().into_owned();
    }
    if !path.is_file() {
        return String::new();
    }
    String::from_utf8_lossy_owned(std::fs::read(path).unwrap_or_default())
}
