//! The servers' own commits to `global/cluster.toml`: a node that joins or enrols gets an entry there, the entry
//! follows it to another subcluster, and a removed node loses it.
//!
//! An entry is committed within the request that adds the node, after the node is registered. If the server
//! dies in between, the client gets no answer and repeats the request, which commits the entry then. Only a commit
//! that has failed is [`owed`]. So a cluster at rest writes no log entries, and an entry that an operator deletes
//! stays deleted until the node joins or enrols again.
//!
//! Invariants: only a move or a departure changes an existing entry. One that an operator writes replaces the server's.
//! The node is added whether or not its entry can be; the client then gets the entry and the reason. Apart from
//! nodes that are added, only the first of these commits names others: all that are registered, because
//! documents may refer only to named nodes once there are any. Client nodes, learners, and nodes whose
//! subcluster has virtual addresses already do not become members of DuraVIP: each member counts for the
//! addresses' quorum, whether it runs or not.
//!
//! Non-goals: the members of [`pools`].

mod moves;
pub mod owed;
pub mod pools;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config_documents::schema::cluster::Cluster;
use config_documents::schema::values::HostPort;
use config_documents::{ConfError, Files as _, MemoryFiles, Mounted, SearchPath, conf};
use ec_wire::RevisionSpec;
use ec_wire::sync::{blocking, locked};
use repos::{Content, TreeChange};
use tokio::time::Instant;

use self::owed::{Change, Owed};
use crate::actor::Actor;
use crate::cluster_toml::text::{self, Entry};
use crate::cluster_toml::{FILE, without_duravip};
use crate::commit::{CommitRequest, RepoChange};
use crate::core::Core;
use crate::entry::{Author, Head, NodeKind, NodeName, NodeRecord, RepoName};
use crate::error::{Error, Result};
use crate::tree_files::TreeFiles;

/// How long a request waits for its commit, and for the others before it. Shorter than the request's own time
/// limit: a client that gets no answer has no certificate, and its token is used up.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a commit is tried while other commits change the document, or there is no leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Nodes that a commit's message names.
const NAMED: usize = 5;

/// Writes the entries of nodes that this server adds and removes.
#[derive(Debug, Default)]
pub struct NodeEntries {
    /// The nodes whose requests wait for their entries, with the address of each. The next commit
    /// names all of them, so that many machines that enrol at once cost few revisions.
    waiting: Mutex<BTreeMap<NodeName, Option<IpAddr>>>,
    /// Held during a commit: concurrent ones would conflict.
    turn: tokio::sync::Mutex<()>,
    /// Whether servers have named nodes before, once that is known.
    have_begun: AtomicBool,
}

/// A new text of the document, and the message of its commit.
struct Edit {
    text: String,
    message: String,
}

impl NodeEntries {
    /// Commits the entry of a node that has joined or enrolled in a request `from` there. `address` is the node's own,
    /// if it is known. Returns a note for the operator if the commit fails.
    pub async fn add(&self, core: &Core, node: &NodeName, from: IpAddr, address: Option<IpAddr>) -> Option<String> {
        // The machine has no login, but the audit log knows it by now.
        let actor = &Actor::node(node.as_str(), from);
        locked(&self.waiting).insert(node.clone(), address);
        let added = in_time(core, self.add_in_turn(core, actor, node, address)).await;
        locked(&self.waiting).remove(node);
        let change = Change::Add { address };
        let failure = owed::failure(core, node, change, added).await;
        owed::record(core, node, failure.clone().map(|why| Owed { change, from, why })).await;
        let mut note = failure?;
        tracing::warn!(%node, "{note}");
        if let Some(entry) = entry_of(core, node, address).await {
            note.push_str(&format!("; the servers add this as soon as it is accepted:\n\n{entry}"));
        }
        Some(note)
    }

    async fn add_in_turn(&self, core: &Core, actor: &Actor, node: &NodeName, address: Option<IpAddr>) -> Result<()> {
        let _turn = self.turn.lock().await;
        let waiting = locked(&self.waiting).clone();
        if !waiting.contains_key(node) {
            // The request before this one has named the node.
            return Ok(());
        }
        match self.add_all(core, actor, waiting.clone()).await {
            // Perhaps because of another node.
            Err(Error::Refused { .. }) => add_entries(core, actor, [(node.clone(), address)].into(), false).await,
            Ok(()) => {
                locked(&self.waiting).retain(|node, _| !waiting.contains_key(node));
                Ok(())
            }
            failed => failed,
        }
    }

    async fn add_all(&self, core: &Core, actor: &Actor, waiting: BTreeMap<NodeName, Option<IpAddr>>) -> Result<()> {
        // Another server may have registered the node.
        if waiting.keys().any(|node| core.nodes().get(node).is_err()) {
            core.catch_up().await?;
        }
        let is_first = !self.have_begun(core).await?;
        add_entries(core, actor, waiting, is_first).await
    }

    /// Ends a node's membership of DuraVIP. Idempotent.
    pub async fn leave_duravip(&self, core: &Core, actor: &Actor, node: &NodeName) -> Result<()> {
        core.catch_up().await?;
        let name = core.nodes().get(node)?.name.to_string();
        let edit = move |_: &Core, document: &Document| {
            let Some(entry) = document.cluster.nodes.get(&name).filter(|entry| entry.duravip) else { return Ok(None) };
            let by_hand = || Error::NotPossible(format!("set duravip = false for {name} in global/{FILE} by hand"));
            let text = without_duravip(&document.text, entry).ok_or_else(by_hand)?;
            Ok(Some(Edit { text, message: format!("Take {name} out of DuraVIP in {FILE}") }))
        };
        let committed = in_time(core, async {
            let _turn = self.turn.lock().await;
            commit(core, actor, edit).await
        });
        committed.await.map_err(|error| match error {
            Error::Refused { .. } => {
                Error::NotPossible(format!("the gate refuses duravip = false: {}", reason(&error)))
            }
            other => other,
        })
    }

    /// Removes the entry of a removed node. One that an operator has changed stays.
    pub async fn remove(&self, core: &Core, actor: &Actor, node: &NodeName) {
        let name = node.to_string();
        let edit = move |_: &Core, document: &Document| {
            let text = text::without_entry(&document.text, &name);
            Ok(text.map(|text| Edit { text, message: format!("Remove {name} from {FILE}") }))
        };
        let removed = in_time(core, async {
            let _turn = self.turn.lock().await;
            commit(core, actor, edit).await
        });
        if let Err(error) = removed.await {
            tracing::warn!(%node, "global/cluster.toml still names the removed node: {}", reason(&error));
        }
    }

    /// Whether a revision of `global` is by the servers.
    async fn have_begun(&self, core: &Core) -> Result<bool> {
        if self.have_begun.load(Ordering::Relaxed) {
            return Ok(true);
        }
        let (core, own) = (core.clone(), author(core).to_string());
        let found = blocking(move || core.repos().has_revision_by(&RepoName::global(), &own));
        let found = found.await.map_err(Error::internal)??;
        self.have_begun.store(found, Ordering::Relaxed);
        Ok(found)
    }
}

/// The result of a commit, unless that takes longer than [`TIMEOUT`].
async fn in_time(core: &Core, committed: impl Future<Output = Result<()>> + Send) -> Result<()> {
    match core.timing().within(TIMEOUT, committed).await {
        Ok(result) => result,
        Err(_) => Err(Error::Unavailable("the commit has timed out, and may still happen".into())),
    }
}

/// The entry that a node lacks; `None` if it has one.
async fn entry_of(core: &Core, node: &NodeName, address: Option<IpAddr>) -> Option<Entry> {
    let (core, record) = (core.clone(), core.nodes().get(node).ok()?);
    let lacking = move || {
        let document = Document::read(&core).ok()?;
        if document.cluster.nodes.contains_key(record.name.as_str()) {
            return None;
        }
        document.entry(&core, &record, address).ok()
    };
    blocking(lacking).await.ok()?
}

/// Commits the entries that these nodes lack, or `all` registered nodes.
async fn add_entries(core: &Core, actor: &Actor, nodes: BTreeMap<NodeName, Option<IpAddr>>, all: bool) -> Result<()> {
    let edit = move |core: &Core, document: &Document| {
        let named = &document.cluster.nodes;
        let all = all || named.is_empty();
        let is_due = |record: &NodeRecord| {
            let is_wanted = (all && core.pools().of_node(&record.name).is_none()) || nodes.contains_key(&record.name);
            !named.contains_key(record.name.as_str()) && is_wanted
        };
        let due: Vec<_> = core.nodes().all().into_iter().filter(|record| is_due(record)).collect();
        let entry = |record: &NodeRecord| document.entry(core, record, nodes.get(&record.name).copied().flatten());
        let entries = due.iter().map(|record| entry(record)).collect::<Result<Vec<_>>>()?;
        let text = text::with_entries(&document.text, &entries);
        Ok((!entries.is_empty()).then(|| Edit { text, message: message_for(&entries) }))
    };
    commit(core, actor, edit).await
}

/// The document at a revision of `global`.
struct Document {
    head: Head,
    text: String,
    cluster: Cluster,
}

impl Document {
    /// Blocks.
    fn read(core: &Core) -> Result<Self> {
        let head = core.repos().head(&RepoName::global())?;
        let files = files(core, &RepoName::global(), head)?;
        let data = files.read(FILE).map_err(Error::internal)?.unwrap_or_default();
        let text = String::from_utf8(data).map_err(|_| Error::Invalid("it is not UTF-8".into()))?;
        let mounted = Mounted { subcluster: MemoryFiles::default(), global: &files };
        let cluster = conf::read_cluster(&mounted).map_err(|error| match error {
            ConfError::Refused(mistakes) => Error::Refused { mistakes: mistakes.into_iter().map(Into::into).collect() },
            error => Error::internal(error),
        })?;
        Ok(Self { head, text, cluster })
    }

    /// The entry for a node, which came from `address` if it runs no ecconfigd. Blocks.
    fn entry(&self, core: &Core, record: &NodeRecord, address: Option<IpAddr>) -> Result<Entry> {
        let server = record.address.as_deref().and_then(|address| address.parse::<HostPort>().ok());
        let votes =
            record.kind == NodeKind::Server && core.members().get(&record.name).is_some_and(|member| member.voter);
        Ok(Entry {
            node: record.name.to_string(),
            host: server.as_ref().map(|server| server.host.to_string()).or(address.map(|address| address.to_string())),
            port: server.map(|server| server.port),
            subcluster: record.subcluster.to_string(),
            duravip: votes && !self.has_addresses(core, &record.subcluster)?,
        })
    }

    /// Whether a node of the subcluster reads a `duravip.toml` with virtual addresses.
    fn has_addresses(&self, core: &Core, subcluster: &RepoName) -> Result<bool> {
        let global = files(core, &RepoName::global(), self.head)?;
        let files = Mounted { subcluster: files(core, subcluster, core.repos().head(subcluster)?)?, global };
        let registered = core.nodes().all().into_iter().filter(|node| node.subcluster == *subcluster);
        let named = self.cluster.nodes_of(subcluster.as_str()).map(|node| node.name.clone());
        let nodes: BTreeSet<String> = registered.map(|node| node.name.to_string()).chain(named).collect();
        let own = nodes.iter().map(|node| SearchPath::of_node(node, self.cluster.groups_of(node)));
        let mut seen = BTreeSet::new();
        for path in [SearchPath::shared()]
            .into_iter()
            .chain(own)
            .flat_map(|path| path.layers_of("duravip.toml").collect::<Vec<_>>())
        {
            if !seen.insert(path.clone()) {
                continue;
            }
            let Some(data) = files.read(&path).map_err(Error::internal)? else { continue };
            let layer = String::from_utf8_lossy(&data).parse::<toml::Table>().unwrap_or_default();
            if layer.get("vip").and_then(toml::Value::as_table).is_some_and(|vips| !vips.is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn files(core: &Core, repo: &RepoName, head: Head) -> Result<TreeFiles> {
    let reader = core.repos().store(repo)?.reader().map_err(Error::internal)?;
    TreeFiles::of_commit(reader, head.commit).map_err(Error::internal)
}

/// Commits an edit of the document's newest text, unless there is nothing to do. `edit` blocks.
async fn commit<F>(core: &Core, actor: &Actor, edit: F) -> Result<()>
where
    F: Fn(&Core, &Document) -> Result<Option<Edit>> + Clone + Send + 'static,
{
    let begun = Instant::now();
    loop {
        let (reading, edit) = (core.clone(), edit.clone());
        let edited = blocking(move || -> Result<_> {
            let document = Document::read(&reading)?;
            Ok(edit(&reading, &document)?.map(|edit| (document.head.revision, edit)))
        });
        let Some((base, edit)) = edited.await.map_err(Error::internal)?? else { return Ok(()) };
        let path = FILE.parse().expect("the name of a file is a path");
        let change = TreeChange::Put { path, mode: None, content: Content::Bytes(edit.text.into()) };
        let change = RepoChange { base: RevisionSpec::Number(base), changes: vec![change] };
        let repos = [(RepoName::global(), change)].into();
        let request = CommitRequest::new(author(core), edit.message, repos);
        match core.commit(actor, request).await {
            Ok(_) => return Ok(()),
            // Tried again on the newest text, which also shows whether an attempt without an answer was
            // executed.
            Err(Error::Conflict { .. } | Error::Unavailable(_) | Error::NotDone(_) | Error::Overloaded { .. })
                if begun.elapsed() < core.timing().stretch(RETRY_TIMEOUT) =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await
            }
            Err(error) => return Err(error),
        }
    }
}

/// The author of the servers' own commits.
fn author(core: &Core) -> Author {
    Author::of_cluster(&core.cluster())
}

fn message_for(entries: &[Entry]) -> String {
    let names: Vec<&str> = entries.iter().take(NAMED).map(|entry| entry.node.as_str()).collect();
    match entries.len() - names.len() {
        0 => format!("Add {} to {FILE}", names.join(", ")),
        more => format!("Add {} and {more} more to {FILE}", names.join(", ")),
    }
}

/// The address of a machine as others may reach it: not the one of a tunnel or proxy on this machine.
pub fn reachable(from: IpAddr) -> Option<IpAddr> {
    let from = from.to_canonical();
    let is_link_local = matches!(from, IpAddr::V6(address) if address.is_unicast_link_local());
    (!from.is_loopback() && !is_link_local).then_some(from)
}

/// An error for the operator, on one line.
fn reason(error: &Error) -> String {
    let Error::Refused { mistakes } = error else { return error.to_string() };
    let first = mistakes.first().map_or_else(String::new, |mistake| {
        let hint = mistake.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
        format!("{}:{}: {}{hint}", mistake.file, mistake.line, mistake.message)
    });
    match mistakes.len() {
        0 | 1 => first,
        several => format!("{first}, and {} more", several - 1),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn addresses_of_tunnels_are_left_out() {
        let reachable = |from: &str| reachable(from.parse().unwrap()).map(|address| address.to_string());
        for (from, expected) in [
            ("10.0.0.4", Some("10.0.0.4")),
            ("::ffff:10.0.0.4", Some("10.0.0.4")),
            ("2001:db8::4", Some("2001:db8::4")),
            ("127.0.0.1", None),
            ("::1", None),
            ("::ffff:127.0.0.1", None),
            ("fe80::4", None),
        ] {
            assert_eq!(reachable(from).as_deref(), expected, "{from}");
        }
    }
}
