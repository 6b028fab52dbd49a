//! `eccfg group …`: groups of accounts, for administrators.

pub mod list;
pub mod remove;
pub mod set;

use crate::context::Context;
use crate::error::CommandError;

/// Create, change, list and remove groups of accounts
///
/// An account has the permissions of its groups besides its own; `eccfg user set NAME --group GROUP` adds an account to
/// a group.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg group set web --role committer --path 'default:*/nginx'
  eccfg group list")]
pub struct Args {
    #[command(subcommand)]
    command: GroupCommand,
}

#[derive(clap::Subcommand, Debug)]
enum GroupCommand {
    #[command(visible_alias = "add")]
    Set(set::Args),
    List(list::Args),
    Remove(remove::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        GroupCommand::Set(args) => set::run(args, cx).await,
        GroupCommand::List(args) => list::run(args, cx).await,
        GroupCommand::Remove(args) => remove::run(args, cx).await,
    }
}
