//! The leader's task for rollouts: asks [`crate::rollout`] for the next step and takes it.
//!
//! Every step names the version of the records that it was decided on. So a leader that was deposed meanwhile, or an
//! operator's command at the same time, cannot cause a wrong one: the later of the two is refused and decided again.

use std::sync::Arc;
use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::baselines::Baselines;
use super::rollouts::Rollouts;
use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::Core;
use crate::entry::{Outcome, Revisions};
use crate::error::{Error, Result};
use crate::rollout::{self, Work};
use crate::state::View;
use crate::verdict::evidence::Contacts;

/// How often a server checks whether it leads.
const FOLLOWER_INTERVAL: Duration = Duration::from_millis(100);
/// The bounds of the time from one step to the next. Within them, the task is idle for four fifths of its time, so that hundreds
/// of nodes that report concurrently are judged together.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
const MAX_INTERVAL: Duration = Duration::from_millis(100);
/// Silence and the time of a hold have no entry.
const SILENCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the servers are asked which nodes they hear.
const CONTACTS_INTERVAL: Duration = Duration::from_secs(3);
/// After a step that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes that have lost their server try again every ten seconds at the latest.
const NODES_RETURN_WITHIN: Duration = Duration::from_secs(15);

/// The leader's memory between two steps.
#[derive(Default)]
struct Memory {
    leads_since: Option<Instant>,
    contacts: Option<(Instant, Contacts)>,
    baselines: Baselines,
}

/// Runs until the core stops.
pub(crate) async fn run(core: Core) {
    core.inner.stopping.run_until_cancelled(take_steps(&core)).await;
}

async fn take_steps(core: &Core) {
    let mut batches = core.applied_batches();
    let started_ms = core.inner.proposer.state.environment().wall_ms();
    let mut memory = Memory::default();
    loop {
        if !core.inner.proposer.raft.is_leader() || core.view().needs_upgrade() {
            memory = Memory::default();
            sleep(FOLLOWER_INTERVAL).await;
            continue;
        }
        batches.borrow_and_update();
        let begun = Instant::now();
        match core.rollouts().take_step(&mut memory, started_ms).await {
            Ok(true) => sleep_until(begun + MIN_INTERVAL).await,
            Ok(false) => {
                let earliest = begun + (5 * begun.elapsed()).clamp(MIN_INTERVAL, MAX_INTERVAL);
                tokio::select! {
                    biased;
                    _ = batches.changed() => {}
                    () = memory.baselines.answered() => {}
                    () = sleep(SILENCE_INTERVAL) => {}
                }
                sleep_until(earliest).await;
            }
            Err(error) => {
                tracing::warn!("a rollout waits: {}", Chain(&error));
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

impl Rollouts<'_> {
    /// Takes the next step, and returns whether a further one may follow at once.
    async fn take_step(self, memory: &mut Memory, started_ms: u64) -> Result<bool> {
        let led = memory.leads_since.get_or_insert_with(Instant::now).elapsed();
        let unverified_before_ms = (led < self.core.timing().stretch(NODES_RETURN_WITHIN)).then_some(started_ms);
        let view = self.core.view();
        let baselines = memory.baselines.refresh(&view);
        if !rollout::is_due(&view) {
            return Ok(false);
        }
        // Commits that queue behind a rollout are judged together, like reports.
        let has_queue = view.rollouts.keys().any(|name| rollout::is_about_to_compare(&view, name));
        let contacts = self.recent_contacts(memory, &view).await;
        let state = self.core.inner.proposer.state.clone();
        let time_ms = self.core.now().time_ms;
        let core = self.core.clone();
        let next = blocking(move || {
            let mut observed = rollout::observe(&state, &view, || core.agents().with_own_contacts(contacts))?;
            observed.unverified_before_ms = unverified_before_ms;
            observed.time_ms = Some(time_ms);
            observed.baselines = baselines;
            let may_keep = |committer, revisions: &Revisions| {
                core.rollouts().check_kept(&Actor::Client(Arc::new(committer)), revisions).is_ok()
            };
            rollout::next(&state, &view, &observed, &may_keep)
        });
        match next.await.map_err(Error::internal)?? {
            None => Ok(false),
            Some(Work::Propose(ops)) => {
                let outcomes = self.core.inner.proposer.propose(ops, Vec::new()).await?;
                // After a refusal something has changed meanwhile, and it is decided again.
                Ok(!has_queue && outcomes.iter().all(|outcome| *outcome == Outcome::Done))
            }
            Some(Work::Probe(subcluster, nodes)) => {
                memory.baselines.start(self.core.clone(), subcluster, nodes);
                Ok(true)
            }
        }
    }

    async fn recent_contacts(self, memory: &mut Memory, view: &View) -> Contacts {
        if !view.rollouts.keys().any(|name| rollout::needs_nodes(view, name)) {
            return Contacts::default();
        }
        match &memory.contacts {
            Some((read, contacts)) if read.elapsed() < CONTACTS_INTERVAL => contacts.clone(),
            _ => {
                let contacts = self.core.agents().contacts().await;
                memory.contacts = Some((Instant::now(), contacts.clone()));
                contacts
            }
        }
    }
}
