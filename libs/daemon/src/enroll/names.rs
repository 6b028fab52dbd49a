//! Keeps the names in a client's certificate equal to those that the cluster has on record for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{Renewer, renew};
use crate::client::{ApiClient, Call};
use crate::identity::{Identity, IdentityError, NodeRole};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;

/// Every program of every node asks. An agent does not wait for it: see [`Renewer::names_changed`].
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The shortest time between two checks, however many commits arrive.
const PAUSE: Duration = Duration::from_secs(5);

impl Renewer {
    /// Never returns.
    pub(super) async fn follow_names(&self, client: &ApiClient) {
        let mut backoff = Backoff::new(PAUSE, CHECK_INTERVAL);
        loop {
            let wait = match self.update_names(client).await {
                Ok(()) => {
                    backoff.reset();
                    CHECK_INTERVAL
                }
                // The certificate is still valid, and other tasks report missing servers.
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "the names in the certificate were not updated");
                    backoff.next_delay()
                }
            };
            tokio::time::sleep(PAUSE).await;
            let _ = tokio::time::timeout(wait, self.names_changed.notified()).await;
        }
    }

    async fn update_names(&self, client: &ApiClient) -> Result<(), IdentityError> {
        // A server has further names, and follows them itself.
        if self.identity.current().peer().role != NodeRole::Client {
            return Ok(());
        }
        let failed = |source| IdentityError::Request { action: "ask for the node's names", source: Box::new(source) };
        // An idle connection of every program would cost the server more than this request.
        let call = Call::get("/api/v1/certificate-names").header("connection", "close");
        let wanted: BTreeSet<String> = client.send(call).await.map_err(failed)?.json().await.map_err(failed)?;
        let differs = |current: &Identity| BTreeSet::from_iter(current.names()) != wanted;
        if differs(&self.identity.current()) {
            let mut issue = |current: Arc<Identity>| async move { renew(client, &current).await };
            self.renew_once(&mut issue, differs).await?;
            tracing::info!(names = ?self.identity.current().names(), "certificate renewed for other names");
        }
        Ok(())
    }
}
