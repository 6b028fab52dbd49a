//! Whether the cluster still has what a client has followed, and the command for a new epoch.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::continuity::{FollowedTarget, NewEpoch, RevisionContinuity, TargetContinuity};
use ecconfigd_replica::entry::{Head, NodeName, RepoName};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::{forgotten, moved};
use crate::extract::{self, Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for FollowedTarget {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(begin_epoch)).routes(routes!(of_target)).routes(routes!(of_revision))
}

/// Begins a new epoch, so that nodes follow servers which went back in time. Pauses rollouts and confirmations.
#[utoipa::path(post, path = "/api/v1/epochs", tag = "operations", operation_id = "beginEpoch", responses(
    (status = 200, description = "The epoch", body = NewEpoch),
))]
async fn begin_epoch(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<NewEpoch>, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    let core = app.core.clone();
    let after = app.blocking(move || Ok(forgotten::newest_epoch(&core)?)).await?;
    Ok(JsonBody(app.core.epochs().begin(&caller.actor(), after).await?))
}

/// Compares the last target of a node's program with the cluster's history. A difference becomes a finding.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/continuity", tag = "nodes", operation_id = "compareTarget",
    params(("node" = String, Path, description = "The node")), request_body = FollowedTarget, responses(
    (status = 200, description = "The result", body = TargetContinuity),
))]
async fn of_target(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(followed): Json<FollowedTarget>,
) -> Result<JsonBody<TargetContinuity>, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    // Serials of different subclusters say nothing about each other. A program keeps what it runs after this error.
    if moved::is_left_behind(&app.core, &node, &followed.program, &Vec::from_iter(followed.repos.keys())).await? {
        let message = format!("{node} was moved to another subcluster, and this program has to start anew there");
        return Err(ApiError::new(Code::Invalid, message).hint("install the present release, and restart it"));
    }
    let mut heads = BTreeMap::new();
    for repo in [app.core.nodes().get(&node)?.subcluster.clone(), RepoName::global()] {
        if let Some(head) = followed.repos.get(repo.as_str()) {
            heads.insert(repo, Head { revision: head.revision, commit: commit_id(&head.commit)? });
        }
    }
    let found = app.core.epochs().compare_target(&node, &followed, &heads).await?;
    // A program that has to wait asks again, and one that may go on does not depend on a write.
    if let Err(error) = forgotten::record(&app.core, &node, &followed, &found).await {
        tracing::warn!(%node, %error, "the diagnosis does not know yet what a node has followed");
    }
    Ok(JsonBody(found))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Seen {
    /// The last revision that the client has handled. Default: 0.
    #[serde(default, deserialize_with = "extract::number")]
    revision: Option<u64>,
    /// The epoch that it is from. Default: 0.
    #[serde(default, deserialize_with = "extract::number")]
    epoch: Option<u64>,
    /// Its full commit id.
    commit: Option<String>,
    /// Its time, in milliseconds since 1970. If it is lost, the client continues before all later revisions.
    #[serde(default, deserialize_with = "extract::number")]
    time_ms: Option<u64>,
}

/// Says whether a restore has taken back a revision, and where a watch continues.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/continuity", tag = "watch", operation_id = "compareRevision",
    params(("repo" = String, Path, description = "The repository"), Seen), responses(
    (status = 200, description = "The result", body = RevisionContinuity),
))]
async fn of_revision(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(seen): Query<Seen>,
) -> Result<JsonBody<RevisionContinuity>, ApiError> {
    authorize(&caller, Action::ReadSome(&repo))?;
    let commit = seen.commit.as_deref().map(commit_id).transpose()?;
    let (revision, epoch) = (seen.revision.unwrap_or(0), seen.epoch.unwrap_or(0));
    let found = app.core.epochs().compare_revision(&repo, revision, epoch, commit, seen.time_ms);
    Ok(JsonBody(found.await?))
}

fn commit_id(text: &str) -> Result<repos::Oid, ApiError> {
    text.parse().map_err(|_| ApiError::new(Code::Invalid, "a commit id has 40 hex digits"))
}
