//! Lists and runs the commands that services declare.
//!
//! Invariants: a request that one of its nodes would refuse runs on none. Output reaches only the account that has asked
//! for it.
//!
//! Non-goal: going from node to node. The client does that, so no further node begins when the client goes away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::Response;
use config_documents::hint::nearest;
use ec_wire::CommandInfo;
use ec_wire::name_lists::many_names;
use ec_wire::runs::{self, OfferedCommand, RunCaller, RunOrder, RunRequest, RunStarted};
use ecconfigd_replica::commands::{Declared, Offer};
use ecconfigd_replica::delegation::CommandId;
use ecconfigd_replica::entry::{NodeName, NodeRecord, RepoName};
use ecconfigd_replica::tree_files::in_repository;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::commands::{answers, unknown_node};
use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for RunRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(start)).routes(routes!(read))
}

/// Selects services and nodes.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// Only this service.
    service: Option<String>,
    /// Only these nodes, separated by commas.
    nodes: Option<String>,
    /// Only the nodes of this group.
    group: Option<String>,
    /// Only the nodes of this subcluster.
    subcluster: Option<String>,
}

/// The nodes that match all that is given.
struct Selection<'a> {
    nodes: &'a [String],
    group: Option<&'a str>,
    subcluster: Option<&'a str>,
}

/// Lists the commands of the services that nodes run.
///
/// A caller that may not read the repositories gets only the commands that it may run.
#[utoipa::path(get, path = "/api/v1/service-commands", tag = "commands", operation_id = "listServiceCommands", params(ListQuery), responses(
    (status = 200, description = "The commands, by service and name", body = Vec<OfferedCommand>),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<ListQuery>,
) -> Result<JsonBody<Vec<OfferedCommand>>, ApiError> {
    authorize_runs(&caller)?;
    let names = query.nodes.iter().flat_map(|nodes| nodes.split_terminator(','));
    let nodes: Vec<String> = names.map(str::to_owned).collect();
    let selection = Selection { nodes: &nodes, group: query.group.as_deref(), subcluster: query.subcluster.as_deref() };
    let offers = app.offers(&selection, query.service.clone()).await?;
    Ok(JsonBody(visible_commands(&caller, &offers)))
}

/// Runs a command of a service on nodes.
///
/// The caller needs `control` over the command's declaration, or a group that its `allow` names. `force` always needs
/// `control`. Nodes without the service are left out. `restart` goes to one node per request.
#[utoipa::path(post, path = "/api/v1/runs", tag = "commands", operation_id = "startRun", request_body = RunRequest, responses(
    (status = 201, description = "Sent", body = RunStarted),
    (status = 200, description = "A dry run: it would be sent", body = RunStarted),
))]
async fn start(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<RunRequest>,
) -> Result<(StatusCode, JsonBody<RunStarted>), ApiError> {
    authorize_runs(&caller)?;
    app.core.quorum().ensure_connected()?;
    let offers = app.offers(&selection_of(&request)?, Some(request.service.clone())).await?;
    let runner = runner(&caller, &offers);
    let timeout = check(&caller, &runner, &request, &offers)?;

    let mut nodes: Vec<NodeName> = offers.into_iter().flat_map(|offer| offer.nodes).collect();
    nodes.sort();
    let names = nodes.iter().map(ToString::to_string).collect();
    if request.dry_run {
        return Ok((StatusCode::OK, JsonBody(RunStarted { id: None, nodes: names })));
    }
    if request.command == runs::RESTART && nodes.len() > 1 {
        let error = ApiError::new(Code::Invalid, "restart runs on one node at a time");
        return Err(error.hint("send one request for each node, as `eccfg run` does"));
    }

    let line = request.line();
    let RunRequest { service, command, values, force, hold, .. } = request;
    let order = RunOrder { service, command, values, force, hold, caller: runner };
    let id = app.core.runs().start(&caller.actor(), line, &order, nodes, timeout).await?;
    Ok((StatusCode::CREATED, JsonBody(RunStarted { id: Some(id.to_string()), nodes: names })))
}

/// Returns the output of a run, in the same forms as the answers to a command.
///
/// Only the account that has started the run can read it, until a minute after its end.
#[utoipa::path(get, path = "/api/v1/runs/{id}", tag = "commands", operation_id = "getRun", params(
    ("id" = String, Path, description = "The run's id"),
    ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`"),
    ("Last-Event-ID" = Option<u64>, Header, description = "The last event that a stream delivered"),
), responses(
    (status = 200, description = "The run, or a stream of its output", content(
        (CommandInfo = "application/json"), (String = "text/event-stream"),
    )),
))]
async fn read(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(id): Path<CommandId>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize_runs(&caller)?;
    let info = app.core.commands().get(id).await?;
    if !runs::is_run(&info.command) || info.user != caller.name() {
        return Err(ApiError::not_found(format!("{} has started no run {id}", caller.name())));
    }
    answers(app, caller, id, &info, &headers).await
}

/// Checks whether this login may run any command of a service.
fn authorize_runs(caller: &Caller) -> Result<(), ApiError> {
    let is_limited = matches!(&caller.principal, Principal::User { permissions, .. } if permissions.limit.is_some());
    match authorize(caller, Action::RunDeclared) {
        Err(error) if is_limited => Err(error.hint("this token is limited; use a login or a token without limits")),
        other => other,
    }
}

/// Returns what the caller may do with the commands of these offers.
fn runner(caller: &Caller, offers: &[Offer]) -> RunCaller {
    let mut runner = RunCaller { name: caller.name().to_owned(), ..RunCaller::default() };
    let Principal::User { permissions, .. } = &caller.principal else { return runner };
    runner.groups = permissions.groups.iter().cloned().collect();
    runner.controls_all = permissions.is_admin();
    if runner.controls_all {
        return runner;
    }
    for offer in offers {
        for source in offer.commands.values().flat_map(|declared| &declared.sources) {
            let (repo, path) = in_repository(&offer.subcluster, source);
            if permissions.allow(Action::Control(&repo, path.as_bytes())) {
                runner.controls.entry(offer.subcluster.to_string()).or_default().insert(source.clone());
            }
        }
    }
    runner
}

fn may_run(runner: &RunCaller, offer: &Offer, declared: &Declared) -> bool {
    runner.may_run(offer.subcluster.as_str(), &declared.sources, &declared.command.allow)
}

/// Returns the commands that the caller may run, or may read in the repositories.
fn visible_commands(caller: &Caller, offers: &[Offer]) -> Vec<OfferedCommand> {
    let runner = runner(caller, offers);
    let mut nodes_by_command = BTreeMap::new();
    for offer in offers {
        let reads_all = caller.reads_all(&offer.subcluster) && caller.reads_all(&RepoName::global());
        for (name, declared) in &offer.commands {
            let allowed = may_run(&runner, offer, declared);
            if !allowed && !reads_all {
                continue;
            }
            let key = (offer.service.clone(), name.clone(), declared.command.arguments.clone(), allowed);
            let nodes: &mut BTreeSet<String> = nodes_by_command.entry(key).or_default();
            nodes.extend(offer.nodes.iter().map(ToString::to_string));
        }
    }
    let mut commands = Vec::new();
    for ((service, command, arguments, allowed), nodes) in nodes_by_command {
        commands.push(OfferedCommand { service, command, arguments, allowed, nodes: nodes.into_iter().collect() });
    }
    commands
}

/// Checks a request against what each node has. Returns the longest timeout of the command.
fn check(caller: &Caller, runner: &RunCaller, request: &RunRequest, offers: &[Offer]) -> Result<Duration, ApiError> {
    let service = &request.service;
    if offers.is_empty() {
        let error = ApiError::not_found(format!("no selected node has the service {service}"));
        return Err(error.hint("only the services of services.toml have commands; `eccfg service list` lists them"));
    }
    if request.force && request.command != runs::RESTART {
        return Err(ApiError::new(Code::Invalid, "only restart can be forced"));
    }
    let mut timeout = Duration::ZERO;
    for offer in offers {
        let declared = offer.commands.get(&request.command).ok_or_else(|| unknown_command(caller, request, offer))?;
        if !may_run(runner, offer, declared) {
            let message = format!("{} may not run {service} {} on {}", runner.name, request.command, nodes_of(offer));
            let groups = match declared.command.allow.as_slice() {
                [] => "a group that its `allow` names".to_owned(),
                allowed => format!("one of the groups in its `allow`: {}", allowed.join(", ")),
            };
            let hint = format!("that needs `control` over the command's declaration, or {groups}");
            return Err(ApiError::new(Code::Forbidden, message).hint(hint));
        }
        if request.force && !runner.may_force(offer.subcluster.as_str(), &declared.sources) {
            let message = format!("{} may not force the restart of {service} on {}", runner.name, nodes_of(offer));
            let hint = "that needs `control` over the command's declaration; `allow` permits only an ordinary restart";
            return Err(ApiError::new(Code::Forbidden, message).hint(hint));
        }
        if let Err(bad) = declared.command.check(&request.values) {
            let error = ApiError::new(Code::Invalid, format!("{service} {}: {bad}", request.command));
            return Err(error.hint(format!("`eccfg run {service}` shows the values of each command")));
        }
        timeout = timeout.max(declared.command.timeout.get());
    }
    Ok(timeout)
}

fn unknown_command(caller: &Caller, request: &RunRequest, offer: &Offer) -> ApiError {
    let RunRequest { service, command, .. } = request;
    let error = ApiError::new(Code::Invalid, format!("{service} has no command {command} on {}", nodes_of(offer)));
    let visible = visible_commands(caller, std::slice::from_ref(offer));
    let known: Vec<&str> = visible.iter().map(|offered| offered.command.as_str()).collect();
    match nearest(command, known) {
        Some(meant) => error.hint(format!("did you mean {meant}?")),
        None => error.hint(format!("`eccfg run {service}` lists its commands")),
    }
}

fn nodes_of(offer: &Offer) -> String {
    many_names(&offer.nodes.iter().map(NodeName::as_str).collect::<Vec<_>>())
}

/// A forgotten selection must not mean all nodes.
fn selection_of(request: &RunRequest) -> Result<Selection<'_>, ApiError> {
    if request.nodes.is_empty() && request.group.is_none() && request.subcluster.is_none() && !request.all {
        return Err(ApiError::new(Code::Invalid, "no node is selected").hint("set nodes, group, subcluster or all"));
    }
    Ok(Selection { nodes: &request.nodes, group: request.group.as_deref(), subcluster: request.subcluster.as_deref() })
}

impl App {
    async fn offers(&self, selection: &Selection<'_>, service: Option<String>) -> Result<Vec<Offer>, ApiError> {
        let nodes = self.nodes_in(selection).await?;
        let core = self.core.clone();
        self.blocking(move || Ok(core.runs().offers(&nodes, service.as_deref())?)).await
    }

    async fn nodes_in(&self, selection: &Selection<'_>) -> Result<Vec<Arc<NodeRecord>>, ApiError> {
        let mut nodes = self.core.nodes().all();
        let known: Vec<&str> = nodes.iter().map(|record| record.name.as_str()).collect();
        if let Some(unknown) = selection.nodes.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(unknown_node(unknown, known));
        }
        if let Some(subcluster) = selection.subcluster {
            nodes.retain(|record| record.subcluster.as_str() == subcluster);
            if nodes.is_empty() {
                let error = ApiError::new(Code::Invalid, format!("no node is in the subcluster {subcluster}"));
                return Err(error.hint("`eccfg node list` shows the subcluster of each node"));
            }
        }
        if let Some(group) = selection.group {
            let cluster = self.named_nodes(self.core.repos().head(&RepoName::global())?).await?;
            nodes.retain(|record| cluster.groups_of(record.name.as_str()).iter().any(|own| own == group));
            if nodes.is_empty() {
                let selected = if selection.subcluster.is_some() { "selected " } else { "" };
                let error = ApiError::new(Code::Invalid, format!("no {selected}node is in the group {group}"));
                return Err(error.hint("global/cluster.toml has the groups of each node"));
            }
        }
        if !selection.nodes.is_empty() {
            nodes.retain(|record| selection.nodes.iter().any(|name| name == record.name.as_str()));
        }
        Ok(nodes)
    }
}
