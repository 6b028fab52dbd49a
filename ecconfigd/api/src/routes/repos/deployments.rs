//! Deployments: the job of a git host commits the tree of one of its commits, or asks what that would do.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::source::{DeployRequest, DeploymentPreview, MAX_ANCESTORS, SourceStatus};
use ec_wire::sync::blocking;
use ec_wire::text::{names, printable_with};
use ec_wire::units::HumanDuration;
use ec_wire::{ChangeEffect, CommitResponse, Mistake, Problem, RepoChanges};
use ecconfigd_replica::commit::{
    CommitRequest, Deployment, DeploymentExtension, Purpose, RepoChange, TriedDeployment, TriedTrees,
};
use ecconfigd_replica::entry::{BadName, RepoName};
use http::{HeaderMap, StatusCode};
use repos::Oid;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::commits::{deliver, idempotency_key, repo_change, response};
use super::effect::{Trees, compare};
use super::read::with_revision;
use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query};
use crate::limits::Limits;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Of the title, the author and the directory. Further characters are left out.
pub(crate) const TEXT_MAX_CHARS: usize = 500;

const GLOBAL_IS_MISPLACED: &str = "only the dry run of a subcluster takes the field `global`";

impl Payload for DeployRequest {
    fn limit_bytes(limits: &Limits) -> usize {
        limits.commit_bytes
    }
}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(deploy)).routes(routes!(preview_deployment)).routes(routes!(check_deployment))
}

/// How a deployment is delivered.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeployQuery {
    /// Pin the deployment unless it is confirmed within this time, such as `10m`.
    #[param(value_type = Option<String>)]
    confirm: Option<HumanDuration>,
}

/// Commits the tree of a commit of the source, with what the cluster owns. Nothing is merged.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/deployments", tag = "sources", operation_id = "deploy", params(
    ("repo" = String, Path, description = "The repository"),
    DeployQuery,
    ("Idempotency-Key" = Option<String>, Header, description = "A request that is repeated with the same key commits once"),
), request_body = DeployRequest, responses(
    (status = 201, description = "Committed", body = CommitResponse),
    (status = 200, description = "The repository has that tree already, and this is its head", body = CommitResponse),
    (status = 409, description = "The commit is late: it is older than the deployed one", body = Problem,
        content_type = "application/problem+json"),
    (status = 422, description = "It is refused: `findings` has the reasons", body = Problem,
        content_type = "application/problem+json"),
))]
async fn deploy(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(query): Query<DeployQuery>,
    headers: HeaderMap,
    Json(request): Json<DeployRequest>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    authorize(&caller, Action::Read(&repo))?;
    if request.global.is_some() {
        return Err(invalid(GLOBAL_IS_MISPLACED.to_owned()));
    }
    let source = request.commit.clone();
    let mut request = commit_request(&app, &caller, &repo, request).await?;
    request.idempotency_key = idempotency_key(&headers)?;
    // The job of the deployment before may have ended before its nodes were healthy.
    app.core.sources().check(&repo).await?;
    let answer = deliver(&app, &caller, request, query.confirm).await;
    let answer = answer.inspect_err(|error| record_refusal(&app, &caller, &repo, &source, error))?;
    let committed =
        answer.repos.get(&repo).ok_or_else(|| ApiError::internal_text("a commit without its repository"))?;
    let status = if committed.changed { StatusCode::CREATED } else { StatusCode::OK };
    let body = response(&repo, *committed, &answer.notes);
    Ok(with_revision(committed.head, (status, JsonBody(body)).into_response()))
}

/// Says what a deployment would do, and commits nothing. Nothing runs on a node.
///
/// The caller needs only the permission to read the repository and `global`. To preview a tree of `global`, also as the
/// field `global`, it has to read all repositories.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/deployments/dry-run", tag = "sources",
    operation_id = "previewDeployment", params(("repo" = String, Path, description = "The repository")),
    request_body = DeployRequest, responses(
    (status = 200, description = "What the deployment would do", body = DeploymentPreview),
))]
async fn preview_deployment(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(mut request): Json<DeployRequest>,
) -> Result<JsonBody<DeploymentPreview>, ApiError> {
    authorize_preview(&app, &caller, &repo)?;
    let global = match request.global.take() {
        Some(_) if repo.is_global() => return Err(invalid(GLOBAL_IS_MISPLACED.to_owned())),
        Some(tree) => {
            authorize_preview(&app, &caller, &RepoName::global())?;
            Some(decoded(RepoName::global(), tree).await?)
        }
        None => None,
    };
    let request = commit_request(&app, &caller, &repo, request).await?;
    let permit = app.permits.readers.acquire().await?;
    let tried = app.core.sources().dry_run(&caller.actor(), request, global).await?;
    drop(permit);
    let shared = app.clone();
    app.blocking(move || preview(&shared, &caller, &repo, tried)).await.map(JsonBody)
}

/// Says whether the nodes run the newest deployment. If they do, that is recorded for the `after` of later ones.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/deployments/check", tag = "sources",
    operation_id = "checkDeployment", params(("repo" = String, Path, description = "The repository")), responses(
    (status = 200, description = "The repository and its nodes", body = SourceStatus),
))]
async fn check_deployment(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
) -> Result<JsonBody<SourceStatus>, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    authorize(&caller, Action::Read(&repo))?;
    let status = app.core.sources().check(&repo).await?;
    status.map(JsonBody).ok_or_else(|| ApiError::not_found(format!("{repo} has no source")))
}

/// A request without the permission is recorded like any other.
fn record_refusal(app: &App, caller: &Caller, repo: &RepoName, source: &str, error: &ApiError) {
    if matches!(error.code(), Code::Refused | Code::NotPossible) {
        let why = format!("source {source}: {:.1000}", error.problem().detail);
        app.events.denied(&caller.actor().record(), "deploy", repo.to_string(), why);
    }
}

/// The gate and the plans may quote any file of the nodes that get the repository.
fn authorize_preview(app: &App, caller: &Caller, repo: &RepoName) -> Result<(), ApiError> {
    if !matches!(caller.principal, Principal::User { .. }) {
        return Err(ApiError::new(Code::Forbidden, "a node may not preview deployments").hint("log in as a user"));
    }
    authorize(caller, Action::Read(repo))?;
    for (other, _) in app.core.repos().all() {
        if repo.is_global() || other.is_global() {
            authorize(caller, Action::Read(&other))?;
        }
    }
    Ok(())
}

/// Validates a request, and brings the records up to date that its `after` is judged by.
async fn commit_request(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    request: DeployRequest,
) -> Result<CommitRequest, ApiError> {
    app.core.catch_up().await?;
    let deployment = deployment(&request)?;
    if let Some(earlier) = &deployment.after {
        authorize(caller, Action::Read(earlier))?;
        app.core.sources().check(earlier).await?;
    }
    let change = decoded(repo.clone(), RepoChanges { base: request.base, changes: request.changes }).await?;
    // The message only distinguishes requests with the same idempotency key.
    let direct = CommitRequest::new(caller.author(app.cluster()), request.commit, [(repo.clone(), change)].into());
    Ok(CommitRequest { purpose: Purpose::Deployment(Box::new(deployment)), ..direct })
}

async fn decoded(repo: RepoName, tree: RepoChanges) -> Result<RepoChange, ApiError> {
    let part = (repo, (tree.base, tree.changes));
    let (_, change) = blocking(move || repo_change(part)).await.map_err(|error| ApiError::internal(&error))??;
    Ok(change)
}

fn deployment(request: &DeployRequest) -> Result<Deployment, ApiError> {
    if request.ancestors.len() > MAX_ANCESTORS || request.reverts.len() > MAX_ANCESTORS + 1 {
        return Err(invalid(format!("a deployment names at most {MAX_ANCESTORS} ancestors")));
    }
    let after = request.after.as_deref().map(str::parse::<RepoName>).transpose();
    let title = one_line(&request.title);
    Ok(Deployment {
        commit: commit_id(&request.commit)?,
        title: if title.is_empty() { "(no title)".to_owned() } else { title },
        author_name: one_line(&request.author_name),
        author_email: one_line(&request.author_email),
        directory: one_line(&request.directory),
        ancestors: request.ancestors.iter().map(String::as_str).map(commit_id).collect::<Result<_, _>>()?,
        reverts: request.reverts.iter().map(String::as_str).map(commit_id).collect::<Result<_, _>>()?,
        is_shallow: request.shallow,
        after: after.map_err(|error: BadName| invalid(error.to_string()))?,
        retries: request.retry,
        is_forced: request.force,
        extension: DeploymentExtension { committed_s: request.committed_s, allows_absent: request.allow_absent },
    })
}

fn commit_id(text: &str) -> Result<Oid, ApiError> {
    text.parse().map_err(|_| invalid(format!("{text:.80} is not the id of a commit: 40 hexadecimal digits")))
}

fn one_line(text: &str) -> String {
    printable_with(text, ' ').trim().chars().take(TEXT_MAX_CHARS).collect()
}

fn invalid(message: String) -> ApiError {
    ApiError::new(Code::Invalid, message)
}

/// Blocks.
fn preview(app: &App, caller: &Caller, repo: &RepoName, tried: TriedDeployment) -> Result<DeploymentPreview, ApiError> {
    let TriedDeployment { changes, mistakes, notes, trees, global_trees } = tried;
    let mut preview = DeploymentPreview { mistakes, notes, ..DeploymentPreview::default() };
    for change in changes {
        let list = match (change.old, change.new) {
            (None, _) => &mut preview.added,
            (_, None) => &mut preview.deleted,
            _ => &mut preview.modified,
        };
        list.push(change.path.to_string());
    }
    if let Some(trees) = &trees {
        let effect = compare(app, caller, repo, compared(trees), global_trees.as_ref().map(compared))?;
        preview.mistakes.extend(refusals_of_nodes(repo, &effect));
        preview.effect = Some(effect);
    }
    Ok(preview)
}

/// The gate accepts some trees that nodes refuse. A deployment fails with those too.
fn refusals_of_nodes(repo: &RepoName, effect: &ChangeEffect) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for group in &effect.groups {
        let nodes: Vec<&str> = group.nodes.iter().map(String::as_str).collect();
        for problem in &group.problems {
            let message = format!("{} would refuse it: {problem}", names(&nodes));
            mistakes.push(Mistake {
                repo: repo.to_string(),
                file: String::new(),
                line: 0,
                column: 0,
                message,
                hint: None,
            });
        }
    }
    mistakes
}

fn compared(tried: &TriedTrees) -> Trees<'_> {
    Trees { reader: &tried.draft, before: tried.present, after: tried.deployed, is_revert: tried.is_revert }
}
