//! The versions that a moved node still has of its former subcluster.
//!
//! A move drops the node's reports, and the node keeps its files until it has accepted a target of the new subcluster.
//! Meanwhile its agent reports revision 0, or nothing. So the move saves the node's uses of secrets in a note.

use ec_wire::SecretUse;
use serde::{Deserialize, Serialize};

use super::Secrets;
use crate::entry::{NodeName, NodeRecord, RepoName, SecretId};
use crate::error::Result;
use crate::fleet::runs::runs_of_services;

/// Among a node's reports: its [`FormerUses`] as JSON.
const NAME: &str = "+secrets";

/// `None` for a node that has not moved, or of which no report has said what it runs.
pub(crate) type FormerUses = Option<Vec<FormerUse>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerUse {
    /// The subcluster whose files have the secret.
    pub(super) subcluster: RepoName,
    pub(super) id: SecretId,
    pub(super) used: SecretUse,
}

impl Secrets<'_> {
    /// Returns the uses that a move of a node has to save, with those of an earlier move that has not ended. Blocks.
    pub(crate) fn uses_before_move(self, node: &NodeName, to: &RepoName) -> Result<FormerUses> {
        let record = self.core.nodes().get(node)?;
        if record.subcluster == *to {
            return Ok(None);
        }
        let former = self.former_uses(&record)?;
        if self.report_with_values(&record)?.is_none() {
            return Ok(former);
        }
        let view = self.core.view();
        let mut uses = former.unwrap_or_default();
        for (heads, running) in self.running_on(&view, &record)? {
            if !running.is_listed {
                continue;
            }
            for (id, used) in self.uses(&view, &record.subcluster, &heads, &[running])? {
                uses.push(FormerUse { subcluster: record.subcluster.clone(), id, used });
            }
        }
        Ok(Some(uses))
    }

    /// Saves the result of [`uses_before_move`](Self::uses_before_move) once the node has moved.
    pub(crate) async fn save_uses_after_move(self, node: &NodeName, uses: FormerUses) {
        if uses.is_none() {
            return;
        }
        if let Err(error) = self.core.change_node_note(node, NAME, |saved: &mut FormerUses| *saved = uses).await {
            tracing::warn!(%node, %error, "the secrets that a moved node still has do not count as in use");
        }
    }

    /// Returns the saved uses of a node until it has left the files of its former subcluster. Blocks.
    pub(super) fn former_uses(self, node: &NodeRecord) -> Result<FormerUses> {
        let saved: FormerUses = self.core.node_note(&node.name, NAME)?;
        if saved.is_none() {
            return Ok(None);
        }
        let Some(report) = self.core.report_of_agent(&node.name)? else { return Ok(saved) };
        // The update that follows a move is never partial.
        let runs = runs_of_services(&node.name, &report).revisions;
        let has_arrived = runs.get(node.subcluster.as_str()).is_some_and(|head| head.revision > 0);
        Ok(if has_arrived { None } else { saved })
    }
}
