//! `eccfg token revoke`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Revoke API tokens, with immediate effect
///
/// Any tokens that were created with these tokens are revoked too. That also works for a login that has logged out.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg token revoke 3f9a1c07b2e4")]
pub struct Args {
    /// The ids that `eccfg token list` shows
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let before = if args.ids.len() > 1 { client.tokens().await? } else { Vec::new() };
    for id in &args.ids {
        match client.revoke_token(id).await {
            // It has just ended with its parent.
            Err(error) if error.status() == Some(404) && before.iter().any(|token| token.id == *id) => {}
            revoked => revoked?,
        }
        cx.ui.progress(format!("Revoked {id}"))?;
    }
    Ok(0)
}
