//! `eccfg audit …`: the audit log, for administrators and auditors.

pub mod export;
pub mod list;
pub mod verify;

use crate::context::Context;
use crate::error::CommandError;

/// Show, verify and export the audit log: who did what, from where, with which result
///
/// Without a command, lists the newest entries.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg audit list --user alice
  eccfg audit verify")]
pub struct Args {
    #[command(subcommand)]
    command: Option<AuditCommand>,
}

#[derive(clap::Subcommand, Debug)]
enum AuditCommand {
    List(list::Args),
    Verify(verify::Args),
    Export(export::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        None => list::run(&list::Args::default(), cx).await,
        Some(AuditCommand::List(args)) => list::run(args, cx).await,
        Some(AuditCommand::Verify(args)) => verify::run(args, cx).await,
        Some(AuditCommand::Export(args)) => export::run(args, cx).await,
    }
}
