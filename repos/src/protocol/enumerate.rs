//! Enumerates the objects to send, given the commits that a client lacks.
//!
//! The cost is proportional to the change, not to the repository. A commit's tree is compared with the trees
//! of its parents, which the client has or will have after unpacking, and only differing entries are opened.
//! For a clone, where the client has nothing, each tree is visited once instead. A commit whose parents are
//! withheld (a shallow boundary) is compared with the haves.
//!
//! The result never lacks an object. It may include a few that the client has: one that is in an older commit
//! and reappears in this one, or a copy of a file at another path. What a filter leaves out, a partial clone
//! requests when it needs it.

use std::collections::{HashMap, HashSet};

use super::filter::Filter;
use super::graph;
use super::objects::{EntryKind, Objects, Tree, TreeEntry};
use super::pack_objects::PackFormat;
use super::{Error, Result};
use crate::gix;
use crate::{ObjectKind, Oid};

/// The number of haves to compare trees with where parents are missing. One would do, but the nearest is
/// unknown.
const MAX_BASES: usize = 4;

/// What a client asks for and what it has.
#[derive(Debug, Default)]
pub(crate) struct ObjectRequest {
    /// Objects of any kind.
    pub(crate) wants: Vec<Oid>,
    /// The common objects: those of the client's haves that exist here.
    pub(crate) haves: Vec<Oid>,
    /// Commits that are treated as having no parents, among wants and haves alike.
    pub(crate) parentless: HashSet<Oid>,
    /// Tags to send if the object that they point at is sent.
    pub(crate) include_tags: Vec<Oid>,
    /// What to leave out below the wants.
    pub(crate) filter: Filter,
    /// Exceeding this is an error.
    pub(crate) max_objects: usize,
}

impl ObjectRequest {
    /// Equal for requests that have the same objects as response, packed for the same `format`.
    pub(crate) fn hash(&self, format: PackFormat) -> Result<Oid> {
        let mut hasher = gix::hash::hasher(gix::hash::Kind::Sha1);
        hasher.update(format!("{format:?} {:?}", self.filter).as_bytes());
        let parentless: Vec<Oid> = self.parentless.iter().copied().collect();
        for list in [&self.wants, &self.haves, &parentless, &self.include_tags] {
            let mut list = list.clone();
            list.sort_unstable();
            hasher.update(&(list.len() as u64).to_be_bytes());
            list.iter().for_each(|id| hasher.update(id.as_bytes()));
        }
        hasher.try_finalize().map(Oid::from).map_err(|err| Error::store(err.to_string()))
    }
}

/// The objects to send.
pub(crate) struct ObjectList {
    /// Each once: commits first, newest first, then all others, mostly from old to new.
    pub(crate) ids: Vec<Oid>,
    /// The versions that trees and files replaced, where known. The client has them, or they are in the list.
    /// Empty for a clone.
    pub(crate) older: HashMap<Oid, Oid>,
}

/// Determines the objects to send.
pub(crate) fn enumerate(objects: &Objects, request: &ObjectRequest) -> Result<ObjectList> {
    let mut list = Enumeration {
        objects,
        filter: request.filter,
        opened: HashMap::new(),
        max: request.max_objects,
        sent: Vec::new(),
        seen: HashSet::new(),
        known: HashSet::new(),
        older: HashMap::new(),
    };
    let (haves, _) = list.peel_all(&request.haves, false)?;
    let (commits, others) = list.peel_all(&request.wants, true)?;

    let missing = graph::missing_commits(objects, &commits, &haves, &request.parentless)?;
    for id in &missing {
        list.send(*id)?;
    }
    let bases = base_trees(objects, &haves)?;
    // What a child shares with a parent has to be listed by then. Otherwise an ancestor with the same tree as the child
    // would find that tree listed, and nothing would list those objects.
    for id in graph::parents_first(objects, &missing)? {
        list.commit(id, &haves, &bases, &request.parentless)?;
    }
    for (id, kind) in others {
        match kind {
            ObjectKind::Tree => list.tree(id, &bases, 0)?,
            _ => list.send(id)?,
        }
    }
    for tag in &request.include_tags {
        list.include_tag(*tag)?;
    }
    Ok(ObjectList { ids: list.sent, older: list.older })
}

/// The trees of the newest haves.
fn base_trees(objects: &Objects, haves: &[Oid]) -> Result<Vec<Oid>> {
    let mut by_time = haves.iter().map(|id| objects.links(*id)).collect::<Result<Vec<_>>>()?;
    by_time.sort_by_key(|links| std::cmp::Reverse(links.time_s));
    Ok(by_time.iter().take(MAX_BASES).map(|links| links.tree).collect())
}

struct Enumeration<'a> {
    objects: &'a Objects,
    filter: Filter,
    /// The least depth at which a tree's entries were listed; only for a filter that depends on it.
    opened: HashMap<Oid, u32>,
    max: usize,
    sent: Vec<Oid>,
    seen: HashSet<Oid>,
    /// Tags, trees and blobs that the client has.
    known: HashSet<Oid>,
    /// See [`ObjectList::older`].
    older: HashMap<Oid, Oid>,
}

impl Enumeration<'_> {
    fn send(&mut self, id: Oid) -> Result<()> {
        if !self.known.contains(&id) && self.seen.insert(id) {
            if self.sent.len() >= self.max {
                return Err(Error::TooLarge { what: "the pack would have too many objects", limit: self.max as u64 });
            }
            self.sent.push(id);
        }
        Ok(())
    }

    /// Peels tags and splits the ids into commits and others. Tags on the way are sent if `wanted`, otherwise
    /// recorded as known.
    #[allow(clippy::type_complexity)]
    fn peel_all(&mut self, ids: &[Oid], wanted: bool) -> Result<(Vec<Oid>, Vec<(Oid, ObjectKind)>)> {
        let (mut commits, mut others) = (Vec::new(), Vec::new());
        for id in ids {
            let Some((tags, end, kind)) = self.objects.peel(*id)? else {
                return Err(Error::store(crate::Error::Missing { id: *id }));
            };
            for tag in tags {
                if wanted {
                    self.send(tag)?;
                } else {
                    self.known.insert(tag);
                }
            }
            match kind {
                ObjectKind::Commit => commits.push(end),
                _ if wanted => others.push((end, kind)),
                _ => drop(self.known.insert(end)),
            }
        }
        Ok((commits, others))
    }

    fn commit(&mut self, id: Oid, haves: &[Oid], bases: &[Oid], parentless: &HashSet<Oid>) -> Result<()> {
        let links = self.objects.links(id)?;
        if !self.filter.has_tree(0) {
            return Ok(());
        }
        // A clone: every tree is new when it is first seen, so comparing would only cost.
        if haves.is_empty() {
            return self.tree(links.tree, &[], 1);
        }
        if links.parents.is_empty() || parentless.contains(&id) {
            return self.tree(links.tree, bases, 1);
        }
        // The first parent first: its versions are the most similar ones.
        let mut old_trees = Vec::with_capacity(links.parents.len() + bases.len());
        for parent in &links.parents {
            old_trees.push(self.objects.links(*parent)?.tree);
        }
        // An entry that reverts to a version of the haves is not new either.
        old_trees.extend(bases);
        let mut distinct = HashSet::new();
        old_trees.retain(|tree| distinct.insert(*tree));
        self.tree(links.tree, &old_trees, 1)
    }

    /// Whether the entries of a tree, which are at this depth, are still to be listed.
    fn open(&mut self, id: Oid, depth: u32) -> bool {
        if self.filter.max_depth.is_none() {
            return !self.seen.contains(&id) && !self.known.contains(&id);
        }
        let least = self.opened.entry(id).or_insert(u32::MAX);
        let is_open = depth < *least && !self.known.contains(&id);
        *least = depth.min(*least);
        is_open
    }

    /// Lists what `root` adds to `old_trees`. An entry that moved from another path is not listed. `depth` is
    /// that of the entries of `root`.
    fn tree(&mut self, root: Oid, old_trees: &[Oid], depth: u32) -> Result<()> {
        if old_trees.contains(&root) {
            return Ok(());
        }
        if let Some(old) = old_trees.first() {
            self.replaces(root, *old);
        }
        let mut change = Change::default();
        let mut pending = vec![(root, old_trees.to_vec(), depth)];
        while let Some((id, old_trees, depth)) = pending.pop() {
            if self.open(id, depth) {
                self.send(id)?;
                self.compare(id, &old_trees, depth, &mut change, &mut pending)?;
            }
        }
        // Objects that only moved to another path are in the old trees, so the client has them.
        let Change { moved_away, blobs, mut trees } = change;
        for id in blobs {
            if !moved_away.contains(&id) {
                self.send(id)?;
            }
        }
        trees.retain(|(id, _)| !moved_away.contains(id));
        // Directories without a counterpart are new as a whole.
        while let Some((id, depth)) = trees.pop() {
            if !self.open(id, depth) {
                continue;
            }
            self.send(id)?;
            for entry in &self.objects.tree(id)?.entries {
                match entry.kind {
                    EntryKind::Tree if self.filter.has_tree(depth) => trees.push((entry.id, depth + 1)),
                    EntryKind::Blob if self.filter.has_file(self.objects, entry.id, depth)? => self.send(entry.id)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Records the previous version of an object that is about to be sent.
    fn replaces(&mut self, id: Oid, older: Oid) {
        if !self.seen.contains(&id) {
            self.older.entry(id).or_insert(older);
        }
    }

    /// Compares one directory, whose entries are at this depth, with its counterparts in the old trees.
    fn compare(
        &mut self,
        id: Oid,
        old_trees: &[Oid],
        depth: u32,
        change: &mut Change,
        pending: &mut Vec<(Oid, Vec<Oid>, u32)>,
    ) -> Result<()> {
        let tree = self.objects.tree(id)?;
        let old_trees = old_trees.iter().map(|old| self.objects.tree(*old)).collect::<Result<Vec<_>>>()?;
        let mut cursors: Vec<Cursor<'_>> = old_trees.iter().map(|old| Cursor { tree: old, at: 0 }).collect();
        for entry in &tree.entries {
            let mut counterparts = Vec::new();
            let mut same = false;
            let mut older = None;
            for cursor in &mut cursors {
                if let Some(old) = cursor.advance(&tree, entry, &mut change.moved_away) {
                    same |= old.id == entry.id;
                    counterparts.push(old.id);
                    // A submodule's commit is in no store here.
                    older = older.or((old.kind == entry.kind).then_some(old.id));
                }
            }
            if same {
                continue;
            }
            if let Some(older) = older {
                self.replaces(entry.id, older);
            }
            change.moved_away.extend(&counterparts);
            match entry.kind {
                EntryKind::Tree if !self.filter.has_tree(depth) => {}
                EntryKind::Tree if counterparts.is_empty() => change.trees.push((entry.id, depth + 1)),
                EntryKind::Tree => pending.push((entry.id, counterparts, depth + 1)),
                EntryKind::Blob if self.filter.has_file(self.objects, entry.id, depth)? => change.blobs.push(entry.id),
                _ => {}
            }
        }
        for cursor in &cursors {
            change.moved_away.extend(cursor.tree.entries[cursor.at..].iter().map(|entry| entry.id));
        }
        Ok(())
    }
}

/// The result of comparing trees.
#[derive(Default)]
struct Change {
    /// Objects that the old trees have at paths where the new one has another: they may reappear elsewhere.
    moved_away: HashSet<Oid>,
    /// Blobs that are new at their path.
    blobs: Vec<Oid>,
    /// Directories at paths that had none, with the depth of their entries.
    trees: Vec<(Oid, u32)>,
}

/// A position in an old tree, advancing in step with the new one.
struct Cursor<'a> {
    tree: &'a Tree,
    at: usize,
}

impl<'a> Cursor<'a> {
    /// The counterpart of `entry`, if there is one. Entries that are skipped exist in the old tree only.
    fn advance(&mut self, new: &Tree, entry: &TreeEntry, moved_away: &mut HashSet<Oid>) -> Option<&'a TreeEntry> {
        while let Some(old) = self.tree.entries.get(self.at) {
            match self.tree.order(old, new, entry) {
                std::cmp::Ordering::Less => drop(moved_away.insert(old.id)),
                std::cmp::Ordering::Equal => {
                    self.at += 1;
                    return Some(old);
                }
                std::cmp::Ordering::Greater => return None,
            }
            self.at += 1;
        }
        None
    }
}

impl Enumeration<'_> {
    /// Sends a tag if the object that it points at is sent.
    fn include_tag(&mut self, id: Oid) -> Result<()> {
        if let Some((tags, end, _)) = self.objects.peel(id)?
            && self.seen.contains(&end)
        {
            for tag in tags {
                self.send(tag)?;
            }
        }
        Ok(())
    }
}
