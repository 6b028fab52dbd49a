//! `eccfg cluster`.

use super::{cluster_new_epoch, cluster_rotate_ca, cluster_version};
use crate::context::Context;
use crate::error::CommandError;

/// Show and hold back the cluster's version, begin a new epoch, or replace the CA
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg cluster version")]
pub struct Args {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ClusterCommand {
    Version(cluster_version::VersionArgs),
    NewEpoch(cluster_new_epoch::Args),
    RotateCa(cluster_rotate_ca::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        ClusterCommand::Version(args) => cluster_version::run(args, cx).await,
        ClusterCommand::NewEpoch(_) => cluster_new_epoch::run(cx).await,
        ClusterCommand::RotateCa(args) => cluster_rotate_ca::run(args, cx).await,
    }
}
