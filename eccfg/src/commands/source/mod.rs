//! `eccfg source …`: the projects on a git host that repositories are deployed from.

pub mod set;
pub mod show;
pub mod unset;

use crate::context::Context;
use crate::error::CommandError;

/// Show which commit of a git host runs, and make its job the only writer
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg source set default --account ci
  eccfg source show")]
pub struct Args {
    #[command(subcommand)]
    command: SourceCommand,
}

#[derive(clap::Subcommand, Debug)]
enum SourceCommand {
    Set(set::Args),
    Show(show::Args),
    Unset(unset::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        SourceCommand::Set(args) => set::run(args, cx).await,
        SourceCommand::Show(args) => show::run(args, cx).await,
        SourceCommand::Unset(args) => unset::run(args, cx).await,
    }
}
