//! `eccfg subcluster delete`.

use std::path::PathBuf;

use ec_wire::missing_entries;

use crate::commands::backup::{self, Protection};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Delete a subcluster
///
/// Deletes its repository with the whole history, after a backup of the cluster from which it can be recovered.
/// Refused while nodes belong to it.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster delete staging --backup before.backup --passphrase-file passphrase.txt")]
pub struct Args {
    /// The subcluster
    #[arg(value_name = "NAME")]
    name: String,
    /// Where to write the backup
    #[arg(long, value_name = "FILE", required_unless_present = "no_backup")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    protection: Protection,
    /// Delete it for good
    #[arg(long, conflicts_with_all = ["backup", "recipient", "passphrase_file"])]
    no_backup: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let request = args.backup.as_ref().map(|_| backup::request(&args.protection, cx)).transpose()?;
    let client = cx.connect_as(Access::User).await?;
    let before = client.head(&args.name).await?;
    if let (Some(file), Some(request)) = (&args.backup, &request) {
        let (_, info) = backup::save(&client, request, file, cx).await?;
        if let Some(missing) = info.and_then(|info| missing_entries(&info.gaps.missing_audit)) {
            cx.ui.warning(missing);
        }
        if client.head(&args.name).await? != before {
            let message = format!("{} has changed during the backup, and is not deleted", args.name);
            return Err(CommandError::failed(message).or_hint("repeat the command"));
        }
    }
    client.delete_repo(&args.name).await?;
    cx.ui.progress(format!("Deleted {}", args.name))?;
    Ok(0)
}
