//! The secrets that the plan of a node's target has. A node fetches them one by one, and the plan is made only once.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use config_documents::Files;
use config_documents::secrets::Reference;
use config_plan::Planner;
use config_plan::secrets::SecretSearch;
use ec_wire::spec::{Declarations, InstalledDirectory, NodeSpec};
use ec_wire::sync::locked;

use crate::entry::{NodeName, NodeRecord};
use crate::error::{Error, Result};
use crate::revisions::Heads;

/// Directories of nodes whose secrets are remembered. With one more, all are forgotten.
const REMEMBERED: usize = 1024;

const ASSUMED_SYSTEM: &str = "debian";

/// By name.
type Used = Arc<BTreeMap<String, Reference>>;

#[derive(Default)]
pub(crate) struct PlannedSecrets(Mutex<HashMap<Key, Used>>);

/// All that the secrets of a directory depend on.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    node: NodeName,
    target: Heads,
    from: String,
}

impl PlannedSecrets {
    /// Returns the secrets in the files that a node would install from a directory. `files` are those of `target`. Blocks.
    pub(super) fn of(&self, node: &NodeRecord, target: &Heads, from: &str, files: &dyn Files) -> Result<Used> {
        let key = Key { node: node.name.clone(), target: target.clone(), from: from.to_owned() };
        if let Some(known) = locked(&self.0).get(&key) {
            return Ok(Arc::clone(known));
        }
        let used = Arc::new(plan(node, from, files)?);
        let mut known = locked(&self.0);
        if known.len() >= REMEMBERED {
            known.clear();
        }
        known.insert(key, Arc::clone(&used));
        Ok(used)
    }
}

/// Returns the granted secrets of a service's downloads. Blocks.
pub(super) fn of_downloads(reported: NodeSpec, service: &str, files: &dyn Files) -> Result<Used> {
    // A new node may ask before its first report is stored. The systems only choose among the keys of a recipe.
    let systems = reported.declarations.systems.clone().unwrap_or_else(|| vec![ASSUMED_SYSTEM.to_owned()]);
    let declarations = Declarations { services: Vec::new(), systems: Some(systems) };
    let spec = NodeSpec::new(&reported.name, &reported.subcluster, declarations);
    let planner = Planner::on_node(files, &spec.name, Some(&spec.subcluster)).map_err(Error::internal)?;
    let all = planner.download_secrets(&spec).map_err(Error::internal)?;
    let own = all.into_iter().filter(|used| used.service == service);
    Ok(Arc::new(own.filter_map(|used| Some((used.name, used.granted.ok()?))).collect()))
}

fn plan(node: &NodeRecord, from: &str, files: &dyn Files) -> Result<BTreeMap<String, Reference>> {
    // What the node reports has no part in it.
    let spec = NodeSpec::new(node.name.as_str(), node.subcluster.as_str(), Declarations::default());
    let planner = Planner::on_node(files, &spec.name, Some(&spec.subcluster)).map_err(Error::internal)?;
    let directory = InstalledDirectory { from: from.to_owned(), ..InstalledDirectory::default() };
    let search = SecretSearch::new(files).map_err(Error::internal)?;
    let mut used = BTreeMap::new();
    for file in search.in_directory(&planner, &spec, &directory).map_err(Error::internal)? {
        used.extend(file.content.secrets.iter().map(|secret| (secret.name.clone(), secret.clone())));
    }
    Ok(used)
}
