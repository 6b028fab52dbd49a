//! `eccfg subcluster resume`.

use std::time::Duration;

use ec_wire::{ClusterInfo, NodeRole};
use tokio::time::Instant;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// How long the node may take to lead. It does so within a second, unless it is behind or does not answer.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Unpin the leadership
///
/// The node leads for the moment. After that, elections decide again.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster resume default n2")]
pub struct Args {
    /// The subcluster
    #[arg(value_name = "NAME")]
    name: String,
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    super::must_exist(&client, &args.name).await?;
    let group = client.cluster().await?;
    if group.pinned.as_ref() == Some(&args.node) {
        client.pin(&args.node, false).await?;
    } else {
        check_voter(&group, &args.node)?;
        if let Some(pinned) = &group.pinned {
            client.pin(pinned, false).await?;
        }
        if group.leader.as_ref() != Some(&args.node) && !lead_once(&client, &args.node).await? {
            cx.ui.note(format!("{} did not lead within {} seconds", args.node, TIMEOUT.as_secs()));
        }
    }
    cx.ui.progress("elections decide who leads")?;
    Ok(0)
}

/// Before anything is changed: the name may be mistyped.
fn check_voter(group: &ClusterInfo, node: &str) -> Result<(), CommandError> {
    let voters = group.members.iter().filter(|member| member.role == NodeRole::Voter);
    let voters: Vec<&str> = voters.map(|member| member.node.as_str()).collect();
    if voters.contains(&node) {
        return Ok(());
    }
    let hint = format!("the servers that vote are {}", voters.join(", "));
    Err(CommandError::failed(format!("{node} cannot lead")).or_hint(&hint))
}

/// Pins the leadership to a node until it leads. Returns whether it does.
async fn lead_once(client: &ConfigClient, node: &str) -> Result<bool, CommandError> {
    // Without an answer the override may be in effect all the same, and has to be removed.
    if let Err(error) = client.pin(node, true).await
        && error.had_no_effect()
    {
        return Err(error.into());
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut leads = false;
    while !leads && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        // While the leadership moves, there may be no answer.
        leads = client.cluster().await.is_ok_and(|group| group.leader.as_deref() == Some(node));
    }
    // An override that is not removed would pin the leader permanently.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.pin(node, false).await {
            Err(error) if error.is_temporary() && Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            // An earlier attempt has removed it, and its answer was lost.
            Err(error) if error.status() == Some(404) => return Ok(leads),
            unpinned => return unpinned.map(|()| leads).map_err(CommandError::from),
        }
    }
}
