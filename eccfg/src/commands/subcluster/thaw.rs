//! `eccfg subcluster thaw`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Thaw a frozen subcluster
///
/// Commits are accepted again, and every node applies the revisions that it has missed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster thaw staging")]
pub struct Args {
    /// The subcluster
    #[arg(value_name = "NAME")]
    name: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let info = cx.connect_as(Access::User).await?.freeze(&args.name, false).await?;
    super::show(&info, format!("{} continues at revision {}", info.name, info.revision), cx)
}
