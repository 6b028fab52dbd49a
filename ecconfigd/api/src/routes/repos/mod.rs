//! Repositories: list, create, heads and refs.

pub(super) mod commits;
pub(super) mod committers;
pub(super) mod deployments;
pub(super) mod dry_run;
pub(super) mod effect;
pub(super) mod files;
pub(super) mod git;
pub(super) mod history;
pub(super) mod last_commits;
mod push_options;
pub(super) mod read;
pub(super) mod search;
pub(super) mod sources;
pub(super) mod subclusters;
pub(super) mod trials;
pub(super) mod visible;
pub(super) mod watch;

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::{CreateRepo, Head, Problem, RefInfo, RepoInfo};
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::first_files;
use ecconfigd_replica::repositories::RequestKey;
use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::repos::commits::idempotency_key;
use super::repos::read::with_revision;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query, revision_number};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for CreateRepo {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list, create)).routes(routes!(head)).routes(routes!(refs))
}

/// How new this server's state must be.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MinRevision {
    /// Wait until this server has at least this revision; 503 when that takes too long.
    #[serde(default, deserialize_with = "revision_number")]
    pub(crate) min_revision: Option<u64>,
}

/// Lists the repositories that the caller may read.
#[utoipa::path(get, path = "/api/v1/repos", tag = "repositories", operation_id = "listRepos", responses(
    (status = 200, description = "The repositories by name", body = Vec<RepoInfo>),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> JsonBody<Vec<RepoInfo>> {
    let repos = app.core.repos().all();
    let readable = repos.into_iter().filter(|(name, _)| authorize(&caller, Action::ReadSome(name)).is_ok());
    let infos = readable.map(|(name, record)| RepoInfo {
        name: name.to_string(),
        revision: record.head.revision,
        commit: record.head.commit.to_string(),
        frozen: record.frozen,
    });
    JsonBody(infos.collect())
}

/// Creates a repository, from the packaged templates or `empty`. Its name is the name of a new subcluster.
#[utoipa::path(post, path = "/api/v1/repos", tag = "repositories", operation_id = "createRepo", params(
    ("Idempotency-Key" = Option<String>, Header, description = "A request that is repeated with the same key creates once"),
), request_body = CreateRepo, responses(
    (status = 201, description = "Created, at revision 1, or 0 if it is empty", body = RepoInfo),
    (status = 409, description = "It exists already", body = Problem, content_type = "application/problem+json"),
))]
async fn create(
    State(app): State<Arc<App>>,
    caller: Caller,
    headers: HeaderMap,
    Json(request): Json<CreateRepo>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::CreateRepo)?;
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    let name: RepoName =
        request.name.parse().map_err(|error: ecconfigd_replica::entry::BadName| invalid(error.to_string()))?;
    ec_daemon::identity::check_subcluster_name(name.as_str()).map_err(|error| invalid(error.to_string()))?;
    let author = caller.author(app.cluster());
    let key = idempotency_key(&headers)?.map(|key| RequestKey::new(&key, &["create", name.as_str()]));
    let head = if request.empty {
        app.core.subclusters().create_empty(&caller.actor(), &name).await?
    } else {
        let files = first_files::subcluster_with_rules();
        app.core.subclusters().create(&caller.actor(), &name, &author, files, key).await?
    };
    let info =
        RepoInfo { name: name.to_string(), revision: head.revision, commit: head.commit.to_string(), frozen: false };
    let location = format!("/api/v1/repos/{name}/head");
    let body = (StatusCode::CREATED, [(header::LOCATION, location)], JsonBody(info)).into_response();
    Ok(with_revision(head, body))
}

/// Returns the revision and commit of `main`. With `Cache-Control: no-cache`, the server first tries to catch up with
/// the leader. With `Prefer: handling=strict`, it returns 503 if it cannot.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/head", tag = "repositories", operation_id = "getHead",
    params(("repo" = String, Path, description = "The repository"), MinRevision), responses(
    (status = 200, description = "Revision and commit", body = Head,
        headers(("X-Revision" = u64, description = "The revision"))),
))]
async fn head(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(min): Query<MinRevision>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    app.authorize_read(&caller, &repo, min.min_revision).await?;
    if headers.get("prefer").is_some_and(|value| value == "handling=strict") {
        app.core.quorum().ensure_connected()?;
        app.core.catch_up().await?;
    } else if headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-cache") {
        // Without a leader, the commit that follows says what is wrong.
        drop(app.core.catch_up().await);
    }
    let head = app.core.repos().head(&repo)?;
    Ok(with_revision(head, JsonBody(Head::from(head))))
}

/// Lists the refs that the caller may see, with the objects that they point to.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/refs", tag = "repositories", operation_id = "getRefs",
    params(("repo" = String, Path, description = "The repository"), MinRevision), responses(
    (status = 200, description = "The refs by name", body = Vec<RefInfo>,
        headers(("X-Revision" = u64, description = "The revision of main"))),
))]
async fn refs(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(min): Query<MinRevision>,
) -> Result<Response, ApiError> {
    app.authorize_read(&caller, &repo, min.min_revision).await?;
    let head = app.core.repos().head(&repo)?;
    let refs = app.visible_refs(&caller, &repo).await?;
    let infos = refs.iter().map(|(name, id)| RefInfo { name: name.to_string(), id: id.to_string() });
    Ok(with_revision(head, JsonBody(infos.collect::<Vec<_>>())))
}
