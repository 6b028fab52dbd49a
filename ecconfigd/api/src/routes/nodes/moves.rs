//! Moves a node to another subcluster.
//!
//! The node needs no token for that. Its certificate stays valid, and [`super::authority`] asks it to renew that for
//! the new subcluster.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::moves::{MoveRequest, MovedNode};
use ecconfigd_replica::entry::{BadName, NodeName, RepoName};
use ecconfigd_replica::verdict::evidence::AGENT;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::moved;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for MoveRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(move_node))
}

/// Moves a node to another subcluster, and changes its entry in `global/cluster.toml`. Idempotent. Needs cluster
/// version 4.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/move", tag = "nodes", operation_id = "moveNode", params(
    ("node" = String, Path, description = "The node"),
), request_body = MoveRequest, responses(
    (status = 200, description = "Moved", body = MovedNode),
))]
async fn move_node(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(request): Json<MoveRequest>,
) -> Result<JsonBody<MovedNode>, ApiError> {
    authorize(&caller, Action::MoveNode)?;
    app.core.catch_up().await?;
    let to = destination(&app, &request.subcluster)?;
    let from = app.core.nodes().get(&node)?.subcluster.clone();
    let (core, name) = (app.core.clone(), node.clone());
    let reports = app.blocking(move || Ok(core.reports().of_node(&name)?)).await?;
    let note = app.entries.move_node(&app.core, &caller.actor(), caller.address, &node, &to).await?;
    // An agent that is switched off, or too old to ask about its history, would not say that it is left behind.
    if from != to && reports.iter().any(|report| report.program == AGENT) {
        moved::record(&app.core, &node, AGENT, from.as_str()).await;
    }
    tracing::info!(by = caller.name(), %node, %from, %to, "a node was moved");
    Ok(JsonBody(MovedNode { node: node.to_string(), from: from.to_string(), to: to.to_string(), note }))
}

fn destination(app: &App, name: &str) -> Result<RepoName, ApiError> {
    let subcluster: RepoName =
        name.parse().map_err(|error: BadName| ApiError::new(Code::Invalid, error.to_string()))?;
    if subcluster.is_global() {
        return Err(ApiError::new(Code::Invalid, "global is no subcluster: a node belongs to one of the others"));
    }
    if app.core.repos().head(&subcluster)?.revision == 0 {
        return Err(ApiError::new(Code::NotPossible, format!("{subcluster} has no commit yet")));
    }
    // The node would keep the files of its former subcluster.
    if app.core.repos().get(&subcluster)?.frozen {
        return Err(ApiError::new(Code::NotPossible, format!("{subcluster} is frozen")));
    }
    Ok(subcluster)
}
