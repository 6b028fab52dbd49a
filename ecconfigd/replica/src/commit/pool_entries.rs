//! Refuses a user's edit of those keys of a member's entry that the leader would restore at once.

use std::collections::BTreeMap;

use config_documents::schema::cluster::{Cluster, Node};
use config_documents::{MemoryFiles, Mistake, Mounted, conf};
use config_plan::gate::GLOBAL;
use repos::{Oid, Reader};

use super::build::BatchBuilder;
use super::gate_check::Proposed;
use crate::cluster_toml::FILE;
use crate::cluster_toml::pools::MemberEntry;
use crate::entry::{PoolRecord, RepoName};
use crate::tree_files::TreeFiles;

/// Returns a mistake about the first such edit.
pub(super) fn check(builder: &BatchBuilder, proposed: &BTreeMap<RepoName, Proposed<'_>>) -> Option<Mistake> {
    let view = &builder.view;
    let global = proposed.get(&RepoName::global())?;
    let is_user = builder.client.actor.client().is_some_and(|client| client.account().is_some());
    let has_document = global.changes.iter().any(|change| change.path.as_str() == Some(FILE));
    if !is_user || !has_document || view.pool_members.is_empty() {
        return None;
    }
    let before = cluster_in(global.reader, global.before);
    let after = cluster_in(global.reader, global.tree);
    for (node, member) in view.pool_members.iter() {
        let Some(pool) = view.pool_of(node) else { continue };
        let Some(entry) = after.nodes.get(node.as_str()) else { continue };
        // The record may be ahead of the document.
        let is_kept = before.nodes.get(node.as_str()).is_some_and(|former| has_same_pool_keys(former, entry));
        let target = MemberEntry { pool, member };
        if !is_kept && !target.is_met_by(entry) {
            return Some(refusal(&entry.name, pool));
        }
    }
    None
}

/// Without nodes if the document is invalid, which the gate reports.
fn cluster_in(reader: &Reader, tree: Oid) -> Cluster {
    let files = Mounted { subcluster: MemoryFiles::default(), global: TreeFiles::new(reader, tree) };
    conf::read_cluster(&files).unwrap_or_default()
}

fn has_same_pool_keys(one: &Node, other: &Node) -> bool {
    one.groups == other.groups && one.pool == other.pool && one.ready == other.ready
}

fn refusal(node: &str, pool: &PoolRecord) -> Mistake {
    let message =
        format!("{node} is a member of the pool {}, so the servers set its `groups`, `pool` and `ready`", pool.name);
    let hint = "you may change its address, labels and ports; machines with other groups need another pool";
    Mistake { repo: GLOBAL.to_owned(), ..Mistake::whole(FILE, message) }.with_hint(hint)
}
