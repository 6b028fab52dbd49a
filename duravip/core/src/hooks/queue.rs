//! Starts the commands that are due, a few at a time. Each table of hooks has a queue of its own, so that a slow
//! one does not delay a required one.

use std::collections::{BTreeMap, BTreeSet};

use super::Situation;
use super::lane::Lane;
use crate::hook_spec::{BindingKey, HookRun};

/// Limit of concurrent commands: enough for a node that takes over thousands of addresses, and few enough for its
/// processors. Batches run one at a time.
const MAX_CONCURRENT: usize = 16;
/// Addresses per batch.
const BATCH: usize = 64;

// Bounded by the lanes: each waits or runs at most once.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Queue {
    pub(super) waiting: BTreeSet<BindingKey>,
    /// The lanes of each run.
    pub(super) running: BTreeMap<u64, Vec<BindingKey>>,
}

impl Queue {
    /// Starts the next run with this id, if one is due and the limit allows it.
    pub(super) fn start(
        &mut self,
        id: u64,
        lanes: &mut BTreeMap<BindingKey, Lane>,
        situation: &Situation<'_>,
    ) -> Option<HookRun> {
        let due = |lane: &Lane| lane.due(situation.now, situation.held);
        // A lane that is no longer due is queued again with its next change.
        while lanes.get(self.waiting.first()?).and_then(due).is_none() {
            self.waiting.pop_first();
        }
        let first = lanes.get(self.waiting.first()?)?;
        let (event, number, binding) = (due(first)?, first.number, first.binding.clone());
        let (concurrent, size) = if binding.hook.batch { (1, BATCH) } else { (MAX_CONCURRENT, 1) };
        if self.running.len() >= concurrent {
            return None;
        }
        let fits = |lane: &Lane| due(lane) == Some(event) && lane.number == number && lane.binding.hook == binding.hook;
        let fitting = self.waiting.iter().filter(|key| lanes.get(*key).is_some_and(fits));
        let keys: Vec<BindingKey> = fitting.take(size).cloned().collect();
        let mut addresses = Vec::new();
        for key in &keys {
            self.waiting.remove(key);
            addresses.extend(lanes.get_mut(key)?.start(id, event));
        }
        self.running.insert(id, keys);
        Some(HookRun { id, event, deadline: situation.now + binding.hook.timeout, binding, addresses, number })
    }
}
