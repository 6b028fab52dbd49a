//! Records the first use of a node's key. A request neither waits for that nor fails with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_daemon::identity::{Fingerprint, Peer};
use ec_wire::sync::locked;
use ecconfigd_replica::core::Core;
use tokio::sync::Notify;

/// After a failure, so that a server without a majority does not try with every request.
const PAUSE: Duration = Duration::from_secs(1);

/// The certificates whose use waits to be recorded. Bounded by the certificates on record.
#[derive(Default)]
pub struct KeyUses {
    waiting: Mutex<BTreeMap<Fingerprint, Arc<Peer>>>,
    added: Notify,
}

impl KeyUses {
    pub(super) fn add(&self, peer: &Arc<Peer>) {
        locked(&self.waiting).insert(peer.fingerprint, peer.clone());
        self.added.notify_one();
    }

    /// Runs until it is dropped. What fails is added again by the node's next request.
    pub async fn record(&self, core: &Core) {
        loop {
            self.added.notified().await;
            let peers = std::mem::take(&mut *locked(&self.waiting));
            for peer in peers.into_values() {
                if let Err(error) = core.authority().record_use(&peer).await {
                    tracing::debug!(node = peer.node, %error, "the use of a key is recorded later");
                    tokio::time::sleep(PAUSE).await;
                    break;
                }
            }
        }
    }
}
