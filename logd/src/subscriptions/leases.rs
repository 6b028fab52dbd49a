//! Leases: a subscriber has one reader at a time.
//!
//! A stream holds the lease of its subscriber until its connection ends. A manager that reconnects takes over
//! its own lease, in case the end of the old connection was not noticed. Another node gets the lease only
//! after the holder was silent for [`LEASE`].

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use tokio_util::sync::CancellationToken;

/// A reader that makes no request for this long loses its subscriber to another node.
const LEASE: Duration = Duration::from_secs(30);

/// Log and subscriber.
type Key = (String, String);

#[derive(Debug, Clone)]
struct Lease {
    node: String,
    /// Ends the stream that holds the lease.
    lost: CancellationToken,
    renewed: Instant,
}

/// Another node has the lease.
#[derive(Debug, thiserror::Error)]
#[error("{node} reads already")]
pub struct Held {
    pub node: String,
}

#[derive(Debug, Default)]
pub struct Leases(Mutex<HashMap<Key, Lease>>);

impl Leases {
    fn table(&self) -> MutexGuard<'_, HashMap<Key, Lease>> {
        locked(&self.0)
    }

    /// Takes the lease for a stream of `node`. `lost` is cancelled when another stream takes it over.
    pub fn take(&self, log: &str, subscriber: &str, node: &str, lost: &CancellationToken) -> Result<(), Held> {
        let mut leases = self.table();
        let key = (log.to_owned(), subscriber.to_owned());
        if let Some(held) = leases.get(&key) {
            if held.node != node && !held.lost.is_cancelled() && held.renewed.elapsed() < LEASE {
                return Err(Held { node: held.node.clone() });
            }
            held.lost.cancel();
        }
        leases.insert(key, Lease { node: node.into(), lost: lost.clone(), renewed: Instant::now() });
        Ok(())
    }

    pub fn renew(&self, log: &str, subscriber: &str) {
        if let Some(lease) = self.table().get_mut(&(log.to_owned(), subscriber.to_owned())) {
            lease.renewed = Instant::now();
        }
    }

    /// The node that holds a valid lease.
    pub fn holder(&self, log: &str, subscriber: &str) -> Option<String> {
        let leases = self.table();
        let lease = leases.get(&(log.to_owned(), subscriber.to_owned()))?;
        (!lease.lost.is_cancelled() && lease.renewed.elapsed() < LEASE).then(|| lease.node.clone())
    }
}
