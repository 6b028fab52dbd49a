//! Where the repositories differ from the records of a pool, and the commits that end those differences.

use std::collections::BTreeSet;
use std::sync::Arc;

use config_documents::Files as _;
use config_plan::services::accepted;
use config_plan::templates::facts;
use ec_wire::RevisionSpec;
use ec_wire::pools::pool_in_name;
use ec_wire::sync::blocking;
use repos::{Content, RepoPath, TreeChange};

use super::live_trees;
use crate::actor::Actor;
use crate::cluster_toml::FILE;
use crate::cluster_toml::pools::{MemberEntry, with_replaced};
use crate::commit::{CommitRequest, RepoChange};
use crate::core::Core;
use crate::entry::{NodeName, PoolMemberRecord, PoolRecord, RepoName};
use crate::error::{Error, Result};
use crate::node_entries::owed::Owed;
use crate::node_entries::{Document, NAMED, author, files};
use crate::tree_files::TreeFiles;

/// What a commit for a pool changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The files that the cluster owns in the layers of members.
    Facts,
    /// `global/cluster.toml`.
    Entries,
}

/// The present and former members for which something has to be committed.
#[derive(Default)]
pub(super) struct Due {
    facts: Vec<NodeName>,
    entries: Vec<NodeName>,
    /// Members that have their entry, and still a refusal on record.
    pub(super) outdated_refusals: Vec<NodeName>,
}

impl Subject {
    /// An entry may need the facts of its node, so those come first.
    pub(super) const ALL: [Self; 2] = [Self::Facts, Self::Entries];
}

impl Due {
    pub(super) async fn read(core: &Core, pool: &Arc<PoolRecord>) -> Result<Self> {
        let core = core.clone();
        let pool = Arc::clone(pool);
        blocking(move || Self::compare(&core, &pool)).await.map_err(Error::internal)?
    }

    pub(super) fn of(&self, subject: Subject) -> &[NodeName] {
        match subject {
            Subject::Facts => &self.facts,
            Subject::Entries => &self.entries,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.facts.is_empty() && self.entries.is_empty()
    }

    /// Blocks.
    fn compare(core: &Core, pool: &PoolRecord) -> Result<Self> {
        let named = Document::read(core)?.cluster.nodes;
        let subcluster = &pool.terms.subcluster;
        let layers = files(core, subcluster, core.repos().head(subcluster)?)?;
        // After the repositories, so that it has every member that they name.
        let view = core.pools().view();

        let mut due = Self::default();
        for member in view.members_of_pool(&pool.name) {
            let node = &member.node;
            if !named.get(node.as_str()).is_some_and(|entry| MemberEntry { pool, member }.is_met_by(entry)) {
                due.entries.push(node.clone());
            } else if Owed::read(core, node)?.is_some() {
                due.outdated_refusals.push(node.clone());
            }
            if !member.is_ready && !facts_changes(core, &layers, node)?.is_empty() {
                due.facts.push(node.clone());
            }
        }

        let former = |name: &str| {
            let node = name.parse::<NodeName>().ok()?;
            (pool.has_named(name) && !view.nodes.contains_key(&node)).then_some(node)
        };
        let of_pool = named.values().filter(|entry| entry.pool.as_ref() == Some(&pool.name));
        due.entries.extend(of_pool.filter_map(|entry| former(&entry.name)));
        for node in layers.root_names().map_err(Error::internal)?.iter().filter_map(|name| former(name)) {
            if !named.contains_key(node.as_str()) && !facts_changes(core, &layers, &node)?.is_empty() {
                due.facts.push(node);
            }
        }
        Ok(due)
    }
}

/// Returns a node, an entry or a layer with a name that the servers would take for one of this pool's members. Blocks.
pub(super) fn namesake(core: &Core, pool: &str, subcluster: &RepoName) -> Result<Option<String>> {
    let mut names: Vec<String> = core.nodes().all().iter().map(|node| node.name.to_string()).collect();
    names.extend(Document::read(core)?.cluster.nodes.into_keys());
    names.extend(files(core, subcluster, core.repos().head(subcluster)?)?.root_names().map_err(Error::internal)?);
    Ok(names.into_iter().find(|name| pool_in_name(name) == Some(pool)))
}

/// Commits what is due for these nodes.
pub(super) async fn commit(core: &Core, pool: &Arc<PoolRecord>, subject: Subject, nodes: Vec<NodeName>) -> Result<()> {
    let reader = core.clone();
    let record = Arc::clone(pool);
    let prepare = move || match subject {
        Subject::Facts => facts_request(&reader, &record, &nodes),
        Subject::Entries => entries_request(&reader, &record, &nodes),
    };
    let request = blocking(prepare).await.map_err(Error::internal)??;
    core.commit(&Actor::pool(&pool.name), request).await.map(drop)
}

/// Blocks.
fn entries_request(core: &Core, pool: &PoolRecord, nodes: &[NodeName]) -> Result<CommitRequest> {
    let document = Document::read(core)?;
    let view = core.pools().view();
    let mut entries = Vec::new();
    let mut arriving = Vec::new();
    let mut ready = Vec::new();
    let mut gone = Vec::new();
    for node in nodes {
        let Some(member) = view.pool_members.get(node) else {
            gone.push(node);
            continue;
        };
        entries.push(MemberEntry { pool, member });
        if member.is_ready { ready.push(node) } else { arriving.push(node) }
    }
    let names: BTreeSet<String> = nodes.iter().map(NodeName::to_string).collect();
    let text = with_replaced(&document.text, &names, &entries)
        .ok_or_else(|| Error::Invalid("its entry needs a header of its own, such as [node.NAME]".to_owned()))?;
    live_trees::check(core, document.head, &text)?;

    let clauses = [clause("add", &arriving), clause("mark as ready", &ready), clause("remove", &gone)];
    let title = format!("Pool {}: {}", pool.name, clauses.into_iter().flatten().collect::<Vec<_>>().join("; "));
    let message = format!("{title}\n\nPool-Entries: {}\n", pool.name);
    let put = TreeChange::Put { path: path_of(FILE)?, mode: None, content: Content::Bytes(text.into()) };
    let change = RepoChange { base: RevisionSpec::Number(document.head.revision), changes: vec![put] };
    Ok(CommitRequest::new(author(core), message, [(RepoName::global(), change)].into()))
}

/// Blocks.
fn facts_request(core: &Core, pool: &PoolRecord, nodes: &[NodeName]) -> Result<CommitRequest> {
    let subcluster = &pool.terms.subcluster;
    let head = core.repos().head(subcluster)?;
    let layers = files(core, subcluster, head)?;
    let mut changes = Vec::new();
    for node in nodes {
        changes.extend(facts_changes(core, &layers, node)?);
    }

    let (present, gone): (Vec<&NodeName>, Vec<&NodeName>) =
        nodes.iter().partition(|node| core.nodes().get(node).is_ok());
    let clauses = [clause("add the facts of", &present), clause("remove the facts of", &gone)];
    let message = format!("Pool {}: {}", pool.name, clauses.into_iter().flatten().collect::<Vec<_>>().join("; "));
    let change = RepoChange { base: RevisionSpec::Number(head.revision), changes };
    Ok(CommitRequest::new(author(core), message, [(subcluster.clone(), change)].into()))
}

/// Returns the changes that add the facts which a member has offered, or remove the files of a former member. Blocks.
fn facts_changes(core: &Core, layers: &TreeFiles, node: &NodeName) -> Result<Vec<TreeChange>> {
    let mut changes = Vec::new();
    if core.nodes().get(node).is_err() {
        for path in [facts::FILE, accepted::FILE].map(|name| format!("{node}/{name}")) {
            if layers.kind(&path).map_err(Error::internal)?.is_some() {
                changes.push(TreeChange::Delete { path: path_of(&path)? });
            }
        }
        return Ok(changes);
    }
    let path = format!("{node}/{}", facts::FILE);
    if layers.kind(&path).map_err(Error::internal)?.is_none()
        && let Some(text) = core.node_note::<Option<String>>(node, PoolMemberRecord::OFFERED_FACTS)?
    {
        changes.push(TreeChange::Put { path: path_of(&path)?, mode: None, content: Content::Bytes(text.into()) });
    }
    Ok(changes)
}

fn path_of(text: &str) -> Result<RepoPath> {
    text.parse().map_err(|_| Error::Invalid(format!("{text} cannot be a path")))
}

/// Such as `add web-1, web-2`. `None` without nodes.
fn clause(verb: &str, nodes: &[&NodeName]) -> Option<String> {
    match nodes.len() {
        0 => None,
        1..=NAMED => Some(format!("{verb} {}", nodes.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(", "))),
        count => Some(format!("{verb} {count} members")),
    }
}
