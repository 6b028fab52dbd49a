//! `eccfg subcluster override`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Pin the leadership to a node
///
/// The node leads whenever it is healthy, also after restarts, until `resume`. One node leads all
/// subclusters, so an override to another node is refused (exit status 3).
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster override default n2")]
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
    client.pin(&args.node, true).await?;
    cx.ui.progress(format!("{} leads whenever it is healthy", args.node))?;
    Ok(0)
}
