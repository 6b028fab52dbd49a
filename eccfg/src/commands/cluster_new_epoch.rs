//! `eccfg cluster new-epoch`.

use ec_daemon::client::Call;
use ec_wire::continuity::NewEpoch;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Make the nodes follow servers that were reset to an earlier state
///
/// When the only server, or a majority of the servers, is restored from a snapshot, the cluster lacks commits that its
/// nodes run. Those nodes keep their configuration. This command declares the servers' history authoritative: all nodes
/// switch to the servers' revisions. Running rollouts and confirmations are paused.
///
/// `eccfg doctor` names the lost commits. Push them again first if the nodes should keep them.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg cluster new-epoch")]
pub struct Args {}

pub async fn run(cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let begun: NewEpoch = client.api().send(Call::post("/api/v1/epochs")).await?.json().await?;
    if cx.ui.json() {
        cx.ui.json_document(&begun)?;
        return Ok(0);
    }
    let revisions: Vec<String> = begun.revisions.iter().map(|(repo, number)| format!("{repo} r{number}")).collect();
    cx.ui.line(format!("Epoch {} has begun at {}", begun.epoch, revisions.join(", ")))?;
    for paused in &begun.paused {
        cx.ui.line(format!("  paused: {paused}"))?;
    }
    cx.ui.note("passwords, tokens and removed nodes are those of the snapshot: change, revoke and remove them again");
    Ok(0)
}
