//! What `eccfg doctor` finds: disks, certificates, clocks, replicas, and how each node is doing.
//!
//! An examination asks all servers and compares their replicas, which may take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::diagnosis::FindingDetails;
use ec_wire::{DoctorLine, Level};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::app::diagnosis;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::coarse;
use futures::StreamExt as _;
use maud::{Html, html};
use serde::Serialize;

use super::frame::{Page, Section};
use super::latest::{Age, Dated};
use super::parts::{Tone, badge, with_code};
use super::visit::Visit;

/// What is found changes slowly. After this time a page says how old it is.
const EXAMINED: Duration = Duration::from_secs(30);
const AGE: Age = Age { fresh: Duration::from_secs(20), outdated: Duration::from_secs(60), wait: Duration::ZERO };
const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(20), Duration::from_secs(10));

/// `None` while the first examination runs.
#[derive(Serialize)]
#[serde(transparent)]
struct Examination {
    findings: Option<Arc<Vec<Finding>>>,
    #[serde(skip)]
    age: Duration,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    pub(super) node: String,
    pub(super) check: String,
    level: Level,
    message: String,
    #[serde(flatten)]
    details: Option<FindingDetails>,
}

pub(super) async fn page(visit: Visit) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::ManageNodes)?;
    if visit.wants_json() {
        let findings = Some(Arc::new(examine(&visit).await?));
        return Ok(visit.show(&Examination { findings, age: Duration::ZERO }));
    }
    let latest = latest_findings(&visit).await;
    let age = latest.as_ref().map(|latest| latest.age).unwrap_or_default();
    Ok(visit.show(&Examination { findings: latest.map(|latest| latest.answer), age }))
}

/// What the latest examination has found. `None` for accounts that may not see it.
pub(super) async fn latest_findings(visit: &Visit) -> Option<Dated<Vec<Finding>>> {
    authorize(&visit.caller, Action::ManageNodes).ok()?;
    let examiner = visit.clone();
    let age = if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE };
    visit.console.examined.read(age, async move { examine(&examiner).await.ok() }).await
}

async fn examine(visit: &Visit) -> Result<Vec<Finding>, ApiError> {
    let events: Vec<_> = diagnosis::examine(visit.console.app.clone(), &visit.caller, false)?.collect().await;
    let findings = events.into_iter().filter_map(|event| match event.line {
        DoctorLine::Finding { node, check, level, message } => {
            Some(Finding { node, check, level, message, details: event.details })
        }
        DoctorLine::Progress { .. } | DoctorLine::End { .. } => None,
    });
    Ok(findings.collect())
}

fn tone(level: Level) -> Tone {
    match level {
        Level::Ok => Tone::Good,
        Level::Warn => Tone::Warn,
        Level::Bad => Tone::Bad,
    }
}

impl Page for Examination {
    fn title(&self) -> String {
        "Examination".into()
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, visit: &Visit) -> Html {
        // The nodes with problems first.
        let mut nodes: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in self.findings.iter().flat_map(|findings| findings.iter()) {
            nodes.entry(&finding.node).or_default().push(finding);
        }
        let mut nodes: Vec<_> = nodes.into_iter().collect();
        nodes.sort_by_key(|(_, findings)| findings.iter().map(|finding| tone(finding.level)).min());
        let (nodes, pager) = visit.paged("page", &nodes);
        html! {
            nav.path aria-label="Nodes" { a href="/nodes" { "nodes" } " / " b { "examination" } }
            h1 { "Examination" }
            div #live data-live data-every=(if self.findings.is_some() && self.age < EXAMINED { "20" } else { "1" }) {
                @if self.findings.is_none() { p.empty { "The servers are being examined …" } } @else {
                    @if self.age > EXAMINED { p.quiet { "This result is from " (coarse(self.age)) " ago. The servers are being examined." } }
                    table.rows {
                        thead { tr { th { "Node" } th { "Problems" } th { "Passed checks" } } }
                        tbody {
                            @for (node, findings) in nodes {
                                tr {
                                    th scope="row" { a href={ "/nodes/" (escape(node)) } { (node) } }
                                    td { (problems(findings)) }
                                    td data-label="Passed" { (good(findings)) }
                                }
                            }
                        }
                    }
                    (pager)
                }
            }
            p.hint { code.command { "eccfg doctor --deep" } " also reads every object on every server." }
        }
    }
}

/// The findings about one node.
pub(super) fn summary(findings: &[Finding]) -> Html {
    let findings: Vec<&Finding> = findings.iter().collect();
    html! { (problems(&findings)) @if !good(&findings).is_empty() { (badge(Tone::Good, "passed")) " " (good(&findings)) } }
}

/// What is in order, each check once: how much disk space is free, for how long the certificate is valid, and the names
/// of the other checks.
fn good(findings: &[&Finding]) -> String {
    let is_bad = |check: &str| findings.iter().any(|finding| finding.level != Level::Ok && finding.check == check);
    let good = findings.iter().filter(|finding| finding.level == Level::Ok && !is_bad(&finding.check));
    let words = good.map(|finding| match finding.check.as_str() {
        check @ ("disk" | "certificate") => format!("{check}: {}", finding.message),
        check => check.to_owned(),
    });
    words.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
}

fn problems(findings: &[&Finding]) -> Html {
    let mut problems = findings.iter().filter(|finding| finding.level != Level::Ok).peekable();
    html! {
        @if problems.peek().is_some() {
            ul.plain { @for finding in problems { li { (badge(tone(finding.level), &finding.check)) " " (with_code(&finding.message)) } } }
        }
    }
}
