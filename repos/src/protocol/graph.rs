//! Determines the commits that a client lacks.
//!
//! The walk goes from new to old by commit time. It propagates "hidden" from the haves to their ancestors and
//! "wanted" from the wants. Commit times may lie: then a commit may be taken for missing before the hidden
//! flag reaches it. So the flag is propagated to commits that were visited already, and the walk goes a
//! little further than necessary (`SLOP`). What still slips through is sent although the client has it, which
//! is harmless. The reverse cannot happen.

use std::collections::{BinaryHeap, HashMap, HashSet};

use super::Result;
use super::objects::Objects;
use crate::Oid;

/// The number of hidden commits to visit after no wanted one is left, as in git.
const SLOP: usize = 5;
/// Tolerated clock skew: a search for ancestors stops at commits that are older than the target by more than
/// this. Within a cluster clocks differ by less than a day.
pub(crate) const CLOCK_SKEW_S: i64 = 86_400;

/// The commits that are reachable from `wants` and not from `hidden`, children before parents as far as
/// commit times are right. Commits in `parentless` are treated as having no parents.
pub(crate) fn missing_commits(
    objects: &Objects,
    wants: &[Oid],
    hidden: &[Oid],
    parentless: &HashSet<Oid>,
) -> Result<Vec<Oid>> {
    let mut walk = Walk { objects, parentless, seen: HashMap::new(), queue: BinaryHeap::new(), wanted_in_queue: 0 };
    for id in hidden {
        walk.hide(*id)?;
    }
    for id in wants {
        walk.want(*id)?;
    }
    let mut found = Vec::new();
    let mut slop = SLOP;
    while walk.wanted_in_queue > 0 || slop > 0 {
        if walk.wanted_in_queue > 0 {
            slop = SLOP;
        } else {
            slop -= 1;
        }
        let Some((_, id)) = walk.queue.pop() else { break };
        walk.visit(id, &mut found)?;
    }
    found.retain(|id| !walk.seen[id].hidden);
    Ok(found)
}

/// Orders commits so that each comes after those of its parents that are among them. `commits` are newest first, by times
/// that may be equal or wrong.
pub(crate) fn parents_first(objects: &Objects, commits: &[Oid]) -> Result<Vec<Oid>> {
    let mut waiting: HashSet<Oid> = commits.iter().copied().collect();
    let mut ordered = Vec::with_capacity(commits.len());
    let mut stack = commits.to_vec();
    while let Some(id) = stack.pop() {
        if !waiting.contains(&id) {
            continue;
        }
        match objects.links(id)?.parents.iter().find(|parent| waiting.contains(parent)) {
            Some(parent) => stack.extend([id, *parent]),
            None => {
                waiting.remove(&id);
                ordered.push(id);
            }
        }
    }
    Ok(ordered)
}

/// All commits reachable from `tips`, newest first, treating those in `parentless` as having no parents. A
/// commit that `keep` refuses is left out, with everything that is reachable only through it.
pub(crate) fn reachable(
    objects: &Objects,
    tips: &[Oid],
    parentless: &HashSet<Oid>,
    mut keep: impl FnMut(Oid, i64) -> bool,
) -> Result<Vec<Oid>> {
    let mut seen = HashSet::new();
    let mut queue = BinaryHeap::new();
    let mut found = Vec::new();
    let mut next: Vec<Oid> = tips.to_vec();
    loop {
        for id in next.drain(..) {
            if seen.insert(id) {
                queue.push((objects.links(id)?.time_s, id));
            }
        }
        let Some((time_s, id)) = queue.pop() else { return Ok(found) };
        if keep(id, time_s) {
            found.push(id);
            if !parentless.contains(&id) {
                next.extend_from_slice(&objects.links(id)?.parents);
            }
        }
    }
}

/// Those of `targets`, which must be commits, that are not reachable from `tips`. Lines of history that are
/// older than all targets are not followed.
pub(crate) fn unreachable(objects: &Objects, tips: &[Oid], targets: &[Oid]) -> Result<Vec<Oid>> {
    let mut missing: HashSet<Oid> = targets.iter().copied().collect();
    let mut oldest_s = i64::MAX;
    for id in targets {
        oldest_s = oldest_s.min(objects.links(*id)?.time_s);
    }
    let oldest_s = oldest_s.saturating_sub(CLOCK_SKEW_S);
    let mut seen: HashSet<Oid> = HashSet::new();
    let mut queue = BinaryHeap::new();
    let mut next: Vec<Oid> = tips.to_vec();
    loop {
        for id in next.drain(..) {
            if seen.insert(id) {
                missing.remove(&id);
                queue.push((objects.links(id)?.time_s, id));
            }
        }
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        let Some((time_s, id)) = queue.pop() else { break };
        if time_s >= oldest_s {
            next.extend_from_slice(&objects.links(id)?.parents);
        }
    }
    Ok(targets.iter().copied().filter(|id| missing.contains(id)).collect())
}

struct Walk<'a> {
    objects: &'a Objects,
    parentless: &'a HashSet<Oid>,
    seen: HashMap<Oid, Paint>,
    queue: BinaryHeap<(i64, Oid)>,
    wanted_in_queue: usize,
}

#[derive(Clone, Copy)]
struct Paint {
    hidden: bool,
    queued: bool,
}

impl Walk<'_> {
    fn parents(&self, id: Oid) -> Result<Vec<Oid>> {
        if self.parentless.contains(&id) { Ok(Vec::new()) } else { Ok(self.objects.links(id)?.parents.clone()) }
    }

    fn visit(&mut self, id: Oid, found: &mut Vec<Oid>) -> Result<()> {
        let paint = self.seen.get_mut(&id).expect("everything in the queue was painted");
        paint.queued = false;
        let hidden = paint.hidden;
        if !hidden {
            self.wanted_in_queue -= 1;
            found.push(id);
        }
        for parent in self.parents(id)? {
            if hidden { self.hide(parent)? } else { self.want(parent)? }
        }
        Ok(())
    }

    fn want(&mut self, id: Oid) -> Result<()> {
        if !self.seen.contains_key(&id) {
            self.enqueue(id, false)?;
            self.wanted_in_queue += 1;
        }
        Ok(())
    }

    /// Hides a commit, and recursively those of its ancestors that were visited already.
    fn hide(&mut self, id: Oid) -> Result<()> {
        let mut pending = vec![id];
        while let Some(id) = pending.pop() {
            let Some(paint) = self.seen.get_mut(&id) else {
                self.enqueue(id, true)?;
                continue;
            };
            if paint.hidden {
                continue;
            }
            paint.hidden = true;
            if paint.queued {
                self.wanted_in_queue -= 1;
            } else {
                pending.extend(self.parents(id)?);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, id: Oid, hidden: bool) -> Result<()> {
        self.seen.insert(id, Paint { hidden, queued: true });
        self.queue.push((self.objects.links(id)?.time_s, id));
        Ok(())
    }
}
