//! Authentication of a daemon's clients with the cluster's accounts: the daemon forwards their credentials to
//! ecconfigd and caches the result.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use crate::client::{ApiClient, Call, Credentials};
use crate::identity::ReloadingIdentity;
use ec_wire::sync::locked;
use ec_wire::{ClientError, Whoami};

/// A revoked or changed login remains valid here for at most this long.
pub const CACHE_TTL: Duration = Duration::from_secs(15);
/// More logins than a cluster has; at this number the cache is cleared, so that guesses cannot fill the
/// memory.
const CACHE_MAX: usize = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// ecconfigd's result and its time, by the hash of the credentials; `None` for invalid ones.
type Cache = HashMap<[u8; 32], (Instant, Option<Whoami>)>;

/// Authenticates clients with ecconfigd.
#[derive(derive_more::Debug)]
pub struct Accounts {
    #[debug(skip)]
    servers: ApiClient,
    identity: Arc<ReloadingIdentity>,
    #[debug(skip)]
    cache: Mutex<Cache>,
}

impl Accounts {
    /// `None` for a daemon that follows a directory: it has no servers, and so no accounts.
    pub fn new(identity: Option<Arc<ReloadingIdentity>>, client: Option<ApiClient>) -> Option<Self> {
        Some(Self { servers: client?, identity: identity?, cache: Mutex::default() })
    }

    /// Returns the account of an `Authorization` header's value (RFC 9110, section 11.6.2); `None` if the
    /// credentials are invalid.
    pub async fn whoami(&self, authorization: &str) -> Result<Option<Whoami>, ClientError> {
        let key: [u8; 32] = Sha256::digest(authorization).into();
        let cached = locked(&self.cache).get(&key).filter(|(when, _)| when.elapsed() < CACHE_TTL).cloned();
        if let Some((_, whoami)) = cached {
            return Ok(whoami);
        }
        // Without this node's certificate, which would authenticate the node instead of its client.
        let ca = self.identity.current().ca_pem().to_owned();
        let client = ApiClient::new(self.servers.servers_in_turn(), &ca, Credentials::None)?;
        let call = Call::get("/api/v1/whoami").header("authorization", authorization).timeout(REQUEST_TIMEOUT);
        let whoami = match client.send(call).await {
            Ok(reply) => reply.json::<Whoami>().await.ok(),
            Err(error) if error.status() == Some(http::StatusCode::UNAUTHORIZED.as_u16()) => None,
            Err(error) => return Err(error),
        };
        let mut cache = locked(&self.cache);
        if cache.len() >= CACHE_MAX {
            cache.clear();
        }
        cache.insert(key, (Instant::now(), whoami.clone()));
        Ok(whoami)
    }
}
