//! Where a previewed change meets installed files that were edited by hand.
//!
//! The servers know only the paths of such edits. A node accepts a change that equals its edit, so these are notes.

use std::collections::{BTreeMap, BTreeSet};

use cluster_documents::Finding;
use cluster_plan::preview::Preview;
use cluster_plan::{Change, Comparison};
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
) -> Result<Vec<Finding>, CommandError> {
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

/// Leaves out the plans that cannot be made, because the command reports those itself. Blocks.
fn collisions(comparison: Comparison<'_>, hand_edits: &BTreeMap<String, Vec<String>>) -> Vec<Finding> {
    let Ok(change) = Change::new(comparison.before, comparison.after, comparison.changed) else { return Vec::new() };
    let mut found: BTreeMap<Finding, BTreeSet<&str>> = BTreeMap::new();
    for node in comparison.nodes {
        let Ok(preview) = change.diff_or_whole(node).and_then(|diff| Preview::of(&diff, comparison)) else { continue };
        for path in hand_edits.get(&node.name).into_iter().flatten() {
            let Some(source) = preview.written.get(path) else { continue };
            let message = format!(
                "{path} was edited by hand, so this change may be refused until you run `eccfg adopt` or \
                 `eccfg node discard`"
            );
            found.entry(Finding::whole(source, message)).or_default().insert(&node.name);
        }
    }
    found.into_iter().map(|(finding, nodes)| finding.on_nodes(nodes)).collect()
}
