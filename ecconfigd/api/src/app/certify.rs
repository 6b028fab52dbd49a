//! Issues certificates for enrolment, join and renewal, on a node that holds the CA's key.
//!
//! Any node accepts these requests; one without the key forwards them to a voter (`core/certify.rs`). The
//! voter trusts the forwarding node no more than necessary: tokens are part of the request and verified
//! again, a member can renew its own certificate, and for other nodes only client certificates, which grant
//! nothing that the forwarding node could not do itself. A member that connects with a superseded key renews nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use config_documents::schema::values::HostPort;
use ec_daemon::identity::{CertChain, IdentityError, JoinToken, NodeCert, Peer, TokenScope};
use ec_wire::pools::PoolEnrollRequest;
use ec_wire::sync::blocking;
use ec_wire::{EnrollRequest, EnrollResponse, JoinRequest, JoinResponse, NodeRole, Problem, RenewResponse};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::ca_keys::CaKeys;
use ecconfigd_replica::certificates::{certificate_record, peer_of, public_key_sha256};
use ecconfigd_replica::core::Certifier;
use ecconfigd_replica::entry::{CertificateRecord, EnrolmentRecord, NodeKey, NodeKind, NodeName, NodeRecord, RepoName};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::lifecycle::JoinMember;
use ecconfigd_replica::peer::{Refusal, RefusalCode};
use ecconfigd_replica::state::node_key;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::client_names::{MAX_NAMES, host};
use super::{App, former_services};
use crate::accounts::join_names::{wrong_name, wrong_token};
use crate::problem::{ApiError, Code};

/// A request for a certificate. Sent between nodes as JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateRequest {
    /// A one-time token and a key, for a client node.
    Enroll(EnrollRequest),
    /// A one-time token and a key, for a member of the Raft group.
    Join(JoinRequest),
    /// A pool's token and a key, for a new member with this address.
    PoolMember { request: PoolEnrollRequest, address: IpAddr, intermediary: Option<IpAddr> },
    /// A new certificate for a node that has one.
    Renew {
        /// The node that the receiving server has authenticated by its present certificate.
        node: NodeName,
        csr_pem: String,
        /// Names and addresses of a server, in addition to those that the cluster has on record. Clients get none.
        names: Vec<String>,
        /// The present certificate is a client's. It stays one, although a server may have joined under its name.
        #[serde(default)]
        as_client: bool,
        /// The key of the present certificate.
        #[serde(default)]
        former: Option<NodeKey>,
    },
}

/// The issued certificate. Sent between nodes as JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Issued {
    Enroll(EnrollResponse),
    Join(JoinResponse),
    Renew(RenewResponse),
}

/// A voter's response to another node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CertifyResponse {
    Issued(Issued),
    Refused(Box<Problem>),
}

/// A one-time token that a node may use.
struct ValidToken<'a> {
    id: String,
    subcluster: RepoName,
    scope: TokenScope<'a>,
}

/// Which node has verified the claims in a request.
enum VerifiedBy {
    ThisNode,
    /// The member of this name, which forwards the request.
    Member(String),
}

impl CertificateRequest {
    /// Whether the request may be sent to a second voter after the first gave no answer. Not an enrolment: it
    /// uses its token up.
    fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Enroll(_))
    }
}

impl App {
    /// Issues a certificate, on this node or through a voter. When it returns, the certificate is in this
    /// node's state, too.
    pub async fn certify(&self, actor: &Actor, request: CertificateRequest) -> Result<Issued, ApiError> {
        if let Some(ca) = self.ca().await? {
            return self.issue(actor, &ca, request, VerifiedBy::ThisNode).await;
        }
        let repeatable = request.is_repeatable();
        let request = serde_json::to_vec(&request).map_err(|error| ApiError::internal(&error))?;
        let response = self.core.forward_certify(request.into(), repeatable).await?;
        match serde_json::from_slice(&response).map_err(|error| ApiError::internal(&error))? {
            CertifyResponse::Refused(problem) => Err(ApiError::from_problem(*problem)),
            CertifyResponse::Issued(issued) => {
                // The client will authenticate with the certificate next, perhaps on this node.
                if let Err(error) = self.core.linearize().await {
                    tracing::warn!("a certificate was issued and is not in this node's state yet: {error}");
                }
                Ok(issued)
            }
        }
    }

    /// [`App::certify`] for a machine that enrols, and is about to get this address in `cluster.toml`.
    pub(crate) async fn enroll_at(
        &self,
        actor: &Actor,
        request: EnrollRequest,
        address: Option<IpAddr>,
    ) -> Result<Issued, ApiError> {
        match self.ca().await? {
            Some(ca) => self.enroll(actor, &ca, &request, address).await.map(Issued::Enroll),
            None => self.certify(actor, CertificateRequest::Enroll(request)).await,
        }
    }

    async fn issue_forwarded(
        &self,
        ca: &CaKeys,
        request: CertificateRequest,
        member: Peer,
    ) -> Result<Issued, ApiError> {
        // The key of the connection counts, because the member can write any key into the request.
        if matches!(request, CertificateRequest::Renew { .. }) && self.core.authority().view().is_superseded(&member) {
            let node = &member.node;
            let message = format!("server {node} has used a newer key than that of its certificate");
            let hint = format!("if that machine was restored from a snapshot, run `eccfg node replace {node}`");
            // A client whose request it has forwarded can use another server.
            return Err(ApiError::new(Code::Unavailable, message).hint(hint));
        }
        // The request does not say which client has sent it to the other member.
        self.issue(&Actor::Server, ca, request, VerifiedBy::Member(member.node)).await
    }

    async fn issue(
        &self,
        actor: &Actor,
        ca: &CaKeys,
        request: CertificateRequest,
        verified_by: VerifiedBy,
    ) -> Result<Issued, ApiError> {
        match request {
            CertificateRequest::Enroll(request) => self.enroll(actor, ca, &request, None).await.map(Issued::Enroll),
            CertificateRequest::Join(request) => self.join(actor, ca, &request).await.map(Issued::Join),
            CertificateRequest::PoolMember { request, address, intermediary } => {
                self.admit_to_pool(ca, &request, address, intermediary).await.map(Issued::Enroll)
            }
            CertificateRequest::Renew { node, csr_pem, names, as_client, former } => {
                let contents = self.renewal(&node, &names, as_client, &verified_by).await?;
                let chain = self.sign_renewal(ca, &csr_pem, &contents, former.as_ref())?;
                if let Some(former) = former {
                    self.core.authority().record_renewal(&node, former, key_of(&chain)?).await?;
                }
                if contents.role != NodeRole::Client {
                    self.core.nodes().record_server_names(actor, &node, contents.names).await?;
                }
                // Committed before the client gets it: a node whose certificate is not on record is refused.
                self.core.nodes().certificate_issued(actor, &node, issued(&chain)?).await?;
                Ok(Issued::Renew(RenewResponse { certificate_pem: chain.pem, ca_pem: chain.ca_pem }))
            }
        }
    }

    async fn enroll(
        &self,
        actor: &Actor,
        ca: &CaKeys,
        request: &EnrollRequest,
        from: Option<IpAddr>,
    ) -> Result<EnrollResponse, ApiError> {
        let name = new_node_name(&request.node)?;
        let token = find_token(self, &name, &request.token).await?;
        let existing = self.core.nodes().all().into_iter().find(|node| node.name == name);
        check_existing(existing.as_deref(), &name, &token)?;
        let names = self.check_given_names(&name, &request.names).await?;
        let contents = self.certificate_with(&name, &token.subcluster, names.clone(), from).await?;
        let chain = self.sign(ca, &request.csr_pem, &contents)?;
        let record = NodeRecord {
            name: name.clone(),
            subcluster: token.subcluster.clone(),
            kind: NodeKind::Client,
            raft_id: None,
            address: None,
            joined_time_ms: now_ms(),
            certificates: vec![issued(&chain)?],
        };
        let enrolment = EnrolmentRecord { token: token.id, bound: token.scope.node.is_some(), names };
        self.core.nodes().enrol(actor, record, enrolment).await?;
        former_services::record(&self.core, &name).await;
        tracing::info!(node = %name, subcluster = %token.subcluster, "a node enrolled");
        Ok(EnrollResponse {
            certificate_pem: chain.pem,
            ca_pem: chain.ca_pem,
            subcluster: token.subcluster.to_string(),
            cluster: self.cluster().to_owned(),
            note: None,
        })
    }

    async fn join(&self, actor: &Actor, ca: &CaKeys, request: &JoinRequest) -> Result<JoinResponse, ApiError> {
        let name = new_node_name(&request.node)?;
        let invalid = |message: String| ApiError::new(Code::Invalid, message);
        let address: HostPort = request.address.parse().map_err(|error| invalid(format!("address: {error}")))?;
        let ValidToken { id: token, subcluster, scope } = find_join_token(self, &name, &request.token).await?;
        if scope.client_only {
            let message = "the token was created without --as-server, and admits no server";
            let hint =
                "`eccfg node token --as-server` creates one that does; this one is still good for an ordinary node";
            return Err(ApiError::new(Code::Forbidden, message).hint(hint));
        }
        let enrolment = self.enrolment_of_server(&name, &token, scope)?;
        let role = if request.learner { NodeRole::Learner } else { NodeRole::Voter };
        let contents = certificate_for(&name, &subcluster, role, Some(&address.to_string()));
        let contents = reached_at(contents, &self.without_names_of_others(&name, &request.names));
        let chain = self.sign(ca, &request.csr_pem, &contents)?;
        let mut certificates = match self.core.nodes().get(&name) {
            Ok(node) if request.is_enrolled && node.kind == NodeKind::Client => node.certificates.clone(),
            _ => Vec::new(),
        };
        certificates.push(issued(&chain)?);
        let record = NodeRecord {
            name: name.clone(),
            subcluster: subcluster.clone(),
            kind: NodeKind::Server,
            raft_id: None,
            address: Some(address.to_string()),
            joined_time_ms: now_ms(),
            certificates,
        };
        let key_sha256 = public_key_sha256(&chain.pem).map_err(|error| ApiError::internal(&error))?;
        let member =
            self.core.members().join(actor, JoinMember { record, voter: !request.learner, key_sha256, token }).await?;
        former_services::record(&self.core, &name).await;
        let nodes = self.core.nodes();
        if member.token == enrolment.token {
            nodes.record_join(actor, &name, enrolment).await?;
        }
        nodes.record_server_names(actor, &name, contents.names).await?;
        // `init` and `restore` have issued the first server's certificate, whose names only that server knows so far.
        if nodes.server_names(self.node_name())?.is_empty() {
            nodes.record_server_names(actor, self.node_name(), self.identity.current().names()).await?;
        }
        tracing::info!(node = %name, %subcluster, raft_id = member.raft_id, "a server joined");
        Ok(JoinResponse {
            certificate_pem: chain.pem,
            ca_pem: chain.ca_pem,
            subcluster: subcluster.to_string(),
            cluster: self.cluster().to_owned(),
            raft_id: member.raft_id,
            note: None,
        })
    }

    /// The record of a join. A client that becomes a server may keep its certificates, so it keeps what is known about
    /// their holder.
    fn enrolment_of_server(
        &self,
        name: &NodeName,
        token: &str,
        scope: TokenScope<'_>,
    ) -> Result<EnrolmentRecord, ApiError> {
        let was_client = self.core.nodes().get(name).is_ok_and(|record| record.kind == NodeKind::Client);
        let fresh = EnrolmentRecord { token: token.to_owned(), bound: scope.node.is_some(), names: Vec::new() };
        Ok(match self.core.nodes().enrolment(name)? {
            Some(repeated) if repeated.token == token => repeated,
            Some(earlier) if was_client => {
                EnrolmentRecord { bound: fresh.bound && earlier.bound, names: earlier.names, ..fresh }
            }
            _ => EnrolmentRecord { bound: fresh.bound && !was_client, ..fresh },
        })
    }

    /// The contents of a node's new certificate: from the replicated state, not from the old certificate.
    async fn renewal(
        &self,
        node: &NodeName,
        names: &[String],
        as_client: bool,
        verified_by: &VerifiedBy,
    ) -> Result<NodeCert, ApiError> {
        let record = self.core.nodes().get(node)?;
        if as_client || record.kind == NodeKind::Client {
            return self.client_certificate(&record).await;
        }
        if matches!(verified_by, VerifiedBy::Member(member) if member != node.as_str()) {
            let message =
                format!("the certificate of {node}, which runs ecconfigd, cannot be renewed through another node");
            return Err(ApiError::new(Code::Unavailable, message).hint("send the request to that node or to a voter"));
        }
        let is_voter = self.core.members().get(node).is_some_and(|member| member.voter);
        let role = if is_voter { NodeRole::Voter } else { NodeRole::Learner };
        // The agent of a server's machine renews the certificate, too, and does not know the server's settings.
        let recorded = if names.is_empty() { self.core.nodes().server_names(node)? } else { Vec::new() };
        let names = if names.is_empty() { &recorded[..] } else { names };
        let address = self.certified_address(node, None).await?.filter(|address| !names.contains(address));
        let names: Vec<String> = names.iter().cloned().chain(address).collect();
        let names = self.without_names_of_others(node, &names);
        Ok(reached_at(certificate_for(node, &record.subcluster, role, record.address.as_deref()), &names))
    }

    /// Removes names and addresses of other nodes: with those in its certificate this node could impersonate
    /// them to clients.
    fn without_names_of_others(&self, node: &NodeName, names: &[String]) -> Vec<String> {
        let taken: BTreeSet<String> = self
            .core
            .nodes()
            .all()
            .iter()
            .filter(|other| other.name != *node)
            .flat_map(|other| [Some(other.name.to_string()), other.address.as_deref().map(host)])
            .flatten()
            .collect();
        names.iter().filter(|name| !taken.contains(&host(name))).cloned().collect()
    }

    pub(super) fn sign(&self, ca: &CaKeys, csr_pem: &str, contents: &NodeCert) -> Result<CertChain, ApiError> {
        let signed = ca.issue(csr_pem, contents, self.limits.current().certificate_lifetime);
        signed.map_err(|error| ApiError::new(Code::Invalid, error.to_string()))
    }

    /// The new CA of a rotation certifies no key that the old one has certified.
    fn sign_renewal(
        &self,
        ca: &CaKeys,
        csr_pem: &str,
        contents: &NodeCert,
        former: Option<&NodeKey>,
    ) -> Result<CertChain, ApiError> {
        let chain = self.sign(ca, csr_pem, contents)?;
        if former.map(|former| former.hash) != Some(key_of(&chain)?.hash) {
            return Ok(chain);
        }
        let signed = ca.issue_old(csr_pem, contents, self.limits.current().certificate_lifetime);
        signed.map_err(|error| ApiError::new(Code::Invalid, error.to_string()))
    }

    /// The CAs with their keys, which only voters hold; `None` elsewhere, and if this voter's copy is damaged. Loaded
    /// on demand: the keys are added and removed with the node's vote, and are rarely needed.
    async fn ca(&self) -> Result<Option<CaKeys>, ApiError> {
        let core = self.core.clone();
        match blocking(move || core.authority().keys()).await.map_err(|error| ApiError::internal(&error))? {
            Ok(ca) => Ok(Some(ca)),
            Err(IdentityError::Missing { .. }) => Ok(None),
            Err(error) => {
                tracing::error!(error = %ec_wire::error::Chain(&error), "the CA's key cannot be used");
                Ok(None)
            }
        }
    }
}

impl Certifier for App {
    fn certify(self: Arc<Self>, requester: Peer, request: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let response = async move {
            let request: CertificateRequest = serde_json::from_slice(&request).map_err(Refusal::bad)?;
            let unavailable = |message: &str| Refusal::new(RefusalCode::Unavailable, message);
            let ca =
                self.ca().await.map_err(|_| unavailable("the CA's key cannot be read here, see this node's log"))?;
            let ca = ca.ok_or_else(|| unavailable("this node does not hold the CA's key"))?;
            let response = match self.issue_forwarded(&ca, request, requester).await {
                Ok(issued) => CertifyResponse::Issued(issued),
                Err(error) => CertifyResponse::Refused(Box::new(error.problem().clone())),
            };
            serde_json::to_vec(&response).map(Bytes::from).map_err(Refusal::failed)
        };
        response.boxed()
    }
}

/// The token of a join: a live token, or the one that this member has already joined with,
/// so that a join can be repeated. Whether the key is the member's, too, is checked when the entry is
/// applied.
async fn find_join_token<'a>(app: &App, name: &'a NodeName, text: &str) -> Result<ValidToken<'a>, ApiError> {
    if let Some(member) = app.core.members().get(name)
        && let Ok(token) = text.parse::<JoinToken>()
        && token.id() == member.token
        && let Some(scope) = token.scope_for(name.as_str(), &member.token_sha256)
    {
        return Ok(ValidToken { id: token.id(), subcluster: app.core.nodes().get(name)?.subcluster.clone(), scope });
    }
    find_token(app, name, text).await
}

/// Finds the live token. A token that is unknown here may have been created on another node a moment ago, so this node
/// catches up before it rejects one.
async fn find_token<'a>(app: &App, node: &'a NodeName, text: &str) -> Result<ValidToken<'a>, ApiError> {
    let token: JoinToken = text.parse().map_err(|_| wrong_token())?;
    let mut record = app.core.nodes().token(&token.id())?;
    if record.is_none() {
        app.core.catch_up().await?;
        record = app.core.nodes().token(&token.id())?;
    }
    if let Some(pool) = app.core.pools().admitting(&token) {
        let message = format!("the token is that of the pool {}, and admits no server and no chosen name", pool.name);
        return Err(ApiError::new(Code::Forbidden, message).hint("use it with `eccluster join --token-file`"));
    }
    let record = record.ok_or_else(wrong_token)?;
    let scope = token.scope_for(node.as_str(), &record.secret_sha256).ok_or_else(|| wrong_name(&app.core, &token))?;
    Ok(ValidToken { id: record.id, subcluster: record.subcluster, scope })
}

/// The name of a node that is about to be registered.
fn new_node_name(text: &str) -> Result<NodeName, ApiError> {
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    ec_daemon::identity::check_node_name(text).map_err(|error| invalid(error.to_string()))?;
    text.parse().map_err(|error: ecconfigd_replica::entry::BadName| invalid(error.to_string()))
}

fn check_existing(existing: Option<&NodeRecord>, name: &NodeName, token: &ValidToken<'_>) -> Result<(), ApiError> {
    let subcluster = &token.subcluster;
    let Some(existing) = existing else { return Ok(()) };
    let refuse = |message: String, hint: &str| Err(ApiError::new(Code::Exists, message).hint(hint));
    if existing.kind == NodeKind::Server {
        return refuse(format!("{name} runs ecconfigd"), "its identity is in its data directory");
    }
    if existing.subcluster != *subcluster {
        let message = format!("{name} belongs to {}, the token is for {subcluster}", existing.subcluster);
        return refuse(message, "`eccfg node move` changes its subcluster");
    }
    if token.scope.node.is_none() {
        let message = format!(
            "the node {name} exists, and replacing it needs a token of \
             `eccfg node token --node {name} --subcluster {subcluster}`"
        );
        return refuse(message, "this token is still good for a new name");
    }
    Ok(())
}

fn certificate_for(name: &NodeName, subcluster: &RepoName, role: NodeRole, address: Option<&str>) -> NodeCert {
    let certificate = NodeCert::new(name.as_str(), subcluster.as_str(), role);
    match address {
        Some(address) => certificate.with_address(address),
        None => certificate,
    }
}

fn reached_at(certificate: NodeCert, names: &[String]) -> NodeCert {
    names.iter().take(MAX_NAMES).fold(certificate, |certificate, name| certificate.with_address(name))
}

fn key_of(chain: &CertChain) -> Result<NodeKey, ApiError> {
    Ok(node_key(&peer_of(&chain.pem).map_err(|error| ApiError::internal(&error))?))
}

pub(super) fn issued(chain: &CertChain) -> Result<CertificateRecord, ApiError> {
    certificate_record(&chain.pem, chain.not_after).map_err(|error| ApiError::internal(&error))
}
