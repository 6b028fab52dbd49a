//! `eccfg node approve`.

use std::time::Duration;

use ec_daemon::client::{Call, escape};
use ec_wire::{FailureCause, NodeInfo};
use tokio::time::Instant;

use super::retry;
use crate::client::random_key;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet;

/// How long the approved nodes' next attempts are awaited.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Let a node fetch the secrets that are granted to it
///
/// A machine that has enrolled with a token for any name has chosen its name itself, so it gets no secrets. Make sure
/// that it is your machine, and approve it. The approval ends when the name is enrolled again. Nodes that have used a
/// token of `eccfg node token --node NAME` need no approval, and neither do voters.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node approve web1 web2")]
pub struct Args {
    /// The nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let mut retrying = Vec::new();
    for node in &args.nodes {
        let call = Call::post(&format!("/api/v1/nodes/{}/approve", escape(node)));
        client.api().send(call.idempotency_key(&random_key())).await?;
        cx.ui.progress(format!("{node} may fetch the secrets that are granted to it"))?;
        let Ok(before) = client.node(node).await else { continue };
        if retry::has_stopped_rollout(&client, &before).await? {
            cx.ui.note(format!("a failure of {node} has stopped a rollout; `eccfg node retry {node}` sends it again"));
        } else if may_lack_a_secret(&before) && client.retry_target(node).await.is_ok() {
            cx.ui.note(format!("{node} tries its update again"));
            retrying.push(before);
        }
    }
    // Until the attempts have ended, `eccfg wait` would report the old failure.
    let deadline = Instant::now() + RETRY_TIMEOUT;
    for before in retrying {
        let Ok(after) = retry::result(&client, before, deadline, cx.ui).await else { continue };
        cx.ui.note(format!("{}  {}", after.name, fleet::summary(&after).unwrap_or_default()));
    }
    Ok(0)
}

/// Such a node also tries again by itself, but only after `poll` of its `boot.toml`, a minute by default.
fn may_lack_a_secret(node: &NodeInfo) -> bool {
    node.failure.as_ref().is_some_and(|failure| failure.cause == FailureCause::Other)
}
