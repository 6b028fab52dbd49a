//! Where a change meets installed files that were edited by hand.
//!
//! The servers know only the paths of such edits. A node accepts a change that equals its edit, so these are notes.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::Mistake;

use crate::preview::Preview;
use crate::{Change, Comparison};

/// Returns a note for each such file that the change writes. `hand_edits` has their paths by node. Nodes without a plan are
/// left out. Blocks.
pub fn collisions(comparison: Comparison<'_>, hand_edits: &BTreeMap<String, Vec<String>>) -> Vec<Mistake> {
    let Ok(change) = Change::new(comparison.before, comparison.after, comparison.changed) else { return Vec::new() };
    let mut found: BTreeMap<Mistake, BTreeSet<&str>> = BTreeMap::new();
    for node in comparison.nodes {
        let Ok(preview) = change.diff_or_whole(node).and_then(|diff| Preview::of(&diff, comparison)) else { continue };
        for path in hand_edits.get(&node.name).into_iter().flatten() {
            let Some(source) = preview.written.get(path) else { continue };
            found.entry(note(source, path)).or_default().insert(&node.name);
        }
    }
    found.into_iter().map(|(mistake, nodes)| mistake.on_nodes(nodes)).collect()
}

/// Returns the message of the note about a file that was edited on this node alone, as the API has it.
pub fn message_about(node: &str, path: &str) -> String {
    ec_wire::Mistake::from(note("", path).on_nodes([node])).message
}

fn note(source: &str, path: &str) -> Mistake {
    let message = format!(
        "{path} was edited by hand, so this change may be refused until you run `eccfg adopt` or `eccfg node discard`"
    );
    Mistake::whole(source, message)
}
