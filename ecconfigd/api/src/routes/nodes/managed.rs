//! What the agent of a new or managed node asks before it installs services.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ecconfigd_replica::entry::{Head, NodeName, RepoName};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for ClearanceRequest {}
impl Payload for FirstFacts {}

pub(in crate::routes) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(clearance)).routes(routes!(service_names)).routes(routes!(first_facts))
}

/// Lists the files that `control` has to accept before a managed node uses its services. Changes nothing.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/clearance", tag = "nodes", operation_id = "getClearance",
    params(("node" = String, Path, description = "The node")), request_body = ClearanceRequest, responses(
    (status = 200, description = "The files", body = Clearance),
))]
async fn clearance(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(request): Json<ClearanceRequest>,
) -> Result<JsonBody<Clearance>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    // A server that lags would not know who has changed the files.
    app.core.catch_up().await?;
    let mut heads = BTreeMap::new();
    for repo in [app.core.nodes().get(&node)?.subcluster.clone(), RepoName::global()] {
        authorize(&caller, Action::Read(&repo))?;
        if let Some(head) = request.repos.get(repo.as_str()) {
            let commit = head.commit.parse().ok().filter(|commit| app.core.epochs().has_commit(&repo, *commit));
            let commit = commit.ok_or_else(|| ApiError::new(Code::Invalid, format!("{repo} has no such commit")))?;
            heads.insert(repo, Head { revision: head.revision, commit });
        }
    }
    let core = app.core.clone();
    Ok(JsonBody(app.blocking(move || Ok(core.clearance(&node, heads, &request.systems)?)).await?))
}

/// Names the services that a node has reported last. A machine that replaces it learns from them what it lacks.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/services", tag = "nodes", operation_id = "listServiceNames",
    params(("node" = String, Path, description = "The node")), responses(
    (status = 200, description = "The names", body = Vec<String>),
))]
async fn service_names(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<JsonBody<Vec<String>>, ApiError> {
    authorize(&caller, Action::ReadReports(&node))?;
    // A replaced server may still be reading the log.
    app.core.catch_up().await?;
    app.core.nodes().get(&node)?;
    Ok(JsonBody(app.core.reported_services(&node)))
}

/// Commits a node's own `facts.toml`, once for each enrolment.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/facts", tag = "nodes", operation_id = "commitFirstFacts",
    params(("node" = String, Path, description = "The node")), request_body = FirstFacts, responses(
    (status = 200, description = "Whether that has made a revision", body = bool, content_type = "application/json"),
))]
async fn first_facts(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(facts): Json<FirstFacts>,
) -> Result<JsonBody<bool>, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    Ok(JsonBody(app.core.commit_first_facts(&caller.actor(), &node, facts.text).await?))
}
