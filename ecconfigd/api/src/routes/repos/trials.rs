//! Trial runs: nodes check a change that is not committed. `POST /api/v1/trials` takes it as a commit does, and
//! `git push -o try` as a push. The answers are those of the command `agent try`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_daemon::delegation;
use ec_daemon::delegation::trial::{self, Revisions};
use ec_wire::released_texts::NOTE;
use ec_wire::{AccountRole, CommandInfo, CommandRequest, Problem, TrialRequest, verdict};
use ecconfigd_replica::commands::Order;
use ecconfigd_replica::commit::{PushRequest, Trial};
use ecconfigd_replica::delegation::CommandId;
use ecconfigd_replica::entry::{NodeName, RepoName};
use ecconfigd_replica::verdict::evidence::{NodeEvidence, parse_reports};
use http::{StatusCode, header};
use jiff::Timestamp;
use repos::protocol::receive_pack::{Outcome, Push, RefOutcome};
use utoipa_axum::router::OpenApiRouter;

use super::commits::{changes_of, commit_request};
use super::git::{outcome_of, refusal};
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Payload};
use crate::limits::Limits;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// How long the nodes may take unless the request says otherwise.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The names of the silent nodes come after their time.
const GRACE: Duration = Duration::from_secs(5);
/// No check takes longer.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// The author's message would say nothing: the revisions are removed.
const MESSAGE: &str = "Trial run";

/// The trial run of a push, while the nodes answer.
pub(crate) struct PushedTrial {
    id: CommandId,
    /// The notes about files that override the change.
    overrides: Vec<String>,
}

impl Payload for TrialRequest {
    fn limit_bytes(limits: &Limits) -> usize {
        limits.commit_bytes
    }
}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(try_change))
}

/// Has nodes check a change that is not committed.
///
/// The change is put on top of the newest revisions and judged like a commit. Then the nodes stage it, run the
/// checks of the services that it affects, and discard it. Their answers are read like those of a command.
#[utoipa::path(post, path = "/api/v1/trials", tag = "commits", operation_id = "tryChange",
    request_body = TrialRequest, responses(
    (status = 201, description = "The command that the nodes got", body = CommandInfo,
        headers(("Location" = String, description = "Where the answers are read"))),
    (status = 204, description = "The change makes no difference"),
    (status = 409, description = "The same paths were changed since a base: `paths`", body = Problem,
        content_type = "application/problem+json"),
    (status = 422, description = "The gate refuses: `findings` is a list of `{repo, file, line, message}`", body = Problem,
        content_type = "application/problem+json"),
))]
async fn try_change(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<TrialRequest>,
) -> Result<Response, ApiError> {
    let timeout = crate::routes::nodes::commands::timeout_or(request.timeout.as_deref(), TIMEOUT)?;
    if timeout.is_zero() || timeout > TIMEOUT_MAX {
        return Err(ApiError::new(Code::Invalid, "timeout must be more than 0s and at most 1h"));
    }
    let repos = changes_of(request.repos)?;
    let names = repos.keys().cloned().collect();
    let change = commit_request(&app, &caller, MESSAGE.into(), repos).await?;
    let nodes = app.nodes_to_ask(&caller, &names, request.nodes, request.label).await?;
    let Some(trial) = app.core.trials().store(&caller.actor(), change).await? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let id = app.send_trial(&caller, trial, nodes, timeout).await?;
    let location = [(header::LOCATION, format!("/api/v1/commands/{id}"))];
    Ok((StatusCode::CREATED, location, JsonBody(app.core.commands().get(id).await?)).into_response())
}

impl App {
    /// The selected nodes; without a selection, all that have one of the repositories and an agent. The output of
    /// their checks may quote any file.
    async fn nodes_to_ask(
        &self,
        caller: &Caller,
        repos: &BTreeSet<RepoName>,
        mut nodes: Vec<String>,
        label: Option<String>,
    ) -> Result<Vec<NodeName>, ApiError> {
        authorize(caller, Action::Command(AccountRole::Reader))?;
        self.core.quorum().ensure_connected()?;
        if nodes.is_empty() {
            let contacts = self.core.agents().contacts().await;
            let core = self.core.clone();
            let records = self.blocking(move || Ok(core.reports().all()?)).await?;
            let mut reports: BTreeMap<NodeName, Vec<ec_wire::report::Report>> = BTreeMap::new();
            for record in records {
                reports.entry(record.node.clone()).or_default().extend(parse_reports(&[record]));
            }
            let now = Timestamp::now();
            let is_asked = |name: &NodeName, subcluster: &RepoName| {
                let reports = reports.get(name).map(Vec::as_slice).unwrap_or_default();
                repos.iter().any(|repo| repo.is_global() || repo == subcluster)
                    && NodeEvidence::new(name, reports, &contacts, now).exists()
            };
            let all = self.core.nodes().all();
            let asked = all.iter().filter(|record| is_asked(&record.name, &record.subcluster));
            nodes = asked.map(|record| record.name.to_string()).collect();
            if nodes.is_empty() {
                return Err(ApiError::new(Code::Invalid, "no node with an agent has these repositories"));
            }
        }
        self.select_nodes(caller, &CommandRequest { nodes, label, ..CommandRequest::default() }).await
    }

    async fn send_trial(
        &self,
        caller: &Caller,
        trial: Trial,
        nodes: Vec<NodeName>,
        timeout: Duration,
    ) -> Result<CommandId, ApiError> {
        let head = |(repo, head): (&RepoName, &ecconfigd_replica::entry::Head)| {
            let head = ec_wire::Head { revision: head.revision, commit: head.commit.to_string() };
            (repo.to_string(), head)
        };
        let revisions = Revisions(trial.heads.iter().map(head).collect());
        let line = format!("agent try {revisions}");
        let command = delegation::parse(&line).map_err(|failure| ApiError::internal(&failure))?;
        // The permission to commit these paths is what it needs, and the Committer has checked that.
        let (user, role) = (caller.name().to_owned(), command.declaration.role);
        let order = Order { command, line, user, role, nodes, timeout };
        Ok(self.core.trials().run(&caller.actor(), trial, order).await?)
    }

    /// Begins the trial run of a push. An error is the outcome for git.
    pub(crate) async fn begin_pushed_trial(
        &self,
        caller: &Caller,
        push: &mut Push,
        request: PushRequest,
    ) -> Result<PushedTrial, Outcome> {
        let main = self.core.repos().get(&request.repo).map_err(|error| refusal(push, error))?.head_ref.clone();
        if !matches!(request.commands.as_slice(), [command] if command.name == main) {
            return Err(Outcome::all_refused(push, format!("only a push of {} alone can be tried", main.short())));
        }
        let repos = BTreeSet::from([request.repo.clone()]);
        let nodes = self.nodes_to_ask(caller, &repos, Vec::new(), None).await;
        let nodes = nodes.map_err(|error| refusal(push, error))?;
        match self.core.trials().store_pushed(&caller.actor(), request).await {
            Ok(Ok(trial)) => {
                let overrides = self.overrides(&trial, nodes.clone()).await;
                let sent = self.send_trial(caller, trial, nodes, TIMEOUT).await;
                sent.map(|id| PushedTrial { id, overrides }).map_err(|error| refusal(push, error))
            }
            Ok(Err(outcome)) => Err(outcome_of(outcome)),
            Err(error) => Err(refusal(push, error)),
        }
    }

    /// Names the files of these nodes that take the place of a changed one. A failure only costs the notes.
    async fn overrides(&self, trial: &Trial, nodes: Vec<NodeName>) -> Vec<String> {
        let core = self.core.clone();
        let heads = trial.heads.clone();
        let found =
            self.blocking(move || Ok(core.trials().overriding_files(&heads, &nodes)?)).await.unwrap_or_default();
        verdict::forecast(found.iter().map(|(node, files)| (node, Vec::new(), files.clone())))
    }

    /// Waits for the answers to the trial run of a push.
    pub(crate) async fn end_pushed_trial(&self, push: &mut Push, trial: PushedTrial) -> Outcome {
        let info = match self.command_answers(trial.id, TIMEOUT + GRACE).await {
            Ok(info) => info,
            Err(error) => {
                return Outcome::all_refused(push, "the answers are lost").with_message(error.problem().detail.clone());
            }
        };
        let mut outcome = match failure(&info) {
            None => Outcome { refs: vec![RefOutcome::Unmoved; push.commands.len()], ..Outcome::default() },
            Some(why) => Outcome::all_refused(push, why),
        };
        outcome.messages = lines(&info);
        outcome.messages.extend(trial.overrides.iter().map(|line| format!("{NOTE}{line}")));
        outcome.with_message(format!("{NOTE}this was a trial run: nothing was pushed"))
    }
}

/// `None` if all nodes accept the change.
fn failure(info: &CommandInfo) -> Option<String> {
    let failed = [info.failed.as_slice(), &info.waiting].concat();
    let has_answered = |node: &String| {
        !info.waiting.contains(node) && info.answers.get(node).is_some_and(|answer| answer.code != verdict::SILENT_CODE)
    };
    let silent: Vec<String> = failed.iter().filter(|node| !has_answered(node)).cloned().collect();
    (!failed.is_empty()).then(|| verdict::trial_failure(info.nodes.len(), &failed, &silent))
}

/// What the nodes answered, as `eccfg try` shows it.
fn lines(info: &CommandInfo) -> Vec<String> {
    let events = info.answers.iter().flat_map(|(node, answer)| answer.events(node));
    events.flat_map(|event| trial::lines(&event)).collect()
}
