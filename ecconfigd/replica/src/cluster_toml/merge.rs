//! Reconciles a commit with the servers' entries in `cluster.toml`.
//!
//! A server writes an entry so that an operator need not. Where an operator has written one, or has edited
//! the same lines, the server's entry is in the way: it would conflict, or leave the node in the document
//! twice. So it yields to an operator's entry of the same node, and otherwise moves to the end.

use std::collections::BTreeSet;

use config_plan::rollback::Entries;
use repos::{Content, Draft, Merge, MergeMode, Oid, RepoPath, TreeChange};
use toml::Table;

use super::FILE;
use super::text::{self, nodes_of};
use crate::error::{Error, Result};
use crate::tree_files::text_at;

/// The tree of a commit to `global`, without the servers' entries of nodes that the commit names a second time.
pub(crate) fn without_repeated_entries(draft: &mut Draft, tree: Oid) -> Result<Oid> {
    let path: RepoPath = FILE.parse().expect("the name of a file is a path");
    match read(draft, tree, &path)?.as_deref().and_then(text::without_repeated_entries) {
        Some(document) => write(draft, tree, &path, document),
        None => Ok(tree),
    }
}

/// Merges two trees of `global`: the newest one, and that of a commit on the older tree `base`.
///
/// The servers add, replace and remove the entries of pools all the time. If those are in the way, the trees are merged
/// without them, and the result gets the newest ones.
pub(crate) fn merge(draft: &mut Draft, base: Option<Oid>, newest: Oid, theirs: Oid) -> Result<Merge> {
    let whole = merge_entries(draft, base, newest, theirs)?;
    let Some(base) = base.filter(|_| whole.tree.is_none()) else { return Ok(whole) };
    let path: RepoPath = FILE.parse().expect("the name of a file is a path");
    let document = read(draft, newest, &path)?.unwrap_or_default();
    let present = text::pool_members_of(&document);
    let former = read(draft, base, &path)?.unwrap_or_default();
    // An entry that the commit itself changes must not be lost.
    let edited = Entries::parse(&former).differences(&Entries::parse(&read(draft, theirs, &path)?.unwrap_or_default()));
    let members = &(&present | &text::pool_members_of(&former)) - &edited;
    if members.is_empty() {
        return Ok(whole);
    }

    let base = without_entries(draft, base, &path, &members)?;
    let newest = without_entries(draft, newest, &path, &members)?;
    let theirs = without_entries(draft, theirs, &path, &members)?;
    let merge = merge_entries(draft, Some(base), newest, theirs)?;
    let Some(tree) = merge.tree else { return Ok(whole) };
    let merged = read(draft, tree, &path)?.unwrap_or_default();
    let entries = text::written_entries(&document, &(&present - &nodes_of(&merged)));
    let tree = write(draft, tree, &path, text::with_entries(&merged, &entries))?;
    Ok(Merge { tree: Some(tree), ..merge })
}

fn without_entries(draft: &mut Draft, tree: Oid, path: &RepoPath, nodes: &BTreeSet<String>) -> Result<Oid> {
    match read(draft, tree, path)? {
        Some(document) => write(draft, tree, path, text::without_written(&document, nodes)),
        None => Ok(tree),
    }
}

/// The same, where only the entries yield that the servers have added since `base`.
fn merge_entries(draft: &mut Draft, base: Option<Oid>, newest: Oid, theirs: Oid) -> Result<Merge> {
    let plain = draft.merge(base, newest, theirs, &MergeMode::Refuse).map_err(Error::internal)?;
    let path: RepoPath = FILE.parse().expect("the name of a file is a path");
    let is_good = match plain.tree {
        Some(tree) => read(draft, tree, &path)?.is_none_or(|text| text.parse::<Table>().is_ok()),
        None => !plain.conflicts.iter().any(|conflict| conflict.path == path),
    };
    let Some(mut document) = read(draft, newest, &path)?.filter(|_| !is_good) else { return Ok(plain) };
    let before = match base {
        Some(base) => nodes_of(&read(draft, base, &path)?.unwrap_or_default()),
        None => BTreeSet::new(),
    };
    let mut entries = Vec::new();
    for node in nodes_of(&document).difference(&before) {
        if let Some((rest, entry)) = text::take_entry(&document, node) {
            document = rest;
            entries.push((node.clone(), entry));
        }
    }
    if entries.is_empty() {
        return Ok(plain);
    }
    let newest = write(draft, newest, &path, document)?;
    let merge = draft.merge(base, newest, theirs, &MergeMode::Refuse).map_err(Error::internal)?;
    let Some(tree) = merge.tree else { return Ok(plain) };
    let document = read(draft, tree, &path)?.unwrap_or_default();
    let named = nodes_of(&document);
    entries.retain(|(node, _)| !named.contains(node));
    let left: Vec<String> = entries.into_iter().map(|(_, entry)| entry).collect();
    let tree = write(draft, tree, &path, text::with_entries(&document, &left))?;
    Ok(Merge { tree: Some(tree), ..merge })
}

/// The document's text; `None` if it is not one, which the gate refuses.
pub(super) fn read(draft: &Draft, tree: Oid, path: &RepoPath) -> Result<Option<String>> {
    text_at(draft, tree, path).map_err(Error::internal)
}

pub(super) fn write(draft: &mut Draft, tree: Oid, path: &RepoPath, text: String) -> Result<Oid> {
    let change = TreeChange::Put { path: path.clone(), mode: None, content: Content::Bytes(text.into()) };
    draft.apply(tree, &[change]).map_err(Error::internal)
}
