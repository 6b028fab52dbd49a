//! `eccfg token …`: the API tokens of accounts.

pub mod create;
pub mod list;
pub mod revoke;

use ec_wire::TokenInfo;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// Create, list and revoke API tokens, with which programs log in
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg token create dashboard --role reader --ttl 30d > token.txt
  eccfg token list")]
pub struct Args {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(clap::Subcommand, Debug)]
enum TokenCommand {
    Create(create::Args),
    List(list::Args),
    Revoke(revoke::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        TokenCommand::Create(args) => create::run(args, cx).await,
        TokenCommand::List(args) => list::run(args, cx).await,
        TokenCommand::Revoke(args) => revoke::run(args, cx).await,
    }
}

/// Returns the tokens that an account has created for programs.
pub(super) async fn of_programs(client: &ConfigClient, user: &str) -> Result<Vec<TokenInfo>, CommandError> {
    let mut tokens = client.tokens().await?;
    tokens.retain(|token| token.user == user && token.is_of_program());
    Ok(tokens)
}

/// Names tokens that have just ended, because their programs may fail unnoticed.
pub(super) fn warn_of_ended(tokens: &[TokenInfo], cx: &mut Context<'_>) {
    for token in tokens {
        let name = token.describe();
        cx.ui.warning(format!("the token {name} of {} has ended; its program needs a new one", token.user));
    }
}
