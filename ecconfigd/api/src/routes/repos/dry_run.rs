//! Dry runs: what a commit would do. For editors, which ask while their user types.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::{CommitRequest, DryRun};
use ecconfigd_replica::commit;
use ecconfigd_replica::entry::{NodeName, RepoName};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::commits::repo_change;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(dry_run))
}

/// Options of a dry run.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DryRunQuery {
    /// Also return the first changed file as this node would get it.
    #[param(value_type = Option<String>)]
    node: Option<NodeName>,
    /// Show moved files as renames in the patch, with what changed in them.
    #[serde(default)]
    renames: bool,
}

/// Says what a commit would do, and commits nothing: its difference, conflicts, and what the gate finds.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/dry-run", tag = "commits", operation_id = "dryRun", params(
    ("repo" = String, Path, description = "The repository"), DryRunQuery,
), request_body = CommitRequest, responses(
    (status = 200, description = "What the commit would do", body = DryRun),
))]
async fn dry_run(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(query): Query<DryRunQuery>,
    Json(request): Json<CommitRequest>,
) -> Result<JsonBody<DryRun>, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    app.core.repos().get(&repo)?;
    let operation = format!("dry-run {repo}");
    let author = caller.author(app.cluster());
    let repos = [repo_change((repo, (request.base, request.changes)))?].into();
    let request = commit::CommitRequest::new(author, request.message, repos);
    let _permit = app.permits.readers.acquire().await?;
    let (result, denial) = app.core.dry_run(&caller.actor(), request, query.node, query.renames).await?;
    if let Some(why) = denial {
        app.events.denied(&caller.actor().record(), "request", operation, why);
    }
    Ok(JsonBody(result))
}
