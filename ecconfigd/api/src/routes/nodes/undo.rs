//! Taking changes back, and keeping them: reverts, stops, aborts, confirmations, and what a node asks before it accepts one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use config_documents::schema::rollout_policy;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::{AbortRequest, Aborted, ConfirmResponse, Problem, Reach, RetryRequest, Revert, Stop};
use ecconfigd_replica::entry::{NodeName, RepoName};
use http::StatusCode;
use serde::Deserialize;
use tokio::net::TcpStream;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{self, Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// For a connection to another member. A dropped packet is sent again after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Payload for AbortRequest {}
impl Payload for RetryRequest {}
impl Payload for ChangesRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(reverts))
        .routes(routes!(stops))
        .routes(routes!(changes))
        .routes(routes!(abort))
        .routes(routes!(retry))
        .routes(routes!(skip_holds))
        .routes(routes!(confirm_own))
        .routes(routes!(reach))
}

/// Selects revisions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Range {
    /// Only revisions after this one.
    #[serde(default, deserialize_with = "extract::number")]
    pub(super) after: Option<u64>,
    /// Only revisions up to this one.
    #[serde(default, deserialize_with = "extract::number")]
    pub(super) upto: Option<u64>,
}

/// Lists the revisions that take earlier ones back, among the newest 10,000 of a range.
///
/// A revision is a revert if its message says so, and its tree shows it.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/reverts", tag = "nodes", operation_id = "listReverts",
    params(("repo" = String, Path, description = "The repository"), Range), responses(
    (status = 200, description = "The reverts, oldest first", body = Vec<Revert>),
))]
async fn reverts(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(range): Query<Range>,
) -> Result<JsonBody<Vec<Revert>>, ApiError> {
    authorize(&caller, Action::Read(&repo))?;
    let known = app.core.repos().get_or_catch_up(&repo).await?.head.revision;
    if range.upto.is_some_and(|upto| upto > known) {
        app.core.catch_up().await?;
    }
    let newest = app.core.repos().head(&repo)?.revision;
    let range = (range.after.unwrap_or(0), range.upto.unwrap_or(newest).min(newest));
    let core = app.core.clone();
    app.blocking(move || Ok(JsonBody(core.rollouts().reverts(&repo, range)?))).await
}

/// Lists the stops of a subcluster: the services that are pinned to earlier revisions.
///
/// For `global`, those of all subclusters that hold one of its revisions back.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/stops", tag = "nodes", operation_id = "listStops",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 200, description = "The stops, oldest first", body = Vec<Stop>),
))]
async fn stops(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
) -> Result<JsonBody<Vec<Stop>>, ApiError> {
    authorize(&caller, Action::Read(&repo))?;
    app.core.repos().get_or_catch_up(&repo).await?;
    let shared = Arc::clone(&app);
    let read = move || {
        let reads_reports = |name: &RepoName| super::rollouts::authorize_reports(&shared, &caller, name, None).is_ok();
        let mut stops = shared.core.rollouts().stops(reads_reports)?;
        stops.retain(|stop| {
            stop.subcluster == repo.as_str() || stop.commits.iter().any(|commit| commit.repo == repo.as_str())
        });
        for stop in &mut stops {
            super::rollouts::show_stop(&shared, &caller, stop);
            if !stop.subcluster.parse().is_ok_and(|name| authorize(&caller, Action::Read(&name)).is_ok()) {
                super::rollouts::hide_services(stop);
            }
        }
        Ok(JsonBody(stops))
    };
    app.blocking(read).await
}

/// Says which commits change which services of a node. Its agent asks after a service has failed.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/changes", tag = "nodes", operation_id = "listNodeChanges",
    params(("node" = String, Path, description = "The node")), request_body = ChangesRequest, responses(
    (status = 200, description = "The commits", body = NodeChanges),
))]
async fn changes(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(request): Json<ChangesRequest>,
) -> Result<JsonBody<NodeChanges>, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    // A server that lags would not know the revisions.
    app.core.catch_up().await?;
    let record = app.core.nodes().get(&node)?;
    let core = app.core.clone();
    app.blocking(move || Ok(JsonBody(core.effects().node_changes(&record, &request)?))).await
}

/// Pins the services of a revision that waits for its confirmation, or has not passed all rings.
///
/// Commits that change the same services are pinned with it. The rest of its rollout goes on.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/abort", tag = "nodes", operation_id = "abortRevision",
    params(("repo" = String, Path, description = "The repository")), request_body = AbortRequest, responses(
    (status = 200, description = "What is pinned", body = Aborted),
    (status = 409, description = "There is nothing to abort, or several things", body = Problem, content_type = "application/problem+json"),
))]
async fn abort(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(request): Json<AbortRequest>,
) -> Result<JsonBody<Aborted>, ApiError> {
    if let Err(refusal) = authorize(&caller, Action::WritePath(&repo, rollout_policy::FILE.as_bytes())) {
        // An account that may keep an unconfirmed revision may also decide against it.
        let is_committer = authorize(&caller, Action::Commit(&repo)).is_ok();
        let Some(revision) = request.revision.filter(|_| is_committer) else { return Err(refusal) };
        let (core, actor, repo) = (app.core.clone(), caller.actor(), repo.clone());
        if !app.blocking(move || Ok(core.rollouts().may_abort(&actor, &repo, revision))).await? {
            return Err(refusal);
        }
    }
    app.core.repos().get_or_catch_up(&repo).await?;
    let aborted = app.core.rollouts().abort(&caller.actor(), &repo, request.revision, caller.name()).await?;
    let aborted = aborted.ok_or_else(|| match request.revision {
        Some(revision) => {
            let message = format!("revision {revision} of {repo} waits neither for rings nor for a confirmation");
            let hint =
                format!("`eccfg revert --commit {revision} --repo {repo}` undoes a revision that all nodes have");
            ApiError::new(Code::NotPossible, message).hint(hint)
        }
        None => ApiError::new(Code::NotPossible, format!("no rollout of {repo} is running"))
            .hint("`eccfg rollout` shows the newest revision"),
    })?;
    let revisions = aborted.into_iter().map(|(repo, revisions)| (repo.to_string(), revisions)).collect();
    Ok(JsonBody(Aborted { revisions }))
}

/// Rolls pinned commits out again.
///
/// It takes the permissions that these commits took.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/retry", tag = "nodes", operation_id = "retryRollout",
    params(("repo" = String, Path, description = "The repository")), request_body = RetryRequest, responses(
    (status = 200, description = "What the next rollout brings", body = Aborted),
    (status = 409, description = "Nothing is pinned", body = Problem, content_type = "application/problem+json"),
))]
async fn retry(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(request): Json<RetryRequest>,
) -> Result<JsonBody<Aborted>, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    app.core.repos().get_or_catch_up(&repo).await?;
    let message = match &request.service {
        Some(service) => format!("{} is not pinned in {repo}", ec_wire::text::printable(service)),
        None => format!("nothing is pinned in {repo}"),
    };
    let Some(revisions) = app.core.rollouts().retry(&caller.actor(), &repo, request).await? else {
        return Err(ApiError::new(Code::NotPossible, message).hint("`eccfg rollout` shows what is pinned"));
    };
    let mut retried = Aborted::default();
    for (repo, revision) in revisions {
        retried.revisions.entry(repo.to_string()).or_default().push(revision);
    }
    Ok(JsonBody(retried))
}

/// Ends the holds of the running rollouts that bring a revision.
///
/// It needs the permission that `promote` needs. Each ring still has to become healthy.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/rollouts/{revision}/skip-holds", tag = "nodes", operation_id = "skipHolds",
    params(
        ("repo" = String, Path, description = "The repository"),
        ("revision" = u64, Path, description = "The revision"),
    ), responses(
    (status = 204, description = "Done, or no running rollout brings the revision"),
))]
async fn skip_holds(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, revision)): Path<(RepoName, u64)>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::Control(&repo, rollout_policy::FILE.as_bytes()))?;
    app.core.repos().get_or_catch_up(&repo).await?;
    app.core.rollouts().skip_holds(&caller.actor(), &repo, revision).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Confirms the caller's own commit in whichever repository.
///
/// It takes the permissions that the commit took.
#[utoipa::path(post, path = "/api/v1/confirm", tag = "commits", operation_id = "confirmOwn", responses(
    (status = 200, description = "Confirmed", body = ConfirmResponse),
    (status = 409, description = "No commit of the caller waits, or several do", body = Problem, content_type = "application/problem+json"),
))]
async fn confirm_own(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<ConfirmResponse>, ApiError> {
    let may_commit = |repo: &RepoName| authorize(&caller, Action::Commit(repo)).is_ok();
    let repos: BTreeSet<RepoName> =
        app.core.repos().all().into_iter().map(|(name, _)| name).filter(may_commit).collect();
    if repos.is_empty() {
        return Err(ApiError::new(Code::Forbidden, format!("{} may not commit to any repository", caller.name())));
    }
    let confirmed = app.core.rollouts().confirm_among(&caller.actor(), repos).await?.ok_or_else(|| {
        ApiError::new(Code::NotPossible, "no commit waits for a confirmation")
            .hint("it was confirmed, or its time is over: see `eccfg rollout`")
    })?;
    app.core.sources().check_confirmed(confirmed.revisions.keys().cloned().collect()).await;
    Ok(JsonBody(ConfirmResponse {
        revisions: confirmed.revisions.into_iter().map(|(repo, revision)| (repo.to_string(), revision)).collect(),
    }))
}

/// Says whether this server can open a new connection to the member that asks.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/reach", tag = "nodes", operation_id = "reachMember",
    params(("node" = String, Path, description = "The member")), responses(
    (status = 200, description = "The result", body = Reach),
))]
async fn reach(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<JsonBody<Reach>, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    // Only the address that Raft connects to anyway.
    let address =
        app.core.group().members.into_iter().find(|member| member.node == node.as_str()).map(|member| member.address);
    let address = address.ok_or_else(|| ApiError::not_found(format!("{node} is no server")))?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    Ok(JsonBody(Reach { reached: matches!(connected, Ok(Ok(_))) }))
}
