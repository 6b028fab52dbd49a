//! Entries whose commit has failed. They are on record among the node's reports, and the leader tries them again.
//!
//! The cause is mostly in a repository, such as a template that needs the facts of the new node. So every commit is a
//! reason for another attempt.
//!
//! Invariant: an attempt that fails for the same reason as before writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ec_wire::sync::blocking;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::moves::move_entries;
use super::{Document, NodeEntries, add_entries, in_time, reason};
use crate::actor::Actor;
use crate::core::Core;
use crate::entry::{Head, NodeName};
use crate::error::Result;

/// Among a node's reports: an [`Owed`] as JSON, or `null`.
const NAME: &str = "+entry";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// For causes outside of the repositories, such as a freeze, or a report of an agent.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// After a round of attempts, the gate is left to other commits for so many times as long as the round has taken.
const IDLE_FACTOR: u32 = 4;

/// A change of a node's entry that the servers still have to commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owed {
    pub(super) change: Change,
    /// Where the request came from, for the audit log.
    pub(super) from: IpAddr,
    /// What is wrong with the document, and why the last attempt has failed.
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Add {
        address: Option<IpAddr>,
    },
    Move,
    /// The entry of a member of a pool, which the task for [pools](super::pools) tries again.
    OfPool,
}

impl Owed {
    /// Blocks.
    pub fn read(core: &Core, node: &NodeName) -> Result<Option<Self>> {
        core.node_note(node, NAME)
    }
}

type AllOwed = BTreeMap<NodeName, Owed>;

/// What a round of attempts was based on.
#[derive(PartialEq, Eq)]
struct Inputs {
    nodes: Vec<NodeName>,
    heads: Vec<Head>,
}

impl NodeEntries {
    /// Commits the owed entries while this server leads. Never returns.
    pub async fn retry_owed(&self, core: &Core) {
        let mut last: Option<(Inputs, Instant)> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            if !core.is_leader() {
                continue;
            }
            let reader = core.clone();
            let Ok(Ok(owed)) = blocking(move || read_all(&reader)).await else { continue };
            let heads = core.repos().all().into_iter().map(|(_, repo)| repo.head).collect();
            let inputs = Inputs { nodes: owed.keys().cloned().collect(), heads };
            if last.as_ref().is_some_and(|(tried, when)| *tried == inputs && when.elapsed() < RETRY_INTERVAL) {
                continue;
            }
            let begun = Instant::now();
            self.retry(core, &owed).await;
            sleep(begun.elapsed() * IDLE_FACTOR).await;
            last = Some((inputs, begun));
        }
    }

    async fn retry(&self, core: &Core, owed: &AllOwed) {
        // The gate may accept some entries only together, and others only alone. Each gets its result below.
        if owed.len() > 1 {
            drop(self.commit_owed(core, owed).await);
        }
        for (node, one) in owed {
            let alone = AllOwed::from([(node.clone(), one.clone())]);
            let committed = self.commit_owed(core, &alone).await;
            let failure = failure(core, node, one.change, committed).await;
            record(core, node, failure.map(|why| Owed { why, ..one.clone() })).await;
        }
    }

    async fn commit_owed(&self, core: &Core, owed: &AllOwed) -> Result<()> {
        let Some((first, Owed { from, .. })) = owed.first_key_value() else { return Ok(()) };
        let actor = Actor::node(first.as_str(), *from);
        let mut moved = BTreeSet::new();
        let mut added = BTreeMap::new();
        for (node, one) in owed {
            if let Change::Add { address } = one.change {
                added.insert(node.clone(), address);
            } else {
                moved.insert(node.clone());
            }
        }
        let _turn = self.turn.lock().await;
        if !moved.is_empty() {
            in_time(core, move_entries(core, &actor, moved)).await?;
        }
        if !added.is_empty() {
            in_time(core, add_entries(core, &actor, added, false)).await?;
        }
        Ok(())
    }
}

/// Blocks.
fn read_all(core: &Core) -> Result<AllOwed> {
    let mut all = AllOwed::new();
    for node in core.nodes().all() {
        let owed = Owed::read(core, &node.name)?.filter(|owed| owed.change != Change::OfPool);
        all.extend(owed.map(|owed| (node.name.clone(), owed)));
    }
    Ok(all)
}

/// What is wrong with a node's entry after a commit with this result, if anything.
pub(super) async fn failure(core: &Core, node: &NodeName, change: Change, committed: Result<()>) -> Option<String> {
    match (committed, change) {
        (Err(error), Change::Add { .. }) => {
            Some(format!("global/cluster.toml does not name {node}: {}", reason(&error)))
        }
        (Err(error), Change::OfPool) => {
            Some(format!("the entry of {node} in global/cluster.toml waits: {}", reason(&error)))
        }
        (Err(error), Change::Move) => {
            Some(format!("global/cluster.toml has {node} in its previous subcluster: {}", reason(&error)))
        }
        (Ok(()), Change::Add { .. }) => {
            let core = core.clone();
            let node = node.clone();
            blocking(move || other_subcluster(&core, &node)).await.ok()?
        }
        (Ok(()), Change::Move | Change::OfPool) => None,
    }
}

/// An enrolment needs only a token, so it does not change an entry that an operator has written. Blocks.
fn other_subcluster(core: &Core, node: &NodeName) -> Option<String> {
    let own = core.nodes().get(node).ok()?.subcluster.to_string();
    let named = Document::read(core).ok()?.cluster.nodes.remove(node.as_str())?.subcluster;
    (named != own).then(|| format!("global/cluster.toml has {node} in {named}: set subcluster = \"{own}\" for it"))
}

/// Records what is owed for a node from now on.
pub(super) async fn record(core: &Core, node: &NodeName, owed: Option<Owed>) {
    let stored = core.change_node_note(node, NAME, move |note: &mut Option<Owed>| *note = owed);
    if let Err(error) = in_time(core, stored).await {
        tracing::warn!(%node, %error, "it is not on record whether the node has its entry in global/cluster.toml");
    }
}
