//! The rules for secrets that no plan shows. A newer version of a secret needs `control` over its file alone
//! ([`by_path`](super::by_path)), and what a change does to a file with a secret is judged [by effect](super::by_effect).

use std::collections::BTreeSet;

use config_documents::schema::cluster::Cluster;
use config_documents::secrets::Reference;
use config_documents::{Files, FilesError, conf};
use config_templates::{FILE_RULES, YAML_VARIABLES, rendered_name};

use super::Verdict;
use crate::error::unless_mistake;
use crate::{CLUSTER_FILE, Comparison, PlanError, Planner};

/// A secret's file in one tree.
pub struct Stored<'r> {
    pub reference: &'r Reference,
    /// Orders the versions that the servers have stored. `None` if they do not have this one.
    pub sequence: Option<u64>,
}

/// Anything but a newer version needs `control` over the secret's whole repository: creating or deleting it, another
/// grant, an older version.
pub fn only_sets_new_value(before: Option<Stored<'_>>, after: Option<Stored<'_>>) -> Verdict<()> {
    let (Some(before), Some(after)) = (before, after) else { return Verdict::NeedsControl(()) };
    if before.reference.grant != after.reference.grant || after.sequence < before.sequence {
        return Verdict::NeedsControl(());
    }
    Verdict::Free
}

/// Groups that move a node into or out of a grant need `control` over the secret's whole repository. Returns each such
/// secret, with one of the nodes.
pub fn regrouped(comparison: Comparison<'_>) -> Result<Vec<(Reference, String)>, FilesError> {
    if !comparison.changed.contains(CLUSTER_FILE) {
        return Ok(Vec::new());
    }
    let before = cluster_of(comparison.before)?;
    let after = cluster_of(comparison.after)?;
    let mut found = Vec::new();
    for secret in Reference::all(comparison.after)? {
        let mut nodes = after.nodes.keys().chain(before.nodes.keys());
        let moved = nodes.find(|node| {
            is_granted(comparison, &before, &secret, node) != is_granted(comparison, &after, &secret, node)
        });
        if let Some(node) = moved {
            found.push((secret, node.clone()));
        }
    }
    Ok(found)
}

fn cluster_of(files: &dyn Files) -> Result<Cluster, FilesError> {
    Ok(unless_mistake(conf::read_cluster(files).map_err(PlanError::from))?.unwrap_or_default())
}

fn is_granted(comparison: Comparison<'_>, cluster: &Cluster, secret: &Reference, node: &str) -> bool {
    // An entry may be written before its node enrols.
    let is_enrolled = comparison.nodes.iter().any(|spec| spec.name == node);
    let entry = cluster.nodes.get(node).filter(|entry| is_enrolled || entry.subcluster == comparison.subcluster);
    secret.grant.covers(node, entry.map(|entry| entry.groups.as_slice()).unwrap_or_default())
}

/// A template that names a secret before or after the change needs `control`. So does one that includes such a
/// template, or names a variable with a secret. No node need install it yet. The reason is its path.
pub fn templates_name_no_secret(comparison: Comparison<'_>) -> Result<Verdict<String>, FilesError> {
    let templates: Vec<&String> = comparison.changed.iter().filter(|path| rendered_name(path).is_some()).collect();
    if templates.is_empty() {
        return Ok(Verdict::Free);
    }
    for files in [comparison.before, comparison.after] {
        let Some(planner) = unless_mistake(Planner::new(files))? else { continue };
        for path in &templates {
            let layer = path.split('/').next().unwrap_or_default();
            if planner.tree(layer, comparison.subcluster).renderer().names_secret(path).unwrap_or(false) {
                return Ok(Verdict::NeedsControl((*path).clone()));
            }
        }
    }
    Ok(Verdict::Free)
}

/// A `vars.yml` or a `.files.toml` needs `control` if one of its keys gains or loses a way to a secret. No node need use
/// it yet. The reason is its path.
pub fn variables_keep_their_secrets(comparison: Comparison<'_>) -> Result<Verdict<String>, FilesError> {
    let mut paths = comparison.changed.iter().filter(|path| has_expressions(path)).peekable();
    if paths.peek().is_none() {
        return Ok(Verdict::Free);
    }
    let before = unless_mistake(Planner::new(comparison.before))?;
    let after = unless_mistake(Planner::new(comparison.after))?;
    for path in paths {
        let earlier = ways_to_secrets(before.as_ref(), path, comparison.subcluster)?;
        if earlier != ways_to_secrets(after.as_ref(), path, comparison.subcluster)? {
            return Ok(Verdict::NeedsControl(path.clone()));
        }
    }
    Ok(Verdict::Free)
}

fn has_expressions(path: &str) -> bool {
    matches!(path.rsplit('/').next(), Some(YAML_VARIABLES | FILE_RULES))
}

fn ways_to_secrets(
    planner: Option<&Planner<'_>>,
    path: &str,
    subcluster: &str,
) -> Result<BTreeSet<(String, String)>, FilesError> {
    let Some(planner) = planner else { return Ok(BTreeSet::new()) };
    let layer = path.split('/').next().unwrap_or_default();
    let ways = planner.tree(layer, subcluster).renderer().ways_to_secrets(path);
    Ok(unless_mistake(ways.map_err(PlanError::from))?.unwrap_or_default())
}
