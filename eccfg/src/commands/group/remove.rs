//! `eccfg group remove`.

use crate::commands::source::warn_of_lost_writers;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Remove groups; their members lose their rights at once
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The groups
    #[arg(value_name = "GROUP", required = true)]
    names: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    for name in &args.names {
        client.remove_group(name).await?;
        cx.ui.progress(format!("Removed the group {name}"))?;
    }
    warn_of_lost_writers(&client, cx).await;
    Ok(0)
}
