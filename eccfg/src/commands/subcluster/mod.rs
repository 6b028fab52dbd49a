//! `eccfg subcluster …`: whole subclusters, their repositories and the leadership.

pub mod broadcast;
pub mod copy;
pub mod create;
pub mod delete;
pub mod followers;
pub mod freeze;
pub mod leader;
pub mod list;
pub mod pin;
pub mod resume;
pub mod retrieve;
mod source;
pub mod thaw;

use ec_wire::{ClusterInfo, RepoInfo};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Manage subclusters: list, create, copy, freeze, and choose the leader
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster list
  eccfg subcluster create staging")]
pub struct Args {
    #[command(subcommand)]
    command: SubclusterCommand,
}

// The aliases are the names in Momentum.
#[derive(clap::Subcommand, Debug)]
enum SubclusterCommand {
    #[command(alias = "clusters")]
    List(list::Args),
    Create(create::Args),
    Copy(copy::Args),
    Delete(delete::Args),
    #[command(alias = "master")]
    Leader(leader::Args),
    #[command(alias = "slaves")]
    Followers(followers::Args),
    #[command(name = "override")]
    Override(pin::Args),
    Resume(resume::Args),
    #[command(alias = "conflict")]
    Freeze(freeze::Args),
    #[command(alias = "resolve")]
    Thaw(thaw::Args),
    Broadcast(broadcast::Args),
    Retrieve(retrieve::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        SubclusterCommand::List(args) => list::run(args, cx).await,
        SubclusterCommand::Create(args) => create::run(args, cx).await,
        SubclusterCommand::Copy(args) => copy::run(args, cx).await,
        SubclusterCommand::Delete(args) => delete::run(args, cx).await,
        SubclusterCommand::Leader(args) => leader::run(args, cx).await,
        SubclusterCommand::Followers(args) => followers::run(args, cx).await,
        SubclusterCommand::Override(args) => pin::run(args, cx).await,
        SubclusterCommand::Resume(args) => resume::run(args, cx).await,
        SubclusterCommand::Freeze(args) => freeze::run(args, cx).await,
        SubclusterCommand::Thaw(args) => thaw::run(args, cx).await,
        SubclusterCommand::Broadcast(args) => broadcast::run(args, cx).await,
        SubclusterCommand::Retrieve(args) => retrieve::run(args, cx).await,
    }
}

/// Fails if there is no such subcluster. Its name has no other effect on questions about the leader: one
/// group leads all subclusters.
async fn must_exist(client: &ConfigClient, name: &str) -> Result<(), CommandError> {
    client.head(name).await?;
    Ok(())
}

/// The Raft group, after a check of the subcluster's name if one was given.
async fn group(cx: &mut Context<'_>, name: Option<&str>) -> Result<ClusterInfo, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    if let Some(name) = name {
        must_exist(&client, name).await?;
    }
    Ok(client.cluster().await?)
}

/// Prints the new state of a repository.
fn show(info: &RepoInfo, message: String, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if cx.ui.json() {
        cx.ui.json_document(info)?;
    } else {
        cx.ui.progress(message)?;
    }
    Ok(0)
}
