//! Rolling back: a new commit with the files of an earlier revision. Nothing is removed from the history, so
//! a rollback can be rolled back.

use axum::response::{IntoResponse as _, Redirect, Response};
use cluster::api::{ChangeRequest, CommitRequest, CommitResponse, Diff, DiffEntry, Head, RevisionSpec};
use cluster::client::{escape, escape_path};
use cluster::documents::schema::version_plan;
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Markup, html};

use super::api_address;
use crate::parts::repo_address;
use crate::submission::Submission;
use crate::visit::Visit;

/// A form that rolls back at once. An empty path means all files.
pub(super) fn button(visit: &Visit, repo: &RepoName, revision: u64, path: &str, words: &str) -> Markup {
    html! {
        form.inline method="post" action=(repo_address(repo.as_str(), "rollback")) {
            input type="hidden" name="csrf" value=(visit.csrf());
            input type="hidden" name="to" value=(revision);
            input type="hidden" name="path" value=(path);
            button { (words) }
        }
    }
}

pub(crate) async fn submit(
    Path(repo): Path<RepoName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let path = fields.get("path");
    let to: RevisionSpec = fields
        .get("to")
        .parse()
        .map_err(|error: cluster::api::BadRevision| ApiError::bad_request(error.to_string()))?;
    let head: Head = visit.get(&api_address(&repo, "head")).await?;
    let query = format!("diff?from={}&to={to}&path={}", head.revision, escape(path));
    let mut diff: Diff = visit.get(&api_address(&repo, &query)).await?;
    if repo.is_global() && path.is_empty() {
        // A hold of the cluster version must not end in passing: the version cannot be lowered again.
        diff.changes.retain(|change| change.path != version_plan::FILE);
    }
    if diff.changes.is_empty() {
        let what = if path.is_empty() { repo.as_str() } else { path };
        return Err(ApiError::new(
            Code::NotPossible,
            format!("{what} is the same at revision {to}: there is nothing to roll back"),
        ));
    }
    let mut changes = Vec::new();
    for change in &diff.changes {
        changes.push(former(&visit, &repo, &to, change).await?);
    }
    let name = match &to {
        RevisionSpec::Number(number) => format!("r{number}"),
        RevisionSpec::Commit(commit) => commit.clone(),
    };
    let message = if path.is_empty() { format!("Roll back to {name}") } else { format!("Roll back {path} to {name}") };
    let request = CommitRequest { base: head.revision.into(), message, changes };
    let done: CommitResponse = visit.post(&api_address(&repo, "commits"), &request).await?;
    Ok(Redirect::to(&repo_address(repo.as_str(), &format!("commit/{}", done.revision))).into_response())
}

/// The change that gives a path what it had.
async fn former(
    visit: &Visit,
    repo: &RepoName,
    to: &RevisionSpec,
    change: &DiffEntry,
) -> Result<ChangeRequest, ApiError> {
    let Some(side) = &change.new else { return Ok(ChangeRequest::delete(&change.path)) };
    let address = format!("files/{}?revision={to}", escape_path(change.path.as_bytes()));
    let answer = visit.get_raw(&api_address(repo, &address), "*/*").await?;
    Ok(ChangeRequest::put(&change.path, answer.body.to_vec()).with_mode(&side.mode))
}
