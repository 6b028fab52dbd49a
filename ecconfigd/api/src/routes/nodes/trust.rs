//! How nodes get their identity: one-time tokens, enrolment, renewal, the CA's certificate.
//!
//! A token is valid once, for one subcluster, until it expires. The log entry that registers the node also
//! uses the token up, so two nodes cannot both enrol with it. A registered name can be enrolled again with a
//! token for that name (the machine was reinstalled), but not into another subcluster, and never the name of a
//! node that runs ecconfigd.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_daemon::enroll::reissue::{Claim, verify};
use ec_daemon::identity::{JoinToken, TokenScope};
use ec_wire::error::Chain;
use ec_wire::timestamps;
use ec_wire::version;
use ec_wire::{
    EnrollRequest, EnrollResponse, JoinRequest, JoinResponse, NodeRole, NodeTokenRequest, NodeTokenResponse,
    ReissueRequest, RenewRequest, RenewResponse,
};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::entry::{AuditEvent, JoinTokenTerms, NodeName, NodeTokenRecord, RepoName, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::state::node_key;
use http::{Extensions, HeaderMap, HeaderValue, StatusCode, Uri, header};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Authentication, Caller, ENROL_AGAIN, Principal, authorize};
use crate::app::App;
use crate::app::certify::{CertificateRequest, Issued};
use crate::extract;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Lifetime of a node token unless the request names one: a day of installing machines.
const NODE_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);
/// The longest lifetime that a request may ask for.
const NODE_TOKEN_TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

impl Payload for EnrollRequest {}
impl Payload for JoinRequest {}
impl Payload for RenewRequest {}
impl Payload for ReissueRequest {}
impl Payload for NodeTokenRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(node_token))
        .routes(routes!(replace))
        .routes(routes!(enroll))
        .routes(routes!(join))
        .routes(routes!(renew))
        .routes(routes!(certificate_names))
        .routes(routes!(reissue))
        .routes(routes!(ca))
}

/// Creates a one-time token for a new node.
#[utoipa::path(post, path = "/api/v1/node-tokens", tag = "trust", operation_id = "createNodeToken",
    request_body = NodeTokenRequest, responses(
    (status = 201, description = "The token, shown once", body = NodeTokenResponse),
))]
async fn node_token(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<NodeTokenRequest>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::IssueNodeToken)?;
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    let subcluster: RepoName =
        request.subcluster.parse().map_err(|error: ecconfigd_replica::entry::BadName| invalid(error.to_string()))?;
    if subcluster.is_global() {
        return Err(invalid("global is no subcluster: a node belongs to one of the others".into()));
    }
    app.core.repos().get_or_catch_up(&subcluster).await?;
    let ttl = ttl(request.ttl.as_deref(), NODE_TOKEN_TTL, NODE_TOKEN_TTL_MAX)?;
    if let Some(node) = &request.node {
        ec_daemon::identity::check_node_name(node).map_err(|error| invalid(error.to_string()))?;
        if let Some(pool) = node.parse().ok().and_then(|node| app.core.pools().of_node(&node)) {
            return Err(invalid(format!("{node} is a member of the pool {}", pool.name)));
        }
    }
    let scope = TokenScope { node: request.node.as_deref(), client_only: request.client };
    let (token, record, terms) = new_token(&app, &caller, &subcluster, scope, ttl);
    app.core.join_tokens().create(&caller.actor(), record, terms).await?;
    tracing::info!(by = caller.name(), id = token.id(), %subcluster, "a node token was created");
    let body = NodeTokenResponse {
        token: token.expose().to_string(),
        subcluster: subcluster.to_string(),
        expires: expiry(&app, &token, ttl)?,
    };
    Ok((StatusCode::CREATED, no_store(), JsonBody(body)).into_response())
}

/// When a new token expires: after `ttl`, or earlier with the API token that has created it.
fn expiry(app: &App, token: &JoinToken, ttl: Duration) -> Result<String, ApiError> {
    let stored = app.core.join_tokens().get(&token.id())?;
    Ok(rfc3339(stored.map_or(now_ms() + ttl.as_millis() as u64, |stored| stored.expires_time_ms)))
}

fn new_token(
    app: &App,
    caller: &Caller,
    subcluster: &RepoName,
    scope: TokenScope<'_>,
    ttl: Duration,
) -> (JoinToken, NodeTokenRecord, JoinTokenTerms) {
    let token = JoinToken::generate(app.identity.current().default_ca_fingerprint());
    let record = NodeTokenRecord {
        id: token.id(),
        secret_sha256: token.secret().sha256_in(scope),
        subcluster: subcluster.clone(),
        created_by: caller.name().to_owned(),
        expires_clock_ms: app.core.clock_ms() + ttl.as_millis() as u64,
    };
    let terms = JoinTokenTerms {
        expires_time_ms: now_ms() + ttl.as_millis() as u64,
        node: scope.node.map(str::to_owned),
        client_only: scope.client_only,
    };
    (token, record, terms)
}

/// Creates a token for a machine that takes over a member's name, because the old machine has failed or will
/// be switched off.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/replace", tag = "trust", operation_id = "replaceNode", params(
    ("node" = String, Path, description = "The member to replace"),
), responses(
    (status = 201, description = "The token, shown once", body = NodeTokenResponse),
))]
async fn replace(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    let subcluster = app.core.nodes().get(&node)?.subcluster.clone();
    let scope = TokenScope { node: Some(node.as_str()), client_only: false };
    let (token, record, terms) = new_token(&app, &caller, &subcluster, scope, NODE_TOKEN_TTL);
    app.core.join_tokens().create_replacing(&caller.actor(), &node, record, terms).await?;
    tracing::info!(by = caller.name(), id = token.id(), %node, "a node may be replaced");
    let body = NodeTokenResponse {
        token: token.expose().to_string(),
        subcluster: subcluster.to_string(),
        expires: expiry(&app, &token, NODE_TOKEN_TTL)?,
    };
    Ok((StatusCode::CREATED, no_store(), JsonBody(body)).into_response())
}

/// Exchanges a one-time token and a key for a certificate. Needs no credentials besides the token.
#[utoipa::path(post, path = "/api/v1/enroll", tag = "trust", operation_id = "enroll", security(()),
    request_body = EnrollRequest, responses(
    (status = 200, description = "The certificate", body = EnrollResponse),
))]
async fn enroll(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
    Json(request): Json<EnrollRequest>,
) -> Result<Response, ApiError> {
    // A script that enrols a machine does not say what runs there.
    if program(&headers).starts_with("eccluster/") {
        check_known_version(program(&headers), ENROLLING_VERSION)?;
    }
    let node = request.node.clone();
    let from = extract::connection(&extensions)?.remote.ip();
    let address = app.enrolling_address(&node, from, &uri, &headers).await;
    match app.enroll_at(&Actor::anonymous(from), request, address).await? {
        Issued::Enroll(mut body) => {
            body.note = app.add_entry(&node, from, address).await?;
            Ok((no_store(), JsonBody(body)).into_response())
        }
        _ => Err(unexpected_certificate()),
    }
}

/// Makes a server a member of the cluster. Needs no credentials besides the token. Idempotent for the same
/// key.
#[utoipa::path(post, path = "/api/v1/join", tag = "trust", operation_id = "join", security(()),
    request_body = JoinRequest, responses(
    (status = 200, description = "The certificate, and the member's id in the Raft group", body = JoinResponse),
))]
async fn join(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    extensions: Extensions,
    Json(request): Json<JoinRequest>,
) -> Result<Response, ApiError> {
    check_known_version(program(&headers), version::NEWEST)?;
    let node = request.node.clone();
    let from = extract::connection(&extensions)?.remote.ip();
    match app.certify(&Actor::anonymous(from), CertificateRequest::Join(request)).await? {
        Issued::Join(mut body) => {
            // A server has the address that it advertises.
            body.note = app.add_entry(&node, from, None).await?;
            Ok((no_store(), JsonBody(body)).into_response())
        }
        _ => Err(unexpected_certificate()),
    }
}

/// A machine of the previous release may still enrol, and is upgraded afterwards.
const ENROLLING_VERSION: u32 = version::NEWEST - 1;

/// Refuses a machine whose programs know less than the cluster version `enough`. They name theirs in the user agent.
fn check_known_version(program: &str, enough: u32) -> Result<(), ApiError> {
    let known = version::known_by(program);
    if known >= enough {
        return Ok(());
    }
    // Old releases do not print hints of the server here.
    let message = format!(
        "the cluster is at version {}, and the eccluster of this machine knows {known}: install the release \
         of the servers there, which is {}",
        version::NEWEST,
        env!("CARGO_PKG_VERSION")
    );
    Err(ApiError::new(Code::Invalid, message))
}

/// The program that sent a request, as it names itself.
fn program(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Issues a new certificate to a node that authenticates with its present one.
#[utoipa::path(post, path = "/api/v1/renew", tag = "trust", operation_id = "renew",
    request_body = RenewRequest, responses(
    (status = 200, description = "The certificate", body = RenewResponse),
))]
async fn renew(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<RenewRequest>,
) -> Result<Response, ApiError> {
    app.renew(&caller.actor(), &caller, request.csr_pem, Vec::new()).await
}

/// Returns the host names and addresses that a renewal would put into the certificate of the calling node, which runs
/// no server.
#[utoipa::path(get, path = "/api/v1/certificate-names", tag = "trust", operation_id = "getCertificateNames", responses(
    (status = 200, description = "The names", body = Vec<String>),
))]
async fn certificate_names(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<String>>, ApiError> {
    let (node, role) = renewing_node(&caller)?;
    if role != NodeRole::Client {
        return Err(ApiError::new(Code::NotPossible, "this needs a node without a server"));
    }
    let record = app.core.nodes().get(node)?;
    Ok(JsonBody(app.client_certificate(&record).await?.names))
}

fn renewing_node(caller: &Caller) -> Result<(&NodeName, NodeRole), ApiError> {
    authorize(caller, Action::Renew)?;
    match &caller.principal {
        Principal::Node { name, role, .. } => Ok((name, *role)),
        Principal::User { .. } => Err(ApiError::new(Code::Forbidden, "only a node can renew its certificate")),
    }
}

/// Issues a new certificate to a node whose present one has expired, or is not valid yet because a clock was ahead when
/// it was issued. The request proves that the node has that certificate's key.
#[utoipa::path(post, path = "/api/v1/reissue", tag = "trust", operation_id = "reissue", security(()),
    request_body = ReissueRequest, responses(
    (status = 200, description = "The certificate", body = RenewResponse),
))]
async fn reissue(
    State(app): State<Arc<App>>,
    extensions: Extensions,
    Json(request): Json<ReissueRequest>,
) -> Result<Response, ApiError> {
    let from = extract::connection(&extensions)?.remote.ip();
    let claim = verify(&request, app.identity.current().ca_pem());
    let claim = claim.map_err(|error| ApiError::new(Code::Forbidden, Chain(&error).to_string()).hint(ENROL_AGAIN))?;
    if claim.peer.has_expired() {
        return app.renew_expired(claim, request.csr_pem, from).await;
    }
    let caller = app.accounts.node(&claim.peer, from).await?;
    if !claim.peer.is_of_the_future() {
        // In the message, because the node logs no hint.
        let message = format!(
            "the certificate of {} is valid here since {} and until {}: the clock of that machine or of this server is \
             wrong",
            caller.name(),
            timestamps::certificate_date(claim.peer.not_before),
            timestamps::certificate_date(claim.peer.not_after)
        );
        return Err(ApiError::new(Code::Invalid, message));
    }
    app.renew(&Actor::anonymous(from), &caller, request.csr_pem, claim.names).await
}

impl App {
    async fn renew_expired(&self, claim: Claim, csr_pem: String, from: IpAddr) -> Result<Response, ApiError> {
        let end_ms = u64::try_from(claim.peer.not_after.as_second()).unwrap_or(0) * 1000;
        let detail = format!("it expired at {}", rfc3339(end_ms));
        // Checked first, because identifying the node may put its certificate on record.
        if Duration::from_millis(now_ms().saturating_sub(end_ms)) > self.limits.current().certificate_grace {
            let message =
                format!("the certificate of {} is older than certificate_grace allows: {detail}", claim.peer.node);
            let hint = format!("check the clock of the server, or raise that limit; otherwise, {ENROL_AGAIN}");
            return Err(ApiError::new(Code::Forbidden, message).hint(hint));
        }
        let caller = self.accounts.expired_node(&claim.peer, from).await?;
        let actor = caller.actor();
        self.core
            .audit()
            .record(vec![AuditEvent { detail, ..actor.event("node.renew-expired", caller.name()) }])
            .await?;
        self.renew(&actor, &caller, csr_pem, claim.names).await
    }

    async fn renew(
        &self,
        actor: &Actor,
        caller: &Caller,
        csr_pem: String,
        names: Vec<String>,
    ) -> Result<Response, ApiError> {
        let (node, role) = renewing_node(caller)?;
        let as_client = role == NodeRole::Client;
        let former = match &caller.authentication {
            // A copy of a former key would otherwise get keys of its own for ever.
            Authentication::Certificate { peer } if self.core.authority().view().is_superseded(peer) => {
                let message = format!("node {node} has used a newer key than that of this certificate");
                let hint = "if the machine was restored from a snapshot, run `eccfg node enroll --replace` on it";
                return Err(ApiError::new(Code::Forbidden, message).hint(hint));
            }
            Authentication::Certificate { peer } => Some(node_key(peer)),
            _ => None,
        };
        let request = CertificateRequest::Renew { node: node.clone(), csr_pem, names, as_client, former };
        match self.certify(actor, request).await? {
            Issued::Renew(body) => Ok((no_store(), JsonBody(body)).into_response()),
            _ => Err(unexpected_certificate()),
        }
    }

    /// Names a node that was just added in `global/cluster.toml`. Returns what is left to the operator.
    async fn add_entry(&self, node: &str, from: IpAddr, address: Option<IpAddr>) -> Result<Option<String>, ApiError> {
        let node = node.parse().map_err(|error: ecconfigd_replica::entry::BadName| ApiError::internal(&error))?;
        Ok(self.entries.add(&self.core, &node, from, address).await)
    }
}

pub(super) fn unexpected_certificate() -> ApiError {
    ApiError::internal_text("another certificate than the one asked for was issued")
}

/// Returns the CA's certificate, and during a rotation those of both CAs. Needs no credentials; a client that has no other proof of it must compare
/// its fingerprint.
#[utoipa::path(get, path = "/api/v1/ca", tag = "trust", operation_id = "getCa", security(()), responses(
    (status = 200, description = "The certificate as PEM", content_type = "application/x-pem-file", body = String),
))]
async fn ca(State(app): State<Arc<App>>) -> Response {
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/x-pem-file"));
    ([content_type], app.identity.current().ca_pem().to_owned()).into_response()
}

pub(super) fn no_store() -> [(http::HeaderName, HeaderValue); 1] {
    [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))]
}

/// Parses the lifetime that a request asks for and checks its bounds.
pub(crate) fn ttl(asked: Option<&str>, default: Duration, max: Duration) -> Result<Duration, ApiError> {
    let Some(text) = asked else { return Ok(default) };
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    let asked: ec_wire::units::HumanDuration = text.parse().map_err(|error| invalid(format!("ttl: {error}")))?;
    if asked.get() > max || asked.get() < Duration::from_secs(1) {
        return Err(invalid(format!("ttl: between 1s and {}d", max.as_secs() / 86_400)));
    }
    Ok(asked.get())
}
