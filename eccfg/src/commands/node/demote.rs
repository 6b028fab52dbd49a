//! `eccfg node demote`.

use ec_wire::{ClusterMember, NodeRole};

use super::Wait;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Make a server a non-voting learner
///
/// It keeps every repository and keeps serving. Waits until the change is in effect: until then its vote may be needed.
/// Idempotent.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node demote n3")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    client.demote(&args.node).await?;
    let voter = |member: &ClusterMember| member.node == args.node && member.role == NodeRole::Voter;
    args.wait.until(&client, |info| !info.members.iter().any(voter)).await?;
    cx.ui.progress(format!("{} no longer votes", args.node))?;
    Ok(0)
}
