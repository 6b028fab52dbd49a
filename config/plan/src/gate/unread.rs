//! Notes about documents that no node reads: the directory is no node's or group's, or the name has capitals.
//!
//! They are accepted, because the node may be named later, or have a search path of its own.

use std::collections::{BTreeMap, BTreeSet};

use super::{ChangeKind, Collector, GLOBAL, Mistake, Proposal};
use config_documents::DocumentKind;
use config_documents::hint::nearest;
use config_documents::schema::cluster::Cluster;
use ec_wire::names::node_name_error;

/// Documents that are read from repositories, with their name in any case.
fn document_of(path: &str) -> Option<DocumentKind> {
    let name = path.rsplit('/').next().unwrap_or(path);
    DocumentKind::of_file_name(&name.to_ascii_lowercase()).filter(|kind| !kind.is_node_local())
}

/// The changed files that may need a note, as pairs of repository and path.
pub(super) fn candidates<'a>(proposal: &'a Proposal<'_>) -> Vec<(&'a str, &'a str)> {
    let mut candidates = Vec::new();
    for (repo, proposed) in &proposal.repos {
        let files = proposed.changes.iter().filter(|change| matches!(change.kind, ChangeKind::File { .. }));
        let paths = files.filter_map(|change| std::str::from_utf8(&change.path).ok());
        let near = paths.filter(|path| document_of(path).is_some() && path.matches('/').count() <= 1);
        candidates.extend(near.map(|path| (repo.as_str(), path)));
    }
    candidates
}

/// `nodes` has the nodes of each subcluster.
pub(super) fn check(
    candidates: &[(&str, &str)],
    cluster: &Cluster,
    nodes: &BTreeMap<String, BTreeSet<String>>,
    collector: &mut Collector,
) {
    for (repo, path) in candidates {
        let found = if *repo == GLOBAL { in_global(path) } else { in_subcluster(repo, path, cluster, nodes) };
        if let Some((message, hint)) = found {
            collector.note(Mistake { repo: (*repo).to_owned(), ..Mistake::whole(path, message).with_hint(hint) });
        }
    }
}

fn in_global(path: &str) -> Option<(String, String)> {
    let name = document_of(path)?.file_name();
    match path.split_once('/') {
        None if path == name => None,
        None => Some((format!("no program reads \"{path}\""), format!("call it {name}"))),
        Some(_) => {
            let message = "no node reads this document: those of the repository \"global\" are at its root";
            Some((message.to_owned(), format!("move it to {name}")))
        }
    }
}

fn in_subcluster(
    repo: &str,
    path: &str,
    cluster: &Cluster,
    nodes: &BTreeMap<String, BTreeSet<String>>,
) -> Option<(String, String)> {
    let expected = document_of(path)?.file_name();
    let Some((directory, name)) = path.split_once('/') else {
        let message = "no node reads a document at the root of the repository";
        return Some((message.to_owned(), format!("move it to default/{expected}, or to the directory of a node")));
    };
    if name != expected {
        return Some((format!("no program reads \"{name}\""), format!("call it {expected}")));
    }
    let own = nodes.get(repo)?;
    let groups = own.iter().flat_map(|node| cluster.groups_of(node));
    let known: BTreeSet<&str> = own.iter().chain(groups).map(String::as_str).chain(["default"]).collect();
    if known.contains(directory) {
        return None;
    }
    if let Some((other, _)) = nodes.iter().find(|(_, nodes)| nodes.contains(directory)) {
        let message = format!("no node reads this document: {directory} belongs to the subcluster {other}");
        return Some((message, format!("commit it to the repository \"{other}\"")));
    }
    // Without any node, every valid name may become one.
    if own.is_empty() && node_name_error(directory).is_none() {
        return None;
    }
    let hint = match nearest(directory, known.iter().copied()) {
        Some(near) => format!("did you mean \"{near}\"?"),
        None => "nodes and their groups are named in global/cluster.toml".to_owned(),
    };
    Some((format!("no node reads this document: no node or group is called \"{directory}\""), hint))
}
