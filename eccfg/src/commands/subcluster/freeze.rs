//! `eccfg subcluster freeze`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Freeze a subcluster
///
/// The subcluster accepts no commits, and no node applies its new revisions. Other subclusters are not affected.
/// Messages call this state CONFLICT. `eccfg subcluster thaw` ends it.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster freeze staging")]
pub struct Args {
    /// The subcluster
    #[arg(value_name = "NAME")]
    name: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let info = cx.connect_as(Access::User).await?.freeze(&args.name, true).await?;
    super::show(&info, format!("{} is in CONFLICT at revision {}", info.name, info.revision), cx)
}
