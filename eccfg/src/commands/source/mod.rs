//! `eccfg source …`: the projects on a git host that repositories are deployed from.

pub mod set;
pub mod show;
pub mod unset;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// Show the deployed commit of a git host, or make its CI job the only writer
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

/// After a change of accounts or groups: warns of each repository to which no account can deploy.
pub(super) async fn warn_of_lost_writers(client: &ConfigClient, cx: &mut Context<'_>) {
    // The change has succeeded, and may have ended the caller's own login.
    for source in client.sources().await.unwrap_or_default() {
        if let Some(warning) = source.writer_warning() {
            cx.ui.warning(format!("{warning}; name another with `eccfg source set {} --account NAME`", source.repo));
        }
    }
}
