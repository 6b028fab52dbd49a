//! The lines of a log: the newest, or those that match, and new ones as they arrive.

use std::sync::Arc;

use axum::response::Response;
use cluster::api::daemons::logd::{Line, Remainder};
use cluster::client::escape;
use cluster::command_line::shell_word;
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use super::{PROGRAM, managers};
use crate::ask::{NodeReply, nodes_with};
use crate::frame::{Page, Section};
use crate::visit::Visit;

const LINES: usize = 200;

/// Which lines to show: the newest ones that match, and without a search the newest of all.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Search {
    /// The node whose files are read; empty for any.
    #[serde(default)]
    manager: String,
    #[serde(default)]
    find: String,
    /// The number of lines of the same node before and after a match; empty for none.
    #[serde(default)]
    around: String,
    #[serde(default)]
    node: String,
    #[serde(default)]
    since: String,
    #[serde(default)]
    until: String,
}

/// Choices of the lines around a match: value and text.
const AROUND: [(&str, &str); 4] = [
    ("", "matches alone"),
    ("3", "with 3 lines around"),
    ("10", "with 10 lines around"),
    ("50", "with 50 lines around"),
];
/// How far back a search goes that names no time. All files of a log may be hundreds of gigabytes.
const SEARCHED: &str = "24h";

impl Search {
    /// Adds the time that a search begins at if its user has named none.
    fn limited(mut self) -> Self {
        if !self.find.is_empty() && self.since.trim().is_empty() {
            self.since = SEARCHED.into();
        }
        self
    }

    /// Whether it is for the newest lines of all.
    fn is_tail(&self) -> bool {
        [&self.find, &self.since, &self.until].iter().all(|field| field.trim().is_empty())
    }

    fn command(&self, log: &str) -> String {
        let option = |name: &str, value: &str| match value.trim() {
            "" => String::new(),
            value => format!(" {name}={}", shell_word(value)),
        };
        let (node, log) = (option("--node", &self.node), shell_word(log));
        let time = [option("--since", &self.since), option("--until", &self.until)].concat();
        if self.is_tail() {
            return format!("logd tail --json --lines={LINES}{node} -- {log}");
        }
        let around = if self.find.is_empty() { String::new() } else { option("--context", &self.around) };
        let find = shell_word(&self.find);
        format!("logd grep --json --newest --ignore-case --lines={LINES}{around}{node}{time} -- {find} {log}")
    }

    /// The address of the same search with another end.
    fn before(&self, until: &str) -> String {
        let Self { manager, find, around, node, .. } = self;
        let since = match self.since.trim() {
            "" => day_before(until).unwrap_or_else(|| SEARCHED.into()),
            since => since.to_owned(),
        };
        let fields = [
            ("manager", manager.as_str()),
            ("find", find),
            ("around", around),
            ("node", node),
            ("since", &since),
            ("until", until),
        ];
        let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let query: Vec<String> = given.map(|(name, value)| format!("{name}={}", escape(value))).collect();
        format!("?{}", query.join("&"))
    }

    /// Why there are no lines.
    fn nothing(&self) -> &'static str {
        match (self.find.as_str(), self.is_tail()) {
            ("", true) => "The log is empty.",
            ("", false) => "There are no lines of that time.",
            _ => "No line matches in that time.",
        }
    }
}

/// The newest lines of a quiet log may be older than a day.
fn day_before(time: &str) -> Option<String> {
    let time = OffsetDateTime::parse(time, &Rfc3339).ok()?;
    time.checked_sub(Duration::days(1))?.format(&Rfc3339).ok()
}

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
        return Err(ApiError::new(Code::NotPossible, format!("no node has the lines of a log {log}"))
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

    fn main(&self, _: &Visit) -> Markup {
        let newest = Search { node: self.search.node.clone(), ..Search::default() }.command(&self.log);
        let follow = newest.replacen("--json", "--json --follow", 1);
        html! {
            nav.path aria-label="Logs" { a href="/logs" { "logs" } " / " b { (self.log) } }
            h1 { (self.log) }
            (self.form())
            @if let Some(problem) = &self.problem { p.problem role="alert" { (problem.problem().detail) } }
            @if let Some(time) = &self.complete_since {
                p.note { "This manager has all lines only since " (time) ". Another one may have the earlier ones." }
            }
            @if let Some(time) = &self.searched_until {
                p.note { "The search took too long and ended at " (short(time)) ". Name a shorter time." }
            }
            @if self.problem.is_none() && self.lines.is_empty() { p.empty { (self.search.nothing()) } }
            @if let (true, Some(first)) = (self.has_earlier, self.lines.first()) {
                p { a href=(self.search.before(&first.time)) { "Earlier lines" } }
            }
            @if self.problem.is_none() {
                div.scroll tabindex="0" role="region" aria-label="Lines" {
                    table.lines #lines data-follow=(follow) data-manager=(self.manager) {
                        tbody { @for line in &self.lines { (row(line)) } }
                    }
                }
            }
        }
    }
}

impl Lines {
    /// Asks the manager that was chosen, or else always the same one as long as it answers.
    async fn ask(&self, visit: &Visit, line: &str) -> Result<Arc<NodeReply>, ApiError> {
        if !self.search.manager.is_empty() {
            return visit.ask(&self.search.manager, line).await;
        }
        let Some((first, others)) = self.managers.split_first() else { return visit.ask_any(&[], line).await };
        match visit.ask(first, line).await {
            Err(error) if error.code() == Code::NotPossible && !others.is_empty() => visit.ask_any(others, line).await,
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
        self.searched_until = remainder.more_since;
        self.complete_since = remainder.complete_since;
        self.manager.clone_from(&told.node);
        Ok(())
    }

    fn form(&self) -> Markup {
        let Search { find, around, node, since, until, .. } = &self.search;
        html! {
            form.filter role="search" {
                span.field {
                    label for="find" { "Find" }
                    input #find.wide name="find" type="search" value=(find) placeholder="a regular expression" spellcheck="false";
                }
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

/// A time of a line up to the millisecond, as the page's script has it, too.
fn short(time: &str) -> String {
    time.chars().take(23).collect::<String>().replace('T', " ")
}

fn row(line: &Line) -> Markup {
    html! {
        tr.context[line.context].gap[line.after_gap] {
            td { time datetime=(line.time) { (short(&line.time)) } }
            td { (line.node) }
            td { (line.line) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_are_quoted_as_typed() {
        let search = |find: &str, around: &str, since: &str| Search {
            find: find.into(),
            around: around.into(),
            since: since.into(),
            node: "n1".into(),
            ..Search::default()
        };
        assert_eq!(search("", "3", "").limited().command("web"), "logd tail --json --lines=200 --node=n1 -- web");
        let grep = "logd grep --json --newest --ignore-case --lines=200";
        let quoted = search("--a 'b'", "", " 2h ").limited().command("web");
        assert_eq!(quoted, format!(r"{grep} --node=n1 --since=2h -- '--a '\''b'\''' web"));
        assert_eq!(
            search("x", "3", "").limited().command("web"),
            format!("{grep} --context=3 --node=n1 --since=24h -- x web")
        );
        assert_eq!(search("", "", "").before("21:40"), "?node=n1&since=24h&until=21%3A40");
        let earlier = search("", "", "").before("2026-12-24T03:47:40.1Z");
        assert!(earlier.starts_with("?node=n1&since=2026-12-23T03"), "{earlier}");
    }
}
