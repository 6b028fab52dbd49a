//! Compares the two trees in advance, so that a small update needs to plan only the affected paths.
//!
//! Nearly every update changes a few files of thousands. Without preparation, finding these takes several
//! passes over all files (plan, steps, manifest, git's index) while the update waits. A resident program
//! compares the trees when it is idle ([`Inner::maintain`]), and the next update is planned only for the
//! paths in which the trees or the commits differ. Reinstating the displaced tree uses a comparison, too.
//!
//! # Validity
//! A comparison is tied to the identity of the manifests that it was made from. Any new information about a
//! tree puts another manifest into the cache, and then the comparison is not used. It covers only the
//! simplest case: both trees have the same paths, they differ only in unchanged tracked files, and nothing is
//! staged. Every other update takes the general path.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entries::{Chunk, Entries};
use super::error::Result;
use super::inner::Inner;
use super::journal::{self, Seen};
use super::manifest::{DirMeta, DiskFile, Entry, Leaf, Manifest, PathKey};
use super::patch::is_up_to_date;
use super::survey::Survey;
use super::tree::Tree;

/// The parts of a manifest by identity rather than by value.
struct ManifestIdentity {
    entries: Arc<Entries>,
    dirs: Arc<Vec<(PathKey, DirMeta)>>,
}

impl ManifestIdentity {
    fn of(manifest: &Manifest) -> ManifestIdentity {
        ManifestIdentity { entries: Arc::clone(&manifest.entries), dirs: Arc::clone(&manifest.dirs) }
    }

    fn is_of(&self, manifest: &Manifest) -> bool {
        Arc::ptr_eq(&self.entries, &manifest.entries) && Arc::ptr_eq(&self.dirs, &manifest.dirs)
    }
}

/// The comparison of one mount, with the manifests that it is valid for.
pub(crate) struct ComparedMount {
    live: ManifestIdentity,
    spare: ManifestIdentity,
    pub comparison: Comparison,
}

pub(crate) struct Comparison {
    /// The paths in which the trees differ, sorted. In both trees they are unchanged tracked files.
    differing: Vec<PathKey>,
    /// The local edits in the live tree.
    pub seen: Vec<Seen>,
    /// Every tracked file of the spare tree equals upstream.
    pub spare_is_clean: bool,
}

/// True for an unchanged tracked file.
fn is_plain(entry: &Entry) -> bool {
    entry.base.is_some() && entry.on_disk.as_ref().and_then(DiskFile::leaf) == entry.base
}

/// The paths in which two chunks of equal length differ; `None` if they differ in more than contents.
fn differing_paths(live: &Chunk, spare: &Arc<Chunk>) -> Option<Vec<PathKey>> {
    let mut differing = Vec::new();
    if live.has_twin(spare) {
        return Some(differing);
    }
    for (l, s) in live.entries.iter().zip(spare.entries.iter()) {
        // Nearly always the same allocation.
        if !Arc::ptr_eq(&l.path, &s.path) && l.path != s.path {
            return None;
        }
        if l.base == s.base && is_up_to_date(l, s) {
            continue;
        }
        if !is_plain(l) || !is_plain(s) {
            return None;
        }
        differing.push(PathKey::clone(&l.path));
    }
    if differing.is_empty() {
        live.set_twin(spare);
    }
    Some(differing)
}

impl ComparedMount {
    /// `None` if the trees differ in more than contents.
    pub(crate) fn of(live: &Manifest, spare: &Manifest) -> Option<ComparedMount> {
        let same_dirs = live.dirs.len() == spare.dirs.len()
            && live.dirs.iter().zip(spare.dirs.iter()).all(|(l, s)| l.0 == s.0 && l.1.is_like(&s.1));
        if !same_dirs || live.entries.len() != spare.entries.len() {
            return None;
        }
        let mut differing = Vec::new();
        let spare_is_clean = spare.staged.is_empty() && spare.entries.dirty().all(|entry| entry.base.is_none());
        for (live, spare) in live.entries.chunks().iter().zip(spare.entries.chunks()) {
            differing.extend(differing_paths(live, spare)?);
        }
        let comparison = Comparison { differing, seen: journal::seen(live), spare_is_clean };
        Some(ComparedMount { live: ManifestIdentity::of(live), spare: ManifestIdentity::of(spare), comparison })
    }

    fn fits(&self, live: &Manifest, spare: &Manifest) -> bool {
        self.live.is_of(live) && self.spare.is_of(spare)
    }
}

impl Comparison {
    /// The paths to plan for an update that brings `upstream`; `None` if it does more than change the
    /// contents of unchanged files.
    pub(crate) fn affected(&self, live: &Manifest, upstream: &BTreeMap<PathKey, Option<Leaf>>) -> Option<Vec<PathKey>> {
        let changes_content =
            |(path, leaf): (&PathKey, &Option<Leaf>)| leaf.is_some() && live.get(path).is_some_and(is_plain);
        if !live.staged.is_empty() || !upstream.iter().all(changes_content) {
            return None;
        }
        let mut paths: Vec<PathKey> = self.differing.iter().chain(upstream.keys()).cloned().collect();
        paths.sort();
        paths.dedup();
        Some(paths)
    }
}

/// The spare tree with the comparison of each mount.
pub(crate) struct ComparedSpare {
    pub tree: Tree,
    pub spare: Vec<Manifest>,
    pub comparison: Vec<Comparison>,
}

impl Inner {
    /// Compares the trees as they are cached.
    pub(crate) fn compare_trees(&self) {
        let (live, spare) = {
            let cache = self.cache();
            let (Some(live), Some(spare)) = (&cache.live, &cache.spare) else { return };
            (live.manifests.clone(), spare.manifests.clone())
        };
        let compared = live.iter().zip(&spare).map(|(live, spare)| ComparedMount::of(live, spare)).collect();
        self.cache().compared = compared;
    }

    /// The spare tree, if its comparison with the live tree is still valid. Taken out of the cache, because
    /// the update will change the tree.
    pub(crate) fn compared_spare(&self, survey: &Survey) -> Result<Option<ComparedSpare>> {
        let (compared, spare) = {
            let mut cache = self.cache();
            let (Some(compared), Some(spare)) = (cache.compared.take(), cache.spare.clone()) else { return Ok(None) };
            (compared, spare)
        };
        let manifests = survey.manifests.iter().zip(&spare.manifests);
        if compared.len() != survey.manifests.len() || !compared.iter().zip(manifests).all(|(t, (l, s))| t.fits(l, s)) {
            return Ok(None);
        }
        let Ok(tree) = Tree::open(&self.spare_path(), self.mounts()) else { return Ok(None) };
        if tree.id()?.as_ref() != Some(&spare.id) || !super::survey::fits(&spare.manifests, &self.states(&tree)?) {
            return Ok(None);
        }
        let comparison = compared.into_iter().map(|compared| compared.comparison).collect();
        Ok(Some(ComparedSpare { tree, spare: spare.manifests, comparison }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fs_at::StatData;
    use super::*;
    use crate::{Mode, Oid};

    fn leaf(content: u8) -> Leaf {
        Leaf { mode: Mode::File, oid: Oid::from_bytes([content; 20]) }
    }

    /// What upstream has at a path, and what a tree has; each tree has inodes of its own.
    type File<'a> = (&'a str, Option<u8>, Option<u8>);

    fn manifest(tree: u64, files: &[File<'_>]) -> Manifest {
        let entry = |(i, (path, base, on_disk)): (usize, &File<'_>)| {
            let stat = StatData { mode: 0o100644, ino: tree + i as u64, ..StatData::default() };
            let on_disk = on_disk.map(|n| DiskFile { stat, oid: Some(leaf(n).oid), shared: false });
            Entry { path: path.as_bytes().into(), base: base.map(leaf), on_disk }
        };
        Manifest { entries: Arc::new(files.iter().enumerate().map(entry).collect()), ..Manifest::default() }
    }

    fn compared(live: &[File<'_>], spare: &[File<'_>]) -> Option<ComparedMount> {
        ComparedMount::of(&manifest(100, live), &manifest(200, spare))
    }

    const SAME: File<'_> = ("same", Some(1), Some(1));

    #[test]
    fn comparison_allows_different_contents_only() {
        let comparison =
            compared(&[("a", Some(2), Some(2)), SAME], &[("a", Some(1), Some(1)), SAME]).unwrap().comparison;
        assert_eq!(
            (comparison.differing, comparison.spare_is_clean, comparison.seen.len()),
            (vec![b"a"[..].into()], true, 0)
        );
        for (what, live, spare) in [
            ("a path more", [SAME, ("z", Some(1), Some(1))], [SAME, ("y", Some(1), Some(1))]),
            ("an edit that the second tree has not", [("a", Some(1), Some(2)), SAME], [("a", Some(1), Some(1)), SAME]),
            ("an edit that only the second tree has", [("a", Some(1), Some(1)), SAME], [("a", Some(1), Some(2)), SAME]),
            ("gone", [("a", Some(1), None), SAME], [("a", Some(1), Some(1)), SAME]),
            ("unversioned, with two inodes", [("a", None, Some(1)), SAME], [("a", None, Some(1)), SAME]),
        ] {
            assert!(compared(&live, &spare).is_none(), "{what}");
        }
        assert!(compared(&[SAME], &[]).is_none());
        let edited = [("a", Some(1), Some(2)), SAME];
        let comparison = compared(&edited, &edited).unwrap().comparison;
        assert_eq!((comparison.differing.len(), comparison.spare_is_clean, comparison.seen.len()), (0, false, 1));
    }

    #[test]
    fn other_updates_are_not_planned_partially() {
        let live = [("a", Some(2), Some(2)), ("edited", Some(1), Some(3)), SAME];
        let spare = [("a", Some(1), Some(1)), ("edited", Some(1), Some(3)), SAME];
        let comparison = compared(&live, &spare).unwrap().comparison;
        let live = manifest(100, &live);
        let affected = |path: &str, content: Option<u8>| {
            comparison.affected(&live, &BTreeMap::from([(path.as_bytes().into(), content.map(leaf))]))
        };
        assert_eq!(affected("same", Some(4)).unwrap(), [b"a"[..].into(), b"same"[..].into()]);
        assert_eq!(affected("a", Some(4)).unwrap(), [b"a"[..].into()]);
        assert_eq!(affected("a", None), None);
        assert_eq!(affected("new", Some(4)), None);
        assert_eq!(affected("edited", Some(4)), None);
    }

    #[test]
    fn new_manifest_invalidates_comparison() {
        let (mut live, spare) = (manifest(100, &[SAME]), manifest(200, &[SAME]));
        let compared = ComparedMount::of(&live, &spare).unwrap();
        assert!(compared.fits(&live.clone(), &spare.clone()));
        live.patch(vec![Entry { path: SAME.0.as_bytes().into(), base: Some(leaf(1)), on_disk: None }]);
        assert!(!compared.fits(&live, &spare));
    }

    fn differences(live: &Manifest, spare: &Manifest) -> Option<Vec<PathKey>> {
        ComparedMount::of(live, spare).map(|compared| compared.comparison.differing)
    }

    proptest::proptest! {
        #[test]
        fn repeated_comparison_equals_a_first_one(
            steps in proptest::collection::vec((0..2usize, 0..7usize, 1..3u8, 0..10u8), 1..40),
        ) {
            let mut files = [["a", "b", "c", "d", "e", "f", "g"].map(|path| (path, Some(1u8), Some(1u8))); 2];
            let mut trees = [manifest(100, &files[0]), manifest(200, &files[1])];
            for (tree, at, content, edit) in steps {
                files[tree][at].1 = Some(content);
                files[tree][at].2 = Some(if edit == 0 { 9 } else { content });
                let fresh = [manifest(100, &files[0]), manifest(200, &files[1])];
                trees[tree].patch(vec![fresh[tree].entries[at].clone()]);
                assert_eq!(differences(&trees[0], &trees[1]), differences(&fresh[0], &fresh[1]));
                assert_eq!(differences(&trees[1], &trees[0]), differences(&fresh[1], &fresh[0]));
            }
        }
    }
}
