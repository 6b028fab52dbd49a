//! Scans the addresses of this machine, and asks the other nodes for theirs.
//!
//! Nodes of other subclusters are asked too, because a balancer often is in one. A node that does not answer is no
//! finding: it may run no cidr at all. The status lists it in `unprotected_nodes`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::alarms::configured;
use crate::service::Service;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// A daemon sends about ten requests a second at most, however many nodes there are.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(100);
/// With thousands of addresses, a scan is followed by a pause of so many times what it took, up to [`MAX_PAUSE`].
const IDLE_FACTOR: u32 = 100;
const MAX_PAUSE: Duration = Duration::from_secs(5);

pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    if configured(&service, &stop).await {
        stop.run_until_cancelled(futures::future::join(scan(&service), ask_all(&service))).await;
    }
}

async fn scan(service: &Arc<Service>) {
    loop {
        let started = Instant::now();
        let scanning = service.clone();
        let _ = blocking(move || scanning.scan_interfaces()).await;
        tokio::time::sleep((started.elapsed() * IDLE_FACTOR).clamp(MIN_INTERVAL, MAX_PAUSE)).await;
    }
}

async fn ask_all(service: &Arc<Service>) {
    let mut tasks = JoinSet::new();
    let mut asked = Vec::new();
    loop {
        let reconfigured = service.reconfigured.notified();
        let nodes: Vec<String> = service.settings().others.keys().cloned().collect();
        if nodes != asked {
            tasks.shutdown().await;
            let interval = MIN_INTERVAL.max(INTERVAL_PER_NODE * nodes.len() as u32);
            for node in &nodes {
                tasks.spawn(ask(service.clone(), node.clone(), interval));
            }
            asked = nodes;
        }
        reconfigured.await;
    }
}

async fn ask(service: Arc<Service>, node: String, interval: Duration) {
    loop {
        match service.peers.interfaces(&node).await {
            Ok(addresses) => {
                let service = service.clone();
                let node = node.clone();
                let _ = blocking(move || service.set_interfaces_of(&node, addresses)).await;
            }
            Err(error) => tracing::debug!(node, error = %Chain(&error), "a node did not name its addresses"),
        }
        tokio::time::sleep(interval).await;
    }
}
