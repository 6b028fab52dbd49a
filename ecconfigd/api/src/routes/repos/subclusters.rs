//! Operations on whole repositories, and on the leadership.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::{CopyRepo, PinRequest, Problem, RepoInfo};
use ecconfigd_replica::entry::{BadName, Head, NodeName, RepoName};
use ecconfigd_replica::repositories::RequestKey;
use http::{HeaderMap, StatusCode};
use utoipa_axum::router::OpenApiRouter;

use super::commits::idempotency_key;
use super::read::with_revision;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for CopyRepo {}
impl Payload for PinRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(freeze))
        .routes(routes!(thaw))
        .routes(routes!(copy))
        .routes(routes!(delete))
        .routes(routes!(pin))
        .routes(routes!(unpin))
}

/// Freezes a repository: it accepts no commits, and nodes keep the revision that they have. Other
/// repositories are unaffected. Idempotent.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/freeze", tag = "subclusters", operation_id = "freezeRepo",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 200, description = "Frozen", body = RepoInfo),
))]
async fn freeze(State(app): State<Arc<App>>, caller: Caller, Path(repo): Path<RepoName>) -> Result<Response, ApiError> {
    set_frozen(&app, &caller, &repo, true).await
}

/// Thaws a repository. Idempotent.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/thaw", tag = "subclusters", operation_id = "thawRepo",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 200, description = "Thawed", body = RepoInfo),
))]
async fn thaw(State(app): State<Arc<App>>, caller: Caller, Path(repo): Path<RepoName>) -> Result<Response, ApiError> {
    set_frozen(&app, &caller, &repo, false).await
}

async fn set_frozen(app: &App, caller: &Caller, repo: &RepoName, frozen: bool) -> Result<Response, ApiError> {
    authorize(caller, Action::ManageRepo(repo))?;
    let head = app.core.subclusters().set_frozen(&caller.actor(), repo, frozen).await?;
    Ok(info(repo, head, frozen, StatusCode::OK))
}

/// Copies another repository onto this one: with its whole history, which creates it, or its newest tree as
/// one revision.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/copy", tag = "subclusters", operation_id = "copyRepo", params(
    ("repo" = String, Path, description = "The repository that becomes the copy"),
    ("Idempotency-Key" = Option<String>, Header, description = "A request that is repeated with the same key copies once"),
), request_body = CopyRepo, responses(
    (status = 201, description = "Copied", body = RepoInfo),
    (status = 409, description = "The repository exists already, so it cannot get another history", body = Problem,
        content_type = "application/problem+json"),
))]
async fn copy(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(to): Path<RepoName>,
    headers: HeaderMap,
    Json(request): Json<CopyRepo>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::ManageRepo(&to))?;
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    let from: RepoName = request.from.parse().map_err(|error: BadName| invalid(error.to_string()))?;
    if from == to {
        return Err(invalid(format!("{to} cannot be copied onto itself")));
    }
    if from.is_global() || to.is_global() {
        return Err(invalid("global is no subcluster: it can be neither side of a copy".into()));
    }
    ec_daemon::identity::check_subcluster_name(to.as_str()).map_err(|error| invalid(error.to_string()))?;
    let what = if request.with_history { "copy with history" } else { "copy" };
    let key = idempotency_key(&headers)?.map(|key| RequestKey::new(&key, &[what, from.as_str(), to.as_str()]));
    let author = caller.author(app.cluster());
    let head = if request.with_history {
        app.core.subclusters().copy_with_history(&caller.actor(), &from, &to, &author, key).await?
    } else {
        app.core.subclusters().copy_tip(&caller.actor(), &from, &to, &author, key).await?
    };
    Ok(info(&to, head, false, StatusCode::CREATED))
}

/// Deletes a subcluster that has no nodes, with its repository and its whole history.
#[utoipa::path(delete, path = "/api/v1/repos/{repo}", tag = "subclusters", operation_id = "deleteRepo",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 204, description = "Deleted"),
))]
async fn delete(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ManageRepo(&repo))?;
    app.core.subclusters().delete(&caller.actor(), &repo).await?;
    tracing::info!(by = caller.name(), %repo, "a subcluster was deleted");
    Ok(StatusCode::NO_CONTENT)
}

fn info(repo: &RepoName, head: Head, frozen: bool, status: StatusCode) -> Response {
    let (name, commit) = (repo.to_string(), head.commit.to_string());
    let body = JsonBody(RepoInfo { name, revision: head.revision, commit, frozen });
    with_revision(head, (status, body).into_response())
}

/// Pins the leadership to a node, for as long as that node is healthy. An existing pin to another node is
/// kept: 409.
#[utoipa::path(post, path = "/api/v1/cluster/pin", tag = "subclusters", operation_id = "pinLeader",
    request_body = PinRequest, responses(
    (status = 204, description = "Pinned"),
    (status = 409, description = "Pinned to another node", body = Problem, content_type = "application/problem+json"),
))]
async fn pin(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<PinRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::PinLeader)?;
    app.core.members().pin_leader(&caller.actor(), &node(&request)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes the pin of the leadership to a node.
#[utoipa::path(post, path = "/api/v1/cluster/unpin", tag = "subclusters", operation_id = "unpinLeader",
    request_body = PinRequest, responses(
    (status = 204, description = "Unpinned"),
    (status = 404, description = "Not pinned to this node", body = Problem, content_type = "application/problem+json"),
))]
async fn unpin(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<PinRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::PinLeader)?;
    app.core.members().unpin_leader(&caller.actor(), &node(&request)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn node(request: &PinRequest) -> Result<NodeName, ApiError> {
    request.node.parse().map_err(|error: BadName| ApiError::new(Code::Invalid, error.to_string()))
}
