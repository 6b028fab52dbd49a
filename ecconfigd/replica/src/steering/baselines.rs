//! Has agents probe their services before a rollout begins. Other subclusters' rollouts go on meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::control::programs::agent::PROBE;
use ec_daemon::delegation::ParsedCommand;
use ec_wire::error::Chain;
use ec_wire::maintenance::FailingServices;
use ec_wire::{AccountRole, CommandEvent};
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::actor::Actor;
use crate::commands::delegation::Order;
use crate::core::Core;
use crate::delegation::OF_PAGE;
use crate::entry::{NodeName, RepoName};
use crate::error::Result;
use crate::rollout::{self, Baseline, Outages};
use crate::state::View;
use crate::verdict::evidence::AGENT;

/// An agent gives its probes ten seconds.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(11);

/// The leader's probes, by subcluster.
#[derive(Default)]
pub(crate) struct Baselines {
    all: BTreeMap<RepoName, watch::Receiver<Baseline>>,
    answered: Arc<Notify>,
}

impl Baselines {
    pub(crate) fn start(&mut self, core: Core, subcluster: RepoName, nodes: Vec<NodeName>) {
        let (sender, receiver) = watch::channel(Baseline::Probing);
        self.all.insert(subcluster, receiver);
        let answered = Arc::clone(&self.answered);
        let stopping = core.inner.stopping.clone();
        tokio::spawn(stopping.run_until_cancelled_owned(async move {
            let failed = probe(&core, nodes).await.unwrap_or_else(|error| {
                tracing::warn!("a rollout begins without probes: {}", Chain(&error));
                Outages::new()
            });
            sender.send_replace(Baseline::Probed { failed });
            answered.notify_one();
        }));
    }

    /// Returns the baselines of the rollouts that are about to begin, and forgets all others.
    pub(crate) fn refresh(&mut self, view: &View) -> BTreeMap<RepoName, Baseline> {
        self.all.retain(|name, _| rollout::is_about_to_begin(view, name));
        self.all.iter().map(|(name, baseline)| (name.clone(), baseline.borrow().clone())).collect()
    }

    /// Returns when probes have a result. That has no entry in the log.
    pub(crate) async fn answered(&self) {
        self.answered.notified().await;
    }
}

/// A node that does not answer in time has no failed probes.
async fn probe(core: &Core, nodes: Vec<NodeName>) -> Result<Outages> {
    let order = Order {
        // The mark keeps it out of the list of users' commands.
        line: format!("{OF_PAGE}{AGENT} {} --quick", PROBE.name),
        command: ParsedCommand { program: Some(AGENT), declaration: &PROBE, arguments: json!({ "quick": true }) },
        user: Actor::Server.record().user,
        role: AccountRole::Reader,
        nodes,
        timeout: ANSWER_TIMEOUT,
    };
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let id = core.commands().send(&Actor::Server, order).await?;
    let mut failed = Outages::new();
    let mut position = 0;
    loop {
        let batch = core.commands().events(id, position, deadline.saturating_duration_since(Instant::now())).await?;
        position = batch.next;
        for (node, failing) in batch.events.into_iter().filter_map(read_answer) {
            failed.extend(failing.into_keys().map(|service| (node.clone(), service)));
        }
        if batch.is_done || Instant::now() >= deadline {
            return Ok(failed);
        }
    }
}

fn read_answer(event: CommandEvent) -> Option<(NodeName, FailingServices)> {
    Some((event.node.parse().ok()?, serde_json::from_value(event.ok?).ok()?))
}
