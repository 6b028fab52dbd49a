//! The git index of a tree, made from its manifest.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use super::fs_at::{self, StatData};
use super::gitindex::{self, IndexEntry, IndexPatcher};
use super::manifest::{DiskFile, Entry, Leaf, Manifest, PathKey};
use super::plan::MountPlan;
use super::sync::PendingSync;

/// Patches the changed entries of the spare tree's index, if its stat data is `old`. False if the index must
/// be written anew.
pub(crate) fn patch_index(
    patcher: &mut IndexPatcher,
    git: &OwnedFd,
    old: Option<StatData>,
    plan: &MountPlan,
    manifest: &Manifest,
    to_sync: &mut PendingSync,
) -> std::io::Result<bool> {
    let Some(old) = old.filter(|_| plan.is_partial) else { return Ok(false) };
    let entries: Vec<_> = plan.files.iter().filter_map(|file| manifest.get(&file.path)).filter_map(upstream).collect();
    let Some(file) = fs_at::open_unchanged_at(git, b"index", &old)? else { return Ok(false) };
    let is_patched = patcher.patch(&file, &entries)?;
    if is_patched {
        to_sync.push(file.into());
    }
    Ok(is_patched)
}

/// Encodes the index for a tree with this manifest, with the planned HEAD, staged changes and conflicts.
pub(crate) fn index_bytes(manifest: &Manifest, plan: &MountPlan) -> Vec<u8> {
    let conflicts: Vec<(Vec<u8>, [Option<Leaf>; 3])> =
        plan.conflicts.iter().map(|c| (c.path_bytes(), [c.side(0), c.side(1), c.side(2)])).collect();
    let staged = plan.staged.iter().map(|s| (PathKey::clone(&s.path), (s.leaf, s.intent_to_add)));
    let mut overlay: BTreeMap<PathKey, (Option<Leaf>, bool)> =
        plan.branch.diff.iter().map(|(p, leaf)| (PathKey::clone(p), (*leaf, false))).collect();
    overlay.extend(staged);
    encode_index(manifest, &overlay, &conflicts)
}

/// Encodes the index for a manifest: the base, except where `overlay` or a conflict differs.
pub(crate) fn encode_index(
    manifest: &Manifest,
    overlay: &BTreeMap<PathKey, (Option<Leaf>, bool)>,
    conflicts: &[(Vec<u8>, [Option<Leaf>; 3])],
) -> Vec<u8> {
    /// The size of a typical entry.
    const ENTRY_BYTES: usize = 112;
    let size_hint = (manifest.entries.len() + overlay.len()) * ENTRY_BYTES;
    let is_conflict = |path: &[u8]| conflicts.iter().any(|(p, _)| p == path);
    if overlay.is_empty() && conflicts.is_empty() {
        // The common case with ten thousand entries, while the update waits: encode without collecting them.
        return gitindex::encode(manifest.entries.iter().filter_map(upstream), size_hint);
    }
    let kept = manifest.entries.iter().filter(|e| !overlay.contains_key(&e.path) && !is_conflict(&e.path));
    let mut entries: Vec<IndexEntry<'_>> = kept.filter_map(upstream).collect();
    for (path, (leaf, intent)) in overlay.iter().filter(|(path, _)| !is_conflict(path)) {
        if let Some(leaf) = leaf {
            let on_disk = manifest.get(path).and_then(|e| e.on_disk.as_ref());
            entries.push(index_entry(path, *leaf, on_disk, *intent));
        }
    }
    for (path, sides) in conflicts {
        for (stage, leaf) in (1..).zip(sides) {
            if let Some(leaf) = leaf {
                entries.push(IndexEntry { path, leaf: *leaf, stage, stat: None, intent_to_add: false });
            }
        }
    }
    entries.sort_by(|a, b| (a.path, a.stage).cmp(&(b.path, b.stage)));
    gitindex::encode(entries, size_hint)
}

fn index_entry<'a>(path: &'a [u8], leaf: Leaf, on_disk: Option<&DiskFile>, intent_to_add: bool) -> IndexEntry<'a> {
    let stat = on_disk.filter(|h| h.leaf() == Some(leaf)).map(|h| h.stat);
    IndexEntry { path, leaf, stage: 0, stat, intent_to_add }
}

/// The index entry for the upstream version.
fn upstream(known: &Entry) -> Option<IndexEntry<'_>> {
    Some(index_entry(&known.path, known.base?, known.on_disk.as_ref(), false))
}
