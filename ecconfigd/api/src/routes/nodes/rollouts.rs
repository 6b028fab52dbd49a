//! What became of a revision on the nodes, as a document or as a stream of changes.
//!
//! The stream reads the nodes' reports again after applied entries, and pauses in between: a thousand nodes
//! that report within a second are a few events. Silence has no entry, so the stream also looks from time to
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use config_documents::schema::rollout_policy;
use ec_wire::verdict::{self, RunningCommit, Tally};
use ec_wire::{
    ConfirmRequest, ConfirmResponse, NodeHealth, Problem, RevisionSpec, Rollout, RolloutAction, RolloutNode,
    RolloutRequest, RolloutStage, RolloutState, Stop, SubclusterRollout,
};
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::verdict::effects::{Follower, Scope};
use ecconfigd_replica::verdict::evidence::Contacts;
use futures::Stream;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::Instant;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::{App, former_services};
use crate::extract::{Json, Path, Payload, Query, accepts};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::routes::repos::watch::{EVENT_STREAM, event_stream};

/// The longest pause between two readings of a stream. Below that, it is ten times as long as a reading takes.
const EVENT_INTERVAL: Duration = Duration::from_millis(100);
/// How often the servers are asked which nodes they hear.
const CONTACTS_INTERVAL: Duration = Duration::from_secs(3);
/// In place of a text that may quote any file.
const HIDDEN: &str = "the reason is hidden from this account";
const HIDDEN_COMMIT: &str = "a commit that is hidden from this account";

/// What the verdict covers.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Extent {
    /// Judge all services and daemons of each node, and not only those that the revision changes.
    #[serde(default)]
    whole: bool,
    /// Set `absent` and `unproven`.
    #[serde(default)]
    absence: bool,
    /// Only the nodes of this subcluster, for a revision of `global`.
    #[param(value_type = Option<String>)]
    subcluster: Option<RepoName>,
}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(rollout))
}

/// Says what became of a revision on every node that it concerns and that has an agent.
///
/// `nodes` are those that it has reached, and `subclusters` says what is still to come.
///
/// A committer that may not read the reports of nodes gets their states, and `hidden` in place of what they have said.
///
/// With `Accept: text/event-stream` a stream of events `rollout`, each with all nodes, whenever a node's state has
/// changed. It has no end, because a node that failed may be mended.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/rollouts/{revision}", tag = "nodes", operation_id = "getRollout",
    params(
        ("repo" = String, Path, description = "The repository"),
        ("revision" = String, Path, description = "`47`, `r47` or a commit id"),
        Extent,
    ), responses(
    (status = 200, description = "The nodes, or a stream of them", content(
        (Rollout = "application/json"), (String = "text/event-stream"),
    )),
))]
async fn rollout(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, revision)): Path<(RepoName, RevisionSpec)>,
    Query(extent): Query<Extent>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize_following(&caller, &repo)?;
    app.core.quorum().ensure_connected()?;
    let permit = app.permits.watchers.acquire().await?;
    app.core.repos().get_or_catch_up(&repo).await?;
    let revision = app.revision_number(&repo, &revision).await?;
    let mut progress = Progress::new(app.clone(), caller.clone(), repo, revision, extent).await?;
    // Also before a stream, which could not say that the caller may not read the reports.
    let first = progress.read().await?;
    if !accepts(&headers, EVENT_STREAM) {
        return Ok(JsonBody(first).into_response());
    }
    Ok(event_stream(app, caller, revision, progress.into_events(first), permit))
}

/// A committer always learns whether its change has arrived, even if it may not read the whole repository.
pub(super) fn authorize_following(caller: &Caller, repo: &RepoName) -> Result<(), ApiError> {
    authorize(caller, Action::Commit(repo)).or_else(|_| authorize(caller, Action::Read(repo)))?;
    Ok(())
}

/// Refuses a caller that may not read the reports of all nodes that get a repository, or of those in one subcluster.
pub(super) fn authorize_reports(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    only: Option<&RepoName>,
) -> Result<(), ApiError> {
    let repo = only.filter(|_| repo.is_global()).unwrap_or(repo);
    for node in app.core.nodes().all().iter().filter(|node| repo.is_global() || node.subcluster == *repo) {
        authorize(caller, Action::ReadReports(&node.name))?;
    }
    Ok(())
}

impl App {
    /// The number of a revision, which the client may have from another server.
    async fn revision_number(&self, repo: &RepoName, spec: &RevisionSpec) -> Result<u64, ApiError> {
        if let RevisionSpec::Number(number) = spec
            && self.core.repos().head(repo)?.revision < *number
        {
            self.core.catch_up().await?;
        }
        self.core.repos().resolve(repo, spec).await?.revision.ok_or_else(|| {
            ApiError::new(
                Code::NotFound,
                format!("{spec} was never the head of {repo}, so no node has it as its target"),
            )
            .hint("`eccfg log` lists the revisions")
        })
    }
}

/// What became of a revision once its rollout has ended or needs a person, or when the time is over.
pub(crate) async fn until_done(
    app: &Arc<App>,
    caller: &Caller,
    repo: &RepoName,
    revision: u64,
    timeout: Duration,
) -> Result<Rollout, ApiError> {
    authorize_following(caller, repo)?;
    let _permit = app.permits.watchers.acquire().await?;
    let deadline = Instant::now() + timeout;
    let mut progress = Progress::new(app.clone(), caller.clone(), repo.clone(), revision, Extent::default()).await?;
    let mut newest = progress.read().await?;
    while newest.state == RolloutState::Running {
        let change = app.draining.run_until_cancelled(progress.change_since(&newest));
        let Ok(Some(Some(changed))) = tokio::time::timeout_at(deadline, change).await else { break };
        newest = changed;
    }
    Ok(newest)
}

/// Follows a revision on the nodes.
struct Progress {
    app: Arc<App>,
    caller: Caller,
    repo: RepoName,
    revision: u64,
    extent: Extent,
    contacts: Contacts,
    contacts_read: Instant,
    /// Changes with every applied batch.
    applied: watch::Receiver<u64>,
    next_reading: Instant,
}

impl Progress {
    async fn new(
        app: Arc<App>,
        caller: Caller,
        repo: RepoName,
        revision: u64,
        extent: Extent,
    ) -> Result<Self, ApiError> {
        let contacts = app.core.agents().contacts().await;
        let applied = app.core.applied_batches();
        let now = Instant::now();
        Ok(Self { app, caller, repo, revision, extent, contacts, contacts_read: now, applied, next_reading: now })
    }

    async fn read(&mut self) -> Result<Rollout, ApiError> {
        if self.contacts_read.elapsed() >= CONTACTS_INTERVAL {
            (self.contacts, self.contacts_read) = (self.app.core.agents().contacts().await, Instant::now());
        }
        // Before the reports are read, so that one that is applied meanwhile is read the next time.
        self.applied.borrow_and_update();
        let (app, caller, repo, revision) = (self.app.clone(), self.caller.clone(), self.repo.clone(), self.revision);
        let contacts = self.contacts.clone();
        let extent = self.extent.clone();
        let read = move || {
            let mut rollout = nodes_of(&app, &caller, &repo, revision, &extent, &contacts)?;
            rollout.may_confirm = rollout.confirm_within.is_some()
                && authorize(&caller, Action::Commit(&repo)).is_ok()
                && app.core.rollouts().may_confirm(&caller.actor(), &repo, revision);
            Ok(rollout)
        };
        let begun = Instant::now();
        let rollout = self.app.blocking(read).await;
        self.next_reading = Instant::now() + (10 * begun.elapsed()).min(EVENT_INTERVAL);
        rollout
    }

    /// Waits until the state of a node differs from what the client knows. `None` when this server should not
    /// be asked any longer.
    async fn change_since(&mut self, known: &Rollout) -> Option<Rollout> {
        loop {
            // Without an entry, a node may have fallen silent.
            let _ = tokio::time::timeout(CONTACTS_INTERVAL, self.applied.changed()).await;
            self.app.core.quorum().ensure_connected().ok()?;
            tokio::time::sleep_until(self.next_reading).await;
            let now = self.read().await.ok()?;
            if differs(known, &now) {
                return Some(now);
            }
        }
    }

    fn into_events(self, first: Rollout) -> impl Stream<Item = Bytes> + Send + 'static {
        futures::stream::unfold((self, first, false), |(mut progress, mut newest, is_sent)| async move {
            if is_sent {
                newest = progress.change_since(&newest).await?;
            }
            let json = serde_json::to_vec(&newest).ok()?;
            let event = [b"event: rollout\ndata: ", &json[..], b"\n\n"].concat();
            Some((Bytes::from(event), (progress, newest, true)))
        })
    }
}

/// Whether a client wants to know. It does not for the time since a node was heard, or for what is left of a hold.
fn differs(known: &Rollout, now: &Rollout) -> bool {
    let same = |(known, now): (&RolloutNode, &RolloutNode)| RolloutNode { heard: now.heard, ..known.clone() } == *now;
    known.state != now.state
        || known.paused != now.paused
        || known.confirm_within.is_some() != now.confirm_within.is_some()
        || !known.subclusters.iter().map(untimed).eq(now.subclusters.iter().map(untimed))
        || !known.nodes.keys().eq(now.nodes.keys())
        || !known.nodes.values().zip(now.nodes.values()).all(same)
}

/// Keeps of each hold only that there is one.
fn untimed(stage: &SubclusterRollout) -> SubclusterRollout {
    let any_time = |_| ec_wire::units::HumanDuration::from_secs(0);
    SubclusterRollout {
        hold_left: stage.hold_left.map(any_time),
        ahead_hold_left: stage.ahead_hold_left.map(any_time),
        ..stage.clone()
    }
}

/// The nodes that follow the repository, have an agent, and have got the revision or never will. Blocks.
fn nodes_of(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    revision: u64,
    extent: &Extent,
    contacts: &Contacts,
) -> Result<Rollout, ApiError> {
    let rollout = read_stages_and_nodes(app, caller, repo, revision, extent, contacts)?;
    // A stop that is stored between the two reads would pin the nodes without naming its cause.
    let has_pin = rollout.nodes.values().any(|node| node.state == NodeHealth::Pinned);
    if has_pin && rollout.subclusters.iter().all(|stage| stage.stop.is_none()) {
        return read_stages_and_nodes(app, caller, repo, revision, extent, contacts);
    }
    Ok(rollout)
}

fn read_stages_and_nodes(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    revision: u64,
    extent: &Extent,
    contacts: &Contacts,
) -> Result<Rollout, ApiError> {
    let mut is_hidden = false;
    // An answer without some of the nodes would look like success.
    let only = extent.subcluster.as_ref().filter(|name| repo.is_global() && !name.is_global());
    if let Err(denied) = authorize_reports(app, caller, repo, only) {
        authorize(caller, Action::Commit(repo)).map_err(|_| denied)?;
        is_hidden = true;
    }
    let mut stages = app.core.rollouts().stages(repo, revision)?;
    stages.retain(|name, _| only.is_none_or(|only| name == only));
    stages.values_mut().for_each(|stage| show_running(app, caller, stage));
    // A reason may quote a node of any subcluster.
    if only.is_some() && authorize_reports(app, caller, repo, None).is_err() {
        stages.values_mut().for_each(hide_reasons);
    }

    let effects = app.core.effects();
    let followers = effects.followers(only.unwrap_or(repo), contacts)?;
    let scope = if extent.whole { Scope::WholeNodes } else { Scope::Revision };
    let judged = effects.verdicts(&followers, (repo, revision), &stages, scope)?;
    let (absent, unproven) =
        if extent.absence { effects.absence(&judged, (repo, revision), scope)? } else { Default::default() };
    let mut nodes: BTreeMap<String, RolloutNode> = BTreeMap::new();
    for one in &judged {
        let name = &one.follower.node.name;
        let mut shown = RolloutNode { absent: absent.contains(name), ..effects.shown(one, (repo, revision)) };
        former_services::warn_of_missing(&app.core, name, &mut shown)?;
        shown.state = shown.state.with_services(shown.degraded);
        nodes.insert(name.to_string(), shown);
    }
    let is_paused = |name: &&RepoName| app.core.rollouts().is_paused(name);
    let paused = stages.keys().filter(is_paused).map(ToString::to_string).collect();
    let subclusters = stages.into_values().collect();
    let confirm_within = app.core.rollouts().confirm_within(repo, revision);
    let unused = !nodes.is_empty() && effects.is_unused(repo, revision).unwrap_or_default();
    let mut rollout = Rollout {
        repo: repo.to_string(),
        revision,
        state: RolloutState::Running,
        nodes,
        subclusters,
        confirm_within,
        confirm_paused: app.core.rollouts().is_confirmation_paused(repo, revision),
        may_confirm: false,
        unused,
        paused,
        unproven,
    };
    rollout.state = verdict::state_of(&rollout);
    if rollout.state == RolloutState::Failed {
        mark_failed_stages(&mut rollout, &followers);
    }
    if is_hidden {
        hide_texts(&mut rollout);
    }
    name_blockers(&mut rollout);
    Ok(rollout)
}

/// No subcluster is done while one of its nodes is not healthy.
fn mark_failed_stages(rollout: &mut Rollout, followers: &[Follower]) {
    let unhealthy: BTreeSet<&str> = Tally::of(rollout).unhealthy.iter().map(|(name, _)| name.as_str()).collect();
    let nodes = followers.iter().map(|follower| &follower.node).filter(|node| unhealthy.contains(node.name.as_str()));
    let failed: BTreeSet<&str> = nodes.map(|node| node.subcluster.as_str()).collect();
    for stage in &mut rollout.subclusters {
        if stage.state == RolloutStage::Done && failed.contains(stage.subcluster.as_str()) {
            stage.state = RolloutStage::Failed;
        }
    }
}

/// Marks the caller's own commits, and leaves out those of repositories that the caller may not follow.
pub(crate) fn show_running(app: &App, caller: &Caller, stage: &mut SubclusterRollout) {
    show_commits(app, caller, &mut stage.running);
    if !follows_both(caller, &stage.subcluster) {
        stage.unconfirmed_base.iter_mut().for_each(|base| HIDDEN_COMMIT.clone_into(base));
    }
    if let Some(stop) = &mut stage.stop {
        show_stop(app, caller, stop);
    }
}

pub(super) fn show_stop(app: &App, caller: &Caller, stop: &mut Stop) {
    if stop.commits.iter().any(|commit| !may_follow(caller, &commit.repo)) {
        stop.remedy = format!("ask an administrator to end the stop, which holds {HIDDEN_COMMIT}");
    }
    show_commits(app, caller, &mut stop.commits);
    if !may_follow(caller, &stop.repo) {
        HIDDEN.clone_into(&mut stop.author);
    }
}

fn show_commits(app: &App, caller: &Caller, commits: &mut Vec<RunningCommit>) {
    let author = caller.author(app.cluster()).to_string();
    commits.retain(|commit| may_follow(caller, &commit.repo));
    for commit in commits {
        commit.own = commit.author == author;
    }
}

/// Whether the caller may follow all commits that a subcluster gets.
fn follows_both(caller: &Caller, subcluster: &str) -> bool {
    may_follow(caller, subcluster) && may_follow(caller, ec_wire::GLOBAL)
}

fn may_follow(caller: &Caller, repo: &str) -> bool {
    repo.parse().is_ok_and(|repo| authorize_following(caller, &repo).is_ok())
}

/// Removes what nodes have written, and the names of their services.
pub(super) fn hide_reasons(stage: &mut SubclusterRollout) {
    hide(&mut stage.reason);
    stage.stop.iter_mut().for_each(hide_services);
}

pub(super) fn hide_services(stop: &mut Stop) {
    HIDDEN.clone_into(&mut stop.reason);
    stop.output.clear();
    stop.untouched.clear();
    "services stay at an earlier revision".clone_into(&mut stop.pinned);
}

fn hide(text: &mut Option<String>) {
    *text = text.as_ref().map(|_| HIDDEN.to_owned());
}

/// Leaves the states, and removes all that nodes have written.
fn hide_texts(rollout: &mut Rollout) {
    for node in rollout.nodes.values_mut() {
        hide(&mut node.reason);
        if !node.warnings.is_empty() {
            node.warnings = vec![format!("a service has a warning or a failure, or its steps were skipped: {HIDDEN}")];
        }
        node.failure.iter_mut().for_each(|failure| (failure.service, failure.path) = (None, None));
        node.actions.clear();
        node.overridden_by.iter_mut().for_each(|path| "a file that is hidden from this account".clone_into(path));
    }
    rollout.unproven.iter_mut().for_each(|line| HIDDEN.clone_into(line));
    rollout.subclusters.iter_mut().for_each(hide_reasons);
}

/// Says in the reason, which clients of every release show, where another revision is to blame.
fn name_blockers(rollout: &mut Rollout) {
    for node in rollout.nodes.values_mut().filter(|node| node.state == NodeHealth::Failed) {
        let blocker = node.failure.as_ref().and_then(|failure| failure.blocker_of(&rollout.repo, rollout.revision));
        if let Some((blocker, reason)) = blocker.zip(node.reason.as_mut()) {
            *reason = format!("blocked by {blocker}: {reason}");
        }
    }
}

impl Payload for RolloutRequest {}
impl Payload for ConfirmRequest {}

/// The commands of operators.
pub(crate) fn commands() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(change_rollout)).routes(routes!(confirm))
}

/// Pauses, resumes, aborts or promotes the running rollouts of a repository.
///
/// For `global` those of all subclusters that bring a revision of it.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/rollout", tag = "nodes", operation_id = "changeRollout",
    params(("repo" = String, Path, description = "The repository")), request_body = RolloutRequest, responses(
    (status = 204, description = "Done"),
    (status = 409, description = "No rollout is running", body = Problem, content_type = "application/problem+json"),
))]
async fn change_rollout(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(request): Json<RolloutRequest>,
) -> Result<StatusCode, ApiError> {
    let policy = rollout_policy::FILE.as_bytes();
    let permission = match request.action {
        RolloutAction::Pause | RolloutAction::Resume | RolloutAction::Abort => Action::WritePath(&repo, policy),
        // It has the effect of another policy.
        RolloutAction::Promote => Action::Control(&repo, policy),
    };
    authorize(&caller, permission)?;
    app.core.repos().get_or_catch_up(&repo).await?;
    if app.core.rollouts().command(&caller.actor(), &repo, request.action, caller.name()).await? {
        return Ok(StatusCode::NO_CONTENT);
    }
    let message = format!("no rollout of {repo} is running");
    Err(ApiError::new(Code::NotPossible, message).hint("`eccfg rollout` shows the newest revision"))
}

/// Confirms a commit that would be pinned otherwise.
///
/// It takes the permissions that the commit took.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/confirm", tag = "commits", operation_id = "confirm",
    params(("repo" = String, Path, description = "The repository")), request_body = ConfirmRequest, responses(
    (status = 200, description = "Confirmed", body = ConfirmResponse),
    (status = 409, description = "No commit waits for it", body = Problem, content_type = "application/problem+json"),
))]
async fn confirm(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(request): Json<ConfirmRequest>,
) -> Result<JsonBody<ConfirmResponse>, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    app.core.repos().get_or_catch_up(&repo).await?;
    let Some(confirmed) = app.core.rollouts().confirm(&caller.actor(), &repo, request.revision).await? else {
        let which = request.revision.map_or_else(String::new, |revision| format!("revision {revision} of "));
        let message = format!("{which}{repo} does not wait for a confirmation");
        return Err(ApiError::new(Code::NotPossible, message)
            .hint("it was confirmed, or its time is over: see `eccfg rollout`"));
    };
    app.core.sources().check_confirmed(confirmed.revisions.keys().cloned().collect()).await;
    let revisions: BTreeMap<String, u64> =
        confirmed.revisions.into_iter().map(|(repo, revision)| (repo.to_string(), revision)).collect();
    Ok(JsonBody(ConfirmResponse { revisions }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn with_hold(left: Option<&str>) -> Rollout {
        let stage = json!({"subcluster": "default", "state": "running", "rings": [], "hold_left": left});
        let rollout = json!({"repo": "default", "revision": 2, "state": "done", "nodes": {}, "subclusters": [stage]});
        serde_json::from_value(rollout).unwrap()
    }

    #[test]
    fn beginning_of_a_hold_is_an_event() {
        assert!(differs(&with_hold(None), &with_hold(Some("1h"))));
        assert!(!differs(&with_hold(Some("1h")), &with_hold(Some("59m"))));
    }
}
