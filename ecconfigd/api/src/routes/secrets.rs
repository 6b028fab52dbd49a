//! Secrets. Accounts store, list and destroy versions. Only a node's certificate fetches a value.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use config_documents::secrets::{name_error, path_of, version_error};
use ec_wire::units::HumanSize;
use ec_wire::{HeldSecret, LostSecretsRequest, NodeRole, Problem, SecretBytes, SecretFetch, SecretInfo, SecretVersion};
use ecconfigd_replica::entry::{GrantRecord, Limits, NodeName, RepoName, Role, SecretId};
use http::{HeaderValue, StatusCode, header};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for SecretBytes {}
impl Payload for LostSecretsRequest {}
impl Payload for SecretFetch {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(store))
        .routes(routes!(destroy))
        .routes(routes!(approve))
        .routes(routes!(fetch))
        .routes(routes!(lost))
}

/// Lists the secrets of the repositories that the caller may read as a whole, without their values.
#[utoipa::path(get, path = "/api/v1/secrets", tag = "secrets", operation_id = "listSecrets", responses(
    (status = 200, description = "The secrets", body = Vec<SecretInfo>),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<SecretInfo>>, ApiError> {
    let core = app.core.clone();
    let is_readable = move |repo: &RepoName| authorize(&caller, Action::Read(repo)).is_ok();
    app.blocking(move || Ok(core.secrets().with_uses(is_readable)?)).await.map(JsonBody)
}

/// Stores a new version of a secret. It takes effect when a commit names it in `.secrets/{secret}.ref.toml`. Only
/// voters answer this.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/secrets/{secret}", tag = "secrets", operation_id = "storeSecret", params(
    ("repo" = String, Path, description = "The repository"),
    ("secret" = String, Path, description = "The name of the secret"),
), request_body = SecretBytes, responses(
    (status = 201, description = "The new version", body = SecretVersion),
))]
async fn store(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, name)): Path<(RepoName, String)>,
    Json(request): Json<SecretBytes>,
) -> Result<Response, ApiError> {
    refuse(name_error(&name))?;
    authorize_setting(&caller, &repo, &name)?;
    refuse(request.0.is_empty().then(|| "the value is empty".to_owned()))?;
    let limit = HumanSize::from_bytes(app.limits.current().secret_bytes);
    if request.0.len() as u64 > limit.bytes() {
        let error = ApiError::new(Code::TooLarge, format!("the value of {name} has more than {limit}"));
        return Err(error.hint("secret_size under [limits] in ecconfigd.toml sets that limit"));
    }
    let record = app.core.secrets().store(&caller.actor(), repo, name, request).await?;
    Ok((StatusCode::CREATED, JsonBody(record.api(false))).into_response())
}

/// Destroys the value of a version.
#[utoipa::path(delete, path = "/api/v1/repos/{repo}/secrets/{secret}/{version}", tag = "secrets",
    operation_id = "destroySecret", params(
    ("repo" = String, Path, description = "The repository"),
    ("secret" = String, Path, description = "The name of the secret"),
    ("version" = String, Path, description = "The version"),
), responses(
    (status = 204, description = "Destroyed"),
    (status = 409, description = "`main`, a target or a pin uses it", body = Problem,
        content_type = "application/problem+json"),
))]
async fn destroy(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, name, version)): Path<(RepoName, String, String)>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::GrantSecrets(&repo))?;
    if let Some(why) = name_error(&name).or_else(|| version_error(&version)) {
        return Err(ApiError::not_found(why));
    }
    app.core.secrets().destroy(&caller.actor(), SecretId { repo, name, version }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lets a node fetch secrets although its token was not bound to its name. It holds until the name is enrolled again.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/approve", tag = "secrets", operation_id = "approveNode", params(
    ("node" = String, Path, description = "The node"),
), responses(
    (status = 204, description = "Approved"),
))]
async fn approve(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    app.core.secrets().approve(&caller.actor(), &node).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns a value to the node itself, if its target uses that version and the grant allows it. Only voters answer this.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/secret", tag = "secrets", operation_id = "fetchSecret", params(
    ("node" = String, Path, description = "The calling node"),
), request_body = SecretFetch, responses(
    (status = 200, description = "The value", body = SecretBytes),
))]
async fn fetch(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(request): Json<SecretFetch>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::FetchSecret(&node))?;
    refuse(name_error(&request.name))?;
    refuse(request.from.parse::<repos::RepoPath>().err().map(|error| format!("from: {error}")))?;
    let is_client = matches!(caller.principal, Principal::Node { role: NodeRole::Client, .. });
    let value = app.core.secrets().fetch(&caller.actor(), node, is_client, request).await?;
    Ok(([(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))], JsonBody(value)).into_response())
}

/// Returns those of a node's values that a restore has lost. The servers do not have such a version, and the node's
/// target has no value for its secret that was set since the restore.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/lost-secrets", tag = "secrets", operation_id = "findLostSecrets", params(
    ("node" = String, Path, description = "The calling node"),
), request_body = LostSecretsRequest, responses(
    (status = 200, description = "The lost versions", body = Vec<HeldSecret>),
))]
async fn lost(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(LostSecretsRequest { held }): Json<LostSecretsRequest>,
) -> Result<JsonBody<Vec<HeldSecret>>, ApiError> {
    authorize(&caller, Action::FetchSecret(&node))?;
    refuse(held.iter().find_map(|secret| name_error(&secret.name).or_else(|| version_error(&secret.version))))?;
    Ok(JsonBody(app.core.secrets().lost(node, held).await?))
}

/// The limit of a token that may only set new values of these secrets, each given as `REPO:NAME`. Everything else about
/// a secret needs `control` over more than its file.
pub(super) fn token_limit(caller: &Caller, secrets: &[String]) -> Result<GrantRecord, ApiError> {
    let mut paths = Vec::new();
    for secret in secrets {
        let parts = secret.split_once(':').and_then(|(repo, name)| Some((repo.parse::<RepoName>().ok()?, name)));
        let (repo, name) = parts.ok_or_else(|| ApiError::new(Code::Invalid, "a secret is named as REPO:NAME"))?;
        refuse(name_error(name))?;
        authorize_setting(caller, &repo, name)?;
        paths.push(format!("{repo}:{}", path_of(name)));
    }
    Ok(GrantRecord { role: Role::Committer, limits: Limits { read: paths.clone(), paths, control: true } })
}

/// Setting a value needs `control` over the file of its secret.
fn authorize_setting(caller: &Caller, repo: &RepoName, name: &str) -> Result<(), ApiError> {
    authorize(caller, Action::Control(repo, path_of(name).as_bytes())).map_err(|refusal| {
        let detail = format!("{} may not set the secret {name} of {repo}", caller.name());
        ApiError::from_problem(Problem { detail, ..refusal.problem().clone() })
    })
}

fn refuse(mistake: Option<String>) -> Result<(), ApiError> {
    mistake.map_or(Ok(()), |why| Err(ApiError::new(Code::Invalid, why)))
}
