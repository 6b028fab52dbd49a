//! Creating pools, and enrolling their members. [`super::join_tokens`] lists and revokes their tokens.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use config_documents::schema::values::Network;
use ec_daemon::identity::JoinToken;
use ec_wire::EnrollResponse;
use ec_wire::names::{MAX_NAME, node_name_error};
use ec_wire::pools::{MEMBER_SUFFIX_BYTES, PoolEnrollRequest, PoolTokenRequest, PoolTokenResponse};
use ec_wire::units::HumanDuration;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::certificates::peer_of;
use ecconfigd_replica::entry::{NodeName, PoolTerms, PoolToken, RepoName, rfc3339};
use ecconfigd_replica::node_entries::pools::check_new_name;
use http::{Extensions, HeaderMap, StatusCode};
use utoipa_axum::router::OpenApiRouter;

use super::trust::{no_store, ttl, unexpected_certificate};
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::certify::{CertificateRequest, Issued};
use crate::app::node_address::claimed_addresses;
use crate::extract::{self, Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

const DEFAULT_TTL: Duration = Duration::from_secs(90 * 24 * 3600);
const MAX_TTL: Duration = Duration::from_secs(3650 * 24 * 3600);
const DEFAULT_MAX_MEMBERS: u32 = 100;
const DEFAULT_SILENCE: HumanDuration = HumanDuration::from_secs(600);
/// An agent that has lost its server may need this long to find another one.
const MIN_SILENCE: HumanDuration = HumanDuration::from_secs(10);
/// It leaves space for the suffix in the name of a member.
const MAX_POOL_NAME: usize = MAX_NAME - 1 - 2 * MEMBER_SUFFIX_BYTES;

impl Payload for PoolTokenRequest {}
impl Payload for PoolEnrollRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(create_token)).routes(routes!(enroll))
}

/// Creates a token that admits many machines to a pool, and the pool if it is new.
#[utoipa::path(post, path = "/api/v1/pools/{pool}/tokens", tag = "trust", operation_id = "createPoolToken",
    params(("pool" = String, Path, description = "The pool")), request_body = PoolTokenRequest, responses(
    (status = 201, description = "The token, shown once", body = PoolTokenResponse),
))]
async fn create_token(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(pool): Path<String>,
    Json(request): Json<PoolTokenRequest>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::CreatePool)?;
    check_name(&pool)?;
    app.core.catch_up().await?;
    let present = app.core.pools().get(&pool).map(|present| present.terms.clone());
    let present = present.unwrap_or_else(|| default_terms(&pool));
    let terms = changed_terms(present.clone(), &request)?;
    let dropped_networks = present.networks.into_iter().filter(|network| !terms.networks.contains(network)).collect();
    check_groups(&app, &terms.groups)?;
    if app.core.pools().get(&pool).is_none() {
        check_new_name(&app.core, &pool, &terms.subcluster).await?;
    }

    let ttl_ms = ttl(request.ttl.as_deref(), DEFAULT_TTL, MAX_TTL)?.as_millis() as u64;
    let token = JoinToken::generate(app.identity.current().default_ca_fingerprint());
    let now = app.core.now();
    let record = PoolToken {
        id: token.id(),
        secret_sha256: token.secret().sha256(),
        created_by: caller.name().to_owned(),
        created_time_ms: now.time_ms,
        expires_time_ms: now.time_ms + ttl_ms,
        expires_clock_ms: now.clock_ms + ttl_ms,
        has_lost_ca: false,
    };
    let expires = rfc3339(record.expires_time_ms);
    app.core.pools().put_token(&caller.actor(), &pool, terms, record).await?;
    tracing::info!(by = caller.name(), id = token.id(), pool, "a pool's token was created");

    let stored = app.core.pools().get(&pool).ok_or_else(|| ApiError::not_found(format!("no such pool: {pool}")))?;
    let body = PoolTokenResponse { token: token.expose().to_string(), expires, pool: stored.api(), dropped_networks };
    Ok((StatusCode::CREATED, no_store(), JsonBody(body)).into_response())
}

/// Exchanges a pool's token and a key for a name and a certificate. Needs no credentials besides the token. Idempotent
/// for the same key.
#[utoipa::path(post, path = "/api/v1/pool-members", tag = "trust", operation_id = "enrollInPool", security(()),
    request_body = PoolEnrollRequest, responses(
    (status = 200, description = "The certificate, which has the node's name", body = EnrollResponse),
))]
async fn enroll(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    extensions: Extensions,
    Json(request): Json<PoolEnrollRequest>,
) -> Result<Response, ApiError> {
    let from = extract::connection(&extensions)?.remote.ip().to_canonical();
    let (pool, _) = app.pool_for_token(&request.token).await?;
    if let Some(former) = &request.former_certificate_pem {
        app.check_former_member(former)?;
    }
    let address = app.address_in_pool(&pool, from, &claimed_addresses(&headers)).await?;
    let intermediary = (request.has_proxy || address != from).then_some(from);
    let request = CertificateRequest::PoolMember { request, address, intermediary };
    let issued = app.certify(&Actor::anonymous(from), request).await?;
    let Issued::Enroll(body) = issued else { return Err(unexpected_certificate()) };

    let certified = peer_of(&body.certificate_pem).map_err(|error| ApiError::internal(&error))?;
    let node = certified.node.parse::<NodeName>().map_err(|error| ApiError::internal(&error))?;
    app.core.pools().await_entry(&node).await;
    Ok((no_store(), JsonBody(body)).into_response())
}

fn check_name(pool: &str) -> Result<(), ApiError> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if pool.len() <= MAX_POOL_NAME && pool.starts_with(|c: char| c.is_ascii_lowercase()) && pool.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(invalid(format!("the name of a pool has 1 to {MAX_POOL_NAME} of a-z, 0-9 and '-', and starts with a letter")))
}

fn default_terms(pool: &str) -> PoolTerms {
    PoolTerms {
        subcluster: "default".parse().expect("it is a name"),
        groups: vec![pool.to_owned()],
        networks: Vec::new(),
        max_members: DEFAULT_MAX_MEMBERS,
        silence_ms: DEFAULT_SILENCE.as_millis(),
        allows_secrets: false,
    }
}

fn changed_terms(mut terms: PoolTerms, request: &PoolTokenRequest) -> Result<PoolTerms, ApiError> {
    if let Some(subcluster) = &request.subcluster {
        terms.subcluster = subcluster.parse::<RepoName>().map_err(|error| invalid(error.to_string()))?;
    }
    if !request.groups.is_empty() {
        terms.groups.clone_from(&request.groups);
    }
    if !request.networks.is_empty() {
        terms.networks.clone_from(&request.networks);
    }
    if let Some(text) = &request.remove_after {
        let silence = text.parse::<HumanDuration>().map_err(|error| invalid(format!("remove_after: {error}")))?;
        terms.silence_ms = silence.as_millis();
    }
    terms.max_members = request.max_members.unwrap_or(terms.max_members);
    terms.allows_secrets = request.allow_secrets.unwrap_or(terms.allows_secrets);

    for network in &terms.networks {
        network.parse::<Network>().map_err(|error| invalid(error.to_string()))?;
    }
    if terms.networks.is_empty() {
        return Err(invalid("a new pool needs the networks of its machines".into()).hint("add --network 10.0.1.0/24"));
    }
    if terms.silence_ms < MIN_SILENCE.as_millis() {
        return Err(invalid(format!("remove_after must be at least {MIN_SILENCE}")));
    }
    if terms.max_members == 0 {
        return Err(invalid("max_members must be at least 1".into()));
    }
    Ok(terms)
}

/// The gate would refuse the entry of every member.
fn check_groups(app: &App, groups: &[String]) -> Result<(), ApiError> {
    let mut seen = BTreeSet::new();
    for group in groups {
        if let Some(why) = node_name_error(group) {
            return Err(invalid(format!("a group cannot be called {group:?}: {why}")));
        }
        if app.core.nodes().all().iter().any(|node| node.name.as_str() == group) {
            return Err(
                invalid(format!("the group {group} has the name of a node")).hint("choose another with --group")
            );
        }
        if !seen.insert(group) {
            return Err(invalid(format!("the group {group} is listed twice")));
        }
    }
    Ok(())
}

fn invalid(message: String) -> ApiError {
    ApiError::new(Code::Invalid, message)
}
