//! Exchanges blocks, logins and recent events with the other nodes. Each node has tasks of its own, so none waits for
//! another.
//!
//! * Blocks are sent by the node that changed them, until the other one has taken them. Every node also asks the
//!   others for all blocks, at its start and every few minutes. Logins take the same two ways.
//! * Events are read: a node keeps a request open at each node of its subcluster. The reader holds the cursor, so a
//!   restart of either side only makes it read from the beginning. No such request is sent unless an alarm counts over
//!   all nodes.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::cidr::Across;
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::alarms::configured;
use crate::alarms::{Cursor, Page};
use crate::service::Service;
use crate::service::findings::{BLOCKS_UNDELIVERED, NODE_SILENT};

/// How often the other nodes are asked for the blocks and logins that this one has missed.
const PULL_INTERVAL: Duration = Duration::from_secs(300);
/// Blocks in one request.
const MAX_SENT: usize = 1_000;
/// The least time between two requests to a node, which bounds the traffic.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failure doubles up to this.
const MAX_RETRY: Duration = Duration::from_secs(2);
/// How long a request for events waits for some.
pub const WAIT: Duration = Duration::from_secs(4);
const WAIT_TIMEOUT: Duration = Duration::from_secs(6);

/// The parameters of `GET /cluster/events`: the process that the cursor belongs to, and its two numbers.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub struct Position {
    pub run: u64,
    pub several: u64,
    pub single: u64,
}

/// Its response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Events {
    pub run: u64,
    pub page: Page,
}

impl Position {
    pub fn cursor_in(self, run: u64) -> Cursor {
        if self.run == run { [self.several, self.single] } else { Cursor::default() }
    }
}

/// Runs the tasks for the nodes of the current settings.
pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    if !configured(&service, &stop).await {
        return;
    }
    let (mut tasks, mut current) = (JoinSet::new(), None);
    loop {
        let reconfigured = service.reconfigured.notified();
        let settings = service.settings();
        let mut rules = settings.alarms();
        rules.retain(|_, rule| rule.across == Across::Subcluster);
        // With other rules, events that were ignored may count.
        let wanted = (settings.peers.clone(), settings.neighbours.clone(), rules);
        if current.as_ref() != Some(&wanted) {
            tasks.shutdown().await;
            service.problems.clear(NODE_SILENT);
            service.problems.clear(BLOCKS_UNDELIVERED);
            tasks.spawn(pull(service.clone()));
            for node in wanted.0.keys() {
                tasks.spawn(send_blocks(service.clone(), node.clone()));
                tasks.spawn(send_logins(service.clone(), node.clone()));
            }
            for node in wanted.1.iter().filter(|_| !wanted.2.is_empty()) {
                tasks.spawn(read_events(service.clone(), node.clone()));
            }
            current = Some(wanted);
        }
        if stop.run_until_cancelled(reconfigured).await.is_none() {
            return;
        }
    }
}

/// Waits before the next request to a node, longer after each failure.
fn pause(delay: &mut Duration, has_failed: bool) -> impl Future<Output = ()> + use<> {
    *delay = Backoff::new(REQUEST_INTERVAL, MAX_RETRY).step_after(has_failed.then_some(*delay));
    tokio::time::sleep(*delay)
}

/// Returns the error once the retries have reached their longest delay, so that a quick restart is no finding.
fn lasting_error<T, E>(result: &Result<T, E>, delay: Duration) -> Option<&E> {
    result.as_ref().err().filter(|_| delay >= MAX_RETRY)
}

async fn pull(service: Arc<Service>) {
    loop {
        // Logins come first, so that their clients are not blocked in between.
        for logins in service.peers.logins().await {
            let merging = service.clone();
            let _ = blocking(move || merging.with_alarms(|alarms, now| alarms.merge_logins(&logins, now))).await;
        }
        for entries in service.peers.blocked().await {
            let merging = service.clone();
            let _ = blocking(move || merging.merge_blocked(&entries)).await;
        }
        tokio::time::sleep(PULL_INTERVAL).await;
    }
}

async fn send_blocks(service: Arc<Service>, node: String) {
    let (mut changes, mut sent, mut delay) = (service.blocks_changed.subscribe(), 0, REQUEST_INTERVAL);
    loop {
        let reading = service.clone();
        let next = blocking(move || reading.with_alarms(|alarms, _| alarms.changes_after(sent, MAX_SENT)));
        let Ok((entries, last)) = next.await else { return };
        if entries.is_empty() {
            service.problems.set(BLOCKS_UNDELIVERED, &node, None);
            let _ = changes.changed().await;
            continue;
        }
        let result = service.peers.send_blocked(&node, &entries).await;
        match &result {
            Ok(()) => sent = last,
            Err(error) => tracing::debug!(node, error = %Chain(error), "a node did not take the blocks; retrying"),
        }
        let problem =
            lasting_error(&result, delay).map(|error| format!("blocks do not reach {node}: {}", Chain(error)));
        service.problems.set(BLOCKS_UNDELIVERED, &node, problem);
        pause(&mut delay, result.is_err()).await;
    }
}

async fn send_logins(service: Arc<Service>, node: String) {
    let mut changes = service.logins_changed.subscribe();
    let mut sent = 0;
    let mut delay = REQUEST_INTERVAL;
    loop {
        let reading = service.clone();
        let next = blocking(move || reading.with_alarms(|alarms, _| alarms.spared().own_after(sent)));
        let Ok((logins, last)) = next.await else { return };
        if logins.is_empty() {
            let _ = changes.changed().await;
            continue;
        }
        let result = service.peers.send_logins(&node, &logins).await;
        match &result {
            Ok(()) => sent = last,
            Err(error) => tracing::debug!(node, error = %Chain(error), "a node did not take the logins; retrying"),
        }
        pause(&mut delay, result.is_err()).await;
    }
}

async fn read_events(service: Arc<Service>, node: String) {
    let (mut position, mut delay) = (Position::default(), REQUEST_INTERVAL);
    loop {
        let result = read_page(&service, &node, position).await;
        let problem = lasting_error(&result, delay).map(|reason| format!("alarms lack the events of {node}: {reason}"));
        service.problems.set(NODE_SILENT, &node, problem);
        position = *result.as_ref().unwrap_or(&position);
        pause(&mut delay, result.is_err()).await;
    }
}

/// Counts the next events of a node. Returns the position behind them.
async fn read_page(service: &Arc<Service>, node: &str, position: Position) -> Result<Position, String> {
    let Position { run, several, single } = position;
    let path = format!("/cluster/events?run={run}&several={several}&single={single}");
    let body = service.peers.wait_for(node, path, WAIT_TIMEOUT).await.map_err(|error| Chain(&error).to_string())?;
    let (service, node) = (service.clone(), node.to_owned());
    let merged = blocking(move || {
        let Events { run, page } = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        service.watch_page(&node, &page);
        Ok(Position { run, several: page.next[0], single: page.next[1] })
    });
    merged.await.map_err(|error| error.to_string())?
}
