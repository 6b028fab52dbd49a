//! Commands to the programs of nodes: send them, read the answers as a document or as a stream, and take the
//! nodes' answers. [`ecconfigd_replica::delegation`] says how they travel.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use config_documents::hint::nearest;
use ec_daemon::control::programs::{self, PROGRAMS, Program};
use ec_daemon::control::{Declaration, Failure};
use ec_daemon::delegation;
use ec_wire::ANSWER_LIMIT_BYTES;
use ec_wire::runs::is_run;
use ec_wire::units::HumanDuration;
use ec_wire::{
    AccountRole, AnswerReceipt, CommandAnswer, CommandInfo, CommandRequest, CommandState, ProgramCommand, ProgramInfo,
};
use ecconfigd_replica::commands::Order;
use ecconfigd_replica::delegation::{CommandId, OF_PAGE, collect};
use ecconfigd_replica::entry::{NodeName, RepoName};
use futures::Stream;
use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{hand_work, runs};
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query, accepts, number, preferred_wait_s};
use crate::limits::Limits;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::routes::repos::watch::{EVENT_STREAM, event_stream, last_event_id};

/// How long nodes may take unless the request says otherwise.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Following a log for longer takes another request.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a stream waits for events before it asks again.
const EVENTS_WAIT: Duration = Duration::from_secs(20);

impl Payload for CommandRequest {}

impl Payload for CommandAnswer {
    /// The largest value, and the parts that are sent with it.
    fn limit_bytes(_: &Limits) -> usize {
        ANSWER_LIMIT_BYTES + (1 << 20)
    }
}

/// The endpoints that answer at once.
pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(answer)).routes(routes!(list_programs))
}

/// The endpoints that may wait for nodes.
pub(crate) fn waiting_routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(list, send, flush))
        .routes(routes!(read, cancel))
        .merge(hand_work::routes())
        .merge(runs::routes())
}

/// Sends a command to the programs of nodes.
///
/// The answers arrive while the nodes work: the response has those that came within `Prefer: wait=SECONDS`,
/// by default none. The others are read by the id. A command that changes something is recorded with its
/// author before it is sent.
#[utoipa::path(post, path = "/api/v1/commands", tag = "commands", operation_id = "sendCommand", params(
    ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`"),
), request_body = CommandRequest, responses(
    (status = 201, description = "Sent", body = CommandInfo,
        headers(("Location" = String, description = "Where the answers are read"))),
))]
async fn send(
    State(app): State<Arc<App>>,
    caller: Caller,
    headers: HeaderMap,
    Json(request): Json<CommandRequest>,
) -> Result<Response, ApiError> {
    let _permit = app.permits.watchers.acquire().await?;
    let id = app.send_command(&caller, request).await?;
    let info = app.command_answers(id, wait(&app, &headers)).await?;
    let location = [(header::LOCATION, format!("/api/v1/commands/{id}"))];
    app.blocking(move || Ok((StatusCode::CREATED, location, JsonBody(info)).into_response())).await
}

/// Selects commands.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// Only commands with this command line.
    command: Option<String>,
    /// Only commands that were sent to this node.
    #[param(value_type = Option<String>)]
    node: Option<NodeName>,
    /// Only so many, the newest.
    #[serde(default, deserialize_with = "number")]
    #[param(value_type = Option<u64>)]
    limit: Option<usize>,
}

/// Lists the commands whose answers are kept, and those that changed something; the newest first, without the
/// answers.
#[utoipa::path(get, path = "/api/v1/commands", tag = "commands", operation_id = "listCommands", params(ListQuery), responses(
    (status = 200, description = "The commands", body = Vec<CommandInfo>),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<ListQuery>,
) -> Result<JsonBody<Vec<CommandInfo>>, ApiError> {
    authorize(&caller, Action::Command(AccountRole::Reader))?;
    let mut commands = app.core.commands().all().await?;
    // Quotes and spaces may differ.
    let words = |line: &str| delegation::split(line).ok();
    let wanted = query.command.as_deref().map(words);
    commands.retain(|command| {
        !is_run(&command.command)
            && (command.role != AccountRole::Reader || !command.command.starts_with(OF_PAGE))
            && wanted.as_ref().is_none_or(|wanted| *wanted == words(&command.command))
            && query.node.as_ref().is_none_or(|node| command.nodes.iter().any(|name| name == node.as_str()))
            && authorize(&caller, Action::Command(command.role)).is_ok()
    });
    commands.truncate(query.limit.unwrap_or(usize::MAX));
    Ok(JsonBody(commands))
}

/// Forgets the answers of all finished commands.
#[utoipa::path(delete, path = "/api/v1/commands", tag = "commands", operation_id = "flushCommands", responses(
    (status = 204, description = "Forgotten"),
))]
async fn flush(State(app): State<Arc<App>>, caller: Caller) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::Command(AccountRole::Committer))?;
    app.core.commands().flush().await;
    app.events.done(caller.actor().event("command.flush", ""));
    tracing::info!(by = caller.name(), "the answers to commands were flushed");
    Ok(StatusCode::NO_CONTENT)
}

/// Returns a command with the answers of the nodes.
///
/// Waits up to `Prefer: wait=SECONDS` until all nodes have answered. With `Accept: text/event-stream` a
/// stream of events `answer`, each a `CommandEvent`, and at the end one event `end` with the command.
/// `Last-Event-ID` resumes it.
#[utoipa::path(get, path = "/api/v1/commands/{id}", tag = "commands", operation_id = "getCommand", params(
    ("id" = String, Path, description = "The command's id"),
    ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`"),
    ("Last-Event-ID" = Option<u64>, Header, description = "The last event that a stream delivered"),
), responses(
    (status = 200, description = "The command, or a stream of its answers", content(
        (CommandInfo = "application/json"), (String = "text/event-stream"),
    )),
))]
async fn read(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(id): Path<CommandId>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let info = app.core.commands().get(id).await?;
    may_see(&caller, &info)?;
    answers(app, caller, id, &info, &headers).await
}

/// Responds with the answers to a command that the caller may see, as a document or as a stream.
pub(super) async fn answers(
    app: Arc<App>,
    caller: Caller,
    id: CommandId,
    info: &CommandInfo,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let permit = app.permits.watchers.acquire().await?;
    if !accepts(headers, EVENT_STREAM) {
        let info = app.command_answers(id, wait(&app, headers)).await?;
        return app.blocking(move || Ok(JsonBody(info).into_response())).await;
    }
    if info.state == CommandState::Forgotten {
        return Err(ApiError::not_found("the answers to this command are no longer kept"));
    }
    let after = last_event_id(headers)?.unwrap_or_default();
    let events = answer_events(app.clone(), id, usize::try_from(after).unwrap_or(usize::MAX));
    Ok(event_stream(app, caller, after, events, permit))
}

/// Ends a command: its nodes stop it with their next answer.
#[utoipa::path(delete, path = "/api/v1/commands/{id}", tag = "commands", operation_id = "cancelCommand", params(
    ("id" = String, Path, description = "The command's id"),
), responses(
    (status = 204, description = "Ended"),
))]
async fn cancel(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(id): Path<CommandId>,
) -> Result<StatusCode, ApiError> {
    let command = app.core.commands().get(id).await?;
    may_see(&caller, &command)?;
    app.core.commands().cancel(id, caller.name()).await?;
    // The audit log has no commands that only read.
    if command.role != AccountRole::Reader {
        app.events.done(caller.actor().event("command.cancel", command.command));
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Takes what a node answers to a command.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/answers", tag = "commands", operation_id = "answerCommand", params(
    ("node" = String, Path, description = "The node"),
), request_body = CommandAnswer, responses(
    (status = 200, description = "Whether more is wanted", body = AnswerReceipt),
))]
async fn answer(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(answer): Json<CommandAnswer>,
) -> Result<JsonBody<AnswerReceipt>, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    answer.command.parse::<CommandId>().map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?;
    Ok(JsonBody(app.core.commands().answer(&node, answer).await?))
}

/// Lists the commands that nodes accept, by program. Without a program are those that all programs of a node
/// answer.
#[utoipa::path(get, path = "/api/v1/programs", tag = "commands", operation_id = "listPrograms", responses(
    (status = 200, description = "The programs", body = Vec<ProgramInfo>),
))]
async fn list_programs(caller: Caller) -> Result<JsonBody<Vec<ProgramInfo>>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    let command = |declaration: &Declaration| ProgramCommand {
        name: declaration.name.into(),
        usage: declaration.usage(),
        help: declaration.help.into(),
        role: declaration.role,
        changes: declaration.changes,
    };
    let of_node =
        ProgramInfo { program: String::new(), commands: programs::NODE.iter().copied().map(command).collect() };
    let of_program = |program: &Program| ProgramInfo {
        program: program.name.into(),
        commands: program.commands().map(command).collect(),
    };
    Ok(JsonBody(std::iter::once(of_node).chain(PROGRAMS.iter().map(of_program)).collect()))
}

/// Trial runs need less than the other commands of their role. Answers may quote any file.
fn may_see(caller: &Caller, command: &CommandInfo) -> Result<(), ApiError> {
    if is_run(&command.command) {
        return Err(ApiError::not_found(format!("{} is a run, whose output goes only to its caller", command.id)));
    }
    if let Ok(parsed) = delegation::parse(&command.command) {
        refuse_reserved(parsed.declaration)?;
    }
    let needed = if caller.name() == command.user { AccountRole::Reader } else { command.role };
    authorize(caller, Action::Command(needed))
}

/// These commands have routes of their own, which check other permissions.
fn refuse_reserved(declaration: &Declaration) -> Result<(), ApiError> {
    let hint = if declaration.name == hand_work::COMMAND {
        "run `eccfg node diff NODE`"
    } else if declaration == &programs::agent::RUN {
        "use `eccfg run SERVICE COMMAND`"
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::Invalid, "only servers use this command").hint(hint))
}

pub(super) fn unknown_node(name: &str, known: Vec<&str>) -> ApiError {
    let error = ApiError::new(Code::Invalid, format!("no node {name} has joined or enrolled"));
    match nearest(name, known) {
        Some(meant) => error.hint(format!("did you mean {meant}?")),
        None => error.hint("`eccfg node list` shows the nodes"),
    }
}

fn wait(app: &App, headers: &HeaderMap) -> Duration {
    preferred_wait_s(headers).map_or(Duration::ZERO, Duration::from_secs).min(app.limits.current().max_wait)
}

fn invalid(failure: Failure) -> ApiError {
    let error = ApiError::new(Code::Invalid, failure.message);
    match failure.hint {
        Some(hint) => error.hint(hint),
        None => error,
    }
}

impl App {
    /// Checks a command, selects its nodes and sends it.
    pub(crate) async fn send_command(&self, caller: &Caller, request: CommandRequest) -> Result<CommandId, ApiError> {
        let command = delegation::parse(&request.command).map_err(invalid)?;
        authorize(caller, Action::Command(command.declaration.role))?;
        refuse_reserved(command.declaration)?;
        self.core.quorum().ensure_connected()?;
        let timeout = timeout_or(request.timeout.as_deref(), TIMEOUT)?;
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            return Err(ApiError::new(Code::Invalid, "timeout must be more than 0s and at most 1d"));
        }
        // A forgotten selector must not mean all nodes.
        if !request.has_selector() && !request.all {
            return Err(ApiError::new(Code::Invalid, "no node is selected").hint("set nodes, subcluster, label or all"));
        }
        let nodes = self.select_nodes(caller, &request).await?;
        if std::ptr::eq(command.declaration, &programs::agent::DISCARD) {
            self.may_discard(caller, &nodes)?;
        }
        if command.declaration.name == "adopting" {
            self.may_override(caller, &nodes)?;
        }
        if [&programs::cidr::BLOCK, &programs::cidr::UNBLOCK].contains(&command.declaration) {
            self.may_block(caller, &nodes)?;
        }
        if programs::MAINTENANCE_STEPS.contains(&command.declaration) {
            self.may_maintain(caller, &nodes).await?;
        }
        if command.declaration == &programs::duravip::RECOVER {
            self.may_override(caller, &nodes)?;
        }
        if command.declaration == &programs::logd::ACCEPT_LOSS {
            self.may_override(caller, &nodes)?;
        }
        let changes = command.declaration.changes;
        // A token or a limit may allow less than the account's role.
        let may = |role: &AccountRole| authorize(caller, Action::Command(*role)).is_ok();
        let role = [AccountRole::Admin, AccountRole::Committer].into_iter().find(may).unwrap_or(AccountRole::Reader);
        let (line, user) = (request.command, caller.name().to_owned());
        if changes || !line.starts_with(OF_PAGE) {
            tracing::info!(by = user, command = line, nodes = nodes.len(), "a command is sent");
        }
        Ok(self.core.commands().send(&caller.actor(), Order { command, line, user, role, nodes, timeout }).await?)
    }

    /// Dropping an edit changes what a service runs, as a commit of any of its files would.
    fn may_discard(&self, caller: &Caller, nodes: &[NodeName]) -> Result<(), ApiError> {
        nodes.iter().try_for_each(|node| {
            let subcluster = &self.core.nodes().get(node)?.subcluster;
            authorize(caller, Action::Control(subcluster, node.as_str().as_bytes()))
        })
    }

    /// A block changes the firewall of all nodes of a subcluster, as a commit of their `cidr.toml` could.
    fn may_block(&self, caller: &Caller, nodes: &[NodeName]) -> Result<(), ApiError> {
        for node in nodes {
            let record = self.core.nodes().get(node)?;
            authorize(caller, Action::Control(&record.subcluster, programs::cidr::BLOCKING_DOCUMENT.as_bytes()))?;
        }
        Ok(())
    }

    /// Overriding DuraVIP's quorum, or giving up an archive of logs, concerns a whole subcluster.
    fn may_override(&self, caller: &Caller, nodes: &[NodeName]) -> Result<(), ApiError> {
        for node in nodes {
            // The empty path is the repository's root.
            authorize(caller, Action::Control(&self.core.nodes().get(node)?.subcluster, b""))?;
        }
        Ok(())
    }

    /// The nodes that a request selects. Their answers show their configuration, so the caller has to be
    /// allowed to read their subclusters.
    pub(crate) async fn select_nodes(
        &self,
        caller: &Caller,
        request: &CommandRequest,
    ) -> Result<Vec<NodeName>, ApiError> {
        let all = self.core.nodes().all();
        let labelled = match &request.label {
            None => None,
            Some(label) => {
                let named = self.named_nodes(self.core.repos().head(&RepoName::global())?).await?;
                let nodes = named.nodes.into_values().filter(|node| node.labels.contains(label));
                Some(nodes.map(|node| node.name).collect::<BTreeSet<String>>())
            }
        };
        let known: Vec<&str> = all.iter().map(|record| record.name.as_str()).collect();
        if let Some(unknown) = request.nodes.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(unknown_node(unknown, known));
        }
        let selected = all.iter().filter(|record| {
            let (name, subcluster) = (record.name.as_str(), record.subcluster.as_str());
            (request.nodes.is_empty() || request.nodes.iter().any(|node| node == name))
                && request.subcluster.as_ref().is_none_or(|wanted| wanted == subcluster)
                && labelled.as_ref().is_none_or(|labelled| labelled.contains(name))
        });
        let selected: Vec<_> = selected.collect();
        if selected.is_empty() {
            return Err(ApiError::new(Code::Invalid, "no node is selected")
                .hint("`eccfg node list` shows the nodes with their subclusters"));
        }
        let subclusters: BTreeSet<&RepoName> = selected.iter().map(|record| &record.subcluster).collect();
        subclusters.into_iter().try_for_each(|subcluster| authorize(caller, Action::Read(subcluster)))?;
        Ok(selected.into_iter().map(|record| record.name.clone()).collect())
    }

    /// A command with the answers that arrive within `wait`.
    pub(crate) async fn command_answers(&self, id: CommandId, wait: Duration) -> Result<CommandInfo, ApiError> {
        let deadline = Instant::now() + wait;
        let (mut answers, mut after) = (BTreeMap::new(), 0);
        if self.core.commands().get(id).await?.state != CommandState::Forgotten {
            loop {
                let left = deadline.saturating_duration_since(Instant::now());
                let batch = self.core.commands().events(id, after, left).await?;
                // Many nodes that follow a log may always have sent another event.
                let (is_last, is_over) = (batch.is_done, batch.is_all && Instant::now() >= deadline);
                after = batch.next;
                collect(&mut answers, batch.events);
                if is_last || is_over {
                    break;
                }
            }
        }
        Ok(CommandInfo { answers, ..self.core.commands().get(id).await? })
    }
}

/// The events after a position. Several that are there already are one chunk.
fn answer_events(app: Arc<App>, id: CommandId, after: usize) -> impl Stream<Item = Bytes> + Send + 'static {
    futures::stream::unfold((app, Some(after)), move |(app, after)| async move {
        let mut after = after?;
        loop {
            // The client reconnects to a server that knows more.
            let batch = app.core.commands().events(id, after, EVENTS_WAIT).await.ok()?;
            let mut text = String::new();
            // Not counted from `after`, which the client may have made up.
            let first = batch.next - batch.events.len() + 1;
            for (number, event) in (first..).zip(&batch.events) {
                let json = serde_json::to_string(event).ok()?;
                let _ = write!(text, "id: {number}\nevent: answer\ndata: {json}\n\n");
            }
            after = batch.next;
            if batch.is_done {
                let json = serde_json::to_string(&app.core.commands().get(id).await.ok()?).ok()?;
                let _ = write!(text, "event: end\ndata: {json}\n\n");
                return Some((text.into(), (app, None)));
            }
            if !text.is_empty() {
                return Some((text.into(), (app, Some(after))));
            }
        }
    })
}

/// Parses the `timeout` of a request.
pub(crate) fn timeout_or(text: Option<&str>, default: Duration) -> Result<Duration, ApiError> {
    let Some(text) = text else { return Ok(default) };
    text.parse().map(HumanDuration::get).map_err(|error| ApiError::new(Code::Invalid, error.to_string()))
}
