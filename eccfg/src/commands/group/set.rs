//! `eccfg group set`.

use ec_wire::GroupRequest;

use crate::commands::source::warn_of_lost_writers;
use crate::commands::user::show::warn_of_groups;
use crate::commands::user::{Limits, Role};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Create a group, or replace its permissions, with immediate effect on its members
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg group set web --role committer --path 'default:*/nginx'")]
pub struct Args {
    /// The group
    #[arg(value_name = "GROUP")]
    name: String,
    /// The role that the members get
    #[arg(long, value_enum)]
    role: Role,
    #[command(flatten)]
    limits: Limits,
    /// Allow its committers to change files that run commands on the nodes, too
    #[arg(long)]
    control: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let request = GroupRequest {
        role: args.role.into(),
        paths: args.limits.paths.clone(),
        read: args.limits.read.clone(),
        control: args.control,
    };
    client.put_group(&args.name, &request).await?;
    cx.ui.progress(format!("Stored the group {}", args.name))?;
    let stored = client.groups().await.unwrap_or_default().into_iter().find(|group| group.name == args.name);
    for member in stored.map(|group| group.members).unwrap_or_default() {
        warn_of_groups(&client, &member, cx).await;
    }
    warn_of_lost_writers(&client, cx).await;
    Ok(0)
}
