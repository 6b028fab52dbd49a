//! The sources of repositories: who deploys, and which commit runs.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::source::{SourceRequest, SourceStatus};
use ecconfigd_replica::entry::RepoName;
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

pub(crate) const URL_MAX_BYTES: usize = 500;

impl Payload for SourceRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list_sources)).routes(routes!(set_source, unset_source))
}

/// Says which commit of its source each repository runs, and what differs from it.
///
/// Lists the repositories that were deployed or have a source, of those that the caller may read entirely.
#[utoipa::path(get, path = "/api/v1/sources", tag = "sources", operation_id = "listSources", responses(
    (status = 200, description = "The repositories by name", body = Vec<SourceStatus>),
))]
async fn list_sources(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<SourceStatus>>, ApiError> {
    let mut repos: Vec<RepoName> = app.core.repos().all().into_iter().map(|(name, _)| name).collect();
    repos.retain(|repo| caller.reads_all(repo));
    let _permit = app.permits.readers.acquire().await?;
    Ok(JsonBody(app.core.sources().statuses(repos).await?))
}

/// Makes one account the only writer of a repository.
#[utoipa::path(put, path = "/api/v1/repos/{repo}/source", tag = "sources", operation_id = "setSource",
    params(("repo" = String, Path, description = "The repository")), request_body = SourceRequest, responses(
    (status = 204, description = "Set"),
))]
async fn set_source(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(SourceRequest { account, url }): Json<SourceRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::SetSource(&repo))?;
    if let Some(why) = url.as_deref().and_then(url_error) {
        return Err(ApiError::new(Code::Invalid, why));
    }
    app.core.catch_up().await?;
    app.core.repos().get(&repo)?;
    if app.core.accounts().permissions(&account, None)?.is_none() {
        return Err(ApiError::not_found(format!("no such user: {account}")));
    }
    if !app.core.sources().can_deploy(&account, &repo)? {
        let error = ApiError::new(Code::NotPossible, format!("{account} could not deploy to {repo}"));
        return Err(error.hint("it has to be a committer of that repository who may read all of it"));
    }
    app.core.sources().set(&caller.actor(), &repo, account, url).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Opens a repository to all committers again, and ends its comparison with the source until the next deployment.
#[utoipa::path(delete, path = "/api/v1/repos/{repo}/source", tag = "sources", operation_id = "unsetSource",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 204, description = "Unset"),
))]
async fn unset_source(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::SetSource(&repo))?;
    app.core.sources().unset(&caller.actor(), &repo).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The message does not repeat the URL, because that may have a token.
fn url_error(url: &str) -> Option<String> {
    if !(1..=URL_MAX_BYTES).contains(&url.len()) || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Some(format!("the URL must have 1 to {URL_MAX_BYTES} printable ASCII characters, and no blank"));
    }
    let (scheme, rest) = url.split_once("://")?;
    let (login, _) = rest.split('/').next()?.rsplit_once('@')?;
    let may_be_secret = scheme != "ssh" || login.contains(':');
    may_be_secret.then(|| "the URL must have no login: all readers see it, and the servers never use it".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_with_a_login_is_refused() {
        for good in ["https://git.example/ops/a@b", "git@git.example:ops/conf.git", "ssh://git@git.example/conf"] {
            assert_eq!(url_error(good), None, "{good}");
        }
        for bad in ["https://token@git.example/conf", "ssh://me:secret@git.example", "", "https://a b"] {
            assert!(url_error(bad).is_some(), "{bad}");
        }
    }
}
