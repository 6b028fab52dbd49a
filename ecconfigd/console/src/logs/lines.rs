//! The lines of a log: the newest, or those that match, and new ones as they arrive.

use std::sync::Arc;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::daemons::logd::{Line, Remainder};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::OF_PAGE;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::counts::Matches;
use super::row::{row, short_time};
use super::search::{AROUND, LINES, MODES, Search};
use super::{PROGRAM, managers};
use crate::ask::{NodeReply, nodes_with};
use crate::assets;
use crate::failure::notice;
use crate::frame::{Page, Section};
use crate::parts::{choice, counted, with_code};
use crate::visit::Visit;

#[derive(Default, Serialize)]
struct Lines {
    log: String,
    lines: Vec<Line>,
    /// Whether earlier lines match, too.
    has_earlier: bool,
    /// The time that a search got to within its time limit, if it did not get to the end.
    searched_until: Option<String>,
    /// The manager lacks what is older than this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete_since: Option<String>,
    /// Why the manager may lack further lines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lacks: Vec<String>,
    /// The files that the manager could not read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<String>,
    #[serde(flatten)]
    matches: Matches,
    #[serde(skip)]
    nodes: Vec<String>,
    /// The nodes that have lines in files. Each may have other ones.
    #[serde(skip)]
    managers: Vec<String>,
    /// The one that has answered.
    #[serde(skip)]
    manager: String,
    #[serde(skip)]
    search: Search,
    #[serde(skip)]
    problem: Option<ApiError>,
}

pub(crate) async fn page(
    visit: Visit,
    Path(log): Path<String>,
    Query(search): Query<Search>,
) -> Result<Response, ApiError> {
    let nodes = visit.nodes().await?;
    let (managers, mut nodes) = (managers(&visit, &nodes).await, nodes_with(&nodes, PROGRAM));
    if managers.is_empty() {
        return Err(ApiError::new(Code::NotFound, format!("no node has the lines of a log {log}"))
            .hint("the managers of logd.toml aggregate logs"));
    }
    nodes.sort();
    let mut page = Lines { nodes, managers, search: search.limited(), log, ..Lines::default() };
    if let Err(error) = page.read(&visit).await {
        // Most often an expression or a time that cannot be read. A person gets the form back.
        if visit.wants_json() || error.code() != Code::NotPossible {
            return Err(error);
        }
        page.problem = Some(error);
    }
    Ok(visit.show(&page))
}

impl Page for Lines {
    fn title(&self) -> String {
        self.log.clone()
    }

    fn section(&self) -> Section {
        Section::Logs
    }

    fn main(&self, _: &Visit) -> Html {
        let follow = self.search.follow_command(&self.log).map(|command| format!("{OF_PAGE}{command}"));
        html! {
            nav.path aria-label="Logs" { a href="/logs" { "logs" } " / " b { (self.log) } }
            h1 { (self.log) }
            (self.form())
            @if let Some(problem) = &self.problem { (notice(problem)) }
            @if !self.unread.is_empty() {
                p.note { "Lines may be missing. The manager could not read " (counted(self.unread.len(), "file")) ", such as " code { (self.unread[0]) } "." }
            }
            @if let Some(time) = &self.complete_since {
                p.note { "This manager has all lines only since " (short_time(time)) ". Another manager may have the earlier lines." }
            }
            @for lack in &self.lacks {
                p.note { "Note: " (with_code(lack)) "." }
            }
            @if let Some(time) = &self.searched_until {
                p.note { "The search took too long and ended at " (short_time(time)) ". Search a shorter time, or for whole words without context." }
            }
            (self.matches.show(&self.search))
            @if self.problem.is_none() && self.lines.is_empty() { p.empty #nothing { (self.search.nothing()) } }
            p.actions {
                @if let (true, Some(first)) = (self.has_earlier, self.lines.first()) {
                    a.button href=(self.search.before(&first.time)) { "Earlier lines" }
                }
                @if !self.search.is_tail() { a.button href={ "/logs/" (escape(&self.log)) } { "Newest lines" } }
            }
            p #following role="status" {}
            script src=(assets::address("follow.js")) defer {}
            @if self.problem.is_none() {
                div.scroll tabindex="0" role="region" aria-label="Lines" {
                    table.lines #lines data-follow=[follow] data-search[!self.search.is_tail()]
                        data-probe={ (OF_PAGE) "logd version" } data-manager=(self.manager) {
                        tbody { @for line in &self.lines { (row(line, &self.manager)) } }
                    }
                }
            }
        }
    }
}

impl Lines {
    /// Asks the manager that was chosen, or else always the same one as long as it answers.
    async fn ask(&self, visit: &Visit, line: &str) -> Result<Arc<NodeReply>, ApiError> {
        let managers = if self.search.manager.is_empty() {
            &self.managers[..]
        } else {
            std::slice::from_ref(&self.search.manager)
        };
        let Some((first, others)) = managers.split_first() else { return visit.ask_any(&[], line).await };
        let answer = if self.search.is_tail() {
            visit.ask(first, line).await
        } else {
            visit.ask_now(first, line).await.map(Arc::new)
        };
        match answer {
            Err(error) if matches!(error.code(), Code::NotPossible | Code::NotFound) && !others.is_empty() => {
                // The log is unknown only if the first manager does not know it either.
                visit
                    .ask_any(others, line)
                    .await
                    .map_err(|other| if other.code() == Code::NotFound { error } else { other })
            }
            answer => answer,
        }
    }

    async fn read(&mut self, visit: &Visit) -> Result<(), ApiError> {
        let told = self.ask(visit, &self.search.command(&self.log)).await?;
        let parts = told.parts.iter().map(Vec::<Line>::deserialize).collect::<Result<Vec<_>, _>>();
        self.lines = parts.map_err(|error| ApiError::internal(&error))?.into_iter().flatten().collect();
        // `tail` has as many lines as it was asked for, if there are so many.
        let is_cut = self.search.is_tail() && self.lines.len() == LINES;
        // The page before ends at the first line's time, so this one has all lines of that time.
        if is_cut && let Some(later) = self.lines.iter().position(|line| line.time != self.lines[0].time) {
            self.lines.drain(..later);
        }
        let remainder = told.read::<Option<Remainder>>()?.unwrap_or_default();
        self.has_earlier = remainder.has_earlier || is_cut;
        self.unread = remainder.unread;
        self.searched_until = remainder.more_since;
        self.complete_since = remainder.complete_since;
        self.lacks = remainder.lacks;
        self.manager.clone_from(&told.node);
        // A count would take as long as a search that has timed out.
        if self.searched_until.is_none() {
            self.matches = Matches::read(visit, &self.manager, &self.search, &self.log).await;
        }
        Ok(())
    }

    fn form(&self) -> Html {
        let Search { find, around, node, since, until, .. } = &self.search;
        html! {
            form.filter role="search" {
                span.field {
                    label for="find" { "Find" }
                    input #find.wide name="find" type="search" value=(find) spellcheck="false";
                }
                (choice("mode", "as", &MODES, self.search.mode()))
                select name="around" aria-label="Lines around each match" {
                    @for (value, text) in AROUND { option value=(value) selected[value == around] { (text) } }
                }
                span.field {
                    label for="node" { "on" }
                    select #node name="node" {
                        option value="" { "all nodes" }
                        @for name in &self.nodes { option value=(name) selected[name == node] { (name) } }
                    }
                }
                @if self.managers.len() > 1 {
                    span.field {
                        label for="manager" { "in the files of" }
                        select #manager name="manager" {
                            @for name in &self.managers { option value=(name) selected[*name == self.manager] { (name) } }
                        }
                    }
                }
                span.field {
                    label for="since" { "since" }
                    input #since name="since" value=(since) size="6" placeholder="21:40";
                }
                span.field {
                    label for="until" { "until" }
                    input #until name="until" value=(until) size="6" placeholder="now";
                }
                button { "Show" }
            }
        }
    }
}
