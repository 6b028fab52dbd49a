//! `eccfg node list`.

use ec_wire::columns::columns;
use ec_wire::diagnosis::{ClusterFinding, grouped};
use ec_wire::error::Chain;
use ec_wire::pools::{self, FoldedNodes};
use ec_wire::verdict::{WAITS_FOR_DECISION, needs_decision};
use ec_wire::{MemberState, NodeHealth, NodeInfo, NodeReport, ReportState};
use serde::Serialize;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::findings;
use crate::fleet::{self, heard, one_line, revisions};

/// List the nodes of the cluster
///
/// Shows each node's subcluster, role and address, the revisions that it runs and should run, the progress of its
/// programs, when its agent last reported, and the state of its server. Below the table are the reasons why nodes are
/// unhealthy, files that were edited by hand, and the findings of `eccfg doctor`. An agent that has not reported for 30
/// seconds is shown as silent. The members of a pool share one row, except those with a problem.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node list
  eccfg node list --subcluster staging")]
pub struct Args {
    /// Only the nodes of this subcluster
    #[arg(long, value_name = "NAME")]
    subcluster: Option<String>,
    /// Only the members of this pool, each in its own row
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    let mut nodes = client.nodes().await?;
    let (states, findings) = tokio::join!(client.member_states(), client.findings());
    let states = states?;
    let findings = findings.inspect_err(|error| cx.ui.warning(format!("the findings are unknown: {}", Chain(error))));
    let findings = findings.unwrap_or_default();
    let of_node =
        |node: &NodeInfo| -> Vec<_> { findings.iter().filter(|one| one.node.as_ref() == Some(&node.name)).collect() };
    let leaving = leaving(&nodes, &states);
    nodes.retain(|node| args.subcluster.as_ref().is_none_or(|wanted| &node.subcluster == wanted));
    if let Some(subcluster) = args.subcluster.as_ref().filter(|_| nodes.is_empty()) {
        crate::arguments::warn_of_unknown_repo(subcluster, &client, cx).await;
    }
    if let Some(wanted) = &args.pool {
        nodes.retain(|node| node.pool.as_ref().is_some_and(|pool| pool.name == *wanted));
    }
    if cx.ui.json() {
        let shown: Vec<_> =
            nodes.iter().map(|node| NodeJson { node, server: of(node, &states), findings: of_node(node) }).collect();
        cx.ui.json_document(&shown)?;
        return Ok(0);
    }
    let heading = ["NODE", "SUBCLUSTER", "ROLE", "ADDRESS", "RUNS", "TARGET", "CONFIGURATION", "HEARD", "SERVER"];
    let heading = heading.map(str::to_owned).to_vec();
    let folded = FoldedNodes::of(&nodes, |node| args.pool.is_some() || !of_node(node).is_empty());
    let rows = folded.single.iter().map(|node| row(node, of(node, &states)));
    let rows = rows.chain(folded.pools.iter().map(|(pool, members)| pool_row(pool, members)));
    let leaving = leaving.into_iter().filter(|_| args.subcluster.is_none() && args.pool.is_none());
    let rows: Vec<Vec<String>> = std::iter::once(heading).chain(rows).chain(leaving).collect();
    cx.ui.lines(columns(&rows).into_iter().chain(folded.single.iter().copied().flat_map(remarks)))?;
    for group in grouped(nodes.iter().flat_map(of_node)) {
        findings::lines(&group, cx.ui).into_iter().try_for_each(|line| cx.ui.line(line))?;
    }
    // These are about no node, and scripts count the lines of the list.
    cx.ui.flush()?;
    for group in grouped(findings.iter().filter(|finding| finding.node.is_none() && !cx.ui.quiet())) {
        findings::lines(&group, cx.ui).iter().for_each(|line| cx.ui.diagnostic_line(line));
    }
    Ok(0)
}

/// A node, with the state of its server if it has one.
#[derive(Serialize)]
struct NodeJson<'a> {
    #[serde(flatten)]
    node: &'a NodeInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<&'a MemberState>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    findings: Vec<&'a ClusterFinding>,
}

fn of<'a>(node: &NodeInfo, states: &'a [MemberState]) -> Option<&'a MemberState> {
    states.iter().find(|state| state.node == node.name)
}

fn row(node: &NodeInfo, state: Option<&MemberState>) -> Vec<String> {
    let role = node.role.map_or_else(|| "not joined".to_owned(), |role| role.to_string());
    let address = node.address.clone().unwrap_or_else(|| "-".to_owned());
    let runs = fleet::runs(node).unwrap_or_else(|| "-".to_owned());
    let target = agent_report(node).and(node.target.as_ref());
    let target = target.map_or_else(|| "-".to_owned(), |target| revisions(&node.subcluster, target.unpinned()));
    let reported = [runs, target, configuration(node), heard(node.heard)];
    let reported = reported.map(|text| if node.hidden { "hidden".to_owned() } else { text });
    [node.name.clone(), node.subcluster.clone(), role, address]
        .into_iter()
        .chain(reported)
        .chain([server(state)])
        .collect()
}

fn pool_row(pool: &str, members: &[&NodeInfo]) -> Vec<String> {
    let name = format!("{pool}-*");
    let subcluster = members.first().map_or("-", |member| member.subcluster.as_str());
    [name.as_str(), subcluster, "pool", "-", "-", "-", &pools::summary(members), "-", "-"].map(str::to_owned).to_vec()
}

fn agent_report(node: &NodeInfo) -> Option<&NodeReport> {
    node.reports.iter().find(|report| report.program == "agent")
}

/// Why the node is not healthy, and what was edited there. A node without an agent needs no remark.
fn remarks(node: &NodeInfo) -> Vec<String> {
    let has_agent = agent_report(node).is_some() || node.health == Some(NodeHealth::Pending);
    let reason = node.reason.as_ref().filter(|_| has_agent);
    let reason = reason.map(|reason| format!("{}: {}", node.name, one_line(reason)));
    let edited =
        (!node.edited.is_empty()).then(|| format!("{}: edited by hand: {}", node.name, node.edited.join(", ")));
    reason.into_iter().chain(edited).collect()
}

/// Members that are no longer nodes: they were removed, but the remaining voters have not taken over yet.
fn leaving(nodes: &[NodeInfo], states: &[MemberState]) -> Vec<Vec<String>> {
    let gone = states.iter().filter(|state| !nodes.iter().any(|node| node.name == state.node));
    let row = |state: &MemberState| {
        [&state.node, "-", "leaving", "-", "-", "-", "-", "-", &server(Some(state))].map(str::to_owned).to_vec()
    };
    gone.map(row).collect()
}

/// `leads`, `follows`, or the server's problem.
fn server(state: Option<&MemberState>) -> String {
    let Some(state) = state else { return "-".to_owned() };
    match (&state.trouble, state.leads) {
        (None, true) => "leads".to_owned(),
        (None, false) => "follows".to_owned(),
        (Some(why), true) => format!("leads, {why}"),
        (Some(why), false) => why.clone(),
    }
}

/// For example `agent healthy, logd refused`. The agent's health also says whether it is there; of the others,
/// reports about an older target are marked.
fn configuration(node: &NodeInfo) -> String {
    let target = node.target.as_ref().map_or(0, |target| target.serial);
    let reports = node.reports.iter().map(|report| match node.health {
        Some(health) if report.program == "agent" && needs_decision(health, node.failure.as_ref()) => {
            format!("agent {WAITS_FOR_DECISION}")
        }
        Some(health) if report.program == "agent" => format!("agent {health}"),
        _ => {
            let old = if report.serial < target { " (older)" } else { "" };
            format!("{} {}{old}", report.program, word(report.state))
        }
    });
    let unreported = agent_report(node).is_none() && node.health == Some(NodeHealth::Pending);
    let text = unreported.then(|| "agent pending".to_owned()).into_iter().chain(reports).collect::<Vec<_>>().join(", ");
    if text.is_empty() { "-".to_owned() } else { text }
}

fn word(state: ReportState) -> &'static str {
    match state {
        ReportState::Fetched => "fetched",
        ReportState::Checked => "checked",
        ReportState::Applied => "applied",
        ReportState::Healthy => "healthy",
        ReportState::Refused => "refused",
        ReportState::Failed => "failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_members_are_listed_as_leaving() {
        let state = |node: &str, trouble: Option<&str>| MemberState {
            node: node.into(),
            leads: false,
            trouble: trouble.map(str::to_owned),
        };
        let json = r#"[{"name":"n1","subcluster":"default"}]"#;
        let nodes: Vec<NodeInfo> = serde_json::from_str(json).expect("a node");
        let rows = leaving(&nodes, &[state("n1", None), state("n2", None), state("n3", Some("does not answer"))]);
        assert_eq!(
            rows,
            [
                ["n2", "-", "leaving", "-", "-", "-", "-", "-", "follows"],
                ["n3", "-", "leaving", "-", "-", "-", "-", "-", "does not answer"]
            ]
        );
    }
}
