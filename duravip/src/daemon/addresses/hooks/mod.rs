//! Runs hooks. The core decides when those of an owner run, and what their results mean; this module stores its
//! tenures and starts the processes. The event loop never waits for either.

pub mod config;
mod job;
pub mod outcomes;
mod states;
pub mod tenures;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use duravip_core::{Event, HookAction, HookEvent, HookRun};
use ec_wire::error::Chain;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use self::job::Job;
use self::outcomes::Outcomes;
use self::tenures::Tenures;
use super::hook_processes::HookProcesses;
use super::watcher::list;
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::history::History;
use crate::daemon::status::metrics::Metrics;
use crate::daemon::status::troubles::Troubles;

/// Changes that no hook waits for are saved together after this time. A crash meanwhile repeats a `released`.
const SAVE_DELAY: Duration = Duration::from_millis(250);
/// Keys of warnings.
const STATE_HOOK: &str = "state-hook";
const TENURES: &str = "tenures";

/// The dependencies of hooks.
#[derive(Debug)]
pub struct HookContext {
    pub node: String,
    pub inbox: Inbox,
    pub history: History,
    pub metrics: Metrics,
    pub troubles: Troubles,
    /// A witness has no guard.
    pub processes: Option<HookProcesses>,
}

impl HookContext {
    /// Runs a command, and records its failure.
    async fn run(&self, job: Job, key: &str, addresses: &[IpAddr]) -> Result<(), String> {
        let Err(error) = job.run(self.processes.as_ref()).await else { return Ok(()) };
        let reason = Chain(&error).to_string();
        self.metrics.hook_failures.inc();
        tracing::warn!(key, reason, "a hook failed");
        self.history.record("hook", format!("{}: {key} failed: {reason}", list(addresses)));
        Err(reason)
    }
}

/// The event loop's handle to the tasks that run hooks.
#[derive(Debug)]
pub struct Hooks {
    // Both unbounded, since a change of ownership must never block here. The core limits its runs, and states go to
    // bounded queues.
    actions: UnboundedSender<HookAction>,
    states: UnboundedSender<states::Change>,
    config: Arc<NodeConfig>,
    context: Arc<HookContext>,
}

impl Hooks {
    /// Starts the tasks on a tokio runtime. They end after this handle is dropped.
    pub fn start(
        tasks: &TaskTracker,
        config: Arc<NodeConfig>,
        tenures: Tenures,
        outcomes: Outcomes,
        context: HookContext,
    ) -> Self {
        let context = Arc::new(context);
        let (actions, action_receiver) = unbounded_channel();
        let (states, state_receiver) = unbounded_channel();
        let runner = Runner {
            context: context.clone(),
            tenures,
            outcomes,
            save_at: None,
            has_new_tenures: false,
            running: JoinSet::new(),
            stops: BTreeMap::new(),
        };
        tasks.spawn(runner.serve(action_receiver));
        tasks.spawn(states::serve(state_receiver, context.clone()));
        Self { actions, states, config, context }
    }

    pub fn configure(&mut self, config: Arc<NodeConfig>) {
        if config.hook.state != self.config.hook.state {
            self.forget_state_failure();
        }
        self.config = config;
    }

    /// Ends the warning about the hook `state`, which will not run here again as it was.
    pub fn forget_state_failure(&self) {
        self.context.troubles.set(STATE_HOOK, None);
    }

    pub fn execute(&self, action: HookAction) {
        let _ = self.actions.send(action);
    }

    pub fn state(&self, states: &[(IpAddr, &'static str)]) {
        let _ = self.states.send((self.config.clone(), states.to_vec()));
    }
}

struct Runner {
    context: Arc<HookContext>,
    tenures: Tenures,
    outcomes: Outcomes,
    save_at: Option<Instant>,
    /// The disk lacks a `released` that the next process would have to run.
    has_new_tenures: bool,
    running: JoinSet<u64>,
    /// Dropping a sender kills its run.
    stops: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Runner {
    async fn serve(mut self, mut receiver: UnboundedReceiver<HookAction>) {
        let mut actions = Vec::new();
        loop {
            let save = tokio::time::sleep_until(self.save_at.unwrap_or_else(Instant::now));
            tokio::select! {
                count = receiver.recv_many(&mut actions, usize::MAX) => match count {
                    0 => break,
                    _ => self.execute(std::mem::take(&mut actions)),
                },
                Some(Ok(id)) = self.running.join_next() => drop(self.stops.remove(&id)),
                () = save, if self.save_at.is_some() => self.save_all(),
            }
            self.context.metrics.hooks_running.set(self.running.len() as i64);
        }
        // The core has waited for its hooks as long as they may take.
        self.running.shutdown().await;
        if self.save_at.is_some() {
            self.save_all();
        }
    }

    fn save_all(&mut self) {
        self.save();
        tokio::task::block_in_place(|| self.outcomes.save_if_changed());
    }

    /// Takes all tenures first, so that one write serves many runs.
    fn execute(&mut self, actions: Vec<HookAction>) {
        actions.iter().for_each(|action| self.record(action));
        for action in actions {
            match action {
                HookAction::Run(run) => self.start(run),
                HookAction::Stop(id) => drop(self.stops.remove(&id)),
                HookAction::Record(_) | HookAction::Forget(_) | HookAction::Remember(..) => {}
            }
        }
    }

    fn record(&mut self, action: &HookAction) {
        match action {
            HookAction::Record(new) => {
                let old = self.tenures.open.insert(new.binding.key(), new.clone());
                let is_known = old.is_some_and(|old| {
                    (old.number, &old.addresses, &old.binding) == (new.number, &new.addresses, &new.binding)
                });
                self.has_new_tenures |= !is_known && new.binding.hook.released.is_some();
            }
            HookAction::Forget(key) => drop(self.tenures.open.remove(key)),
            HookAction::Remember(key, outcome) => self.outcomes.set(key, *outcome),
            HookAction::Run(_) | HookAction::Stop(_) => return,
        }
        self.save_at.get_or_insert_with(|| Instant::now() + SAVE_DELAY);
    }

    /// Hooks run even if this fails: a full disk must not keep clients from an address.
    fn save(&mut self) {
        let failure = tokio::task::block_in_place(|| self.tenures.save()).err();
        self.has_new_tenures = false;
        self.save_at = failure.is_some().then(|| Instant::now() + SAVE_DELAY);
        let warning = failure.map(|error| format!("a crash would skip the hook released: {}", Chain(&error)));
        self.context.troubles.set(TENURES, warning);
    }

    fn start(&mut self, run: HookRun) {
        if run.event == HookEvent::Acquired && self.has_new_tenures {
            // The hook does not wait for the outcomes.
            self.save();
            self.save_at.get_or_insert_with(|| Instant::now() + SAVE_DELAY);
        }
        let (stop, stopped) = oneshot::channel();
        self.stops.insert(run.id, stop);
        let context = self.context.clone();
        self.running.spawn(async move {
            let key = format!("{}.{}", run.binding.hook.name, run.event);
            let result = tokio::select! {
                biased;
                _ = stopped => Err("killed, because the node has lost the address".to_owned()),
                result = context.run(Job::of_owner(&run, &context.node), &key, &run.addresses) => result,
            };
            if result.is_ok() && run.binding.hook.required {
                let detail = format!("{}: {key} succeeded, with the number {}", list(&run.addresses), run.number.0);
                context.history.record("hook", detail);
            }
            context.inbox.event(Event::HookEnded(run.id, result));
            run.id
        });
    }
}
