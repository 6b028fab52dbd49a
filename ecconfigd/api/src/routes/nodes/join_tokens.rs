//! Listing and revoking the join tokens that are not used yet, and those of pools. [`super::trust`] and
//! [`super::pools`] create and redeem them. The holder of a token may ask for its name.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_daemon::identity::JoinToken;
use ec_wire::invitations::{JoinName, JoinNameRequest};
use ec_wire::{Admits, NodeTokenInfo, Problem};
use ecconfigd_replica::access::UnusedToken;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::rfc3339;
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::join_names::{name_of, wrong_token};
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::ApiError;
use crate::routes::erased::routes;

impl Payload for JoinNameRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(revoke)).routes(routes!(join_name))
}

/// Lists the one-time tokens that are neither used nor expired, and the tokens of pools, without their secrets.
#[utoipa::path(get, path = "/api/v1/node-tokens", tag = "trust", operation_id = "listNodeTokens", responses(
    (status = 200, description = "The tokens", body = Vec<NodeTokenInfo>),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<NodeTokenInfo>>, ApiError> {
    authorize(&caller, Action::ManageJoinTokens)?;
    // After this write, the state here also has the tokens that other servers have just created.
    app.core.audit().record(vec![caller.actor().event("node.token.list", "")]).await?;
    let core = app.core.clone();
    app.blocking(move || infos(&core)).await.map(JsonBody)
}

/// Revokes a one-time token that is not used yet, or a token of a pool.
#[utoipa::path(delete, path = "/api/v1/node-tokens/{id}", tag = "trust", operation_id = "revokeNodeToken", params(
    ("id" = String, Path, description = "The token's id"),
), responses(
    (status = 204, description = "Revoked"),
))]
async fn revoke(State(app): State<Arc<App>>, caller: Caller, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ManageJoinTokens)?;
    app.core.catch_up().await?;
    if app.core.pools().with_token(&id).is_some() {
        app.core.pools().revoke(&caller.actor(), &id).await?;
    } else {
        app.core.join_tokens().revoke(&caller.actor(), &id).await?;
    }
    tracing::info!(by = caller.name(), %id, "a node token was revoked");
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the name that a one-time token is bound to, and leaves the token valid. Needs no credentials besides the
/// token.
#[utoipa::path(post, path = "/api/v1/join-name", tag = "trust", operation_id = "getJoinName", security(()),
    request_body = JoinNameRequest, responses(
    (status = 200, description = "The name, if the token has one", body = JoinName),
    (status = 403, description = "The token is not valid", body = Problem, content_type = "application/problem+json"),
))]
async fn join_name(
    State(app): State<Arc<App>>,
    Json(request): Json<JoinNameRequest>,
) -> Result<JsonBody<JoinName>, ApiError> {
    let token: JoinToken = request.token.parse().map_err(|_| wrong_token())?;
    // Another server may have created the token a moment ago.
    if name_of(&app.core, &token)?.is_none() {
        app.core.catch_up().await?;
    }
    name_of(&app.core, &token)?.map(JsonBody).ok_or_else(wrong_token)
}

/// Blocks.
fn infos(core: &Core) -> Result<Vec<NodeTokenInfo>, ApiError> {
    let mut infos = Vec::new();
    for UnusedToken { record, terms, expires_time_ms } in core.join_tokens().all()? {
        let admits = match &terms {
            None => Admits::Unknown,
            Some(terms) if terms.client_only => Admits::Client,
            Some(_) => Admits::Any,
        };
        infos.push(NodeTokenInfo {
            parent: core.accounts().token_parent(&record.id)?,
            id: record.id,
            user: record.created_by,
            subcluster: record.subcluster.to_string(),
            node: terms.and_then(|terms| terms.node),
            admits,
            expires: rfc3339(expires_time_ms),
            pool: None,
            ended: false,
        });
    }
    for pool in core.pools().all() {
        for token in &pool.tokens {
            let date_ms = token.date_if_valid(core.now());
            infos.push(NodeTokenInfo {
                id: token.id.clone(),
                user: token.created_by.clone(),
                subcluster: pool.terms.subcluster.to_string(),
                node: None,
                admits: Admits::Client,
                expires: rfc3339(date_ms.unwrap_or(token.expires_time_ms)),
                parent: None,
                pool: Some(pool.api()),
                ended: date_ms.is_none(),
            });
        }
    }
    Ok(infos)
}
