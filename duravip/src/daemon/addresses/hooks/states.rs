//! Runs the hook `state` on the leader. The runs of one address are sequential and in order; nothing waits for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;

use super::HookContext;
use super::job::Job;
use crate::daemon::node_config::NodeConfig;

/// Limit of concurrent runs, for a change of thousands of addresses.
const MAX_CONCURRENT: usize = 16;
/// Limit of the runs queued per address, so that a hanging hook on a flapping address does not exhaust the memory.
/// The oldest are dropped.
const QUEUE_LIMIT: usize = 32;

/// New states of addresses, with the configuration of that time.
pub(super) type Change = (Arc<NodeConfig>, Vec<(IpAddr, &'static str)>);

/// Identifies a queue: an address, or `None` for all when hooks run in batches.
type QueueKey = Option<IpAddr>;

#[derive(Default)]
struct Runner {
    queues: BTreeMap<QueueKey, VecDeque<(Job, Vec<IpAddr>)>>,
    busy: BTreeSet<QueueKey>,
    running: JoinSet<QueueKey>,
}

/// Ends when the sender is dropped and every hook has run.
pub(super) async fn serve(mut changes: UnboundedReceiver<Change>, context: Arc<HookContext>) {
    let mut runner = Runner::default();
    loop {
        tokio::select! {
            Some(change) = changes.recv() => runner.enqueue(change, &context.node),
            Some(Ok(key)) = runner.running.join_next() => drop(runner.busy.remove(&key)),
            else => return,
        }
        runner.start(&context);
    }
}

impl Runner {
    fn enqueue(&mut self, (config, states): Change, node: &str) {
        // A batch can name only one state.
        let mut runs: BTreeMap<(QueueKey, &str), Vec<IpAddr>> = BTreeMap::new();
        for (address, state) in states {
            runs.entry(((!config.hook.batch).then_some(address), state)).or_default().push(address);
        }
        for ((key, state), addresses) in runs {
            let Some(job) = Job::of_state(&config, node, &addresses, state) else { return };
            let queue = self.queues.entry(key).or_default();
            if queue.len() == QUEUE_LIMIT {
                tracing::warn!(?key, "hooks are too slow; the oldest is dropped");
                queue.pop_front();
            }
            queue.push_back((job, addresses));
        }
    }

    fn start(&mut self, context: &Arc<HookContext>) {
        self.queues.retain(|key, queue| {
            if self.running.len() < MAX_CONCURRENT
                && self.busy.insert(*key)
                && let Some((job, addresses)) = queue.pop_front()
            {
                let (key, context) = (*key, context.clone());
                self.running.spawn(async move {
                    let failure = context.run(job, "hook.state", &addresses).await.err();
                    context.troubles.set(super::STATE_HOOK, failure.map(|why| format!("hook.state fails: {why}")));
                    key
                });
            }
            !queue.is_empty()
        });
    }
}
