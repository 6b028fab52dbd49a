//! Watches: notify subscribers of new revisions and targets.
//!
//! Invariants: a watcher gets every matching revision of its repository exactly once and in order, from any
//! revision on; a commit wakes only the watchers whose globs match it; nothing is buffered per watcher.
//!
//! A watcher is a position. It reads recent events from a ring buffer that all watchers share, and older ones
//! from the replicated state, so a slow watcher costs nothing but its connection. One that was live and then
//! lagged behind the ring is ended, and resumes after its last revision. Watchers with the same globs share
//! one matcher and one wake-up.

mod globs;
mod hub;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::entry::{Heads, NodeName, RepoName, RevisionRecord, RolloutsRecord, TargetRecord};
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::state::State;
pub use globs::{BadGlob, Globs, MAX_GLOBS};
pub use hub::Hub;
use hub::{Group, WatcherPermit};

/// Revisions that are read from the state in one batch.
const READ_REVISIONS: u64 = 256;

/// A revision, with its `WatchEvent` serialized once for all watchers.
#[derive(Debug, PartialEq, Eq)]
pub struct Event {
    pub record: RevisionRecord,
    /// The JSON of `ec_wire::WatchEvent`.
    pub json: Bytes,
}

impl Event {
    pub fn new(record: RevisionRecord) -> Arc<Event> {
        let json = serde_json::to_vec(&record.event()).expect("an event is JSON").into();
        Arc::new(Event { record, json })
    }
}

/// A target, with its `ec_wire::Target` serialized once for all nodes that have it.
#[derive(Debug, PartialEq, Eq)]
pub struct TargetEvent {
    /// For all that has no pin.
    pub record: TargetRecord,
    /// By service.
    pub pins: BTreeMap<String, Heads>,
    /// The frozen repositories: nodes do not take their new revisions.
    pub frozen: Vec<RepoName>,
    pub json: Bytes,
}

impl TargetEvent {
    pub fn new(record: TargetRecord, frozen: Vec<RepoName>) -> Arc<TargetEvent> {
        Self::with_pins(record, BTreeMap::new(), frozen)
    }

    fn with_pins(record: TargetRecord, pins: BTreeMap<String, Heads>, frozen: Vec<RepoName>) -> Arc<TargetEvent> {
        let mut event = TargetEvent { record, pins, frozen, json: Bytes::new() };
        event.json = serde_json::to_vec(&event.api()).expect("a target is JSON").into();
        Arc::new(event)
    }

    /// Returns the revisions that a service has to run.
    pub fn due(&self, service: &str) -> &Heads {
        self.pins.get(service).unwrap_or(&self.record.repos)
    }

    pub fn api(&self) -> ec_wire::Target {
        let named = |heads: &Heads| heads.iter().map(|(repo, head)| (repo.to_string(), (*head).into())).collect();
        let pins = self.pins.iter().map(|(service, pin)| (service.clone(), named(pin))).collect();
        let frozen = self.frozen.iter().map(ToString::to_string).collect();
        ec_wire::Target { frozen, ..ec_wire::Target::new(self.record.serial, named(&self.record.repos), pins) }
    }
}

/// The targets of a subcluster's nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubclusterTargets {
    /// Of all nodes that no running rollout has reached.
    pub usual: Arc<TargetEvent>,
    /// Of the others.
    pub ahead: Option<Arc<TargetEvent>>,
    pub record: Arc<RolloutsRecord>,
}

impl SubclusterTargets {
    pub fn of(&self, node: &NodeName) -> Arc<TargetEvent> {
        let record = &self.record;
        let shared = match (&record.running, &self.ahead) {
            (Some(rollout), Some(ahead)) if rollout.has_reached(node) => ahead,
            _ => &self.usual,
        };
        let pins = record.pins_on(node, &shared.record.repos);
        if pins.is_empty() {
            return Arc::clone(shared);
        }
        TargetEvent::with_pins(shared.record.clone(), pins, shared.frozen.clone())
    }
}

/// Watches a repository's revisions from a given one on, without gaps or repeats.
pub struct Watch {
    state: Arc<State>,
    repo: RepoName,
    /// All revisions up to this one have been checked.
    position: u64,
    /// Whether the watcher had caught up before. Only such a watcher is ended when it lags: one that starts
    /// with old revisions is still reading them from the state.
    live: bool,
    group: Arc<Group>,
    wake: watch::Receiver<u64>,
    closed: CancellationToken,
    _permit: WatcherPermit,
}

/// The result of one step of the search for the next event.
enum Search {
    Found(Arc<Event>),
    /// No match up to the newest revision.
    CaughtUp,
    /// No match in this batch; there are more revisions.
    Continue,
    Lagged,
}

impl Watch {
    pub(crate) fn new(
        state: Arc<State>,
        repo: RepoName,
        after: Option<u64>,
        globs: Globs,
    ) -> Result<Watch, hub::TooManyWatchers> {
        let permit = state.hub().acquire_permit()?;
        let (group, wake, newest) = state.hub().join(&repo, globs);
        let closed = state.hub().closed();
        let position = after.unwrap_or(newest);
        #[cfg(test)]
        let position = position + u64::from(position > 0 && mutants::is_on(Mutant::ResumesLate));
        Ok(Watch { state, repo, position, live: false, group, wake, closed, _permit: permit })
    }

    /// Waits for the next revision whose paths match. `None` when the server stops or the watcher has lagged
    /// behind. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<Event>> {
        loop {
            if self.closed.is_cancelled() {
                return None;
            }
            // Marked as seen before the search, so that a revision that is committed during it wakes the
            // watcher again.
            self.wake.borrow_and_update();
            match self.search().await {
                Search::Found(event) => return Some(event),
                Search::Continue => continue,
                Search::Lagged => return None,
                Search::CaughtUp => self.live = true,
            }
            tokio::select! {
                changed = self.wake.changed() => changed.ok()?,
                () = self.closed.cancelled() => return None,
            }
        }
    }

    /// The last revision that was checked, matching or not: resume after it.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The events as a stream, which ends where [`Watch::next`] returns `None`.
    pub fn into_stream(self) -> impl Stream<Item = Arc<Event>> + Send + 'static {
        futures::stream::unfold(self, |mut watch| async move { watch.next().await.map(|event| (event, watch)) })
    }

    async fn search(&mut self) -> Search {
        match self.state.hub().search(&self.repo, &self.group, self.position) {
            hub::RingSearch::Found(event) => {
                self.position = event.record.revision;
                Search::Found(event)
            }
            hub::RingSearch::CaughtUp { newest } => {
                self.position = self.position.max(newest);
                Search::CaughtUp
            }
            hub::RingSearch::Older { upto: _ } if self.live => Search::Lagged,
            hub::RingSearch::Older { upto } => self.search_state(upto).await,
        }
    }

    /// Searches one batch of old revisions.
    async fn search_state(&mut self, upto: u64) -> Search {
        let (state, repo, group) = (self.state.clone(), self.repo.clone(), self.group.clone());
        let from = self.position + 1;
        let to = upto.min(self.position + READ_REVISIONS);
        let read = self.state.environment().blocking(move || {
            let records = state.revisions(&repo, from, to)?;
            Ok::<_, crate::state::StateError>(records.into_iter().find(|record| group.matches(record)))
        });
        match read.await {
            Ok(Ok(Some(record))) => {
                self.position = record.revision;
                Search::Found(Event::new(record))
            }
            Ok(Ok(None)) => {
                self.position = to;
                Search::Continue
            }
            Ok(Err(error)) => {
                tracing::error!(repo = %self.repo, "a watcher cannot read old revisions: {error}");
                Search::Lagged
            }
            // The runtime is shutting down.
            Err(_) => Search::Lagged,
        }
    }
}

/// Watches a node's targets from a serial on, in order. Only the newest target counts: those that were replaced
/// before they were read are skipped.
pub struct TargetWatch {
    node: NodeName,
    after: u64,
    /// Whether the first target may also have a serial below `after`.
    first: bool,
    targets: watch::Receiver<SubclusterTargets>,
    closed: CancellationToken,
    _permit: WatcherPermit,
}

impl TargetWatch {
    pub(crate) fn new(
        hub: &Arc<Hub>,
        subcluster: &RepoName,
        node: &NodeName,
        after: u64,
    ) -> Result<Option<TargetWatch>, hub::TooManyWatchers> {
        let permit = hub.acquire_permit()?;
        let Some(targets) = hub.targets(subcluster) else { return Ok(None) };
        let node = node.clone();
        Ok(Some(TargetWatch { node, after, first: true, targets, closed: hub.closed(), _permit: permit }))
    }

    /// Waits for the next target with another serial. `None` when the server stops. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<TargetEvent>> {
        loop {
            if self.closed.is_cancelled() {
                return None;
            }
            let target = self.targets.borrow_and_update().of(&self.node);
            let serial = target.record.serial;
            // A caller with a serial above ours followed another cluster or subcluster; waiting until ours
            // exceeds it would skip targets. The caller of this module has already ruled out that only this
            // node lags behind.
            if serial > self.after || (self.first && serial != self.after) {
                self.after = serial;
                self.first = false;
                return Some(target);
            }
            self.first = false;
            self.changed().await?;
        }
    }

    /// Waits until the target or its timers may have changed. `None` when the server stops. Cancel safe.
    pub async fn changed(&mut self) -> Option<()> {
        tokio::select! {
            biased;
            () = self.closed.cancelled() => None,
            changed = self.targets.changed() => changed.ok(),
        }
    }
}
