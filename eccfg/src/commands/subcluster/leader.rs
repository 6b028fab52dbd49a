//! `eccfg subcluster leader`.

use crate::context::Context;
use crate::error::CommandError;

/// Print the leader
///
/// Every write to any subcluster goes through it. Fails while there is no leader.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster leader")]
pub struct Args {
    /// The subcluster; all have the same leader
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let group = super::group(cx, args.name.as_deref()).await?;
    let leader = group.leader.ok_or_else(|| CommandError::failed("there is no leader now"))?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "master": leader, "override": group.pinned }))?;
    } else {
        cx.ui.line(&leader)?;
    }
    Ok(0)
}
