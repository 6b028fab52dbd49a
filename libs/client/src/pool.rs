//! The enrolment of a machine in a pool: by `eccluster join`, and by its agent after it was removed for its silence.

use ec_daemon::client::{ApiClient, Call};
use ec_daemon::identity::{Fingerprint, Identity, IdentityError, JoinToken, KeyRequest};
use ec_daemon::own_address::{self, X_NODE_ADDRESSES};
use ec_wire::pools::PoolEnrollRequest;
use ec_wire::{ClientError, EnrollResponse, ServerUrl};

use crate::client::random_key;

/// In the directory of the node-local files: the token with which a member has enrolled. Only root can read it.
pub const TOKEN_FILE: &str = "pool-token";

/// A machine's request for a place in a pool. All attempts have the same key, so a lost answer costs no second place.
pub struct Application {
    token: JoinToken,
    key: KeyRequest,
    request: PoolEnrollRequest,
}

impl Application {
    /// `former` is the identity that the machine has had as a member.
    pub fn new(token: JoinToken, former: Option<&Identity>) -> Result<Self, IdentityError> {
        // The servers choose the name, and ignore the one in the request.
        let key = KeyRequest::generate("member")?;
        let request = PoolEnrollRequest {
            token: token.expose().to_string(),
            csr_pem: key.csr_pem().to_owned(),
            former_certificate_pem: former.map(|identity| identity.cert_pem().to_owned()),
            has_proxy: ec_daemon::proxy::current().is_some(),
        };
        Ok(Self { token, key, request })
    }

    /// Makes one attempt. The token is sent only to a server of the CA that it names.
    pub async fn send(&self, servers: &[ServerUrl]) -> Result<EnrollResponse, ClientError> {
        let addresses = own_address::towards(servers).await;
        let (client, _) = ApiClient::pinned(servers.to_vec(), self.token.ca_fingerprint())?;
        let call = Call::post("/api/v1/pool-members").json(&self.request)?;
        client.send(call.header(X_NODE_ADDRESSES, &addresses).idempotency_key(&random_key())).await?.json().await
    }

    pub fn into_identity(self, answer: &EnrollResponse) -> Result<Identity, IdentityError> {
        let identity = self.key.into_identity(&answer.certificate_pem, &answer.ca_pem)?;
        if !Fingerprint::of_pem_bundle(identity.ca_pem()).contains(&self.token.ca_fingerprint()) {
            return Err(IdentityError::Token("the issued certificate is not of the CA that it names"));
        }
        Ok(identity)
    }
}
