//! Shows what a long wait is waiting for.
//!
//! The lines are notes on standard error, so the result on standard output does not depend on the speed of the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use ec_wire::name_lists::with_commas;
use ec_wire::{NodeHealth, NodeInfo, Rollout, RolloutStage, SubclusterRollout};
use tokio::time::{Instant, sleep_until};

use crate::fleet::one_line;
use crate::output::Ui;

/// A shorter wait prints nothing.
const FIRST_AFTER: Duration = Duration::from_secs(3);
/// Limits the number of lines for a large cluster, in which some node changes its step all the time.
const EVERY: Duration = Duration::from_secs(2);

pub(crate) struct Activity {
    due: Instant,
    /// What was last printed about each node.
    nodes: BTreeMap<String, String>,
    /// The rollouts that were explained, without the time that is left.
    stages: BTreeSet<String>,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self { due: Instant::now() + FIRST_AFTER, nodes: BTreeMap::new(), stages: BTreeSet::new() }
    }

    /// Awaits `next`, and meanwhile prints what is new in `rollout`.
    pub(super) async fn show_until<T>(
        &mut self,
        next: impl Future<Output = T>,
        rollout: Option<&Rollout>,
        ui: &mut Ui,
    ) -> T {
        let Some(rollout) = rollout else { return next.await };
        let mut next = pin!(next);
        tokio::select! {
            result = &mut next => return result,
            () = sleep_until(self.due) => {}
        }
        self.due = Instant::now() + EVERY;
        let mut pending = rollout.nodes.iter().filter(|(_, node)| node.state.is_pending()).peekable();
        if pending.peek().is_some() {
            self.show_nodes(pending.map(|(name, node)| (name, node.reason.as_deref())), ui);
        } else {
            rollout.subclusters.iter().for_each(|stage| self.show_stage(stage, ui));
        }
        next.await
    }

    /// Prints what is new about one node, for a command that polls it.
    pub(crate) fn show_polled(&mut self, node: &NodeInfo, ui: &mut Ui) {
        if Instant::now() >= self.due && node.health == Some(NodeHealth::Pending) {
            self.show_nodes([(&node.name, node.reason.as_deref())], ui);
        }
    }

    fn show_nodes<'a>(&mut self, reasons: impl IntoIterator<Item = (&'a String, Option<&'a str>)>, ui: &mut Ui) {
        let mut by_reason: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, reason) in reasons {
            let reason = one_line(reason.unwrap_or("it has not reported yet"));
            if self.nodes.get(name) != Some(&reason) {
                self.nodes.insert(name.clone(), reason.clone());
                by_reason.entry(reason).or_default().push(name.clone());
            }
        }
        for (reason, nodes) in by_reason {
            ui.note(format!("waiting for {}: {reason}", with_commas(&nodes)));
        }
    }

    /// Explains a hold, a pause or an earlier rollout, once for each ring.
    fn show_stage(&mut self, stage: &SubclusterRollout, ui: &mut Ui) {
        if !stage.state.is_underway() {
            return;
        }
        let SubclusterRollout { subcluster, state, .. } = stage;
        let ring = stage.rings.iter().filter(|ring| ring.reached).count();
        let obstacle = super::conclusion::obstacle(stage);
        if obstacle.is_none() && *state == RolloutStage::Running {
            return;
        }
        if self.stages.insert(format!("{subcluster} {ring} {state}")) {
            let why = obstacle.unwrap_or_else(|| format!("it is {state}"));
            ui.note(format!("waiting for the rollout in {subcluster}: {}", one_line(&why)));
        }
    }
}
