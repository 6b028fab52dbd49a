//! Renews the server's own certificate while the server runs.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::ecconfigd::Ecconfigd;
use config_documents::schema::values::HostPort;
use ec_daemon::enroll::lock_renewal;
use ec_daemon::identity::{Identity, IdentityError, KeyRequest};
use ec_wire::clock::WRONG_MS;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::timestamps;
use ecconfigd_api::accounts::issued_to;
use ecconfigd_api::app::{App, CertificateRequest, Issued};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Readiness;
use ecconfigd_replica::state::node_key;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::setup::machine::host_name;

/// How often the server checks whether its certificate is due for renewal.
const RENEWAL_CHECK: Duration = Duration::from_secs(10);
/// When the server asks again for names that the CA has left out, because they belong to another node.
const NAMES_RETRY: Duration = Duration::from_secs(3600);
/// Pause after a failed renewal, where the certificate remains valid for long enough.
const RENEWAL_RETRY: Duration = Duration::from_secs(60);
/// The longest pause while an operator waits for a rotation of the CA.
const ROTATION_CHECK: Duration = Duration::from_secs(2);
/// The shortest time between two renewals, however short the certificate's lifetime is.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

/// The names that this server's own certificate must cover.
pub(super) fn certificate_names(listen: &[HostPort], config: &Ecconfigd) -> Vec<String> {
    let mut names: Vec<String> = listen.iter().chain(&config.advertise).map(ToString::to_string).collect();
    names.extend(host_name());
    names.extend(config.certificate_names.iter().map(ToString::to_string));
    names
}

/// Renews the server's own certificate until shutdown: when two thirds of its lifetime have passed, when it
/// does not cover all names of the server (settings, host name or `cluster.toml` have changed), when it is not
/// on record (see [`super::own_certificate`]), when a rotation of the CA needs a new key, or after a move to another
/// subcluster.
pub(super) async fn renew(app: Arc<App>, names: Vec<String>) {
    // Issuing a certificate writes to the replicated state, which needs a server that has caught up.
    let mut readiness = app.core.watch_readiness();
    let ready = readiness.wait_for(|readiness| *readiness == Readiness::Ready);
    if !matches!(app.draining.run_until_cancelled(ready).await, Some(Ok(_))) {
        return;
    }
    // Another program that shares the identity may renew it, too, and may not know all names.
    let mut changes = app.identity.changes();
    let mut names_due = Instant::now();
    let mut address = None;
    loop {
        if let Ok(newest) = app.certified_address(app.core.node_name(), None).await
            && newest != address
        {
            address = newest;
            names_due = Instant::now();
        }
        let current = app.identity.current();
        let due_in = until(current.peer().renewal_due());
        let mut pause = due_in.clamp(RENEWAL_PAUSE, RENEWAL_CHECK);
        let is_due = due_in.is_zero()
            || !is_on_record(&app, &current)
            || app.core.authority().view().needs_new_key(current.peer())
            || (names_due <= Instant::now() && !(current.covers(&names) && current.covers(address.as_slice())));
        // Its name may belong to another machine by now.
        if is_due && !app.core.quorum().was_removed() {
            let Some(renewed) = app.draining.run_until_cancelled(renew_now(&app, &names)).await else { return };
            changes.borrow_and_update();
            names_due = Instant::now() + NAMES_RETRY;
            match renewed {
                Ok(()) if is_overdue(&app.identity.current()) => {
                    tracing::warn!(
                        "the new certificate is already due: the clock of this server or of a voter is wrong"
                    );
                    pause = RENEWAL_RETRY;
                }
                // Check again soon: the new certificate decides when the next renewal is due.
                Ok(()) => pause = RENEWAL_PAUSE,
                Err(error) => {
                    tracing::error!(error = %Chain(&error), "the server's certificate was not renewed");
                    pause = RENEWAL_RETRY.min(until(current.peer().not_after) / 4).max(RENEWAL_PAUSE);
                    names_due = Instant::now();
                }
            }
        }
        // A rotation begins with a change of the identity, and needs a new key soon after.
        if app.core.authority().view().rotation().is_some() {
            pause = pause.min(ROTATION_CHECK);
        }
        let wait = async {
            if tokio::time::timeout(pause, changes.changed()).await.is_ok() {
                tokio::time::sleep(RENEWAL_PAUSE).await;
                return true;
            }
            false
        };
        match app.draining.run_until_cancelled(wait).await {
            None => return,
            Some(true) => names_due = Instant::now(),
            Some(false) => {}
        }
    }
}

fn is_on_record(app: &App, identity: &Identity) -> bool {
    let record = app.core.nodes().get(app.core.node_name());
    record.map_or(true, |record| issued_to(&record, &identity.peer().fingerprint.to_string()))
}

/// Whether the renewal has been due for longer than correct clocks differ.
fn is_overdue(identity: &Identity) -> bool {
    identity.peer().renewal_due() + Duration::from_millis(WRONG_MS) < Timestamp::now()
}

fn until(moment: Timestamp) -> Duration {
    timestamps::between(Timestamp::now(), moment).unwrap_or_default()
}

/// Why the server's certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error("the new identity cannot be created or installed")]
    Identity(#[from] IdentityError),
    /// The CA's node refused the request, or no such node can be reached.
    #[error("{0}")]
    Refused(String),
    #[error("the CA issued a different kind of certificate than requested")]
    WrongKind,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Gets a new certificate for the server, from its own copy of the CA or from a voter, and installs it.
pub async fn renew_now(app: &App, names: &[String]) -> Result<(), RenewalError> {
    let node = app.core.node_name();
    let _lock = lock_renewal(&app.identity)?;
    let key = KeyRequest::generate(node.as_str())?;
    let request = CertificateRequest::Renew {
        node: node.clone(),
        csr_pem: key.csr_pem().to_owned(),
        names: names.to_vec(),
        as_client: false,
        former: Some(node_key(app.identity.current().peer())),
    };
    let issued =
        app.certify(&Actor::Server, request).await.map_err(|error| RenewalError::Refused(error.lines().join("; ")))?;
    let Issued::Renew(fresh) = issued else { return Err(RenewalError::WrongKind) };
    let (identity, fresh) = (app.identity.clone(), key.into_identity(&fresh.certificate_pem, &fresh.ca_pem)?);
    // Writes and syncs several files.
    blocking(move || identity.replace(&fresh)).await??;
    tracing::info!(until = %timestamps::certificate_date(app.identity.current().peer().not_after), "the server's certificate is renewed");
    Ok(())
}
