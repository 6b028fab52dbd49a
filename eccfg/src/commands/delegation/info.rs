//! `eccfg info`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Print the cluster's name, leader and size, and the server that answers
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg info")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    let cluster = client.cluster().await?;
    if cx.ui.json() {
        cx.ui.json_document(&cluster)?;
        return Ok(0);
    }
    let nodes = client.nodes().await?.len();
    let leader = cluster.leader.as_deref().unwrap_or("none at the moment");
    let pinned = cluster.pinned.map(|node| format!(", pinned to {node}")).unwrap_or_default();
    cx.ui.line(format!("cluster  {}", cluster.cluster))?;
    cx.ui.line(format!("leader   {leader}{pinned}"))?;
    cx.ui.line(format!("servers  {}", cluster.members.len()))?;
    cx.ui.line(format!("nodes    {nodes}"))?;
    cx.ui.line(format!("answers  {}, version {}", cluster.node, cluster.version))?;
    Ok(0)
}
