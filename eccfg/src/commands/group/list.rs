//! `eccfg group list`.

use ec_wire::columns::columns;

use crate::commands::user::{limits_of, role_name};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List groups with their permissions and members
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg group list")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let groups = client.groups().await?;
    if cx.ui.json() {
        cx.ui.json_document(&groups)?;
        return Ok(0);
    }
    let heading = ["GROUP", "ROLE", "MEMBERS", "WHERE"].map(str::to_owned).to_vec();
    let rows = groups.iter().map(|group| {
        let members = if group.members.is_empty() { "-".to_owned() } else { group.members.join(",") };
        vec![group.name.clone(), role_name(group.grant.role).to_owned(), members, limits_of(&group.grant)]
    });
    cx.ui.lines(columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))?;
    Ok(0)
}
