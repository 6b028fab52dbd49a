//! Forwarding of certificate requests to a voter: only voters hold the CA's key.
//!
//! Invariant: a learner gains no permissions by forwarding. The voter validates the request again (a token against
//! the state, a renewal against the identity in the certificate of the forwarding connection). Requests and
//! responses are opaque bytes here; [`Certifier`] defines them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::Peer;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::{Core, peers};
use crate::error::{Error, Result};
use crate::peer::{Caller, Method, Refusal, RefusalCode};

/// Issuing takes a signature and a log entry.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Issues certificates on this node.
pub trait Certifier: Send + Sync + 'static {
    /// Validates and answers a request that `caller` forwards; [`RefusalCode::Unavailable`] if this node lacks
    /// the key.
    fn certify(self: Arc<Self>, caller: Peer, request: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>>;
}

impl Core {
    /// Sets what issues certificates on this node.
    pub fn set_certifier(&self, certifier: Weak<dyn Certifier>) {
        let _ = self.inner.certifier.set(certifier);
    }

    /// Forwards a request to the voters, one after the other, until one answers. A request that is not
    /// `idempotent` is not sent to a second voter if the first may have executed it.
    pub async fn forward_certify(&self, request: Bytes, idempotent: bool) -> Result<Bytes> {
        let inner = &self.inner;
        let mut why = "there is no other voter".to_owned();
        let Some(client) = &inner.client else { return Err(Error::Unavailable(why)) };
        let metrics = inner.proposer.raft.metrics().borrow_watched().clone();
        let members = &metrics.membership_config;
        let mut voters: Vec<u64> = members.voter_ids().filter(|id| *id != inner.raft_id).collect();
        // The leader first: it can also write the log entry without another hop.
        voters.sort_by_key(|id| metrics.current_leader != Some(*id));
        for id in voters {
            let Some(node) = members.membership().get_node(&id) else { continue };
            match client
                .call(&peers::target(id, node), Method::CERTIFY, request.clone(), self.timing().stretch(CALL_TIMEOUT))
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) if error.may_have_happened() && !idempotent => {
                    return Err(Error::Unavailable(format!("{error}; it may have happened")));
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(Error::Unavailable(format!("only voters hold the CA's key, and none answered: {why}")))
    }

    /// Answers [`Method::CERTIFY`].
    pub(crate) async fn serve_certify(&self, caller: &Caller, request: Bytes) -> Result<Bytes, Refusal> {
        let certifier = self.inner.certifier.get().and_then(Weak::upgrade);
        let certifier =
            certifier.ok_or_else(|| Refusal::new(RefusalCode::Unavailable, "this node is starting or stopping"))?;
        certifier.certify(caller.peer.clone(), request).await
    }
}
