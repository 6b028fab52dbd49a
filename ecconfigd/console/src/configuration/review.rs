//! The one way from a form to a commit. The editor, a change of several files, a rollback and a revert all take it.
//!
//! Invariants:
//! * Only the step `commit` commits. It is never a form's default button, so Enter in a field only checks.
//! * A review never fails. Whatever the server objects to is part of the page, which still has the user's work.

mod outdated;
mod view;

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::{CommandInfo, CommitRequest, CommitResponse, DryRun};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::routes::ChangeEffect;
use ecconfigd_api::terms::RepoName;
use http::StatusCode;
use serde::Serialize;

use super::conflict::Conflict;
use super::draft::{self, Draft, Rebased};
use super::{api_address, effect, head_of, trial};
use crate::frame::Page;
use crate::parts::repo_address;
use crate::submission::Fields;
use crate::visit::Visit;
pub(super) use view::form_start;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Check,
    Try,
    Commit,
}

impl Step {
    pub(super) fn of(fields: &Fields) -> Self {
        match fields.get("step") {
            "commit" => Self::Commit,
            "try" => Self::Try,
            _ => Self::Check,
        }
    }
}

/// What the user has chosen for a commit, and what the server says about it.
#[derive(Serialize)]
pub(super) struct Review {
    pub(super) repo: RepoName,
    message: String,
    /// How long the commit waits for its confirmation, such as `10m`; empty if it needs none.
    confirm: String,
    /// The node of the preview and the trial.
    node: String,
    /// The nodes that read this repository.
    nodes: Vec<String>,
    #[serde(skip)]
    is_rendered_open: bool,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Default, Serialize)]
struct Outcome {
    check: Option<DryRun>,
    /// The first conflict. The next is shown when this one is resolved.
    theirs: Option<Conflict>,
    effect: Option<ChangeEffect>,
    /// Notes on the services that run other files than the newest ones.
    outdated: Vec<String>,
    trial: Option<CommandInfo>,
    /// Why the last step was not done.
    problem: Option<String>,
    #[serde(skip)]
    committed: Option<u64>,
    #[serde(skip)]
    status: StatusCode,
}

impl Review {
    pub(super) async fn new(visit: &Visit, repo: RepoName, fields: &Fields) -> Self {
        let nodes = effect::followers(visit, &repo).await;
        Self {
            repo,
            message: fields.get("message").to_owned(),
            confirm: fields.get("confirm").to_owned(),
            node: fields.get("node").to_owned(),
            nodes,
            is_rendered_open: fields.get("view") == "rendered",
            outcome: Outcome::default(),
        }
    }

    /// Takes a step with drafts, after merging each with the newest revision.
    pub(super) async fn of_drafts(&mut self, visit: &Visit, drafts: &[Draft], step: Step) {
        match self.rebase(visit, drafts).await {
            Ok(Some(request)) => self.of_request(visit, request, step).await,
            Ok(None) if step == Step::Commit => self.outcome.status = StatusCode::CONFLICT,
            Ok(None) => {}
            Err(error) => self.fail(&error, step),
        }
    }

    /// Returns the user's message, or this one if the user has written none.
    pub(super) fn message_or(&self, default: &str) -> String {
        let own = self.message.trim();
        if own.is_empty() { default.to_owned() } else { own.to_owned() }
    }

    /// Takes a step with a commit.
    pub(super) async fn of_request(&mut self, visit: &Visit, request: CommitRequest, step: Step) {
        let done = match step {
            Step::Check => self.check(visit, &request).await,
            Step::Try => self.try_on_nodes(visit, request).await,
            Step::Commit => self.commit(visit, &request).await,
        };
        if let Err(error) = done {
            self.fail(&error, step);
        }
    }

    pub(super) fn fail(&mut self, error: &ApiError, step: Step) {
        self.outcome.problem = Some(error.problem().detail.clone());
        // A check that finds a problem has done its job.
        if step == Step::Commit {
            self.outcome.status = error.code().status();
        }
    }

    pub(super) fn is_committed(&self) -> bool {
        self.outcome.committed.is_some()
    }

    /// Whether the check has found a difference, and nothing against it.
    pub(super) fn is_acceptable(&self) -> bool {
        let differs = |check: &DryRun| !check.patch.is_empty() || check.truncated;
        self.outcome.check.as_ref().is_some_and(differs) && !self.is_refused()
    }

    fn is_refused(&self) -> bool {
        self.outcome.check.as_ref().is_some_and(|check| !check.mistakes.is_empty() || !check.paths.is_empty())
    }

    /// Leads to the new commit, or returns the page that has this review.
    pub(super) fn respond(&self, visit: &Visit, page: &(impl Page + Serialize)) -> Response {
        if let Some(revision) = self.outcome.committed {
            return Redirect::to(&repo_address(self.repo.as_str(), &format!("commit/{revision}"))).into_response();
        }
        (self.outcome.status, visit.show(page)).into_response()
    }

    /// `None` if there is a conflict.
    async fn rebase(&mut self, visit: &Visit, drafts: &[Draft]) -> Result<Option<CommitRequest>, ApiError> {
        authorize(&visit.caller, Action::Commit(&self.repo))?;
        draft::check_distinct(drafts)?;
        let head = head_of(visit, &self.repo).await?;
        let mut changes = Vec::new();
        for draft in drafts {
            match draft.rebase(visit, &self.repo, head).await? {
                Rebased::Changes(more) => changes.extend(more),
                Rebased::Conflict(overlap) => {
                    self.outcome.theirs = Some(Conflict::read(visit, &self.repo, draft, head, overlap).await?);
                    return Ok(None);
                }
            }
        }
        let message = self.message_or(&draft::default_message(drafts));
        Ok(Some(CommitRequest { base: head.into(), message, changes: draft::in_order(changes) }))
    }

    async fn check(&mut self, visit: &Visit, request: &CommitRequest) -> Result<(), ApiError> {
        let node = if self.node.is_empty() { String::new() } else { format!("&node={}", escape(&self.node)) };
        let address = api_address(&self.repo, &format!("dry-run?renames=true{node}"));
        self.outcome.check = Some(visit.post(&address, request).await?);
        if self.is_acceptable() {
            // An account with limits may commit without seeing what the nodes get.
            let compared = visit.post::<ChangeEffect>(&api_address(&self.repo, "effect"), request).await;
            let compared = compared.unwrap_or_else(|_| effect::unknown(self.nodes.clone()));
            self.outcome.outdated = outdated::notes(visit, &compared).await;
            self.outcome.effect = Some(compared);
        }
        Ok(())
    }

    async fn try_on_nodes(&mut self, visit: &Visit, request: CommitRequest) -> Result<(), ApiError> {
        self.check(visit, &request).await?;
        if self.is_acceptable() {
            self.outcome.trial = Some(trial::run(visit, &self.repo, request, &self.node).await?);
        }
        Ok(())
    }

    async fn commit(&mut self, visit: &Visit, request: &CommitRequest) -> Result<(), ApiError> {
        let confirm =
            if self.confirm.is_empty() { String::new() } else { format!("?confirm={}", escape(&self.confirm)) };
        let address = api_address(&self.repo, &format!("commits{confirm}"));
        match visit.post::<CommitResponse>(&address, request).await {
            Ok(CommitResponse { unchanged: true, .. }) => self.outcome.check = Some(DryRun::default()),
            Ok(committed) => self.outcome.committed = Some(committed.revision),
            Err(error) => {
                // A check names the lines of a refusal. After another error, it lets the user commit again.
                let is_checked = self.check(visit, request).await.is_ok();
                if !(is_checked && self.is_refused() && matches!(error.code(), Code::Refused | Code::Conflict)) {
                    return Err(error);
                }
                self.outcome.status = error.code().status();
            }
        }
        Ok(())
    }
}
