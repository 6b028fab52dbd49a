//! Runs that were begun in the console, and their pages.
//!
//! A task calls the API as `eccfg run` does: once for all nodes, or for a restart once for each node.
//!
//! Invariants:
//! * A further node begins only when the run's page is requested, with the permissions of that request. So a restart
//!   ends when its user closes the page or logs out.
//! * Only the account that began a run sees it. It is kept in this server's memory, and nowhere else.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::runs::{NO_SERVICE, RESTART, RunRequest, RunStarted};
use ec_wire::sync::locked;
use ec_wire::{CommandInfo, CommandState};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};
use serde::Serialize;
use tokio::sync::oneshot;

use super::{RUNS, form_address, run_address};
use crate::answers::{Outcome, answer, outcomes, shown};
use crate::failure::notice;
use crate::frame::{Page, Section};
use crate::parts::{Tone, badge};
use crate::submission::Submission;
use crate::visit::Visit;

/// A further run displaces the oldest one that has ended, or else the oldest.
const KEPT_RUNS: usize = 50;
/// Characters of output that are kept of a run, and of each node at least.
const RUN_CHARS: usize = 300_000;
const NODE_CHARS: usize = 1_000;
/// How long a restart waits for its page. Browsers refresh a hidden page at least once a minute.
const PAGE_TIMEOUT: Duration = Duration::from_secs(90);

/// The runs of all users, oldest first.
#[derive(Default)]
pub(crate) struct RecentRuns(Mutex<VecDeque<Arc<Run>>>);

struct Run {
    /// The API's id for the first nodes.
    id: String,
    user: String,
    request: RunRequest,
    progress: Mutex<Progress>,
    /// Present while the task waits for a request of the page.
    waiting: Mutex<Option<oneshot::Sender<Visit>>>,
}

#[derive(Clone, Default, Serialize)]
struct Progress {
    done: Vec<String>,
    failed: Vec<String>,
    running: Vec<String>,
    not_begun: Vec<String>,
    /// The output of each call of the API, with the nodes that gave it.
    output: Vec<Vec<(Outcome, Vec<String>)>>,
    is_stopped: bool,
    has_ended: bool,
    #[serde(skip)]
    problem: Option<ApiError>,
}

/// Begins a run on the nodes that `request` lists, and returns its id.
pub(super) async fn begin(visit: &Visit, request: RunRequest) -> Result<String, ApiError> {
    let at_once = if request.command == RESTART { 1 } else { request.nodes.len() };
    let first: Vec<String> = request.nodes.iter().take(at_once).cloned().collect();
    let rest: Vec<String> = request.nodes.iter().skip(at_once).cloned().collect();
    let hold = request.command == RESTART && !rest.is_empty();
    let id = start(visit, &RunRequest { hold, ..request.clone() }, first.clone()).await?;

    let progress = Progress { running: first, not_begun: rest.clone(), ..Progress::default() };
    let run = Arc::new(Run {
        id: id.clone(),
        user: visit.caller.name().to_owned(),
        request,
        progress: Mutex::new(progress),
        waiting: Mutex::default(),
    });
    visit.console.runs.insert(Arc::clone(&run));
    tokio::spawn(run.drive(visit.clone(), rest));
    Ok(id)
}

async fn start(visit: &Visit, request: &RunRequest, nodes: Vec<String>) -> Result<String, ApiError> {
    let started: RunStarted = visit.post(RUNS, &RunRequest { nodes, ..request.clone() }).await?;
    started.id.ok_or_else(|| ApiError::internal_text("a run has no id"))
}

pub(crate) async fn page(visit: Visit, Path(id): Path<String>) -> Result<Response, ApiError> {
    let run = visit.console.runs.find(&visit, &id)?;
    if let Some(task) = locked(&run.waiting).take() {
        // The task may just have timed out.
        drop(task.send(visit.clone()));
    }
    let progress = locked(&run.progress).clone();
    Ok(visit.show(&RunPage { run, progress }))
}

pub(crate) async fn stop(Path(id): Path<String>, Submission { visit, .. }: Submission) -> Result<Response, ApiError> {
    let run = visit.console.runs.find(&visit, &id)?;
    locked(&run.progress).is_stopped = true;
    Ok(Redirect::to(&run_address(&id)).into_response())
}

impl RecentRuns {
    /// The user's runs, newest first.
    pub(crate) fn list(&self, visit: &Visit) -> Html {
        let mut runs: Vec<Arc<Run>> = locked(&self.0).iter().rev().cloned().collect();
        runs.retain(|run| run.is_visible_to(visit));
        html! {
            @if !runs.is_empty() {
                table.rows {
                    thead { tr { th { "Your recent runs" } th { "State" } } }
                    tbody {
                        @for run in &runs {
                            tr {
                                th scope="row" { a href=(run_address(&run.id)) { (run.request.line()) } }
                                td { (run.state()) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn insert(&self, run: Arc<Run>) {
        let mut runs = locked(&self.0);
        if runs.len() >= KEPT_RUNS {
            let ended = runs.iter().position(|run| locked(&run.progress).has_ended);
            runs.remove(ended.unwrap_or(0));
        }
        runs.push_back(run);
    }

    fn find(&self, visit: &Visit, id: &str) -> Result<Arc<Run>, ApiError> {
        let found = locked(&self.0).iter().find(|run| run.id == id && run.is_visible_to(visit)).cloned();
        found.ok_or_else(|| {
            ApiError::not_found("this server does not have that run, and begins it on no further node")
                .hint("the audit log lists the nodes that a run has reached")
        })
    }
}

impl Run {
    /// A limited token of the same account sees no run.
    fn is_visible_to(&self, visit: &Visit) -> bool {
        self.user == visit.caller.name() && authorize(&visit.caller, Action::RunDeclared).is_ok()
    }

    async fn drive(self: Arc<Self>, visit: Visit, rest: Vec<String>) {
        let result = self.take_turns(visit, rest).await;
        let mut progress = locked(&self.progress);
        progress.problem = result.err();
        progress.has_ended = true;
    }

    /// Follows the nodes that have begun, and then runs the command on one of `rest` at a time.
    async fn take_turns(&self, visit: Visit, rest: Vec<String>) -> Result<(), ApiError> {
        self.follow(&visit, &self.id, 0).await?;
        for (turn, node) in (1..).zip(rest) {
            let Some(visit) = self.next_visit().await else { break };
            let id = start(&visit, &self.request, vec![node.clone()]).await?;
            locked(&self.progress).begin(node);
            self.follow(&visit, &id, turn).await?;
        }
        Ok(())
    }

    /// Records the output of a call of the API until all its nodes have ended.
    async fn follow(&self, visit: &Visit, id: &str, turn: usize) -> Result<(), ApiError> {
        let path = format!("{RUNS}/{}", escape(id));
        loop {
            let info: CommandInfo = visit.get_and_wait(&path, 1).await?;
            let has_ended = info.state != CommandState::Running;
            self.record(info, turn);
            if has_ended {
                return Ok(());
            }
        }
    }

    fn record(&self, mut info: CommandInfo, turn: usize) {
        info.answers.retain(|_, answer| answer.code != NO_SERVICE);
        let mut output = Vec::new();
        for (outcome, nodes) in outcomes(&info.answers) {
            let chars = (RUN_CHARS * nodes.len() / self.request.nodes.len().max(1)).max(NODE_CHARS);
            let shortened = Outcome { text: shown(&outcome.text, chars), ..outcome };
            output.push((shortened, nodes.into_iter().map(str::to_owned).collect()));
        }

        let mut progress = locked(&self.progress);
        progress.output.truncate(turn);
        progress.output.push(output);
        // These lists still have the nodes of earlier turns.
        progress.done.retain(|node| !info.nodes.contains(node));
        progress.failed.retain(|node| !info.nodes.contains(node));
        progress.running = info.waiting;
        for (node, answer) in info.answers {
            if answer.error.is_some() {
                progress.failed.push(node);
            } else if answer.ok.is_some() {
                progress.done.push(node);
            }
        }
    }

    /// Waits for the next request of the page. Returns `None` if no further node may begin.
    async fn next_visit(&self) -> Option<Visit> {
        if !locked(&self.progress).may_go_on() {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        *locked(&self.waiting) = Some(sender);
        let visit = tokio::time::timeout(PAGE_TIMEOUT, receiver).await.ok()?.ok()?;
        locked(&self.progress).may_go_on().then_some(visit)
    }

    fn state(&self) -> Html {
        let is_waiting = locked(&self.waiting).is_some();
        let progress = locked(&self.progress);
        if is_waiting && !progress.has_ended { badge(Tone::Warn, "waits for its page") } else { progress.state() }
    }
}

impl Progress {
    fn begin(&mut self, node: String) {
        self.not_begun.retain(|other| *other != node);
        self.running.push(node);
    }

    fn may_go_on(&self) -> bool {
        self.failed.is_empty() && self.running.is_empty() && !self.is_stopped
    }

    fn state(&self) -> Html {
        if !self.has_ended {
            badge(Tone::Busy, "running")
        } else if !self.failed.is_empty() || self.problem.is_some() {
            badge(Tone::Bad, "failed")
        } else if !self.not_begun.is_empty() {
            badge(Tone::Warn, "stopped")
        } else {
            badge(Tone::Good, "finished")
        }
    }

    /// The nodes of each state.
    fn lists(&self) -> [(&str, &[String]); 4] {
        let running = if self.has_ended { "Unknown" } else { "Running" };
        [("Done", &self.done), ("Failed", &self.failed), (running, &self.running), ("Not begun", &self.not_begun)]
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct RunPage {
    #[serde(skip)]
    run: Arc<Run>,
    progress: Progress,
}

impl Page for RunPage {
    fn title(&self) -> String {
        self.run.request.line()
    }

    fn section(&self) -> Section {
        Section::Commands
    }

    fn main(&self, visit: &Visit) -> Html {
        let Self { run, progress } = self;
        let is_running = !progress.has_ended;
        let has_further_turns = is_running && run.request.command == RESTART && !progress.not_begun.is_empty();
        html! {
            nav.path aria-label="Commands" { a href="/commands" { "commands" } " / " b { (run.request.service) } }
            h1 { (self.title()) }
            div #live data-live data-every=[is_running.then_some("1")] data-also-hidden[has_further_turns] {
                p { (progress.state()) }
                @if let Some(problem) = &progress.problem { (notice(problem)) }
                @for (state, nodes) in progress.lists() {
                    @if !nodes.is_empty() { p { b { (state) ":" } " " (nodes.join(", ")) } }
                }
                @if has_further_turns && progress.is_stopped {
                    p { "No further node begins." }
                } @else if has_further_turns {
                    form method="post" action={ (run_address(&run.id)) "/stop" } {
                        p { "Keep this page open, or no further node begins." noscript { " Reload it to go on." } }
                        input type="hidden" name="csrf" value=(visit.csrf());
                        button { "Stop after this node" }
                    }
                }
                @for (outcome, nodes) in progress.output.iter().flatten() {
                    (answer(outcome.is_good, &outcome.text, &nodes.iter().map(String::as_str).collect::<Vec<_>>()))
                }
            }
            p.actions { a.button href=(form_address(&run.request.service, &run.request.command)) { "Run again" } }
        }
    }
}
