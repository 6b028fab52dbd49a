//! `eccfg source unset`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Open a repository to all committers again
///
/// The repository is no longer compared with its source, until `eccfg deploy` is used again.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg source unset default")]
pub struct Args {
    /// The repository: a subcluster, or `global`
    #[arg(value_name = "REPO")]
    repo: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    client.unset_source(&args.repo).await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "repo": args.repo }))?;
    }
    cx.ui.progress(format!("{} has no source now", args.repo))?;
    Ok(0)
}
