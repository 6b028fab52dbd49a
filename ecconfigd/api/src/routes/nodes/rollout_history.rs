//! The outcomes of many revisions at once. It reads no reports, so it is quick with any number of nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use cluster_api::{Problem, RolloutSummary};
use ecconfigd_replica::entry::RepoName;
use utoipa_axum::router::OpenApiRouter;

use super::undo::Range;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::routes;

const MAX_REVISIONS: usize = 100;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list))
}

/// Lists how far each revision has come, for the newest 100 of a range.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/rollouts", tag = "nodes", operation_id = "listRollouts",
    params(("repo" = String, Path, description = "The repository"), Range), responses(
    (status = 200, description = "The revisions, newest first", body = Vec<RolloutSummary>),
    (status = "default", description = "A problem", body = Problem, content_type = "application/problem+json"),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(range): Query<Range>,
) -> Result<Json<Vec<RolloutSummary>>, ApiError> {
    authorize(&caller, Action::Read(&repo))?;
    let newest = app.core.repos().get_or_catch_up(&repo).await?.head.revision;
    let revisions = range.after.unwrap_or(0).saturating_add(1)..=range.upto.unwrap_or(newest).min(newest);
    // A reason quotes the output of a node, which may quote any file.
    let sees_reasons =
        app.core.nodes().all().iter().all(|node| authorize(&caller, Action::ReadReports(&node.name)).is_ok());
    let core = app.core.clone();
    app.blocking(move || {
        let mut summaries = Vec::new();
        for revision in revisions.rev().take(MAX_REVISIONS) {
            let mut subclusters: Vec<_> = core.rollouts().stages(&repo, revision)?.into_values().collect();
            for stage in &mut subclusters {
                stage.rings.clear();
                stage.reason = stage.reason.take().filter(|_| sees_reasons);
            }
            let unconfirmed = core.rollouts().confirm_within(&repo, revision).is_some();
            summaries.push(RolloutSummary { revision, subclusters, unconfirmed });
        }
        Ok(Json(summaries))
    })
    .await
}
