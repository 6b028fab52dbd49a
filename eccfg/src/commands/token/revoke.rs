//! `eccfg token revoke`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Revoke API tokens, with immediate effect
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The ids that `eccfg token list` shows
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    for id in &args.ids {
        client.revoke_token(id).await?;
        cx.ui.progress(format!("Revoked {id}"))?;
    }
    Ok(0)
}
