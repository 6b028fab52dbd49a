//! JSON commits to one repository, or atomically to several.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ec_wire::text::printable_with;
use ec_wire::units::HumanDuration;
use ec_wire::{
    ChangeRequest, CommitRequest, CommitResponse, Mistake, MultiCommitRequest, MultiCommitResponse, Problem,
    RepoChanges, RevisionSpec,
};
use ecconfigd_replica::commit;
use ecconfigd_replica::commit::{CommitAnswer, Committed, Purpose, RepoChange};
use ecconfigd_replica::entry::RepoName;
use http::{HeaderMap, StatusCode};
use repos::{Content, Mode, RepoPath, TreeChange};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::read::with_revision;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query, work_on};
use crate::limits::Limits;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

pub(crate) const MESSAGE_MAX_BYTES: usize = 64 << 10;
pub(crate) const REPOS_MAX: usize = 64;
pub(crate) const REASON_MAX_CHARS: usize = 500;

impl Payload for CommitRequest {
    fn limit_bytes(limits: &Limits) -> usize {
        limits.commit_bytes
    }
}

impl Payload for MultiCommitRequest {
    fn limit_bytes(limits: &Limits) -> usize {
        limits.commit_bytes
    }
}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(commit_one)).routes(routes!(commit_several))
}

/// How a commit is delivered.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Delivery {
    /// Pin the commit unless it is confirmed within this time, such as `10m`.
    #[param(value_type = Option<String>)]
    confirm: Option<HumanDuration>,
    /// Commit although the repository has a source. The value is the reason, for the audit log.
    emergency: Option<String>,
}

/// Commits to one repository. Concurrent changes since the base are merged unless they overlap.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/commits", tag = "commits", operation_id = "commit", params(
    ("repo" = String, Path, description = "The repository"),
    Delivery,
    ("Idempotency-Key" = Option<String>, Header, description = "A request that is repeated with the same key commits once"),
), request_body = CommitRequest, responses(
    (status = 201, description = "Committed", body = CommitResponse, headers(("X-Revision" = u64, description = "The new revision"))),
    (status = 200, description = "The changes made no difference: nothing was committed, this is the head", body = CommitResponse),
    (status = 409, description = "The same paths were changed since the base: `paths`", body = Problem,
        content_type = "application/problem+json"),
    (status = 422, description = "The gate refuses: `findings` is a list of `{file, line, message}`", body = Problem,
        content_type = "application/problem+json"),
))]
async fn commit_one(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(delivery): Query<Delivery>,
    headers: HeaderMap,
    Json(request): Json<CommitRequest>,
) -> Result<Response, ApiError> {
    let repos = [(repo.clone(), (request.base, request.changes))].into();
    let result = commit(&app, &caller, &headers, &delivery, request.message, repos).await?;
    let committed =
        result.repos.get(&repo).ok_or_else(|| ApiError::internal_text("a commit without its repository"))?;
    let status = if committed.changed { StatusCode::CREATED } else { StatusCode::OK };
    let body = response(&repo, *committed, &result.notes);
    Ok(with_revision(committed.head, (status, JsonBody(body)).into_response()))
}

/// Commits to several repositories atomically.
#[utoipa::path(post, path = "/api/v1/commits", tag = "commits", operation_id = "commitSeveral", params(
    Delivery,
    ("Idempotency-Key" = Option<String>, Header, description = "A request that is repeated with the same key commits once"),
), request_body = MultiCommitRequest, responses(
    (status = 201, description = "Committed", body = MultiCommitResponse),
    (status = 200, description = "The changes made no difference anywhere", body = MultiCommitResponse),
    (status = 409, description = "The same paths were changed since a base: `paths`", body = Problem,
        content_type = "application/problem+json"),
    (status = 422, description = "The gate refuses: `findings` is a list of `{repo, file, line, message}`", body = Problem,
        content_type = "application/problem+json"),
))]
async fn commit_several(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(delivery): Query<Delivery>,
    headers: HeaderMap,
    Json(request): Json<MultiCommitRequest>,
) -> Result<Response, ApiError> {
    let repos = changes_of(request.repos)?;
    let result = commit(&app, &caller, &headers, &delivery, request.message, repos).await?;
    let changed = result.repos.values().any(|committed| committed.changed);
    let status = if changed { StatusCode::CREATED } else { StatusCode::OK };
    let of_repo =
        |(name, committed): (&RepoName, &Committed)| (name.to_string(), response(name, *committed, &result.notes));
    let repos = result.repos.iter().map(of_repo).collect();
    Ok((status, JsonBody(MultiCommitResponse { repos })).into_response())
}

async fn commit(
    app: &App,
    caller: &Caller,
    headers: &HeaderMap,
    delivery: &Delivery,
    message: String,
    repos: BTreeMap<RepoName, Changes>,
) -> Result<CommitAnswer, ApiError> {
    let key = idempotency_key(headers)?;
    let mut request = commit_request(app, caller, message, repos).await?;
    request.idempotency_key = key;
    if let Some(reason) = &delivery.emergency {
        let reason = checked_reason(reason)?;
        request.message = format!("{}\n\nEmergency: {reason}\n", request.message.trim_end());
        request.purpose = Purpose::Emergency { reason };
    }
    deliver(app, caller, request, delivery.confirm).await
}

/// Commits. With `confirm`, the cluster pins the commit unless it is confirmed within that time.
pub(super) async fn deliver(
    app: &App,
    caller: &Caller,
    request: commit::CommitRequest,
    confirm: Option<HumanDuration>,
) -> Result<CommitAnswer, ApiError> {
    let mut answer = match confirm {
        Some(within) => app.core.rollouts().commit_until_confirmed(&caller.actor(), request, within.get()).await?,
        None => app.core.commit(&caller.actor(), request).await?,
    };
    for (repo, committed) in answer.repos.iter().filter(|(_, committed)| committed.changed) {
        for note in hand_edit_notes(app, caller, repo, committed.head.revision).await {
            if answer.notes.iter().all(|known| known.message != note.message) {
                answer.notes.push(note);
            }
        }
    }
    Ok(answer)
}

/// Warns of the edits by hand that keep a new revision from nodes. The commit is durable, so a failure only costs the notes.
pub(crate) async fn hand_edit_notes(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    revision: u64,
) -> Vec<ec_wire::Mistake> {
    if !app.core.effects().knows_hand_edits() {
        return Vec::new();
    }
    let core = app.core.clone();
    let caller = caller.clone();
    let repo = repo.clone();
    let find = move || {
        let is_visible = |node: &_| authorize(&caller, Action::ReadReports(node)).is_ok();
        Ok(core.effects().hand_edits(&repo, revision, is_visible)?)
    };
    app.blocking(find).await.unwrap_or_default()
}

/// The parts of a request by valid names.
pub(crate) fn changes_of(repos: BTreeMap<String, RepoChanges>) -> Result<BTreeMap<RepoName, Changes>, ApiError> {
    let invalid = |message: String| ApiError::new(Code::Invalid, message);
    if !(1..=REPOS_MAX).contains(&repos.len()) {
        return Err(invalid(format!("a commit must name 1 to {REPOS_MAX} repositories")));
    }
    let part = |(name, part): (String, RepoChanges)| {
        let name: RepoName =
            name.parse().map_err(|error: ecconfigd_replica::entry::BadName| invalid(error.to_string()))?;
        Ok((name, (part.base, part.changes)))
    };
    repos.into_iter().map(part).collect()
}

/// Checks a request and the permission to commit to its repositories. The Committer checks that for each path.
pub(crate) async fn commit_request(
    app: &App,
    caller: &Caller,
    message: String,
    repos: BTreeMap<RepoName, Changes>,
) -> Result<commit::CommitRequest, ApiError> {
    for repo in repos.keys() {
        authorize(caller, Action::Commit(repo))?;
    }
    let bytes = repos.values().flat_map(|(_, changes)| changes).map(size).sum();
    Ok(commit::CommitRequest {
        author: caller.author(app.cluster()),
        message: checked_message(message)?,
        idempotency_key: None,
        repos: work_on(bytes, move || repos.into_iter().map(repo_change).collect::<Result<_, _>>()).await??,
        purpose: Purpose::Direct,
    })
}

/// Approximate size of a change, which decides whether it is decoded on a blocking thread.
fn size(change: &ChangeRequest) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    change.path.len() + text(&change.content) + text(&change.content_base64)
}

pub(crate) type Changes = (RevisionSpec, Vec<ChangeRequest>);

pub(crate) fn repo_change((repo, (base, changes)): (RepoName, Changes)) -> Result<(RepoName, RepoChange), ApiError> {
    let changes = changes.into_iter().map(tree_change).collect::<Result<_, _>>()?;
    Ok((repo, RepoChange { base, changes }))
}

/// `notes` may be about several repositories.
pub(super) fn response(repo: &RepoName, committed: Committed, notes: &[Mistake]) -> CommitResponse {
    CommitResponse {
        revision: committed.head.revision,
        commit: committed.head.commit.to_string(),
        unchanged: !committed.changed,
        notes: notes.iter().filter(|note| note.repo == repo.as_str()).cloned().collect(),
    }
}

fn checked_message(message: String) -> Result<String, ApiError> {
    let invalid = |message: &str| Err(ApiError::new(Code::Invalid, message));
    if message.trim().is_empty() {
        return invalid("the message is empty");
    }
    if message.len() > MESSAGE_MAX_BYTES || message.contains('\0') {
        return invalid("the message is longer than 64 KiB or has a NUL in it");
    }
    Ok(message)
}

fn checked_reason(reason: &str) -> Result<String, ApiError> {
    let reason = printable_with(reason, ' ').trim().to_owned();
    if reason.is_empty() || reason.chars().count() > REASON_MAX_CHARS {
        return Err(ApiError::bad_request(format!(
            "the reason of an emergency has 1 to {REASON_MAX_CHARS} characters"
        )));
    }
    Ok(reason)
}

pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get(ec_wire::IDEMPOTENCY_KEY) else { return Ok(None) };
    let text = value.to_str().ok().filter(|text| (1..=256).contains(&text.len()));
    let text = text.ok_or_else(|| ApiError::bad_request("an Idempotency-Key has 1 to 256 printable characters"))?;
    Ok(Some(text.to_owned()))
}

/// Validates one change of a request, which must have exactly one of the six forms.
fn tree_change(mut change: ChangeRequest) -> Result<TreeChange, ApiError> {
    let path = checked_path(&change.path)?;
    let content = change.content.take();
    let invalid = |message: &str| Err(ApiError::new(Code::Invalid, format!("{}: {message}", change.path)));
    let mode = match change.mode.as_deref() {
        None => None,
        Some("100644") => Some(Mode::File),
        Some("100755") => Some(Mode::Exec),
        Some("120000") => Some(Mode::Symlink),
        Some(_) => return invalid("the mode must be 100644, 100755 or 120000"),
    };
    let put = |data: Vec<u8>| TreeChange::Put { path: path.clone(), mode, content: Content::Bytes(data.into()) };
    if let Some(blob) = change.blob.take() {
        if content.is_some() || change.content_base64.is_some() || change.delete || change.rename_to.is_some() {
            return invalid("blob goes with no other content");
        }
        let Ok(id) = blob.parse() else { return invalid("blob must be the id of a blob in hex") };
        return Ok(TreeChange::Put { path, mode, content: Content::Blob(id) });
    }
    match (content, &change.content_base64, change.delete, &change.rename_to) {
        (Some(text), None, false, None) => Ok(put(text.into_bytes())),
        (None, Some(text), false, None) => match STANDARD.decode(text) {
            Ok(data) => Ok(put(data)),
            Err(_) => invalid("content_base64 is not standard base64"),
        },
        (None, None, true, None) if mode.is_none() => Ok(TreeChange::Delete { path }),
        (None, None, false, Some(to)) if mode.is_none() => Ok(TreeChange::Rename { from: path, to: checked_path(to)? }),
        (None, None, false, None) => match mode {
            Some(mode @ (Mode::File | Mode::Exec)) => Ok(TreeChange::Chmod { path, mode }),
            _ => invalid("nothing to change: content, content_base64, blob, delete, rename_to or mode is needed"),
        },
        _ => invalid(
            "exactly one of content, content_base64, delete and rename_to is needed; mode goes with content only",
        ),
    }
}

fn checked_path(text: &str) -> Result<RepoPath, ApiError> {
    text.parse().map_err(|error: repos::PathError| ApiError::new(Code::Invalid, error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn change(json: &str) -> Result<TreeChange, ApiError> {
        tree_change(serde_json::from_str(json).unwrap())
    }

    #[test]
    fn every_form_of_change_is_accepted() {
        assert!(matches!(change(r#"{"path":"a","content":"x"}"#), Ok(TreeChange::Put { mode: None, .. })));
        assert!(matches!(
            change(r#"{"path":"a","content_base64":"eA==","mode":"100755"}"#),
            Ok(TreeChange::Put { mode: Some(Mode::Exec), .. })
        ));
        let blob = format!(r#"{{"path":"a","blob":"{}"}}"#, "1".repeat(40));
        assert!(matches!(change(&blob), Ok(TreeChange::Put { content: Content::Blob(_), .. })));
        assert!(matches!(change(r#"{"path":"a","delete":true}"#), Ok(TreeChange::Delete { .. })));
        assert!(matches!(change(r#"{"path":"a","rename_to":"b"}"#), Ok(TreeChange::Rename { .. })));
        assert!(matches!(change(r#"{"path":"a","mode":"100755"}"#), Ok(TreeChange::Chmod { .. })));
    }

    #[test]
    fn ambiguous_and_unsafe_changes_are_refused() {
        for bad in [
            r#"{"path":"a"}"#,
            r#"{"path":"a","content":"x","delete":true}"#,
            r#"{"path":"a","content":"x","content_base64":"eA=="}"#,
            r#"{"path":"a","delete":true,"mode":"100644"}"#,
            r#"{"path":"a","blob":"main"}"#,
            r#"{"path":"a","blob":"1111111111111111111111111111111111111111","content":"x"}"#,
            r#"{"path":"a","content":"x","mode":"40000"}"#,
            r#"{"path":"a","mode":"120000"}"#,
            r#"{"path":"a","content_base64":"!"}"#,
            r#"{"path":"../a","content":"x"}"#,
            r#"{"path":".git/config","content":"x"}"#,
            r#"{"path":"a","rename_to":"/etc/passwd"}"#,
        ] {
            assert_eq!(change(bad).unwrap_err().code(), Code::Invalid, "{bad}");
        }
    }
}
