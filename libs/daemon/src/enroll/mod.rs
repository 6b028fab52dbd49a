//! Enrollment and renewal: a node gets its first certificate with a one-time token, and later ones with its
//! current certificate.

pub mod installed_units;
mod names;
mod refusal;
pub mod reissue;
mod trust;

use std::sync::Arc;
use std::time::Duration;

use ec_wire::timestamps;
use jiff::Timestamp;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use self::refusal::refusal_hint;
use self::reissue::reissue;
pub use self::trust::fetch_trust;
use crate::client::{ApiClient, Call};
use crate::identity::{Fingerprint, Identity, IdentityError, JoinToken, KeyRequest, Peer, ReloadingIdentity};
use crate::os::files;
use crate::own_address::{self, X_NODE_ADDRESSES};
use ec_lock::{DirLock, Owner};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::{EnrollRequest, EnrollResponse, RenewRequest, RenewResponse, ServerUrl};

/// The longest sleep before the renewal date is checked again: changes of the clock and suspends do not
/// affect a sleep.
const MAX_SLEEP: Duration = Duration::from_secs(10);
/// Locked during a renewal: all programs of a node share its identity and need only one new certificate.
const RENEWAL_LOCK: &str = ".renewal.lock";

/// Gets an identity for a new node with a one-time token.
///
/// The token is sent only after the server has presented the CA with the fingerprint in the token, and a
/// certificate of that CA for the server's name. Does not store the identity.
pub async fn enroll(servers: Vec<ServerUrl>, token: &JoinToken, node: &str) -> Result<Identity, IdentityError> {
    enroll_with_note(servers, token, node).await.map(|(identity, _)| identity)
}

/// [`enroll`], with what the response leaves to the operator.
pub async fn enroll_with_note(
    servers: Vec<ServerUrl>,
    token: &JoinToken,
    node: &str,
) -> Result<(Identity, Option<String>), IdentityError> {
    enroll_with_names(servers, token, node, Vec::new()).await
}

/// [`enroll_with_note`] for a certificate with further host names and addresses.
pub async fn enroll_with_names(
    servers: Vec<ServerUrl>,
    token: &JoinToken,
    node: &str,
    names: Vec<String>,
) -> Result<(Identity, Option<String>), IdentityError> {
    let request = |source| IdentityError::Request { action: "enroll", source: Box::new(source) };
    let addresses = own_address::towards(&servers).await;
    let (client, _) = ApiClient::pinned(servers, token.ca_fingerprint()).map_err(request)?;
    let key = KeyRequest::generate(node)?;
    let body =
        EnrollRequest { token: token.expose().to_string(), node: node.into(), csr_pem: key.csr_pem().into(), names };
    let call = Call::post("/api/v1/enroll").json(&body).map_err(request)?.header(X_NODE_ADDRESSES, &addresses);
    let answer: EnrollResponse = client.send(call).await.map_err(request)?.json().await.map_err(request)?;
    let identity = key.into_identity(&answer.certificate_pem, &answer.ca_pem)?;
    expect_ca(&identity, token.ca_fingerprint())?;
    expect_node(&identity, node)?;
    Ok((identity, answer.note))
}

/// Gets a new certificate for a new key; the current certificate authenticates the request.
pub async fn renew(client: &ApiClient, current: &Identity) -> Result<Identity, IdentityError> {
    let request = |source| IdentityError::Request { action: "renew the certificate", source: Box::new(source) };
    let key = KeyRequest::generate(current.node())?;
    let body = RenewRequest { csr_pem: key.csr_pem().into() };
    let answer: RenewResponse = client.post_json("/api/v1/renew", &body).await.map_err(request)?;
    let identity = key.into_identity(&answer.certificate_pem, &answer.ca_pem)?;
    expect_successor(&identity, current)?;
    Ok(identity)
}

/// During a rotation, a server of the old CA answers with both CAs.
fn expect_ca(identity: &Identity, ca: Fingerprint) -> Result<(), IdentityError> {
    if Fingerprint::of_pem_bundle(identity.ca_pem()).contains(&ca) { Ok(()) } else { Err(other_ca()) }
}

fn expect_successor(identity: &Identity, former: &Identity) -> Result<(), IdentityError> {
    if identity.shares_a_ca(former.ca_pem()) { expect_node(identity, former.node()) } else { Err(other_ca()) }
}

fn other_ca() -> IdentityError {
    IdentityError::invalid("the issued certificate", "it was not issued by the trusted CA")
}

fn expect_node(identity: &Identity, node: &str) -> Result<(), IdentityError> {
    if identity.node() == node {
        return Ok(());
    }
    Err(IdentityError::invalid("the issued certificate", format!("it is for the node {}, not {node}", identity.node())))
}

/// Renews a node's certificate after two thirds of its validity, or if it is not valid now, and stores the
/// result.
#[derive(Debug)]
pub struct Renewer {
    identity: Arc<ReloadingIdentity>,
    names_changed: Arc<Notify>,
}

impl Renewer {
    pub fn new(identity: Arc<ReloadingIdentity>) -> Self {
        Self { identity, names_changed: Arc::default() }
    }

    /// Notify this when the node's address may have changed, so that the certificate follows at once.
    pub fn names_changed(&self) -> Arc<Notify> {
        self.names_changed.clone()
    }

    /// Renews with the cluster's API until `stop`, also when the cluster has other names on record for this node, or
    /// another CA.
    pub async fn run(self, client: ApiClient, stop: CancellationToken) {
        let issue = |current: Arc<Identity>| {
            let client = client.clone();
            async move {
                if current.peer().is_of_the_future() || current.peer().has_expired() {
                    return reissue(client.known_servers(), &current).await;
                }
                renew(&client, &current).await
            }
        };
        let following = async { tokio::join!(self.follow_names(&client), self.follow_trust(&client)) };
        tokio::join!(self.renew_when_due(issue, &stop), stop.run_until_cancelled(following));
    }

    /// Like [`Renewer::run`], but gets certificates from `issue`: ecconfigd has the CA itself.
    pub async fn run_with<F, Fut>(self, issue: F, stop: CancellationToken)
    where
        F: FnMut(Arc<Identity>) -> Fut,
        Fut: Future<Output = Result<Identity, IdentityError>>,
    {
        self.renew_when_due(issue, &stop).await;
    }

    async fn renew_when_due<F, Fut>(&self, mut issue: F, stop: &CancellationToken)
    where
        F: FnMut(Arc<Identity>) -> Fut,
        Fut: Future<Output = Result<Identity, IdentityError>>,
    {
        let mut backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3600));
        // Without a valid certificate the node gets no commits, so it keeps asking until the servers are back.
        let mut urgent = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
        let mut changes = self.identity.changes();
        loop {
            let wait = due_in(self.identity.current().peer()).min(MAX_SLEEP);
            if !wait.is_zero() {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(wait) => {}
                    _ = changes.changed() => {}
                }
                // Another program that shares the directory may have renewed the certificate. An error will
                // show up when the renewal is due.
                let _ = self.identity.reload();
                continue;
            }
            let is_due = |current: &Identity| due_in(current.peer()).is_zero();
            let renewed = match stop.run_until_cancelled(self.renew_once(&mut issue, is_due)).await {
                None => return,
                Some(result) => result,
            };
            match renewed {
                Ok(()) if due_in(self.identity.current().peer()).is_zero() => {
                    tracing::warn!("the new certificate is already due for renewal; check the clock");
                }
                Ok(()) => {
                    backoff.reset();
                    urgent.reset();
                    tracing::info!(until = %timestamps::certificate_date(self.identity.current().peer().not_after), "certificate renewed");
                    continue;
                }
                Err(error) => self.log_failure(&error),
            }
            let pause = match timestamps::between(Timestamp::now(), self.identity.current().peer().not_after) {
                Some(left) => backoff.next_delay().min(left.max(Duration::from_secs(1))),
                None => urgent.next_delay(),
            };
            if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Renews the certificate unless another program, which shares the directory, does so concurrently or has
    /// done so.
    async fn renew_once<F, Fut>(&self, issue: &mut F, is_due: impl Fn(&Identity) -> bool) -> Result<(), IdentityError>
    where
        F: FnMut(Arc<Identity>) -> Fut,
        Fut: Future<Output = Result<Identity, IdentityError>>,
    {
        let _lock = lock_renewal(&self.identity)?;
        let current = self.identity.current();
        if !is_due(&current) {
            return Ok(());
        }
        let renewed = issue(current).await?;
        let identity = self.identity.clone();
        // Replacing writes and syncs several files, which would block the runtime.
        let replaced = tokio::task::spawn_blocking(move || identity.replace(&renewed)).await;
        replaced.map_err(|error| IdentityError::invalid("renewal", error))?
    }

    fn log_failure(&self, error: &IdentityError) {
        let end = self.identity.current().peer().not_after;
        let until = timestamps::certificate_date(end);
        let hint = refusal_hint(error);
        let error = Chain(error);
        if let Some(hint) = hint {
            tracing::error!(%error, hint, %until, "the servers refuse to renew the certificate");
        } else if end <= Timestamp::now() {
            tracing::error!(%error, %until, "the certificate has expired, or this machine's clock is ahead; will retry");
        } else {
            tracing::warn!(%error, %until, "cannot renew the certificate, will retry");
        }
    }
}

/// Keeps the other programs of the node from renewing, and loads what they have stored. The key that is used last
/// supersedes all others, so two renewals must not overlap.
pub fn lock_renewal(identity: &ReloadingIdentity) -> Result<DirLock, IdentityError> {
    let dir = identity.dir();
    let owner = Owner::current("the renewal of the certificate", identity.current().node());
    let lock = DirLock::acquire_file(&dir.join(RENEWAL_LOCK), dir, &owner)
        .map_err(|error| IdentityError::invalid("renewal", Chain(&error)))?;
    files::give_to_owner_of(dir, &dir.join(RENEWAL_LOCK))?;
    identity.reload()?;
    Ok(lock)
}

/// The time until the certificate has to be replaced.
fn due_in(peer: &Peer) -> Duration {
    if peer.is_of_the_future() {
        return Duration::ZERO;
    }
    timestamps::between(Timestamp::now(), peer.renewal_due()).unwrap_or_default()
}
