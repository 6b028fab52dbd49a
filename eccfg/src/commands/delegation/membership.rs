//! `eccfg membership`.

use ec_wire::NodeInfo;
use ec_wire::columns::columns;
use serde::Serialize;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List the nodes with subcluster, type, version, address and groups
///
/// `eccfg node list` also shows their health.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg membership")]
pub struct Args {}

#[derive(Serialize)]
struct Member<'a> {
    node: &'a str,
    subcluster: &'a str,
    /// `voter`, `learner` or `client`.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// That of its agent.
    version: Option<&'a str>,
    address: Option<&'a str>,
    groups: &'a [String],
}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    let nodes = client.nodes().await?;
    let members: Vec<Member<'_>> = nodes.iter().map(member).collect();
    if cx.ui.json() {
        cx.ui.json_document(&members)?;
        return Ok(0);
    }
    let heading = ["NODE", "SUBCLUSTER", "TYPE", "VERSION", "ADDRESS", "GROUPS"].map(str::to_owned).to_vec();
    let rows: Vec<Vec<String>> = std::iter::once(heading).chain(members.iter().map(row)).collect();
    cx.ui.lines(columns(&rows))?;
    Ok(0)
}

fn member(node: &NodeInfo) -> Member<'_> {
    let agent = node.reports.iter().find(|report| report.program == "agent");
    Member {
        node: &node.name,
        subcluster: &node.subcluster,
        kind: node.role.map(|role| role.to_string()),
        version: agent.map(|agent| agent.version.as_str()).filter(|version| !version.is_empty()),
        address: node.address.as_deref(),
        groups: &node.groups,
    }
}

fn row(member: &Member<'_>) -> Vec<String> {
    let or_dash = |text: Option<&str>| text.unwrap_or("-").to_owned();
    let groups = if member.groups.is_empty() { "-".to_owned() } else { member.groups.join(", ") };
    vec![
        member.node.to_owned(),
        member.subcluster.to_owned(),
        or_dash(member.kind.as_deref()),
        or_dash(member.version),
        or_dash(member.address),
        groups,
    ]
}
