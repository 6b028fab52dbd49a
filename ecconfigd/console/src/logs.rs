//! Logs: how far their readers got, now and during the last hours.

mod counts;
mod json;
mod lines;
mod past;
mod row;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::daemons::logd::{NodeLogs, PastLag};
use ec_wire::units::HumanSize;
use ec_wire::{EffectiveDocument, NodeInfo};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::coarse;
use maud::{Html, html};
use serde::Serialize;

pub(super) use self::lines::page as lines;
use self::past::{past_lag, pictures};
use super::ask::nodes_with;
use super::failure::notice;
use super::findings::Notices;
use super::frame::{Page, Section};
use super::parts::{Tone, badge, counted, names, state_badge, with_code};
use super::unused;
use super::visit::Visit;

const PROGRAM: &str = "logd";

/// What every node with the daemon says; empty if there is none.
pub(super) async fn journals(visit: &Visit, nodes: &[NodeInfo]) -> Result<Vec<NodeLogs>, ApiError> {
    let with = nodes_with(nodes, PROGRAM);
    if with.is_empty() {
        return Ok(Vec::new());
    }
    let mut journals: Vec<NodeLogs> = visit.ask_any(&with, "logd logs --all").await?.read()?;
    // The daemon that answers asks all nodes of the cluster.
    journals.retain(|node| node.error.is_none() || with.contains(&node.node));
    Ok(journals)
}

/// The nodes that should run the daemon, and about whose logs nothing is known.
pub(super) fn unanswered(nodes: &[NodeInfo], journals: &[NodeLogs]) -> Vec<String> {
    let has_answered = |name: &str| journals.iter().any(|journal| journal.node == name && journal.error.is_none());
    let needing = nodes.iter().filter(|node| node.needs.iter().any(|program| program == PROGRAM));
    needing.filter(|node| !has_answered(&node.name)).map(|node| node.name.clone()).collect()
}

/// The state of a reader that lacks no line of the nodes that have answered. Any other node may have lines for it.
pub(super) fn up_to_date_unless(unanswered: &[String]) -> (Tone, String) {
    match unanswered {
        [] => (Tone::Good, "up to date".to_owned()),
        [node] => (Tone::Plain, format!("unknown on {node}")),
        several => (Tone::Plain, format!("unknown on {}", counted(several.len(), "node"))),
    }
}

/// The nodes whose files have the lines of others, by the configuration. First those that will probably answer.
async fn managers(visit: &Visit, nodes: &[NodeInfo]) -> Vec<String> {
    let with = nodes_with(nodes, PROGRAM);
    let one_of_each: BTreeMap<&str, &str> = nodes
        .iter()
        .filter(|node| with.contains(&node.name))
        .map(|node| (node.subcluster.as_str(), node.name.as_str()))
        .collect();
    let mut managers = BTreeSet::new();
    for (subcluster, node) in one_of_each {
        let address = format!("/api/v1/effective/{}/{}/logd.toml", escape(subcluster), escape(node));
        let Ok(document) = visit.get::<EffectiveDocument>(&address).await else { continue };
        managers.extend(document.value["managers"].as_object().into_iter().flatten().map(|(name, _)| name.clone()));
    }
    let mut managers: Vec<String> = managers.into_iter().collect();
    managers.sort_by_key(|manager| with.iter().position(|node| node == manager).unwrap_or(usize::MAX));
    managers
}

#[derive(Default, Serialize)]
struct Logs {
    #[serde(serialize_with = "json::nodes")]
    nodes: Vec<NodeLogs>,
    past: Arc<Vec<PastLag>>,
    /// Whether a manager has the lines.
    #[serde(skip)]
    is_managed: bool,
    #[serde(skip)]
    unanswered: Vec<String>,
    #[serde(skip)]
    notices: Notices,
    #[serde(skip)]
    problem: Option<ApiError>,
}

pub(super) async fn page(visit: Visit) -> Result<Response, ApiError> {
    let notices = Notices::of_program(&visit, PROGRAM).await;
    let read = match notices.nothing() {
        Some(silent) => Err(silent),
        None => read(&visit).await,
    };
    let logs = match read {
        Ok(logs) => Logs { notices, ..logs },
        Err(error) if visit.wants_json() || error.code() != Code::NotPossible => return Err(error),
        Err(error) => Logs { notices, problem: Some(error), ..Logs::default() },
    };
    Ok(visit.show(&logs))
}

async fn read(visit: &Visit) -> Result<Logs, ApiError> {
    let nodes = visit.nodes().await?;
    let (journals, managers, past) =
        tokio::join!(journals(visit, &nodes), managers(visit, &nodes), past_lag(visit, &nodes));
    let journals = journals?;
    let unanswered = unanswered(&nodes, &journals);
    Ok(Logs { nodes: journals, past, unanswered, is_managed: !managers.is_empty(), ..Logs::default() })
}

/// What a reader of a log still has to read, over all nodes.
#[derive(Default)]
struct Lag {
    records: u64,
    bytes: u64,
    seconds: u64,
    dropped: u64,
}

impl Logs {
    /// The readers of each log.
    fn lags(&self) -> BTreeMap<&str, BTreeMap<&str, Lag>> {
        let mut logs: BTreeMap<&str, BTreeMap<&str, Lag>> = BTreeMap::new();
        for journal in self.nodes.iter().flat_map(|node| &node.logs) {
            let readers = logs.entry(&journal.log).or_default();
            for subscriber in &journal.subscribers {
                let lag = readers.entry(&subscriber.name).or_default();
                lag.records += subscriber.records;
                lag.bytes += subscriber.bytes;
                lag.seconds = lag.seconds.max(subscriber.seconds);
                lag.dropped += subscriber.dropped;
            }
        }
        logs
    }
}

impl Page for Logs {
    fn title(&self) -> String {
        "Logs".into()
    }

    fn section(&self) -> Section {
        Section::Logs
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Logs" }
            div #live data-live="timed" data-every="5" {
                (self.notices.show())
                @if let Some(problem) = &self.problem {
                    @if self.notices.nothing().is_none() { (notice(problem)) }
                } @else if self.nodes.is_empty() {
                    p { "No node runs logd." }
                    (unused::logs(visit))
                } @else if self.nodes.iter().all(|node| node.logs.is_empty() && node.error.is_none()) {
                    p { "There are no logs." }
                    (unused::logs(visit))
                } @else if !self.is_managed {
                    p.hint { "To read and search logs here, add a table " code { "[managers.NODE]" } " to " code { "logd.toml" } "." }
                }
                @for (note, nodes) in self.notes() { p.note { b { (names(&nodes)) } ": " (with_code(note)) } }
                @if !self.nodes.is_empty() { (self.table()) (pictures(&self.past)) }
            }
        }
    }
}

impl Logs {
    fn table(&self) -> Html {
        html! {
            table.rows {
                thead { tr { th { "Log" } th { "Read by" } th { "Behind" } th { "Lost" } } }
                tbody {
                    @for (log, readers) in self.lags() {
                        @if readers.is_empty() { tr { (self.name(log)) td { "no reader" } td {} td {} } }
                        @for (index, (reader, lag)) in readers.iter().enumerate() {
                            tr {
                                @if index == 0 { (self.name(log)) } @else { td {} }
                                td data-label="Read by" { (reader) }
                                td { (behind(lag, &self.unanswered)) }
                                td data-label="Lost" { @if lag.dropped > 0 { (badge(Tone::Bad, &counted(lag.dropped, "line"))) } @else { "none" } }
                            }
                        }
                    }
                }
            }
        }
    }

    /// What an operator should know, each with the nodes that say it.
    fn notes(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut notes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in &self.nodes {
            for note in node.error.iter().chain(&node.notes) {
                notes.entry(note).or_default().push(&node.node);
            }
        }
        notes
    }

    fn name(&self, log: &str) -> Html {
        html! {
            th scope="row" {
                @if self.is_managed { a href={ "/logs/" (escape(log)) } { (log) } } @else { (log) }
            }
        }
    }
}

fn behind(lag: &Lag, unanswered: &[String]) -> Html {
    const LATE_S: u64 = 60;
    if lag.records == 0 {
        return state_badge(up_to_date_unless(unanswered));
    }
    let tone = if lag.seconds > LATE_S { Tone::Warn } else { Tone::Busy };
    html! {
        (badge(tone, &coarse(Duration::from_secs(lag.seconds)).to_string()))
        " " (counted(lag.records, "line")) ", " (HumanSize::approximate(lag.bytes))
    }
}
