//! `eccfg provider map`.

use ec_daemon::client::Call;
use ec_wire::logins::{MappingInfo, MappingRequest};

use super::{People, mappings};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Create a mapping, or replace its permissions
///
/// People get a new mapping's permissions at their next login. Changes to an existing mapping take effect at once.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("rights").required(true).multiple(true).args(["groups", "admin"]))]
#[command(after_help = "Examples:
  eccfg provider map --claim web-team --group web
  eccfg provider map --mail alice@example.com --admin")]
pub struct Args {
    #[command(flatten)]
    people: People,
    /// Give them the permissions of this group of the cluster
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Make them administrators
    #[arg(long)]
    admin: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let request = MappingRequest { groups: args.groups.clone(), admin: args.admin };
    // A caller without permissions should get the refusal of the change.
    let before = mappings(&client).await.unwrap_or_default();
    client.api().send(Call::put(&args.people.path()).json(&request)?).await?;
    cx.ui.progress(format!("Mapped the {}", args.people.describe()))?;
    let replaced = before.into_iter().find(|mapping| args.people.matches(mapping));
    if let Some(lost) = replaced.and_then(|mapping| lost_permissions(mapping, &request)) {
        let people = args.people.describe();
        cx.ui.warning(format!("the {people} has lost these permissions: {lost}. To keep them, name them too"));
    }
    Ok(0)
}

fn lost_permissions(mut mapping: MappingInfo, request: &MappingRequest) -> Option<String> {
    mapping.admin &= !request.admin;
    mapping.groups.retain(|group| !request.groups.contains(group));
    (mapping.admin || !mapping.groups.is_empty()).then(|| mapping.permissions())
}
