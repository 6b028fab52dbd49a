//! The commands of services: which there are, and the form that runs one. [`progress`] has what happens then.

mod progress;

use std::collections::{BTreeMap, BTreeSet};

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::NodeInfo;
use ec_wire::runs::{OfferedCommand, RESTART, RunRequest, RunStarted};
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::failure::notice;
use super::frame::{Page, Section};
use super::parts::{counted, with_code};
use super::question::Question;
use super::submission::{Fields, Submission};
use super::visit::Visit;

pub(super) use progress::{RecentRuns, page, stop};

const RUNS: &str = "/api/v1/runs";
/// In front of the names of the fields for a command's values.
const VALUE: &str = "value.";
/// The built-in commands that change nothing, and so need no question.
const READING: [&str; 2] = ["status", "journal"];

/// Returns the commands that the user may run, of one service or of all.
async fn allowed(visit: &Visit, service: Option<&str>) -> Result<Vec<OfferedCommand>, ApiError> {
    let query = service.map(|service| format!("?service={}", escape(service))).unwrap_or_default();
    let mut offered: Vec<OfferedCommand> = visit.get(&format!("/api/v1/service-commands{query}")).await?;
    offered.retain(|offer| offer.allowed);
    Ok(offered)
}

/// The commands of all services that the user may run, or the reason why there are none.
pub(super) async fn overview(visit: &Visit) -> Html {
    match allowed(visit, None).await {
        Ok(offered) if offered.is_empty() => html! { p.empty { "No service has a command that you may run." } },
        Ok(offered) => table(&offered),
        // The rest of the page also works for limited tokens, and in a cluster of an earlier version.
        Err(error) => html! { p.empty { "They are not available: " (with_code(&error.problem().detail)) } },
    }
}

/// A row for each service, with links to the forms of its commands.
fn table(offered: &[OfferedCommand]) -> Html {
    let mut services: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for offer in offered {
        services.entry(&offer.service).or_default().insert(&offer.command);
    }
    html! {
        table.rows {
            thead { tr { th { "Service" } th { "Commands" } } }
            tbody {
                @for (service, commands) in services {
                    tr {
                        th scope="row" { (service) }
                        td {
                            div.actions {
                                @for command in commands {
                                    a.button href=(form_address(service, command)) aria-label={ (service) " " (command) } { (command) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Name {
    service: String,
    command: String,
}

#[derive(Serialize)]
struct Form {
    #[serde(flatten)]
    name: Name,
    /// The pattern of each value, by name.
    arguments: BTreeMap<String, String>,
    /// The nodes on which the user may run the command.
    nodes: BTreeSet<String>,
    /// The groups of those nodes.
    groups: BTreeSet<String>,
    #[serde(skip)]
    typed: Fields,
    #[serde(skip)]
    refusal: Option<ApiError>,
}

pub(super) async fn form(visit: Visit, Query(name): Query<Name>) -> Result<Response, ApiError> {
    Ok(visit.show(&Form::read(&visit, name, Fields::default()).await?))
}

pub(super) async fn submit(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let name = Name { service: fields.get("service").to_owned(), command: fields.get("command").to_owned() };
    let mut form = Form::read(&visit, name, fields).await?;
    let refusal = match form.execute(&visit).await {
        Err(error) if matches!(error.code(), Code::BadRequest | Code::Invalid) && !visit.wants_json() => error,
        result => return result,
    };
    let status = refusal.code().status();
    form.refusal = Some(refusal);
    Ok((status, visit.show(&form)).into_response())
}

impl Form {
    async fn read(visit: &Visit, name: Name, typed: Fields) -> Result<Self, ApiError> {
        let mut arguments = BTreeMap::new();
        let mut nodes = BTreeSet::new();
        // Layers may declare one command differently. The API refuses values that do not fit a selected node.
        for offer in allowed(visit, Some(&name.service)).await? {
            if offer.command == name.command {
                arguments.extend(offer.arguments);
                nodes.extend(offer.nodes);
            }
        }
        if nodes.is_empty() {
            return Err(ApiError::not_found(format!("you may run `{}` on no node", name.words())));
        }
        let all: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
        let groups = all.into_iter().filter(|node| nodes.contains(&node.name)).flat_map(|node| node.groups).collect();
        Ok(Self { name, arguments, nodes, groups, typed, refusal: None })
    }

    async fn execute(&self, visit: &Visit) -> Result<Response, ApiError> {
        // The dry run checks the values, so that the user is not asked about a command that would be refused.
        let request = self.request();
        let checked: RunStarted = visit.post(RUNS, &RunRequest { dry_run: true, ..request.clone() }).await?;
        let request = RunRequest { nodes: checked.nodes, ..request };

        if !READING.contains(&request.command.as_str()) {
            let back = form_address(&request.service, &request.command);
            if let Some(asking) = self.question(&request).unless_agreed(visit, &self.typed, &back) {
                return Ok(asking);
            }
        }
        let id = progress::begin(visit, request).await?;
        Ok(Redirect::to(&run_address(&id)).into_response())
    }

    /// The field `to` is empty for all nodes, or `node:` or `group:` with a name.
    fn request(&self) -> RunRequest {
        let values = self.arguments.keys().map(|name| (name.clone(), self.value(name).to_owned()));
        let request = RunRequest {
            service: self.name.service.clone(),
            command: self.name.command.clone(),
            values: values.filter(|(_, value)| !value.is_empty()).collect(),
            nodes: self.nodes.iter().cloned().collect(),
            force: self.is_forced(),
            ..RunRequest::default()
        };
        match self.typed.get("to").split_once(':') {
            Some(("node", name)) => RunRequest { nodes: vec![name.to_owned()], ..request },
            Some(("group", name)) => RunRequest { group: Some(name.to_owned()), ..request },
            _ => request,
        }
    }

    fn value(&self, name: &str) -> &str {
        self.typed.get(&format!("{VALUE}{name}")).trim()
    }

    fn is_forced(&self) -> bool {
        !self.typed.get("force").is_empty()
    }

    fn question(&self, request: &RunRequest) -> Question {
        let service = &request.service;
        let mut effects = Vec::new();
        if request.command == RESTART {
            effects.push(format!("One node at a time hands over its addresses and restarts {service}."));
            effects.push("The first failure stops the restart.".to_owned());
        } else {
            effects.push(format!("All nodes run `{}` at once.", self.name.words()));
        }
        effects.extend(request.values.iter().map(|(name, value)| format!("The value of {name} is {value}")));
        if request.force {
            effects.push(format!("This starts {service} where it was stopped, and loads edits by hand."));
        }
        Question {
            action: format!("Run {}", self.name.words()),
            effects,
            nodes: request.nodes.clone(),
            difference: None,
        }
    }

    /// Values and texts of the choice of nodes.
    fn choices(&self) -> Vec<(String, String)> {
        let mut choices = vec![(String::new(), format!("all ({})", counted(self.nodes.len(), "node")))];
        choices.extend(self.groups.iter().map(|group| (format!("group:{group}"), format!("group {group}"))));
        choices.extend(self.nodes.iter().map(|node| (format!("node:{node}"), node.clone())));
        choices
    }
}

impl Page for Form {
    fn title(&self) -> String {
        self.name.words()
    }

    fn section(&self) -> Section {
        Section::Commands
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            nav.path aria-label="Commands" { a href="/commands" { "commands" } " / " b { (self.name.service) } }
            h1 { (self.title()) }
            @if let Some(refusal) = &self.refusal { (notice(refusal)) }
            form.fields method="post" action="/commands/run" {
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name="service" value=(self.name.service);
                input type="hidden" name="command" value=(self.name.command);
                @for (name, pattern) in &self.arguments {
                    label for={ (VALUE) (name) } { (name) }
                    input id={ (VALUE) (name) } name={ (VALUE) (name) } value=(self.value(name)) aria-describedby={ "pattern." (name) }
                        spellcheck="false" autocapitalize="none" autocomplete="off";
                    p.hint id={ "pattern." (name) } { "Must match " code.pattern { (pattern) } }
                }
                label for="to" { "Nodes" }
                select #to name="to" {
                    @for (value, text) in self.choices() { option value=(value) selected[value == self.typed.get("to")] { (text) } }
                }
                @if self.name.command == RESTART {
                    label.check {
                        input type="checkbox" name="force" value="true" checked[self.is_forced()];
                        " Also start a stopped service, and load edits by hand. This needs the permission control."
                    }
                }
                button.primary { "Run" }
            }
        }
    }
}

impl Name {
    fn words(&self) -> String {
        format!("{} {}", self.service, self.command)
    }
}

fn form_address(service: &str, command: &str) -> String {
    format!("/commands/run?service={}&command={}", escape(service), escape(command))
}

fn run_address(id: &str) -> String {
    format!("/commands/runs/{}", escape(id))
}
