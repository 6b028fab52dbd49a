//! The files that belong to the cluster, whatever the source has.

use std::collections::BTreeSet;

use config_plan::services::accepted;
use config_plan::templates::facts;
use repos::{ApplyError, Change, Content, Draft, Oid, TreeChange};

use crate::cluster_toml;
use crate::entry::{NodeName, RepoName};
use crate::error::{Error, Result};
use crate::state::View;

/// Whether the cluster owns the file at a path: that of a secret, or a node's facts or accepted files. Releases up to
/// 0.6.0 have committed `.version.toml`, which no source has, so it must not count as a direct commit.
pub(crate) fn is_owned(repo: &RepoName, path: &str) -> bool {
    match path.split_once('/') {
        None => repo.is_global() && path == ".version.toml",
        Some((".secrets", _)) => true,
        Some((layer, name)) => {
            let may_be_node = !repo.is_global() && layer != "default" && layer.parse::<NodeName>().is_ok();
            may_be_node && (name == facts::FILE || name == accepted::FILE)
        }
    }
}

/// Returns the source's tree, with what the cluster owns in the present one.
pub(crate) fn deployed_tree(draft: &mut Draft, view: &View, repo: &RepoName, source: Oid, present: Oid) -> Result<Oid> {
    let mut owned = draft.changes(Some(source), present).map_err(Error::internal)?;
    owned.retain(|change| is_owned(repo, &change.path.to_string()));
    // Deletions come first, because a file may take the place of a directory.
    owned.sort_by_key(|change| change.new.is_some());
    let restoring: Vec<TreeChange> = owned.into_iter().map(as_tree_change).collect();
    let tree = draft.apply(source, &restoring).map_err(|error| match error {
        ApplyError::Change { .. } => Error::Invalid(format!("the source is in the way of the cluster's file {error}")),
        ApplyError::Store(error) => Error::internal(error),
    })?;
    if !repo.is_global() {
        return Ok(tree);
    }
    let registered: BTreeSet<String> = view.nodes.keys().map(ToString::to_string).collect();
    cluster_toml::with_server_entries(draft, tree, present, &registered)
}

fn as_tree_change(Change { path, new, .. }: Change) -> TreeChange {
    match new {
        Some((mode, id)) => TreeChange::Put { path, mode: Some(mode), content: Content::Blob(id) },
        None => TreeChange::Delete { path },
    }
}

/// Returns the paths at which two trees differ, apart from what the cluster owns.
pub(crate) fn differences(draft: &Draft, repo: &RepoName, one: Oid, other: Oid) -> Result<BTreeSet<String>> {
    let changes = draft.changes(Some(one), other).map_err(Error::internal)?;
    let mut paths: BTreeSet<String> = changes.iter().map(|change| change.path.to_string()).collect();
    paths.retain(|path| !is_owned(repo, path));
    let has_document = repo.is_global() && paths.contains(cluster_toml::FILE);
    if has_document && cluster_toml::is_same_for_operator(draft, one, other)? {
        paths.remove(cluster_toml::FILE);
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn cluster_owns_only_its_own_files() {
        for (repo, path, expected) in [
            ("default", ".secrets/db.ref.toml", true),
            ("global", ".secrets/db.ref.toml", true),
            ("default", "web1.example.com/facts.toml", true),
            ("default", "web1/.accepted", true),
            ("global", ".version.toml", true),
            ("default", ".version.toml", false),
            ("default", ".rollout.toml", false),
            ("default", "default/facts.toml", false),
            ("default", "web1/app/facts.toml", false),
            ("default", "web1/.secrets/a", false),
            ("global", "app/facts.toml", false),
            ("global", "cluster.toml", false),
        ] {
            assert_eq!(is_owned(&repo.parse().unwrap(), path), expected, "{repo}:{path}");
        }
    }
}
