//! What the revisions of a target say about its rollout: the policy, the nodes, and what changes. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::schema::cluster::{Cluster, Node};
use config_documents::schema::duravip::owners;
use config_documents::schema::rollout_policy::{self, RolloutPolicy};
use config_documents::{DocumentKind, Files, FilesError, MemoryFiles, Mounted, conf};
use repos::{Change, Oid, Reader, RepoPath};

pub(crate) use crate::entry::Heads;
use crate::entry::{Head, NodeName, NodeRecord, RepoName, RevisionRecord};
use crate::error::{Error, Result};
use crate::state::{State, View};
use crate::tree_files::{TreeFiles, in_repository, in_working_copy};

/// What `cluster.toml` says about a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traits {
    pub(crate) labels: BTreeSet<String>,
    pub(crate) groups: Vec<String>,
}

/// The files of a subcluster's target, as in a working copy.
pub(crate) fn files(view: &View, name: &RepoName, heads: &Heads) -> Result<Mounted<TreeFiles, TreeFiles>> {
    let of = |repo: &RepoName| {
        let commit = heads.get(repo).map_or(Oid::NULL, |head| head.commit);
        TreeFiles::of_commit(reader(view, repo)?, commit).map_err(Error::internal)
    };
    Ok(Mounted { subcluster: of(name)?, global: of(&RepoName::global())? })
}

/// Calls `read` with the change between two targets. Without a valid `cluster.toml` no node has a plan, and the result
/// is the default.
pub(crate) fn read_change<T: Default>(
    view: &View,
    name: &RepoName,
    from: &Heads,
    to: &Heads,
    read: impl FnOnce(&config_plan::Change<'_>) -> std::result::Result<T, FilesError>,
) -> Result<T> {
    let paths = changed_paths(view, from, to)?;
    let before = files(view, name, from)?;
    let after = files(view, name, to)?;
    let found = match config_plan::Change::new(&before, &after, &paths) {
        Ok(change) => read(&change),
        // A failure of the store says nothing about the plans.
        Err(error) => error.mistakes().map(|_| T::default()),
    };
    found.map_err(Error::internal)
}

/// The paths that differ between two targets, as in a working copy.
pub(crate) fn changed_paths(view: &View, from: &Heads, to: &Heads) -> Result<BTreeSet<String>> {
    let mut paths = BTreeSet::new();
    for (repo, head) in to {
        let before = from.get(repo).map_or(Oid::NULL, |head| head.commit);
        let changes = changes(&reader(view, repo)?, before, head.commit)?;
        paths.extend(changes.iter().map(|change| in_working_copy(repo, &change.path)));
    }
    Ok(paths)
}

fn reader(view: &View, repo: &RepoName) -> Result<Reader> {
    let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
    known.store.reader().map_err(Error::internal)
}

/// The paths of its repository that a revision changes.
pub(crate) fn paths_of(state: &State, view: &View, record: &RevisionRecord) -> Result<Vec<String>> {
    if !record.paths_truncated {
        return Ok(record.paths.clone());
    }
    let before = state.revision(&record.repo, record.revision - 1)?.map_or(Oid::NULL, |before| before.commit);
    let changes = changes(&reader(view, &record.repo)?, before, record.commit)?;
    Ok(changes.iter().map(|change| change.path.to_string()).collect())
}

/// Reads revisions that a node has named. Returns `None` unless they are of both of its repositories.
pub(crate) fn heads_of(node: &NodeRecord, named: &BTreeMap<String, ec_wire::Head>) -> Option<Heads> {
    let mut heads = Heads::new();
    for repo in [node.subcluster.clone(), RepoName::global()] {
        let head = named.get(repo.as_str())?;
        heads.insert(repo, Head { revision: head.revision, commit: head.commit.parse().ok()? });
    }
    Some(heads)
}

/// The policy of a subcluster at these revisions, if it has rings.
pub(crate) fn policy_at(view: &View, name: &RepoName, heads: &Heads) -> Result<Option<RolloutPolicy>> {
    Ok(policy_file_at(view, name, heads)?.filter(|policy| !policy.rings.is_empty()))
}

/// A file that cannot be read is from before the gate checked it, and has never had an effect.
fn policy_file_at(view: &View, name: &RepoName, heads: &Heads) -> Result<Option<RolloutPolicy>> {
    let Some(head) = heads.get(name) else { return Ok(None) };
    let reader = reader(view, name)?;
    let path = RepoPath::new(rollout_policy::FILE).expect("the name of a file is a path");
    let tree = reader.tree_of(head.commit).map_err(Error::internal)?;
    let entry = reader.entry(tree, &path).map_err(Error::internal)?;
    let Some(entry) = entry.filter(|entry| entry.mode.is_file()) else { return Ok(None) };
    match reader.blob(entry.id, MAX_DOCUMENT_BYTES) {
        Ok(data) => Ok(RolloutPolicy::parse(&data).ok()),
        Err(repos::Error::TooLarge { .. }) => Ok(None),
        Err(error) => Err(Error::internal(error)),
    }
}

/// `cluster.toml` at a revision; without nodes if it cannot be read.
pub(crate) fn cluster_at(view: &View, heads: &Heads) -> Result<Cluster> {
    let global = RepoName::global();
    let Some(head) = heads.get(&global) else { return Ok(Cluster::default()) };
    let files = TreeFiles::of_commit(reader(view, &global)?, head.commit).map_err(Error::internal)?;
    let files = Mounted { subcluster: MemoryFiles::default(), global: files };
    Ok(conf::read_cluster(&files).unwrap_or_default())
}

/// The nodes of a subcluster, with the labels and groups of the revision that they have.
pub(crate) fn traits(view: &View, name: &RepoName, heads: &Heads) -> Result<BTreeMap<NodeName, Traits>> {
    let cluster = cluster_at(view, heads)?;
    let traits = |node: &NodeName| match cluster.nodes.get(node.as_str()) {
        Some(known) => Traits { labels: known.labels.clone(), groups: known.groups.clone() },
        None => Traits::default(),
    };
    let nodes = view.nodes.values().filter(|record| record.subcluster == *name);
    Ok(nodes.map(|record| (record.name.clone(), traits(&record.name))).collect())
}

/// The members of DuraVIP, if `duravip.toml` changes or the members do: they agree on one configuration. A
/// witness of another subcluster reads no `duravip.toml` of this one, and asks the members who they are
/// (`duravip/src/daemon/peers/members.rs`). So it follows the rings of its own: rings across subclusters could wait for
/// each other for ever.
pub(crate) fn changed_members(view: &View, name: &RepoName, from: &Heads, to: &Heads) -> Result<BTreeSet<NodeName>> {
    let paths = changed_paths(view, from, to)?;
    Ok(members_between(view, name, &files(view, name, from)?, &files(view, name, to)?, &paths))
}

/// The same for two trees that differ at these paths.
pub(crate) fn members_between(
    view: &View,
    name: &RepoName,
    from: &dyn Files,
    to: &dyn Files,
    paths: &BTreeSet<String>,
) -> BTreeSet<NodeName> {
    let is_layer =
        |path: &String| path.split_once('/').is_some_and(|(_, file)| file == DocumentKind::Duravip.file_name());
    let is_changed = paths.iter().any(is_layer);
    // The members are in `global`: in `cluster.toml`, or in a file that it includes.
    if !is_changed && !paths.iter().any(|path| in_repository(name, path).0.is_global()) {
        return BTreeSet::new();
    }
    let before = members_in(name, from);
    let after = members_in(name, to);
    // Every node is a member by default, also in a cluster that does not use DuraVIP.
    let is_in_use = before.values().chain(after.values()).any(|member| !member.layers.is_empty());
    if !is_changed && (before == after || !is_in_use) {
        return BTreeSet::new();
    }
    let is_member = |node: &NodeName| before.contains_key(node.as_str()) || after.contains_key(node.as_str());
    let all = before.is_empty() && after.is_empty();
    view.nodes.keys().filter(|node| all || is_member(node)).cloned().collect()
}

/// What the members of DuraVIP have to agree on about one of them.
#[derive(PartialEq, Eq)]
struct Member {
    /// Its entry in `cluster.toml`. Groups count only as layers. Labels change neither who votes nor where a member is.
    entry: Node,
    /// The paths of the `duravip.toml` that it reads.
    layers: Vec<String>,
}

fn members_in(name: &RepoName, files: &dyn Files) -> BTreeMap<String, Member> {
    let mut members = BTreeMap::new();
    for node in conf::read_cluster(files).unwrap_or_default().members_of(name.as_str()) {
        let mut layers = owners::layer_paths(node);
        // A document that cannot be read exists.
        layers.retain(|path| !matches!(files.kind(path), Ok(None)));
        let entry = Node { labels: BTreeSet::new(), groups: Vec::new(), ..node.clone() };
        members.insert(node.name.clone(), Member { entry, layers });
    }
    members
}

fn changes(reader: &Reader, from: Oid, to: Oid) -> Result<Vec<Change>> {
    let before = if from.is_null() { None } else { Some(reader.tree_of(from).map_err(Error::internal)?) };
    let after = reader.tree_of(to).map_err(Error::internal)?;
    reader.changes(before, after).map_err(Error::internal)
}
