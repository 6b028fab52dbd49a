//! Moves a node to another subcluster: first its record, then its entry.
//!
//! The order follows from the gate, which refuses an entry that contradicts the record. Until the entry has followed,
//! the node's daemons keep their former configuration.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ec_wire::sync::blocking;

use super::owed::{self, Change, Owed};
use super::{Document, Edit, NodeEntries, commit, in_time};
use crate::actor::Actor;
use crate::cluster_toml::{FILE, with_subcluster};
use crate::core::Core;
use crate::entry::{NodeName, RepoName};
use crate::error::{Error, Result};

impl NodeEntries {
    /// Moves a node on behalf of a client, whose request comes `from` there. Returns a note for the operator if the
    /// node has moved and its entry has not. Idempotent.
    pub async fn move_node(
        &self,
        core: &Core,
        actor: &Actor,
        from: IpAddr,
        node: &NodeName,
        to: &RepoName,
    ) -> Result<Option<String>> {
        // While the entry is outdated, the gate refuses all other entries.
        let _turn = self.turn.lock().await;
        let (reader, name, subcluster) = (core.clone(), node.clone(), to.clone());
        let prepare = move || {
            check_addresses(&reader, &name, &subcluster)?;
            let owed = Owed::read(&reader, &name)?;
            reader.secrets().uses_before_move(&name, &subcluster).map(|uses| (owed, uses))
        };
        // The move drops both with the node's reports.
        let (owed_before, uses) = blocking(prepare).await.map_err(Error::internal)??;
        core.nodes().move_to(actor, node, to).await?;
        core.secrets().save_uses_after_move(node, uses).await;

        let of_node = Actor::node(node.as_str(), from);
        let committed = in_time(core, move_entries(core, &of_node, [node.clone()].into())).await;
        let failure = owed::failure(core, node, Change::Move, committed).await;
        let owed_now = failure.clone().map(|why| Owed { change: Change::Move, from, why });
        owed::record(core, node, owed_now.or(owed_before.filter(|owed| owed.change != Change::Move))).await;
        Ok(failure)
    }
}

/// Refuses to change the members of two groups of DuraVIP at once, and without the node's handing over its addresses.
/// Blocks.
fn check_addresses(core: &Core, node: &NodeName, to: &RepoName) -> Result<()> {
    let record = core.nodes().get(node)?;
    let document = Document::read(core)?;
    let is_member = document.cluster.nodes.get(node.as_str()).is_some_and(|entry| entry.duravip);
    if !is_member || record.subcluster == *to {
        return Ok(());
    }
    for subcluster in [&record.subcluster, to] {
        if document.has_addresses(core, subcluster)? {
            return Err(Error::NotPossible(format!(
                "{node} takes part in DuraVIP, and {subcluster} has virtual addresses; set duravip = false for it in \
                 global/cluster.toml first"
            )));
        }
    }
    Ok(())
}

/// Commits the subclusters that these nodes have on record. A node without an entry gets none.
pub(super) async fn move_entries(core: &Core, actor: &Actor, nodes: BTreeSet<NodeName>) -> Result<()> {
    let edit = move |core: &Core, document: &Document| -> Result<Option<Edit>> {
        let mut text = document.text.clone();
        let mut moves = Vec::new();
        for node in &nodes {
            let to = core.nodes().get(node)?.subcluster.to_string();
            if document.cluster.nodes.get(node.as_str()).is_none_or(|entry| entry.subcluster == to) {
                continue;
            }
            let by_hand = || Error::NotPossible(format!("set subcluster = \"{to}\" for {node} by hand"));
            text = with_subcluster(&text, node.as_str(), &to).ok_or_else(by_hand)?;
            moves.push(format!("{node} to {to}"));
        }
        Ok((!moves.is_empty()).then(|| Edit { text, message: format!("Move {} in {FILE}", moves.join(", ")) }))
    };
    commit(core, actor, edit).await
}
