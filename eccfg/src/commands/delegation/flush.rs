//! `eccfg flush`.

use clap::ValueEnum;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Clear the cached answers to commands: flush control cache
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg flush control cache")]
pub struct Args {
    /// The word `control`
    #[arg(value_name = "control")]
    what: What,
    /// The word `cache`
    #[arg(value_name = "cache")]
    cache: Cache,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum What {
    Control,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Cache {
    Cache,
}

pub async fn run(
    Args { what: What::Control, cache: Cache::Cache }: &Args,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    client.flush_commands().await?;
    cx.ui.progress("The answers to commands are forgotten")?;
    Ok(0)
}
