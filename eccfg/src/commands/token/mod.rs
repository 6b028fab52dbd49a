//! `eccfg token …`: the API tokens of accounts.

pub mod create;
pub mod list;
pub mod revoke;

use crate::context::Context;
use crate::error::CommandError;

/// Create, list and revoke API tokens, with which programs log in
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg token create ci --ttl 30d > token.txt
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
