//! The lists that cidr's `blocked.never` names. A further entry exempts an attacker, and a missing one exposes a proxy.

use std::collections::BTreeSet;

use config_documents::schema::cidr::never_lists;
use config_documents::{DocumentKind, FilesError};

use crate::gate::LISTS;
use crate::gate::never_lists::candidates;
use crate::tree::{NodeTree, below, name_in_layer};
use crate::{CLUSTER_FILE, Change, NodeSpec, PlanError};

/// Whether a change of this path can give a node another list.
pub(super) fn may_change_with(path: &str) -> bool {
    let is_on_the_way = name_in_layer(path).is_some_and(|name| name.starts_with(LISTS) || LISTS.starts_with(name));
    is_on_the_way || path == CLUSTER_FILE
}

/// Returns the path because of which a node gets one of these lists differently.
pub(super) fn first_change(
    change: &Change<'_>,
    changed: &BTreeSet<String>,
    spec: &NodeSpec,
) -> Result<Option<String>, PlanError> {
    let after = change.after().node(spec).tree;
    let document = after.renderer().conf().document(DocumentKind::Cidr)?;
    for (name, _) in never_lists(&document) {
        for candidate in candidates(&after.layers, name) {
            // A link can replace a directory above the list.
            if let Some(path) = changed.iter().find(|path| **path == candidate || below(&candidate, path).is_some()) {
                return Ok(Some(path.clone()));
            }
        }
        let before = change.before()?.node(spec).tree;
        if source(&before, name)? != source(&after, name)? {
            return Ok(Some(CLUSTER_FILE.to_owned()));
        }
    }
    Ok(None)
}

fn source(tree: &NodeTree<'_>, name: &str) -> Result<Option<String>, FilesError> {
    for candidate in candidates(&tree.layers, name) {
        if tree.files.kind(&candidate)?.is_some() {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}
