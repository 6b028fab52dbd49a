//! Private keys in the commits of a push that the gate does not see: those behind the tip of `main`, and those of other
//! branches and tags. Every node can read them too.

use std::collections::HashSet;

use config_documents::Mistake;
use config_plan::gate::KeyRules;
use repos::{Change, ObjectKind, Oid, Reader};

use crate::error::{Error, Result};
use crate::tree_files::TreeFiles;

/// A reference as a push wants it.
#[derive(Clone, Copy)]
pub(super) struct PushedTip {
    pub(super) id: Oid,
    /// The gate judges the files of this tip.
    pub(super) is_main: bool,
}

/// Returns the first received commit with a key that the tip's `.gate.toml` refuses, and the refusal. `main` is the head
/// of the repository, whose keys are not new.
pub(super) fn find(reader: &Reader, tip: PushedTip, main: Oid) -> Result<Option<(Oid, Mistake)>> {
    let (commit, ObjectKind::Commit) = reader.peel(tip.id).map_err(Error::internal)? else { return Ok(None) };
    let tree = reader.tree_of(commit).map_err(Error::internal)?;
    let rules = KeyRules::read(&TreeFiles::new(reader, tree)).map_err(Error::internal)?;
    if !rules.refuses() {
        return Ok(None);
    }
    let present = TreeFiles::of_commit(reader, main).map_err(Error::internal)?.with_limit(u64::MAX);
    let mut waiting = vec![commit];
    let mut seen = HashSet::new();
    while let Some(id) = waiting.pop() {
        if !reader.is_received(id) || !seen.insert(id) {
            continue;
        }
        let commit = reader.commit(id).map_err(Error::internal)?;
        let before =
            commit.parents.first().map(|parent| reader.tree_of(*parent)).transpose().map_err(Error::internal)?;
        for change in reader.changes(before, commit.tree).map_err(Error::internal)? {
            if tip.is_main && is_in_tree(reader, tree, &change)? {
                continue;
            }
            let Some((path, data)) = change.path.as_str().zip(received_text(reader, &change)?) else { continue };
            if let Some(refusal) = rules.refusal(path, &data, Some(&present)).map_err(Error::internal)? {
                return Ok(Some((id, refusal)));
            }
        }
        waiting.extend(commit.parents);
    }
    Ok(None)
}

fn is_in_tree(reader: &Reader, tree: Oid, change: &Change) -> Result<bool> {
    let entry = reader.entry(tree, &change.path).map_err(Error::internal)?;
    Ok(entry.map(|entry| (entry.mode, entry.id)) == change.new)
}

/// Returns the new content of a file, if the push brings it. A push has no object over the limit of a file.
fn received_text(reader: &Reader, change: &Change) -> Result<Option<Vec<u8>>> {
    let Some((_, id)) = change.new.filter(|(mode, id)| mode.is_file() && reader.is_received(*id)) else {
        return Ok(None);
    };
    reader.blob(id, u64::MAX).map(Some).map_err(Error::internal)
}
