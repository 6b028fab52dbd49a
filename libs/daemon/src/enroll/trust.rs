//! Keeps the CAs that a node trusts, and the machines that it refuses, equal to those of the cluster. Each request
//! also reports which CAs the programs of the machine have in effect.

use std::sync::Arc;
use std::time::Duration;

use ec_wire::authority::{Trust, X_PROGRAMS};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;

use super::refusal::{OTHER_CA_HINT, is_of_other_ca};
use super::{Renewer, renew};
use crate::client::{ApiClient, Call, StatusCode};
use crate::identity::{Identity, IdentityError, ReloadingIdentity};
use crate::program_trust;

/// A node hears of a removal or a rotation within this time. An unchanged answer has no body, and costs no write.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// After a change, the other programs have loaded it within this time, and an operator waits for their report.
const REPORT_DELAY: Duration = Duration::from_millis(1500);
/// The longest pause while no server answers.
const MAX_PAUSE: Duration = Duration::from_secs(20);

impl Renewer {
    /// Never returns.
    pub(super) async fn follow_trust(&self, client: &ApiClient) {
        let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_PAUSE);
        let mut has_warned = false;
        loop {
            let before = self.identity.current();
            let pause = match self.update_trust(client).await {
                Ok(()) => {
                    backoff.reset();
                    has_warned = false;
                    if Arc::ptr_eq(&before, &self.identity.current()) { CHECK_INTERVAL } else { REPORT_DELAY }
                }
                // The next renewal would say so too, but it may be months away.
                Err(error) if !has_warned && is_of_other_ca(&error) => {
                    tracing::warn!(error = %Chain(&error), hint = OTHER_CA_HINT, "a server has another CA");
                    has_warned = true;
                    backoff.next_delay()
                }
                // Other tasks report missing servers, and the servers report a node that lacks a new CA.
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "the trusted CAs were not updated");
                    backoff.next_delay()
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn update_trust(&self, client: &ApiClient) -> Result<(), IdentityError> {
        let asked_with = self.identity.current().peer().fingerprint;
        let Some(trust) = fetch_trust(client, &self.identity).await? else { return Ok(()) };
        if trust.renew {
            let mut issue = |current: Arc<Identity>| async move { renew(client, &current).await };
            self.renew_once(&mut issue, |current| current.peer().fingerprint == asked_with).await?;
            tracing::info!("certificate renewed, as the servers have asked");
        }
        Ok(())
    }
}

/// Asks the servers whom to trust, and stores that. Returns `None` if the identity was up to date.
pub async fn fetch_trust(
    client: &ApiClient,
    identity: &Arc<ReloadingIdentity>,
) -> Result<Option<Trust>, IdentityError> {
    let failed = |source| IdentityError::Request { action: "ask for the trusted CAs", source: Box::new(source) };
    let mut call = Call::get("/api/v1/trust").header("if-none-match", &identity.trusted().tag());
    let own = identity.clone();
    if let Ok(Ok(programs)) = blocking(move || serde_json::to_string(&program_trust::of_machine(&own))).await {
        call = call.header(X_PROGRAMS, &programs);
    }
    let reply = client.send(call).await.map_err(failed)?;
    if reply.status() == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    let trust: Trust = reply.json().await.map_err(failed)?;
    let identity = identity.clone();
    let stored = blocking(move || identity.adopt(&trust).map(|()| Some(trust))).await;
    stored.map_err(|error| IdentityError::invalid("the trusted CAs", error))?
}
