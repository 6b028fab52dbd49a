//! Whom nodes trust, and the rotation of the CA.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_daemon::identity::Trusted;
use ec_wire::authority::{CaRotation, FinishRotationRequest, ProgramTrust, RotationStep, Trust, X_PROGRAMS};
use ecconfigd_replica::entry::NodeName;
use ecconfigd_replica::state::View;
use http::{HeaderMap, StatusCode, header};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Authentication, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for FinishRotationRequest {}

pub(in crate::routes) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(trust)).routes(routes!(rotation, begin)).routes(routes!(finish))
}

/// Returns the CAs that the calling node has to trust, and the machines that it has to refuse.
#[utoipa::path(get, path = "/api/v1/trust", tag = "trust", operation_id = "getTrust", responses(
    (status = 200, description = "Whom to trust", body = Trust),
    (status = 304, description = "`If-None-Match` is the tag of the present answer, and the certificate is not due"),
))]
async fn trust(State(app): State<Arc<App>>, caller: Caller, headers: HeaderMap) -> Result<Response, ApiError> {
    authorize(&caller, Action::Renew)?;
    if let Some((node, programs)) = reported_programs(&caller, &headers) {
        app.record_programs(&node, &programs).await;
    }
    let known = headers.get(header::IF_NONE_MATCH).and_then(|tag| tag.to_str().ok());
    let present = trust_of(&app, &caller);
    if !present.renew && known == Some(Trusted::of(&present).tag().as_str()) {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    // A server that lags would make the node trust a CA again that has ended.
    app.core.catch_up().await?;
    let present = trust_of(&app, &caller);
    Ok(([(header::ETAG, Trusted::of(&present).tag())], JsonBody(present)).into_response())
}

fn reported_programs(caller: &Caller, headers: &HeaderMap) -> Option<(NodeName, Vec<ProgramTrust>)> {
    let Authentication::Certificate { peer } = &caller.authentication else { return None };
    let programs = serde_json::from_slice(headers.get(X_PROGRAMS)?.as_bytes()).ok()?;
    Some((peer.node.parse().ok()?, programs))
}

fn trust_of(app: &App, caller: &Caller) -> Trust {
    let renew = match &caller.authentication {
        // A server renews the certificate that it shares with its agent, because only it knows all of its names.
        Authentication::Certificate { peer } if !caller.is_server() => app.core.authority().view().needs_new_key(peer),
        _ => false,
    };
    Trust { renew, ..app.trust() }
}

/// Returns how far the rotation of the CA has come.
#[utoipa::path(get, path = "/api/v1/ca/rotation", tag = "trust", operation_id = "getCaRotation", responses(
    (status = 200, description = "The rotation; its step is `idle` if none runs", body = CaRotation),
))]
async fn rotation(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<CaRotation>, ApiError> {
    authorize(&caller, Action::RotateCa)?;
    app.core.catch_up().await?;
    Ok(JsonBody(describe(&app, app.core.authority().view()).await?))
}

/// Begins to replace the CA and the key of the secrets, unless a rotation is running.
#[utoipa::path(post, path = "/api/v1/ca/rotation", tag = "trust", operation_id = "beginCaRotation", responses(
    (status = 200, description = "The running rotation", body = CaRotation),
))]
async fn begin(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<CaRotation>, ApiError> {
    authorize(&caller, Action::RotateCa)?;
    app.core.authority().begin(&caller.actor()).await?;
    Ok(JsonBody(describe(&app, app.core.authority().view()).await?))
}

/// Ends the old CA. Nodes that lack the new one have to enrol again.
#[utoipa::path(post, path = "/api/v1/ca/rotation/finish", tag = "trust", operation_id = "finishCaRotation",
    request_body = FinishRotationRequest, responses(
    (status = 200, description = "The finished rotation; `lacking` are the nodes that were cut off", body = CaRotation),
))]
async fn finish(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<FinishRotationRequest>,
) -> Result<JsonBody<CaRotation>, ApiError> {
    authorize(&caller, Action::RotateCa)?;
    app.core.catch_up().await?;
    let view = app.core.authority().view();
    let Some(rotation) = view.rotation() else {
        return Err(ApiError::new(Code::NotPossible, "no rotation of the CA is running"));
    };
    let before = describe(&app, view.clone()).await?;
    if !before.obstacles.is_empty() {
        let message = format!("the old CA cannot end yet: {}", before.obstacles.join("; "));
        return Err(ApiError::new(Code::NotPossible, message).hint("start the machines that lack the new CA"));
    }
    let unexpected = before.lacking.iter().filter(|node| !request.cut_off.contains(node));
    let unexpected: Vec<&str> = unexpected.map(String::as_str).collect();
    if !unexpected.is_empty() {
        return Err(ApiError::new(Code::NotPossible, format!("this would cut off {}", unexpected.join(", "))));
    }
    let cut_off = before.lacking.iter().filter_map(|node| node.parse().ok()).collect();
    app.core.authority().finish(&caller.actor(), rotation, cut_off).await?;
    let behind = describe(&app, app.core.authority().view()).await?.behind;
    Ok(JsonBody(CaRotation { step: RotationStep::Finished, ca_pem: rotation.next.pem.clone(), behind, ..before }))
}

async fn describe(app: &Arc<App>, view: Arc<View>) -> Result<CaRotation, ApiError> {
    let shared = app.clone();
    app.blocking(move || shared.rotation(&view)).await
}
