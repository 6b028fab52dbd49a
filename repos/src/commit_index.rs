//! What is known about commits without reading them: their parents, and which paths they changed.
//!
//! The history of a file is mostly commits that did not touch it. To find that out, the trees of every commit and
//! of its parent would have to be read. So the paths that differ from the first parent are remembered as hashes:
//! if that of a path is missing, the commit did not change it. If it is there, the trees decide.
//!
//! The index is filled in the background, and is only a shortcut: a commit that is not in it is read.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::object::CommitLinks;
use crate::reader::Reader;
use crate::sync::locked;
use crate::{Oid, Result, Store};

/// Some 200 bytes each.
const MAX_COMMITS: usize = 100_000;
/// A commit that changes more is taken to have changed everything.
const MAX_PATHS: usize = 500;

pub(crate) struct IndexedCommit {
    pub(crate) links: CommitLinks,
    /// Hashes of the changed files and of the directories above them, sorted. `None` if there are too many.
    paths: Option<Box<[u32]>>,
}

impl IndexedCommit {
    /// False if the commit certainly has the same at `path` as its first parent.
    pub(crate) fn may_change(&self, path: &[u8]) -> bool {
        self.paths.as_ref().is_none_or(|paths| paths.binary_search(&hash(path)).is_ok())
    }
}

fn hash(path: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish() as u32
}

#[derive(Default)]
pub(crate) struct CommitIndex {
    commits: RwLock<HashMap<Oid, Arc<IndexedCommit>>>,
    /// Nothing that this commit reaches can be added.
    finished: Mutex<Option<Oid>>,
}

impl CommitIndex {
    pub(crate) fn get(&self, id: Oid) -> Option<Arc<IndexedCommit>> {
        self.commits.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }

    fn insert(&self, id: Oid, commit: IndexedCommit) -> bool {
        let mut commits = self.commits.write().unwrap_or_else(PoisonError::into_inner);
        let has_space = commits.len() < MAX_COMMITS;
        if has_space {
            commits.insert(id, Arc::new(commit));
        }
        has_space
    }
}

impl Store {
    /// Adds the commits that `tip` reaches to the index of changed paths, the newest first, until all are there or
    /// `must_end` says so. The next call continues where this one ended. Returns how many were added.
    pub fn index_commits(&self, tip: Oid, must_end: impl Fn() -> bool) -> Result<usize> {
        let reader = self.reader()?;
        let index = self.commit_index();
        let (mut count, mut todo) = (0, vec![tip]);
        let mut seen: HashSet<Oid> = locked(&index.finished).iter().copied().collect();
        while let Some(id) = todo.pop() {
            if id.is_null() || !seen.insert(id) {
                continue;
            }
            let links = match index.get(id) {
                Some(known) => known.links.clone(),
                None if must_end() => return Ok(count),
                None => {
                    let commit = read(&reader, id)?;
                    let links = commit.links.clone();
                    if !index.insert(id, commit) {
                        break;
                    }
                    count += 1;
                    links
                }
            };
            // The first parent is visited next.
            todo.extend(links.parents.iter().rev());
        }
        *locked(&index.finished) = Some(tip);
        Ok(count)
    }
}

fn read(reader: &Reader, id: Oid) -> Result<IndexedCommit> {
    let links = reader.links(id, &mut Vec::new())?;
    let before = links.parents.first().map(|parent| reader.tree_of(*parent)).transpose()?;
    let changes = reader.changes(before, links.tree)?;
    let paths = (changes.len() <= MAX_PATHS).then(|| {
        let mut paths = Vec::new();
        for change in &changes {
            let path = change.path.as_bytes();
            let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/');
            paths.extend(slashes.map(|(end, _)| hash(&path[..end])).chain([hash(path)]));
        }
        paths.sort_unstable();
        paths.dedup();
        paths.into_boxed_slice()
    });
    Ok(IndexedCommit { links, paths })
}
