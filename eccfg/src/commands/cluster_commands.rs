//! `eccfg cluster`.

use super::{cluster_new_epoch, cluster_version};
use crate::context::Context;
use crate::error::CommandError;

/// Show and hold back the cluster's version, or begin a new epoch
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ClusterCommand {
    Version(cluster_version::VersionArgs),
    NewEpoch(cluster_new_epoch::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        ClusterCommand::Version(args) => cluster_version::run(args, cx).await,
        ClusterCommand::NewEpoch(_) => cluster_new_epoch::run(cx).await,
    }
}
