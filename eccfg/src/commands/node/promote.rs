//! `eccfg node promote`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Make a server a voter
///
/// It votes as soon as it has caught up. Idempotent.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node promote n3")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    client.promote(&args.node).await?;
    cx.ui.progress(format!("{} votes as soon as it has caught up", args.node))?;
    Ok(0)
}
