//! The secrets that the entries of `fetch` name. The gate and the servers ask here whether a node may have one.
//!
//! Non-goal: a version in the plan. The checksum names a download's content, so a new token changes no service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use config_documents::secrets::{self, Reference};
use config_documents::{FilesError, KeyPath, Mistake};

use crate::change::{first_changed, may_redeclare};
use crate::error::unless_mistake;
use crate::tree::NodeTree;
use crate::{Comparison, NodeSpec, PlanError, Planner};

/// The secret of one download on a node.
#[non_exhaustive]
pub struct DownloadSecret {
    pub service: String,
    pub name: String,
    /// The file that names it.
    pub file: String,
    /// Fails if it does not exist, or is not granted to the service on this node.
    pub granted: Result<Reference, PlanError>,
}

impl Planner<'_> {
    /// Returns the secrets of a node's downloads. Fails if its `services.toml` cannot be used.
    pub fn download_secrets(&self, spec: &NodeSpec) -> Result<Vec<DownloadSecret>, PlanError> {
        let node = self.node(spec);
        if let Some(mistake) = node.mistake {
            return Err(mistake);
        }
        let mut found = Vec::new();
        for service in node.services.iter().filter_map(|service| Some(&service.entry.as_ref()?.service)) {
            for (index, download) in service.prerequisites.fetch.iter().enumerate() {
                let Some(name) = &download.secret else { continue };
                let key = KeyPath::keys(["service", service.name.as_str(), "fetch"]).index(index).key("secret");
                let at = self.catalog.written_in(&node.tree.layers)?.merged.mistake(&key, "");
                let granted = granted(&node.tree, &service.name, name, &at);
                found.push(DownloadSecret {
                    service: service.name.clone(),
                    name: name.clone(),
                    file: at.file,
                    granted,
                });
            }
        }
        Ok(found)
    }
}

/// `at` has the place that names the secret.
fn granted(tree: &NodeTree<'_>, service: &str, name: &str, at: &Mistake) -> Result<Reference, PlanError> {
    let refused = |message: String, hint: String| PlanError::from(Mistake { message, ..at.clone() }.with_hint(hint));
    let Some(secret) = Reference::find(tree.files, name)? else {
        return Err(refused(format!("there is no secret {name}"), format!("`eccfg secret set {name}` creates it")));
    };
    let refusal = secret.refusal(tree.renderer().conf(), service, &at.file);
    match refusal {
        Some(refusal) => Err(refused(refusal.message, format!("run `eccfg secret grant {name}`"))),
        None => Ok(secret),
    }
}

/// Returns why nodes can no longer have the secret of a download after a change. Nodes are left out after the deadline.
pub(crate) fn newly_refused(comparison: Comparison<'_>, deadline: Instant) -> Result<Vec<Mistake>, FilesError> {
    let managed: Vec<&NodeSpec> = comparison.nodes.iter().filter(|node| node.declarations.systems.is_some()).collect();
    if managed.is_empty() {
        return Ok(Vec::new());
    }
    let Some(change) = unless_mistake(comparison.change())? else { return Ok(Vec::new()) };
    let changed = comparison.changed;
    let concerns_all = may_redeclare(changed) || changed.iter().any(|path| secrets::name_at(path).is_some());
    let mut found: BTreeMap<Mistake, BTreeSet<&str>> = BTreeMap::new();
    for node in managed.into_iter().take_while(|_| Instant::now() < deadline) {
        if !concerns_all && first_changed(&change.after().variable_inputs(node), changed).is_none() {
            continue;
        }
        let mut refused = unless_mistake(change.after().download_secrets(node))?.unwrap_or_default();
        refused.retain(|used| used.granted.is_err());
        if refused.is_empty() {
            continue;
        }
        // A node without a plan loses nothing, and its first facts must not be refused.
        let former = unless_mistake(change.before().and_then(|before| before.download_secrets(node)))?;
        let Some(former) = former else { continue };
        for used in refused.iter().filter(|used| !former.iter().any(|earlier| earlier.is_refused_like(used))) {
            let Err(error) = &used.granted else { continue };
            for mistake in error.mistakes()? {
                found.entry(mistake.clone()).or_default().insert(&node.name);
            }
        }
    }
    Ok(found.into_iter().map(|(mistake, nodes)| mistake.on_nodes(nodes)).collect())
}

impl DownloadSecret {
    fn is_refused_like(&self, other: &Self) -> bool {
        self.granted.is_err() && self.service == other.service && self.name == other.name
    }
}
