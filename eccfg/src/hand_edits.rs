//! Where local edits meet installed files that were edited by hand on a node.

use config_documents::Mistake;
use config_plan::Comparison;
use config_plan::hand_edits::collisions;
use repos::worktree::WorkingCopy;

use crate::context::blocking;
use crate::error::CommandError;
use crate::node_specs::Reported;
use crate::trees::{CommittedFiles, edited_paths, with_edits};

/// Returns a note for each such file that the local edits change. `only` names the one node that counts.
pub async fn notes(
    wc: &WorkingCopy,
    subcluster: &str,
    reported: &Reported,
    only: Option<&str>,
) -> Result<Vec<Mistake>, CommandError> {
    let mut nodes = reported.nodes.clone();
    nodes.retain(|node| reported.hand_edits.contains_key(&node.name));
    nodes.retain(|node| only.is_none_or(|only| node.name == only));
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let changed = edited_paths(wc).await?;
    let wc = wc.clone();
    let subcluster = subcluster.to_owned();
    let hand_edits = reported.hand_edits.clone();
    blocking(move || -> Result<_, CommandError> {
        let before = CommittedFiles::open(&wc)?;
        let after = with_edits(&before, wc.root(), &changed);
        let comparison =
            Comparison { subcluster: &subcluster, nodes: &nodes, before: &before, after: &after, changed: &changed };
        Ok(collisions(comparison, &hand_edits))
    })
    .await
}
