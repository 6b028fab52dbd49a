//! Runs the configured commands when an address is acquired or released, or changes its state. Hooks of one
//! address run sequentially and in order, each with a timeout; no other part of the daemon waits for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use cluster::os::process_group;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;

use crate::daemon::node_config::NodeConfig;

/// Limit of concurrent hooks: enough for a node that takes over thousands of addresses, and few enough for
/// its processors.
const MAX_CONCURRENT: usize = 16;
/// Limit of the hooks queued per address, so that a hanging hook on a flapping address does not exhaust the
/// memory. The oldest are dropped.
const QUEUE_LIMIT: usize = 32;

#[derive(Debug)]
enum RunnerEvent {
    Config(Arc<NodeConfig>),
    Changed(&'static str, Vec<(IpAddr, &'static str)>),
}

/// A handle to the hook runner and its queue.
#[derive(Debug, Clone)]
pub struct Hooks {
    // Unbounded, since a change of ownership must never block here. There are at most two entries per change,
    // and the receiving task only distributes them to bounded queues.
    sender: UnboundedSender<RunnerEvent>,
}

impl Hooks {
    /// Starts the runner on a tokio runtime. It ends when all senders are dropped and every hook has run; a
    /// planned shutdown waits for that.
    pub fn start(tasks: &TaskTracker) -> Self {
        let (sender, receiver) = unbounded_channel();
        tasks.spawn(Runner { config: None, queues: BTreeMap::new(), running: JoinSet::new() }.serve(receiver));
        Self { sender }
    }

    pub fn configure(&self, config: Arc<NodeConfig>) {
        let _ = self.sender.send(RunnerEvent::Config(config));
    }

    pub fn acquired(&self, addresses: &[IpAddr]) {
        self.changed("acquired", addresses.iter().map(|address| (*address, "")).collect());
    }

    pub fn released(&self, addresses: &[IpAddr]) {
        self.changed("released", addresses.iter().map(|address| (*address, "")).collect());
    }

    pub fn state(&self, states: &[(IpAddr, &'static str)]) {
        self.changed("state", states.to_vec());
    }

    fn changed(&self, what: &'static str, addresses: Vec<(IpAddr, &'static str)>) {
        let _ = self.sender.send(RunnerEvent::Changed(what, addresses));
    }
}

#[derive(Debug)]
struct Job {
    argv: Vec<String>,
    environment: Vec<(&'static str, String)>,
    timeout: Duration,
}

/// Identifies a queue: an address, or `None` for all when hooks run in batches.
type QueueKey = Option<IpAddr>;

#[derive(Debug)]
struct Runner {
    config: Option<Arc<NodeConfig>>,
    /// A queue exists while one of its jobs runs or waits.
    queues: BTreeMap<QueueKey, Queue>,
    running: JoinSet<QueueKey>,
}

#[derive(Debug, Default)]
struct Queue {
    busy: bool,
    jobs: VecDeque<Job>,
}

impl Runner {
    async fn serve(mut self, mut receiver: UnboundedReceiver<RunnerEvent>) {
        let mut open = true;
        while open || !self.queues.is_empty() {
            tokio::select! {
                event = receiver.recv(), if open => match event {
                    Some(RunnerEvent::Config(config)) => self.config = Some(config),
                    Some(RunnerEvent::Changed(what, addresses)) => self.enqueue(what, &addresses),
                    None => open = false,
                },
                Some(done) = self.running.join_next() => {
                    if let Ok(key) = done
                        && let Some(queue) = self.queues.get_mut(&key)
                    {
                        queue.busy = false;
                    }
                }
                else => break,
            }
            self.start();
        }
    }

    fn enqueue(&mut self, what: &'static str, addresses: &[(IpAddr, &'static str)]) {
        let Some(config) = self.config.clone() else { return };
        let argv = match what {
            "acquired" => &config.hook.acquired,
            "released" => &config.hook.released,
            _ => &config.hook.state,
        };
        let Some(argv) = argv else { return };
        let timeout = config.hook.timeout.get();
        let add = |runner: &mut Self, key: QueueKey, environment| {
            let queue = runner.queues.entry(key).or_default();
            if queue.jobs.len() == QUEUE_LIMIT {
                tracing::warn!(?key, "hooks are too slow; the oldest is dropped");
                queue.jobs.pop_front();
            }
            queue.jobs.push_back(Job { argv: argv.clone(), environment, timeout });
        };
        if config.hook.batch {
            // One hook per state, since a batch can name only one.
            for state in BTreeSet::from_iter(addresses.iter().map(|(_, state)| *state)) {
                let these = addresses.iter().filter(|(_, other)| *other == state);
                let these: Vec<String> = these.map(|(address, _)| address.to_string()).collect();
                let mut environment = vec![("EC_VIP_EVENT", what.into()), ("EC_VIP_ADDRESSES", these.join(" "))];
                environment.push(("EC_VIP_STATE", state.into()));
                add(self, None, environment);
            }
            return;
        }
        for (address, state) in addresses {
            add(self, Some(*address), environment(&config, what, *address, state));
        }
    }

    fn start(&mut self) {
        for (key, queue) in &mut self.queues {
            if self.running.len() >= MAX_CONCURRENT {
                break;
            }
            if queue.busy {
                continue;
            }
            if let Some(job) = queue.jobs.pop_front() {
                queue.busy = true;
                let key = *key;
                self.running.spawn(async move {
                    run(job).await;
                    key
                });
            }
        }
        self.queues.retain(|_, queue| queue.busy || !queue.jobs.is_empty());
    }
}

fn environment(config: &NodeConfig, what: &str, address: IpAddr, state: &str) -> Vec<(&'static str, String)> {
    let attachment = config.attachments.get(&address);
    let name = config.core.spec.vips.get(&address).and_then(|vip| vip.name.clone());
    vec![
        ("EC_VIP_EVENT", what.to_owned()),
        ("EC_VIP_ADDRESS", address.to_string()),
        ("EC_VIP_PREFIX", attachment.map(|attachment| attachment.prefix_length.to_string()).unwrap_or_default()),
        ("EC_VIP_INTERFACE", attachment.map(|attachment| attachment.interface.clone()).unwrap_or_default()),
        ("EC_VIP_NAME", name.unwrap_or_default()),
        ("EC_VIP_STATE", state.to_owned()),
    ]
}

async fn run(job: Job) {
    let Some((program, arguments)) = job.argv.split_first() else { return };
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).envs(job.environment).stdin(Stdio::null()).stdout(Stdio::null());
    match tokio::time::timeout(job.timeout, process_group::status(command)).await {
        Ok(Ok(status)) if status.success() => {}
        Ok(Ok(status)) => tracing::warn!(program, %status, "a hook failed"),
        Ok(Err(error)) => tracing::warn!(program, %error, "a hook cannot be run"),
        Err(_) => tracing::warn!(program, "a hook timed out and was killed"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::daemon::node_config::tests::node_config_for;
    use std::time::Instant;

    /// What the hooks wrote, once there are this many lines.
    async fn lines(path: &std::path::Path, count: usize) -> Vec<String> {
        let started = Instant::now();
        loop {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            if lines.len() >= count {
                return lines;
            }
            assert!(started.elapsed() < Duration::from_secs(60), "only {lines:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn hooks_of_one_address_run_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let script = |word: &str| {
            format!(
                "[\"sh\", \"-c\", \"echo $EC_VIP_ADDRESS {word} begin >> {0}; sleep 0.05; echo $EC_VIP_ADDRESS {word} end >> {0}\"]",
                log.display()
            )
        };
        let text = format!(
            "[topology.\"10.1.0.0/16\"]\ninterface = \"eth1\"\n[vip.\"10.1.1.1\"]\n[vip.\"10.1.1.2\"]\n[hook]\nacquired = {}\nreleased = {}\n",
            script("on"),
            script("off"),
        );
        let tasks = TaskTracker::new();
        let hooks = Hooks::start(&tasks);
        hooks.configure(Arc::new(node_config_for("n1", &text).unwrap()));
        let both: Vec<IpAddr> = ["10.1.1.1", "10.1.1.2"].map(|address| address.parse().unwrap()).into();
        for _ in 0..2 {
            hooks.acquired(&both);
            hooks.released(&both);
        }
        // On a planned shutdown all queued hooks still run.
        drop(hooks);
        tasks.close();
        tasks.wait().await;
        let lines = lines(&log, 16).await;
        for address in ["10.1.1.1", "10.1.1.2"] {
            let own: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix(&format!("{address} "))).collect();
            assert_eq!(own, ["on begin", "on end", "off begin", "off end"].repeat(2), "{lines:?}");
        }
    }
}
