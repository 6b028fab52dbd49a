//! `eccfg node token revoke`.

use ec_daemon::identity::JoinToken;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Revoke pool tokens or unused join tokens, with immediate effect
///
/// A node that has already used its token stays. `eccfg node remove` removes it.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node token revoke 5f0c2a91d3e7b864")]
pub struct Args {
    /// The ids that `eccfg node token list` shows, or the tokens themselves
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let ids = args.ids.iter().map(|text| id_of(text)).collect::<Result<Vec<_>, _>>()?;
    let client = cx.connect_as(Access::User).await?;
    // A token that is gone must not keep the others alive.
    let mut unknown = None;
    for id in ids {
        match client.revoke_node_token(&id).await {
            Ok(()) => cx.ui.progress(format!("Revoked {id}"))?,
            Err(error) if error.status() == Some(404) => unknown = unknown.or(Some(error)),
            Err(error) => return Err(error.into()),
        }
    }
    match unknown {
        Some(error) => Err(CommandError::from(error).or_hint("if it was used, `eccfg node list` shows the new node")),
        None => Ok(0),
    }
}

/// Returns only the public part, so that no secret gets into a URL or a message.
fn id_of(text: &str) -> Result<String, CommandError> {
    match text.parse::<JoinToken>() {
        Ok(token) => Ok(token.id()),
        Err(_) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit()) => Ok(text.to_owned()),
        Err(_) => Err(CommandError::usage(
            "an argument is neither a join token nor its id",
            "`eccfg node token list` shows the ids",
        )),
    }
}
