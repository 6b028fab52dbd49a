//! Which files of the subcluster would change if this machine's present facts were committed.
//!
//! Other nodes can use a node's facts through `hostvars`, so their plans count too. A node may not read which services
//! they have. So each of them is assumed to install every directory with templates that its layers have.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::conf::read_cluster;
use config_documents::{Files, MemoryFiles, Overlay};
use config_plan::templates::facts::FILE;
use config_plan::templates::rendered_name;
use config_plan::{Change, FileDiff, PlanError, Usage};
use ec_wire::spec::{Declarations, DeclaredService, NodeSpec};

use super::Facts;

/// What a commit of the present facts would do.
#[derive(Default)]
pub(super) struct Outdated {
    /// By the path of a file in the repository: the first node on which it would change.
    pub(super) files: BTreeMap<String, String>,
    /// Why further files may change.
    pub(super) error: Option<String>,
}

/// Compares the plans with the committed facts and with the `actual` ones. `own` is this node.
pub(super) fn find(tree: &dyn Files, own: &NodeSpec, actual: &Facts) -> Outdated {
    let mut outdated = Outdated::default();
    let compared = match toml::to_string(actual) {
        Ok(text) => compare_plans(tree, own, &text, &mut outdated).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    outdated.error = compared.err();
    outdated
}

/// The error of one node does not keep the others from being compared.
fn compare_plans(tree: &dyn Files, own: &NodeSpec, actual: &str, outdated: &mut Outdated) -> Result<(), PlanError> {
    let path = format!("{}/{FILE}", own.name);
    let with_actual = Overlay::new(tree, MemoryFiles::from_texts([(path.as_str(), actual)]), [path.as_str()]);
    let changed = BTreeSet::from([path.clone()]);
    let change = Change::new(tree, &with_actual, &changed)?;

    let mut result = add_differing(&change, own, outdated);
    for other in other_nodes(tree, own)? {
        result = result.and(add_differing(&change, &other, outdated));
    }
    result
}

fn other_nodes(tree: &dyn Files, own: &NodeSpec) -> Result<Vec<NodeSpec>, PlanError> {
    let paths = tree.list("")?;
    let directories: BTreeSet<&str> = paths.iter().filter_map(|path| directory_with_template(path)).collect();
    let services = directories.into_iter().map(DeclaredService::of_directory).collect();
    let assumed = NodeSpec::new("", &own.subcluster, Declarations { services, systems: None });
    let cluster = read_cluster(tree)?;
    let others = cluster.nodes_of(&own.subcluster).filter(|node| node.name != own.name);
    Ok(others.map(|node| NodeSpec { name: node.name.clone(), ..assumed.clone() }).collect())
}

/// Returns the directory of the layers in which a template, or a `.files.toml`, is evaluated.
fn directory_with_template(path: &str) -> Option<&str> {
    let (_layer, name) = path.split_once('/')?;
    match name.strip_suffix("/.files.toml") {
        Some(directory) => Some(directory),
        None => rendered_name(name)?.split_once('/').map(|(directory, _)| directory),
    }
}

fn add_differing(change: &Change<'_>, node: &NodeSpec, outdated: &mut Outdated) -> Result<(), PlanError> {
    let diff = change.diff(node)?;
    for service in diff.services() {
        fail_if_temporary(service.former_error())?;
        fail_if_temporary(service.error())?;
        for file in service.files() {
            let source = &file.file().source.path;
            if file.file().key.usage != Usage::LeftOut && !outdated.files.contains_key(source) && differs(&file)? {
                outdated.files.insert(source.clone(), node.name.clone());
            }
        }
    }
    Ok(())
}

/// A template differs if it fails with only one of the two sets of facts.
fn differs(file: &FileDiff<'_>) -> Result<bool, PlanError> {
    if let Ok(differs) = file.differs() {
        return Ok(differs);
    }
    let errors: Vec<PlanError> = file.sides().filter_map(|side| side.content().err()).collect();
    errors.iter().try_for_each(|error| fail_if_temporary(Some(error)))?;
    Ok(errors.len() == 1)
}

fn fail_if_temporary(error: Option<&PlanError>) -> Result<(), PlanError> {
    match error {
        None | Some(PlanError::Mistake(_)) => Ok(()),
        Some(temporary) => Err(temporary.clone()),
    }
}
