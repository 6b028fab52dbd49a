//! Going back by a new commit. A rollback restores the files of an earlier revision. A revert undoes one revision
//! with all its commits, or one commit that is no revision, and keeps the later ones. Nothing is removed from the history.
//!
//! Invariant: what is committed is what the user has seen. The form names the head of its preview, and gets a new
//! preview if the head has moved.

use axum::extract::RawQuery;
use axum::response::Response;
use ec_daemon::client::{escape, escape_path};
use ec_wire::{ChangeRequest, ChangeStatus, CommitDetail, CommitRequest, Diff, DiffEntry, NodeInfo, RevisionSpec};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use ecconfigd_api::terms::rollback::{DOCUMENT, Documents, Rollback, document_change, revert_message};
use maud::{Html, html};
use serde::Serialize;

use super::draft::in_order;
use super::review::{Review, Step, form_start};
use super::{api_address, drafts_notice, head_of};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, commit_name, counted, names, repo_address, revealed, subject};
use crate::submission::{Fields, Submission};
use crate::visit::Visit;

#[derive(Serialize)]
struct RollbackPage {
    #[serde(flatten)]
    review: Review,
    #[serde(flatten)]
    rollback: Rollback,
    head: u64,
    #[serde(skip)]
    goal: Goal,
    #[serde(skip)]
    fields: Fields,
    /// The user has confirmed the preview of another head.
    #[serde(skip)]
    is_renewed: bool,
}

/// The commit makes the difference from one revision to an earlier one.
struct Goal {
    from: RevisionSpec,
    to: RevisionSpec,
    message: String,
    is_revert: bool,
}

/// The address of the preview of a rollback. An empty path means all files.
pub(super) fn address(repo: &RepoName, revision: u64, path: &str) -> String {
    repo_address(repo.as_str(), &format!("rollback?to={revision}&path={}", escape(path)))
}

pub(super) fn revert_address(repo: &RepoName, commit: &str) -> String {
    repo_address(repo.as_str(), &format!("rollback?revert={commit}"))
}

pub(crate) async fn page(
    visit: Visit,
    Path(repo): Path<RepoName>,
    RawQuery(query): RawQuery,
) -> Result<Response, ApiError> {
    take_step(&visit, repo, Fields::parse(query.unwrap_or_default().as_bytes()), Step::Check).await
}

pub(crate) async fn submit(
    Path(repo): Path<RepoName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let step = Step::of(&fields);
    take_step(&visit, repo, fields, step).await
}

async fn take_step(visit: &Visit, repo: RepoName, fields: Fields, step: Step) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    let head = head_of(visit, &repo).await?;
    let path = fields.get("path");
    let goal = match fields.get("revert") {
        "" => Goal::rollback(head, fields.get("to"), path)?,
        commit => Goal::revert(visit, &repo, commit).await?,
    };
    let rollback = goal.content(visit, &repo, path).await?;
    let mut restored = Vec::new();
    for change in &rollback.changes {
        restored.push(former(visit, &repo, &goal.to, change).await?);
    }
    if let Some(text) = &rollback.document {
        restored.push(ChangeRequest::put(DOCUMENT, text.clone().into_bytes()));
    }
    let is_renewed = step == Step::Commit && fields.get("head").parse::<u64>().ok() != Some(head);
    let mut review = Review::new(visit, repo, &fields).await;
    let message = review.message_or(&goal.message);
    let message = revert_message(message, review.repo.as_str(), &goal.to.unambiguous(), &goal.from.unambiguous());
    // The server merges a commit on an older base with the later ones, which is what a revert needs.
    let request = CommitRequest { base: goal.from.clone(), message, changes: in_order(restored) };
    review.of_request(visit, request, if is_renewed { Step::Check } else { step }).await;
    let page = RollbackPage { review, rollback, head, goal, fields, is_renewed };
    Ok(page.review.respond(visit, &page))
}

impl Goal {
    fn rollback(head: u64, to: &str, path: &str) -> Result<Self, ApiError> {
        let to = to.parse::<RevisionSpec>().map_err(|error| ApiError::bad_request(error.to_string()))?;
        let name = to.unambiguous();
        let message =
            if path.is_empty() { format!("Roll back to {name}") } else { format!("Roll back {path} to {name}") };
        Ok(Self { from: head.into(), to, message, is_revert: false })
    }

    async fn revert(visit: &Visit, repo: &RepoName, name: &str) -> Result<Self, ApiError> {
        let detail: CommitDetail = visit.get(&api_address(repo, &format!("commits/{}", escape(name)))).await?;
        let commit = detail.commit;
        let Some(before) = detail.diff.from else {
            return Err(ApiError::new(Code::NotPossible, "the first commit of a repository cannot be reverted"));
        };
        let message = format!("Revert {} \"{}\"", commit_name(&commit), subject(&commit.message));
        Ok(Self {
            from: RevisionSpec::Commit(commit.commit),
            to: RevisionSpec::Commit(before),
            message,
            is_revert: true,
        })
    }

    async fn content(&self, visit: &Visit, repo: &RepoName, path: &str) -> Result<Rollback, ApiError> {
        let query = format!("diff?from={}&to={}&path={}", self.from, self.to, escape(path));
        let diff: Diff = visit.get(&api_address(repo, &query)).await?;
        let rollback = if path.is_empty() && !self.is_revert {
            let documents = self.documents(visit, repo, &diff.changes).await?;
            let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
            Rollback::of_repository(repo.as_str(), diff.changes, &nodes, &documents)
        } else {
            Rollback::exact(diff.changes)
        };
        if !rollback.is_empty() {
            return Ok(rollback);
        }
        let what = if path.is_empty() { repo.as_str() } else { path };
        let detail = if rollback.kept.is_empty() {
            format!("{what} is the same at revision {}: there is nothing to roll back", self.to)
        } else {
            format!("there is nothing to roll back; {}", rollback.kept.join("; "))
        };
        Err(ApiError::new(Code::NotPossible, detail))
    }

    /// Reads both versions of `cluster.toml`, if they differ.
    async fn documents(&self, visit: &Visit, repo: &RepoName, changes: &[DiffEntry]) -> Result<Documents, ApiError> {
        let mut documents = Documents::default();
        let Some(change) = document_change(repo.as_str(), changes) else { return Ok(documents) };
        if change.old.is_some() {
            documents.present = String::from_utf8_lossy(&read(visit, repo, &self.from, DOCUMENT).await?).into_owned();
        }
        if change.new.is_some() {
            documents.earlier = String::from_utf8_lossy(&read(visit, repo, &self.to, DOCUMENT).await?).into_owned();
        }
        Ok(documents)
    }
}

/// The change that gives a path what it had.
async fn former(
    visit: &Visit,
    repo: &RepoName,
    to: &RevisionSpec,
    change: &DiffEntry,
) -> Result<ChangeRequest, ApiError> {
    let Some(side) = &change.new else { return Ok(ChangeRequest::delete(&change.path)) };
    let data = read(visit, repo, to, &change.path).await?;
    Ok(ChangeRequest::put(&change.path, data).with_mode(&side.mode))
}

async fn read(visit: &Visit, repo: &RepoName, revision: &RevisionSpec, path: &str) -> Result<Vec<u8>, ApiError> {
    let address = format!("files/{}?revision={revision}", escape_path(path.as_bytes()));
    Ok(visit.get_raw(&api_address(repo, &address), "*/*").await?.body.to_vec())
}

impl RollbackPage {
    /// Such as `deletes 3 files and changes 1 file`.
    fn extent(&self) -> String {
        let verbs = [
            (ChangeStatus::Deleted, "deletes"),
            (ChangeStatus::Modified, "changes"),
            (ChangeStatus::Added, "restores"),
        ];
        let mut parts = Vec::new();
        for (status, verb) in verbs {
            let mut count = self.rollback.changes.iter().filter(|change| change.status == status).count();
            if status == ChangeStatus::Modified && self.rollback.document.is_some() {
                count += 1;
            }
            if count > 0 {
                parts.push(format!("{verb} {}", counted(count, "file")));
            }
        }
        names(&parts.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn steps(&self, visit: &Visit) -> Html {
        html! {
            input type="hidden" name="head" value=(self.head);
            @if self.review.is_acceptable() {
                button.danger name="step" value="commit" { @if self.goal.is_revert { "Revert" } @else { "Roll back" } " and commit" }
                (self.review.try_button(visit))
            }
            a.button href=(repo_address(self.review.repo.as_str(), "history")) { "Cancel" }
        }
    }
}

impl Page for RollbackPage {
    fn title(&self) -> String {
        format!("{}?", self.goal.message)
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let repo = &self.review.repo;
        html! {
            (breadcrumbs(repo.as_str(), self.fields.get("path"), ""))
            h1 { (revealed(&self.title())) }
            (drafts_notice(visit, repo))
            @if self.is_renewed {
                p.note role="alert" { "Nothing was committed, because r" (self.head) " arrived after your preview. Check the new preview." }
            }
            p #extent {
                @if self.goal.is_revert { "A revert undoes these changes and keeps all later commits. " }
                @else { "A rollback undoes all later changes, up to r" (self.head) ". " }
                b { "It " (self.extent()) "." }
                @if authorize(&visit.caller, Action::Read(repo)).is_err() { " Files that your account may not read stay as they are." }
            }
            @for kept in &self.rollback.kept { p.note { "Note: " (kept) "." } }
            form.review method="post" action=(repo_address(repo.as_str(), "rollback")) autocomplete="off" {
                (form_start(visit, &[]))
                @for name in ["to", "path", "revert"] { input type="hidden" name=(name) value=(self.fields.get(name)); }
                (self.review.results(None))
                (self.review.controls(&self.goal.message, self.steps(visit)))
            }
        }
    }
}
