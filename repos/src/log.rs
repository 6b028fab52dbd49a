//! History: listing commits, ancestry, merge bases.
//!
//! Commits are visited by commit time, newest first. Times may lie, so correctness never depends on them:
//! ancestry and merge bases are searched until no undecided commit is left, and times only decide how soon
//! that is.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BinaryHeap, HashMap, HashSet};

use crate::object::CommitLinks;
use crate::reader::{CommitInfo, Mode, Reader};
use crate::{Error, Oid, RepoPath, Result};

/// Options of [`Reader::log`].
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Only commits that changed this file or directory, compared with their [predecessor](Reader::predecessor). A
    /// merge that is no revision must differ from every one of its parents.
    pub path: Option<RepoPath>,
    pub limit: usize,
    /// The number of matching commits to skip first.
    pub skip: usize,
    /// Follow first parents only. A merge that is no revision is compared with its first parent only.
    pub first_parent: bool,
    /// Follow predecessors only, which lead from each revision to the one before.
    pub only_revisions: bool,
    /// Exclude these commits and all their ancestors.
    pub hide: Vec<Oid>,
    /// Stop after visiting so many commits: looking for a path that never changed must not cost the whole
    /// history.
    pub max_visited: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            path: None,
            limit: 100,
            skip: 0,
            first_parent: false,
            only_revisions: false,
            hide: Vec::new(),
            max_visited: 1_000_000,
        }
    }
}

impl Reader {
    /// `from` and its ancestors, newest first; a commit comes before its parents as far as commit times are
    /// right.
    pub fn log(&self, from: Oid, options: &LogOptions) -> Result<Vec<CommitInfo>> {
        let mut walk = Walk::new(self, &[from], &options.hide, options.first_parent)?;
        walk.only_predecessors = options.only_revisions;
        let mut path_cache = PathCache { reader: self, seen: HashMap::new() };
        let mut skip = options.skip;
        let mut out = Vec::new();
        for _ in 0..options.max_visited {
            if out.len() >= options.limit {
                break;
            }
            let Some((id, links)) = walk.next()? else { break };
            if let Some(path) = &options.path
                && !path_cache.changed(id, &links, path, options.first_parent)?
            {
                continue;
            }
            match skip {
                0 => out.push(self.commit(id)?),
                _ => skip -= 1,
            }
        }
        Ok(out)
    }

    /// The ids of `from` and its ancestors, without those that `hide` reaches.
    pub fn ancestors(&self, from: Oid, hide: &[Oid]) -> Result<Vec<Oid>> {
        let mut walk = Walk::new(self, &[from], hide, false)?;
        let mut ids = Vec::new();
        while let Some((id, _)) = walk.next()? {
            ids.push(id);
        }
        Ok(ids)
    }

    /// True if `ancestor` is `commit` or one of its ancestors.
    pub fn is_ancestor(&self, ancestor: Oid, commit: Oid) -> Result<bool> {
        if ancestor == commit {
            return Ok(true);
        }
        Ok(self.paint_to_common(ancestor, commit)?.flags.get(&ancestor).is_some_and(|flags| flags & FROM_B != 0))
    }

    /// A best common ancestor, if there is one: a common ancestor that is not an ancestor of another one.
    pub fn merge_base(&self, a: Oid, b: Oid) -> Result<Option<Oid>> {
        if a == b {
            return Ok(Some(a));
        }
        let Painted { mut found, .. } = self.paint_to_common(a, b)?;
        // Nearly always there is one. With criss-cross merges, drop those that are ancestors of another one.
        while found.len() > 1 {
            let (first, second) = (found[0], found[1]);
            let drop_first = self.is_ancestor(first, second)?;
            found.remove(usize::from(!drop_first));
        }
        Ok(found.pop())
    }

    /// Finds the common ancestors as git's `paint_down_to_common` does: flags are propagated from `a` and `b`
    /// to parents until every queued commit is stale.
    fn paint_to_common(&self, a: Oid, b: Oid) -> Result<Painted> {
        let mut buffer = Vec::new();
        let mut queue = Queue::default();
        let mut painted = Painted { flags: HashMap::from([(a, FROM_A), (b, FROM_B)]), found: Vec::new() };
        for id in [a, b] {
            queue.push(id, self.links(id, &mut buffer)?);
        }
        while !queue.open.is_empty() {
            let Some((id, links)) = queue.pop() else { break };
            let mut flags = painted.flags.get(&id).copied().unwrap_or(0);
            if flags & (FROM_A | FROM_B) == FROM_A | FROM_B {
                if flags & (STALE | RESULT) == 0 {
                    painted.flags.insert(id, flags | RESULT);
                    painted.found.push(id);
                }
                flags |= STALE;
            }
            let inherited = flags & (FROM_A | FROM_B | STALE);
            for parent in links.parents {
                let known = painted.flags.entry(parent).or_insert(0);
                if *known & inherited != inherited {
                    *known |= inherited;
                    let is_stale = *known & STALE != 0;
                    queue.push(parent, self.links(parent, &mut buffer)?);
                    if is_stale {
                        queue.open.remove(&parent);
                    }
                }
            }
        }
        painted.found.retain(|id| painted.flags.get(id).is_some_and(|flags| flags & STALE == 0));
        Ok(painted)
    }
}

const FROM_A: u8 = 1;
const FROM_B: u8 = 2;
/// An ancestor of a common ancestor.
const STALE: u8 = 4;
const RESULT: u8 = 8;

struct Painted {
    flags: HashMap<Oid, u8>,
    found: Vec<Oid>,
}

/// Commits by time, newest first; equal times in order of insertion.
#[derive(Default)]
struct Queue {
    heap: BinaryHeap<(i64, Reverse<u64>, Oid)>,
    links: HashMap<Oid, CommitLinks>,
    /// Those in the heap that are not stale.
    open: HashSet<Oid>,
    count: u64,
}

impl Queue {
    fn push(&mut self, id: Oid, links: CommitLinks) {
        self.count += 1;
        self.heap.push((links.time_s, Reverse(self.count), id));
        self.links.insert(id, links);
        self.open.insert(id);
    }

    fn pop(&mut self) -> Option<(Oid, CommitLinks)> {
        let (_, _, id) = self.heap.pop()?;
        self.open.remove(&id);
        // A commit that was queued twice finds the same links the second time.
        let links = self.links.get(&id)?.clone();
        Some((id, links))
    }
}

/// A walk over the ancestors of some tips that excludes the ancestors of others.
pub(crate) struct Walk<'a> {
    reader: &'a Reader,
    queue: BinaryHeap<(i64, Reverse<u64>, Oid)>,
    count: u64,
    links: HashMap<Oid, CommitLinks>,
    hidden: HashSet<Oid>,
    /// Queued, and not hidden as far as is known.
    open: HashSet<Oid>,
    first_parent: bool,
    only_predecessors: bool,
    buffer: Vec<u8>,
}

impl<'a> Walk<'a> {
    /// Tips in `hide` that are missing or no commits exclude nothing.
    pub(crate) fn new(reader: &'a Reader, tips: &[Oid], hide: &[Oid], first_parent: bool) -> Result<Walk<'a>> {
        let mut walk = Walk {
            reader,
            queue: BinaryHeap::new(),
            count: 0,
            links: HashMap::new(),
            hidden: HashSet::new(),
            open: HashSet::new(),
            first_parent,
            only_predecessors: false,
            buffer: Vec::new(),
        };
        for id in hide {
            match walk.push(*id, true) {
                Ok(()) | Err(Error::Missing { .. } | Error::WrongKind { .. }) => {}
                Err(err) => return Err(err),
            }
        }
        for id in tips {
            walk.push(*id, false)?;
        }
        Ok(walk)
    }

    fn push(&mut self, id: Oid, hide: bool) -> Result<()> {
        let slot = self.links.entry(id);
        let is_new = matches!(slot, Entry::Vacant(_));
        let time_s = match slot {
            Entry::Occupied(known) => known.get().time_s,
            Entry::Vacant(slot) => slot.insert(self.reader.links(id, &mut self.buffer)?).time_s,
        };
        let newly_hidden = hide && self.hidden.insert(id);
        if newly_hidden {
            self.open.remove(&id);
        }
        if is_new || newly_hidden {
            if !self.hidden.contains(&id) {
                self.open.insert(id);
            }
            self.count += 1;
            self.queue.push((time_s, Reverse(self.count), id));
        }
        Ok(())
    }

    /// The next commit, newest first.
    pub(crate) fn next(&mut self) -> Result<Option<(Oid, CommitLinks)>> {
        // Hidden commits are walked, too, until no open one is left: the walk may still reach one of those.
        while !self.open.is_empty() {
            let Some((_, _, id)) = self.queue.pop() else { break };
            let links = self.links[&id].clone();
            let hide = self.hidden.contains(&id);
            let predecessor;
            let parents = if self.only_predecessors && !hide {
                predecessor = self.reader.predecessor_among(id, &links.parents)?;
                predecessor.as_slice()
            } else if self.first_parent && !hide {
                &links.parents[..links.parents.len().min(1)]
            } else {
                &links.parents[..]
            };
            for parent in parents {
                self.push(*parent, hide)?;
            }
            if self.open.remove(&id) {
                return Ok(Some((id, links)));
            }
        }
        Ok(None)
    }
}

/// Caches the entry at a path per tree: each tree is looked up twice, as a commit's and as its child's
/// parent.
struct PathCache<'a> {
    reader: &'a Reader,
    seen: HashMap<Oid, Option<(Mode, Oid)>>,
}

impl PathCache<'_> {
    fn at(&mut self, tree: Oid, path: &RepoPath) -> Result<Option<(Mode, Oid)>> {
        if let Some(known) = self.seen.get(&tree) {
            return Ok(*known);
        }
        let found = self.reader.entry(tree, path)?.map(|entry| (entry.mode, entry.id));
        self.seen.insert(tree, found);
        Ok(found)
    }

    fn changed(&mut self, id: Oid, links: &CommitLinks, path: &RepoPath, first_parent: bool) -> Result<bool> {
        let predecessor = self.reader.predecessor_among(id, &links.parents)?;
        let compared = if links.parents.len() < 2 || self.reader.revision_number(id)?.is_some() {
            predecessor.as_slice()
        } else if first_parent {
            &links.parents[..1]
        } else {
            &links.parents[..]
        };
        // A first commit, the first revision and a shallow boundary are compared with nothing.
        let Some(first) = compared.first() else { return Ok(self.at(links.tree, path)?.is_some()) };
        if links.parents.first() == Some(first) && !self.reader.may_change(id, path) {
            return Ok(false);
        }
        let here = self.at(links.tree, path)?;
        for other in compared {
            let tree = self.reader.tree_of(*other)?;
            if self.at(tree, path)? == here {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
