//! Admits machines to pools.
//!
//! Whoever has a pool's token is trusted no further than the pool's terms go. So the servers choose the name, and both the
//! member's address and the source of its request have to be in the pool's networks.

use std::net::IpAddr;
use std::sync::Arc;

use ec_daemon::identity::{CertChain, JoinToken};
use ec_wire::EnrollResponse;
use ec_wire::pools::PoolEnrollRequest;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::ca_keys::CaKeys;
use ecconfigd_replica::certificates::{peer_of, public_key_sha256};
use ecconfigd_replica::entry::{NodeKind, NodeName, NodeRecord, PoolMemberRecord, PoolRecord};
use ecconfigd_replica::environment::now_ms;

use super::App;
use super::certify::issued;
use crate::problem::{ApiError, Code};

impl App {
    /// Returns the pool to which a token admits machines, and the token's id. Every kind of invalid token gets the same
    /// error, so that guessing reveals nothing.
    pub(crate) async fn pool_for_token(&self, text: &str) -> Result<(Arc<PoolRecord>, String), ApiError> {
        let wrong = || {
            ApiError::new(Code::Forbidden, "the pool's token is unknown, was revoked, or has ended")
                .hint("`eccfg node token --pool NAME` makes a fresh one")
        };
        let token: JoinToken = text.parse().map_err(|_| wrong())?;
        // A server that lags may not know the token, or that a machine was removed.
        self.core.catch_up().await?;
        let pool = self.core.pools().admitting(&token).ok_or_else(wrong)?;
        Ok((pool, token.id()))
    }

    /// Returns the address of a machine whose request comes `from` there, and that says it has the `claimed` addresses.
    pub(crate) async fn address_in_pool(
        &self,
        pool: &PoolRecord,
        from: IpAddr,
        claimed: &[IpAddr],
    ) -> Result<IpAddr, ApiError> {
        let from = from.to_canonical();
        if !pool.has_address(from) {
            return Err(outside(pool, "the request comes from", from));
        }
        if claimed.is_empty() || claimed.contains(&from) {
            return Ok(from);
        }
        let Some(address) = claimed.iter().copied().find(|address| pool.has_address(*address)) else {
            return Err(outside(pool, "the machine has the address", claimed[0]));
        };
        // Only the machine says so, and the address gets into its certificate. Its former holder may soon be removed.
        let unnamed = self.core.pools().new_name(pool)?;
        match self.check_given_names(&unnamed, &[address.to_string()]).await {
            Err(error) if error.code() == Code::Invalid => {
                Err(ApiError::new(Code::NotPossible, format!("the address {address} belongs to another node")).hint(
                    "a member that has gone frees its address when it is removed, after the pool's time of silence",
                ))
            }
            checked => checked.map(|_| address),
        }
    }

    /// Refuses a machine that has been a member, unless it was removed for its silence.
    pub(crate) fn check_former_member(&self, certificate_pem: &str) -> Result<(), ApiError> {
        let former = peer_of(certificate_pem).map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?;
        let node = &former.node;
        if node.parse::<NodeName>().is_ok_and(|name| self.core.nodes().get(&name).is_ok()) {
            return Err(ApiError::new(Code::Exists, format!("{node} is still a node")));
        }
        if self.core.authority().view().is_refused(&former) {
            let message = format!("an operator has removed {node}, so it does not enrol again by itself");
            return Err(
                ApiError::new(Code::Forbidden, message).hint("run `eccluster leave`, and then `eccluster join`")
            );
        }
        Ok(())
    }

    /// Registers a new member, and issues its certificate. A request that is repeated with the same key gets the same name.
    pub(super) async fn admit_to_pool(
        &self,
        ca: &CaKeys,
        request: &PoolEnrollRequest,
        address: IpAddr,
        intermediary: Option<IpAddr>,
    ) -> Result<EnrollResponse, ApiError> {
        let (pool, token) = self.pool_for_token(&request.token).await?;
        if !pool.has_address(address) {
            return Err(outside(&pool, "the machine has the address", address));
        }
        let node = self.core.pools().new_name(&pool)?;
        let mut chain = self.sign_for_member(ca, request, &pool, &node, address).await?;
        let key_sha256 = public_key_sha256(&chain.pem).map_err(|error| ApiError::internal(&error))?;

        if let Some(known) = self.core.pools().arriving_with(&pool, key_sha256) {
            chain = self.sign_for_member(ca, request, &pool, &known, address).await?;
            self.core.nodes().certificate_issued(&Actor::anonymous(address), &known, issued(&chain)?).await?;
        } else {
            let record = NodeRecord {
                name: node.clone(),
                subcluster: pool.terms.subcluster.clone(),
                kind: NodeKind::Client,
                raft_id: None,
                address: None,
                joined_time_ms: now_ms(),
                certificates: vec![issued(&chain)?],
            };
            let member =
                PoolMemberRecord { node, pool: pool.name.clone(), address, intermediary, key_sha256, is_ready: false };
            self.core.pools().admit(&pool, record, member, token).await?;
            tracing::info!(pool = pool.name, %address, "a machine joined a pool");
        }
        Ok(EnrollResponse {
            certificate_pem: chain.pem,
            ca_pem: chain.ca_pem,
            subcluster: pool.terms.subcluster.to_string(),
            cluster: self.cluster().to_owned(),
            note: None,
        })
    }

    async fn sign_for_member(
        &self,
        ca: &CaKeys,
        request: &PoolEnrollRequest,
        pool: &PoolRecord,
        node: &NodeName,
        address: IpAddr,
    ) -> Result<CertChain, ApiError> {
        let contents = self.certificate_with(node, &pool.terms.subcluster, Vec::new(), Some(address)).await?;
        self.sign(ca, &request.csr_pem, &contents)
    }
}

/// The hint repeats the pool's networks, because `--network` replaces them.
fn outside(pool: &PoolRecord, subject: &str, address: IpAddr) -> ApiError {
    let name = &pool.name;
    let networks = &pool.terms.networks;
    let message =
        format!("{subject} {address}, which is not in the networks of the pool {name}: {}", networks.join(", "));
    let prefix = if address.is_ipv4() { 32 } else { 128 };
    ApiError::new(Code::Forbidden, message).hint(format!(
        "if that is your machine, proxy or gateway, an administrator admits it with \
         `eccfg node token --pool {name} --network {} --network {address}/{prefix}`; this token stays valid",
        networks.join(" --network ")
    ))
}
