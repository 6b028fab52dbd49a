//! Commands to the programs of nodes, and their answers. The page also offers the commands of services ([`runs`]).

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_daemon::delegation;
use ec_wire::{AccountRole, CommandInfo, CommandRequest, CommandState, NodeInfo, ProgramInfo};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::{Path, Query, work_on};
use ecconfigd_api::problem::{ApiError, Code};
use http::{Method, StatusCode};
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::answers::{answer, outcomes, shown};
use super::failure::notice;
use super::frame::{Page, Section};
use super::parts::{Tone, ago, badge, names};
use super::question::Question;
use super::runs;
use super::submission::Submission;
use super::visit::Visit;

/// How long the form waits for answers, so that most commands are done when their page comes.
const WAIT_S: u64 = 1;
/// Commands on all pages together.
const COMMANDS: usize = 500;
/// Different answers on a page.
const ANSWERS: usize = 100;
/// Characters of all answers on a page together, and of each at least.
const ANSWERS_CHARS: usize = 40_000;
const ANSWER_CHARS: usize = 400;

/// What the form begins with.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    command: String,
    /// As in [`select`].
    #[serde(default)]
    to: String,
}

#[derive(Default, Serialize)]
#[serde(transparent)]
struct Commands {
    commands: Vec<CommandInfo>,
    #[serde(skip)]
    offered: Html,
    #[serde(skip)]
    programs: Vec<ProgramInfo>,
    #[serde(skip)]
    nodes: Vec<NodeInfo>,
    #[serde(skip)]
    wanted: Wanted,
    #[serde(skip)]
    problem: Option<ApiError>,
}

pub(super) async fn page(visit: Visit, Query(wanted): Query<Wanted>) -> Result<Response, ApiError> {
    Ok(visit.show(&Commands::read(&visit, wanted, None).await?))
}

pub(super) async fn send(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let wanted = Wanted { command: fields.get("command").trim().to_owned(), to: fields.get("to").to_owned() };
    if let Some(question) = question(&visit, &select(&wanted)).await? {
        let back = format!("/commands?command={}&to={}", escape(&wanted.command), escape(&wanted.to));
        if let Some(asking) = question.unless_agreed(&visit, &fields, &back) {
            return Ok(asking);
        }
    }
    match visit.command(&select(&wanted), WAIT_S).await {
        Ok(sent) => Ok(Redirect::to(&format!("/commands/{}", sent.id)).into_response()),
        Err(error) if error.code() == Code::Invalid => {
            let mut page = visit.show(&Commands::read(&visit, wanted, Some(error)).await?);
            *page.status_mut() = StatusCode::UNPROCESSABLE_ENTITY;
            Ok(page)
        }
        Err(error) => Err(error),
    }
}

/// `None` for a command that only reads, and for one that the API will call invalid.
async fn question(visit: &Visit, request: &CommandRequest) -> Result<Option<Question>, ApiError> {
    let declaration = delegation::parse(&request.command).ok().map(|command| command.declaration);
    let Some(declaration) = declaration.filter(|declaration| declaration.changes) else { return Ok(None) };
    authorize(&visit.caller, Action::Command(declaration.role))?;
    let all = visit.nodes().await?;
    let is_selected = |node: &NodeInfo| {
        node.role.is_some()
            && (request.nodes.is_empty() || request.nodes.contains(&node.name))
            && request.subcluster.as_ref().is_none_or(|name| *name == node.subcluster)
            && request.label.as_ref().is_none_or(|label| node.labels.contains(label))
    };
    let nodes = all.into_iter().filter(is_selected).map(|node| node.name).collect();
    let effects = vec![format!("Each node runs `{}`.", request.command), format!("This will {}.", declaration.help)];
    Ok(Some(Question { action: "Send the command".into(), effects, nodes, difference: None }))
}

/// The request of a form: `to` is empty for all nodes, or `node:`, `label:` or `subcluster:` with a name.
fn select(wanted: &Wanted) -> CommandRequest {
    let request = CommandRequest { command: wanted.command.clone(), ..CommandRequest::default() };
    match wanted.to.split_once(':') {
        Some(("node", name)) => CommandRequest { nodes: vec![name.to_owned()], ..request },
        Some(("label", name)) => CommandRequest { label: Some(name.to_owned()), ..request },
        Some(("subcluster", name)) => CommandRequest { subcluster: Some(name.to_owned()), ..request },
        _ => CommandRequest { all: wanted.to.is_empty(), ..request },
    }
}

impl Commands {
    async fn read(visit: &Visit, wanted: Wanted, problem: Option<ApiError>) -> Result<Self, ApiError> {
        let offered = runs::overview(visit).await;
        // An account that only `allow` names need not have any other permission.
        if !reaches_programs(visit) && !visit.wants_json() {
            return Ok(Self { offered, wanted, problem, ..Self::default() });
        }
        let newest = format!("/api/v1/commands?limit={COMMANDS}");
        let (commands, programs, nodes) =
            tokio::join!(visit.get(&newest), visit.get("/api/v1/programs"), visit.get("/api/v1/nodes"));
        Ok(Self { commands: commands?, offered, programs: programs?, nodes: nodes?, wanted, problem })
    }

    /// Values and texts of the choice of nodes.
    fn choices(&self) -> Vec<(String, String)> {
        let mut groups: BTreeMap<String, String> = BTreeMap::new();
        for node in &self.nodes {
            groups.insert(format!("subcluster:{}", node.subcluster), format!("all of {}", node.subcluster));
            for label in &node.labels {
                groups.insert(format!("label:{label}"), format!("label {label}"));
            }
        }
        let joined = self.nodes.iter().filter(|node| node.role.is_some());
        let nodes = joined.map(|node| (format!("node:{}", node.name), node.name.clone()));
        [(String::new(), "all nodes".to_owned())].into_iter().chain(groups).chain(nodes).collect()
    }
}

impl Page for Commands {
    fn title(&self) -> String {
        "Commands".into()
    }

    fn section(&self) -> Section {
        Section::Commands
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Commands" }
            @if let Some(problem) = &self.problem { (notice(problem)) }
            h2 { "Of services" }
            (self.offered)
            div #runs data-live { (visit.console.runs.list(visit)) }
            @if reaches_programs(visit) { (self.to_programs(visit)) }
        }
    }
}

fn reaches_programs(visit: &Visit) -> bool {
    authorize(&visit.caller, Action::Command(AccountRole::Reader)).is_ok()
}

impl Commands {
    fn to_programs(&self, visit: &Visit) -> Html {
        html! {
            h2 { "To the agents and daemons" }
            @if visit.session.is_some() {
                form.filter method="post" action="/commands" {
                    input type="hidden" name="csrf" value=(visit.csrf());
                    span.field {
                        label for="command" { "Command" }
                        input #command.wide name="command" value=(self.wanted.command) list="known" required
                            spellcheck="false" autocapitalize="none" autocomplete="off" placeholder="duravip show";
                    }
                    datalist #known {
                        @for program in &self.programs {
                            @for command in program.commands.iter().filter(|command| visit.may(Action::Command(command.role))) {
                                option value={ @if !program.program.is_empty() { (program.program) " " } (command.name) } {
                                    (command.help)
                                }
                            }
                        }
                    }
                    span.field {
                        label for="to" { "on" }
                        select #to name="to" {
                            @for (value, text) in self.choices() { option value=(value) selected[value == self.wanted.to] { (text) } }
                        }
                    }
                    button.primary { "Send" }
                }
            }
            div #live data-live {
                @if self.commands.is_empty() { p.empty { "No command was sent recently. Try " code { "agent status" } ", which changes nothing." } } @else { (self.table(visit)) }
            }
            (self.known(visit))
        }
    }

    fn table(&self, visit: &Visit) -> Html {
        let (commands, pager) = visit.paged("page", &self.commands);
        html! {
            table.rows {
                thead { tr { th { "Command" } th { "On" } th { "State" } th { "Sent" } } }
                tbody {
                    @for command in commands {
                        tr {
                            th scope="row" { a href={ "/commands/" (command.id) } { (command.command) } }
                            td { (nodes(&command.nodes)) }
                            td { (state(command)) }
                            td { (ago(&command.time)) " by " (command.user) }
                        }
                    }
                }
            }
            (pager)
        }
    }

    fn known(&self, visit: &Visit) -> Html {
        html! {
            details.form {
                summary { "All commands" }
                @for program in &self.programs {
                    h3 { @if program.program.is_empty() { "Every program" } @else { (program.program) } }
                    table.rows {
                        tbody {
                            @for command in program.commands.iter().filter(|command| visit.may(Action::Command(command.role))) {
                                tr {
                                    th scope="row" { code { (command.usage) } }
                                    td { (command.help) @if command.role != AccountRole::Reader { " " span.reason { "(recorded in the audit log)" } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn nodes(nodes: &[String]) -> String {
    match nodes {
        [] | [_] | [_, _] | [_, _, _] => nodes.join(", "),
        [first, ..] => format!("{first} and {} more", nodes.len() - 1),
    }
}

fn state(command: &CommandInfo) -> Html {
    match command.state {
        CommandState::Running => badge(Tone::Busy, &format!("{} to answer", command.waiting.len())),
        CommandState::Done if command.failed.is_empty() => badge(Tone::Good, "done"),
        CommandState::Done => badge(Tone::Bad, &format!("{} failed", command.failed.len())),
        CommandState::Forgotten => badge(Tone::Plain, "answers expired"),
    }
}

/// The first answer on the page.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Start {
    #[serde(default)]
    from: usize,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Command {
    info: CommandInfo,
    #[serde(skip)]
    from: usize,
}

pub(super) async fn one(
    visit: Visit,
    Path(id): Path<String>,
    Query(Start { from }): Query<Start>,
) -> Result<Response, ApiError> {
    let answer = visit.get_raw(&format!("/api/v1/commands/{}", escape(&id)), "application/json").await?;
    // Hundreds of nodes may have answered at length.
    let shown = work_on(answer.body.len(), move || {
        serde_json::from_slice(&answer.body).map(|info| visit.show(&Command { info, from }))
    });
    shown.await?.map_err(|error| ApiError::internal(&error))
}

pub(super) async fn stop(Path(id): Path<String>, Submission { visit, .. }: Submission) -> Result<Response, ApiError> {
    visit.order(Method::DELETE, &format!("/api/v1/commands/{}", escape(&id))).await?;
    Ok(Redirect::to(&format!("/commands/{}", escape(&id))).into_response())
}

impl Page for Command {
    fn title(&self) -> String {
        self.info.command.clone()
    }

    fn section(&self) -> Section {
        Section::Commands
    }

    fn main(&self, visit: &Visit) -> Html {
        let info = &self.info;
        let is_running = info.state == CommandState::Running;
        let outcomes = outcomes(&info.answers);
        let chars = (ANSWERS_CHARS / outcomes.len().max(1)).max(ANSWER_CHARS);
        let next = self.from.saturating_add(ANSWERS);
        html! {
            nav.path aria-label="Commands" { a href="/commands" { "commands" } " / " b { (info.id) } }
            h1 { (info.command) }
            div #live data-live data-every=[is_running.then_some("1")] {
                p { (state(info)) " " span.quiet { "sent " (ago(&info.time)) " by " (info.user) " to " (nodes(&info.nodes)) } }
                @if is_running {
                    p { "No answer yet: " (names(&info.waiting.iter().map(String::as_str).collect::<Vec<_>>())) }
                    @if visit.session.is_some() {
                        form method="post" action={ "/commands/" (info.id) "/stop" } {
                            input type="hidden" name="csrf" value=(visit.csrf());
                            button { "Stop" }
                        }
                    }
                }
                div.answers {
                    @for (outcome, nodes) in outcomes.iter().skip(self.from).take(ANSWERS) {
                        (answer(outcome.is_good, &shown(&outcome.text, chars), nodes))
                    }
                }
            }
            p.actions {
                @if outcomes.len() > next { a.button href={ "?from=" (next) } { "More answers" } }
                a.button href={ "/commands?command=" (escape(&info.command)) } { "Send again" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_selects_nodes() {
        let of = |to: &str| select(&Wanted { command: "version".into(), to: to.into() });
        assert_eq!(of("node:n1").nodes, ["n1"]);
        assert_eq!(of("label:web").label.as_deref(), Some("web"));
        assert_eq!(of("subcluster:east").subcluster.as_deref(), Some("east"));
        assert_eq!(of(""), CommandRequest { command: "version".into(), all: true, ..CommandRequest::default() });
    }
}
