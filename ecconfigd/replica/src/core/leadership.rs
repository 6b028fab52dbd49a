//! Leadership transfers: away from a node that should not lead, and to the node that the leadership is pinned
//! to.
//!
//! Only the leader acts on a pin. It transfers the leadership as soon as the pinned node is a voter, answers
//! heartbeats, has (nearly) the whole log, and reports no problem. While that node is away, behind or
//! read-only, the leadership stays where elections put it. If the pinned node keeps losing the leadership,
//! transfers back off exponentially: each costs the group an election.

use std::time::Duration;

use ec_wire::backoff::Backoff;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use super::connectivity::Metrics;
use super::peers;
use crate::commit::Proposer;
use crate::peer;

/// How often the leader compares itself with the pin. A transfer leaves the group without a leader for a few
/// milliseconds, so it is not attempted in a tight loop.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pinned node may lack this many log entries: the transfer waits until it has them.
const MAX_LAG: u64 = 64;
/// The pinned node must have answered a heartbeat within this time, and answers a status request within it.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The backoff between two transfers to the same node, doubled with each that follows the last one within
/// [`STABLE_AFTER`].
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// A node that has led for this long gets the leadership back without backoff.
const STABLE_AFTER: Duration = Duration::from_secs(120);

/// The last transfer from this leader, and the backoff until the next. Times count from the start of the
/// task.
#[derive(Default)]
struct Transfers {
    to: u64,
    last: Option<Duration>,
    backoff: Duration,
}

impl Transfers {
    fn is_due(&self, to: u64, now: Duration) -> bool {
        self.to != to || self.last.is_none_or(|last| now.saturating_sub(last) >= self.backoff)
    }

    fn record(&mut self, to: u64, now: Duration) {
        let repeated = self.to == to && self.last.is_some_and(|last| now.saturating_sub(last) < STABLE_AFTER);
        let backoff = BACKOFF.step_after(repeated.then_some(self.backoff));
        *self = Self { to, last: Some(now), backoff };
    }
}

/// Transfers the leadership to the pinned node whenever this node leads instead. Runs until the core stops.
pub(crate) async fn follow_pin(
    proposer: Proposer,
    raft_id: u64,
    client: Option<peer::Client>,
    stopping: CancellationToken,
) {
    let mut reported = String::new();
    let (began, mut transfers) = (tokio::time::Instant::now(), Transfers::default());
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = stopping.cancelled() => return,
        }
        let view = proposer.state.view();
        let Some(node) = &view.pin else { continue };
        let metrics = proposer.raft.metrics().borrow_watched().clone();
        let Some(to) = view.raft_id(node) else { continue };
        if to == raft_id || !can_take_over(&proposer, &metrics, raft_id, to) || !transfers.is_due(to, began.elapsed()) {
            continue;
        }
        if let Some(problem) = problem_of(&metrics, client.as_ref(), to).await {
            // Checked twice a second; logged once per problem.
            if problem != reported {
                tracing::warn!(%node, "the leadership is not transferred to the pinned node: {problem}");
            }
            reported = problem;
            continue;
        }
        reported.clear();
        transfers.record(to, began.elapsed());
        tracing::info!(%node, "transferring the leadership to the pinned node");
        if let Err(error) = proposer.raft.trigger().transfer_leader(to).await {
            tracing::warn!(%node, "the leadership could not be transferred: {error}");
        }
    }
}

/// Whether this node leads and the other is a live voter with nearly the whole log.
fn can_take_over(proposer: &Proposer, metrics: &Metrics, raft_id: u64, to: u64) -> bool {
    let voter = metrics.membership_config.voter_ids().any(|id| id == to);
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&to).copied().flatten());
    let caught_up = matched.is_some_and(|id| id.index + MAX_LAG >= metrics.last_log_index.unwrap_or(0));
    metrics.current_leader == Some(raft_id) && voter && caught_up && is_alive(proposer, metrics, to)
}

/// Whether a follower has answered a heartbeat of this leader a moment ago.
fn is_alive(proposer: &Proposer, metrics: &Metrics, id: u64) -> bool {
    let answered = metrics.heartbeat.as_ref().and_then(|all| all.get(&id).copied().flatten());
    answered.is_some_and(|at| {
        at.elapsed() < ANSWER_TIMEOUT + 3 * proposer.timing().round() + proposer.timing().settings().heartbeat_interval
    })
}

/// Why the other node could not do a leader's work, as it reports itself.
async fn problem_of(metrics: &Metrics, client: Option<&peer::Client>, to: u64) -> Option<String> {
    let node = metrics.membership_config.membership().get_node(&to)?;
    let status = peers::status(client?, &peers::target(to, node), peers::Addresses::new(), ANSWER_TIMEOUT).await;
    status.map_or_else(|error| Some(error.to_string()), |status| status.problem)
}

/// Transfers the leadership, if this node has it, to the eligible voter with the most complete log, and to one that
/// does not answer only if none does: in a cluster at rest their logs are equal. Returns the successor, or `None`
/// if no transfer was started.
pub(crate) async fn transfer_away(proposer: &Proposer, why: &str, eligible: impl Fn(u64) -> bool) -> Option<u64> {
    let metrics = proposer.raft.metrics().borrow_watched().clone();
    let own = *proposer.raft.node_id();
    if metrics.current_leader != Some(own) {
        return None;
    }
    let voters: Vec<u64> = metrics.membership_config.voter_ids().filter(|id| *id != own && eligible(*id)).collect();
    let matched = metrics.replication.iter().flatten().filter(|(id, _)| voters.contains(id));
    let (successor, _) = matched.max_by_key(|(id, matched)| (is_alive(proposer, &metrics, **id), **matched))?;
    tracing::info!(successor, "transferring the leadership: {why}");
    match proposer.raft.trigger().transfer_leader(*successor).await {
        Ok(()) => Some(*successor),
        Err(error) => {
            tracing::warn!("the leadership could not be transferred: {error}");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_to_an_unstable_node_back_off() {
        let (mut transfers, mut now, mut count) = (Transfers::default(), Duration::ZERO, 0);
        // For an hour, this node gets the leadership back a second after every transfer.
        while now < Duration::from_secs(3600) {
            if transfers.is_due(3, now) {
                transfers.record(3, now);
                count += 1;
            }
            now += Duration::from_secs(1);
        }
        assert!((60..75).contains(&count), "{count} times");
        assert!(transfers.is_due(4, now), "the backoff is per node");
        // After a stable period the backoff starts again at its minimum.
        now += STABLE_AFTER;
        transfers.record(3, now);
        assert!(!transfers.is_due(3, now) && transfers.is_due(3, now + BACKOFF.step_after(None)));
    }
}
