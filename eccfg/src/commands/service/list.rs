//! `eccfg service list`.

use ec_wire::changes::WORKING_COPY;
use ec_wire::columns::columns;
use ec_wire::text::printable;
use ec_wire::{FailureCause, NodeFailure, NodeHealth, NodeInfo, ServiceHealth, ServiceRevisions, ServiceState};
use serde::Serialize;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet;

/// Show which node has which service, and its state
///
/// The column RUNS shows the revisions that the service's files came from. A service is up to date if the newest
/// revisions would not change it on that node. The state says whether it works: healthy, failing or unknown, as the
/// node's agent has last reported it. A service that has neither a health command nor a unit is shown as installed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg service list
  eccfg service list --node web1")]
pub struct Args {
    /// Only the services of this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

#[derive(Serialize)]
struct Row {
    service: String,
    node: String,
    #[serde(flatten)]
    state: ServiceState,
    #[serde(flatten)]
    runs: ServiceRevisions,
    #[serde(skip)]
    subcluster: String,
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let mut runs = fleet::by_repo(&self.subcluster, &self.runs.revisions, u64::to_string);
        if runs.is_empty() {
            runs.push('-');
        }
        let up_to_date = match self.runs.up_to_date {
            Some(true) => "yes",
            Some(false) => "no",
            None => "unknown",
        };
        let state = self.state.to_string();
        [self.service.as_str(), self.node.as_str(), runs.as_str(), up_to_date, state.as_str()].map(printable).to_vec()
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let mut nodes = cx.connect_as(Access::Read).await?.compared_nodes().await?;
    if let Some(name) = &args.node {
        nodes.retain(|node| node.name == *name);
        if nodes.is_empty() {
            return Err(super::no_node(name));
        }
    }
    let mut rows: Vec<Row> = nodes.iter().flat_map(rows_of).collect();
    rows.sort_by(|one, other| (&one.service, &one.node).cmp(&(&other.service, &other.node)));
    if cx.ui.json() {
        cx.ui.json_document(&rows)?;
    } else {
        let mut table = vec![["SERVICE", "NODE", "RUNS", "UP-TO-DATE", "STATE"].map(str::to_owned).to_vec()];
        table.extend(rows.iter().map(Row::cells));
        columns(&table).into_iter().try_for_each(|line| cx.ui.line(line))?;
    }
    for node in nodes.iter().filter(|node| matches!(node.health, Some(NodeHealth::Failed | NodeHealth::Pending))) {
        let reason = node.reason.as_ref().map(|reason| format!(": {}", printable(reason))).unwrap_or_default();
        cx.ui.note(format!("{} does not run its target{reason}", node.name));
    }
    if nodes.iter().any(|node| node.hidden) {
        cx.ui.note("the services of some nodes are hidden from you");
    }
    Ok(0)
}

fn rows_of(node: &NodeInfo) -> Vec<Row> {
    let mut services = node.services.clone();
    if let Some(NodeFailure { service: Some(name), cause, .. }) = node.failure.clone() {
        let fate = if cause == FailureCause::Edits { "waits for your decision" } else { "has failed" };
        let reason = Some(format!("its installation {fate}"));
        services.entry(name).or_insert(ServiceState {
            state: ServiceHealth::Failing,
            reason,
            ..ServiceState::default()
        });
    }
    // A service that waits for its first installation has no state.
    for name in node.service_revisions.keys().filter(|name| *name != WORKING_COPY) {
        services.entry(name.clone()).or_default();
    }
    let mut rows = Vec::new();
    for (service, state) in services {
        let runs = node.service_revisions.get(&service).cloned().unwrap_or_default();
        rows.push(Row { service, node: node.name.clone(), state, runs, subcluster: node.subcluster.clone() });
    }
    rows
}
