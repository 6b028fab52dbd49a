//! Distributes events to watchers: a ring buffer per repository, and groups of watchers with equal globs.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ec_wire::sync::locked;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Event, Globs, SubclusterTargets};
use crate::entry::{RepoName, RevisionRecord};
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::state::{Effects, View};

/// Recent events per repository: how many revisions a live watcher may lag behind.
const RING_EVENTS: usize = 1024;
/// The same limit in bytes.
const RING_BYTES: usize = 8 << 20;
/// Matching revisions that a group remembers, so that a watcher needs no search after it was woken.
const GROUP_MATCHES: usize = 64;

/// This node has as many watchers as it allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyWatchers;

/// Permission for one watcher, released on drop.
pub(super) struct WatcherPermit(Arc<AtomicUsize>);

impl Drop for WatcherPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The watchers of one repository with the same globs.
pub(super) struct Group {
    globs: Globs,
    /// The newest matching revision. Changing it wakes the group.
    wake: watch::Sender<u64>,
    recent_matches: Mutex<RecentMatches>,
}

/// Recent matching revisions: contains all of them above `floor`.
struct RecentMatches {
    floor: u64,
    revisions: VecDeque<u64>,
}

impl Group {
    pub(super) fn matches(&self, record: &RevisionRecord) -> bool {
        self.globs.matches(&record.paths, record.paths_truncated)
    }

    fn record_match(&self, revision: u64) {
        let mut matches = locked(&self.recent_matches);
        if matches.revisions.len() == GROUP_MATCHES
            && let Some(oldest) = matches.revisions.pop_front()
        {
            matches.floor = oldest;
        }
        matches.revisions.push_back(revision);
        drop(matches);
        self.wake.send_replace(revision);
    }

    /// The first matching revision after a position. The outer `None`: the position is below what the group
    /// remembers.
    fn next_after(&self, position: u64) -> Option<Option<u64>> {
        let matches = locked(&self.recent_matches);
        (position >= matches.floor).then(|| matches.revisions.iter().copied().find(|revision| *revision > position))
    }
}

#[derive(Default)]
struct Repo {
    newest: u64,
    ring: VecDeque<Arc<Event>>,
    ring_bytes: usize,
    /// Sorted, so that a commit wakes the groups in the same order every time, as the simulation needs it.
    groups: BTreeMap<Vec<String>, Weak<Group>>,
}

impl Repo {
    fn push(&mut self, event: Arc<Event>) {
        self.newest = event.record.revision;
        self.ring_bytes += event.json.len();
        self.ring.push_back(event);
        while self.ring.len() > RING_EVENTS || (self.ring_bytes > RING_BYTES && self.ring.len() > 1) {
            if let Some(oldest) = self.ring.pop_front() {
                self.ring_bytes -= oldest.json.len();
            }
        }
    }

    fn get(&self, revision: u64) -> Option<&Arc<Event>> {
        let first = self.ring.front()?.record.revision;
        self.ring.get(usize::try_from(revision.checked_sub(first)?).ok()?)
    }
}

/// The result of a search in the ring buffer.
pub(super) enum RingSearch {
    Found(Arc<Event>),
    CaughtUp {
        newest: u64,
    },
    /// Revisions up to this one are no longer in the ring buffer.
    Older {
        upto: u64,
    },
}

/// The watchers of this node.
pub struct Hub {
    repos: Mutex<BTreeMap<RepoName, Repo>>,
    targets: Mutex<BTreeMap<RepoName, watch::Sender<SubclusterTargets>>>,
    watchers: Arc<AtomicUsize>,
    max_watchers: usize,
    /// Cancelled to end the present watchers. After [`Hub::close`] it stays cancelled, which ends later ones
    /// at once.
    closed: Mutex<CancellationToken>,
    /// Incremented with every applied batch.
    progress: watch::Sender<u64>,
}

impl Hub {
    pub(crate) fn new(max_watchers: usize) -> Arc<Hub> {
        Arc::new(Hub {
            repos: Mutex::default(),
            targets: Mutex::default(),
            watchers: Arc::default(),
            max_watchers,
            closed: Mutex::default(),
            progress: watch::Sender::new(0),
        })
    }

    /// Replaces the heads and targets after the state was read from disk. Wakes all
    /// watchers, which then search again.
    pub(crate) fn restore(&self, view: &View) {
        let mut repos = locked(&self.repos);
        for (name, repo) in view.repos.iter() {
            let newest = repo.record.head.revision;
            let known = repos.entry(name.clone()).or_default();
            (known.newest, known.ring_bytes) = (newest, 0);
            known.ring.clear();
            for group in known.groups.values().filter_map(Weak::upgrade) {
                let mut matches = locked(&group.recent_matches);
                matches.floor = newest;
                matches.revisions.clear();
                drop(matches);
                group.wake.send_replace(newest);
            }
        }
        drop(repos);
        let targets = view.targets.keys().filter_map(|name| Some((name.clone(), view.targets_of(name)?)));
        self.set_targets(targets);
        self.progress.send_modify(|batches| *batches += 1);
    }

    /// Publishes the effects of a batch and wakes the watchers that they match. Must be called in the order
    /// of the log, after the state contains the batch.
    pub(crate) fn publish(&self, effects: Effects) {
        for event in effects.events {
            let matching = self.match_groups(&event.record);
            let mut repos = locked(&self.repos);
            let repo = repos.entry(event.record.repo.clone()).or_default();
            let revision = event.record.revision;
            // A repository that was created with a history: revisions before this event are only in the
            // state.
            let jumped = revision > repo.newest + 1;
            repo.push(event.clone());
            repo.groups.retain(|_, group| match group.upgrade() {
                None => false,
                Some(group) => {
                    if jumped {
                        locked(&group.recent_matches).floor = revision - 1;
                    }
                    #[cfg(test)]
                    if mutants::is_on(Mutant::DroppedEvent) && revision.is_multiple_of(7) {
                        return true;
                    }
                    // A group that is newer than `matching` starts at the revision before, so it needs this
                    // one.
                    let matches = matching.get(&Arc::as_ptr(&group)).map(|(_, matches)| *matches);
                    if matches.unwrap_or_else(|| group.matches(&event.record)) {
                        group.record_match(revision);
                    }
                    true
                }
            });
        }
        if effects.is_new_epoch {
            self.disconnect_watchers();
        }
        self.set_targets(effects.targets);
        if !effects.deleted.is_empty() {
            locked(&self.repos).retain(|name, _| !effects.deleted.contains(name));
            locked(&self.targets).retain(|name, _| !effects.deleted.contains(name));
            // Watchers of the deleted ones are refused when they return.
            self.disconnect_watchers();
        }
        self.progress.send_modify(|batches| *batches += 1);
    }

    /// Matches a revision with the groups before it is published. Does not hold the lock meanwhile: with many
    /// groups and paths this takes a while, and all watchers' threads may need the lock.
    fn match_groups(&self, record: &RevisionRecord) -> HashMap<*const Group, (Arc<Group>, bool)> {
        let groups: Vec<Arc<Group>> = match locked(&self.repos).get(&record.repo) {
            Some(repo) => repo.groups.values().filter_map(Weak::upgrade).collect(),
            None => Vec::new(),
        };
        let matching = groups.into_iter().map(|group| {
            let matches = group.matches(record);
            (Arc::as_ptr(&group), (group, matches))
        });
        matching.collect()
    }

    /// The number of distinct glob sets that are watched in a repository.
    pub(crate) fn groups(&self, repo: &RepoName) -> usize {
        locked(&self.repos).get(repo).map_or(0, |repo| repo.groups.len())
    }

    fn set_targets(&self, targets: impl IntoIterator<Item = (RepoName, SubclusterTargets)>) {
        let mut known = locked(&self.targets);
        for (name, target) in targets {
            match known.get(&name) {
                Some(sender) => drop(sender.send_replace(target)),
                None => drop(known.insert(name, watch::Sender::new(target))),
            }
        }
    }

    /// Ends all watchers, present and future ones.
    pub(crate) fn close(&self) {
        locked(&self.closed).cancel();
    }

    /// Ends the present watchers, so that their clients reconnect to another node.
    pub(crate) fn disconnect_watchers(&self) {
        let mut closed = locked(&self.closed);
        // After `close` the token has to stay cancelled.
        if !closed.is_cancelled() {
            std::mem::take(&mut *closed).cancel();
        }
    }

    pub(super) fn closed(&self) -> CancellationToken {
        locked(&self.closed).clone()
    }

    /// Notifies after every applied batch, for callers that wait until this node has applied something.
    pub(crate) fn progress(&self) -> watch::Receiver<u64> {
        self.progress.subscribe()
    }

    /// The number of watchers of all kinds.
    pub fn watchers(&self) -> usize {
        self.watchers.load(Ordering::Relaxed)
    }

    pub(super) fn acquire_permit(&self) -> Result<WatcherPermit, TooManyWatchers> {
        if self.watchers.fetch_add(1, Ordering::Relaxed) >= self.max_watchers {
            self.watchers.fetch_sub(1, Ordering::Relaxed);
            return Err(TooManyWatchers);
        }
        Ok(WatcherPermit(self.watchers.clone()))
    }

    /// The group with these globs, a receiver for its wake-ups, and the newest revision.
    pub(super) fn join(&self, repo: &RepoName, globs: Globs) -> (Arc<Group>, watch::Receiver<u64>, u64) {
        let mut repos = locked(&self.repos);
        let repo = repos.entry(repo.clone()).or_default();
        let newest = repo.newest;
        if let Some(group) = repo.groups.get(globs.patterns()).and_then(Weak::upgrade) {
            let wake = group.wake.subscribe();
            return (group, wake, newest);
        }
        let recent_matches = Mutex::new(RecentMatches { floor: newest, revisions: VecDeque::new() });
        let patterns = globs.patterns().to_vec();
        let group = Arc::new(Group { globs, wake: watch::Sender::new(newest), recent_matches });
        repo.groups.insert(patterns, Arc::downgrade(&group));
        let wake = group.wake.subscribe();
        (group, wake, newest)
    }

    /// Searches the first matching event after a position.
    pub(super) fn search(&self, repo: &RepoName, group: &Group, position: u64) -> RingSearch {
        let repos = locked(&self.repos);
        let Some(repo) = repos.get(repo) else { return RingSearch::CaughtUp { newest: position } };
        if position >= repo.newest {
            return RingSearch::CaughtUp { newest: repo.newest };
        }
        let ring_start = repo.ring.front().map_or(repo.newest + 1, |event| event.record.revision);
        match group.next_after(position) {
            Some(None) => return RingSearch::CaughtUp { newest: repo.newest },
            Some(Some(revision)) => {
                return match repo.get(revision) {
                    Some(event) => RingSearch::Found(event.clone()),
                    None => RingSearch::Older { upto: ring_start - 1 },
                };
            }
            None => {}
        }
        if position + 1 < ring_start {
            return RingSearch::Older { upto: ring_start - 1 };
        }
        let newest = repo.newest;
        let recent: Vec<_> = (position + 1..=newest).filter_map(|revision| repo.get(revision).cloned()).collect();
        // Matched without the lock. An event that is published from here on wakes the watcher.
        drop(repos);
        match recent.into_iter().find(|event| group.matches(&event.record)) {
            Some(event) => RingSearch::Found(event),
            None => RingSearch::CaughtUp { newest },
        }
    }

    pub(super) fn targets(&self, subcluster: &RepoName) -> Option<watch::Receiver<SubclusterTargets>> {
        locked(&self.targets).get(subcluster).map(watch::Sender::subscribe)
    }
}
