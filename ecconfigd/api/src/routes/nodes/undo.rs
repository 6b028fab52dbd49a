//! Taking changes back, and keeping them: reverts, aborts, confirmations, and what a node asks before it accepts one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use config_documents::schema::rollout_policy;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::redo::OwnRevert;
use ec_wire::{AbortRequest, Aborted, ConfirmedCommit, Problem, Reach, Revert, Stop};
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
impl Payload for ChangesRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(reverts))
        .routes(routes!(stops))
        .routes(routes!(own_reverts))
        .routes(routes!(changes))
        .routes(routes!(abort))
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

/// Lists what the cluster has reverted since a user's commit last reached all nodes.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/stops", tag = "nodes", operation_id = "listStops",
    params(("repo" = String, Path, description = "The repository")), responses(
    (status = 200, description = "The revisions with their reasons, oldest first", body = Vec<Stop>),
))]
async fn stops(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
) -> Result<JsonBody<Vec<Stop>>, ApiError> {
    authorize(&caller, Action::Read(&repo))?;
    app.core.repos().get_or_catch_up(&repo).await?;
    let core = app.core.clone();
    let reads_reports =
        core.nodes().all().iter().all(|node| authorize(&caller, Action::ReadReports(&node.name)).is_ok());
    let read = move || {
        let mut stops = Vec::new();
        for stop in core.rollouts().stops(&repo)? {
            stops.push(if reads_reports { core.rollouts().with_whole_reason(&repo, stop)? } else { stop });
        }
        Ok(JsonBody(stops))
    };
    app.blocking(read).await
}

/// Lists the caller's revisions that the cluster has reverted since the caller's last commit, in the last seven days.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/own-reverts", tag = "nodes", operation_id = "listOwnReverts",
    params(("repo" = String, Path, description = "The repository"), Range), responses(
    (status = 200, description = "The revisions, oldest first", body = Vec<OwnRevert>),
))]
async fn own_reverts(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(range): Query<Range>,
) -> Result<JsonBody<Vec<OwnRevert>>, ApiError> {
    super::rollouts::authorize_following(&caller, &repo)?;
    let newest = app.core.repos().get_or_catch_up(&repo).await?.head.revision;
    let upto = range.upto.unwrap_or(newest).min(newest);
    let author = caller.author(app.cluster());
    let core = app.core.clone();
    let read = move || {
        let mut reverts = core.rollouts().own_reverts(&repo, &author, upto)?;
        reverts.retain(|revert| Some(revert.revision) > range.after);
        // Two accounts can have the same name and address.
        for revert in &mut reverts {
            revert.paths.retain(|path| authorize(&caller, Action::ReadPath(&repo, path.as_bytes())).is_ok());
        }
        Ok(JsonBody(reverts))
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
    app.blocking(move || Ok(JsonBody(core.node_changes(&record, &request)?))).await
}

/// Has the cluster revert a revision that waits for its confirmation, or has not passed all rings.
///
/// Other revisions of the same rollout begin again in the first ring.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/abort", tag = "nodes", operation_id = "abortRevision",
    params(("repo" = String, Path, description = "The repository")), request_body = AbortRequest, responses(
    (status = 200, description = "What is reverted", body = Aborted),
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
        if !app.blocking(move || Ok(core.rollouts().may_confirm(&actor, &repo, revision))).await? {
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

/// Ends the holds of the running rollouts that bring a revert.
///
/// It needs the permission that `promote` needs. Each ring still has to become healthy.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/rollouts/{revision}/skip-holds", tag = "nodes", operation_id = "skipHolds",
    params(
        ("repo" = String, Path, description = "The repository"),
        ("revision" = u64, Path, description = "The revision of the revert"),
    ), responses(
    (status = 204, description = "Done, or no running rollout brings the revision"),
    (status = 409, description = "The rollout brings more than reverts", body = Problem, content_type = "application/problem+json"),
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

/// Confirms the caller's own commit in whichever repository, or else the only one that waits.
///
/// It takes the permissions that the commit took.
#[utoipa::path(post, path = "/api/v1/confirm", tag = "commits", operation_id = "confirmOwn", responses(
    (status = 200, description = "Confirmed", body = ConfirmedCommit),
    (status = 409, description = "No commit waits, or several do", body = Problem, content_type = "application/problem+json"),
))]
async fn confirm_own(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<ConfirmedCommit>, ApiError> {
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
    Ok(JsonBody(ConfirmedCommit {
        revisions: confirmed.revisions.into_iter().map(|(repo, revision)| (repo.to_string(), revision)).collect(),
        to_come: confirmed.to_come.iter().map(ToString::to_string).collect(),
        author: (confirmed.user != caller.name()).then_some(confirmed.author),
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
