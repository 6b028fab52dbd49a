//! The overview: is all well, and if not, what is wrong and how to mend it.

mod arrivals;
mod causes;
mod programs;
mod sources;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_daemon::client::escape;
use ec_wire::diagnosis::ClusterFinding;
use ec_wire::source::SourceStatus;
use ec_wire::{ClusterInfo, MemberState, NodeHealth, NodeInfo, NodeRole};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::{RepoName, coarse};
use maud::{Html, html};
use serde::Serialize;

use self::arrivals::{Arrival, newest_commits};
pub(super) use self::arrivals::{arrival_words, is_reverted};
use self::causes::{Cause, causes};
pub(super) use self::programs::DaemonSummary;
use self::programs::{Coverage, Lag, LatestSummary, Owned, heard};
use super::frame::{Page, Section};
use super::latest::Age;
use super::parts::{Concern, Tone, badge, state_badge, state_of, without_backticks};
use super::visit::Visit;
use super::{Console, findings, login};

/// Virtual addresses and logs on the page.
const ADDRESSES: usize = 8;
const LOGS: usize = 8;
/// More nodes need the width of the page.
const FEW_NODES: usize = 24;

#[derive(Serialize)]
struct Overview {
    /// The findings that are not silenced, in groups.
    concerns: Vec<Concern>,
    /// The same, with each cause once.
    #[serde(skip)]
    causes: Vec<Cause>,
    findings: Vec<ClusterFinding>,
    /// Whether the lists of addresses and logs are up to date.
    daemons: Coverage,
    /// How old they are.
    #[serde(skip)]
    age: Duration,
    cluster: ClusterInfo,
    servers: Vec<MemberState>,
    nodes: Vec<NodeState>,
    commits: Vec<Arrival>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sources: Vec<SourceStatus>,
    addresses: Vec<Owned>,
    logs: Vec<Lag>,
}

/// A node in one look.
#[derive(Serialize)]
struct NodeState {
    name: String,
    health: Option<NodeHealth>,
    reason: Option<String>,
    degraded: bool,
    hidden: bool,
    #[serde(skip)]
    shown: (Tone, String),
}

impl From<NodeInfo> for NodeState {
    fn from(node: NodeInfo) -> Self {
        let shown = state_of(&node);
        let NodeInfo { name, health, reason, degraded, hidden, .. } = node;
        Self { name, health, reason, degraded, hidden, shown }
    }
}

/// The overview, or the form for the login.
pub(super) async fn page(
    State(console): State<Arc<Console>>,
    visit: Result<Visit, ApiError>,
) -> Result<Response, ApiError> {
    let visit = match visit {
        Ok(visit) => visit,
        Err(error) if error.code() == Code::Unauthorized => return Ok(login::instead_of_overview(&console)),
        Err(error) => return Ok(error.into_response()),
    };
    let (cluster, servers, nodes, commits, last, findings, sources) = tokio::join!(
        visit.get::<ClusterInfo>("/api/v1/cluster"),
        member_states(&visit),
        visit.get::<Vec<NodeInfo>>("/api/v1/nodes"),
        newest_commits(&visit),
        heard(&visit),
        findings::read(&visit),
        visit.get::<Vec<SourceStatus>>("/api/v1/sources"),
    );
    let (cluster, mut servers, nodes) = (cluster?, servers?, nodes?);
    servers.sort_by(|one, other| one.node.cmp(&other.node));
    let sources = sources.unwrap_or_default();
    let LatestSummary { heard, coverage: daemons, age } = last;
    let findings = findings?;
    let concerns = findings::concerns(findings.iter().filter(|finding| finding.silenced.is_none()));
    let causes = causes(findings.iter().filter(|finding| finding.silenced.is_none()));
    let (addresses, logs) = (heard.addresses.clone(), heard.logs.clone());
    let nodes = nodes.into_iter().map(NodeState::from).collect();
    Ok(visit.show(&Overview {
        concerns,
        causes,
        findings,
        daemons,
        age,
        cluster,
        servers,
        nodes,
        commits,
        sources,
        addresses,
        logs,
    }))
}

/// The servers, which all visitors may see. One whose machine is off takes most of a second to say nothing.
async fn member_states(visit: &Visit) -> Result<Vec<MemberState>, ApiError> {
    const ADDRESS: &str = "/api/v1/cluster/members";
    const AGE: Age =
        Age { fresh: Duration::from_secs(1), outdated: Duration::from_secs(10), wait: Duration::from_secs(2) };
    const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(1), Duration::from_secs(2));
    let (asker, age) = (visit.clone(), if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE });
    match visit.console.servers.read(age, async move { asker.get(ADDRESS).await.ok() }).await {
        Some(states) => Ok(states.answer.to_vec()),
        // With the reason, if there is one.
        None => visit.get(ADDRESS).await,
    }
}

impl Page for Overview {
    fn title(&self) -> String {
        match self.causes.len() {
            0 if !self.findings.is_empty() => "All findings are silenced".into(),
            0 => "All is well".into(),
            1 => "1 problem".into(),
            several => format!("{several} problems"),
        }
    }

    fn section(&self) -> Section {
        Section::Overview
    }

    fn main(&self, visit: &Visit) -> Html {
        let every = if self.is_awaited() { "1" } else { "5" };
        html! {
            // Addresses and logs change without an event.
            div #live data-live data-every=(every) {
                (self.verdict(visit))
                div.cards {
                    section.card.full[self.nodes.len() > FEW_NODES] aria-labelledby="nodes" {
                        h2 #nodes { a href="/nodes" { "Nodes" } }
                        (self.node_map())
                    }
                    section.card aria-labelledby="servers" { h2 #servers { "Servers" } (self.server_list()) }
                    @if !self.addresses.is_empty() { section.card { (self.address_list()) } }
                    @if !self.logs.is_empty() { section.card { (self.log_list()) } }
                }
                @if !self.sources.is_empty() {
                    section aria-labelledby="sources" { h2 #sources { "Sources" } (sources::list(&self.sources)) }
                }
                section aria-labelledby="commits" {
                    h2 #commits { a href="/configuration" { "Last commits" } }
                    (arrivals::list(&self.commits))
                }
            }
        }
    }
}

impl Overview {
    /// Whether newer lists of addresses and logs are about to come.
    fn is_awaited(&self) -> bool {
        matches!(self.daemons, Coverage::Awaited | Coverage::Outdated)
    }

    fn verdict(&self, visit: &Visit) -> Html {
        let may_commit_to = |repo: &str| repo.parse::<RepoName>().is_ok_and(|repo| visit.may(Action::Commit(&repo)));
        let silenced = causes(self.findings.iter().filter(|finding| finding.silenced.is_some()));
        let best = if silenced.is_empty() { Tone::Good } else { Tone::Busy };
        let worst = self.causes.iter().map(Cause::tone).min().unwrap_or(best);
        html! {
            section.verdict.(worst.class()) aria-labelledby="summary" {
                h1 #summary { (self.title()) }
                @if self.findings.is_empty() {
                    p {
                        @if self.daemons != Coverage::Hidden { "Nodes that run their configuration: " (self.healthy()) ". " }
                        "Servers that agree: " (self.servers.len()) "."
                    }
                } @else {
                    div.causes { @for cause in self.causes.iter().chain(&silenced) { (cause.show(&may_commit_to)) } }
                }
                @if let Some(reservation) = self.reservation() {
                    p.quiet { (reservation) @if self.is_awaited() { noscript { " " a href="/" { "Reload the page." } } } }
                }
            }
        }
    }

    /// What the page does not show.
    fn reservation(&self) -> Option<String> {
        match self.daemons {
            Coverage::Outdated => Some(format!("The lists of addresses and logs are {} old.", coarse(self.age))),
            Coverage::Hidden => Some("Addresses, logs and counts are hidden from your account.".into()),
            Coverage::Awaited | Coverage::Complete => None,
        }
    }

    /// An old answer is no evidence that all is well.
    fn unless_outdated(&self, (tone, words): (Tone, String)) -> Html {
        let is_doubtful = tone == Tone::Good && self.daemons == Coverage::Outdated;
        state_badge((if is_doubtful { Tone::Plain } else { tone }, words))
    }

    /// `3`, or `2 of 3`. Nodes without an agent do not count.
    fn healthy(&self) -> String {
        let has_agent = |node: &&NodeState| node.health.is_some_and(|health| health != NodeHealth::Unknown);
        let (all, healthy) = (
            self.nodes.iter().filter(has_agent).count(),
            self.nodes.iter().filter(|node| node.health == Some(NodeHealth::Healthy)).count(),
        );
        if healthy == all { healthy.to_string() } else { format!("{healthy} of {all}") }
    }

    /// One square for each node, so that three hundred fit into one look.
    fn node_map(&self) -> Html {
        let mut counts = BTreeMap::<_, usize>::new();
        self.nodes.iter().for_each(|node| *counts.entry(&node.shown).or_default() += 1);
        html! {
            p.counts { @for ((tone, word), count) in counts { (badge(*tone, &format!("{count} {word}"))) " " } }
            ul.map {
                @for node in &self.nodes {
                    li {
                        @let tone = node.shown.0;
                        a class=(tone.class()) href={ "/nodes/" (escape(&node.name)) } title=[node.reason.as_deref().map(without_backticks)] {
                            (node.name)
                        }
                    }
                }
            }
        }
    }

    fn server_list(&self) -> Html {
        let is_learner = |node: &str| {
            self.cluster.members.iter().any(|member| member.node == node && member.role == NodeRole::Learner)
        };
        html! {
            ul.plain {
                @for server in &self.servers {
                    li {
                        a href={ "/nodes/" (escape(&server.node)) } { (server.node) } " "
                        @match (&server.trouble, server.leads) {
                            (Some(_), _) => { (badge(Tone::Bad, "in trouble")) }
                            (None, true) => { (badge(Tone::Good, "leader")) }
                            (None, false) if is_learner(&server.node) => { (badge(Tone::Plain, "learner")) }
                            (None, false) => { (badge(Tone::Good, "follower")) }
                        }
                    }
                }
            }
        }
    }

    fn address_list(&self) -> Html {
        html! {
            h2 { a href="/addresses" { "Addresses" } }
            ul.plain {
                @for owned in self.addresses.iter().take(ADDRESSES) {
                    li {
                        a href={ "/addresses/" (owned.address) } { (owned.address) } " "
                        (self.unless_outdated((owned.tone, owned.owner.as_deref().unwrap_or("no node").to_owned())))
                    }
                }
            }
            @if self.addresses.len() > ADDRESSES { p.quiet { "and " (self.addresses.len() - ADDRESSES) " more" } }
        }
    }

    fn log_list(&self) -> Html {
        html! {
            h2 { a href="/logs" { "Logs" } }
            ul.plain { @for lag in self.logs.iter().take(LOGS) { li { (lag.log) " " (self.unless_outdated(lag.state())) } } }
            @if self.logs.len() > LOGS { p.quiet { "and " (self.logs.len() - LOGS) " more" } }
        }
    }
}
