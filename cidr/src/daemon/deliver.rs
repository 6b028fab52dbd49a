//! Delivers the outbox to every CIDR server, and receives the deliveries of other nodes.
//!
//! Each server has its own task, so that a slow or unreachable one does not delay the others.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use logd_journal::{JournalError, Space};
use tokio_util::sync::CancellationToken;

use super::maintenance;
use crate::arrivals::Arrival;
use crate::coverage;
use crate::delivery::{Delivery, Merged, merge, origin_name};
use crate::metrics::ServerLabel;
use crate::outbox::{Deliveries, is_full};
use crate::peers::PeerError;
use crate::service::Service;
use crate::service::findings::UNDELIVERED;

/// How often the metric of waiting records is updated.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// How often an idle node repeats what a server has acknowledged, so that a replaced one notices what it lacks.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// A node delivers few past windows, except during an import and after an outage.
const MANY_WINDOWS: u64 = 256;

/// Why the delivery to a server was interrupted.
#[derive(Debug, thiserror::Error)]
enum DeliverError {
    #[error("cannot read the outbox")]
    Outbox(#[from] JournalError),
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// This node is the server.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    /// Blocking work panicked, or the runtime is shutting down.
    #[error(transparent)]
    Interrupted(#[from] io::Error),
}

/// Why a server did not merge a delivery.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("{0}")]
    NoStore(String),
    #[error("the disk of {} is full but for its reserve", .0.display())]
    DiskFull(std::path::PathBuf),
    #[error("{node} delivers windows of version {version}, {server} knows 1: run the same cidr, or a newer one, here")]
    NewerVersion { node: String, version: u8, server: String },
    #[error(transparent)]
    Merge(#[from] cidr_engine::Error),
    #[error(transparent)]
    Coverage(#[from] ec_daemon::os::files::FileError),
}

/// Runs one delivery task for every server in the settings.
pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    let mut tasks: BTreeMap<String, CancellationToken> = BTreeMap::new();
    let mut metrics = tokio::time::interval(METRICS_INTERVAL);
    loop {
        // Registered before the settings are read, so that no change in between is missed.
        let reconfigured = service.reconfigured.notified();
        let servers = service.settings().servers.clone();
        tasks.retain(|server, stop| {
            let is_server = servers.contains(server);
            if !is_server {
                stop.cancel();
            }
            is_server
        });
        for server in servers {
            tasks.entry(server.clone()).or_insert_with(|| {
                let stop = stop.child_token();
                tokio::spawn(deliver_to(service.clone(), server, stop.clone()));
                stop
            });
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = reconfigured => {}
            _ = metrics.tick() => {
                let service = service.clone();
                let _ = blocking(move || update_metrics(&service)).await;
            }
        }
    }
}

/// Blocks on the disk.
fn update_metrics(service: &Service) {
    for (server, waiting) in service.outbox.waiting().unwrap_or_default() {
        service.metrics.waiting.get_or_create(&ServerLabel { server }).set(waiting as i64);
    }
}

/// Delivers everything to one server until `stop` is cancelled, and retries after errors.
async fn deliver_to(service: Arc<Service>, server: String, stop: CancellationToken) {
    let mut backoff = Backoff::default();
    // Only the first of successive failures is logged.
    let mut has_failed = false;
    while !stop.is_cancelled() {
        match deliver_until_error(&service, &server, &stop, &mut backoff, &mut has_failed).await {
            Ok(()) => break,
            Err(error) => {
                let message = format!("counts wait for the server {server}: {}", Chain(&error));
                service.problems.set(UNDELIVERED, &server, Some(message));
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::warn!(server, error = %Chain(&error), "windows wait for this server");
                }
            }
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep(backoff.next_delay()) => {}
            // The server may have another address now.
            () = service.reconfigured.notified() => {}
        }
    }
    service.problems.set(UNDELIVERED, &server, None);
}

/// Returns `Ok` only when `stop` is cancelled.
async fn deliver_until_error(
    service: &Arc<Service>,
    server: &str,
    stop: &CancellationToken,
    backoff: &mut Backoff,
    has_failed: &mut bool,
) -> Result<(), DeliverError> {
    let mut appended = service.outbox.watch();
    let (source, name) = (service.clone(), server.to_owned());
    let deliveries = blocking(move || source.outbox.deliveries(&name)).await??;
    let (mut reminder, mut deliveries) =
        blocking(move || deliveries.acknowledged().map(|empty| (empty, deliveries))).await??;
    loop {
        // Marked as seen before reading, so that a window appended meanwhile wakes the wait below.
        appended.borrow_and_update();
        let (returned, delivery) = blocking(move || next(deliveries)).await?;
        deliveries = returned;
        let Some(delivery) = delivery? else {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = appended.changed() => continue,
                () = remind(service, server, &reminder) => continue,
            }
        };
        let next = delivery.next;
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            sent = send(service, server, delivery, reminder.next) => sent?,
        }
        reminder.next = next;
        if std::mem::take(has_failed) {
            tracing::info!(server, "windows are delivered again");
            service.problems.set(UNDELIVERED, server, None);
        }
        backoff.reset();
        // A crash before this repeats the delivery, which the server then skips.
        deliveries = blocking(move || deliveries.acknowledge(next).map(|()| deliveries)).await??;
    }
}

async fn remind(service: &Arc<Service>, server: &str, reminder: &Delivery) {
    tokio::time::sleep(REMINDER_INTERVAL).await;
    // No counts wait for this server, so a failure is no problem of this node.
    let _ = send(service, server, reminder.clone(), reminder.next).await;
}

fn next(mut deliveries: Deliveries) -> (Deliveries, Result<Option<Delivery>, JournalError>) {
    let delivery = deliveries.next();
    (deliveries, delivery)
}

/// Sends a delivery to a server, which may be this node. The server has merged it when this returns.
async fn send(service: &Arc<Service>, server: &str, delivery: Delivery, acknowledged: u64) -> Result<(), DeliverError> {
    if server == service.node {
        let service = service.clone();
        blocking(move || receive(&service, &service.node, &delivery, acknowledged)).await??;
    } else {
        let bytes = blocking(move || delivery.encode()).await?;
        service.peers.deliver(server, bytes.into(), acknowledged).await?;
    }
    Ok(())
}

/// Merges a delivery from `node` into this server's store, which should have the records below `acknowledged`.
/// Blocks on the disk.
pub fn receive(service: &Service, node: &str, delivery: &Delivery, acknowledged: u64) -> Result<Merged, ReceiveError> {
    let merged = merge_into_store(service, node, delivery, acknowledged);
    let arrival = match &merged {
        Err(_) if delivery.records.is_empty() => Arrival::Irregular,
        Err(error) => Arrival::Refused(Chain(error).to_string()),
        Ok(_) if acknowledged == 0 => Arrival::Irregular,
        Ok(_) => Arrival::Merged(Instant::now()),
    };
    service.arrivals.record(node, arrival);
    merged
}

fn merge_into_store(
    service: &Service,
    node: &str,
    delivery: &Delivery,
    acknowledged: u64,
) -> Result<Merged, ReceiveError> {
    let store = service.require_store().map_err(|failure| ReceiveError::NoStore(failure.message))?;
    if let Some(version) = delivery.newer_version() {
        return Err(ReceiveError::NewerVersion { node: node.into(), version, server: service.node.clone() });
    }
    // The store may use a part of the reserve, because it frees the outbox, which may be on the same disk.
    let space = Space::of(store.dir());
    if !delivery.records.is_empty() && space.free_bytes < space.reserve_bytes / 2 {
        return Err(ReceiveError::DiskFull(store.dir().into()));
    }
    coverage::check(&store, &origin_name(node, &delivery.journal), acknowledged, service.wall_clock())?;
    let merged = merge(&store, service.wall_clock(), node, delivery)?;
    service.metrics.merged.inc_by(merged.records);
    service.metrics.repeated.inc_by(merged.repeated);
    service.metrics.malformed.inc_by(merged.malformed);
    if has_ended_import(service, node, delivery, merged.past_windows) {
        maintenance::finish_import(service, &store);
    }
    if merged.malformed > 0 {
        tracing::error!(node, records = merged.malformed, "malformed windows were dropped");
    }
    Ok(merged)
}

/// True if this delivery is the last one of a large backlog.
fn has_ended_import(service: &Service, node: &str, delivery: &Delivery, past_windows: u64) -> bool {
    let mut importing = locked(&service.importing);
    let past_windows = importing.remove(node).unwrap_or_default() + past_windows;
    if is_full(delivery) {
        importing.insert(node.to_owned(), past_windows);
        return false;
    }
    past_windows >= MANY_WINDOWS
}
